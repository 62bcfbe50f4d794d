"""`esb explain` lists each guess that a message has needed, with its line and the form that ends it."""

import json
from pathlib import Path

import pytest
from support.dry_runs import HEAD, run_command

ORDER = "<O><Serial>SN100234</Serial><Tags><Tag>red</Tag></Tags><Line><Sku>A</Sku></Line></O>"


def explained(folder: Path, value: str, read: str = '"xml"', body: str = ORDER, *flags: str) -> str:
    route = (
        f'[route.a]\nfrom = {{ memory = "in" }}\ndo = [{{ read = {read} }}, {{ map = "m" }}, {{ write = "json" }}]\n'
    )
    text = f"{HEAD}[map.m]\nfirst = '1'\nx = '{value}'\n{route}to = [\"out\"]\n"
    (folder / "routes.toml").write_text(text)
    (folder / "input").write_text(body)
    code, output = run_command("explain", "a", str(folder / "input"), "-f", str(folder / "routes.toml"), *flags)
    assert code == 0, output
    return output


def guesses(folder: Path, value: str, read: str = '"xml"', body: str = ORDER) -> list[tuple[str, str]]:
    lines = json.loads(explained(folder, value, read, body, "--json"))["lines"]
    return [(line["name"], line["text"]) for line in lines if line["kind"] == "guess"]


def test_a_dropped_point_zero_is_listed(tmp_path: Path) -> None:
    [(_, text)] = guesses(tmp_path, '"v" + body.version', '"json"', '{"version": 1.0}')
    assert "string(body.version)" in text
    assert guesses(tmp_path, '"v" + string(body.version)', '"json"', '{"version": 1.0}') == []


@pytest.mark.parametrize(
    ("value", "meaning", "remedy"),
    [
        ("size(body.O.Serial)", "its characters", "count(body.O.Serial)"),
        ("size(body.O.Tags.Tag) > 4", "a list of one", "length(body.O.Tags.Tag)"),
        ("size(body.O.Tags.Tag) > 5", "its characters", "count(body.O.Tags.Tag)"),
        ('body.O.Tags.Tag.indexOf("red")', "a list of one", "body.O.Tags.Tag[*].indexOf("),
        ('body.O.Serial.indexOf("N")', "its characters", "string(body.O.Serial).indexOf("),
        ("body.O.Tags.Tag.reverse()", "a list of one", "string(body.O.Tags.Tag).reverse()"),
        ("body.O.Line.transformList(i, l, i)", "a list of one", "body.O.Line[*]"),
        ("body.O.Line.transformList(k, v, k)", "its fields", "body.O.Line.keys()"),
    ],
)
def test_a_meaning_from_a_name_is_listed_with_its_line(tmp_path: Path, value: str, meaning: str, remedy: str) -> None:
    [(place, text)] = guesses(tmp_path, value)
    assert place.startswith("routes.toml:10 body.O.") and meaning in text and remedy in text


def test_the_size_of_an_object_is_listed_in_the_text_too(tmp_path: Path) -> None:
    output = explained(tmp_path, "size(body.lines)", '"json"', '{"lines": {"sku": "A", "qty": 1}}')
    assert (
        "guess    routes.toml:10 body.lines: size() counts the fields of an object; write count(body.lines)" in output
    )


def test_two_texts_that_are_ordered_as_days_are_listed(tmp_path: Path) -> None:
    [(_, text)] = guesses(tmp_path, "body.a < body.b", '"json"', '{"a": "15.01.2026", "b": "02.02.2026"}')
    assert text.startswith("strings are compared as dates; write date(body.a, ")


def test_plain_forms_and_declared_lists_need_no_guess(tmp_path: Path) -> None:
    plain = "[count(body.O.Serial), length(body.O.Serial), body.O.Line.map(l, l.Sku), size(body.O.Line)]"
    assert guesses(tmp_path, plain) == []
    assert guesses(tmp_path, "size(body.O.Serial)", '"xml", arrays = ["O.Serial"]') == []


def test_the_guesses_of_keys_cases_and_writers_are_listed_once_for_all_parts(tmp_path: Path) -> None:
    route = """
[route.a]
from = { memory = "in" }
do = [{ read = "csv" }, { split = "rows", once = "{body.no}" }, { write = "csv", decimal = ",", delimiter = ";" }]
cases = [{ when = 'body.a < body.b || body.b > body.a', to = ["out"] }]
"""
    (tmp_path / "routes.toml").write_text(HEAD + route)
    (tmp_path / "input").write_text("no,a,b\n1.10,9,10\n1.20,9,10\n")
    _, output = run_command("explain", "a", str(tmp_path / "input"), "-f", str(tmp_path / "routes.toml"), "--json")
    found = {line["name"]: line["text"] for line in json.loads(output)["lines"] if line["kind"] == "guess"}
    assert found.keys() == {"routes.toml:11 {body.no}", "routes.toml:12 body.a < body.b", "routes.toml:11 column no"}
    assert "decimal(body.a) or string(body.a), and the same for body.b" in found["routes.toml:12 body.a < body.b"]
