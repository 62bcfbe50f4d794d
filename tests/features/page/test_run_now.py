"""Run now starts an export or a poll outside its schedule, and repeats nothing that a poll has fetched."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from support.page_bus import open_page_bus
from support.ports import free_port
from support.users import USERS, bearer, limited_user
from support.waiting import until

pytestmark = pytest.mark.slow
CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
memory = "out"
[route.stock]
to = ["out"]
from = { SOURCE }
"""
EXPORT = 'sql = "sqlite:///shop.db", query = "SELECT id FROM t", export = { cron = "0 2 1 1 *" }'
POLLS = {
    "rows": 'sql = "sqlite:///shop.db", table = "t", growing = "id", every = "1h"',
    "marks": 'sql = "sqlite:///shop.db", table = "t", where = "sent = 0", mark = "sent = 1", every = "1h"',
    "api": """poll = "GET API?after={state.after}", every = "1h", items = "body.rows", start = { after = "0" }, \
state = { after = "body.last" }""",
}


def run_sql(folder: Path, statement: str) -> list[tuple[int]]:
    with closing(sqlite3.connect(folder / "shop.db", isolation_level=None, timeout=60)) as db:
        db.execute("CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, sent INTEGER DEFAULT 0)")
        return db.execute(statement).fetchall()


@pytest.mark.parametrize("source", POLLS.values(), ids=POLLS)
async def test_a_poll_fetches_only_what_is_new(tmp_path: Path, source: str) -> None:
    async def list_rows(request: web.Request) -> web.Response:
        ids = [row[0] for row in run_sql(tmp_path, "SELECT id FROM t")]
        rows = [{"id": number} for number in ids if number > int(request.query["after"])]
        return web.json_response({"rows": rows, "last": str(max(ids))})

    api = web.Application()
    api.router.add_get("/", list_rows)
    run_sql(tmp_path, "INSERT INTO t (id) VALUES (1)")
    async with TestServer(api, port=free_port()) as server:
        config = CONFIG.replace("SOURCE", source).replace("API", str(server.make_url("/")))
        async with open_page_bus(tmp_path, config, sources=True) as bus:
            out = bus.harness.targets["out"]
            await until(lambda: out.bodies)
            await bus.harness.settled()
            run_sql(tmp_path, "INSERT INTO t (id) VALUES (2)")
            assert "Run now" in await bus.text("/ui/routes/stock")
            assert "runs now" in await (await bus.client.post("/ui/routes/stock/run")).text()
            await until(lambda: any(b"2" in body for body in out.bodies))
            assert len(out.bodies) == 2


async def test_an_export_runs_for_those_who_may_reset_it_unless_it_is_paused(tmp_path: Path) -> None:
    run_sql(tmp_path, "INSERT INTO t (id) VALUES (1)")
    config = (
        CONFIG.replace("SOURCE", EXPORT) + USERS + limited_user("lena", 'stock = ["see", "pause", "replay"]', "viewer")
    )
    async with open_page_bus(tmp_path, config, sources=True) as bus:

        async def press(user: str) -> int:
            return int((await bus.client.post("/ui/routes/stock/run", headers=bearer(user))).status)

        await bus.harness.advance(5)
        assert [await press(user) for user in ("vera", "lena", "otto")] == [403, 403, 200]
        assert await until(lambda: bus.harness.targets["out"].bodies) == [b"id\r\n1\r\n"]
        assert "source stock" in await (await bus.client.get("/ui/audit", headers=bearer("ada"))).text()
        await bus.client.post("/pause", json={"scope": "route", "name": "stock", "reason": "x"}, headers=bearer("ada"))
        assert await press("otto") == 400


async def test_another_source_cannot_be_started(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG.replace("SOURCE", 'memory = "stock"')) as bus:
        assert "Run now" not in await bus.text("/ui/routes/stock")
        assert "neither an export nor a poll" in await (await bus.client.post("/ui/routes/stock/run")).text()
