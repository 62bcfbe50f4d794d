"""A text may be as long as a document. The limits for depth and entities hold for such a document too."""

import pytest
from esb_plugins.adapters.soap.wire import unpack
from esb_plugins.formats.hl7 import Hl7Codec
from esb_plugins.formats.hl7 import Options as Hl7Options
from esb_plugins.formats.xml.codec import XmlCodec
from esb_plugins.formats.xml.options import Options
from esb_plugins.formats.xml.parser import Parser
from esb_plugins.formats.xml.stylesheet import LxmlTransform, Xslt
from lxml import etree

from esb import DecodeError, Headers, Message, Size
from esb.config.contracts.xsd_checker import parse_xml

pytestmark = pytest.mark.slow
CODEC = XmlCodec(Options(), {})
PDF = "JVBE" * 2_600_000


@pytest.mark.parametrize("written", ["{}", "<![CDATA[{}]]>"])
def test_a_long_text_is_read_changed_and_split(written: str) -> None:
    body = f"<r><i><n>1</n><pdf>{written.format(PDF)}</pdf></i></r>".encode()
    decoded = CODEC.decode(body)
    assert decoded.tree == {"r": {"i": {"n": "1", "pdf": PDF}}}
    assert CODEC.encode({"r": {"i": {"n": "2", "pdf": PDF}}}, decoded.memory) == body.replace(b">1<", b">2<")
    assert [part.tree for part in CODEC.parts([body], "r.i")] == [decoded.tree["r"]["i"]]
    assert parse_xml(body).findtext("i/pdf") == PDF


def test_the_xml_form_of_hl7_reads_the_long_text_that_it_has_written() -> None:
    codec = Hl7Codec(Hl7Options(form="xml"))
    assert codec.decode(codec.encode({"MSH": {}, "OBX": {"5": {"5": PDF}}})).tree["OBX"][0]["5"] == {"5": PDF}


@pytest.mark.parametrize("written", ["{}", "<![CDATA[{}]]>"])
def test_a_split_refuses_a_text_over_max_size(written: str) -> None:
    text = written.format(PDF.replace("JVBE", "<VBE") if "CDATA" in written else PDF)
    with pytest.raises(DecodeError, match="max_size"):
        list(XmlCodec(Options(max_size=Size(10_000_000)), {}).parts([f"<r><i/><i>{text}</i></r>".encode()], "r.i"))


@pytest.mark.parametrize(
    ("document", "code"),
    [
        ("<a>" * 257 + "{}" + "</a>" * 257, "M214"),
        ("<a>" * 100_000 + "{}" + "</a>" * 100_000, "M214"),
        ('<!DOCTYPE a [<!ENTITY e "x">]><a>&e;{}</a>', "M216"),
    ],
    ids=["deep", "very deep", "entity"],
)
def test_a_long_text_lifts_no_other_limit(document: str, code: str) -> None:
    for read in (CODEC.decode, Parser().parse):
        with pytest.raises(DecodeError) as refused:
            read(document.format(PDF).encode())
        assert (refused.value.code, "HUGE" in str(refused.value)) == (code, False)


def test_a_text_over_max_size_is_refused() -> None:
    with pytest.raises(DecodeError, match="max_size") as refused:
        XmlCodec(Options(max_size=Size(10_000_000)), {}).decode(f"<a>{PDF}</a>".encode())
    assert refused.value.code == "M215"


def test_a_soap_envelope_takes_a_long_text() -> None:
    body = f'<Envelope xmlns="http://schemas.xmlsoap.org/soap/envelope/"><Body><pdf>{PDF}</pdf></Body></Envelope>'
    assert unpack(body.encode(), "text/xml", 20_000_000).body.findtext("{*}pdf") == PDF


def test_a_stylesheet_takes_a_long_text() -> None:
    sheet = """<stylesheet version="1.0" xmlns="http://www.w3.org/1999/XSL/Transform"><output method="text"/>
      <template match="/"><value-of select="string-length(a)"/></template></stylesheet>"""
    body = f"<a>{PDF}</a>".encode()
    message = Message(uid="1", route="r", accepted_at=0, body=body, raw=body, headers=Headers())
    [made] = Xslt(LxmlTransform(etree.XSLT(etree.fromstring(sheet))), {}).apply(message)
    assert int(made.body) == len(PDF)
