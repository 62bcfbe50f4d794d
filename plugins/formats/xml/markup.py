"""Applies the options `cdata` and `empty` to the text of a written document, whether it is new or edited."""

from __future__ import annotations

import html
import re
from collections.abc import Iterator, Sequence
from typing import Final

from esb import EncodeError

_PIECE: Final = re.compile(
    r"""<!--.*?-->|<!\[CDATA\[.*?\]\]>|<\?.*?\?>|<(?P<name>[^\s/>!]*+)(?>[^<>"']++|"[^"]*+"|'[^']*+')*+>?|[^<]++""",
    re.DOTALL,
)
"""Only a start tag has a `name`."""
_TEXT_RUN: Final = re.compile(r"&#\w+;|(?P<text>(?>[^&]++|&\w+;)++)")


def respell_markup(document: str, cdata: Sequence[str], *, has_long_form: bool) -> Iterator[str]:
    """Yields the pieces of the document. Raises EncodeError when an element of `cdata` contains elements."""
    paths = [[key.rpartition(":")[2] for key in path.split(".")] for path in cdata]
    names: list[str] = []
    is_cdata = False
    for found in _PIECE.finditer(document):
        piece = found[0]
        name = found["name"]
        if name and is_cdata:
            message = f'"{names[-1]}" has elements, but cdata needs a string; convert them with toXml()'
            raise EncodeError(message, code="M227", place=f"body.{'.'.join(names)}")
        if name and piece.endswith("/>"):
            piece = f"{piece[:-2]}></{name}>" if has_long_form else piece
        elif name:
            names.append(name.rpartition(":")[2])
            is_cdata = any(path[-len(names) :] == names[-len(path) :] for path in paths)
        elif piece.startswith("</"):
            names.pop()
            is_cdata = False
        elif is_cdata and not piece.startswith("<"):
            piece = _TEXT_RUN.sub(_as_section, piece)
        yield piece


def divide_sections(document: str, encoding: str) -> str:
    """Takes the letters that the encoding lacks out of CDATA sections, where a character reference would be a text."""
    lacking = {ord(char): f"]]>{char}<![CDATA[" for char in set(document) if not char.encode(encoding, "ignore")}
    pieces = (found[0] for found in _PIECE.finditer(document))
    return "".join(piece.translate(lacking) if piece.startswith("<![CDATA[") else piece for piece in pieces)


def _as_section(run: re.Match[str]) -> str:
    """A character reference stays outside: CDATA cannot hold a carriage return."""
    if run["text"] is None:
        return run[0]
    return "<![CDATA[" + html.unescape(run["text"]).replace("]]>", "]]]]><![CDATA[>") + "]]>"
