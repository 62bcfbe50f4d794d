"""The graph of types that XML Schema and JSON Schema give."""

from concurrent.futures import ThreadPoolExecutor
from math import inf
from pathlib import Path
from typing import Any

import msgspec
import pytest
from lxml import etree

from esb.config.contracts.folder import ContractFolder
from esb.message.shapes.json_shapes import json_shape
from esb.message.shapes.shape import Shape
from esb.message.shapes.walks import declared_fields, first_paths, places_of
from esb.message.xml.xml_order import ElementOrder

XS = 'xmlns:xs="http://www.w3.org/2001/XMLSchema"'
ORDER = f"""<xs:schema {XS} xmlns="urn:o" xmlns:b="urn:b" xmlns:c="urn:ccts" targetNamespace="urn:o" elementFormDefault="qualified">
<xs:element name="Order"><xs:complexType><xs:sequence>
  <xs:element ref="Party"><xs:annotation><xs:documentation><c:Component><c:Type>ASBIE</c:Type>
    <c:Definition>The buyer.</c:Definition></c:Component></xs:documentation></xs:annotation></xs:element>
  <xs:element name="Bank" type="b:Address" minOccurs="0" nillable="true"/>
  <xs:element name="ShipTo" type="Address"/>
  <xs:choice><xs:element name="Day" type="xs:date"/><xs:element name="Time" type="xs:dateTime"/></xs:choice>
  <xs:sequence minOccurs="2" maxOccurs="3"><xs:element name="Key" type="Code" maxOccurs="2"/></xs:sequence>
  <xs:element name="Total" type="Euro"/>
  <xs:element name="More"><xs:complexType><xs:sequence><xs:any/></xs:sequence></xs:complexType></xs:element>
  <xs:element name="Any"/>
</xs:sequence><xs:attributeGroup ref="Ids"/></xs:complexType></xs:element>
<xs:attributeGroup name="Ids"><xs:attribute name="id" type="xs:long" use="required"/><xs:attribute name="v" fixed="2"/></xs:attributeGroup>
<xs:element name="Party" type="Address" abstract="true"/><xs:element name="Person" substitutionGroup="Party"/>
<xs:element name="Firm" type="Site" substitutionGroup="Party"/>
<xs:complexType name="Address"><xs:sequence><xs:element name="Street" type="xs:string"/>
  <xs:element name="Next" type="Address" minOccurs="0"/></xs:sequence></xs:complexType>
<xs:complexType name="Site"><xs:complexContent><xs:extension base="Address"><xs:sequence>
  <xs:element name="Open" type="xs:boolean"/></xs:sequence></xs:extension></xs:complexContent></xs:complexType>
<xs:simpleType name="Short"><xs:restriction base="xs:token"><xs:maxLength value="4"/></xs:restriction></xs:simpleType>
<xs:simpleType name="Code"><xs:restriction base="Short"><xs:enumeration value="A"/><xs:enumeration value="B"/></xs:restriction></xs:simpleType>
<xs:complexType name="Amount"><xs:simpleContent><xs:extension base="xs:decimal">
  <xs:attribute name="unit"/><xs:attribute name="rate"/></xs:extension></xs:simpleContent></xs:complexType>
<xs:complexType name="Euro"><xs:simpleContent><xs:restriction base="Amount"><xs:fractionDigits value="2"/>
  <xs:attribute name="unit" use="required"/><xs:attribute name="rate" use="prohibited"/></xs:restriction></xs:simpleContent></xs:complexType>
</xs:schema>"""
BANK = f"""<xs:schema {XS} targetNamespace="urn:b"><xs:complexType name="Address"><xs:sequence>
<xs:element name="City" type="xs:string"/></xs:sequence></xs:complexType></xs:schema>"""


@pytest.fixture
def order() -> Shape:
    return ElementOrder(map(etree.fromstring, (ORDER, BANK))).shape.at(["Order"])


def closed(required: str = "", **fields: Any) -> dict[str, Any]:
    return {"type": "object", "properties": fields, "required": required.split(), "additionalProperties": False}


def dense(count: int) -> Shape:
    """Types that all refer to each other."""
    fields = {"id": {}} | {f"p{n}": {"$ref": f"#/$defs/{n}"} for n in range(count)}
    return json_shape({"$ref": "#/$defs/0", "$defs": {str(n): closed(**fields) for n in range(count)}})


def test_fields_of_xml_schema_have_their_order_counts_and_choices(order: Shape) -> None:
    assert [(one.name, one.least, one.most) for one in order.fields().values()] == [
        ("@id", 1, 1), ("@v", 0, 1), ("Person", 0, 1), ("Firm", 0, 1), ("Bank", 0, 1),
        ("ShipTo", 1, 1), ("Day", 0, 1), ("Time", 0, 1), ("Key", 2, 6),
        ("Total", 1, 1), ("More", 1, 1), ("Any", 1, 1),
    ]  # fmt: skip
    assert [one for one in order.choices() if one[1:]] == [[["Party"], ["Person"], ["Firm"]], [["Day"], ["Time"]]]
    assert (order.fields()["Day"].namespace, order.fields()["@id"].namespace) == ("urn:o", "")
    assert order.fields()["Person"].description == "The buyer."


def test_values_of_xml_schema_have_types_codes_and_facets(order: Shape) -> None:
    paths = ("@id", "Day", "Time", "Key", "Total", "Total.#text", "Firm.Open")
    assert [order.at(path.split(".")).type for path in paths] == [
        "int", "date", "timestamp", "text", "decimal", "decimal", "boolean"
    ]  # fmt: skip
    assert (order.at(["Key"]).codes, order.at(["@v"]).codes) == (("A", "B"), ("2",))
    assert order.at(["Key"]).limits == {"base": "token", "maxLength": "4"}
    assert {name: one.least for name, one in order.at(["Total"]).fields().items()} == {"@unit": 1}
    assert (order.at(["Bank"]).nullable, order.at(["ShipTo"]).nullable) == (True, False)


def test_two_types_of_one_local_name_are_kept_apart(order: Shape) -> None:
    assert (list(order.at(["Bank"]).fields()), list(order.at(["Person"]).fields())) == (["City"], ["Street", "Next"])


def test_a_type_within_itself_is_the_same_shape_in_every_thread(order: Shape) -> None:
    with ThreadPoolExecutor(4) as pool:
        assert len(set(pool.map(order.at, [["ShipTo", *["Next"] * depth] for depth in range(50)]))) == 1


def test_a_field_of_a_derived_type_may_be_there_and_a_wildcard_allows_all(order: Shape) -> None:
    address = order.at(["ShipTo"])
    assert list(address.subtypes()) == ["{urn:o}Site"]
    assert (address.lacks("Open"), address.lacks("City"), address.field("Open").least) == (False, True, 0)
    assert not order.at(["More"]).lacks("x")
    assert not order.at(["Any"]).known


def test_all_parts_of_a_json_schema_give_fields_and_demand_them() -> None:
    shape = json_shape({"allOf": [{"properties": {"a": {"type": "number"}, "b": {}}}, {"required": ["a"]}]})
    assert {name: one.least for name, one in shape.fields().items()} == {"a": 1, "b": 0}
    assert (shape.at(["a"]).type, shape.closed) == ("decimal", False)
    assert json_shape({"allOf": [{"properties": {"a": {}}}], "unevaluatedProperties": False}).lacks("b")
    assert not json_shape({"allOf": [{"patternProperties": {"b": {}}}], "unevaluatedProperties": False}).lacks("b")


def test_branches_keep_their_inner_fields_and_an_unclear_one_makes_all_unknown() -> None:
    one, two = closed("a", a=closed(x={})), closed("a b", a=closed(y={}), b={})
    shape = json_shape({"oneOf": [one, two]})
    assert [(one.name, one.least) for one in shape.fields().values()] == [("a", 1), ("b", 0)]
    assert shape.choices() == [[["a"], ["a", "b"]]]
    assert (list(shape.at(["a"]).fields()), shape.at(["a"]).lacks("z")) == (["x", "y"], True)
    assert not json_shape({"oneOf": [one, True]}).known
    nullable = json_shape({"anyOf": [one, {"type": "null"}]})
    assert (nullable.nullable, nullable.fields()["a"].least) == (True, 1)


def test_values_of_json_schema_have_types_codes_and_counts() -> None:
    day, moment = ({"type": ["string", "null"], "format": form} for form in ("date", "date-time"))
    shape = json_shape(closed(days={"items": day, "maxItems": 3}, at=moment, all={"type": "array"}, v={"const": 1}))
    assert [(one.most, one.shape.type, one.shape.codes) for one in shape.fields().values()] == [
        (3, "date", ()), (1, "timestamp", ()), (inf, "", ()), (1, "", (1,))
    ]  # fmt: skip


def test_references_lead_to_other_files_and_a_contract_that_cannot_be_read_is_unknown(tmp_path: Path) -> None:
    (tmp_path / "parts").mkdir()
    (tmp_path / "x@1.json").write_bytes(msgspec.json.encode(closed(a={"$ref": "parts/a.json#/$defs/a"})))
    (tmp_path / "parts/a.json").write_bytes(msgspec.json.encode({"$defs": {"a": closed(b={"$ref": "b.json"})}}))
    (tmp_path / "parts/b.json").write_text('{"type": "integer"}')
    (tmp_path / "bad@1.json").write_text("{")
    folder = ContractFolder(tmp_path)
    shape = folder.shape("x@1")
    (tmp_path / "parts/b.json").unlink()
    assert shape.at(["a", "b"]).type == "int"
    assert not folder.shape("bad@1").known
    assert not folder.shape("missing@1").known
    assert not json_shape({"$ref": "#"}).known


def test_walks_end_in_a_schema_with_countless_paths() -> None:
    shape = dense(20)
    assert len(list(first_paths(shape))) == 20 * 21
    fields = declared_fields(shape, [("p3", "id")])
    assert (len(fields), [path for path, is_there in fields.items() if is_there]) == (42, [("p3",), ("p3", "id")])
    assert places_of("id", shape) == []
    party = {"$ref": "#/$defs/party"}
    small = json_shape({**closed(a=party, b={"items": party}), "$defs": {"party": closed(iban={}, boss=party)}})
    assert places_of("iban", small) == [("a", "iban"), ("b", "iban")]


def test_a_field_in_types_that_contain_each_other_may_be_anywhere() -> None:
    party, bank = ({"$ref": f"#/$defs/{name}"} for name in ("party", "bank"))
    types = {"party": closed(iban={}, bank=bank), "bank": closed(owner=party)}
    shape = json_shape({**closed(a=party, b=bank, pin={}), "$defs": types})
    assert (places_of("iban", shape), places_of("pin", shape)) == ([], [("pin",)])
