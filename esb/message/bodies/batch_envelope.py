"""The envelope of a batch: a JSON or XML document in which `...` stands for the bodies. Pure."""

import re
from typing import Final
lazy from xml.parsers import expat

import msgspec
from msgspec import Struct

from esb.errors import DecodeError
from esb.message.bodies.content_type import ContentType

_JSON_GAP: Final = re.compile(r'"(?:[^"\\]|\\.)*"|\[\s*(\.\.\.)\s*\]')
_XML_GAP: Final = re.compile(r">\s*(\.\.\.)\s*<")
_DECLARATION: Final = re.compile(r"\ufeff?\s*<\?xml\s[^>]*>")
_ENCODING: Final = re.compile(rb"""\s*<\?xml\s[^>]{0,200}?\bencoding\s*=\s*["']([\w.:-]{1,40})""")


class BatchEnvelope(Struct, frozen=True):
    """The JSON or XML document around the bodies of a batch: the bytes before them (`head`) and behind them
    (`foot`).
    """

    is_xml: bool
    head: bytes
    foot: bytes

    @staticmethod
    def parse(text: str) -> BatchEnvelope:
        """Splits an envelope at its `...`. Raises ValueError unless the text is valid JSON or XML with exactly one
        `...`.
        """
        text = text.strip()
        is_xml = text.startswith("<")
        gaps = [found.span(1) for found in (_XML_GAP if is_xml else _JSON_GAP).finditer(text) if found[1]]
        if len(gaps) != 1:
            raise ValueError(f"it has {len(gaps)} places for the bodies, and needs one")
        head = text[: gaps[0][0]].encode()
        foot = text[gaps[0][1] :].encode()
        declared = _ENCODING.match(head)
        try:
            if not is_xml:
                msgspec.json.decode(head + foot, type=msgspec.Raw)
            elif declared and declared[1].lower() != b"utf-8":
                raise ValueError("it is sent in UTF-8, and declares another encoding")
            else:
                _check_xml(head + foot)
        except msgspec.DecodeError as error:
            raise ValueError(f"it is not JSON: {error}") from None
        return BatchEnvelope(is_xml, head, foot)


def xml_element(body: bytes, media_type: str) -> bytes:
    """An XML document in UTF-8 and without its declaration, for use within another one. Raises ValueError."""
    try:
        body = ContentType.parse(media_type).to_utf_8(body)
        declared = _ENCODING.match(body)
        is_wide = body.startswith((b"\xff\xfe", b"\xfe\xff"))
        text = body.decode("utf-16" if is_wide else declared[1].decode() if declared else "utf-8-sig")
        found = _DECLARATION.match(text)
        element = text[found.end() if found else 0 :].strip().encode()
        _check_xml(element)
    except (DecodeError, LookupError) as error:
        raise ValueError(str(error)) from None
    return element


def _check_xml(document: bytes) -> None:
    """Raises ValueError unless a document is well-formed XML in UTF-8 without a DOCTYPE."""

    def refuse(*_: object) -> None:
        raise ValueError("it has a DOCTYPE")

    parser = expat.ParserCreate("utf-8")
    parser.StartDoctypeDeclHandler = refuse
    try:
        parser.Parse(document, True)
    except expat.ExpatError as error:
        raise ValueError(f"it is not XML: {error}") from None
