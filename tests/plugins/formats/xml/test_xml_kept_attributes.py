"""A text or a number in the place of an XML element changes its text and leaves its attributes."""

from decimal import Decimal
from typing import Any

import pytest
from support.open_codecs import xml_codec

from esb import EncodeError

CART = b'<Cart id="c1"><Sum unit="EUR" net="yes">8.00</Sum><Tag k="1">a</Tag><Tag k="2">b</Tag><Tag>c</Tag></Cart>'


def changed(body: bytes = CART, options: dict[str, Any] | None = None, **fields: Any) -> bytes:
    codec = xml_codec(**(options or {}))
    decoded = codec.decode(body)
    return codec.encode({"Cart": {**decoded.tree["Cart"], **fields}}, decoded.memory)


@pytest.mark.parametrize(
    ("value", "element"),
    [
        (Decimal("9.50"), b'<Sum unit="EUR" net="yes">9.50</Sum>'),
        ("", b'<Sum unit="EUR" net="yes"/>'),
        ({"@unit": "USD", "#text": 1}, b'<Sum unit="USD">1</Sum>'),
    ],
)
def test_a_new_value_leaves_the_attributes_and_an_object_names_its_own(value: Any, element: bytes) -> None:
    assert changed(Sum=value) == CART.replace(b'<Sum unit="EUR" net="yes">8.00</Sum>', element)


def test_null_leaves_the_attributes_where_it_is_written() -> None:
    assert b'<Sum unit="EUR" net="yes"/>' in changed(Sum=None, options={"nulls": "empty"})
    assert b"<Sum" not in changed(Sum=None, options={"nulls": "omit"})


def test_a_document_that_is_written_as_a_whole_keeps_them_too() -> None:
    body = b'<Cart>x <i/>y<Sum unit="EUR">8</Sum></Cart>'
    assert b'<Sum unit="EUR">9</Sum>' in changed(body, {"lossy": ["mixed"]}, Sum=9, New="1")


def test_a_list_of_values_does_not_guess_whose_attributes_they_get() -> None:
    with pytest.raises(EncodeError, match=r'objects with their attributes, for example {"#text": ') as caught:
        changed(Tag=["A", "B", "C"])
    assert (caught.value.code, caught.value.place) == ("M222", "body.Cart.Tag")
    assert b'<Tag k="2">B</Tag>' in changed(Tag=[{"@k": "2", "#text": "B"}, "c"])
    assert changed(Tag=["c"]).endswith(b"</Sum><Tag>c</Tag></Cart>")


@pytest.mark.parametrize(
    ("content", "options", "written"),
    [
        ('<Name xml:lang="de">x</Name>', {}, '<Copy lang="de">'),
        ('<Name xmlns:p="urn:p" p:id="1">x</Name>', {}, '<Copy id="1">'),
        ('<Name xml:lang="de">x</Name>', {"prefixes": True}, '<Copy xml:lang="de">'),
        ('<Name xml:lang="de">x</Name><Copy xml:lang="en"/>', {}, '<Copy xml:lang="de">'),
        ('<Name id="1">x</Name>', {}, '<Copy id="1">'),
        ('<Name id="1">x</Name><Tag xml:id="a"/>', {}, '<Copy id="1">'),
    ],
)
def test_an_attribute_keeps_its_namespace_by_its_prefix_or_its_place(
    content: str, options: dict[str, Any], written: str
) -> None:
    body = f"<Cart>{content}</Cart>".encode()
    name = xml_codec(**options).decode(body).tree["Cart"]["Name"]
    assert written in changed(body, options, Copy=name).decode()
