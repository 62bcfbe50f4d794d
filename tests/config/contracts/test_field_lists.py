"""Field lists: all findings of a message with their paths, and errors of the list with their lines."""

from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from support.contract_messages import message

from esb.config.contracts.folder import ContractFolder
from esb.errors import ConfigError, MessageError, Problem

ORDER = """
about = "An order as partners send it"
others = false

[field]
id = { type = "text", required = true, pattern = '[A-Z]\\d{3}' }
country = { required = true, lookup = "countries" }
state = { enum = ["new", "changed"], severity = "warn" }
total = { type = "decimal", range = "0..1000" }
placed = { type = "date", range = "2020-01-01.." }
tags = { type = "list", length = "1..2" }
"customer.name" = { type = "text", length = "..5", class = "pii" }
customer.vat = { type = "text" }
lines.sku = { type = "text", required = true }
lines.qty = { type = "int", range = "1..", severity = "reject" }

[[rule]]
name = "a total needs lines"
holds = 'body.total == 0 || size(body.lines) > 0'
at = "total"
severity = "quarantine"

[[rule]]
name = "plants belong to their country"
holds = 'codes.plants[body.plant] == body.country'

[codes]
countries = ["DE", "AT"]
plants = { W1 = "DE", W2 = "AT" }
"""


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "order@1.toml").write_text(ORDER)
    return tmp_path


def findings(folder: Path, body: Any, format: str = "json") -> list[Problem]:
    return ContractFolder(folder).get("order@1").check(message(body, format=format))


def output(folder: Path, body: Any, format: str = "json") -> dict[str, str]:
    return {found.place: found.message for found in findings(folder, body, format)}


GOOD = {
    "id": "A123",
    "country": "DE",
    "total": Decimal("10.50"),
    "placed": "2026-12-17",
    "lines": [{"sku": "x", "qty": 1}],
}


def test_a_message_that_keeps_its_field_list_has_no_findings(folder: Path) -> None:
    assert output(folder, GOOD) == {}


def test_every_finding_of_a_message_is_reported_at_once_with_its_field_path(folder: Path) -> None:
    body = {
        "id": "a1", "state": "odd", "total": 1001, "placed": "2019-12-31", "tags": ["a", "b", "c"], "more": 1,
        "customer": {"name": "Ludwig"}, "lines": [{"sku": "x", "qty": 1}, {"qty": 0}, {"sku": "y", "qty": "2"}],
    }  # fmt: skip
    assert output(folder, body) == {
        "body.id": 'does not match [A-Z]\\d{3}; it is "a1"',
        "body.country": "is missing",
        "body.state": 'is none of new, changed; it is "odd"',
        "body.total": "is more than 1000; it is 1001",
        "body.placed": 'is less than 2020-01-01; it is "2019-12-31"',
        "body.tags": "has 3 items, which is more than 2",
        "body.more": "is not allowed",
        "body.customer.name": "has 6 characters, which is more than 5; it is ***",
        "body.lines[1].sku": "is missing",
        "body.lines[1].qty": "is less than 1; it is 0",
        "body.lines[2].qty": 'is not an integer; it is "2"',
    }


def test_the_gravest_finding_is_reported_first(folder: Path) -> None:
    body = {**GOOD, "state": "odd", "id": "1", "lines": [{"sku": "x", "qty": 0}]}
    assert [found.severity for found in findings(folder, body)] == ["reject", "error", "warn"]


def test_a_rule_over_several_fields_names_the_field_that_it_is_reported_at(folder: Path) -> None:
    (found,) = findings(folder, {**GOOD, "lines": []})
    assert (found.place, found.message) == ("body.total", "breaks the rule: a total needs lines")
    assert (found.code, found.severity) == ("M371", "quarantine")


def test_a_rule_asks_the_code_tables_of_its_file_and_holds_where_a_field_is_missing(folder: Path) -> None:
    (folder / "order@1.toml").write_text(ORDER.replace("others = false", ""))
    assert output(folder, {**GOOD, "plant": "W1"}) == {}
    assert output(folder, {**GOOD, "plant": "W2"}) == {"body": "breaks the rule: plants belong to their country"}


def test_a_rule_that_cannot_be_evaluated_is_a_finding_without_hidden_values(folder: Path) -> None:
    rule = "\n[[rule]]\nname = \"long\"\nholds = 'int(body.customer.name) > 1'\n[codes]"
    (folder / "order@1.toml").write_text(ORDER.replace("\n[codes]", rule))
    found = output(folder, {**GOOD, "customer": {"name": "Anna"}})
    assert found == {"body": "long: cannot be checked, a value has the wrong type"}


def test_a_text_of_csv_or_xml_is_read_as_the_type_of_its_field_and_an_empty_one_is_missing(folder: Path) -> None:
    row = {
        "id": "A123",
        "country": "DE",
        "total": "10.50",
        "placed": "",
        "lines": {"sku": "x", "qty": "2"},
        "tags": "a",
    }
    assert output(folder, row, "xml") == {}
    assert output(folder, {**row, "total": "1e3", "id": ""}, "csv") == {
        "body.id": "is missing",
        "body.total": 'is not a number; it is "1e3"',
    }


@pytest.mark.parametrize(
    ("line", "value", "right"),
    [
        ('type = "int"', Decimal("1e999999999"), True),
        ('type = "int"', Decimal("1.5"), False),
        ('type = "int"', float("inf"), False),
        ('type = "int"', True, False),
        ('enum = ["a"]', {"b": 1}, False),
        ('enum = [1]', True, False),
        ('enum = [true]', True, True),
        ('lookup = "codes"', 7, True),
        ('length = 3', {"a": 1}, False),
        ('pattern = "a+"', "xaa", False),
        ('type = "timestamp"', "2026-12-17T10:00:00Z", True),
        ('type = "timestamp"', "2026-12-17T10:00:00", False),
        ('type = "boolean"', "true", False),
        ('type = "map"', [{}, {}], True),
        ('range = "1.."', "text", False),
    ],
)  # fmt: skip
def test_a_value_is_checked_against_the_type_of_its_field(tmp_path: Path, line: str, value: Any, right: bool) -> None:
    (tmp_path / "order@1.toml").write_text(f"[field]\na = {{ {line} }}\n[codes]\ncodes = ['7']\n")
    assert (findings(tmp_path, {"a": value}) == []) is right


def test_a_field_name_may_contain_any_character(tmp_path: Path) -> None:
    (tmp_path / "order@1.toml").write_text("field.'a{b})#\\' = { type = 'int', required = true }")
    assert output(tmp_path, {"a{b})#\\": 1}) == {}
    assert list(output(tmp_path, {"a": 1}).values()) == ["is missing"]


def test_a_field_list_on_bytes_asks_for_a_read(folder: Path) -> None:
    with pytest.raises(MessageError, match="Add a read before"):
        findings(folder, b"{}")


def test_classified_fields_are_hidden(folder: Path) -> None:
    assert ContractFolder(folder).get("order@1").secret == {"name"}


@pytest.mark.parametrize(
    ("line", "reported"),
    [
        ('a = { type = "txt" }', '2:14 E113 "type" cannot be "txt". Hint: did you mean "text"?'),
        ('a = { requird = true }', '2:7 E110 unknown key "requird". Hint: did you mean "required"?'),
        ('a = "text"', '2:5 E112 "a" must be { ... }. Hint: write a = { type = "text" }'),
        ('a = { type = "int", range = "9..1" }', '2:29 E370 "9..1" is an empty range. Hint: write "1..100", "1.." or "..100"'),
        ("a = { pattern = '[' }", '2:17 E370 "[" is no regular expression'),
        ('a = { lookup = "x" }', '2:16 E370 no codes named "x". Hint: none is defined'),
        ('"a[b" = { type = "int" }', '2:9 E370 "a[b" names no field. Hint: write "customer.name", "Order.@id", or \'["Size [cm]"]\''),
        ("[[rule]]\nname = 'x'\nholds = 'body.x = 1'", "4:17 E220 a single = is not a comparison"),
        ("[[rule]]\nname = 'x'", '2:1 E111 "holds" is missing. Hint: add holds = ...'),
    ],
)  # fmt: skip
def test_an_error_in_a_field_list_is_reported_at_its_line(tmp_path: Path, line: str, reported: str) -> None:
    (tmp_path / "order@1.toml").write_text(f"[field]\n{line}\n")
    with pytest.raises(ConfigError) as refused:
        ContractFolder(tmp_path).get("order@1")
    (problem,) = refused.value.problems
    assert str(problem).removeprefix(f"{tmp_path}/order@1.toml:").startswith(reported)


def test_expressions_see_the_fields_of_a_field_list(folder: Path) -> None:
    shape = ContractFolder(folder).shape("order@1")
    assert shape.closed
    assert {name for name, field in shape.fields().items() if field.least} == {"id", "country"}
    assert set(shape.at(["lines"]).fields()) == {"sku", "qty"}


def test_the_length_of_a_string_counts_its_characters_whatever_its_type(tmp_path: Path) -> None:
    (tmp_path / "a@1.toml").write_text(
        '[field]\nzip = { type = "int", length = 5 }\nday = { type = "date", format = "%Y%m%d", length = 8 }'
    )
    contract = ContractFolder(tmp_path).get("a@1")
    assert contract.check(message({"zip": "01067", "day": "20270104"}, format="text")) == []
    assert [item.place for item in contract.check(message({"zip": "010670"}, format="text"))] == ["body.zip"]
