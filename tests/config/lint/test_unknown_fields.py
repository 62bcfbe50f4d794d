"""Fields that expressions ask for, held against contracts and maps."""

from pathlib import Path
from typing import Any

import msgspec
import pytest
from support.small_configs import BEGIN, WHOLE, find_problems, registry, written

ORDER = {
    "type": "object",
    "required": ["id", "lines"],
    "additionalProperties": False,
    "properties": {
        "id": {"type": "string"},
        "customer": {"$ref": "#/$defs/party"},
        "total": {"type": "number"},
        "lines": {"type": "array", "items": {"$ref": "#/$defs/line"}},
    },
    "$defs": {
        "party": {"type": "object", "properties": {"name": {}, "vat": {}}},
        "line": {"additionalProperties": False, "required": ["sku"], "properties": {"sku": {}, "qty": {}}},
    },
}
XSD = """<xs:schema xmlns:xs="http://www.w3.org/2001/XMLSchema" xmlns:o="urn:o" targetNamespace="urn:o">
  <xs:element name="Order" type="o:OrderType"/>
  <xs:complexType name="OrderType">
    <xs:sequence>
      <xs:element name="Customer" type="xs:string"/>
      <xs:element name="Note" type="xs:string" minOccurs="0"/>
      <xs:element name="Line" maxOccurs="unbounded">
        <xs:complexType>
          <xs:complexContent><xs:extension base="o:Base"><xs:sequence><xs:element name="Qty"/></xs:sequence>
          </xs:extension></xs:complexContent>
        </xs:complexType>
      </xs:element>
      <xs:element name="Price"><xs:complexType><xs:simpleContent><xs:extension base="xs:decimal">
        <xs:attribute name="currency" use="required"/></xs:extension></xs:simpleContent></xs:complexType></xs:element>
      <xs:choice><xs:element name="Mail"/><xs:element name="Phone"/></xs:choice>
    </xs:sequence>
    <xs:attribute name="id" use="required"/>
  </xs:complexType>
  <xs:complexType name="Base"><xs:sequence><xs:element name="Sku"/></xs:sequence></xs:complexType>
</xs:schema>"""


def field_problems(folder: Path, do: str, rest: str, *, contract: Any = ORDER, more: str = "") -> list[str]:
    """The problems of a route whose steps stand in line 9 and whose rest begins in line 10."""
    (folder / "contracts").mkdir(exist_ok=True)
    (folder / "contracts" / "order@1.json").write_bytes(msgspec.json.encode(contract))
    (folder / "contracts" / "xml@1.xsd").write_text(XSD)
    text = f'{BEGIN}[route.a]\nfrom = {{ http = "POST /a" }}\ndo = [{do}]\n{rest}\n{more}'
    return [
        f"{problem.line}:{problem.column} {problem.code} {problem.message}; {problem.hint}"
        for problem in find_problems(written(folder, text), registry())
        if problem.code not in WHOLE
    ]


JSON = '{ read = "json" }, { check = "order@1" }'
XML = '{ read = "xml" }, { check = "xml@1" }'


def when(expression: str) -> str:
    return f'cases = [{{ when = \'{expression}\', to = "erp" }}, {{ otherwise = true, to = "erp" }}]'


@pytest.mark.slow
@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("body.idd == \"x\"", '10:25 E216 route "a": contract order@1 has no field "idd" here; did you mean "id"?'),
        ("body.lines.all(l, l.skuu == \"x\")", '10:40 E216 route "a": contract order@1 has no field "skuu" here; did you mean "sku"?'),
        ("body.lines[0].price > 1", '10:34 E216 route "a": contract order@1 has no field "price" here; it has qty, sku'),
        ("body.customer.nam == \"x\"", '10:34 W306 route "a": contract order@1 does not define a field "nam" here; did you mean "name"?'),
        ("has(body.totl)", '10:29 E216 route "a": contract order@1 has no field "totl" here; did you mean "total"?'),
    ],
)  # fmt: skip
def test_a_field_that_the_contract_does_not_know_is_reported_at_its_name(
    tmp_path: Path, expression: str, expected: str
) -> None:
    (line,) = field_problems(tmp_path, JSON, when(expression))
    assert line.startswith(expected)


@pytest.mark.parametrize(
    "expression",
    [
        'body.id == "x" && body.lines.exists(l, l.sku == "y" && l.qty > 1)',
        'body.customer.street == "x"',
        'has(body.total) && has(body.other)',
        'body.?total.orValue(1) != 5',
        'body.id != "x"',
        'body[header.x] == 1',
        'size(body) > 1 && header.x != "1"',
    ],
)  # fmt: skip
def test_fields_that_the_contract_knows_or_leaves_open_are_valid(tmp_path: Path, expression: str) -> None:
    assert field_problems(tmp_path, JSON, when(expression)) == []


def test_a_noted_or_conditional_check_promises_nothing(tmp_path: Path) -> None:
    for step in ('{ check = "order@1", bad = "note" }', '{ check = "order@1", if = \'header.x == "1"\' }'):
        assert field_problems(tmp_path, f'{{ read = "json" }}, {step}', when('body.idd == "x"')) == []


def test_an_open_contract_and_one_that_is_no_schema_say_nothing(tmp_path: Path) -> None:
    contract = {"properties": {"id": {}}, "patternProperties": {"^x": {}}}
    assert field_problems(tmp_path, JSON, when('body.total == "x"'), contract=contract) == []
    assert field_problems(tmp_path, JSON, when('body.total == "x"'), contract=True) == []


def test_what_set_adds_is_known_and_a_split_leads_to_its_part(tmp_path: Path) -> None:
    steps = JSON + ', { set = { "body.extra" = \'1\' } }, { write = "json" }'
    assert field_problems(tmp_path, steps, when('body.extra == 1 && body.id == ""')) == []
    parts = JSON + ', { split = "body.lines" }'
    assert field_problems(tmp_path, parts, when('body.sku == ""')) == []
    assert [line[:10] for line in field_problems(tmp_path, parts, when('body.id == ""'))] == ["10:25 E216"]


def test_templates_steps_and_maps_are_held_against_the_contract_too(tmp_path: Path) -> None:
    steps = JSON + ', { keep = \'body.idd != ""\', reason = "x" }, { map = "out" }, { write = "json" }'
    more = "[map.out]\nx = 'body.cust.name'\n"
    found = field_problems(tmp_path, steps, 'to = "erp"\nonce = "{body.idd}-{body.totl}"', more=more)
    assert [line.split(" route")[0] for line in found] == [
        "9:64 E216", "11:15 E216", "11:26 E216", "13:11 E216"
    ]  # fmt: skip


def test_after_a_map_its_fields_are_those_of_the_map(tmp_path: Path) -> None:
    more = "[map.out]\nid = 'body.id'\nsum.net = '1'\nlines = { each = 'body.lines', map = \"line\" }\nnote = 'optional(body.n)'\n"
    more += "[map.line]\nsku = 'item.sku'\n"
    steps = '{ read = "json" }, { map = "out" }, { write = "json" }'
    right = "body.id == 1 && body.sum.net == 1 && body.lines[0].sku == 2 && body.note == 3"
    assert field_problems(tmp_path, steps, when(right), more=more) == []
    for wrong, at in (("body.customer", 25), ("body.sum.gross", 29), ("body.lines[0].qty", 34)):
        (line,) = field_problems(tmp_path, steps, when(f"{wrong} == 1"), more=more)
        assert line.startswith(f'10:{at} E216 route "a": map out has no field ')
    assert field_problems(tmp_path, steps, when("body.note != 1"), more=more) == []


def test_an_xml_schema_knows_elements_attributes_and_inherited_ones(tmp_path: Path) -> None:
    right = 'body.Order["@id"] == "" && body.Order.Line.all(l, l.Sku == "" && l.Qty == "") && body.Order.Price["#text"] == ""'
    assert field_problems(tmp_path, XML, when(right)) == []
    (line,) = field_problems(tmp_path, XML, when('body.Order.Custmer == ""'))
    assert line.startswith('10:31 E216 route "a": contract xml@1 has no field "Custmer" here; did you mean "Customer"?')
    assert field_problems(tmp_path, XML, when('body.Order.Note != ""')) == []
    assert field_problems(tmp_path, XML, when('body.Order.Mail != ""')) == []


def test_an_xml_schema_before_the_read_counts_after_it_and_prefixes_change_the_names(tmp_path: Path) -> None:
    assert len(field_problems(tmp_path, '{ check = "xml@1" }, { read = "xml" }', when('body.Ordr == ""'))) == 1
    assert (
        field_problems(
            tmp_path, '{ check = "xml@1" }, { read = "xml", prefixes = true }', when('body["o:Order"] == ""')
        )
        == []
    )


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ('body.total >= "1000"', ""),
        ('"x" == body.total', "10:20 a string with a decimal; compare values of one type"),
        ("has(body.note) && body.note > 5", ""),
        ("body.lines[0].qty == true", "10:20 an integer with true or false; compare values of one type"),
        ('body.total >= 1000 && body.note == "x" && body.total != "1" && body.other == "x"', ""),
        ('body.maybe == "x" || body.either == "x"', ""),
    ],
)
def test_a_comparison_that_is_never_true_after_a_map_is_reported(
    tmp_path: Path, expression: str, expected: str
) -> None:
    maps = """[map.m]
total = 'decimal(body.total)'
note = 'string(body.note)'
other = 'body.other'
maybe = 'optional(body.maybe)'
either = 'has(body.a) ? 1 : "x"'
lines = { each = 'body.lines', map = 'line' }
[map.line]
qty = 'int(item.qty)'
"""
    cases = when(expression).replace('"erp"', '{ target = "erp", do = [{ write = "json" }] }')
    found = [
        line.replace('W366 route "a": according to map m this compares ', "").replace(", which is never true", "")
        for line in field_problems(tmp_path, '{ read = "json" }, { map = "m" }', cases, more=maps)
    ]
    assert found == ([expected] if expected else [])


def test_nothing_is_known_after_a_split_at_an_invalid_path(tmp_path: Path) -> None:
    maps = "[map.m]\nlines = { each = 'body.lines', map = 'line' }\n[map.line]\nqty = 'int(item.qty)'\n"
    steps = '{ read = "json" }, { map = "m" }, { split = "lines" }'
    assert not [line for line in field_problems(tmp_path, steps, when("body.qty > 1"), more=maps) if "E216" in line]
