"""Lays out a body for a person. Pure."""

import re

import msgspec

from esb.message.bodies.comparison import DocumentFormat, decode_text, format_json, read_document
from esb.message.trees.tree_rules import TreeRules
from esb.message.xml.xml_content import indent_xml


def indent_document(body: bytes, format: DocumentFormat) -> str | None:
    """JSON or XML with a line for each value; None for any other format. The body must be readable in its format."""
    if TreeRules.of(format.name).xml:
        return indent_xml(decode_text(body, format))
    if not format.is_json:
        return None
    try:
        return msgspec.json.format(decode_text(body, format), indent=2)
    except ValueError:
        return None  # JSON Lines


def readable_document(body: bytes, format: DocumentFormat) -> str:
    """Any body as lines of text. A binary format is shown by its fields."""
    if (text := indent_document(body, format)) is not None:
        return text
    text = decode_text(body, format)
    if format.decode is not None and re.search(r"[\0-\x08]", text):
        return format_json(read_document(body, format), indent=2)
    return re.sub(r"\r\n?", "\n", text).removesuffix("\n")


def cut_bytes(data: bytes, most: int) -> bytes:
    """Returns at most `most` bytes from the beginning of the data, without cutting a UTF-8 character in two."""
    end = most
    while end < len(data) and end > most - 3 and data[end] & 0xC0 == 0x80:
        end -= 1
    return data[:end]
