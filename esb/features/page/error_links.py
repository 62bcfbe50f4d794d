"""Turns the error codes in the text of a page into links to the manual."""

from __future__ import annotations

import re
from typing import Final

from esb.features.page.manual import list_error_codes

_ANY_CODE: Final = re.compile(r"[A-Z][0-9]{3}\b")
_PIECES: Final = re.compile(
    r"""<(?P<closed>a|button|h1|head|label|select|summary|svg|textarea)\b.*?</(?P=closed)>
    | <(?P<verbatim>\w+)\b[^>]*\ data-verbatim[ >].*?</(?P=verbatim)>
    | <(?:td|th|dd|ins|del)\b[^>]*>[A-Z][0-9]{3}(?=<)
    | <[^>]*>
    | (?<=[\s>(\[])(?P<code>[A-Z][0-9]{3})(?=[\s<)\]:]|[.,;][\s<])""",
    re.DOTALL | re.VERBOSE,
)


def link_error_codes(html: str) -> str:
    """A plant or an article can have the name of a code. So these stay text: a word in quotes, the whole of a cell, and
    all in an element with `data-verbatim`, which must not contain an element of its own kind."""
    known = list_error_codes()

    def link(piece: re.Match[str]) -> str:
        code = piece["code"]
        return f'<a href="/ui/help/reference/errors/{code}.md">{code}</a>' if code in known else piece[0]

    return html if known.isdisjoint(_ANY_CODE.findall(html)) else _PIECES.sub(link, html)
