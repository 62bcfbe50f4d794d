"""Help: the pages and pictures of the manual, and the search in it. Pages and pictures have the paths of their files,
so that the links between them hold."""

import asyncio
import posixpath
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from functools import cache, lru_cache
from itertools import count, pairwise
from pathlib import Path, PurePosixPath
from typing import Final

from aiohttp import web
lazy from markdown_it import MarkdownIt
lazy from markdown_it.token import Token

from esb.admin.request_parsing import BadRequest, NotFound
from esb.config.tools.error_pages import MANUAL
from esb.features.page.page_request import PageRequest
from esb.manual.index import build_index
from esb.manual.search import RANKING, search_manual
from esb.manual.sections import CONDITION, INDEX, ManualSection, next_anchor, split_sections

_COMMENT: Final = re.compile(r"\A<!--.*-->\n")
_ESCAPED_ANCHOR: Final = re.compile(r"&lt;a id=&quot;([\w.-]+)&quot;&gt;&lt;/a&gt;")

HELP_PATH: Final = "/ui/help/"


@cache
def list_files() -> Mapping[str, Path]:
    """Returns the pages and pictures of the manual, by their paths in it. No other file is served."""
    files = sorted(path for path in MANUAL.rglob("*") if path.suffix in (".md", ".png"))
    return {path.relative_to(MANUAL).as_posix(): path for path in files}


@cache
def list_error_codes() -> frozenset[str]:
    """Returns the error codes that have a page in the manual."""
    return frozenset(path.stem for path in (MANUAL / "reference" / "errors").glob("*.md"))


@cache
def read_sections(name: str) -> Sequence[ManualSection]:
    """The sections of a page. The first has its title."""
    return split_sections(list_files()[name].read_text("utf-8"))


@lru_cache(16)
def render_page(name: str) -> str:
    """Renders a page of the manual from Markdown to HTML. HTML in its source stays text, except for anchors."""
    parser = MarkdownIt("commonmark", {"html": False}).enable("table")
    tokens = parser.parse(_COMMENT.sub("", CONDITION.sub("", list_files()[name].read_text("utf-8"))))
    seen = Counter[str]()
    numbers = count(1)
    for token, following in pairwise(tokens):
        token.attrs.pop("style", None)  # the Content-Security-Policy allows none
        if token.type == "heading_open":
            token.attrs["id"] = next_anchor(following.content, seen)
        _drop_outer_links(token.children or (), posixpath.dirname(name))
    html = _ESCAPED_ANCHOR.sub(r'<a id="\1"></a>', parser.renderer.render(tokens, parser.options, {}))
    frame = '<div class="table" role="region" aria-label="Table {}" tabindex="0"><table>'
    html = re.sub("<table>", lambda _: frame.format(next(numbers)), html).replace("</table>", "</table></div>")
    return html.replace("<pre>", '<pre class="code" tabindex="0">').replace("<th></th>", "<td></td>")


def _drop_outer_links(tokens: Sequence[Token], folder: str) -> None:
    """Turns each link to a file outside the installed manual into plain text."""
    for token in tokens:
        path = str(token.attrs.get("href", "")).partition("#")[0]
        if path and ":" not in path and posixpath.normpath(posixpath.join(folder, path)) not in list_files():
            token.attrs = {"title": f"In the source of esb: {posixpath.normpath(posixpath.join('docs', folder, path))}"}


async def show_search(page_request: PageRequest) -> web.Response:
    """Searches the manual, and shows the best pages. An error code leads to its page, and an empty search to the first
    page.
    """
    text = page_request.request.query.get("q", "").strip()
    if not text or text.upper() in list_error_codes():
        return page_request.redirect(HELP_PATH + (f"reference/errors/{text.upper()}.md" if text else INDEX))
    if len(text.split()) > RANKING.max_words:
        raise BadRequest(f"a search in the manual has at most {RANKING.max_words} words")
    hits = await asyncio.to_thread(lambda: search_manual(build_index(MANUAL), text))
    return page_request.render("help_search.html", text=text, hits=hits)


async def show_page(page_request: PageRequest) -> web.Response:
    """Shows a page or a picture of the manual. Raises NotFound."""
    name = page_request.request.match_info["path"] or INDEX
    files = list_files()
    if name not in files:
        raise NotFound(f"the manual has no page {name!r:.60}")
    if name.endswith(".png"):
        return web.Response(body=await asyncio.to_thread(files[name].read_bytes), content_type="image/png")
    html, sections = await asyncio.to_thread(lambda: (render_page(name), read_sections(name)))
    above = [str(folder / INDEX) for folder in reversed(PurePosixPath(name).parents)]
    crumbs = [(read_sections(item)[0].title, HELP_PATH + item) for item in above if item in files and item != name]
    return page_request.render("help.html", html=html, sections=sections, crumbs=crumbs, text="")
