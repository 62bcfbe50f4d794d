"""The manual as HTML. Pages and pictures have the paths of their files, so that the links between them hold."""

from __future__ import annotations

import posixpath
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from functools import cache, lru_cache
from itertools import count, pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from esb.config.tools.error_pages import MANUAL

if TYPE_CHECKING:
    from markdown_it.token import Token

INDEX: Final = "README.md"
_COMMENT: Final = re.compile(r"\A<!--.*-->\n")
_ESCAPED_ANCHOR: Final = re.compile(r"&lt;a id=&quot;([\w.-]+)&quot;&gt;&lt;/a&gt;")
_MARKUP: Final = re.compile(r'\]\([^)\s]*\)|!?\[(?=[^\[\]]*\]\()|<a id="[^"]*"></a>|```\w*|`|\*\*|\| -{3,}|(?<!\S)\|')
_FENCE_OR_HEADING: Final = re.compile(r"^(`{3,}).*?^\1|^(#{1,6}) ([^\n]+)", re.MULTILINE | re.DOTALL)


class Section(Struct, frozen=True):
    """A heading, and the text up to the next one, without markup."""

    level: int
    title: str
    anchor: str
    text: str


@cache
def list_files() -> Mapping[str, Path]:
    """The pages and pictures by their paths in the manual. No other file is served."""
    files = sorted(path for path in MANUAL.rglob("*") if path.suffix in (".md", ".png"))
    return {path.relative_to(MANUAL).as_posix(): path for path in files}


@cache
def list_error_codes() -> frozenset[str]:
    """The codes that have a page."""
    return frozenset(path.stem for path in (MANUAL / "reference" / "errors").glob("*.md"))


@cache
def read_sections(name: str) -> Sequence[Section]:
    """The sections of a page. The first has its title."""
    text, seen = list_files()[name].read_text("utf-8"), Counter[str]()
    headings = [found for found in _FENCE_OR_HEADING.finditer(text) if found[2]]
    ends = [*(found.start() for found in headings[1:]), len(text)]
    return [
        Section(len(found[2]), _plain(found[3]), _next_anchor(found[3], seen), _plain(text[found.end() : end]))
        for found, end in zip(headings, ends, strict=True)
    ]


def _plain(markdown: str) -> str:
    return " ".join(_MARKUP.sub("", markdown).split())


def _next_anchor(heading: str, seen: Counter[str]) -> str:
    anchor = re.sub(r"[^\w -]", "", _plain(heading).lower()).replace(" ", "-")
    seen[anchor] += 1
    return anchor if seen[anchor] == 1 else f"{anchor}-{seen[anchor] - 1}"


@lru_cache(16)
def render_page(name: str) -> str:
    """A page as HTML. HTML in its source stays text, except for anchors."""
    from markdown_it import MarkdownIt

    parser = MarkdownIt("commonmark", {"html": False}).enable("table")
    tokens = parser.parse(_COMMENT.sub("", list_files()[name].read_text("utf-8")))
    seen, numbers = Counter[str](), count(1)
    for token, following in pairwise(tokens):
        token.attrs.pop("style", None)  # the Content-Security-Policy allows none
        if token.type == "heading_open":
            token.attrs["id"] = _next_anchor(following.content, seen)
        _drop_outer_links(token.children or (), posixpath.dirname(name))
    html = _ESCAPED_ANCHOR.sub(r'<a id="\1"></a>', parser.renderer.render(tokens, parser.options, {}))
    frame = '<div class="table" role="region" aria-label="Table {}" tabindex="0"><table>'
    html = re.sub("<table>", lambda _: frame.format(next(numbers)), html).replace("</table>", "</table></div>")
    return html.replace("<pre>", '<pre class="code" tabindex="0">').replace("<th></th>", "<td></td>")


def _drop_outer_links(tokens: Sequence[Token], folder: str) -> None:
    """A link to a file of the source that is not installed becomes text."""
    for token in tokens:
        path = str(token.attrs.get("href", "")).partition("#")[0]
        if path and ":" not in path and posixpath.normpath(posixpath.join(folder, path)) not in list_files():
            token.attrs = {"title": f"In the source of esb: {posixpath.normpath(posixpath.join('docs', folder, path))}"}
