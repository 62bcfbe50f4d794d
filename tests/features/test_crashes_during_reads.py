"""Kills under a load of requests that only read: every answered request has its record, and none is sent again."""

import asyncio
import itertools
import json
import os
import signal
import sqlite3
from collections import Counter
from contextlib import AsyncExitStack, closing, suppress
from pathlib import Path
from uuid import uuid4

import aiohttp
import pytest
from aiohttp import web
from support.bus_process import ESB, BusProcess
from support.ports import free_port
from support.waiting import pace, until

from esb.engine.store.sqlite.locations import find_stores

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[bus]
name = "{group}"
homes = true
http = "127.0.0.1:{port}"
[defaults]
owner = "shop@example.org"
[target.price]
http = "GET http://127.0.0.1:{backend}/{{source.path.n}}"
[target.limited]
http = "GET http://127.0.0.1:{backend}/{{source.path.n}}"
concurrency = 4
[route.called]
from = {{ http = "GET /called/{{n}}", reply = {{ from = "route:called", timeout = "5s" }} }}
keys = {{ n = "{{source.path.n}}" }}
do = [{{ enrich = "route:behind", with = {{}}, into = "local.p", miss = "error" }}, {{ reply = "{{local.p}}" }}]
[route.behind]
from = {{ route = true }}
do = [{{ enrich = "price", with = {{}}, into = "local.p" }}, {{ reply = "{{local.p}}" }}]
[route.direct]
from = {{ http = "GET /direct/{{n}}", reply = {{ from = "limited", timeout = "5s" }} }}
keys = {{ n = "{{source.path.n}}" }}
to = ["limited"]
"""
CALLERS = 8
ANSWERS_BETWEEN_KILLS = 40
each_count = pytest.mark.parametrize("kills", [2, pytest.param(12, marks=pytest.mark.soak)])


class Load:
    """Callers who number their requests, and the backend that returns the number."""

    def __init__(self) -> None:
        self.statuses: dict[str, int] = {}
        """Of the requests that have an ID or a result."""
        self.arrivals = Counter[str]()
        self._numbers = itertools.count()

    @property
    def results(self) -> int:
        return list(self.statuses.values()).count(200)

    async def respond(self, request: web.BaseRequest) -> web.Response:
        number = request.path.removeprefix("/")
        self.arrivals[number] += 1
        return web.json_response({"n": number})

    async def keep_calling(self, session: aiohttp.ClientSession, port: int, route: str) -> None:
        while True:
            number = str(next(self._numbers))
            try:
                async with session.get(f"http://127.0.0.1:{port}/{route}/{number}") as response:
                    body = json.loads(await response.read())
            except aiohttp.ClientError:
                await pace(0.05)
                continue
            assert response.status != 200 or body == {"n": number}
            if response.status == 200 or "id" in body:
                self.statuses[number] = response.status


def read_states(folder: Path) -> dict[str, str]:
    """The state of each saved request by its number. Nothing else may be open or held."""
    states = {}
    for store in find_stores(folder / "var").values():
        with closing(sqlite3.connect(f"file:{store}/esb.db?mode=ro", uri=True)) as db:
            states.update(db.execute("SELECT value, state FROM keyed JOIN message m ON m.id = message"))
            assert db.execute("SELECT uid FROM message WHERE state NOT IN ('done', 'expired')").fetchall() == []
    return states


def kill_with_workers(bus: BusProcess) -> None:
    pid = bus.process.pid
    for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
        with suppress(ProcessLookupError):
            os.kill(int(child), signal.SIGKILL)
    bus.kill()


async def run_with_kills(folder: Path, kills: int, *words: str, names: str = "a") -> Load:
    """Kills the nodes in turn while all get requests, and checks their stores."""
    load = Load()
    backend = free_port()
    group = f"g{uuid4().hex[:8]}"
    buses: dict[int, BusProcess] = {}
    async with AsyncExitStack() as stack:
        runner = web.ServerRunner(web.Server(load.respond), shutdown_timeout=0.2)
        await runner.setup()
        stack.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, "127.0.0.1", backend).start()
        for name in names:
            port = free_port()
            (folder / name).mkdir()
            (folder / name / "routes.toml").write_text(CONFIG.format(group=group, port=port, backend=backend))
            bus = BusProcess(folder / name, [*ESB, "run", *words], env={"ESB_NODE": name})
            buses[port] = await stack.enter_async_context(bus.running(port))
        # A client repeats a GET whose kept connection is closed.
        connector = aiohttp.TCPConnector(force_close=True)
        session = await stack.enter_async_context(aiohttp.ClientSession(connector=connector))
        places = itertools.cycle(itertools.product(buses, ("called", "direct")))
        async with asyncio.TaskGroup() as tasks:
            callers = [tasks.create_task(load.keep_calling(session, *next(places))) for _ in range(CALLERS)]
            for port, bus in itertools.islice(itertools.cycle(buses.items()), kills):
                enough = load.results + ANSWERS_BETWEEN_KILLS
                await until(lambda enough=enough: load.results >= enough)
                kill_with_workers(bus)
                bus.start()
                await bus.ready(port)
            for caller in callers:
                caller.cancel()
        for bus in buses.values():
            assert await bus.balanced() and bus.stop() == 0
    states = {number: state for name in names for number, state in read_states(folder / name).items()}
    expected = {number: "done" if status == 200 else "expired" for number, status in load.statuses.items()}
    assert {number: states.get(number) for number in expected} == expected
    return load


@each_count
@pytest.mark.parametrize("words", [(), ("--workers", "2")], ids=["one process", "workers"])
@pytest.mark.soak(ci_step=1)
async def test_every_answered_request_has_its_record_after_kills(tmp_path, kills, words):
    load = await run_with_kills(tmp_path, kills, *words)
    assert set(load.arrivals.values()) == {1}


@each_count
async def test_every_answered_request_has_its_record_after_kills_of_nodes(tmp_path, broker, kills):
    load = await run_with_kills(tmp_path, kills, "--broker", broker.url, names="ab")
    assert load.results >= kills * ANSWERS_BETWEEN_KILLS
