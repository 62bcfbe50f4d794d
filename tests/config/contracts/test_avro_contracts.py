"""Avro schemas as contracts: validation, and the compatibility of versions."""

import json
from pathlib import Path
from typing import Any

import pytest
from support.contract_messages import message

from esb.config.contracts.folder import ContractFolder
from esb.config.contracts.review import find_incompatibilities
from esb.errors import OptionError


def record(*fields: Any, name: str = "Order", **more: Any) -> dict[str, Any]:
    return {"type": "record", "name": name, "fields": list(fields), **more}


def field(name: str, type: Any, **more: Any) -> dict[str, Any]:
    return {"name": name, "type": type, **more}


ORDER = record(
    field("id", "string"),
    field("qty", "int"),
    field("note", ["null", "string"], default=None),
    field("state", {"type": "enum", "name": "State", "symbols": ["new", "sent"]}),
    field("last", "State", default="new"),
    field("placed", {"type": "int", "logicalType": "date"}, default=0),
    field("next", ["null", "Order"], default=None),
)


def test_a_message_keeps_an_avro_schema_or_breaks_it_with_every_field(tmp_path: Path) -> None:
    (tmp_path / "order@1.avsc").write_text(json.dumps(ORDER))
    contract = ContractFolder(tmp_path).get("order@1")
    good = {"id": "a", "qty": 1, "state": "new", "placed": "2026-12-17"}
    assert contract.check(message({**good, "next": good})) == []
    found = contract.check(message({"id": 1, "qty": 2**31, "state": "odd", "more": 1}))
    assert {problem.place for problem in found} == {"body", "body.id", "body.qty", "body.state"}


RULES: dict[str, tuple[Any, Any, list[str], list[str]]] = {
    "a field with a default": (record(), record(field("a", "int", default=0)), [], []),
    "a field without one": (record(), record(field("a", "int")), ["body.a must be there, and has no default"], []),
    "a number is read as a wider one": (
        record(field("a", "int")), record(field("a", "double")), [], ["body.a is int, not double"]
    ),
    "text and bytes are read as each other": (record(field("a", "string")), record(field("a", "bytes")), [], []),
    "a type becomes a union": (
        record(field("a", "int")), record(field("a", ["null", "long"])), [],
        ["body.a is int, not null", "body.a is int, not long"],
    ),
    "a symbol that is gone": (
        record(field("a", {"type": "enum", "name": "E", "symbols": ["x", "y"]})),
        record(field("a", {"type": "enum", "name": "E", "symbols": ["x"]})),
        ["body.a is no longer y"], [],
    ),
    "a default for symbols that are not known": (
        record(field("a", {"type": "enum", "name": "E", "symbols": ["x", "y"]})),
        record(field("a", {"type": "enum", "name": "E", "symbols": ["x"], "default": "x"})), [], [],
    ),
    "another name": (
        record(name="x.Order"), record(name="y.Invoice"),
        ["body is record y.Invoice, not record x.Order"], ["body is record x.Order, not record y.Invoice"],
    ),
    "an alias, and another namespace": (
        record(field("a", "int"), name="x.Order"),
        record(field("b", "int", aliases=["a"]), name="y.Invoice", aliases=["Order"]),
        [], ["body is record x.Order, not record y.Invoice"],
    ),
    "within lists and maps": (
        record(field("l", {"type": "array", "items": {"type": "map", "values": "long"}})),
        record(field("l", {"type": "array", "items": {"type": "map", "values": "int"}})),
        ["body.l is int, not long"], [],
    ),
    "another size": (
        {"type": "fixed", "name": "F", "size": 4}, {"type": "fixed", "name": "F", "size": 8},
        ["body has 8 bytes, not 4"], ["body has 4 bytes, not 8"],
    ),
    "a record that holds itself": (ORDER, ORDER, [], []),
}  # fmt: skip


@pytest.mark.parametrize("name", RULES)
def test_versions_are_compared_by_the_resolution_rules_of_avro(name: str, tmp_path: Path) -> None:
    old, new, backward, forward = RULES[name]
    (tmp_path / "a@1.avsc").write_text(json.dumps(old))
    (tmp_path / "a@2.avsc").write_text(json.dumps(new))
    reported = [
        (way, f"{change.place} {change.message}") for way, change in find_incompatibilities(tmp_path, "a@1", "a@2")
    ]
    assert reported == [("backward", one) for one in backward] + [("forward", one) for one in forward]


@pytest.mark.corpus
def test_the_schemas_of_the_avro_project_are_taken_or_refused_as_they_say(corpora: Path, tmp_path: Path) -> None:
    cases = [
        json.loads(line) for line in (corpora / "manifest.jsonl").read_text().splitlines() if '"avro-schema"' in line
    ]
    reported = {}
    for case in cases:
        (tmp_path / "case@1.avsc").write_bytes((corpora / case["files"][0]).read_bytes())
        try:
            ContractFolder(tmp_path).get("case@1")
            reported[case["id"]] = "accept"
        except OptionError:
            reported[case["id"]] = "reject"
    assert reported == {case["id"]: case["expect"] for case in cases}
    assert len(reported) == 21
