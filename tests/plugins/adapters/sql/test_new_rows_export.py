"""An export with `mark` sends new rows as one file, and marks them when that file is delivered."""

import asyncio
import json
import re
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
from esb_plugins.adapters.sql.reading.new_rows import NewRows
from support.interchanges import control, problems
from support.servers.databases import PASSWORD, Server, mariadb_server, postgresql_server
from support.small_configs import registry, written
from support.sql_drivers import MARKS, chosen_database
from support.waiting import until

from esb.admin.held.dead_letter_commands import discard_held, release_held
from esb.admin.monitoring.health import list_problems
from esb.admin.operation.sources import reset_source, run_source
from esb.config.loader import load
from esb.engine.routing.component_services import BusServices
from esb.testing.harness import Harness, open_config_harness

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
[defaults]
owner = "a@example.org"
[secrets]
db = "env:DB_PASSWORD"
[target.out]
memory = "out"
[route.orders]
to = ["out"]
[route.orders.from]
table = "t"
key = ["shop", "id"]
where = "sent = 0"
mark = "sent = sent + 1"
page = 2
export = { cron = "0 2 1 1 *", columns = ["id", "note"] }
"""
FIRST = b"id,note\r\n1,a\r\n2,b\r\n3,c\r\n"
ALL: Any = {"kind": "held", "all": True, "reason": "a test"}
on_all = pytest.mark.parametrize("db", [pytest.param(name, marks=MARKS[name]) for name in MARKS], indirect=True)


@pytest.fixture(scope="module")
def postgresql() -> Iterator[Server]:
    with postgresql_server() as server:
        yield server


@pytest.fixture(scope="module")
def mariadb() -> Iterator[Server]:
    with mariadb_server() as server:
        yield server


@pytest.fixture
def db(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Server:
    monkeypatch.setenv("DB_PASSWORD", PASSWORD)
    server = chosen_database(request, tmp_path)
    server.run("""DROP TABLE IF EXISTS t; CREATE TABLE t (id integer PRIMARY KEY, note varchar(9),
        shop varchar(9) DEFAULT 'x', views integer DEFAULT 0, sent integer DEFAULT 0);
        INSERT INTO t (id, note) VALUES (1, 'a'), (2, 'b'), (3, 'c')""")
    return server


@asynccontextmanager
async def started(db: Server, folder: Path, text: str = CONFIG, clock: Any = None) -> AsyncIterator[Harness]:
    login = 'password = "secret:db"\n' if db.port else ""
    loaded = load(written(folder, f'{text}{login}sql = "{db.url}"\n'), registry())
    async with open_config_harness(loaded, registry(), folder / "var", clock=clock, sources=True) as bus:
        await until(lambda: bus.bus.services.checkpoint("route.orders", ""))
        yield bus


async def run_now(bus: Harness) -> None:
    bus.clock.advance(1)
    await run_source(control(bus), {"name": "orders"})


async def pass_time_until(bus: Harness, condition: Any) -> None:
    async def is_met() -> bool:
        bus.clock.advance(5)
        return bool(await condition())

    await until(is_met)


async def wait_for_problem(bus: Harness, words: str) -> None:
    async def is_shown() -> bool:
        return words in f"{await problems(bus)} {bus.bus.services.healths}"

    await pass_time_until(bus, is_shown)


async def wait_for_end(bus: Harness) -> None:
    """Waits until the run that was asked for last has ended, and has left no pending file."""

    async def has_ended() -> bool:
        saved = json.loads(await bus.bus.services.checkpoint("route.orders", ""))
        asked = json.loads(await bus.bus.services.checkpoint("route.orders", "reset"))
        return saved["file"] is None and (saved["exported_at"] >= asked["at"] / 1000 or bool(asked["values"]))

    await pass_time_until(bus, has_ended)


def marks(db: Server) -> str:
    return "".join(db.run("SELECT sent FROM t ORDER BY id"))


@on_all
async def test_only_the_rows_that_a_delivered_file_has_are_marked(db: Server, tmp_path: Path) -> None:
    async with started(db, tmp_path) as bus:
        out = bus.targets["out"]
        out.answer("400")
        await run_now(bus)
        await wait_for_problem(bus, "is held. The next export follows")
        db.run("""INSERT INTO t (id, note) VALUES (0, 'new'); UPDATE t SET note = 'changed' WHERE id = 2;
            UPDATE t SET views = 1""")
        await run_now(bus)
        assert marks(db) == "0000"
        out.answer("ok")
        await release_held(control(bus), ALL)
        await wait_for_end(bus)
        assert marks(db) == "1111"
        await run_now(bus)
        await wait_for_end(bus)
        assert out.bodies == [FIRST, b"id,note\r\n0,new\r\n2,changed\r\n"], "a run without new rows sends no file"
        assert not await problems(bus)


@pytest.mark.parametrize(
    "route",
    [
        'to = ["out", "archive"]\n[target.archive]\nmemory = "archive"',
        'to = ["route:next"]\n[route.next]\nfrom = { route = true }\nto = ["out"]',
    ],
    ids=["beside another target", "in a later route"],
)
async def test_the_rows_of_a_discarded_file_go_into_the_next(db: Server, tmp_path: Path, route: str) -> None:
    async with started(db, tmp_path, CONFIG.replace('to = ["out"]', route)) as bus:
        bus.targets["out"].answer("400")
        await run_now(bus)
        await wait_for_problem(bus, "is held")
        await discard_held(control(bus), ALL)
        await wait_for_end(bus)
        assert marks(db) == "000"
        bus.targets["out"].answer("ok")
        await run_now(bus)
        await wait_for_end(bus)
        assert (bus.targets["out"].bodies, marks(db)) == ([FIRST], "111")


SPLIT = '{ read = "csv" }, { split = "rows" }'
WRITE = '{ write = "json" }'
BY_KEY = '{ gather = "{body.id}", until = { count = "1", max_age = "1h" } }'
AS_ONE = '{ gather = "all", until = { count = "3", max_age = "1h" } }'
NEXT = 'to = ["route:next"]\n[route.next]\nfrom = { route = true }\n'
OUT = 'to = ["out"]'
ROUTES = {
    "gathered by key": (f"do = [{SPLIT}, {BY_KEY}, {WRITE}]\n{OUT}", 3),
    "only counted": (f'do = [{SPLIT[:-2]}, keep = "undelivered" }}, {WRITE}]\n{OUT}', 3),
    "gathered later": (f'do = [{SPLIT}, {WRITE}]\n{NEXT}do = [{{ read = "json" }}, {AS_ONE}, {WRITE}]\n{OUT}', 1),
    "joined again": (f'do = [{SPLIT}, {{ gather = "split" }}, {WRITE}]\n{OUT}', 1),
}


@pytest.mark.soak(ci_step=1)
@pytest.mark.parametrize("name", ROUTES)
async def test_rows_are_marked_whichever_way_they_take(db: Server, tmp_path: Path, name: str) -> None:
    route, count = ROUTES[name]
    async with started(db, tmp_path, CONFIG.replace(OUT, route)) as bus:
        bus.bus.store.unsaved.is_allowed = True
        await run_now(bus)
        await wait_for_end(bus)
        db.run("INSERT INTO t (id, note) VALUES (4, 'd'), (5, 'e'), (6, 'f')")
        await run_now(bus)
        await wait_for_end(bus)
        assert (len(bus.targets["out"].bodies), marks(db)) == (2 * count, "111111")


async def test_rows_are_marked_in_a_group_that_also_has_other_messages(db: Server, tmp_path: Path) -> None:
    route = ROUTES["gathered later"][0].replace('count = "3"', 'count = "5"')
    other = '\n[route.other]\nfrom = { memory = "other" }\nto = ["route:next"]'
    async with started(db, tmp_path, CONFIG.replace(OUT, route + other)) as bus:
        await bus.send("other", "{}")
        await run_now(bus)
        await wait_for_problem(bus, "is not delivered yet")
        await bus.send("other", "{}")
        await wait_for_end(bus)
        assert (len(bus.targets["out"].bodies), marks(db)) == (1, "111")


@pytest.mark.parametrize(
    ("route", "answers", "marked"),
    [
        (f"do = [{SPLIT}, {WRITE}]\n{NEXT}{OUT}", ("400", "ok"), "111"),
        (ROUTES["gathered by key"][0], ("400", "ok"), "111"),
        (ROUTES["gathered later"][0], ("400",), "000"),
        (ROUTES["joined again"][0].replace('"out"]', '"out", "copy"]\n[target.copy]\nmemory = "c"'), ("400",), "000"),
    ],
    ids=["a row in a later route", "one of three groups", "the only group", "the joined file for one target"],
)
async def test_a_discarded_row_does_not_bring_the_delivered_ones_again(
    db: Server, tmp_path: Path, route: str, answers: tuple[str, ...], marked: str
) -> None:
    async with started(db, tmp_path, CONFIG.replace(OUT, route)) as bus:
        bus.targets["out"].answer(*answers)
        await run_now(bus)
        await wait_for_problem(bus, "is held")
        await bus.settled()
        await discard_held(control(bus), ALL)
        await wait_for_end(bus)
        assert marks(db) == marked


@pytest.mark.soak(ci_step=1)
@pytest.mark.parametrize(
    ("step", "call"), [("_save", 2), ("_save", 3), ("_save", 4), ("_mark_page", 1), ("_mark_page", 2), ("finish", 0)]
)
async def test_an_end_at_any_step_loses_and_doubles_no_row(
    db: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str, call: int
) -> None:
    """The source stands still behind this call, or with 0 between the commit of its message and its next step."""
    method = getattr(NewRows, step)
    calls = []
    has_stopped = asyncio.Event()

    async def stop_there(rows: NewRows, *arguments: Any) -> Any:
        if call or not (await rows._read()).file:
            result = await method(rows, *arguments)
            calls.append(step)
            if len(calls) != call:
                return result
        has_stopped.set()
        return await asyncio.Event().wait()

    async def is_stopped() -> bool:
        return has_stopped.is_set()

    with monkeypatch.context() as patch:
        patch.setattr(NewRows, step, stop_there)
        async with started(db, tmp_path) as bus:
            await run_now(bus)
            await pass_time_until(bus, is_stopped)
            await bus.settled()
    async with started(db, tmp_path, clock=bus.clock) as again:
        await wait_for_end(again)
    assert (bus.targets["out"].bodies + again.targets["out"].bodies, marks(db)) == ([FIRST], "111")


@pytest.mark.parametrize("mark", ["snet = 1", "views = views + 1"])
async def test_a_mark_that_fails_stops_further_files_until_it_is_repaired(db: Server, tmp_path: Path, mark: str):
    async with started(db, tmp_path, CONFIG.replace("sent = sent + 1", mark)) as bus:
        await run_now(bus)
        await wait_for_problem(bus, "is delivered, but its rows cannot be marked")
        await run_now(bus)
    async with started(db, tmp_path, clock=bus.clock) as again:
        await wait_for_end(again)
    assert (bus.targets["out"].bodies + again.targets["out"].bodies, marks(db)) == ([FIRST], "111")
    assert db.run("SELECT max(views) FROM t") == ["0"]


@pytest.mark.soak(ci_step=1)
@pytest.mark.parametrize(("answer", "marked"), [("delivered", "111"), ("undelivered", "000")])
async def test_an_operator_decides_for_a_file_that_no_node_has(
    db: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, answer: str, marked: str
) -> None:
    async with started(db, tmp_path) as bus:
        bus.targets["out"].answer("400")
        await run_now(bus)
        await wait_for_problem(bus, "is held")
        monkeypatch.setattr(BusServices, "message_status", AsyncMock(return_value=None))
        await wait_for_problem(bus, "no running node has message")
        (uid,) = set(re.findall(r"no running node has message ([\w-]+)", str(await problems(bus))))
        assert "esb sources reset orders" in str(await list_problems(control(bus)))
        await reset_source(control(bus), {"name": "orders", "values": {answer: uid}})
        await wait_for_end(bus)
    assert marks(db) == marked
