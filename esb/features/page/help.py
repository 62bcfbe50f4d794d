"""Help: the pages and pictures of the manual, and the search in it."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import PurePosixPath
from typing import Final

from aiohttp import web
from msgspec import Struct

from esb.admin.request_parsing import BadRequest, NotFound
from esb.features.page.manual import INDEX, Section, list_error_codes, list_files, read_sections, render_page
from esb.features.page.visit import Visit

HELP_PATH: Final = "/ui/help/"
MAX_HITS: Final = 30
MAX_WORDS: Final = 30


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
