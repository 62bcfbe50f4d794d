"""`cdata` and `empty` change the spelling of a document, new or read, and never its content."""

import pytest
from esb_plugins.formats.xml import esb_codecs
from lxml import etree
from support.open_codecs import opened, xml_codec

from esb import EncodeError, OptionError


@pytest.mark.parametrize("encoding", ["utf-8", "iso-8859-1", "utf-16"])
@pytest.mark.parametrize("text", ['<a b="1">&amp; &#13;</a>', "<![CDATA[x]]>", "]]]>]]>]", "a\r\n<b> <c>", " ä€<"])
def test_a_text_in_cdata_is_read_as_the_same_text(text: str, encoding: str) -> None:
    written = xml_codec(cdata=["a.b"], encoding=encoding, indent=2).encode({"a": {"b": text}})
    assert "<b><![CDATA[" in written.decode(encoding)
    assert etree.fromstring(written)[0].text == text


@pytest.mark.parametrize("path", ["a.b", "p:a.p:b", "b", "all.a.b"])
def test_each_element_at_the_path_gets_cdata_and_no_other(path: str) -> None:
    tree = {"p:a": {"p:b": ["", {"@n": "<", "#text": "<x/>"}, 7], "c": "<"}}
    assert xml_codec({"p": "urn:p"}, cdata=[path, "b.c"], declaration=False).encode(tree) == (
        b'<p:a xmlns:p="urn:p"><p:b/><p:b n="&lt;"><![CDATA[<x/>]]></p:b><p:b><![CDATA[7]]></p:b><c>&lt;</c></p:a>'
    )


@pytest.mark.parametrize("mode", ["tree", "jsonml"])
def test_a_document_that_was_read_keeps_all_else(mode: str) -> None:
    form = b'<?xml version="1.0" encoding="ISO-8859-1"?>\n<a n="/"><!--<c/>--><b>%s</b>%s</a>'
    wanted = form % (b'<![CDATA[\xe4"<c/>]]>', b"<c></c>")
    for body in (form % (b"\xe4&quot;&lt;c/>", b"<c/>"), wanted):
        read = xml_codec(mode=mode).decode(body)
        assert xml_codec(mode=mode, cdata=["a.b"], empty="long").encode(read.tree, read.memory) == wanted


def test_a_section_that_was_read_keeps_its_letters_in_another_encoding() -> None:
    read = xml_codec().decode("<a><![CDATA[5 €]]></a>".encode())
    assert etree.fromstring(xml_codec(encoding="ascii").encode(read.tree, read.memory)).text == "5 €"


def test_elements_and_attributes_cannot_be_cdata() -> None:
    with pytest.raises(EncodeError, match="toXml"):
        xml_codec(cdata=["a.b"]).encode({"a": {"b": {"c": "1"}}})
    with pytest.raises(OptionError, match="no path of an element"):
        opened(esb_codecs()[0], cdata=["a.@b"])
