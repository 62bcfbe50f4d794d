"""A CRM whose responses a test chooses, and a route that looks customers up there."""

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
defaults = { owner = "tests@example.org" }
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
    """A server with one response for all requests but those for `known` keys, and a bus that asks it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.port: int | None = None
        self.response = (200, DATA)
        self.known: dict[str, tuple[int, str]] = {}
        self.requests = 0

    async def respond(self, request: web.BaseRequest) -> web.Response:
        self.requests += 1
        status, text = self.known.get(request.url.name, self.response)
        return web.Response(status=status, text=text, content_type="text/html" if text == PAGE else "application/json")

    @asynccontextmanager
    async def running(self, step: str, more: str = "") -> AsyncIterator[Harness]:
        text = CONFIG.replace("STEP", step).replace("PORT", str(self.port))
        registry = load_plugins()
        config = load(write_config(self.folder, text + more, {}), registry)
        real = [name for name in config.targets if name not in ("either", "erp")]
        async with open_config_harness(config, registry, self.folder, real=real) as self.bus:
            yield self.bus

    async def look_up(self, status: int, text: str) -> None:
        self.response = (status, text)
        await self.bus.send("r", json.dumps({"id": status}))
        await self.bus.settled()

    async def states(self) -> list[str]:
        query = "SELECT state FROM message WHERE route = 'r' ORDER BY id"
        return await self.bus.bus.store.query(lambda db: [state for (state,) in db.execute(query)])


@asynccontextmanager
async def open_crm(folder: Path) -> AsyncIterator[Crm]:
    crm = Crm(folder)
    async with RawTestServer(crm.respond) as server:
        crm.port = server.port
        yield crm
