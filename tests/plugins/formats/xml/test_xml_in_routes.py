"""XML that a route writes has the order of its schema and declares its prefixes. No spelling of the input is lost or
refused without a word."""

import pytest
from esb_plugins.formats.xml.codec import XmlCodec
from esb_plugins.formats.xml.options import Options
from lxml import etree
from support.open_codecs import json_codec
from support.written_bodies import written

from esb import EncodeError
from esb.cli.authoring.eval_convert import convert_document
from esb.errors import ConfigError

XS = 'xmlns:xs="http://www.w3.org/2001/XMLSchema"'
XSI = 'xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"'
FILES = {
    "contracts/pump@1.xsd": f'<xs:schema {XS}><xs:include schemaLocation="types.xsd"/>'
    '<xs:element name="Pump" type="Pump"/></xs:schema>',
    "contracts/types.xsd": f'<xs:schema {XS}><xs:complexType name="Pump"><xs:sequence><xs:element name="A"/>'
    '<xs:element name="B" minOccurs="0"/><xs:element name="C"/></xs:sequence></xs:complexType></xs:schema>',
}
SET = '{ read = "xml" }, { set = { "body.Pump.B" = "2" } }'
PUMP = "<Pump><A>1</A><C>3</C></Pump>"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("body", "steps", "more"),
    [
        (PUMP, SET + ', { write = "xml", order = "pump@1" }', ""),
        (PUMP, SET + ', { write = "xml" }', 'accepts = "pump@1"'),
        (PUMP, SET, 'accepts = "pump@1"'),
        ("<Pump><C>3</C><A>1</A><B>2</B></Pump>", '{ read = "xml" }, { write = "xml", order = "pump@1" }', ""),
        ('{"C": 3, "B": 2, "A": 1}', '{ read = "json" }, { write = "xml", root = "Pump" }', 'accepts = "pump@1"'),
    ],
)
async def test_elements_get_the_order_of_the_schema(body: str, steps: str, more: str) -> None:
    [sent] = await written(body, steps, more, files=FILES)
    assert sent.endswith(b"<Pump><A>1</A><B>2</B><C>3</C></Pump>")


async def test_accepts_does_not_sort_the_unchanged_document_of_a_sender() -> None:
    assert not await written("<Pump><C/><A/></Pump>", '{ read = "xml" }', 'accepts = "pump@1"', files=FILES)


@pytest.mark.parametrize(("name", "code"), [("pump@2", "E232"), ("list@1", "E410")])
async def test_order_must_name_an_xml_schema(name: str, code: str) -> None:
    steps = f'{{ read = "xml" }}, {{ write = "xml", order = "{name}" }}'
    with pytest.raises(ConfigError, match=code):
        await written(PUMP, steps, files={**FILES, "contracts/list@1.json": "{}"})


def codec(**options: object) -> XmlCodec:
    return XmlCodec(Options(**options), {"t": "urn:t"})  # type: ignore[arg-type]


@pytest.mark.parametrize("field", ["@xsi:type", "faultcode", "@kind", "Kind"])
def test_a_new_document_declares_the_prefix_of_a_value(field: str) -> None:
    assert etree.fromstring(codec().encode({"R": {"P": {field: "t:Company"}}})).nsmap["t"] == "urn:t"


@pytest.mark.parametrize("field", ["@xsi:type", "faultcode"])
def test_a_name_with_an_unknown_prefix_is_refused(field: str) -> None:
    with pytest.raises(EncodeError, match=r'body\.R\.Fault\..* has the prefix "u"'):
        codec().encode({"R": {"Fault": {field: "u:Company"}}})


def test_another_text_with_a_colon_needs_no_prefix() -> None:
    assert codec().encode({"R": {"@xsi:nil": "false", "P": "urn:x"}}).endswith(b"<P>urn:x</P></R>")


@pytest.mark.parametrize("prefix", ["t", "own"])
@pytest.mark.parametrize("name", ["P", "New"])
def test_a_changed_document_declares_the_prefix_of_a_value(prefix: str, name: str) -> None:
    read = codec().decode(b'<R xmlns:same="urn:t"><!-- c --><P/><Q xmlns:own="urn:t"/></R>')
    changed = codec().encode({"R": {**read.tree["R"], name: {"@xsi:type": f"{prefix}:Company"}}}, read.memory)
    assert etree.fromstring(changed).find(name).nsmap[prefix] == "urn:t"


def test_a_prefix_that_the_sender_did_not_declare_is_left_to_the_receiver() -> None:
    read = codec().decode(f'<R {XSI} xsi:type="u:X"><P/></R>'.encode())
    assert codec().encode({"R": {**read.tree["R"], "P": "1"}}, read.memory).endswith(b'"u:X"><P>1</P></R>')


def test_a_type_keeps_its_namespace_on_the_way_through_another_format() -> None:
    tree = codec(prefixes=True).decode(f'<R {XSI} xmlns:ns2="urn:t" xsi:type="ns2:Company"/>'.encode()).tree
    assert tree == {"R": {"@xsi:type": "t:Company"}}
    assert etree.fromstring(codec().encode(tree)).nsmap["t"] == "urn:t"


MAP = """
[map.line]
n = "item"
[map.m]
each = { each = "body.Order.Lines.Line", map = "line" }
loop = "body.Order.Lines.Line.map(l, l)"
size = "size(body.Order.Lines.Line)"
sum = "sum(body.Order.Lines.Line.map(l, decimal(l)))"
field = 'default(body.Order.Lines.Note, "none")'
"""


@pytest.mark.slow
@pytest.mark.parametrize("lines", ["<Lines/>", "<Lines>\n  </Lines>", '<Lines n="0">\n</Lines>'])
async def test_a_blank_element_is_an_empty_list(lines: str) -> None:
    sent = await written(f"<Order>{lines}</Order>", '{ read = "xml" }, { map = "m" }, { write = "json" }', MAP)
    assert sent == [b'{"each":[],"loop":[],"size":0,"sum":0,"field":"none"}']


@pytest.mark.slow
@pytest.mark.parametrize(
    ("names", "read", "then", "warns"),
    [
        ("hlhl", "", '{ write = "json" }', True),
        ("hlhl", ", prefixes = true", '{ write = "json" }', True),
        ("hlhl", "", '{ split = "body.R.P" }, { write = "json" }', True),
        ("hhll", "", '{ write = "json" }', False),
        ("hlhl", "", '{ write = "xml" }', False),
        ("hlhl", ', lossy = ["order"]', '{ write = "json" }', False),
        ("hlhl", ', mode = "jsonml"', '{ write = "json" }', False),
    ],
)
async def test_the_loss_of_the_order_of_siblings_is_named(
    names: str, read: str, then: str, warns: bool, caplog: pytest.LogCaptureFixture
) -> None:
    body = "<R><P>" + "".join(f"<{name}/>" for name in names) + "</P></R>"
    assert await written(body, f'{{ read = "xml"{read} }}, {then}')
    assert ('write mode = "jsonml" to keep it' in caplog.text) is warns


def test_convert_names_the_loss_of_the_order_of_siblings(capsys: pytest.CaptureFixture[str]) -> None:

    convert_document(b"<R><h/><l/><h/></R>", codec(), json_codec())
    assert '"h" is between other elements' in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize("end", ["/>", "></Line>", ">\n  </Line>"])
async def test_a_single_line_with_its_data_in_attributes_is_an_item_in_any_layout(end: str) -> None:
    steps = """{ read = "xml" }, { map = "m", each = 'body.R.Line' }, { write = "json" }"""
    sent = await written(f'<R><Line sku="A"{end}</R>', steps, """[map.m]\nsku = 'item["@sku"]'""")
    assert sent == [b'[{"sku":"A"}]']


async def test_a_faultcode_outside_of_soap_is_any_text() -> None:
    steps = '{ read = "json" }, { write = "xml", root = "Device" }'
    [sent] = await written('{"faultcode": "ERR:x12"}', steps)
    assert sent.endswith(b"<Device><faultcode>ERR:x12</faultcode></Device>")
