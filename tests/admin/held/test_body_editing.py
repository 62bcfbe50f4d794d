"""An edit in a browser changes the edited characters of a body, and no other byte."""

import codecs
import random
import re

import pytest

from esb.admin.held.body_editing import MAX_EDITED_BYTES, apply_edit, decode_body
from esb.admin.request_parsing import BadRequest

TEXT = "\nNr;Kunde;Menge\n1;Müller;7\n2;Weiß;x\n"
XML = '<?xml version="1.0" encoding="ISO-8859-15"?>\n<a preis="5 €">x</a>'
BODIES = {
    "lf": (TEXT.encode(), "utf-8"),
    "crlf": (TEXT.replace("\n", "\r\n").encode(), "utf-8"),
    "cr": (TEXT.replace("\n", "\r").encode(), "utf-8"),
    "mixed": ("a\r\nü\nx\rb\r\n\n\x1a".encode(), "utf-8"),
    "no last line end": (TEXT.strip().encode(), "utf-8"),
    "mark": (codecs.BOM_UTF8 + TEXT.encode(), "utf-8"),
    "wide": (codecs.BOM_UTF16_BE + TEXT.encode("utf-16-be"), "utf-16-be"),
    "declared": (XML.encode("iso-8859-15"), "iso-8859-15"),
}


def as_a_browser_sends(body: bytes, media: str = "") -> str:
    return re.sub(r"\r\n|\r|\n", "\r\n", decode_body(body, media).text)


@pytest.mark.parametrize(("body", "encoding"), BODIES.values(), ids=list(BODIES))
def test_only_the_edited_characters_change(body: bytes, encoding: str) -> None:
    text = as_a_browser_sends(body)
    assert apply_edit(body, "", text) == body
    before, _, after = body.rpartition("x".encode(encoding))
    assert apply_edit(body, "", "9ö".join(text.rsplit("x", 1))) == before + "9ö".encode(encoding) + after


def test_the_charset_of_the_media_type_is_used() -> None:
    media = "text/csv; charset=windows-1250"
    assert apply_edit("Łódź".encode("cp1250"), media, "Łódź ż") == "Łódź ż".encode("cp1250")


def test_a_new_line_gets_the_usual_line_end_and_the_others_keep_theirs() -> None:
    assert apply_edit(b"a\r\nb\nc\r\nd\re\r\n", "", "new\r\na\r\nb\r\nd\r\nE\r\n") == b"new\r\na\r\nb\nd\rE\r\n"


@pytest.mark.parametrize("count", [30, 5000])
def test_edits_anywhere_leave_all_line_ends(count: int) -> None:
    chance = random.Random(count)
    lines = [f"{number};x" + chance.choice(["\n", "\r\n", "\r"]) for number in range(count)]
    body = "".join(lines).encode()
    assert apply_edit(body, "", as_a_browser_sends(body).replace("1;x", "1;y")) == body.replace(b"1;x", b"1;y")


def test_a_letter_that_the_encoding_lacks_is_named() -> None:
    with pytest.raises(BadRequest, match="line 2 has 'Ł', which cp1252"):
        apply_edit("ü\nx".encode("cp1252"), "", "ü\r\nŁ", named="cp1252")


@pytest.mark.parametrize("encoding", ["cp1252", "cp850"])
def test_a_new_letter_is_written_only_in_a_named_encoding(encoding: str) -> None:
    body = "Jäger x".encode(encoding)
    assert apply_edit(body, "", "Jäger ö", named=encoding) == "Jäger ö".encode(encoding)
    with pytest.raises(BadRequest, match="not text in its encoding, so it is edited as a file"):
        decode_body(body)


@pytest.mark.parametrize("body", [b"PK\x03\x04", b"a\0b\0", b"x" * (MAX_EDITED_BYTES + 1)], ids=["zip", "nul", "large"])
def test_a_body_that_a_form_cannot_carry_is_edited_as_a_file(body: bytes) -> None:
    with pytest.raises(BadRequest, match="edited as a file"):
        decode_body(body)
