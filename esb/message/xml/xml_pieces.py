"""Cuts an XML document in UTF-8 into its tags and the texts between them."""

import re
from typing import Final
lazy from xml.parsers import expat

JOINT: Final = b"\2"
"""Stands for `><` in a run of tags. XML does not allow this character."""
_PROLOG: Final = re.compile(rb'(?:<\?xml version="1\.0" encoding="[A-Za-z][\w-]*"\?>\n?)?')
_LETTERS: Final = b"\t\n\r" + bytes(range(0x20, 0x100)).translate(None, b"<>!?&\xef")
"""The bytes that need no closer look. U+FFFE and U+FFFF, which XML does not allow, begin with 0xEF."""
_OTHER_REFERENCE: Final = re.compile(rb"&(?!(?:amp|lt|gt|quot|#9|#10|#13);)")
_MARKUP_SIGN: Final = re.compile(rb"[!?](?<=<.)")
_ONE_BRACKET: Final = bytes.maketrans(b">", b"<")
_TEXT_AND_TAG: Final = re.compile(
    rb"""((?>[^<]++|<!--.*?-->|<!\[CDATA\[.*?]]>|<\?.*?\?>)*+)(?:<((?>[^>"']++|"[^"]*+"|'[^']*+')++)>)?""", re.DOTALL
)


class UnusualDocument(Exception):
    """The fast path cannot handle this XML document. A real parser takes over, which also reports all errors and
    notices.
    """


def split_document(document: bytes, *, joins_tags: bool = False) -> list[bytes]:
    """Splits an XML document into texts and tags in turn, with a text at both ends. Raises UnusualDocument.

    A tag is without its brackets. Comments and the like count as text. The texts and values are well-formed; the tags
    and their nesting may not be. With `joins_tags` a run of tags without a text may be one piece.
    """
    prolog = _PROLOG.match(document)
    assert prolog is not None
    root = document[prolog.end() :]
    if not _is_plain(root):
        return _split_any(document)
    if joins_tags:
        root = root.replace(b"><", JOINT)
    pieces = root.translate(_ONE_BRACKET).split(b"<")
    pieces[0] = prolog[0]
    return pieces


def _is_plain(root: bytes) -> bool:
    """Whether each bracket belongs to a tag, and all characters and references are allowed."""
    if not root.startswith(b"<") or not root.endswith((b">", b">\n")):
        return False
    signs = root.translate(None, _LETTERS)
    if _MARKUP_SIGN.search(signs) or (b"&" in signs and _OTHER_REFERENCE.search(root)):
        return False
    brackets = signs.translate(None, b"!?&")
    return brackets == b"<>" * (len(brackets) // 2)


def _split_any(document: bytes) -> list[bytes]:
    if b"<!DOCTYPE" in document or b"\0" in document:
        raise UnusualDocument
    try:
        expat.ParserCreate("utf-8", "}").Parse(document, True)
    except expat.ExpatError:
        raise UnusualDocument from None
    pieces: list[bytes] = []
    for text, tag in _TEXT_AND_TAG.findall(document):
        pieces.append(text)
        if not tag:
            break
        pieces.append(tag)
    return pieces
