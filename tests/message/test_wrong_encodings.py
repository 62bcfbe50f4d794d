"""Bytes that are surely in another encoding than the declared one are refused: decoded they would be wrong text."""

from collections.abc import Iterable

import pytest
from support.open_codecs import cut

from esb.errors import DecodeError
from esb.message.bodies.encoding import as_declared

ORDERS = "id;name\n1;Bolt\n2;Müller\n"


def taken(chunks: Iterable[bytes], encoding: str) -> str:
    return b"".join(as_declared(chunks, encoding)).decode(encoding)


@pytest.mark.parametrize("size", [1, 3, 1000])
@pytest.mark.parametrize(
    ("saved", "declared"),
    [
        ("utf-8", "utf-8"),
        ("utf-8-sig", "utf-8"),
        ("utf-8-sig", "utf-8-sig"),
        ("cp1252", "cp1252"),
        ("utf-16", "utf-16"),
        ("utf-16", "utf-16-le"),
        ("utf-16-le", "utf-16-le"),
        ("cp437", "cp437"),
        ("utf-8-sig", "cp1252"),
        ("utf-16", "utf-8"),
        ("utf-16", "cp1252"),
        ("utf-8-sig", "utf-16"),
    ],
)
def test_a_text_comes_in_the_declared_encoding_and_without_its_mark(saved: str, declared: str, size: int) -> None:
    assert taken(cut(ORDERS.encode(saved), size), declared) == ORDERS


@pytest.mark.parametrize("size", [1, 3, 1000])
@pytest.mark.parametrize(
    ("saved", "declared", "line", "right"),
    [
        ("utf-8", "cp1252", 3, "utf-8"),
        ("utf-8", "iso8859-15", 3, "utf-8"),
        ("utf-8", "utf-16-le", 1, "utf-8"),
    ],
)
def test_a_text_in_another_encoding_is_refused_and_the_right_one_is_named(
    saved: str, declared: str, line: int, right: str, size: int
) -> None:
    with pytest.raises(DecodeError) as caught:
        taken(cut(ORDERS.encode(saved), size), declared)
    assert (caught.value.code, caught.value.line) == ("M213", line)
    assert str(caught.value).endswith(f'write encoding = "{right}"')


def test_letters_that_only_look_like_another_encoding_are_taken() -> None:
    assert taken(["NESCAFÉ®".encode("cp1252")], "cp1252") == "NESCAFÉ®"
    assert taken(["É© und Söhne, ä".encode("cp1252")], "cp1252") == "É© und Söhne, ä"


def test_two_marks_are_taken_off_as_one() -> None:
    assert taken([b"\xef\xbb\xbf" + ORDERS.encode("utf-8-sig")], "utf-8") == ORDERS


def test_a_marked_text_with_a_letter_that_the_declared_encoding_lacks_is_not_converted() -> None:
    with pytest.raises(DecodeError, match=r'line 2 is utf-8.*write encoding = "utf-8"'):
        taken(["city\nŁódź".encode("utf-8-sig")], "cp1252")
