"""Adds to a rendered page what all pages have: counts in the menu, links for error codes, names of messages, and
the reason that was typed into a refused form.

The patterns match only markup of the templates, because the texts of users are escaped."""

import asyncio
import re
from collections.abc import Mapping
from contextlib import suppress
from html import escape, unescape
from typing import Final
from urllib.parse import unquote

from aiohttp import web

from esb.admin.messages.message_names import list_names
from esb.admin.messages.message_words import batch_ids
from esb.admin.monitoring.status import read_summary
from esb.admin.request_types import NamesRequest
from esb.features.page.formats import format_number
from esb.features.page.help import list_error_codes
from esb.features.page.page_part import View, list_menu_entries
from esb.features.page.page_request import PageRequest, Refused
from esb.features.page.posted_form import TypedReason

_ANY_CODE: Final = re.compile(r"[A-Z][0-9]{3}\b")
_PIECES: Final = re.compile(
    r"""<(?P<closed>a|button|h1|head|label|select|summary|svg|textarea)\b.*?</(?P=closed)>
    | <(?P<verbatim>\w+)\b[^>]*\ data-verbatim[ >].*?</(?P=verbatim)>
    | <(?:td|th|dd|ins|del)\b[^>]*>[A-Z][0-9]{3}(?=<)
    | <[^>]*>
    | (?<=[\s>(\[])(?P<code>[A-Z][0-9]{3})(?=[\s<)\]:]|[.,;][\s<])""",
    re.DOTALL | re.VERBOSE,
)

COUNTS_TIMEOUT_S = 2.0
_UNNAMED: Final = re.compile(r'<span class="mono" data-message="([0-9a-f-]{36})">[^<]*</span>')
_FORM: Final = re.compile(r'<form\b[^>]* method="post" action="(?P<address>[^"]*)".*?</form>', re.DOTALL)
_EMPTY_REASON: Final = re.compile(r'<input name="reason"(?: type="text" value=""|(?![^>]* value=))')
_UNCOUNTED: Final = re.compile(r'data-count="(\w+)"></span>')


def link_error_codes(html: str) -> str:
    """Turns each error code in a page into a link to its page in the manual.

    A plant or an article can have the name of a code. So these stay text: a word in quotes, the whole of a cell, and
    all in an element with `data-verbatim`, which must not contain an element of its own kind.
    """
    known = list_error_codes()

    def link(piece: re.Match[str]) -> str:
        code = piece["code"]
        return f'<a href="/ui/help/reference/errors/{code}.md">{code}</a>' if code in known else piece[0]

    return html if known.isdisjoint(_ANY_CODE.findall(html)) else _PIECES.sub(link, html)


async def show_complete(view: View, page_request: PageRequest) -> web.Response:
    """Runs a view. If the response is HTML, adds the counts of the menu, the links of error codes and the names of
    messages.
    """
    response = await view(page_request)
    html = response.text if response.content_type == "text/html" else None
    if html:
        counts, of_features = await asyncio.gather(_read_counts(page_request), _read_counts_of_features(page_request))
        html = _fill_counts(html, counts | of_features)
        if page_request.refused_reason:
            html = _fill_reason(html, page_request.refused_reason)
        response.text = await _name_messages(page_request, link_error_codes(html))
    return response


async def _read_counts(page_request: PageRequest) -> dict[str, int]:
    """Reads the counts for the menu. Returns none if the bus refuses or a node is silent, because the manual must still
    open.
    """
    try:
        summary = await asyncio.wait_for(page_request.get(read_summary), COUNTS_TIMEOUT_S)
    except Refused, TimeoutError:
        return {}
    return {**{kind: len(names) for kind, names in summary["named"].items()}, "held": sum(summary["held"].values())}


async def _read_counts_of_features(page_request: PageRequest) -> dict[str, int]:
    counts: dict[str, int] = {}
    for entry in list_menu_entries():
        if entry.count and entry.count.read:
            with suppress(Refused, TimeoutError):
                counts[entry.count.name] = await asyncio.wait_for(entry.count.read(page_request), COUNTS_TIMEOUT_S)
    return counts


def _fill_counts(html: str, counts: Mapping[str, int]) -> str:
    shown = {kind: format_number(count) for kind, count in counts.items() if count}
    return _UNCOUNTED.sub(lambda found: f'data-count="{found[1]}">{shown.get(found[1], "")}</span>', html)


def _fill_reason(html: str, typed: TypedReason) -> str:
    """Puts a reason back into the form that it was posted from, so that no view has to."""
    filled = f'<input name="reason" type="text" value="{escape(typed.text)}"'

    def fill(form: re.Match[str]) -> str:
        is_same = unquote(unescape(form["address"])) == unquote(typed.address)
        return _EMPTY_REASON.sub(lambda _: filled, form[0]) if is_same else form[0]

    return _FORM.sub(fill, html)


async def _name_messages(page_request: PageRequest, html: str) -> str:
    """Replaces the message ids in a page with the names of their messages.

    A message keeps the end of its id when it has no name, or when the person may not ask for it.
    """
    names: dict[str, str] = {}
    with suppress(Refused):
        for ids in batch_ids(_UNNAMED.findall(html)):
            names |= (await page_request.get(list_names, NamesRequest(ids=ids)))["names"]
    return _UNNAMED.sub(lambda found: escape(names.get(found[1], "")) or found[0], html) if names else html
