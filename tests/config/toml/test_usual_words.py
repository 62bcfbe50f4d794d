"""The first draft of somebody who knows other products gets hints that lead to a valid configuration."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from esb.cli import esb
from esb.cli.config_files import load_config

DRAFT = """esb = 2
<top>
[defaults]
owner = "a@example.org"
<defaults>
[policy.p]
<policy>
[target.out]
file = "out"
<target>
[route.r]
once_for = "12h"
<route>
from = { <source> file = "in" }
do = [{ <read> read = "csv" }, <step> { <option> split = "rows" }]
cases = [{ <case> otherwise = true, to = ["out"] }]
"""
PLACES = dict.fromkeys(("top", "defaults", "policy", "target", "route"), "%s")
PLACES |= dict.fromkeys(("source", "read", "option", "case"), "%s,") | {"step": "{ %s },"}
OURS = {
    "pattern": "match", "archive": "done", "validate": "check", "on_error": "bad", "filter": "keep", "dedupe": "once",
    "onError": "bad",
}  # fmt: skip
NEARER = {
    ("source", "filter"): "match", ("case", "filter"): "when", ("target", "validate"): "accepts",
    ("target", "on_error"): "retry", ("target", "onError"): "retry", ("target", "dedupe"): "id_header",
    ("defaults", "dedupe"): "id_header",
}  # fmt: skip


def draft(**given: str) -> str:
    text = DRAFT
    for place, form in PLACES.items():
        text = text.replace(f"<{place}>", form % given[place] if place in given else "")
    return text


def check(folder: Path, text: str) -> str:
    (folder / "routes.toml").write_text(text)
    return CliRunner().invoke(esb, ["check", "-f", str(folder / "routes.toml")]).output


@pytest.mark.slow
@pytest.mark.parametrize("place", PLACES)
@pytest.mark.soak(ci_step=3)
def test_a_usual_word_leads_to_our_key_wherever_it_stands(tmp_path: Path, place: str) -> None:
    for word, ours in OURS.items():
        output = check(tmp_path, draft(**{place: f'{word} = "x"'}))
        hint = output.partition(f'"{word}". Hint: ')[2].partition("\n")[0]
        assert NEARER.get((place, word), ours) in hint and not hint.startswith("choose"), output


@pytest.mark.parametrize(
    ("file", "name", "hint"),
    [("o@1", "o@1", 'did you mean "range"?'), ("o", "o", "o@1.toml"), ("o", "o@1", "o@1.toml")],
)
def test_a_first_contract_gets_hints(tmp_path: Path, file: str, name: str, hint: str) -> None:
    (tmp_path / "contracts").mkdir()
    (tmp_path / "contracts" / f"{file}.toml").write_text("[field]\nn = { min = 1 }\n")
    assert hint in check(tmp_path, draft(step=f'check = "{name}"'))


@pytest.mark.parametrize(
    ("written", "hint"),
    [
        ("body.Order No", 'body["Order No"]'),
        ("int(body.a.Line No 2) > 1", 'body.a["Line No 2"]'),
        ("body.a and true", "&&"),
    ],
)
def test_a_field_with_a_space_leads_to_brackets(tmp_path: Path, written: str, hint: str) -> None:
    assert hint in check(tmp_path, draft(step=f"keep = '{written}', reason = 'x'"))


@pytest.mark.parametrize(
    ("written", "instead", "hint"),
    [
        (
            'file = "out"',
            'http = "POST https://a.example/"\nurl = "x"',
            'unknown key "url". Hint: did you mean "http"?',
        ),
        ("otherwise = true", "if = 'true'", 'unknown key "if". Hint: did you mean "when"?'),
        ('"csv" }, ', '"csv", map = "m" }, ', "give each step its own braces: { read = ... }, { map = ... }"),
        ("[target.out]", "[[target.out]]", "write [target.out] with single brackets"),
    ],
)
def test_a_first_mistake_gets_the_form_to_write(tmp_path: Path, written: str, instead: str, hint: str) -> None:
    assert hint in check(tmp_path, draft().replace(written, instead))


def test_a_schedule_alone_is_a_timer_with_the_name_of_its_route(tmp_path: Path) -> None:
    text = draft().replace('{  file = "in" }', "SOURCE")
    assert '{ every = "30s" }' in check(tmp_path, text.replace("SOURCE", '{ timer = "30s" }'))
    assert 'did you mean "file"' in check(tmp_path, text.replace("SOURCE", '{ fiel = "in", every = "30s" }'))
    check(tmp_path, text.replace("SOURCE", '[{ every = "30s" }, { cron = "0 2 * * *", body = "x" }]'))
    sources = load_config(tmp_path / "routes.toml")[0].routes["r"].sources
    assert [(item.component.name, item.options.name) for item in sources] == [("timer", "r"), ("timer", "r-2")]


@pytest.mark.slow
@pytest.mark.parametrize("word", ["pattern", "archive", "filter", "dedupe"])
def test_the_example_in_a_hint_can_be_copied(tmp_path: Path, word: str) -> None:
    example = check(tmp_path, draft(route=f"{word} = 1")).splitlines()[0].split(": ")[-1].partition(";")[0]
    example = example.replace("do = [", 'do = [{ read = "json" }, ')
    lines = [line for line in draft().splitlines() if not line.startswith(example.partition("=")[0])]
    assert "no errors" in check(tmp_path, "\n".join([*lines, example]))
