"""Elements are put into the order of their XML Schema, and nothing else changes."""

import random
import re

import pytest
from lxml import etree

from esb import DecodeError, ElementOrder, EncodeError

MANY = 'minOccurs="0" maxOccurs="unbounded"'


def schema(content: str, more: str = "", attributes: str = "") -> etree._Element:
    """`[a]` is short for an element, and `[a?]`, `[a*]` and `[a+]` for one with other occurrences."""
    occurrences = {"": "", "?": 'minOccurs="0"', "*": MANY, "+": 'maxOccurs="unbounded"'}
    root = f'<element name="R"><complexType>{content}</complexType></element>' if content else ""
    text = re.sub(r"\[(\w)([?*+]?)]", lambda m: f'<element name="{m[1]}" {occurrences[m[2]]}/>', root + more)
    text = re.sub(r"<(/?)", r"<\1xs:", text)
    return etree.fromstring(f'<xs:schema xmlns:xs="http://www.w3.org/2001/XMLSchema" {attributes}>{text}</xs:schema>')


def document(names: str) -> bytes:
    return ("<R>" + "".join(f"<{name}/>" for name in names) + "</R>").encode()


GROUP = '<group name="G"><sequence>[b][c]</sequence></group>'
BASE = '<complexType name="B"><sequence>[a][b]</sequence></complexType>'
SUBSTITUTES = '[h]<element name="x" substitutionGroup="h"/><element name="y" substitutionGroup="x"/>'
MODELS = [
    ("<sequence>[a][b?][c*]</sequence>", "", "cbca", "abcc"),
    ("<sequence>[a*][b][a]</sequence>", "", "baaa", "aaba"),
    ('<sequence>[a]<group ref="G"/>[d]</sequence>', GROUP, "dcba", "abcd"),
    (f'<sequence>[a]<group ref="G" {MANY}/></sequence>', GROUP, "ccbba", "abcbc"),
    ('<complexContent><extension base="B"><sequence>[c]</sequence></extension></complexContent>', BASE, "cba", "abc"),
    (f'<sequence><element ref="h" {MANY}/>[z]</sequence>', SUBSTITUTES, "zyhx", "yhxz"),
    ("<all>[a][b][c]</all>", "", "cab", "cab"),
    (f"<sequence>[a]<choice {MANY}>[b][c]</choice></sequence>", "", "cbca", "acbc"),
    ("<choice><sequence>[a][b][c]</sequence><sequence>[d][c][b]</sequence></choice>", "", "bcd", "dcb"),
    (f"<choice {MANY}>[a]<sequence>[b][c]</sequence></choice>", "", "ccabb", "abcbc"),
    (f"<sequence {MANY}>[k][v]</sequence>", "", "vvkk", "kvkv"),
    (f"<sequence {MANY}>[k]<choice>[x][y]</choice></sequence>", "", "kkyx", "kykx"),
    (f"<sequence>[a]<sequence {MANY}>[h][l*]</sequence></sequence>", "", "hllhhla", "ahllhhl"),
    ('<sequence>[a]<any processContents="lax"/>[b]</sequence>', "", "bxa", "axb"),
]


@pytest.mark.parametrize(("content", "more", "given", "wanted"), MODELS)
def test_each_content_model_gives_a_valid_order(content: str, more: str, given: str, wanted: str) -> None:
    ordered = ElementOrder([schema(content, more)]).apply(document(given))
    assert ordered == document(wanted)
    etree.XMLSchema(schema(content, more)).assertValid(etree.fromstring(ordered))


@pytest.mark.slow
@pytest.mark.parametrize(("content", "more", "given", "wanted"), MODELS)
def test_a_valid_order_stays(content: str, more: str, given: str, wanted: str) -> None:
    order, check = ElementOrder([schema(content, more)]), etree.XMLSchema(schema(content, more))
    chance = random.Random(1)
    for names in [wanted, *("".join(chance.choices(given, k=chance.randrange(7))) for _ in range(300))]:
        if check.validate(etree.fromstring(document(names))):
            assert order.apply(document(names)) == document(names)


def test_an_element_that_the_schema_lacks_comes_last() -> None:
    assert ElementOrder([schema("<sequence>[a][b]</sequence>")]).apply(document("xba")) == document("abx")


@pytest.mark.parametrize("given", [document("kkkvv"), b"<Other/>"])
def test_no_order_is_guessed(given: bytes) -> None:
    with pytest.raises(EncodeError) as raised:
        ElementOrder([schema(f"<sequence {MANY}>[k][v]</sequence>")]).apply(given)
    assert raised.value.code == "M420"


def test_types_are_found_by_their_namespace_and_by_xsi_type() -> None:
    content = '<sequence><element name="p" type="t:B"/><element name="q" type="B"/></sequence>'
    own = schema(content, BASE.replace("[a][b]", "[b][a]"), 'xmlns:t="urn:t"')
    derived = '<complexContent><extension base="B"><sequence>[c]</sequence></extension></complexContent>'
    other = schema("", f'{BASE}<complexType name="D">{derived}</complexType>', 'xmlns="urn:t" targetNamespace="urn:t"')
    typed = '<p xmlns:i="http://www.w3.org/2001/XMLSchema-instance" xmlns:n="urn:t" i:type="n:D">'
    ordered = ElementOrder([own, other]).apply(f"<R><q><a/><b/></q>{typed}<c/><b/><a/></p></R>".encode())
    assert ordered.decode() == f"<R>{typed}<a/><b/><c/></p><q><b/><a/></q></R>"


def test_a_redefined_type_extends_its_original() -> None:
    extended = '<complexContent><extension base="B"><sequence>[c]</sequence></extension></complexContent>'
    own = f'<redefine><complexType name="B">{extended}</complexType></redefine><element name="R" type="B"/>'
    assert ElementOrder([schema("", own), schema("", BASE)]).apply(document("cba")) == document("abc")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16", "windows-1252", "shift_jis"])
def test_spelling_comments_and_indentation_stay(encoding: str) -> None:
    a, b = "\n  <a x='>'>§/></a >", "\n  <!-- <b> -->\n  <b><![CDATA[</b>]]>&#228;</b>"
    start = f'<?xml version="1.0" encoding="{encoding}"?><!DOCTYPE R SYSTEM "r.dtd"><R>'
    ordered = ElementOrder([schema("<sequence>[a][b]</sequence>")]).apply(f"{start}{b}{a}\n</R>".encode(encoding))
    assert ordered == f"{start}{a}{b}\n</R>".encode(encoding)


def test_elements_within_a_text_stay_and_entities_are_refused() -> None:
    order = ElementOrder([schema("<sequence>[a][b]</sequence>")])
    assert order.apply(b"<R><b/>and<a/></R>") == b"<R><b/>and<a/></R>"
    doctype = b'<!DOCTYPE R [<!ENTITY % own "(a?)">]>'
    assert order.apply(doctype + b"<R><b/><a/></R>") == doctype + b"<R><a/><b/></R>"
    with pytest.raises(DecodeError):
        order.apply(b'<!DOCTYPE R [<!ENTITY e "<a/>">]><R><b/>&e;</R>')
