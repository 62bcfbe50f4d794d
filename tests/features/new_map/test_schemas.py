"""`esb new map` makes a contract of a schema, and gaps of its required fields. A schema is never a sample."""

import json
import re
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from esb.cli import esb
from esb.config.marks import read_marks
from esb.features.new_map.schema_kinds import describe_unreadable, find_schema_kind

pytestmark = pytest.mark.slow

XS = 'xmlns="http://www.w3.org/2001/XMLSchema" elementFormDefault="qualified"'
MAIN = f"""<schema {XS} targetNamespace="urn:erp" xmlns:c="urn:common">
<import namespace="urn:common" schemaLocation="../common/c.xsd"/>
<element name="Sale"><complexType><sequence>
  <element ref="c:No"/><element name="Note" type="string" minOccurs="0"/>
  <choice><element name="Day" type="date"/><element name="Time" type="dateTime"/></choice>
  <element name="Line" maxOccurs="9"><complexType><sequence><element name="Qty"><complexType><simpleContent>
    <extension base="decimal"><attribute name="unit" use="required"/></extension>
  </simpleContent></complexType></element></sequence></complexType></element>
</sequence><attribute name="v" type="string" use="required" fixed="2"/></complexType></element></schema>"""
COMMON = f'<schema {XS} targetNamespace="urn:common"><element name="No" type="string"/></schema>'
PING = (
    '<element name="{}"><complexType><sequence><element name="No" type="decimal"/></sequence></complexType></element>'
)
TWO_ROOTS = f"<schema {XS}>{PING.format('A')}{PING.format('B')}</schema>"
OBJECT = {"type": "object", "required": ["no"], "properties": {"no": {"type": "string"}, "note": {}}}
WSDL = f"""<w:definitions xmlns:w="http://schemas.xmlsoap.org/wsdl/" xmlns:s="http://schemas.xmlsoap.org/wsdl/soap/"
 xmlns:t="urn:t" targetNamespace="urn:t"><w:types><schema {XS} targetNamespace="urn:t">{PING.format("Ping")}</schema>
</w:types><w:message name="m"><w:part name="p" element="t:Ping"/></w:message>
<w:portType name="p"><w:operation name="send"><w:input message="t:m"/></w:operation></w:portType>
<w:binding name="b" type="t:p"><s:binding style="document"/>
<w:operation name="send"><w:input><s:body use="literal"/></w:input></w:operation></w:binding></w:definitions>"""
BODY = {"operationId": "add", "requestBody": {"content": {"application/json": {"schema": OBJECT}}}}
OPENAPI = f"openapi: 3.0.0\npaths: {json.dumps({'/a': {'post': BODY}})}\n"


@pytest.fixture(autouse=True)
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    texts = {"in.json": '{"no": "PO-4711", "lines": [{"qty": 2}]}', "x/doc/erp.xsd": MAIN, "x/common/c.xsd": COMMON}
    for name, text in texts.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)
    return tmp_path / "routes.toml"


def typed(line: str, code: int = 0) -> Result:
    result = CliRunner().invoke(esb, line.split()[1:], prog_name="esb")
    assert result.exit_code == code, result.output
    return result


def list_gaps(file: Path) -> list[str]:
    return [mark.path for mark in read_marks(file.read_text()) if mark.kind == "GAP"]


def test_the_gaps_of_a_published_xsd_are_all_that_check_reports_and_all_that_a_valid_result_needs(file: Path) -> None:
    typed("esb new map m --from in.json --to x/doc/erp.xsd")
    gaps = ["Sale.No", "Sale.Day", "Sale.Line", "Sale.Line[].Qty", "Sale.Line[].Qty.@unit"]
    assert [(one["code"], one["place"]) for one in json.loads(typed("esb check --json", 2).stdout)] == [
        ("W940", gap) for gap in gaps
    ]
    assert Path("contracts/erp/common/c.xsd").read_text() == COMMON
    typed("esb test", 1)
    text = file.read_text().replace("'[]'", "'body.lines'")
    text = re.sub(r"# GAP Sale.No: .*its key is (.*)", r"\1 = 'body.no'\nSale.Day = 'today'", text)
    text = re.sub(r"# GAP .*Qty: .*its key is (.*)", r"""\1 = 'item.qty'\nQty."@unit" = '"kg"'""", text)
    file.write_text(text)
    typed("esb test")


def test_a_required_field_without_its_gap_is_an_error_again_also_beside_the_gap_of_another_route(file: Path) -> None:
    for name in ("m", "m-other"):
        typed(f"esb new map {name} --from in.json --to x/doc/erp.xsd")
    assert sorted(path.name for path in Path("contracts").iterdir()) == ["erp", "erp@1.xsd"]
    file.write_text(file.read_text().replace("# GAP Sale.No:", "#", 1))
    assert "E375" in typed("esb check", 2).output


@pytest.mark.parametrize(
    ("text", "part", "gaps", "written"),
    [
        (TWO_ROOTS, "#B", ["B.No"], 'accepts = "s@1"'),
        (json.dumps(OBJECT), "", ["no"], 'accepts = "s@1"'),
        (json.dumps({"type": "array", "items": OBJECT}), "", ["no"], "each = '[body]'"),
        (json.dumps({"$defs": {"A": {"type": "object"}, "B": OBJECT}}), "#B", ["no"], 'accepts = "s@1"'),
        (WSDL, "", ["Ping.No"], 'namespaces = { default = "urn:t" }'),
        (OPENAPI, "#add", ["no"], 'accepts = "s.openapi.yaml#/paths/'),
        ("No;Art.-No.\n", "", ["No", "Art.-No."], 'delimiter = ";", columns = ["No", "Art.-No."]'),
    ],
    ids=["root", "json", "list", "definition", "wsdl", "openapi", "header"],
)
def test_a_schema_is_known_by_its_content(file: Path, text: str, part: str, gaps: list[str], written: str) -> None:
    Path("s.txt").write_text(text)
    typed(f"esb new map m --from in.json --to s.txt{part}")
    assert (list_gaps(file), written in file.read_text()) == (gaps, True)
    assert {one["code"] for one in json.loads(typed("esb check --json", 2).stdout)} == {"W940"}


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        (TWO_ROOTS, "name one of A, B, as in s.txt#A"),
        (MAIN, "needs ../common/c.xsd"),
        ("-- orders\nCREATE TABLE orders (no text);", "names of its columns"),
        ("Source field;Target field\nno;No\n", "table of field mappings"),
        ('{"swagger": "2.0", "paths": {}}', "esb reads only OpenAPI 3.0 and 3.1"),
        ("type: object\nproperties:\n  no: {type: string}\n", "in YAML: convert it to JSON"),
    ],
    ids=["roots", "missing", "sql", "mappings", "swagger", "yaml"],
)
def test_a_refusal_says_what_to_do_and_writes_nothing(file: Path, text: str, advice: str) -> None:
    Path("s.txt").write_text(text)
    assert advice in typed("esb new map m --from in.json --to s.txt", 2).output
    assert not file.exists()
    assert not Path("contracts").exists()


def test_another_schema_of_the_same_name_gets_another_contract(file: Path) -> None:
    for folder, schema in (("a", OBJECT), ("b", {**OBJECT, "required": ["note"]})):
        Path(folder).mkdir()
        Path(folder, "s.json").write_text(json.dumps(schema))
    typed("esb new map m --from a/s.json --to b/s.json")
    assert json.loads(Path("contracts/s@1.json").read_text()) == OBJECT
    assert re.findall(r'(shape|accepts) = "(.*?)"', file.read_text()) == [("shape", "s@1"), ("accepts", "s-2@1")]


def test_schemas_beside_samples_leave_the_rules_and_add_the_gaps_that_the_wanted_sample_lacks(file: Path) -> None:
    Path("a.xsd").write_text(TWO_ROOTS)
    Path("a.xml").write_text("<A><No>4711.50</No></A>")
    Path("want.json").write_text('{"note": "4711.50"}')
    Path("s.json").write_text(json.dumps(OBJECT))
    typed("esb new map m --to s.json --from a.xml --to want.json --from a.xsd")
    assert list_gaps(file) == ["no"]
    file.write_text(file.read_text().replace("# GAP no:", "no = '\"1\"' #"))
    result = json.loads(typed("esb send m a.xml --dry --json").stdout)
    assert json.loads(result["deliveries"][0]["body"]["text"]) == {"no": "1", "note": "4711.50"}


@pytest.mark.parametrize(
    "text",
    [
        '{"$schema": "https://example.org/invoice", "no": 1}',
        '{"type": "Feature", "properties": {"name": {"de": "Kiel"}}}',
        '{"properties": {"colour": "red"}}',
        '{"sql": "CREATE TABLE a (b int)"}',
        "<schema><name>public</name></schema>",
        '{"type": "object", "properties": {"colour": {"de": "rot"}}}',
        '{"no": 7, "properties": {"size": {"type": "string"}}}',
        '{"properties": {"size": {"type": "string", "value": "L"}}}',
        '{"type": "array", "items": {"sku": "A"}}',
        "null",
        "source,target\nKiel,Bonn\n",
        "MSH|^~\\&|A|B",
    ],
)
def test_a_document_with_the_words_of_a_schema_stays_a_sample(text: str) -> None:
    assert (find_schema_kind(text.encode()), describe_unreadable(text.encode())) == ("", "")


@pytest.mark.parametrize(
    "tree",
    [
        {"required": ["no"], "properties": {"no": {"type": ["string", "null"]}, "note": {"description": "Any."}}},
        {"type": ["object", "null"], "properties": {"no": {"type": "string"}}},
        {"type": "object", "javaType": "Sale", "properties": {"no": {"type": "string"}, "note": True}},
        {"type": "object", "required": ["no"]},
        {"title": "Sale", "$ref": "common.json"},
    ],
)
def test_a_json_schema_needs_no_dollar_schema(tree: dict) -> None:
    assert find_schema_kind(json.dumps(tree).encode()) == "JSON Schema"


@pytest.mark.parametrize(
    ("text", "encoding"),
    [
        ("No;Größe\r\n", "utf-8-sig"),
        ("No;Größe\r\n", "utf-16"),
        ("sep=;\r\nNo;Größe;\r\n;;\r\n", "utf-8"),
    ],
)
def test_a_header_from_a_spreadsheet_gives_its_encoding_and_no_empty_row(file: Path, text: str, encoding: str) -> None:
    Path("h.csv").write_bytes(text.encode(encoding))
    typed("esb new map m --from in.json --to h.csv")
    assert "a row has a value" in typed("esb test", 1).output
    file.write_text(file.read_text().replace("# GAP No:", "No = 'body.no' #"))
    Path("tests/m/want.csv").write_bytes("No;Größe\r\nPO-4711;\r\n".encode(encoding))
    with Path("tests/m.toml").open("a") as test:
        test.write('expect.bodies.m-out = { file = "m/want.csv", exact = true }\n')
    typed("esb test")


def test_the_encoding_of_a_sample_is_not_guessed(file: Path) -> None:
    Path("h.csv").write_bytes("No;Größe\r\n".encode("cp1252"))
    output = typed("esb new map m --from in.json --to h.csv", 2).output
    assert "line 1 is not utf-8" in output
    assert "Save the sample itself as UTF-8" in output


@pytest.mark.parametrize(("most", "is_loop"), [(1, False), (9, True)])
@pytest.mark.parametrize("option", ["--from", "--to"])
def test_an_element_that_cannot_repeat_is_no_loop(file: Path, option: str, most: int, is_loop: bool) -> None:
    line = PING.format("Line").replace('"Line"', f'"Line" maxOccurs="{most}"')
    root = f'<element name="A"><complexType><sequence>{line}</sequence></complexType></element>'
    Path("a.xsd").write_text(f"<schema {XS}>{root}</schema>")
    Path("a.xml").write_text("<A><Line><No>4711</No></Line></A>")
    typed(f"esb new map m --from a.xml --to a.xml {option} a.xsd")
    assert ("each = " in file.read_text()) == is_loop


def test_the_written_test_fails_when_the_map_changes_the_order(file: Path) -> None:
    Path("want.xml").write_text("<A><No>PO-4711</No><Qty>2</Qty></A>")
    typed("esb new map m --from in.json --to want.xml")
    typed("esb test")
    Path("tests/m/want.xml").write_text("<A><Qty>2</Qty><No>PO-4711</No></A>")
    assert "Qty before No" in typed("esb test", 1).output


def test_a_rule_is_optional_only_where_both_schemas_allow_its_field_to_be_absent(file: Path) -> None:
    def describe(required: list[str]) -> str:
        item = {"type": "object", "required": required, "properties": {"size": {}, "colour": {}, "brand": {}}}
        return json.dumps({"type": "object", "properties": {"lines": {"type": "array", "items": item}}})

    lines = [{"size": f"size-{at}7", "colour": f"red-{at}8", "brand": f"acme-{at}9"} for at in range(3)]
    texts = {"a.json": json.dumps({"lines": lines}), "s.json": describe(["size"]), "t.json": describe(["colour"])}
    for name, text in texts.items():
        Path(name).write_text(text)
    typed("esb new map m --from a.json --to a.json --from s.json --to t.json")
    assert re.findall(r"optional\(.*\)", file.read_text()) == ["optional(item.brand)"]
