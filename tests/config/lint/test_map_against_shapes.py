"""Maps, `set`, cases and templates, held against the shape of their input and that of their recipient."""

from pathlib import Path
from typing import Any

import msgspec
import pytest
from support.small_configs import WHOLE, find_problems, registry, written

from esb.clock import VirtualClock
from esb.config.lint.trial_open import try_open_steps
from esb.config.loader import load
from esb.engine.routing.component_services import BusServices

XSD = """<xs:schema xmlns:xs="http://www.w3.org/2001/XMLSchema">
<xs:element name="Doc" type="Doc"/>
<xs:complexType name="Doc"><xs:sequence><xs:element name="Id" type="xs:string"/><xs:element name="Kind" type="Kind" minOccurs="0"/>
  <xs:element name="Ref" type="Ref" minOccurs="0" nillable="true"/><xs:element name="Line" type="Line" minOccurs="0" maxOccurs="9"/>
  <xs:element name="Pay" type="Pay" minOccurs="0"/><xs:element name="Text" type="Text" minOccurs="0"/>
  <xs:element name="Only" minOccurs="0"><xs:complexType><xs:choice><xs:element name="Cd"/></xs:choice><xs:attribute name="no"/>
  </xs:complexType></xs:element>
</xs:sequence></xs:complexType>
<xs:complexType name="Text" mixed="true"><xs:sequence><xs:element name="b" minOccurs="0"/></xs:sequence></xs:complexType>
<xs:complexType name="Pay"><xs:sequence><xs:element name="Note" minOccurs="0"/>
  <xs:choice><xs:element name="Iban"/><xs:choice><xs:element name="Cash"/><xs:sequence><xs:element name="Bank"/><xs:element name="No"/></xs:sequence></xs:choice></xs:choice>
  <xs:choice minOccurs="0"><xs:element name="A"/><xs:element name="B"/></xs:choice>
  <xs:choice><xs:element name="C"/><xs:element name="D" minOccurs="0"/></xs:choice>
  <xs:sequence minOccurs="0"><xs:choice><xs:element name="E"/><xs:element name="F"/></xs:choice></xs:sequence>
</xs:sequence></xs:complexType>
<xs:complexType name="Ref"><xs:sequence><xs:element name="Id" type="xs:string"/></xs:sequence></xs:complexType>
<xs:complexType name="Line"><xs:sequence><xs:element name="Price" type="Price"/><xs:element name="Kind" type="Kind" minOccurs="0"/>
  <xs:element name="Line" type="Line" minOccurs="0"/></xs:sequence></xs:complexType>
<xs:complexType name="Gift"><xs:complexContent><xs:extension base="Line"><xs:sequence><xs:element name="Card"/></xs:sequence>
  </xs:extension></xs:complexContent></xs:complexType>
<xs:complexType name="Price"><xs:simpleContent><xs:extension base="xs:decimal"><xs:attribute name="unit" type="Kind" use="required"/>
  </xs:extension></xs:simpleContent></xs:complexType>
<xs:simpleType name="Kind"><xs:restriction base="xs:string"><xs:enumeration value="NEW"/><xs:enumeration value="380"/></xs:restriction></xs:simpleType>
</xs:schema>"""
CHECKED = '{ read = "xml" }, { check = "doc@1" }'
SHAPED = '{ read = "xml", shape = "doc@1" }'
TO_XML = '{ read = "json" }, { map = "m" }, { write = "xml" }'


def configured(folder: Path, do: str, maps: str = "", *, accepts: str = "", schema: Any = True) -> Path:
    (folder / "contracts").mkdir(exist_ok=True)
    (folder / "contracts/doc@1.xsd").write_text(XSD)
    (folder / "contracts/other.json").write_text('{"properties": {"name": {}}, "additionalProperties": false}')
    (folder / "contracts/json@1.json").write_bytes(msgspec.json.encode(schema))
    target = f'[target.out]\nfile = "out"\n{f"accepts = {accepts!r}" if accepts else ""}\n'
    route = f'[route.a]\nfrom = {{ file = "in" }}\ndo = [{do}]\nto = ["out"]\n'
    return written(
        folder, f'esb = 2\n[defaults]\nowner = "a@example.org"\n[namespaces]\nc = "urn:c"\n{target}{route}{maps}'
    )


def findings(folder: Path, do: str, maps: str = "", **more: Any) -> list[str]:
    found = find_problems(configured(folder, do, maps, **more), registry())
    texts = (f"{one.code} {one.message.partition(': ')[2]}; {one.hint}" for one in found if one.code not in WHOLE)
    return [text.replace(", which target out (a@example.org) accepts", "") for text in texts]


def reading(folder: Path, read: str, expression: str, **more: Any) -> list[str]:
    return findings(folder, f'{read}, {{ map = "m" }}, {{ write = "json" }}', f"[map.m]\nx = '{expression}'", **more)


def test_an_unknown_name_is_an_error_after_a_check_and_a_warning_after_a_shape(tmp_path: Path) -> None:
    assert reading(tmp_path, CHECKED, "body.Doc.Line.Prise") == [
        'E216 contract doc@1 has no field "Prise" here; did you mean "Price"?'
    ]
    assert reading(tmp_path, SHAPED, "body.Doc.Line.Prise") == [
        'W306 shape doc@1 does not define a field "Prise" here; did you mean "Price"?'
    ]
    assert reading(tmp_path, SHAPED, "optional(body.Doc.Ref.Zone)") == [
        "W471 shape doc@1 does not define body.Doc.Ref.Zone; it has Id"
    ]


@pytest.mark.parametrize(
    "expression",
    ["body.Doc.Line.Card", 'body.Doc.Line["@type"]', 'body.Doc.Line.Price["#text"]', 'body.Doc.Kind in ["NEW", "380"]'],
)
def test_names_of_derived_types_and_of_the_tree_are_known(tmp_path: Path, expression: str) -> None:
    assert reading(tmp_path, CHECKED, expression) == []


def test_names_are_followed_through_lists_inner_maps_and_named_values(tmp_path: Path) -> None:
    maps = """[map.m]\n"let doc" = 'body.Doc'\nlines = { each = 'doc.Line', map = "line" }
[map.line]\n"let inner" = 'item.Line.Line'\nx = 'inner.Line.Prise'\ny = 'item.Kind == "OLD"'"""
    assert findings(tmp_path, f'{SHAPED}, {{ map = "m" }}, {{ write = "json" }}', maps) == [
        'W471 shape doc@1 does not define body.Doc.Line.Line.Line.Line.Prise; did you mean "Price"?',
        'W366 according to shape doc@1 body.Doc.Line.Kind is never "OLD"; its codes are NEW, 380',
    ]


PARTY = {"type": "object", "properties": {"name": {}}, "additionalProperties": False}


@pytest.mark.parametrize(
    "party",
    [
        {"$ref": "other.json"},
        {"anyOf": [PARTY, {"type": "null"}]},
        {"allOf": [PARTY, {"properties": {"name": {}}}]},
        {"$ref": "#/$defs/node"},
        {"anyOf": [PARTY, {"type": "array", "items": PARTY}]},
    ],
)
def test_a_name_that_any_part_of_a_schema_rules_out_is_an_error(tmp_path: Path, party: Any) -> None:
    node = {**PARTY, "properties": {"name": {}, "kids": {"type": "array", "items": {"$ref": "#/$defs/node"}}}}
    schema = {"properties": {"party": party}, "$defs": {"node": node}}
    path = "body.party.kids[0].nmae" if "node" in str(party) else "body.party.nmae"
    assert reading(tmp_path, '{ read = "json" }, { check = "json@1" }', path, schema=schema) == [
        'E216 contract json@1 has no field "nmae" here; did you mean "name"?'
    ]


async def test_the_names_of_a_template_are_held_against_the_shape(tmp_path: Path) -> None:
    step = '{ template = "text", text = "{each body.Doc.Line}{item.Prise}{end}" }'
    config = load(configured(tmp_path, f"{SHAPED}, {step}"), registry())
    async with BusServices(config, registry(), VirtualClock()) as services:
        (problem,) = await try_open_steps(config, services.open)
        assert [services.contracts.get("doc@1")] == list(config.compiled_schemas.values())
    assert (problem.code, problem.hint) == ("W471", 'did you mean "Price"?')


@pytest.mark.slow
@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ('"c:Kind" = 380\n"c:Ref"."c:Id" = \'optional(body.r)\'', ""),
        ("Line.Price = 'body.p'\nLine.\"@xsi:type\" = { text = 'Gift' }\nLine.Card = 1", ""),
        ("Pay.Iban = 'optional(body.i)'", ""),
        ("Pay.Bank = 1\nPay.No = 1", ""),
        ("Pay = 'body.p'", ""),
        ("Pay.Note = 1", "W359 according to map m, body.Doc.Pay needs Iban or Cash or Bank with No for doc@1"),
        ("Pay.Bank = 1", "W359 according to map m, body.Doc.Pay needs Iban or Cash or Bank with No for doc@1"),
        ('Ref."@xsi:nil" = true', ""),
        ('Only."@no" = 1', "E375 according to map m, body.Doc.Only.Cd is missing"),
        ("Text.i = 1", "E375 according to map m, body.Doc.Text.i is not allowed"),
        ("Knid = 'body.k'", 'E375 according to map m, body.Doc.Knid is not allowed for doc@1; did you mean "Kind"?'),
        ("Line = { each = 'body.l', map = 'l' }\n[map.l]\nKind = 380", "E375 according to map m, body.Doc.Line.Price is missing"),
        ("Line.Price = 'decimal(required(body.p))'", 'W359 according to map m, body.Doc.Line.Price["@unit"] is missing'),
        ("Line.Price = 'body.p'\nLine.Line.Kind = 380", "E375 according to map m, body.Doc.Line.Line.Price is missing"),
        ("Kind = { text = 'OLD' }", 'W359 according to map m, body.Doc.Kind cannot be "OLD" for doc@1; its codes are NEW, 380'),
        ("Kind = 'body.a == 1 ? \"NEW\" : \"OLD\"'", 'W359 according to map m, body.Doc.Kind cannot be "OLD"'),
        ("Kind.\"#text\" = 381", "W359 according to map m, body.Doc.Kind cannot be 381"),
        ("Line.Price.\"@unit\" = 'default(body.u, \"OLD\")'", 'W359 according to map m, body.Doc.Line.Price["@unit"] cannot be "OLD"'),
    ],
)  # fmt: skip
def test_a_map_is_held_against_the_contract_of_its_target(tmp_path: Path, lines: str, expected: str) -> None:
    found = findings(tmp_path, TO_XML, f"[map.m.Doc]\nId = 'body.id'\n{lines}", accepts="doc@1")
    assert [line[: len(expected) or None] for line in found] == ([expected] if expected else [])


def test_the_root_of_a_write_counts(tmp_path: Path) -> None:
    do = TO_XML.replace('write = "xml"', 'write = "xml", root = "Doc"')
    assert findings(tmp_path, do, "[map.m]\nId = 'body.id'", accepts="doc@1") == []
    assert findings(tmp_path, do, "[map.m.Doc]\nId = 'body.id'", accepts="doc@1") == []


def test_a_later_check_is_a_recipient_too(tmp_path: Path) -> None:
    (line,) = findings(tmp_path, f'{TO_XML}, {{ check = "doc@1" }}', "[map.m.Doc]\nKind = 380")
    assert line.startswith("W359 according to map m, body.Doc.Id is missing for doc@1, which this step checks")


def test_set_is_held_against_the_contract_of_its_target(tmp_path: Path) -> None:
    step = """{ set = { "body.Doc.Knid" = '1', "body.Doc.Kind" = '"OLD"', "body.Doc.Line.Price" = '1' } }"""
    found = findings(tmp_path, f'{{ read = "xml" }}, {step}, {{ write = "xml" }}', accepts="doc@1")
    assert sorted(line.split(" for ")[0] for line in found) == [
        'W359 according to set, body.Doc.Kind cannot be "OLD"',
        "W359 according to set, body.Doc.Knid is not allowed",
    ]


def test_steps_behind_a_map_can_mend_its_result(tmp_path: Path) -> None:
    steps = """{ set = { "body.Doc.Id" = 'body.Doc.Own' } }, { remove = ["body.Doc.Own"] }, { write"""
    assert findings(tmp_path, TO_XML.replace("{ write", steps), "[map.m.Doc]\nOwn = 'body.id'", accepts="doc@1") == []


def test_the_shape_of_a_file_of_rows_may_describe_one_row(tmp_path: Path) -> None:
    read, row = '{ read = "csv", shape = "json@1" }', {"properties": {"price": {}}, "additionalProperties": False}
    expected = ['W306 shape json@1 does not define a field "prise" here; did you mean "price"?']
    assert reading(tmp_path, read, "body.rows[0].price + body.rows[0].prise * 1", schema=row) == expected
    assert (
        reading(tmp_path, f'{read}, {{ split = "rows", once = "{{body.price}}" }}', "body.prise", schema=row)
        == expected
    )


def test_a_choice_of_json_schema_needs_one_branch(tmp_path: Path) -> None:
    do = TO_XML.replace("xml", "json")
    schema = {"properties": {"note": {}}, "oneOf": [{"required": ["iban"]}, {"required": ["bank", "no"]}]}
    (line,) = findings(tmp_path, do, "[map.m]\nnote = 1", accepts="json@1", schema=schema)
    assert line.startswith("W359 according to map m, body needs iban or bank with no for json@1")
    assert findings(tmp_path, do, "[map.m]\niban = 1", accepts="json@1", schema=schema) == []
    do = do.replace("{ write", """{ set = { "body.iban" = '1' } }, { write""")
    assert findings(tmp_path, do, "[map.m]\nnote = 1", accepts="json@1", schema=schema) == []


SPACED = """<schema xmlns="http://www.w3.org/2001/XMLSchema" targetNamespace="urn:c" elementFormDefault="qualified">
<element name="Doc"><complexType><sequence><element name="Id"/></sequence></complexType></element></schema>"""
SET_DEFAULT = 'add namespaces = { default = "urn:c" } to the write'


@pytest.mark.parametrize(
    ("options", "key", "hints"),
    [
        ("", "Doc.Id", []),
        (', root = "Doc", namespaces = { default = "urn:x" }', "Id", [SET_DEFAULT]),
        (', namespaces = { default = "urn:c" }', "Doc.Id", []),
        (', root = "c:Doc"', '"c:Id"', []),
        ("", '"c:Doc".Id', []),
        (', namespaces = { x = "urn:x" }', 'Doc."x:Id"', ['write "c:Id", with c = "urn:c" in [namespaces]']),
    ],
)
def test_an_element_in_another_namespace(tmp_path: Path, options: str, key: str, hints: list[str]) -> None:
    (tmp_path / "contracts").mkdir()
    (tmp_path / "contracts/spaced@1.xsd").write_text(SPACED)
    found = findings(tmp_path, TO_XML.replace('"xml"', f'"xml"{options}'), f"[map.m]\n{key} = 1", accepts="spaced@1")
    assert [text.partition("; ")[2] for text in found] == hints


@pytest.mark.parametrize(
    ("rule", "is_reported"),
    [
        ("Price = 'body.Doc.Id * body.Doc.Id'", True),
        ("Price = 'body.Doc.Id'", True),
        ("Price = 'item.Kind'", True),
        ("Price = 'item.Price'", False),
        ("Price = 'item.Price + item.Price'", False),
    ],
)
def test_a_single_value_lacks_a_required_attribute(tmp_path: Path, rule: str, is_reported: bool) -> None:
    maps = f"[map.m]\nDoc.Id = 1\nDoc.Line = {{ each = 'body.Doc.Line', map = 'l' }}\n[map.l]\n{rule}"
    found = findings(tmp_path, TO_XML.replace('{ read = "json" }', SHAPED), maps, accepts="doc@1")
    hints = [text.partition("; ")[2] for text in found if text.startswith("W359")]
    assert hints == ['write the value as Price."#text", and add Price."@unit" = { text = "..." }'] * is_reported
