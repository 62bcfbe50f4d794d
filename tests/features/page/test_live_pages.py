"""The stream of events of a live page."""

import asyncio
import json
from collections.abc import Mapping
from datetime import UTC
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer

from esb.admin.access.rights import FIND_PRINCIPAL, Principal
from esb.admin.api.http_api import Site
from esb.admin.endpoints import Endpoint
from esb.admin.monitoring.status import read_status
from esb.features.page import live
from esb.features.page.page_part import Page
from esb.features.page.page_request import PageRequest


class Room:
    """A live page before a scripted bus. `calls` has each request that reached the bus."""

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.response: tuple[int, Any] = (200, {"waiting": 1})
        self.may_answer = asyncio.Event()
        self.may_answer.set()
        self.people = {name: Principal(name=name, role="viewer") for name in "abcde"}
        self.pages = live.LivePages(Site(name="plant", call=self._call, now=lambda: 0.0, zone=lambda: UTC))
        self.app = web.Application()
        self.app.router.add_get("/", self._serve)
        self.app.on_shutdown.append(self.pages.close)

    async def _call(self, caller: Principal, endpoint: Endpoint, fields: Mapping[str, Any]) -> tuple[int, Any]:
        await self.may_answer.wait()
        self.calls.append(endpoint.path)
        return self.response

    async def _view(self, page_request: PageRequest) -> web.Response:
        status = await page_request.get(read_status)
        return web.Response(text=f"{page_request.principal.name} sees\n{status['waiting']}")

    async def _serve(self, request: web.Request) -> web.StreamResponse:
        request[FIND_PRINCIPAL] = lambda: self.people.get(request.query["as"])
        return await self.pages.stream(Page("GET", "/", self._view, is_live=True), request)


async def next_event(response: Any, *, after: str = "") -> tuple[str, str]:
    """The next event that has another name than `after`."""
    while True:
        block = (await response.content.readuntil(b"\n\n")).decode()
        assert block, "the stream has ended"
        fields = dict(line.split(": ", 1) for line in block.strip().split("\n"))
        if fields.get("event", after) != after:
            return fields["event"], json.loads(fields["data"])


@pytest.fixture(autouse=True)
def short_rounds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live, "MAX_ROUND_S", 0.02)


async def test_a_stream_reports_changes_missing_figures_and_the_end_of_the_session() -> None:
    room = Room()
    async with TestClient(TestServer(room.app)) as client, client.get("/?as=a") as stream:
        assert await next_event(stream) == ("page", "a sees\n1")
        assert await next_event(stream) == ("same", "")
        room.response = (503, {"title": "no worker responds"})
        assert await next_event(stream, after="same") == ("stale", "no worker responds")
        room.response = (200, {"waiting": 2})
        assert await next_event(stream, after="stale") == ("page", "a sees\n2")
        del room.people["a"]
        assert await next_event(stream, after="same") == ("ended", "You are signed out.")
        assert await stream.read() == b""


async def test_five_browsers_ask_the_bus_once_and_each_gets_its_own_page(monkeypatch: pytest.MonkeyPatch) -> None:
    room = Room()
    monkeypatch.setattr(live.Round, "ends", property(lambda self: float("inf") if self.responses else 0.0))
    room.may_answer.clear()
    async with TestClient(TestServer(room.app)) as client:
        streams = {name: await client.get(f"/?as={name}") for name in room.people}
        room.may_answer.set()
        for name, stream in streams.items():
            assert await next_event(stream) == ("page", f"{name} sees\n1")
    assert room.calls == ["/status"]


def test_a_page_that_is_costly_to_render_is_updated_less_often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.undo()
    assert [live.Round(0.0, cost).ends - cost for cost in (0.0, 0.125, 1.0)] == [2.0, 6.25, 10.0]
