"""Help: the pages and pictures of the manual, and the search in it. Pages and pictures have the paths of their files,
so that the links between them hold."""

from __future__ import annotations

import asyncio
import posixpath
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from functools import cache, lru_cache
from itertools import count, pairwise
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Final

from aiohttp import web
from msgspec import Struct

from esb.admin.request_parsing import BadRequest, NotFound
from esb.config.tools.error_pages import MANUAL
from esb.features.page.visit import Visit

if TYPE_CHECKING:
    from markdown_it.token import Token

INDEX: Final = "README.md"
_COMMENT: Final = re.compile(r"\A<!--.*-->\n")
_ESCAPED_ANCHOR: Final = re.compile(r"&lt;a id=&quot;([\w.-]+)&quot;&gt;&lt;/a&gt;")
_MARKUP: Final = re.compile(r'\]\([^)\s]*\)|!?\[(?=[^\[\]]*\]\()|<a id="[^"]*"></a>|```\w*|`|\*\*|\| -{3,}|(?<!\S)\|')
_FENCE_OR_HEADING: Final = re.compile(r"^(`{3,}).*?^\1|^(#{1,6}) ([^\n]+)", re.MULTILINE | re.DOTALL)

HELP_PATH: Final = "/ui/help/"
MAX_HITS: Final = 30
MAX_WORDS: Final = 30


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


class Hit(Struct, frozen=True):
    """The best section of a page."""

    score: int
    address: str
    page: str
    section: str
    excerpt: str


async def show_search(visit: Visit) -> web.Response:
    """The pages with all words. An error code leads to its page, and no word to the first page."""
    text = visit.request.query.get("q", "").strip()
    if not text or text.upper() in list_error_codes():
        return visit.redirect(HELP_PATH + (f"reference/errors/{text.upper()}.md" if text else INDEX))
    words = text.lower().split()
    if len(words) > MAX_WORDS:
        raise BadRequest(f"a search in the manual has at most {MAX_WORDS} words")
    hits = await asyncio.to_thread(search_manual, words)
    return visit.render("help_search.html", text=text, hits=hits[:MAX_HITS], total=len(hits))


async def show_page(visit: Visit) -> web.Response:
    name, files = visit.request.match_info["path"] or INDEX, list_files()
    if name not in files:
        raise NotFound(f"the manual has no page {name!r:.60}")
    if name.endswith(".png"):
        return web.Response(body=await asyncio.to_thread(files[name].read_bytes), content_type="image/png")
    html, sections = await asyncio.to_thread(lambda: (render_page(name), read_sections(name)))
    above = [str(folder / INDEX) for folder in reversed(PurePosixPath(name).parents)]
    crumbs = [(read_sections(item)[0].title, HELP_PATH + item) for item in above if item in files and item != name]
    return visit.render("help.html", html=html, sections=sections, crumbs=crumbs, text="")


def search_manual(words: Sequence[str]) -> list[Hit]:
    """The pages with a section that has all these words, which are in lower case. The best comes first."""
    hits = []
    for name in (name for name in list_files() if name.endswith(".md")):
        sections = read_sections(name)
        page = sections[0].title
        score, best = max(((_score(page, item, words), item) for item in sections), key=lambda pair: pair[0])
        if score:
            weight = 1 if "/errors/" in name else 3 if name.startswith("tasks/") else 2
            address, section = f"{HELP_PATH}{name}#{best.anchor}", best.title if best.level > 1 else ""
            hits.append(Hit(score * weight, address, page, section, _excerpt(best.text, words[0])))
    return sorted(hits, key=lambda hit: -hit.score)


def _score(page: str, section: Section, words: Sequence[str]) -> int:
    """A word counts most in a title. 0 when one is missing."""
    page, title, text = page.lower(), section.title.lower(), section.text.lower()
    scores = [10 * (word in page) + 10 * (word in title) + min(text.count(word), 5) for word in words]
    return sum(scores) + 5 * (" ".join(words) in text) if all(scores) else 0


def _excerpt(text: str, word: str) -> str:
    start = text.rfind(" ", 0, max(text.lower().find(word) - 60, 0)) + 1
    return ("… " if start else "") + text[start : start + 400]
