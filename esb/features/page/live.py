"""Keeps open pages up to date by server-sent events.

Time is divided into rounds. In a round each endpoint is asked once for all browsers, and each page is rendered once for
each person. A costly round lasts longer, which limits the processor time that browsers take from the bus."""

import asyncio
import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from aiohttp import web
from msgspec import Struct
from msgspec.structs import replace

from esb.admin.access.rights import Principal, authorize, principal_of
from esb.admin.api.http_api import Site
from esb.admin.endpoints import Endpoint
from esb.clock import wait_for_event
from esb.errors import EsbError
from esb.features.page.completion import show_complete
from esb.features.page.page_part import Page, list_menu_entries
from esb.features.page.page_request import PageRequest, Refused

MIN_ROUND_S: Final = 2.0
MAX_ROUND_S: Final = 10.0
ROUND_PER_COST: Final = 50
"""The length of a round, as a multiple of the time of its work."""
MAX_STREAMS: Final = 200


class LiveEvent(Struct, frozen=True):
    """A server-sent event for an open page. The event `page` has the HTML, `same` says that it has not changed, and
    `stale` and `ended` have the reason.
    """

    name: str
    text: str = ""

    def encode(self) -> bytes:
        return f"event: {self.name}\ndata: {json.dumps(self.text, ensure_ascii=False)}\n\n".encode()


class Round(Struct):
    """One period in which all live pages share their data: the responses and pages that were cached since `began`, and
    the seconds that this took.
    """

    began: float
    cost: float = 0.0
    responses: dict[str, tuple[int, Any]] = {}
    events: dict[tuple[str, Principal], LiveEvent] = {}

    @property
    def ends(self) -> float:
        """The time at which the cached data expires. A costly round lasts longer."""
        return self.began + min(max(MIN_ROUND_S, self.cost * ROUND_PER_COST), MAX_ROUND_S) + self.cost


class LivePages:
    """Streams the updates of live pages to all browsers at one admin address."""

    def __init__(self, site: Site) -> None:
        self._call = site.call
        self._site = replace(site, call=self._call_once)
        self._round = Round(began=float("-inf"))
        self._working = asyncio.Lock()
        self._closing = asyncio.Event()
        self._streams = 0

    async def close(self, app: web.Application) -> None:
        """Ends all streams."""
        self._closing.set()

    async def stream(self, page: Page, request: web.Request) -> web.StreamResponse:
        """Sends an event in each round, until the browser leaves or its session ends."""
        if self._streams >= MAX_STREAMS:
            raise web.HTTPServiceUnavailable
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream", "X-Accel-Buffering": "no"})
        self._streams += 1
        try:
            with suppress(ConnectionError):
                await response.prepare(request)
                await self._send_events(page, request, response)
        finally:
            self._streams -= 1
        return response

    async def _send_events(self, page: Page, request: web.Request, response: web.StreamResponse) -> None:
        # The page in the browser is newer than the present round, so that the first event is of the next one.
        last = LiveEvent("same")
        current = self._round
        await response.write(b": open\n\n")
        while last.name != "ended" and await self._outlast(current) and request.transport is not None:
            current, event = await self._next_event(page, request)
            await response.write((LiveEvent("same") if event == last and event.name == "page" else event).encode())
            last = event

    async def _outlast(self, current: Round) -> bool:
        """Waits for the end of a round; False when the server closes."""
        while not self._closing.is_set():
            left = current.ends - asyncio.get_running_loop().time()
            if left <= 0:
                break
            await wait_for_event(self._closing, left)
        return not self._closing.is_set()

    async def _next_event(self, page: Page, request: web.Request) -> tuple[Round, LiveEvent]:
        """Returns the current round, and its event for this page and person. The page is rendered once in a round."""
        async with self._working:
            time = asyncio.get_running_loop().time
            began = time()
            if began >= self._round.ends:
                self._round = Round(began)
            current = self._round
            try:
                key = (request.path_qs, principal_of(request))
            except web.HTTPUnauthorized:
                return current, LiveEvent("ended", "You are signed out.")
            if key not in current.events:
                current.events[key] = await self._render(page, request)
                current.cost += time() - began
            return current, current.events[key]

    async def _render(self, page: Page, request: web.Request) -> LiveEvent:
        try:
            response = await show_complete(
                page.view, PageRequest(self._site, request, list_menu_entries(), {}, is_live=True)
            )
            return LiveEvent("page", response.text or "")
        except (Refused, EsbError) as error:
            return LiveEvent("stale", str(error).encode("utf-8", "backslashreplace").decode())

    async def _call_once(self, caller: Principal, endpoint: Endpoint, fields: Mapping[str, Any]) -> tuple[int, Any]:
        """Calls an endpoint, or returns its cached response of this round. All pages of a round get the same values,
        and must not change them.
        """
        allowed = authorize(caller, endpoint, fields)
        responses = self._round.responses
        is_audited = endpoint.payloads != "never" and "withhold" not in allowed
        key = repr((endpoint.path, sorted(allowed.items()), caller if is_audited else caller.sees_payloads))
        if key not in responses:
            responses[key] = await self._call(caller, endpoint, fields)
        return responses[key]
