"""Versions are compared by pairs of types, however many paths lead to them."""

import json
import shutil
from pathlib import Path
from typing import Any

import pytest
from support.paths import SCHEMAS

from esb.config.contracts.review import find_incompatibilities

XS = 'xmlns:xs="http://www.w3.org/2001/XMLSchema"'


def diff(folder: Path, old: Any, new: Any) -> list[str]:
    for version, schema in enumerate((old, new), 1):
        suffix, text = ("xsd", schema) if isinstance(schema, str) else ("json", json.dumps(schema))
        (folder / f"a@{version}.{suffix}").write_text(text)
    return [f"{way} {row.place} {row.describe()}" for way, row in find_incompatibilities(folder, "a@1", "a@2")]


def xsd(content: str, more: str = "", attributes: str = "") -> str:
    root = f'<xs:element name="R">{complex_type("", content)}</xs:element>'
    return f"<xs:schema {XS} {attributes}>{root}{more}</xs:schema>"


def complex_type(name: str, content: str) -> str:
    named = f'name="{name}"' if name else ""
    return f"<xs:complexType {named}><xs:sequence>{content}</xs:sequence></xs:complexType>"


def elements(names: str, type_: str, more: str = "") -> str:
    return "".join(f'<xs:element name="{name}" type="{type_}" {more}/>' for name in names)


def test_a_change_behind_a_million_million_paths_is_one_row(tmp_path: Path) -> None:
    levels = "".join(complex_type(f"T{at}", elements("ab", f"T{at + 1}")) for at in range(40))
    old, new = (
        xsd(elements("r", "T0"), levels + complex_type("T40", elements("x", t))) for t in ("xs:integer", "xs:date")
    )
    place = "body.R.r" + ".a" * 40 + ".x"
    assert diff(tmp_path, old, new) == [
        f"backward {place} is a date, not an integer (also elsewhere)",
        f"forward {place} is an integer, not a date (also elsewhere)",
    ]


@pytest.mark.parametrize(
    ("uses", "expected"),
    [
        ("ab", ["backward body.R.a.x must be there", "backward body.R.b.x must be there"]),
        ("abcdef", ["backward body.R.a.x must be there (also in b, c, d, e, f)"]),
    ],
)
def test_a_type_with_many_uses_is_reported_once_with_the_others(tmp_path: Path, uses: str, expected: list[str]) -> None:
    old = xsd(elements(uses, "T"), complex_type("T", elements("x", "xs:int", 'minOccurs="0"')))
    assert diff(tmp_path, old, old.replace('minOccurs="0"', "")) == expected


def test_each_field_that_got_another_type_has_its_row(tmp_path: Path) -> None:
    assert len(diff(tmp_path, xsd(elements("abcdefg", "xs:string")), xsd(elements("abcdefg", "xs:date")))) == 7


DERIVED = complex_type("T", elements("x", "xs:int")) + (
    '<xs:complexType name="Sub"><xs:complexContent><xs:extension base="T"><xs:sequence>'
    '<xs:element name="y" type="xs:string"/></xs:sequence></xs:extension></xs:complexContent></xs:complexType>'
    '<xs:simpleType name="U"><xs:union memberTypes="xs:long xs:date"/></xs:simpleType>'
)
CHOICE = "<xs:choice>" + elements("cd", "xs:token", 'maxOccurs="3"') + "</xs:choice>"


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        ('nillable="true"', "", "body.R.a cannot be nil"),
        ('name="Sub"', 'name="Other"', "body.R.a cannot have the xsi:type Sub"),
        ("xs:string", "xs:date", "body.R.a.y is a date, not a string"),
        ("xs:long", "xs:short", "body.R.u list or union has changed, which cannot be compared"),
        ('name="d"', 'name="e"', "body.R choice has changed, which cannot be compared"),
        ('name="d"', 'name="d" minOccurs="2"', "body.R.d has 2 items or more"),
        ('name="u" type="U"', 'name="u" type="T"', "body.R.u is a map, not anything"),
        ("urn:1", "urn:2", "body is in the namespace urn:2"),
        ('"qualified"', '"unqualified"', "body.R.a is in the namespace of no name (also in u, c, d, x, y)"),
    ],
)
def test_the_kinds_of_changes_in_an_xml_schema(tmp_path: Path, before: str, after: str, expected: str) -> None:
    content = elements("a", "T", 'nillable="true"') + elements("u", "U") + CHOICE
    old = xsd(content, DERIVED, 'targetNamespace="urn:1" xmlns="urn:1" elementFormDefault="qualified"')
    assert diff(tmp_path, old, old) == []
    assert diff(tmp_path, old, old.replace(before, after))[0] == f"backward {expected}"


def resources(required: list[str]) -> dict[str, Any]:
    """Each kind may contain each other one, as in FHIR."""
    kinds = {f"K{at}": {"properties": {"kind": {"const": at}, "in": {"$ref": "#/$defs/Any"}}} for at in range(30)}
    kinds["K7"]["required"] = required
    return {"$ref": "#/$defs/Any", "$defs": {"Any": {"oneOf": [{"$ref": f"#/$defs/{k}"} for k in kinds]}, **kinds}}


def test_alternatives_are_paired_by_their_constants(tmp_path: Path) -> None:
    assert diff(tmp_path, resources([]), resources(["id"])) == ["backward body.id must be there (kind = 7; also in in)"]


def test_an_alternative_that_differs_only_far_down_is_found(tmp_path: Path) -> None:
    one, other = ({"properties": {"a": {"properties": {"b": {"type": kind}}}}} for kind in ("string", "boolean"))
    assert diff(tmp_path, {"anyOf": [one, other]}, {"anyOf": [other, one]}) == []


def test_parts_that_both_contain_themselves_end(tmp_path: Path) -> None:
    parts = {name: {"properties": {"next": {"$ref": f"#/$defs/{name}"}}} for name in "AB"}
    old = {"allOf": [{"$ref": "#/$defs/A"}, {"$ref": "#/$defs/B"}], "$defs": parts}
    new = {**old, "$defs": {**parts, "B": {**parts["B"], "required": ["id"]}}}
    assert diff(tmp_path, old, new) == ["backward body.id must be there (also in next)"]


def test_a_reference_in_a_subfolder_is_compared(tmp_path: Path) -> None:
    for version, most in ("1", 9), ("2", 3):
        (tmp_path / version).mkdir()
        (tmp_path / version / "a.json").write_text('{"properties": {"id": {"$ref": "id.json"}}}')
        (tmp_path / version / "id.json").write_text(json.dumps({"maximum": most}))
    assert diff(tmp_path, {"$ref": "1/a.json"}, {"$ref": "2/a.json"}) == ["backward body.id is 3 or less"]


def pointer(location: str) -> str:
    return f'<xs:schema {XS}><xs:include schemaLocation="{location}"/></xs:schema>'


@pytest.mark.corpus
@pytest.mark.slow
def test_two_versions_of_camt_053_are_compared(tmp_path: Path) -> None:
    shutil.copytree(SCHEMAS / "camt", tmp_path / "camt")
    rows = diff(tmp_path, pointer("camt/camt.053.001.04.xsd"), pointer("camt/camt.053.001.08.xsd"))
    assert rows[0] == "backward body is in the namespace urn:iso:std:iso:20022:tech:xsd:camt.053.001.08"
    assert "backward body.Document.BkToCstmrStmt.Stmt.Ntry.Sts is a map, not a string" in rows
    assert any(".Nm is not allowed (also in Dbtr, " in row for row in rows)
    assert len(rows) < 150


@pytest.mark.corpus
@pytest.mark.slow
def test_a_change_of_ubl_is_named_within_the_invoice(tmp_path: Path) -> None:
    for version in "12":
        shutil.copytree(SCHEMAS / "ubl-2.1", tmp_path / version, copy_function=shutil.copyfile)
    file = tmp_path / "2" / "common" / "UBL-CommonAggregateComponents-2.1.xsd"
    file.write_bytes(file.read_bytes().replace(b'"cbc:CityName" minOccurs="0"', b'"cbc:CityName"'))
    [row] = diff(tmp_path, *(pointer(f"{version}/maindoc/UBL-Invoice-2.1.xsd") for version in "12"))
    assert row.startswith("backward body.Invoice.PayeeParty.PostalAddress.CityName must be there (also in ")


def test_a_map_that_may_be_null_is_compared_with_the_map(tmp_path: Path) -> None:
    def schema(kind: str) -> Any:
        party = {"type": "object", "properties": {"id": {"type": kind}, "zip": {"type": kind}}}
        return {"properties": {"party": {"anyOf": [party, {"type": "null"}]}}}

    assert diff(tmp_path, schema("number"), schema("integer")) == [
        "backward body.party.id is an integer, not a number",
        "backward body.party.zip is an integer, not a number",
    ]


@pytest.mark.parametrize("reference", ["#/$defs/the%20id", "#id"])
def test_a_change_is_found_behind_an_escaped_pointer_and_an_anchor(tmp_path: Path, reference: str) -> None:
    def schema(kind: str) -> Any:
        return {"properties": {"id": {"$ref": reference}}, "$defs": {"the id": {"$anchor": "id", "type": kind}}}

    assert diff(tmp_path, schema("number"), schema("integer")) == ["backward body.id is an integer, not a number"]


def test_a_value_with_attributes_is_named_as_such(tmp_path: Path) -> None:
    amount = (
        '<xs:complexType name="A"><xs:simpleContent><xs:extension base="xs:decimal"><xs:attribute name="c"/>'
        "</xs:extension></xs:simpleContent></xs:complexType>"
    )
    old, new = (xsd(elements("a", name), DERIVED + amount) for name in "AT")
    assert diff(tmp_path, old, new)[0] == "backward body.R.a is a map, not a number with attributes"
