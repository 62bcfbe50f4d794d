"""A placeholder in two braces, as other products write it, stops a configuration. Literal braces do not."""

from pathlib import Path

import pytest
from support.dry_runs import run_command
from support.small_configs import HEAD

from esb.testing.harness import write_config

FILE = '[target.out]\nfile = "out"\n'
HTTP = '[target.out]\nhttp = "PUT https://erp.example.org/a"\n'


def route(step: str = '{ write = "json" }', keys: str = "") -> str:
    return f'[route.r]\nfrom = {{ memory = "in" }}\n{keys}\ndo = [{{ read = "json" }}, {step}]\nto = ["out"]\n'


def in_header(text: str) -> str:
    return f"{HTTP}headers = {{ X-Note = '{text}' }}\n{route()}"


def check(folder: Path, text: str, files: dict[str, str] | None = None) -> tuple[int, str]:
    return run_command("check", "-f", str(write_config(folder, HEAD + text, files or {})))


@pytest.mark.parametrize(
    ("text", "written", "right"),
    [
        (FILE + 'name = "@.json"\n' + route(), "{{body.id}}", "{body.id}"),
        (FILE + 'name = "@-{message.id}.json"\n' + route(), "{{ today }}", "{today}"),
        (HTTP.replace("/a", "/@") + route(), "{{ body.id }}", "{body.id}"),
        (in_header("@"), '{{body["a b"]}}', '{body["a b"]}'),
        (in_header("No. @"), "{{string(body.id)}}", "{string(body.id)}"),
        (in_header('{{"id": "@"}}'), "{{message.id}}", "{message.id}"),
        (in_header('{{"day": "@"}}'), "{{today}}", "{today}"),
        (FILE + route(keys='keys = { order = "@" }'), "{{body.id}}", "{body.id}"),
        (FILE + route(keys='once = "{body.shop}/@"'), "{{body.id}}", "{body.id}"),
    ],
)
def test_a_placeholder_in_two_braces_is_refused_with_its_cure(
    tmp_path: Path, text: str, written: str, right: str
) -> None:
    code, output = check(tmp_path, text.replace("@", written))
    assert (code, output.count("W821 ")) == (2, 1)
    assert f"write {right} " in output
    assert check(tmp_path, text.replace("@", right))[0] == 0


@pytest.mark.parametrize("text", [FILE + 'name = "{{id}}.json"\n', HTTP.replace("/a", "/{{ $json.id }}")])
def test_any_name_in_two_braces_is_refused_in_a_file_name_or_a_path(tmp_path: Path, text: str) -> None:
    code, output = check(tmp_path, text + route())
    assert code == 2
    assert "write one pair of braces, as in {body.id}" in output


def test_the_cure_for_a_constant_key_has_one_pair_of_braces(tmp_path: Path) -> None:
    code, output = check(tmp_path, FILE + route(keys='once = "{{body.id}}"'))
    assert code == 2
    assert "{{{" not in output


def test_a_text_template_is_checked_too(tmp_path: Path) -> None:
    text = FILE + route('{ template = "text", file = "maps/letter.txt" }')
    code, output = check(tmp_path, text, {"maps/letter.txt": "Dear customer,\norder {{ body.id }} is sent.\n"})
    assert code == 2
    assert "write {body.id} " in output
    assert check(tmp_path, text, {"maps/letter.txt": "p {{ margin: 0 }} {body.id}\n"})[0] == 0


@pytest.mark.parametrize(
    "text",
    [
        '{{"id": "{body.id}", "path": "body.id"}}',
        '{{"a": {{"b": {body.id}}}}}',
        "{{{body.id}}}",
        "{{{{body.id}}}}",
        "{{user}}:{body.id}",
        "mutation {{ add(id: {body.id}) {{ errors {{ message }} comments{{body}} }} }}",
        "body {{ margin: 0 }}",
        "{{ print $1 }}",
        "{{}}",
    ],
)
def test_literal_braces_pass(tmp_path: Path, text: str) -> None:
    assert check(tmp_path, in_header(text))[0] == 0


@pytest.mark.parametrize(
    "text",
    [FILE + 'name = "{{3F2504E0-4F89-11D3}}-{message.id}"\n', HTTP.replace("/a", "/a?query={{me}}&id={body.id}")],
)
def test_literal_braces_pass_in_a_file_name_and_in_a_query(tmp_path: Path, text: str) -> None:
    assert check(tmp_path, text + route())[0] == 0


def test_a_waiver_keeps_the_braces(tmp_path: Path) -> None:
    waiver = '[[waive]]\ncode = "W821"\nat = "target.out"\nreason = "the receiver fills it"\nuntil = 2099-12-31\n'
    assert check(tmp_path, in_header("{{body.id}}") + waiver)[0] == 0


@pytest.mark.parametrize("written", ['["X-Shop: a"]', '"X-Shop: a"', '[{ name = "X-Shop", value = "a" }]'])
def test_a_list_in_place_of_a_table_names_its_cure(tmp_path: Path, written: str) -> None:
    _, output = check(tmp_path, f"{HTTP}headers = {written}\n{route()}")
    assert 'write headers = { NAME = "VALUE", ... }' in output
