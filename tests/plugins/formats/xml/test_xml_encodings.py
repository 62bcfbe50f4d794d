"""XML in the encodings that programs write: read right, or refused with the encoding to write."""

import pytest
from support.open_codecs import cut, xml_codec

from esb import DecodeError, Part

DECLARED = '<?xml version="1.0" encoding="{}"?>\n<a><b>{}</b></a>'


def test_letters_of_windows_in_a_document_called_latin_1_are_read() -> None:
    body = DECLARED.format("ISO-8859-1", "7 € – gross").encode("cp1252")
    codec = xml_codec()
    decoded = codec.decode(body)
    assert decoded.tree == {"a": {"b": "7 € – gross"}}
    (part,) = codec.parts(cut(body, 9), "a.b")
    assert isinstance(part, Part)
    assert part.tree == "7 € – gross"
    edited = codec.encode({"a": {"b": "8 €"}}, decoded.memory)
    assert edited == DECLARED.format("ISO-8859-1", "8 &#8364;").encode()


@pytest.mark.parametrize(
    ("body", "right"),
    [
        (DECLARED.format("utf-8", "Zoë").encode("utf-16"), "utf-16"),
        (DECLARED.format("utf-16", "Zoë").encode(), "utf-8"),
        (DECLARED.format("iso-8859-1", "Zoë").encode("utf-8-sig"), "utf-8"),
        ("<a><b>Zoë</b></a>".encode("utf-16-le"), "utf-16-le"),
        ("<a><b>Zoë</b></a>".encode("cp1252"), "windows-1252"),
    ],
)
def test_the_encoding_to_write_is_named_and_then_reads_the_document(body: bytes, right: str) -> None:
    for read in (xml_codec().decode, lambda body: list(xml_codec().parts([body], "a.b"))):
        with pytest.raises(DecodeError, match=f'[Ww]rite encoding = "{right}"') as caught:
            read(body)
        assert caught.value.code == "M213"
    assert xml_codec(encoding=right).decode(body).tree["a"]["b"] == "Zoë"
    assert [part.tree for part in xml_codec(encoding=right).parts([body], "a.b") if isinstance(part, Part)]


def test_ctrl_z_ends_a_document() -> None:
    for end in (b"\x1a", b"\r\n\x1a", b"\x1a" * 100, b"\x1a\r\n"):
        assert xml_codec().decode(b"<a><b>1</b></a>" + end).tree == {"a": {"b": "1"}}
        assert len(list(xml_codec().parts([b"<a><b>1</b></a>", end], "a.b"))) == 1


def test_a_changed_document_declares_an_encoding_that_nobody_would_expect() -> None:
    read = xml_codec(encoding="windows-1252")
    decoded = read.decode("<a><b>Zoë</b></a>".encode("cp1252"))
    written = xml_codec().encode({"a": {"b": "Noël"}}, decoded.memory)
    assert written == '<?xml version="1.0" encoding="windows-1252"?>\n<a><b>Noël</b></a>'.encode("cp1252")
