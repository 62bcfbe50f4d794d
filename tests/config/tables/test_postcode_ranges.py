"""Ranges of codes keep their leading zeros, and warnings name rows by the numbers of the web UI."""

from pathlib import Path
from typing import Any

import pytest
from openpyxl import Workbook
from support.small_configs import find_problems

from esb.config.loader import load
from esb.config.tables.rule_finder import RuleFinder
from esb.errors import MessageError
from esb.message.guesses import Guess, noting_guesses
from esb.plugin.registry import load_plugins

REGISTRY = load_plugins()
HEAD = """esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "in" }
"""
ROUTING = """do = [{ read = "json" }]
[route.orders.cases]
otherwise = "park"
when = { postcode = 'body.zip' }
table = "FILE"
"""
DECISION = """do = [{ read = "json" }, { decide = "depots", into = "body.depot" }, { write = "json" }]
to = ["erp"]
[decision.depots]
when = { postcode = 'body.zip' }
csv = "FILE"
"""
TEXT = 'types = { postcode = "text" }'
LISTED = 'postcode: "{}" looks like a range, but is used as text'
NEVER = "this row never matches: row {} matches the same messages first"


def write_table(folder: Path, cells: list[str], types: str = "", suffix: str = "csv", use: str = ROUTING) -> Path:
    """An empty cell gives a blank line. Each other row has a cell of two lines."""
    rows = [["postcode", "to", "note"], *([cell, "erp", "two\nlines"] if cell else [] for cell in cells)]
    path = folder / "lookups" / f"depots.{suffix}"
    path.parent.mkdir()
    if suffix == "csv":
        path.write_text("\n".join(",".join(f'"{cell}"' for cell in row) for row in rows))
    else:
        book = Workbook()
        for row in rows:
            book.worksheets[0].append(row)
        book.save(path)
    (folder / "routes.toml").write_text(HEAD + use.replace("FILE", path.name) + types)
    return folder / "routes.toml"


def open_finder(file: Path) -> RuleFinder:
    config = load(file, REGISTRY)
    return RuleFinder(config.routes["orders"].decision or config.decisions["depots"])


@pytest.mark.parametrize("suffix", ["csv", "xlsx"])
@pytest.mark.parametrize("cell", ["01000-09999", "01000..09999", ">= 01000 < 10000"])
def test_a_range_compares_numbers_also_in_a_column_of_texts(cell: str, suffix: str, tmp_path: Path) -> None:
    finder = open_finder(write_table(tmp_path, [cell, "", "1000-9999"], TEXT, suffix, DECISION))
    expected = {"01067": [1, 2], " 09999 ": [1, 2], "1067": [1, 2], 1067: [1, 2], "00999": [], "10000": [], "": []}
    assert {value: [rule.number for rule in finder.matching_rules([value])] for value in expected} == expected


@pytest.mark.parametrize("types", ["", TEXT])
@pytest.mark.parametrize("cell", ["01000-09999", "01000..01999 | 30000..39999"])
def test_a_string_of_another_length_is_held(cell: str, types: str, tmp_path: Path) -> None:
    finder = open_finder(write_table(tmp_path, [cell], types))

    def holds(value: Any) -> list[bool]:
        with noting_guesses((guesses := []).append):
            assert list(finder.matching_rules([value]))
        return [guess.is_notice for guess in guesses]

    assert holds("1067") == [True]
    assert holds("01067") == holds(1067) == []


@pytest.mark.parametrize("types", ["", TEXT])
@pytest.mark.parametrize(
    ("cell", "inside", "outside"),
    [
        ("01000..01999 | 03000..03999", ["01067", "03999", 3000], ["02000", "", None, "SW1A", True]),
        ("01000..01999, 20095", ["01067", "20095"], ["20096"]),
        ("01067..01328 | 1..2.5", ["01100", "2.25", 1.5], ["01329", 3]),
        ("! 01000..01999 | 20095", ["02000", "SW1A", ""], ["01067", "20095"]),
        ("4710-5009 | 2024-2029 | 00-959", ["4710-5009", "00-959"], ["4800", 2025, "100"]),
    ],
)
def test_a_list_has_ranges_but_keeps_codes_with_a_dash(
    cell: str, inside: list[Any], outside: list[Any], types: str, tmp_path: Path
) -> None:
    finder = open_finder(write_table(tmp_path, [cell], types))
    assert [value for value in inside + outside if list(finder.matching_rules([value]))] == inside


def test_a_refusal_names_the_limit_with_its_zeros(tmp_path: Path) -> None:
    with pytest.raises(MessageError, match="compared with 01000"):
        list(open_finder(write_table(tmp_path, ["01000..09999"])).matching_rules(["unknown"]))


@pytest.mark.parametrize("suffix", ["csv", "xlsx"])
@pytest.mark.parametrize(
    ("cells", "types", "warnings"),
    [
        (["01000-01999", "02000-09999", "10000-19999", "20000-29999"], "", []),
        (["01000-01999", "03000-03999"], "", ["no row covers postcode > 01999 < 03000"]),
        (["10000-19999", "20000-29999"], TEXT, []),
        (["1-5", "6-9"], "", ["no row covers postcode > 5 < 6"]),
        (["10000-19999", "", "01000-09999", "02000-02999", "01067"], "", [NEVER.format(2)] * 2),
        (["01000-09999", "1000-9999"], "", [NEVER.format(1)]),
        (["01000-09999", "1067", "1000-9999"], TEXT, [NEVER.format(1)] * 2),
        (["01000..01999 | 02000..03999", "03100-03199", "01067"], "", [NEVER.format(1)] * 2),
        (["01000-09999", "01000..01999 | 03000..03999", "01000..01999 | 20095"], "", [NEVER.format(1)]),
        (["01000-01999", "03000-03999", "02000..02999 | 04000..04999"], "", []),
        (["! 01067-01328", "2026-01 | 2026-02"], "", [LISTED.format("! 01067-01328")]),
        (["(starts with) 5", "(starts with) 50 | 51", "50667, 51103", "50000-50999"], "", [NEVER.format(1)] * 3),
        (
            ["(starts with) 50 | 51", "50000..51999 | 51500", "(starts with) 5", "50000-52000"],
            "",
            [NEVER.format(1), NEVER.format(3)],
        ),
        (["50000-59999", "(starts with) 50", "50667 | 60311", "(starts with) 50 | 6", "! (starts with) 5"], "", []),
        (["(starts with) 5", "50-5999", "50667 | 60311", "60311 | (starts with) 50"], "", []),
        (["40000-49999", "51000-51999", "(starts with) 50"], "", []),
        (["DE | AT | CH", "DE/AT", "AT, CH", "(exactly) DE, AT", "DE, FR"], "", [NEVER.format(1)] * 2),
        (["00-950", "01-234"], "", []),
        ([f"{area:03}00-{area:03}99" for area in range(600)] + ["01067"], "", [NEVER.format(11)]),
    ],
)
def test_warnings_keep_zeros_and_count_rows(
    cells: list[str], types: str, warnings: list[str], suffix: str, tmp_path: Path
) -> None:
    problems = find_problems(write_table(tmp_path, cells, types, suffix), REGISTRY)
    assert [problem.message.split(". ")[0] for problem in problems] == warnings


@pytest.mark.parametrize(("cell", "inside"), [("0..1 | 1..5", ["0..1"]), ("0..1, 7", ["0..1"]), ("! 0..1", ["1", 0])])
def test_a_decision_table_keeps_dots_in_a_list_as_text_and_warns(cell: str, inside: list[Any], tmp_path: Path) -> None:
    file = write_table(tmp_path, [cell], use=DECISION)
    finder = open_finder(file)
    assert [value for value in ("0..1", "1", 0) if list(finder.matching_rules([value]))] == inside
    assert [problem.message.split(". ")[0] for problem in find_problems(file, REGISTRY)] == [LISTED.format(cell)]


@pytest.mark.parametrize(
    ("use", "suffix", "types"), [(ROUTING, "csv", ""), (DECISION, "xlsx", ""), (DECISION, "csv", TEXT)]
)
@pytest.mark.parametrize(
    ("cell", "inside", "outside"),
    [
        ("(starts with) 50", ["50667", " 50", "50-1", 50667, 50667.0], ["5", "150", "050", "", None, ["50"]]),
        ("(starts with) 01,A-1 | t", ["01067", "A-100", "two"], ["1067", "a-100", True]),
        ("10115 | (Starts with)50.10", ["10115", "50.100"], ["101150", "50.1"]),
        ("! (starts with) 50 | (starts with) 51", ["52062", ""], ["50667", "51103"]),
        ("(exactly) (starts with) 50", ["(starts with) 50"], ["50667"]),
        ("(starts with) 50", ["(starts with) 50"], []),
    ],
)
def test_a_prefix_is_compared_with_the_characters_that_were_sent(
    cell: str, inside: list[Any], outside: list[Any], use: str, suffix: str, types: str, tmp_path: Path
) -> None:
    finder = open_finder(write_table(tmp_path, [cell], types, suffix, use))
    assert [value for value in inside + outside if list(finder.matching_rules([value]))] == inside


def test_a_prefix_keeps_its_zero_beside_ranges_and_a_number_is_held(tmp_path: Path) -> None:
    finder = open_finder(write_table(tmp_path, ["(starts with) 01", "(starts with) 10", "20000-29999"]))
    guesses: list[Guess] = []

    def match(value: Any) -> list[int]:
        with noting_guesses(guesses.append):
            return [rule.number for rule in finder.matching_rules([value])]

    assert (match("01067"), guesses) == ([1], [])
    assert match(1067) == [2]
    assert [guess.is_notice for guess in guesses] == [True]


@pytest.mark.parametrize("use", [ROUTING, DECISION])
def test_an_area_among_whole_postcodes_is_named(use: str, tmp_path: Path) -> None:
    (problem,) = find_problems(write_table(tmp_path, ["50-51", "01067"], use=use), REGISTRY)
    assert problem.code == "W351"
    assert '"(starts with) 50 | 51"' in problem.message


@pytest.mark.parametrize("use", [ROUTING, DECISION])
@pytest.mark.parametrize("suffix", ["csv", "xlsx"])
def test_each_misread_cell_is_named_with_its_spelling(use: str, suffix: str, tmp_path: Path) -> None:
    cells = [f"{area}*" for area in range(10, 22)]
    problems = find_problems(write_table(tmp_path, [*cells, "A-100", "(exactly) 9*"], "", suffix, use), REGISTRY)
    assert [(problem.code, problem.severity) for problem in problems] == [("W351", "warning")] * len(cells)
    assert problems[0].message == (
        'postcode: "10*" looks like a pattern, but is used as text. Its meaning is: exactly the text 10*. '
        'Write "(starts with) 10". If you mean the text, write "(exactly) 10*"'
    )
