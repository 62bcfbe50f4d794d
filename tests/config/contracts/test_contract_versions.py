"""Versions of a contract: breaking changes by field, samples, promises of compatibility, and end dates."""

import json
from datetime import date
from pathlib import Path
from typing import Any

import pytest
from support.small_configs import BEGIN, registry, written

from esb.clock import SystemClock
from esb.config.contracts.folder import ContractFolder
from esb.config.contracts.review import check_contracts, find_incompatibilities
from esb.config.contracts.versions import sort_versions
from esb.config.loader import load
from esb.engine.routing.component_services import BusServices

TODAY = date(2026, 12, 17)


def text(value: Any) -> str:
    return value if isinstance(value, str) else json.dumps(value)


def broken(folder: Path, old: Any, new: Any, suffix: str = "json") -> dict[str, list[str]]:
    """By the way that is broken, each change as `FIELD WHAT`; with ? where that is not sure."""
    (folder / f"a@1.{suffix}").write_text(text(old))
    (folder / f"a@2.{suffix}").write_text(text(new))
    reported: dict[str, list[str]] = {"backward": [], "forward": []}
    for way, change in find_incompatibilities(folder, "a@1", "a@2"):
        reported[way].append(f"{change.place} {change.message}{'' if change.is_certain else '?'}")
    return reported


def of(**fields: Any) -> dict[str, Any]:
    return {"type": "object", "properties": fields}


JSON: dict[str, tuple[Any, Any, list[str], list[str]]] = {
    "a new optional field breaks nothing": (of(a={}), of(a={}, b={"type": "string"}), [], []),
    "a field that must be there": (of(a={}), {**of(a={}), "required": ["a"]}, ["body.a must be there"], []),
    "another type": (
        of(a={"type": "string"}), of(a={"type": "integer"}),
        ["body.a is an integer, not a string"], ["body.a is a string, not an integer"],
    ),
    "a wider type": (of(a={"type": "integer"}), of(a={"type": ["number", "null"]}), [], ["body.a is an integer, not a number or null"]),
    "a value that is gone": (of(a={"enum": ["x", "y"]}), of(a={"enum": ["x", "z"]}), ["body.a is no longer y"], ["body.a is no longer z"]),
    "a limit": (of(a={"maxLength": 9}), of(a={"maxLength": 5}), ["body.a has 5 characters at most"], []),
    "no others any more": (
        of(a={}, b={}), {**of(a={}), "additionalProperties": False},
        ["body.b is not allowed", "body may have no other fields"], [],
    ),
    "by a reference, in a list": (
        {**of(l={"type": "array", "items": {"$ref": "#/$defs/x"}}), "$defs": {"x": of(q={"minimum": 1})}},
        of(l={"type": "array", "items": of(q={"minimum": 2})}),
        ["body.l.q is 2 or more"], [],
    ),
    "null beside another type": (of(a={"anyOf": [{"type": "string"}, {"type": "null"}]}), of(a={"type": ["string", "null"]}), [], []),
    "what is not compared is said": (of(a={"not": {"const": 1}}), of(a={"not": {"const": 2}}), ["body.a not has changed, which cannot be compared?"], ["body.a not has changed, which cannot be compared?"]),
    "limits of what was a list of values": (
        of(a={"enum": [1, 2]}), of(a={"type": "integer", "maximum": 1}), ["body.a is 1 or less?"], ["body.a is one of 1, 2"],
    ),
    "a tree that holds itself": (
        {**of(a={"$ref": "#"}), "required": ["a"]}, {**of(a={"$ref": "#"}), "required": ["a"]}, [], [],
    ),
}  # fmt: skip


@pytest.mark.parametrize("name", JSON)
def test_breaking_changes_of_a_json_schema_are_reported_by_field(name: str, tmp_path: Path) -> None:
    old, new, backward, forward = JSON[name]
    assert broken(tmp_path, old, new) == {"backward": backward, "forward": forward}


def test_a_reference_to_another_file_is_followed(tmp_path: Path) -> None:
    (tmp_path / "x@1.json").write_text(text({"type": "string"}))
    assert broken(tmp_path, of(a={"$ref": "x@1.json"}), of(a={"type": "null"}))["backward"] == [
        "body.a is null, not a string"
    ]


def test_breaking_changes_of_a_field_list_are_reported_and_warnings_break_nothing(tmp_path: Path) -> None:
    old = '[field]\nid = { type = "text" }\nlines.qty = { type = "int" }\n'
    new = """[field]
id = { type = "text", required = true, length = "..5" }
lines.qty = { type = "int", range = "1..", severity = "warn" }
[[rule]]
name = "some"
holds = 'size(body.lines) > 0'
"""
    assert broken(tmp_path, old, new, "toml") == {
        "backward": ["body has the rule: some", "body.id must be there", "body.id has 5 characters at most"],
        "forward": ["body.lines.qty is an integer, not anything"],
    }


XSD = """<xs:schema xmlns:xs="http://www.w3.org/2001/XMLSchema"><xs:element name="Order"><xs:complexType><xs:sequence>
<xs:element name="Id" type="xs:string"/><xs:element name="Qty" type="xs:int" minOccurs="0"/>
<xs:element name="Line" maxOccurs="9"/></xs:sequence>
<xs:attribute name="n" type="xs:string"/></xs:complexType></xs:element></xs:schema>"""


@pytest.mark.parametrize(
    ("before", "after", "backward"),
    [
        ('name="Qty" type="xs:int" minOccurs="0"', 'name="Qty" type="xs:int"', "body.Order.Qty must be there"),
        ('name="Id" type="xs:string"', 'name="Id" type="xs:date"', "body.Order.Id is a date, not a string"),
        ('type="xs:int"', 'type="xs:short"', "body.Order.Qty is -32768 or more"),
        ('maxOccurs="9"', 'maxOccurs="2"', "body.Order.Line occurs 2 times at most"),
        ('maxOccurs="9"', 'maxOccurs="1"', "body.Order.Line occurs once at most"),
        ('name="n"', 'name="n" use="required"', 'body.Order["@n"] must be there'),
        ('name="Id"', 'name="Key"', "body.Order.Key must be there"),
        ('name="Id" type="xs:string"', 'name="Id" type="xs:NCName"', "body.Order.Id form has changed, which cannot be compared?"),
    ],
)  # fmt: skip
def test_breaking_changes_of_an_xml_schema_are_reported_in_the_common_subset(
    tmp_path: Path, before: str, after: str, backward: str
) -> None:
    assert before in XSD
    assert broken(tmp_path, XSD, XSD.replace(before, after), "xsd")["backward"][0] == backward


def test_the_order_of_elements_is_part_of_an_xml_schema(tmp_path: Path) -> None:
    first, second = '<xs:element name="Id" type="xs:string"/>', '<xs:element name="Qty" type="xs:int" minOccurs="0"/>'
    assert broken(tmp_path, XSD, XSD.replace(first + second, second + first), "xsd")["backward"] == [
        "body.Order has its fields in another order: Qty, Id, Line"
    ]


def test_versions_are_sorted_by_number_not_as_text() -> None:
    assert sort_versions(["a@10", "a@2", "a@1.10", "a@1.9"]) == ["a@1.9", "a@1.10", "a@2", "a@10"]


def contracts(folder: Path, files: dict[str, Any]) -> list[str]:
    """The problems of these files in contracts/."""
    config = load(written(folder, BEGIN), registry())
    for name, content in files.items():
        path = folder / "contracts" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text(content))
    services = BusServices(config, registry(), SystemClock())
    found = check_contracts(ContractFolder(folder / "contracts"), lambda name: services.codec(name, {}), TODAY)
    return [str(problem).replace(f"{folder}/contracts/", "") for problem in found]


def test_a_good_sample_keeps_its_contract_and_a_bad_one_does_not(tmp_path: Path) -> None:
    reported = contracts(
        tmp_path,
        {
            "order@1.json": {"required": ["id"]},
            "order@1.samples/good-1.json": {"id": 1},
            "order@1.samples/good-2.json": {},
            "order@1.samples/bad-1.json": {},
            "order@1.samples/bad-2.json": {"id": 1},
            "order@1.samples/bad-3.json": "no json",
            "order@1.samples/good-4.txt": "{}",
            "order@1.samples/other.json": {},
            "x@1.xsd": XSD,
            "x@1.samples/good-1.xml": "<Order><Id>a</Id><Line/></Order>",
            "x@1.samples/good-2.xml": "<Order/>",
        },
    )
    assert [line.split(". Hint: ")[0] for line in reported][:4] == [
        "order@1.samples/bad-2.json:1:1 E373 this bad sample is valid for contract order@1",
        "order@1.samples/good-2.json:1:1 E373 this good sample breaks contract order@1: body.id: is missing",
        'order@1.samples/good-4.txt:1:1 E372 this sample cannot be read: no codec named "txt"',
        "order@1.samples/other.json:1:1 E372 the name of a sample must say whether it is valid",
    ]
    assert reported[4].startswith("x@1.samples/good-2.xml:1:1 E373 ")
    assert len(reported) == 5


def test_a_sample_is_no_part_of_the_running_configuration(tmp_path: Path) -> None:
    files = {"order@1.json": {}, "order@1.samples/good-1.json": {}}
    contracts(tmp_path, files)
    before = load(tmp_path / "routes.toml", registry()).hash
    contracts(tmp_path, {"order@1.samples/good-1.json": {"id": 1}})
    assert load(tmp_path / "routes.toml", registry()).hash == before
    contracts(tmp_path, {"order@1.json": {"type": "object"}})
    assert load(tmp_path / "routes.toml", registry()).hash != before


def test_a_version_that_breaks_what_was_promised_is_reported_with_the_field(tmp_path: Path) -> None:
    files = {"order@1.json": of(a={}), "order@2.json": {**of(a={}), "required": ["a"]}}
    assert contracts(tmp_path, {**files, "order.toml": 'compat = "forward"'}) == []
    for promised in ("backward", "full"):
        assert contracts(tmp_path, {**files, "order.toml": f'compat = "{promised}"'}) == [
            "order.toml:1:10 E374 order@2 is not backward compatible with order@1: body.a must be there. Hint: "
            "correct the new version, or use another name for the contract"
        ]


def test_versions_that_cannot_be_read_are_reported_and_stop_no_check(tmp_path: Path) -> None:
    for broken_file, name in (("no json", "order@2.json"), ("<xs", "order@2.xsd"), ("[field", "order@2.toml")):
        folder = tmp_path / name
        folder.mkdir()
        reported = contracts(folder, {"order@1.json": {}, name: broken_file, "order.toml": 'compat = "full"'})
        assert reported[0].startswith("order.toml:1:10 E376 order@2 cannot be compared with order@1: ")


def test_a_version_that_ends_soon_is_reported_before_its_day_and_after_it(tmp_path: Path) -> None:
    files = {"order@1.json": {}, "order@2.json": {}}
    for day, code in (("2027-03-31", ""), ("2027-01-31", "W356"), ("2026-12-17", "W356"), ("2026-12-16", "W357")):
        reported = contracts(tmp_path, {**files, "order.toml": f"[version.1]\nsunset = {day}\n"})
        assert [line.split()[:2] for line in reported] == ([["order.toml:2:10", code]] if code else [])


def test_a_promise_about_a_version_that_is_not_there_is_an_error(tmp_path: Path) -> None:
    (reported,) = contracts(tmp_path, {"order@1.json": {}, "order.toml": "[version.2]\nupcast = 'x'\n"})
    assert reported.startswith('order.toml:1:10 E371 there is no contract "order@2"')
