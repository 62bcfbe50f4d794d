"""A list is a list with none, one or many items, and a schema takes a document from XML to JSON and back."""

import json
from collections import Counter
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from lxml import etree
from support import held_items
from support.small_configs import find_problems, registry, written
from support.written_bodies import route_config

from esb.config.locations import write_files
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

CODECS = {item.name for item in load_plugins().components.values() if item.kind == "codec"}
JSON = [b'{"o": {"k": "1"}}', b'{"o": {"n": "a"}}', b'{"o": {"n": ["a", "b"]}}']
MSH = b"MSH|^~\\&|||||||ADT^A01|1|P|2.5\r"
FORMATS = {
    "json": ("o.n", "body.o.n", JSON),
    "yaml": ("o.n", "body.o.n", JSON),
    "jsonl": ("o.n", "body.rows[0].o.n", JSON),
    "msgpack": ("n", "body.n", [b"\x81\xa1k\x01", b"\x81\xa1n\xa1a", b"\x81\xa1n\x92\xa1a\xa1b"]),
    "form": ("n", "body.n", [b"k=1", b"n=a", b"n=a&n=b"]),
    "xml": ("o.n", "body.o.n", [b"<o><k/></o>", b"<o><n>a</n></o>", b"<o><n>a</n><n>b</n></o>"]),
    "csv": ("n", "body.rows[0].n", [b"k\n1\n", b"n\na\n"]),
    "hl7": ("ZZZ.2", "body.ZZZ.2", [MSH + b"ZZZ|1\r", MSH + b"ZZZ|1|a\r", MSH + b"ZZZ|1|a~b\r"]),
    "astm": ("H.M.3", "body.H.M.3", [b"H|\\^&\rM|1%b\rL|1\r" % field for field in (b"", b"|a", b"|a\\b")]),
}
"""The path for `arrays` and for an expression, and bodies with none, one and two items."""
OF_FIXED_FORM = {"avro", "protobuf", "json_schema", "copybook", "fixed", "xlsx", "text", "edifact", "x12", "zip"}
"""Their schema or layout decides what is a list, or their values have no names."""
TO_JSON = '{ write = "json" }'
SHAPED = '{ read = "xml", shape = "o@1", arrays = "shape" }'
XS = 'xmlns:xs="http://www.w3.org/2001/XMLSchema" xmlns:o="urn:o" xmlns:b="urn:b"'
MANY = 'minOccurs="0" maxOccurs="unbounded"'
FILES = {
    "contracts/o@1.xsd": f"""<xs:schema {XS} targetNamespace="urn:o" elementFormDefault="qualified">
<xs:import namespace="urn:b" schemaLocation="parts/b.xsd"/><xs:include schemaLocation="parts/any.xsd"/>
<xs:element name="Order"><xs:complexType><xs:sequence>
  <xs:element ref="b:ID"/><xs:element ref="b:Note" {MANY}/>
  <xs:choice><xs:element name="Pay" type="b:Pay"/><xs:element name="Free" type="xs:boolean" nillable="true"/></xs:choice>
  <xs:element name="Lines"><xs:complexType><xs:sequence>
    <xs:element name="Line" type="o:Line" {MANY}/></xs:sequence></xs:complexType></xs:element>
  <xs:element ref="o:Tag" minOccurs="0"/>
</xs:sequence><xs:attribute ref="b:rank"/><xs:attribute name="no"/></xs:complexType></xs:element>
<xs:complexType name="Line"><xs:sequence>
  <xs:element name="ID" type="xs:string"/><xs:element name="Qty" type="xs:int" form="unqualified" {MANY}/>
  <xs:element name="Line" type="o:Line" {MANY}/></xs:sequence></xs:complexType>
<xs:element name="Two"><xs:complexType><xs:sequence>
  <xs:element ref="b:ID" minOccurs="0"/><xs:element name="ID" type="xs:string"/><xs:element ref="b:Note" {MANY}/>
</xs:sequence></xs:complexType></xs:element></xs:schema>""",
    "contracts/parts/b.xsd": f"""<xs:schema {XS} targetNamespace="urn:b">
<xs:element name="ID" type="xs:string"/><xs:attribute name="rank" type="xs:int"/>
<xs:element name="Note"><xs:complexType><xs:simpleContent><xs:extension base="xs:string">
  <xs:attribute name="lang"/></xs:extension></xs:simpleContent></xs:complexType></xs:element>
<xs:complexType name="Pay"><xs:sequence><xs:element ref="b:ID"/></xs:sequence></xs:complexType>
<xs:complexType name="Card"><xs:complexContent><xs:extension base="b:Pay"><xs:sequence>
  <xs:element name="Digits" type="xs:string" {MANY}/></xs:sequence></xs:extension></xs:complexContent></xs:complexType>
</xs:schema>""",
    "contracts/parts/any.xsd": f'<xs:schema {XS}><xs:element name="Tag" type="xs:string"/></xs:schema>',
}
NAMES = 'xmlns:p="urn:o" xmlns:q="urn:b" xmlns:i="http://www.w3.org/2001/XMLSchema-instance"'
SHORT = f'<p:Order {NAMES}><q:ID>1</q:ID><p:Free i:nil="true"/><p:Lines>\n</p:Lines></p:Order>'
LONG = f"""<p:Order {NAMES} q:rank="2" no="{{}}" i:schemaLocation="urn:o o.xsd"><q:ID>ä</q:ID><q:Note>x</q:Note>
<q:Note lang="en"/><p:Pay i:type="q:Card"><q:ID>2</q:ID><Digits>007</Digits></p:Pay><p:Lines><p:Line><p:ID>3</p:ID>
<Qty>4</Qty><p:Line><p:ID>5</p:ID></p:Line></p:Line></p:Lines><p:Tag>t</p:Tag></p:Order>"""


async def run(
    steps: str, *bodies: str | bytes, more: str = "", files: Any = FILES, accepts: str = ""
) -> tuple[list[str], list[str]]:
    """The delivered bodies, and the notices and reasons of refusals."""
    config = route_config(steps, f'accepts = "{accepts}"\n{more}' if accepts else more)
    async with open_harness(config, files=files) as bus:
        for body in bodies:
            await bus.send("r", body)
        await bus.advance(1)
        texts = [problem.message for _, problem in bus.bus.notices.list_open()]
        refused = [item.reason for item in await held_items.found(bus.bus.store, "quarantine")]
        return [item.decode() for item in bus.targets["out"].bodies], texts + refused


def values_of(document: str | bytes) -> Counter[Any]:
    """Each text and attribute with the tags on its way. Numbers, times and types count by their values."""

    def value(text: str) -> Any:
        for read in (Decimal, datetime.fromisoformat):
            try:
                return read(text.strip())
            except ValueError, ArithmeticError:
                continue
        return {"true": 1, "false": 0}.get(text.strip(), text.strip())

    root = etree.fromstring(document.encode() if isinstance(document, str) else document)
    return Counter(
        (
            *(one.tag for one in node.iterancestors()),
            node.tag,
            name,
            value(text.split(":")[-1] if name[-5:] == "}type" else text),
        )
        for node in root.iter(etree.Element)
        for name, text in [*node.items(), ("", "".join(node.xpath("text()")))]
    )


def test_each_format_is_tried() -> None:
    assert {*FORMATS, *OF_FIXED_FORM} == CODECS


@pytest.mark.parametrize("name", FORMATS)
@pytest.mark.soak(ci_step=4)
async def test_arrays_gives_a_list_for_none_one_and_two_items(name: str) -> None:
    path, field, bodies = FORMATS[name]
    steps = f'{{ read = "{name}", arrays = ["{path}[*]"] }}, {{ map = "m" }}, {TO_JSON}'
    sent, said = await run(steps, *bodies, more=f"[map.m]\nn = 'toJson({field})'")
    assert ([json.loads(json.loads(one)["n"]) for one in sent], said) == ([[], ["a"], ["a", "b"]][: len(bodies)], [])


@pytest.mark.parametrize("name", ["json", "yaml", "xml"])
@pytest.mark.parametrize("between", ["", '{ set = { "header.a" = "\'1\'" } },'])
async def test_a_single_item_is_split_and_its_part_has_lists(name: str, between: str) -> None:
    body = "<o><l><n>a</n></l></o>" if name == "xml" else '{"o": {"l": {"n": "a"}}}'
    steps = (
        f'{{ read = "{name}", arrays = ["o.l", "o.l.n", "o.l.m[*]"] }}, {between} {{ split = "body.o.l" }}, {TO_JSON}'
    )
    assert await run(steps, body) == (['{"n":["a"],"m":[]}'], [])


async def test_an_empty_element_has_an_empty_list_and_still_no_value() -> None:
    read, bodies = '{ read = "xml", arrays = ["o.l.n"] }', ("<o><l/></o>", "<o><l>\n </l></o>")
    assert await run(f"{read}, {TO_JSON}", *bodies) == (['{"o":{"l":{"n":[]}}}'] * 2, [])
    rules = "[map.m]\nl = 'body.o.l'\nhas = '[has(body.o.l), has(body.o.l.n), isBlank(body.o.l)]'"
    sent, _ = await run(f'{read}, {{ map = "m" }}, {TO_JSON}', *bodies, more=rules)
    assert sent == ['{"l":{"n":[]},"has":[false,false,true]}'] * 2
    sent, _ = await run(f'{read}, {{ set = {{ "body.o.k" = "1" }} }}, {{ write = "xml" }}', *bodies)
    assert sent == [body.replace("</o>", "<k>1</k></o>") for body in bodies]


@pytest.mark.parametrize(
    ("path", "write", "wanted"), [("o.n", "", ""), ("o.n[*]", "", ',"n":[]'), ("o.n", ", omit_empty = true", "")]
)
async def test_an_absent_list_stays_absent_without_a_star(path: str, write: str, wanted: str) -> None:
    sent, said = await run(f'{{ read = "xml", arrays = ["{path}"] }}, {{ write = "json"{write} }}', "<o><k>1</k></o>")
    assert (sent, said) == ([f'{{"o":{{"k":"1"{wanted}}}}}'], [])


@pytest.mark.parametrize(
    ("steps", "rule", "warns"),
    [
        (TO_JSON, "", True),
        ('{ write = "yaml" }', "", True),
        ('{ write = "xml" }', "", False),
        (f'{{ split = "body.Order.Lines.Line" }}, {TO_JSON}', "", True),
        (f'{{ map = "m" }}, {TO_JSON}', "body.Order.Lines", True),
        (f'{{ map = "m" }}, {TO_JSON}', "body.Order.Note", True),
        (f'{{ map = "m" }}, {TO_JSON}', "body.Order.Note[*]", False),
        (f'{{ map = "m" }}, {TO_JSON}', "body.Order.ID", False),
    ],
)
def test_arrays_that_leaves_out_a_list_of_the_shape_warns(steps: str, rule: str, warns: bool, tmp_path: Path) -> None:
    write_files(tmp_path, {name: text.encode() for name, text in FILES.items()})
    some = ', arrays = ["Order.Pay.Digits"]'
    for arrays in (some, "", ", arrays = []", ', arrays = "shape"'):
        config = route_config(f'{{ read = "xml", shape = "o@1"{arrays} }}, {steps}', rule and f"[map.m]\nx = '{rule}'")
        codes = [problem.code for problem in find_problems(written(tmp_path, config), registry())]
        assert [code for code in codes if code != "W322"] == ["W445"] * (warns and arrays == some)


@pytest.mark.parametrize(("named", "warns"), [("", True), (', "Order.Lines.Line.Qty[*]"', False)])
@pytest.mark.parametrize("step", ['{ map = "m" }', """{ split = 'body.Order.Lines.Line' }"""])
def test_arrays_with_some_paths_leaves_the_warning_for_the_others(
    step: str, named: str, warns: bool, tmp_path: Path
) -> None:
    write_files(tmp_path, {name: text.encode() for name, text in FILES.items()})
    steps = f'{{ read = "xml", shape = "o@1", arrays = ["Order.Lines.Line"{named}] }}, {step}, {TO_JSON}'
    config = route_config(steps, "[map.m]\nx = 'body.Order.Lines.Line'")
    found = [problem.message for problem in find_problems(written(tmp_path, config), registry())]
    assert ["Qty may" in text for text in found if "may repeat" in text] == [True] * warns


@pytest.mark.parametrize("name", ["Ext", "ID", "e:Ext", "o:Ext", "Tag"])
async def test_any_name_for_a_wildcard_is_sent(name: str) -> None:
    schema = f"""<xs:schema {XS} targetNamespace="urn:o"><xs:import namespace="urn:b" schemaLocation="parts/b.xsd"/>
<xs:element name="Tag"/><xs:element name="A"><xs:complexType><xs:sequence><xs:any processContents="lax"/>
</xs:sequence></xs:complexType></xs:element></xs:schema>"""
    steps = '{ read = "json" }, { write = "xml", order = "o@1", namespaces = { default = "urn:o" } }'
    more, files = '[namespaces]\ne = "urn:e"\no = "urn:o"', {**FILES, "contracts/o@1.xsd": schema}
    sent, said = await run(steps, json.dumps({"A": {name: "1"}}), more=more, files=files)
    assert (len(sent), said) == (1, [])


async def test_a_shape_gives_all_documents_one_form() -> None:
    sent, said = await run(f"{SHAPED}, {TO_JSON}", SHORT, LONG)
    short, long = (json.loads(one)["Order"] for one in sent)
    assert (short, said) == ({"ID": "1", "Free": None, "Lines": {"Line": []}, "Note": []}, [])
    assert long["Note"] == [{"#text": "x"}, {"@lang": "en", "#text": ""}]
    assert long["Pay"]["Digits"] == ["007"]
    assert long["Lines"] == {"Line": [{"ID": "3", "Qty": [4], "Line": [{"ID": "5", "Qty": [], "Line": []}]}]}
    parts, _ = await run(f'{SHAPED}, {{ split = "body.Order.Lines.Line" }}, {TO_JSON}', LONG)
    assert list(map(json.loads, parts)) == long["Lines"]["Line"]


async def test_the_shape_of_a_soap_response_or_of_json_gives_lists_too() -> None:
    content = f'<xs:complexType><xs:sequence><xs:element name="n" type="xs:int" {MANY}/></xs:sequence></xs:complexType>'
    types = f'<types><xs:schema {XS} targetNamespace="urn:o"><xs:element name="R">{content}</xs:element></xs:schema></types>'
    files = {
        "contracts/s.wsdl": f'<definitions xmlns="http://schemas.xmlsoap.org/wsdl/">{types}</definitions>',
        "contracts/o@1.json": '{"properties": {"n": {"type": "array"}}}',
    }
    found = await run(f"{SHAPED.replace('o@1', 's.wsdl#R')}, {TO_JSON}", "<R/>", "<R><n>1</n></R>", files=files)
    assert found == (['{"R":{"n":[]}}', '{"R":{"n":[1]}}'], [])
    found = await run(f"{SHAPED.replace('xml', 'json')}, {TO_JSON}", "{}", '{"n":null}', '{"n":1}', files=files)
    assert found == (["{}", '{"n":[]}', '{"n":[1]}'], [])


async def test_a_changed_document_keeps_its_spelling_and_a_new_element_gets_its_namespace() -> None:
    steps = f"""{SHAPED}, {{ set = {{ "body.Order.Note" = '["y"]' }} }}, {{ write = "xml" }}"""
    assert await run(steps, SHORT, accepts="o@1") == ([SHORT.replace("<p:Free", "<q:Note>y</q:Note><p:Free")], [])


@pytest.mark.parametrize("order", ["", ', order = "o@1", namespaces = { default = "urn:o" }'])
async def test_the_json_becomes_the_same_valid_xml(order: str) -> None:
    sent, _ = await run(f"{SHAPED}, {TO_JSON}", SHORT, LONG)
    sent = [json.dumps(json.loads(one), sort_keys=True) for one in sent]
    steps = f'{{ read = "json" }}, {{ write = "xml", nulls = "nil"{order} }}' + ', { check = "o@1" }' * bool(order)
    back, said = await run(steps, *sent, accepts="" if order else "o@1")
    assert (list(map(values_of, back)), said) == ([values_of(SHORT), values_of(LONG)], [])
    assert "<b:ID>1</b:ID>" in back[0]


@pytest.mark.parametrize(("default", "held"), [(None, 1), ("", 0), ("urn:o:2", 0)])
async def test_order_keeps_a_root_in_another_namespace(default: str | None, held: int) -> None:
    given = "" if default is None else f', namespaces = {{ default = "{default}" }}'
    steps = f'{{ read = "json" }}, {{ write = "xml", order = "o@1", declaration = false{given} }}'
    sent, said = await run(steps, '{"Order": {"Lines": "", "ID": 1}}')
    declared = f' xmlns="{default}"' if default else ""
    assert (sent, len(said)) == ([] if held else [f"<Order{declared}><ID>1</ID><Lines/></Order>"], held)


async def test_one_name_in_two_namespaces_needs_prefixes() -> None:
    document, names = f"<p:Two {NAMES}><q:ID>1</q:ID><p:ID>2</p:ID></p:Two>", '[namespaces]\no = "urn:o"\nb = "urn:b"'
    sent, _ = await run(f"{SHAPED.replace(' }', ', prefixes = true }')}, {TO_JSON}", document, more=names)
    assert sent == ['{"o:Two":{"b:ID":"1","o:ID":"2","b:Note":[]}}']
    steps = '{ read = "json" }, { write = "xml" }'
    back, said = await run(steps, *sent, '{"Two": {"ID": 1}}', more=names, accepts="o@1")
    assert (list(map(values_of, back)), len(said)) == ([values_of(document)], 1)


@pytest.mark.corpus
@pytest.mark.parametrize(
    "schema",
    [
        "ubl-2.1/maindoc/UBL-Invoice-2.1.xsd",
        "camt/camt.053.001.02.xsd",
        "camt/camt.053.001.04.xsd",
        "camt/camt.053.001.08.xsd",
        "cii-d16b/CrossIndustryInvoice_100pD16B.xsd",
    ],
)
async def test_public_documents_come_back_valid_and_with_their_values(corpora: Path, schema: str) -> None:
    folder = corpora.parent / "mapping" / "schemas"
    if not folder.is_dir():
        pytest.skip("the public schemas are missing")
    files = {
        f"contracts/{path.relative_to(folder)}": path.read_text()
        for path in (folder / schema.split("/")[0]).rglob("*.xsd")
    }
    files["contracts/o@1.xsd"] = f'<xs:schema {XS}><xs:include schemaLocation="{schema}"/></xs:schema>'
    check = etree.XMLSchema(parsed := etree.parse(folder / schema))
    samples = (
        path
        for place in (
            folder.parent / "real",
            *(corpora / name for name in ("ph-ubl", "genkgo-camt", "EN16931", "prowide-iso20022")),
        )
        for path in sorted(place.rglob("*.xml"))
    )
    namespace = parsed.getroot().get("targetNamespace").encode()
    documents = [
        data for data in map(Path.read_bytes, samples) if namespace in data and check.validate(etree.fromstring(data))
    ]
    sent, refused = await run(f"{SHAPED}, {TO_JSON}", *documents, files=files)
    back, said = await run('{ read = "json" }, { write = "xml" }', *sent, files=files, accepts="o@1")
    declared = [one for one in documents if b"AnExtension" not in one]  # a name for xs:any needs its prefix
    assert (refused, bool(said)) == ([], declared != documents)
    assert {check.validate(etree.fromstring(one.encode())) for one in back} == {True}
    assert list(map(values_of, back)) == list(map(values_of, declared))


async def test_an_empty_element_above_a_list_is_an_object_only_with_a_star() -> None:
    sent, said = await run(f'{{ read = "xml", arrays = ["o.l.n"] }}, {TO_JSON}', "<o/>")
    assert (sent, len(said)) == (['{"o":""}'], 0)
    read, bodies = '{ read = "xml", arrays = ["o.k.l.n[*]"] }', ("<o/>", "<o><k>\n</k></o>")
    assert await run(f"{read}, {TO_JSON}", *bodies) == (['{"o":{}}', '{"o":{"k":{}}}'], [])
    rules = "[map.m]\nseen = '[has(body.o.k), has(body.o.k.l.n), size(body.o.k.l.n[*])]'"
    assert await run(f'{read}, {{ map = "m" }}, {TO_JSON}', *bodies, more=rules) == (
        ['{"seen":[false,false,0]}'] * 2,
        [],
    )
    sent, _ = await run(f'{read}, {{ set = {{ "body.o.z" = "1" }} }}, {{ write = "xml" }}', *bodies)
    assert sent == ["<o><z>1</z></o>", "<o><k>\n</k><z>1</z></o>"]


@pytest.mark.parametrize("step", ['enrich = "route:x", with = "{body}"', 'ask = "route:x"'])
@pytest.mark.parametrize(("more", "one"), [("", "a"), (', arrays = ["r.n"]', ["a"])])
async def test_arrays_gives_a_list_of_a_response_one_form(step: str, more: str, one: Any) -> None:
    responder = '[route.x]\nfrom = { route = true }\ndo = [{ read = "json" }, { write = "xml" }, { reply = "{body}" }]'
    steps = f'{{ read = "json" }}, {{ {step}, into = "body.got"{more} }}, {TO_JSON}'
    sent, said = await run(steps, '{"r": {"n": "a"}}', '{"r": {"n": ["a", "b"]}}', more=responder)
    assert [json.loads(body)["got"]["r"]["n"] for body in sent] == [one, ["a", "b"]]
    assert not said


@pytest.mark.parametrize("steps", [TO_JSON, '{ map = "m" }, { write = "xml" }', '{ write = "xml", root = "q" }'])
@pytest.mark.parametrize(
    ("content", "option", "held"),
    [
        ("<b>Do</b> <i>not</i>", "", 1),
        ("<b>Do</b> <i>not</i>", ', lossy = ["mixed"]', 0),
        (" <b>1</b> <i>2</i> ", "", 0),
    ],
)
@pytest.mark.soak(ci_step=4)
async def test_a_space_between_elements_is_not_lost_in_silence(
    steps: str, content: str, option: str, held: int
) -> None:
    sent, said = await run(f'{{ read = "xml"{option} }}, {steps}', f"<p>{content}</p>", more="[map.m]\nq = 'body.p'")
    assert (len(sent), len(said)) == (1 - held, held)
