"""Answers the repeat of a form with the first response, so that a double click or a lost reply does nothing twice."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final
from weakref import WeakValueDictionary

from aiohttp import web
from msgspec import Struct
from msgspec.structs import replace

from esb.features.page.page_request import ActionNotice, PageRequest
from esb.features.page.posted_form import ONCE_FIELD, PostedForm
from esb.message.caches import SizedCache

MAX_RESPONSES: Final = 1000
MAX_RESPONSE_BYTES: Final = 16_000_000
REPEATED: Final = "This form was sent twice, and has acted once."


class FirstResponse(Struct, frozen=True):
    """The response to a form that was carried out: the next page with its notice, or the JSON for a script."""

    address: str = ""
    notice: ActionNotice | None = None
    json: str = ""


class Repeats:
    """The recent responses at one admin address, by the actor and the digest of the form."""

    def __init__(self) -> None:
        self._responses = SizedCache[tuple[str, bytes], FirstResponse](
            max_entries=MAX_RESPONSES, max_bytes=MAX_RESPONSE_BYTES
        )
        self._locks = WeakValueDictionary[tuple[str, bytes], asyncio.Lock]()

    async def run_once(
        self, page_request: PageRequest, form: PostedForm, respond: Callable[[], Awaitable[web.Response]]
    ) -> web.Response:
        """Responds to a form, unless an equal one was carried out. A repeat waits for the end of the first request."""
        if not form.first(ONCE_FIELD):
            return await respond()
        key = (page_request.principal.actor, form.digest())
        async with self._locks.setdefault(key, asyncio.Lock()):
            first = self._responses.get(key)
            if first is not None:
                return _repeat(page_request, first)
            response = await respond()
            done = _describe_done(response, page_request.sent_notice)
            if done is not None and page_request.has_acted:  # a refused form may be tried again
                self._responses.put(key, done)
            return response


def _describe_done(response: web.Response, notice: ActionNotice | None) -> FirstResponse | None:
    """Describes the response to an action. Returns None for a page or a file: each view is checked and recorded."""
    if response.status == 303:
        return FirstResponse(address=response.headers["Location"], notice=notice)
    if response.status == 200 and response.content_type == "application/json":
        return FirstResponse(json=response.text or "")
    return None


def _repeat(page_request: PageRequest, first: FirstResponse) -> web.Response:
    if first.json:
        return web.json_response(text=first.json)
    notice = first.notice and replace(first.notice, text=f"{first.notice.text} {REPEATED}")
    return page_request.redirect(first.address, notice)
