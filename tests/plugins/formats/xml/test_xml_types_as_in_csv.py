"""`types` reads the text of an element or an attribute as it reads a cell of CSV."""

import pytest
from support.open_codecs import csv_codec, xml_codec

from esb import DecodeError


@pytest.mark.parametrize(
    ("kind", "text"),
    [
        ("decimal", "1.0E7"),
        ("int", "1.0E7"),
        ("bool", "TRUE"),
        *[(kind, "") for kind in ("int", "decimal", "bool", "date")],
    ],
)
def test_a_value_that_csv_takes_is_the_same_in_xml(kind: str, text: str) -> None:
    cell = csv_codec(types={"a": kind}).decode(f"id,a\n1,{text}\n".encode()).tree["rows"][0]["a"]
    codec = xml_codec(types={"r.a": kind, "r.@b": kind})
    body = f'<r b="{text}"><a>{text}</a></r>'.encode()
    decoded = codec.decode(body)
    assert repr(decoded.tree) == repr({"r": {"@b": cell, "a": cell}})
    changed = codec.encode({"r": {**decoded.tree["r"], "c": "new"}}, decoded.memory)
    assert codec.decode(changed).tree == {"r": {"@b": cell, "a": cell, "c": "new"}}


@pytest.mark.parametrize(
    ("kind", "text"), [("decimal", "INF"), ("decimal", "1,5"), ("int", "1.5"), ("int", "1E999999")]
)
def test_a_value_of_another_type_is_refused(kind: str, text: str) -> None:
    with pytest.raises(DecodeError, match=f"is no {kind}"):
        xml_codec(types={"r.a": kind}).decode(f"<r><a>{text}</a></r>".encode())
