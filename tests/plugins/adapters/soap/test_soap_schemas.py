"""WSDLs as tools write them: a fault in one declaration stops only the operations that use it."""

import pytest
from lxml import etree
from support.soap_lab import DONE, UPLOAD, WSDL, WSDL_1_2, between, envelope, http_response, lab, with_parts

from esb import OptionError, Rejected

PING = '<Ping xmlns="urn:lab">a</Ping>'
BROKEN = [
    '<s:complexType name="Odd"><s:sequence><s:element name="a" type="t:Missing"/></s:sequence></s:complexType>',
    '<s:complexType name="Odd"><s:sequence><s:any minOccurs="0"/><s:element name="a"/></s:sequence></s:complexType>',
    '<s:simpleType name="Odd"><s:restriction base="s:string"><s:pattern value="(?=a)["/></s:restriction></s:simpleType>',
    '<s:complexType name="Odd"><s:sequence><s:attribute name="a"/></s:sequence></s:complexType>',
    '<s:simpleType name="Odd"><s:restriction base="t:Odd"/></s:simpleType>',
    '<s:complexType name="Odd"><s:complexContent><s:extension base="no:Base"/></s:complexContent></s:complexType>',
]


def using(types: str, kind: str = "t:Odd") -> str:
    """The WSDL in which the operation Upload has an element `More` of this type."""
    return WSDL.replace("<!-- types -->", types).replace("<!-- members -->", f'<s:element name="More" type="{kind}"/>')


def more(content: str) -> str:
    return UPLOAD.replace("</Name>", f"</Name><More>{content}</More>")


@pytest.mark.slow
@pytest.mark.parametrize("types", BROKEN)
async def test_a_type_that_does_not_compile_stops_only_the_operation_that_uses_it(tmp_path, types):
    async with lab(tmp_path, using(types), operation="Ping") as service:
        assert (await service.call(http_response(b"", 202), PING)).note == "202"
        with pytest.raises(Rejected, match="does not fit the schema"):
            await service.call(body=PING.replace("a<", "<a/><"))
    with pytest.raises(OptionError, match='cannot be used: Odd.*"Upload" uses it.*check = false'):
        async with lab(tmp_path, using(types)):
            pass
    async with lab(tmp_path, using(types), check=False) as service:
        assert (await service.call(body=more("x"))).reply.body == DONE.encode()


async def test_many_broken_types_do_not_stop_the_others(tmp_path):
    types = "".join(kind.replace("Odd", f"Odd{number}") for number, kind in enumerate(BROKEN * 20))
    async with lab(tmp_path, WSDL.replace("<!-- types -->", types)) as service:
        await service.call()
        with pytest.raises(Rejected, match="More"):
            await service.call(body=more("x"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("types", "right", "wrong"),
    [
        (
            '<s:complexType name="Odd"><s:sequence><s:element ref="s:schema"/><s:any/></s:sequence></s:complexType>',
            '<schema xmlns="http://www.w3.org/2001/XMLSchema"/><diffgram xmlns="urn:d"/>',
            "text",
        ),
        (
            '<s:complexType name="Odd"><s:complexContent><s:restriction base="c:Array"><s:attribute ref="c:arrayType" '
            'w:arrayType="s:int[]"/></s:restriction></s:complexContent></s:complexType>',
            "<item>1</item>",
            "text",
        ),
        (
            '<s:simpleType name="Odd"><s:restriction base="s:string"><s:pattern value="(?:ab)+[(?:]"/></s:restriction>'
            "</s:simpleType>",
            "abab:",
            "aab:",
        ),
        ('<s:complexType name="Odd" nillable="true"><s:sequence/><s:annotation/></s:complexType>', "", "<a/>"),
        (
            '<s:simpleType name="Odd"><s:restriction base="Count"/></s:simpleType><s:import namespace="urn:late"/>'
            '<x:simpleType xmlns:x="http://www.w3.org/2001/XMLSchema" name="Count"><x:restriction base="x:int"/></x:simpleType>',
            "1",
            "one",
        ),
        ('<s:simpleType name="Odd"><s:restriction base="s:int"/></s:simpleType>' * 2, "1", "one"),
    ],
)
async def test_the_habits_of_tools_compile_and_are_checked(tmp_path, types, right, wrong):
    async with lab(tmp_path, using(types)) as service:
        await service.call(body=more(right))
        with pytest.raises(Rejected, match="does not fit the schema"):
            await service.call(body=more(wrong))


async def test_a_broken_type_of_the_response_is_named_in_the_note(tmp_path):
    async with lab(tmp_path, WSDL.replace("s:boolean", "t:Missing")) as service:
        receipt = await service.call()
    assert "the response is not checked" in receipt.note and receipt.reply.body == DONE.encode()


@pytest.mark.slow
@pytest.mark.parametrize(
    "wsdl",
    [
        WSDL.replace("<soap:binding ", '<n:binding xmlns:n="http://schemas.xmlsoap.org/wsdl/soap12/" '),
        WSDL_1_2.replace('message="t:In"', 'message="In"').replace('binding="t:LabSoap"', 'binding="s:LabSoap"'),
        WSDL_1_2.replace('message="t:Ping"', 'message="t:None"').replace('message="t:Head"', 'message="t:None"'),
        WSDL_1_2.replace("</service>", '<port name="Other" binding="t:None"/></service>'),
        WSDL_1_2.replace('<soap:body use="literal"/>', ""),
        WSDL_1_2.replace('<output message="t:Out"/>', '<output message="t:None"/>'),
        f'\n<?xml version="1.0"?>{WSDL_1_2}',
    ],
)
async def test_a_fault_elsewhere_in_the_wsdl_does_not_stop_an_operation(tmp_path, wsdl):
    async with lab(tmp_path, wsdl) as service:
        assert (await service.call(http_response(envelope(version="1.2")))).reply.body == DONE.encode()
        assert service.peer.seen[0].headers["content-type"].endswith('action="urn:lab/Upload"')


async def test_a_part_in_the_style_rpc_may_be_an_element(tmp_path):
    wsdl = with_parts('<part name="a" element="t:Ping"/>', "").replace('style="document"', 'style="rpc"')
    async with lab(tmp_path, wsdl) as service:
        await service.call(body=f'<Upload xmlns="urn:lab">{PING}</Upload>')
        with pytest.raises(Rejected, match="Expected is . {urn:lab}Ping"):
            await service.call()


async def test_without_the_check_a_schema_may_be_missing_but_the_root_must_be_right(tmp_path):
    wsdl = WSDL.replace("<!-- types -->", '<s:import namespace="urn:far" schemaLocation="far.xsd"/>')
    async with lab(tmp_path, wsdl, check=False) as service:
        await service.call(body=more("x"))
        with pytest.raises(Rejected, match="must be {urn:lab}Upload"):
            await service.call(body=PING)


async def test_without_the_check_the_source_takes_and_returns_more_than_the_wsdl_has():
    response = DONE.replace("</Success>", "</Success><New/>")
    async with between(source='reply = "from:lab", check = false', target="check = false") as bus:
        status, _, body = await bus.post(envelope(more("x")), http_response(envelope(response)))
        assert more("x").encode() in bus.peer.seen[0].body
    assert status == 200 and response.encode() in body


async def test_a_source_refuses_only_the_operation_with_a_broken_type():
    async with between(using(BROKEN[0]), target="check = false") as bus:
        status, _, body = await bus.post(envelope(more("x")))
        assert status == 500 and "cannot be checked" in etree.fromstring(body).findtext(".//faultstring")
        assert b"NotDelivered" in (await bus.post(envelope(PING)))[2]


async def test_without_the_check_a_response_that_may_be_empty_still_needs_no_reply():
    wsdl = WSDL.replace('type="s:boolean"', 'type="s:boolean" minOccurs="0"')
    async with between(wsdl, source='operation = "Upload", check = false') as bus:
        status, _, body = await bus.post(envelope(more("x")))
    assert (status, etree.fromstring(body)[-1][0].tag) == (200, "{urn:lab}UploadResponse")
