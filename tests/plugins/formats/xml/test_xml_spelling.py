"""A change of one element leaves the bytes of all others."""

import pytest
from esb_plugins.formats.xml.codec import XmlCodec
from esb_plugins.formats.xml.options import Options

CODEC = XmlCodec(Options(), {})


@pytest.mark.parametrize(
    "other",
    [
        "<b>M&#252;ller &#x26; &quot;S&apos;&quot; > &#13;</b>",
        "<b>&#228;</b><b>ä</b><b>&#xE4;</b>",
        "<b></b><c/><d /><e></e >",
        "<b  y = '\"&#10;' xmlns:n='urn:n' n:z=\"/>\"\n>t</b>",
        "\r\n  <b>one\r\ntwo</b>\r\n",
        "<b><![CDATA[<a>]]]]><![CDATA[>]]>&#65;<!-- <a>&#65; --><?p  x?></b>",
    ],
)
def test_an_unchanged_element_keeps_its_spelling(other: str) -> None:
    decoded = CODEC.decode(f"<r>{other}<a>1</a><z>2</z></r>".encode())
    content = {key: value for key, value in decoded.tree["r"].items() if key != "z"} | {"a": "<ä"}
    assert CODEC.encode({"r": content}, decoded.memory).decode() == f"<r>{other}<a>&lt;ä</a></r>"


def test_an_attribute_beside_a_changed_one_keeps_its_spelling() -> None:
    decoded = CODEC.decode(b"<r a='1' b='&#65;'>&#66;</r>")
    assert CODEC.encode({"r": {**decoded.tree["r"], "@a": "2"}}, decoded.memory) == b"<r a=\"2\" b='&#65;'>&#66;</r>"


def test_a_part_of_a_split_keeps_the_values_of_references_and_cdata() -> None:
    body = b"<r><l a='&#10;&#9;'><t>&#13;&#228;<![CDATA[<&]]></t><n>1</n></l></r>"
    [part] = CODEC.parts([body], "r.l")
    written = CODEC.encode({**part.tree, "n": "2"}, part.memory)
    assert CODEC.decode(written).tree == {"l": {"@a": "\n\t", "t": "\rä<&", "n": "2"}}
