"""Texts as DOS, the Macintosh and Windows save them are read right, or the error names the encoding to write."""

import pytest
from support.open_codecs import csv_codec, cut

from esb import DecodeError, as_declared, decode_declared


def taken(body: bytes, encoding: str, size: int = 1000) -> str:
    return b"".join(as_declared(cut(body, size), encoding)).decode(encoding)


@pytest.mark.parametrize("size", [1, 2, 5, 1000])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "cp1252", "cp850", "utf-16-le", "utf-16-be", "utf-16"])
def test_ctrl_z_ends_a_file(encoding: str, size: int) -> None:
    text = "no;name\r\n1;Zoë\r\n"
    assert taken(f"{text}\x1a".encode(encoding), encoding, size) == text
    assert taken(f"{text}x\x1ay".encode(encoding), encoding, size) == f"{text}x\x1ay"


def test_blocks_that_are_filled_up_with_ctrl_z_end_where_it_begins() -> None:
    assert taken(b"a\r\n" + b"\x1a" * 125, "utf-8", 7) == "a\r\n"
    assert taken(b"a\r\n\x1a\r\n", "utf-8") == "a\r\n"


def test_no_row_is_made_of_ctrl_z() -> None:
    assert csv_codec().decode(b"sku\r\nA\r\n\x1a").tree == {"rows": [{"sku": "A"}]}
    assert len(list(csv_codec().parts([b"sku\r\nA\r\n", b"\x1a"], "rows"))) == 1


@pytest.mark.parametrize(("saved", "byte", "letter"), [("cp1252", "E4", "ä"), ("cp850", "84", "„")])
def test_the_refusal_shows_what_the_suggested_encoding_makes_of_the_byte(saved: str, byte: str, letter: str) -> None:
    with pytest.raises(DecodeError) as caught:
        decode_declared("no,name\n1,Bäcker\n".encode(saved), "utf-8")
    assert (caught.value.code, caught.value.line) == ("M213", 2)
    assert f"(byte 0x{byte})" in str(caught.value)
    assert f'If this byte means "{letter}", write encoding = "windows-1252"' in str(caught.value)


@pytest.mark.parametrize(
    "text",
    [
        "Müller & Söhne", "Dušan", "KOŠICE", "sagte„ja“", "Berlin–Paris", "warte…doch", "O’Brien", "þýðing", "25 °C, 5 m³",
        "äöüßÄÖÜ", "éèàùç", "NESCAFÉ®", "10 €", "¿Qué?", "«é»", "Œuvre", "Ž", "½l", "Übergröße", "ÅÄÖ", "™", "a×b",
    ],
)  # fmt: skip
def test_words_in_windows_1252_are_taken(text: str) -> None:
    assert taken(text.encode("cp1252"), "cp1252") == text


@pytest.mark.parametrize(("declared", "right"), [("iso8859-1", "windows-1252"), ("iso8859-2", "windows-1250")])
def test_a_euro_is_no_invisible_character(declared: str, right: str) -> None:
    with pytest.raises(DecodeError, match=f'line 2 is not {declared}.*"€".*write encoding = "{right}"'):
        taken("price\n5 €\n".encode(right), declared)
    assert taken(b"caf\xe9 \xa3", declared) == b"caf\xe9 \xa3".decode(declared)
