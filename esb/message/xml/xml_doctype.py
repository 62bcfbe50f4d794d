"""Removes the DOCTYPE of an XML document before a parser sees it.

Without a DOCTYPE a parser has nothing to fetch, and an undeclared entity is an error. With one, it drops the entity.
"""

import re
from typing import Final

from esb.errors import DecodeError

_SECTION: Final = rb"<\?.*?\?>|<!--.*?-->"
_PROLOG: Final = re.compile(rb"(?>\xef\xbb\xbf|[ \t\r\n]+|%b)*+" % _SECTION, re.DOTALL)
_QUOTED: Final = rb"""(?:"[^"]*+"|'[^']*+')"""
_DECLARATION: Final = rb"""<!(?:ELEMENT|ATTLIST|NOTATION)\s(?>[^<>"'%%]++|%b)*+>""" % _QUOTED
_PARAMETER_ENTITY: Final = rb"""<!ENTITY\s++%\s++[^\s<>"'%&]++\s++(?:"[^"%]*+"|'[^'%]*+')\s*+>"""
"""With a literal value it only extends an external DTD, which is never read. A reference to it stays refused."""
_DOCTYPE: Final = re.compile(
    rb"""<!DOCTYPE\s++[^\s<>\[\]"']++(?:\s++(?:SYSTEM|PUBLIC\s*+%b)\s*+%b)?\s*+(?:\[(?>\s++|%b|%b|%b)*+\]\s*+)?>"""
    % (_QUOTED, _QUOTED, _SECTION, _DECLARATION, _PARAMETER_ENTITY),
    re.DOTALL,
)
_TO_SPACES: Final = bytes(byte if byte in b"\r\n" else ord(" ") for byte in range(256))


def split_doctype(body: bytes) -> tuple[bytes, bytes]:
    """The DOCTYPE of XML in UTF-8, or b"", and the document with spaces in its place, so that lines stay the same.

    Raises DecodeError for a DOCTYPE that uses entities or declares some for texts, an invalid one, and a second one.
    """
    if b"<!DOCTYPE" not in body:
        return b"", body
    start = _skip_prolog(body, 0)
    match = _DOCTYPE.match(body, start)
    end = start if match is None else match.end()
    root = _skip_prolog(body, end)
    is_left = body.startswith(b"<!DOCTYPE", root)
    # Comments that stay are searched too: parsers differ on where a comment ends.
    has_entities = b"<!ENTITY" in body[:start] or b"<!ENTITY" in body[end : None if is_left else root]
    if has_entities or is_left:
        line = body.count(b"\n", 0, start) + 1
        fault = "declares entities" if has_entities else "is invalid, repeated or uses entities"
        raise DecodeError(f"the DOCTYPE {fault} (line {line})", code="M216", line=line, offset=start)
    doctype = body[start:end]
    return doctype, body[:start] + doctype.translate(_TO_SPACES) + body[end:]


def _skip_prolog(body: bytes, start: int) -> int:
    match = _PROLOG.match(body, start)
    return start if match is None else match.end()
