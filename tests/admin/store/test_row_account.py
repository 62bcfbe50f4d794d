"""A split message says how many of its rows were read, and where they are. The numbers add up."""

import sqlite3
from contextlib import asynccontextmanager, closing

import pytest
from support.encryption import encrypting

from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import find_endpoint
from esb.admin.messages.message_words import format_rows
from esb.engine.store import retention, unsaved_messages
from esb.testing.harness import open_harness

CONFIG = """
esb = 2
[bus]
[defaults]
owner = "tests@example.org"
[target.db]
sql = "sqlite:///shop.db"
table = "stock"
[target.copy]
sql = "sqlite:///shop.db"
table = "copy"
[target.api]
memory = "api"
[map.row]
n = 'int(body.n)'
[route.stock]
from = { memory = "stock" }
do = [
  { read = "csv" }, { split = "rows"OPTIONS }, { keep = 'body.n != "0"', reason = "none" },
  { map = "row" }, { write = "json" },
]
to = TARGETS
"""
TABLES = "CREATE TABLE stock (n INTEGER CHECK (n >= 0)); CREATE TABLE copy (n INTEGER CHECK (n NOT IN (-1, 7)))"
NAMES = ("read", "delivered", "waiting", "held", "dropped", "pruned")


@asynccontextmanager
async def running(folder, options="", targets='["db"]', text=CONFIG):
    with closing(sqlite3.connect(folder / "shop.db")) as db:
        db.executescript(TABLES)
    text = text.replace("OPTIONS", options).replace("TARGETS", targets)
    async with open_harness(text, folder=folder, real=["db", "copy"]) as bus:
        yield bus


async def call(bus, method, path, **fields):
    return await find_endpoint(method, path).handler(create_control_bus(bus.bus), fields)


async def act(bus, path, **fields):
    await call(bus, "POST", path, actor="ada", reason="a test", **fields)
    await bus.advance(2)


async def load(bus, *cells):
    accepted = await bus.send("stock", "n\n" + "".join(f"{cell}\n" for cell in cells))
    await bus.settled()
    return accepted.id


async def account(bus, uid):
    rows = (await call(bus, "GET", "/messages/{id}", id=uid))["rows"]
    return tuple(rows[name] for name in NAMES)


@pytest.mark.parametrize(("options", "encrypt"), [("", False), (", size = 4", False), (", size = 4", True)])
@pytest.mark.soak(ci_step=3)
async def test_each_row_is_counted_once_for_two_targets(tmp_path, options, encrypt):
    async with running(tmp_path, options, '["db", "copy"]', encrypting(CONFIG, tmp_path) if encrypt else CONFIG) as bus:
        await act(bus, "/pause", scope="target", name="copy")
        uid = await load(bus, 1, -1, "x", 0, 7, -2, 2, 3, 4)
        assert await account(bus, uid) == (9, 0, 5, 3, 1, 0)
        await act(bus, "/resume", scope="target", name="copy")
        assert await account(bus, uid) == (9, 4, 0, 4, 1, 0)
        with closing(sqlite3.connect(tmp_path / "shop.db")) as db:
            db.executescript("DROP TABLE copy; CREATE TABLE copy (n INTEGER)")
        await act(bus, "/held/{kind}/release", kind="dead", all=True)
        assert await account(bus, uid) == (9, 5, 0, 3, 1, 0)
        for kind in ("dead", "quarantine"):
            await act(bus, "/held/{kind}/discard", kind=kind, all=True)
        assert await account(bus, uid) == (9, 5, 0, 0, 4, 0)


@pytest.mark.parametrize("key", ["", 'upsert = "n"'])
async def test_the_backlog_of_a_target_is_shown_in_rows(tmp_path, key):
    text = CONFIG.replace('table = "stock"', f'table = "stock"\n{key}')
    async with running(tmp_path, ", size = 4", text=text) as bus:
        await act(bus, "/pause", scope="target", name="db")
        await load(bus, *range(1, 10))
        targets = {item["name"]: item for item in (await call(bus, "GET", "/status"))["targets"]}
        (group,) = (await call(bus, "GET", "/waiting"))["groups"]
    assert [item["waiting"] for item in (targets["db"], group, targets["api"])] == [9, 9, 0]


async def test_duplicates_are_dropped_and_pruned_rows_are_not_guessed(tmp_path):
    async with running(tmp_path, ', once = "{body.n}"') as bus:
        await load(bus, 1, 2)
        uid = await load(bus, 1, 2, 3, "x")
        assert await account(bus, uid) == (4, 1, 0, 1, 2, 0)
        for prune in (retention.prune_bodies, retention.prune_journeys):
            await bus.bus.store.write(lambda it, prune=prune: prune(it, "stock", it.now, retention.WaitingParents()))
        assert await account(bus, uid) == (4, 0, 0, 1, 2, 1)


@pytest.mark.slow
async def test_rows_that_are_not_kept_are_delivered(tmp_path, monkeypatch):
    monkeypatch.setattr(unsaved_messages, "SEND_FIRST_S", 60.0)
    async with running(tmp_path, ', keep = "undelivered"', '["api"]') as bus:
        await bus.settled()
        uid = await load(bus, 1, "x", 0, 2)
        assert "done" not in (await call(bus, "GET", "/messages/{id}", id=uid))["parts"]
        assert await account(bus, uid) == (4, 2, 0, 1, 1, 0)


async def test_a_row_is_followed_into_another_route(tmp_path):
    inner = '[route.inner]\nfrom = { route = true }\nto = ["db"]\n'
    async with running(tmp_path, "", '["route:inner"]', CONFIG + inner) as bus:
        assert await account(bus, await load(bus, 1, -1, 2)) == (3, 2, 0, 1, 0, 0)


async def test_a_row_is_followed_into_the_message_that_gathers_it(tmp_path):
    text = CONFIG.replace("{ write", '{ gather = "split" }, { write')
    async with running(tmp_path, "", '["api"]', text) as bus:
        await act(bus, "/pause", scope="target", name="api")
        uid = await load(bus, 1, 2)
        assert await account(bus, uid) == (2, 0, 2, 0, 0, 0)
        await act(bus, "/resume", scope="target", name="api")
        assert await account(bus, uid) == (2, 2, 0, 0, 0, 0)


async def test_an_empty_file_and_one_that_breaks_off_say_so(tmp_path):
    async with running(tmp_path, ", size = 4") as bus:
        empty, broken = [
            format_rows(await call(bus, "GET", "/messages/{id}", id=await load(bus, *cells)))
            for cells in ((), (1, 2, '"3'))
        ]
    assert empty == "0 read, 0 delivered, 0 waiting, 0 held, 0 dropped"
    assert broken == "2 read, 2 delivered, 0 waiting, 0 held, 0 dropped; not read to the end"
