"""A field list reads a value as the route does: its decimal mark, its date format and the names of its columns."""

import logging
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from support.contract_messages import message
from support.small_configs import errors

from esb.config.contracts.contract import Contract
from esb.config.contracts.field_list_parser import read_field_list
from esb.config.contracts.folder import ContractFolder
from esb.config.contracts.unused_lines import MAX_SKIPS
from esb.errors import ConfigError


def contract(folder: Path, text: str) -> Contract:
    (folder / "o@1.toml").write_text(text)
    return ContractFolder(folder).get("o@1")


def findings(folder: Path, line: str, body: Any, mark: str = "", head: str = "") -> list[str]:
    row = message(body, format="csv", codec=SimpleNamespace(decimal_mark=mark))
    found = contract(folder, f"{head}\n[field]\n{line}").check(row)
    return [f"{one.place} {one.message.partition(';')[0]}" for one in found]


@pytest.mark.parametrize("kind", ['type = "decimal", ', ""])
@pytest.mark.parametrize(
    ("mark", "text", "finding"),
    [
        (",", "5.000", "is more than 1000"),
        (",", "12,50", ""),
        (",", "12.50", "is not a number"),
        (",", "0.125", "is not a number"),
        (",", "1.000,00", ""),
        (",", "1 000,01", "is more than 1000"),
        (",", "5-", "is less than 0"),
        (",", "4,00638E+2", "is not a number"),
        (".", "5,000", "is more than 1000"),
        (".", "5.000", ""),
        ("?", "5.000", "is valid with only one of the decimal marks"),
        ("?", "12,50", "is valid with only one of the decimal marks"),
        ("?", "1.000", ""),
        ("?", "12.50", ""),
        ("?", "5000", "is more than 1000"),
        ("", "5.000", ""),
        ("", "12,50", "is not a number"),
    ],
)
def test_a_number_is_read_with_the_mark_of_its_file(
    tmp_path: Path, kind: str, mark: str, text: str, finding: str
) -> None:
    found = findings(tmp_path, f'a = {{ {kind}range = "0..1000" }}', {"a": text}, mark)
    assert found == ([f"body.a {finding}"] if finding else [])


def test_a_whole_number_may_have_separators_of_thousands_but_no_fraction(tmp_path: Path) -> None:
    assert findings(tmp_path, 'a = { type = "int", range = "1500" }', {"a": "1.500"}, ",") == []
    assert findings(tmp_path, 'a = { type = "int" }', {"a": "1,5"}, ",") == ["body.a is not an integer"]


@pytest.mark.parametrize(
    ("settings", "text", "finding"),
    [
        ('type = "date", format = "%d.%m.%Y", range = "2026-01-01.."', "21.12.2026", ""),
        ('type = "date", format = "%d.%m.%Y", range = "2026-01-01.."', "21.12.2025", "is less than 2026-01-01"),
        ('type = "date", format = "%d.%m.%Y"', "31.02.2026", "is not a date of the form %d.%m.%Y"),
        ('type = "date", format = ["%d.%m.%Y", "%Y%m%d"]', "20261221", ""),
        (
            'type = "date", format = ["%d/%m/%y", "%m/%d/%y"]',
            "02/03/26",
            "is not a date of the form %d/%m/%y or %m/%d/%y",
        ),
        ('type = "timestamp", format = "%d.%m.%Y %H:%M", range = "2026-01-01T00:00:00Z.."', "21.12.2026 08:30", ""),
    ],
)
def test_a_date_is_read_by_its_format(tmp_path: Path, settings: str, text: str, finding: str) -> None:
    assert findings(tmp_path, f"a = {{ {settings} }}", {"a": text}) == ([f"body.a {finding}"] if finding else [])


@pytest.mark.parametrize(
    ("name", "column"),
    [
        ('"Order No"', "Order No"),
        ("""'body["Order No"]'""", "Order No"),
        ("""'["Size [cm]"]'""", "Size [cm]"),
        ('"body.Order No"', "Order No"),
        ('"body.Amount"', "Amount"),
        ('"Art.No"', "Art.No"),
        ('"body.Art.No"', "Art.No"),
        ('"Art.-No."', "Art.-No."),
        ('"Art. No"', "Art. No"),
        ('"Customer\'s name"', "Customer's name"),
    ],
)
def test_a_line_names_any_column(tmp_path: Path, name: str, column: str) -> None:
    line = f"{name} = {{ required = true, length = 1 }}"
    assert findings(tmp_path, line, {column: "x"}, head="others = false") == []
    assert [one.rpartition(" is ")[2] for one in findings(tmp_path, line, {column: ""})] == ["missing"]
    assert len(findings(tmp_path, line, {column: "xx"})) == 1


def test_names_with_spaces_can_be_nested_and_a_field_may_be_named_body(tmp_path: Path) -> None:
    nested = findings(tmp_path, '"Ship To.Post Code" = { required = true }', {"Ship To": {}})
    assert nested == ['body["Ship To"]["Post Code"] is missing']
    named = findings(tmp_path, '"body.text" = { required = true }', {"body": {}, "text": "x"})
    assert named == ["body.body.text is missing"]


def test_a_column_with_dots_is_hidden_by_its_class(tmp_path: Path) -> None:
    checked = contract(tmp_path, '[field]\n"Tax.No" = { class = "pii", length = 1 }')
    assert checked.check(message({"Tax.No": "4711"}))[0].message.endswith("it is ***")
    assert read_field_list(tmp_path / "o@1.toml", None).data_classes()["Tax.No"] == "pii"


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ('[field]\na = { type = "text", format = "%d" }', "format applies only to dates"),
        ('[field]\na = { type = "date", format = "dd.MM.yyyy" }', "no date has the form"),
        ('[field]\na = { enum = ["x"], lookup = "c" }\n[codes]\nc = ["y"]', "enum cannot be combined"),
        ('[field]\n"a.b" = { length = 1 }\n[field.a]\nb = { required = true }', "has two lines"),
        ('others = false\n[field]\ntotal = {}\n[[rule]]\nname = "n"\nholds = "body.totl > 0"', "can never apply"),
    ],
)
def test_a_setting_that_can_never_apply_is_refused(tmp_path: Path, text: str, error: str) -> None:
    with pytest.raises(ConfigError, match=error):
        contract(tmp_path, text)


@pytest.mark.parametrize(
    ("steps", "line", "is_refused"),
    [
        ('{ check = "o@1" }, { split = "rows" }', "Amount", True),
        ('{ check = "o@1" }, { split = "rows" }', '"rows.Amount"', False),
        ('{ split = "rows" }, { check = "o@1" }', "Amount", False),
    ],
)
def test_the_contract_of_a_row_is_refused_before_the_split(steps: str, line: str, is_refused: bool) -> None:
    config = f"""
    esb = 2
    [defaults]
    owner = "tests@example.org"
    [target.out]
    memory = "out"
    [route.r]
    from = {{ memory = "in" }}
    do = [{{ read = "csv" }}, {steps}]
    to = ["out"]
    """
    found = errors(config, **{"contracts__o@1": f'[field]\n{line} = {{ range = "0..1" }}'})
    assert ["can never apply" in one for one in found] == [True] * is_refused


def test_a_misspelled_line_and_a_rule_that_never_applies_are_logged_once(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    text = '[field]\norder_no = { length = 1 }\nnote = {}\n[[rule]]\nname = "n"\nholds = "body.totl > 0"'
    checked = contract(tmp_path, text)
    with caplog.at_level(logging.WARNING):
        for _ in range(2 * MAX_SKIPS):
            assert checked.check(message({"Order No": "12", "total": 0})) == []
    assert caplog.messages == [
        "contract o@1: body.order_no is spelled differently in the message, so nothing is checked there (route r)",
        'contract o@1: the rule "n" has applied to none of 100 messages, because each lacks one of body.totl',
    ]


@pytest.mark.parametrize("column", ["amount", "A mount", "Amuont", "Ammount", "Amont"])
def test_a_column_that_is_spelled_otherwise_is_a_finding(tmp_path: Path, column: str) -> None:
    text = f'is not checked, because its column is spelled "{column}". Correct one of the names'
    assert findings(tmp_path, 'Amount = { range = "0..9" }', {column: "10"}) == [f"body.Amount {text}"]
    whole = findings(tmp_path, '"rows.Amount" = { range = "0..9" }', {"rows": [{column: "10"}]})
    assert whole == [f"body.rows.Amount {text}"]
    assert findings(tmp_path, f'Amount = {{ range = "0..9" }}\n"{column}" = {{}}', {column: "10"}) == []


@pytest.mark.parametrize("column", ["Amount2", "Amount B", "Amount %", "Account"])
def test_an_optional_column_may_be_absent_beside_another(tmp_path: Path, column: str) -> None:
    assert findings(tmp_path, 'Amount = { range = "0..9" }', {column: "10"}) == []


@pytest.mark.parametrize(("holds", "count"), [("int(body.amount) < 9", 1), ("!has(body.amount)", 0)])
def test_a_column_that_a_rule_spells_otherwise_is_a_finding(tmp_path: Path, holds: str, count: int) -> None:
    found = findings(tmp_path, f'Amount = {{}}\n[[rule]]\nname = "n"\nholds = "{holds}"', {"Amount": "10"})
    assert (
        found
        == ['body.amount is not checked, because its column is spelled "Amount". Correct one of the names'] * count
    )


@pytest.mark.parametrize(
    ("mark", "text", "count"), [(",", "5.000", 1), ("?", "5.000", 1), (".", "5.000", 0), ("", "", 0)]
)
def test_a_limit_of_a_json_schema_holds_for_the_text_of_a_cell(
    tmp_path: Path, mark: str, text: str, count: int
) -> None:
    (tmp_path / "o@1.json").write_text('{"properties": {"a": {"maximum": 1000}, "no": {"type": "string"}}}')
    row = message({"a": text, "no": "7"}, format="csv", codec=SimpleNamespace(decimal_mark=mark))
    found = ContractFolder(tmp_path).get("o@1").check(row)
    assert [one.message for one in found] == ["is greater than the maximum of 1000; it is 5000"] * count


@pytest.mark.parametrize(
    ("settings", "cell", "finding"),
    [
        ('type = "text"', 80331, 'is not a string; a number cell of a workbook needs "text" in types of the read'),
        ('type = "date", format = "%d.%m.%Y"', "2026-03-01", '; a date cell of a workbook needs "%Y-%m-%d" in format'),
        ('type = "date", format = "%d.%m.%Y"', "31.02.2026", "is not a date of the form %d.%m.%Y"),
        ('type = "date", format = "%Y-%m-%d"', "2026-02-31", "is not a date of the form %Y-%m-%d"),
    ],
)
def test_a_cell_that_looks_right_in_its_workbook_is_refused_with_the_correction(
    tmp_path: Path, settings: str, cell: Any, finding: str
) -> None:
    row = message({"a": cell}, format="xlsx", codec=SimpleNamespace(decimal_mark="?"))
    [found] = contract(tmp_path, f"[field]\na = {{ {settings} }}").check(row)
    assert found.message.partition("; it is ")[0].endswith(finding)
