"""A CRM whose responses a test chooses, and a route that looks customers up there."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from aiohttp import web
from aiohttp.test_utils import RawTestServer

from esb.config.loader import load
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, write_config

CONFIG = """esb = 2
defaults = { owner = "tests@example.org", strict = STRICT }
[target.either]
any_of = ["crm", "spare"]
[target.spare]
http = "GET http://127.0.0.1:PORT/spare/{body}"
[target.erp]
memory = "erp"
[route.passing]
from = { route = true, reply = "from:crm" }
do = [{ read = "json" }]
to = ["crm"]
[route.r]
from = { memory = "in" }
do = [{ read = "json" }, { STEP, with = "{body.id}", into = "body.x" }, { write = "json" }]
to = ["erp"]
[target.crm]
http = "GET http://127.0.0.1:PORT/customers/{body}"
"""
DROP = 'enrich = "crm", miss = { drop = "unknown" }'
PAGE = "<html><body>Unknown customer</body></html>"
DATA = '{"rows": [7]}'


class Crm:
    """A server with one response for all requests, and a bus that asks it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.port: int | None = None
        self.response = (200, DATA)
        self.requests = 0

    async def respond(self, request: web.BaseRequest) -> web.Response:
        self.requests += 1
        status, text = self.response
        return web.Response(status=status, text=text, content_type="text/html" if text == PAGE else "application/json")

    @asynccontextmanager
    async def running(self, step: str, more: str = "", *, strict: bool) -> AsyncIterator[Harness]:
        text = CONFIG.replace("STEP", step).replace("STRICT", json.dumps(strict)).replace("PORT", str(self.port))
        registry = load_plugins()
        config = load(write_config(self.folder, text + more, {}), registry)
        async with open_config_harness(config, registry, self.folder, real=["crm", "spare"]) as self.bus:
            yield self.bus

    async def look_up(self, status: int, text: str) -> None:
        self.response = (status, text)
        await self.bus.send("r", json.dumps({"id": status}))
        await self.bus.settled()

    async def states(self) -> list[str]:
        query = "SELECT state FROM message WHERE route = 'r' ORDER BY id"
        return await self.bus.bus.store.query(lambda db: [state for (state,) in db.execute(query)])

    def notices(self) -> list[bool]:
        """Whether each notice about a web page is information."""
        notices = self.bus.bus.notices.list_open()
        return [made.guess.is_information for made, _ in notices if "web page" in made.guess.meaning]


@asynccontextmanager
async def open_crm(folder: Path) -> AsyncIterator[Crm]:
    crm = Crm(folder)
    async with RawTestServer(crm.respond) as server:
        crm.port = server.port
        yield crm
