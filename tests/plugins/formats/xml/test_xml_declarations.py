"""`@xmlns` and `@xmlns:PREFIX` in a tree declare namespaces."""

from typing import Any

import pytest
from lxml import etree
from support.open_codecs import xml_codec

XSI = "http://www.w3.org/2001/XMLSchema-instance"


def tags(document: bytes) -> str:
    return " ".join(str(element.tag) for element in etree.fromstring(document).iter())


@pytest.mark.parametrize("original", [b"", b"<z/>", b"<a/>", b'<a xmlns="o"><b/></a>', b'<p:a xmlns:p="o"/>'])
@pytest.mark.parametrize("namespaces", [{}, {"default": "d", "p": "other"}])
@pytest.mark.parametrize(
    ("tree", "expected"),
    [
        ({"a": {"b": 1, "@xmlns": "u"}}, "{u}a {u}b"),
        ({"a": {"@xmlns": "u", "b": [{"@xmlns": "v", "c": 1}, {"@xmlns": ""}, 1]}}, "{u}a {v}b {v}c b {u}b"),
        ({"p:a": {"@p:n": 1, "@xmlns:p": "u", "p:b": {"@xmlns:p": "v"}, "p:c": 1}}, "{u}a {v}b {u}c"),
        ({"p:a": {"@xmlns:p": "u", "@xmlns": "v", "b": 1}}, "{u}a {v}b"),
        ({"a": {"@xmlns": "u", "@xmlns:xsi": XSI, "@xmlns:t": "v", "@xsi:type": "t:T", "b": None}}, "{u}a {u}b"),
    ],
)
def test_a_declaration_applies_to_its_element(tree: Any, expected: str, namespaces: Any, original: bytes) -> None:
    codec = xml_codec(namespaces=namespaces, nulls="nil")
    assert tags(codec.encode(tree, codec.decode(original).memory if original else None)) == expected


@pytest.mark.parametrize(
    ("added", "expected"),
    [
        ({"@xmlns": "u"}, "{u}a {u}b {s}c"),
        ({"d": {"@xmlns": "u", "e": 1}}, "{o}a {o}b {s}c {u}d {u}e"),
        ({"d": {"@xmlns": ""}}, "{o}a {o}b {s}c d"),
    ],
)
def test_other_namespaces_of_an_edited_document_stay(added: Any, expected: str) -> None:
    read = xml_codec().decode(b'<a xmlns="o"><b/><c xmlns="s"/></a>')
    assert tags(xml_codec().encode({"a": {**read.tree["a"], **added}}, read.memory)) == expected


def test_jsonml_declares_namespaces() -> None:
    assert tags(xml_codec(mode="jsonml").encode(["a", {"xmlns": "u", "xmlns:p": "v"}, ["p:b", {}]])) == "{u}a {v}b"
