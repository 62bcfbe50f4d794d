"""Applies the options `cdata` and `empty` to the text of a written document, whether it is new or edited."""

import html
import re
from collections.abc import Iterator, Sequence
from typing import Final

from esb import EncodeError

_PIECE: Final = re.compile(
    r"""<!--.*?-->|<!\[CDATA\[.*?\]\]>|<\?.*?\?>|<(?P<name>[^\s/>!]*+)(?>[^<>"']++|"[^"]*+"|'[^']*+')*+>?|[^<]++""",
    re.DOTALL,
)
"""Matches one tag, text, comment or other section. Only a start tag has a `name`."""
_TEXT_RUN: Final = re.compile(r"&#\w+;|(?P<text>(?>[^&]++|&\w+;)++)")


def respell_markup(document: str, cdata: Sequence[str], *, has_long_form: bool) -> Iterator[str]:
    """Yields the pieces of the document, with CDATA sections at the paths of `cdata`.

    With `has_long_form` an empty element gets an end tag. Raises EncodeError when an element of `cdata` contains
    elements.
    """
    paths = [[key.rpartition(":")[2] for key in path.split(".")] for path in cdata]
    open_names: list[str] = []
    is_cdata = False
    for match in _PIECE.finditer(document):
        piece = match[0]
        name = match["name"]
        if name and is_cdata:
            message = f'"{open_names[-1]}" has elements, but cdata needs a string. Convert them with toXml()'
            raise EncodeError(message, code="M227", place=f"body.{'.'.join(open_names)}")
        if name and piece.endswith("/>"):
            piece = f"{piece[:-2]}></{name}>" if has_long_form else piece
        elif name:
            open_names.append(name.rpartition(":")[2])
            is_cdata = any(path[-len(open_names) :] == open_names[-len(path) :] for path in paths)
        elif piece.startswith("</"):
            open_names.pop()
            is_cdata = False
        elif is_cdata and not piece.startswith("<"):
            piece = _TEXT_RUN.sub(_as_section, piece)
        yield piece


def divide_sections(document: str, encoding: str) -> str:
    """Moves the characters that the encoding lacks out of their CDATA sections.

    They become character references, which a reader would take literally within a section.
    """
    lacking = {ord(char): f"]]>{char}<![CDATA[" for char in set(document) if not char.encode(encoding, "ignore")}
    pieces = (match[0] for match in _PIECE.finditer(document))
    return "".join(piece.translate(lacking) if piece.startswith("<![CDATA[") else piece for piece in pieces)


def _as_section(run: re.Match[str]) -> str:
    """Writes a run of escaped text as a CDATA section.

    A character reference stays outside: CDATA cannot hold a carriage return.
    """
    if run["text"] is None:
        return run[0]
    return "<![CDATA[" + html.unescape(run["text"]).replace("]]>", "]]]]><![CDATA[>") + "]]>"
