"""The style rpc/encoded: plain XML inside the bus, and types, arrays and references on the wire."""

import pytest
from lxml import etree
from support.soap_lab import ENCODING, NAMESPACES, WSDL, XSI, between, envelope, http_response, lab, with_parts

from esb import MaybeSent, Rejected

XS = "http://www.w3.org/2001/XMLSchema"


def array(name: str, items: str) -> str:
    content = f'<s:restriction base="c:Array"><s:attribute ref="c:arrayType" w:arrayType="{items}[]"/></s:restriction>'
    return f'<s:complexType name="{name}"><s:complexContent>{content}</s:complexContent></s:complexType>'


TYPES = f"""{array("Lines", "t:Line")}{array("Grid", "s:int[]")}
<s:simpleType name="Sku"><s:restriction base="s:string"><s:maxLength value="3"/></s:restriction></s:simpleType>
<s:complexType name="Line"><s:all><s:element name="sku" type="t:Sku"/><s:element name="count" type="s:int"/></s:all></s:complexType>
<s:complexType name="Gift"><s:complexContent><s:extension base="t:Line">
  <s:sequence><s:element name="note" type="s:anyType"/></s:sequence></s:extension></s:complexContent></s:complexType>"""
ENCODED = (
    with_parts(
        '<part name="name" type="s:string"/><part name="lines" type="t:Lines"/><part name="grid" type="t:Grid"/>',
        '<part name="result" type="t:Lines"/>',
    )
    .replace("<!-- types -->", TYPES)
    .replace(' elementFormDefault="qualified"', "")
    .replace('<soap:operation soapAction="urn:lab/Upload"', '<soap:operation style="rpc" soapAction="urn:lab/Upload"')
    .replace('body use="literal"', f'body use="encoded" namespace="urn:lab" encodingStyle="{ENCODING}"', 2)
)
REQUEST = f"""<Upload xmlns="urn:lab" xmlns:t="urn:lab" xmlns:i="{XSI}">
<lines><a><count>2</count><sku>A&amp;</sku></a><b i:type="t:Gift"><count i:nil="true"/><note>x</note></b></lines>
<name>é</name><grid><row><n>1</n></row><row/></grid></Upload>"""
RESPONSE = """<m:UploadResponse xmlns:m="urn:lab" e:encodingStyle="x"><UploadReturn href="#id0"/></m:UploadResponse>
<multiRef id="id0" c:root="0" i:type="c:Array" xmlns:n="urn:lab" c:arrayType="n:Line[3]">
  <UploadReturn href="#id1"/><UploadReturn href="#id1"/><UploadReturn i:nil="1"/></multiRef>
<multiRef id="id1" c:root="0" xmlns:o="urn:lab" i:type="o:Line"><sku i:type="c:string">A</sku><count href="#id2"/></multiRef>
<multiRef id="id2" c:root="0" i:type="c:int">7</multiRef>"""
LINE = "<item><sku>A</sku><count>7</count></item>"


def resolved(element, attribute: str) -> str:
    prefix, _, name = element.get(attribute, "").rpartition(":")
    return f"{element.nsmap[prefix]} {name}" if name else ""


def typed(root) -> list[tuple[str, str, str]]:
    """Each element below the root with its type, and its arrayType or its text."""
    return [
        (item.tag, resolved(item, f"{{{XSI}}}type"), resolved(item, f"{{{ENCODING}}}arrayType") or item.text)
        for item in root.iterdescendants()
    ]


async def test_a_request_gets_the_types_the_arrays_and_the_order_of_its_wsdl(tmp_path):
    async with lab(tmp_path, ENCODED) as service:
        await service.call(http_response(envelope(RESPONSE)), REQUEST)
        wrapper = service.sent[-1][0]
    assert (wrapper.tag, dict(wrapper.attrib)) == (
        "{urn:lab}Upload",
        {f"{{{NAMESPACES['1.1']}}}encodingStyle": ENCODING},
    )
    assert typed(wrapper) == [
        ("name", f"{XS} string", "é"),
        ("lines", f"{ENCODING} Array", "urn:lab Line[2]"),
        ("item", "urn:lab Line", None),
        ("sku", "urn:lab Sku", "A&"),
        ("count", f"{XS} int", "2"),
        ("item", "urn:lab Gift", None),
        ("count", f"{XS} int", None),
        ("note", f"{XS} string", "x"),
        ("grid", f"{ENCODING} Array", f"{XS} int[][2]"),
        ("item", f"{ENCODING} Array", f"{XS} int[1]"),
        ("item", f"{XS} int", "1"),
        ("item", f"{ENCODING} Array", f"{XS} int[0]"),
    ]
    assert wrapper.find("lines")[1][0].get(f"{{{XSI}}}nil") == "true"


async def test_the_references_of_a_response_are_resolved_to_plain_xml(tmp_path):
    async with lab(tmp_path, ENCODED, ok='reply.UploadResponse.result.item[1].count == "7"') as service:
        receipt = await service.call(http_response(envelope(RESPONSE)), REQUEST)
    assert f'<result>{LINE}{LINE}<item xsi:nil="true"></item></result>'.encode() in receipt.reply.body
    assert receipt.note.startswith("200 <")


async def test_a_type_that_the_wsdl_leaves_open_stays_with_its_value(tmp_path):
    wsdl = ENCODED.replace('name="result" type="t:Lines"', 'name="result" type="s:anyType"')
    response = """<m:UploadResponse xmlns:m="urn:lab" xmlns:a="http://xml.apache.org/xml-soap">
      <result i:type="c:Array" c:arrayType="a:Map[1]"><x><item><key i:type="c:int">1</key></item></x></result></m:UploadResponse>"""
    async with lab(tmp_path, wsdl) as service:
        receipt = await service.call(http_response(envelope(response)), REQUEST)
    assert [kind for _, kind, _ in typed(etree.fromstring(receipt.reply.body))] == [
        f"{ENCODING} Array",
        "http://xml.apache.org/xml-soap Map",
        "",
        f"{XS} int",
    ]


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        (">2<", ">two<", "'count'.*'two' is not a valid value"),
        ("A&amp;", "ABCD", "'sku'.*maxLength"),
        ("<name>é</name>", "", "The part 'name' is missing"),
        ("<count>2</count>", "<cuont>2</cuont>", "cuont': This element is not expected in 'a'"),
        ("<row/>", "<row>1</row>", "a text is not expected"),
    ],
)
async def test_a_request_that_does_not_fit_its_types_is_not_sent(tmp_path, old, new, reason):
    async with lab(tmp_path, ENCODED) as service:
        with pytest.raises(Rejected, match=reason):
            await service.call(body=REQUEST.replace(old, new))
        assert service.peer.seen == []


async def test_references_without_a_value_or_an_end_park_the_delivery(tmp_path, monkeypatch):
    monkeypatch.setattr("esb_plugins.adapters.soap.values.MAX_GROWTH_CHARS", 10_000)
    doubling = (
        "".join(f'<m id="n{n}"><a href="#n{n + 1}"/><a href="#n{n + 1}"/></m>' for n in range(60)) + '<m id="n60"/>'
    )
    async with lab(tmp_path, ENCODED) as service:
        for name, more, reason in [("none", "", "has no value"), ("id1", "", "circle"), ("n0", doubling, "too long")]:
            with pytest.raises(MaybeSent, match=reason) as caught:
                await service.call(http_response(envelope(RESPONSE.replace("#id2", f"#{name}") + more)), REQUEST)
            assert caught.value.is_answered


async def test_the_source_reads_and_answers_in_the_encoding():
    request = """<m:Upload xmlns:m="urn:lab"><name i:type="c:string">a</name><lines href="#id0"/><grid i:nil="true"/></m:Upload>"""
    async with between(ENCODED) as bus:
        values = RESPONSE.partition("</m:UploadResponse>")[2]
        status, _, body = await bus.post(envelope(request + values), http_response(envelope(RESPONSE)))
        sent = etree.fromstring(bus.peer.seen[0].body)[-1][0]
    lines = [("item", "urn:lab Line", None), ("sku", "urn:lab Sku", "A"), ("count", f"{XS} int", "7")] * 2
    assert typed(sent.find("lines")) == [*lines, lines[0]]
    assert status == 200
    assert typed(etree.fromstring(body)[-1][0]) == [
        ("result", f"{ENCODING} Array", "urn:lab Line[3]"),
        *lines,
        lines[0],
    ]


async def test_the_parts_of_a_document_without_a_wrapper_stand_side_by_side(tmp_path):
    parts = '<part name="a" element="t:Ping"/><part name="count" type="s:int"/>'
    async with lab(tmp_path, with_parts(parts, parts, WSDL)) as service:
        content = '<Ping xmlns="urn:lab">a</Ping><count>1</count>'
        receipt = await service.call(
            http_response(envelope(content)), f'<t:Upload xmlns:t="urn:lab">{content}</t:Upload>'
        )
        assert [item.tag for item in service.sent[-1]] == ["{urn:lab}Ping", "count"]
    reply = etree.fromstring(receipt.reply.body)
    assert (reply.tag, [item.text for item in reply]) == ("{urn:lab}UploadResponse", ["a", "1"])
