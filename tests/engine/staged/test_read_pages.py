"""The reads of parts are sent before they are stored, and leave the same records as stored requests."""

import asyncio
import json
import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.adapters.sql.drivers.threaded import ThreadedDatabase
from support.waiting import until

from esb.config.loader import load
from esb.engine.staged import read_pages, request_reply
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.staged import staged_messages
from esb.message.message import Delivery
from esb.plugin.registry import load_plugins
from esb.plugin.targets import Reply
from esb.testing.harness import Answer, Harness, open_config_harness, open_harness, write_config

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.rows]
from = { memory = "rows" }
do = [SPLIT, { enrich = "shop", with = "{body.sku}", into = "body.a" }, MORE{ write = "json" }]
to = ["erp"]
[route.other]
from = { memory = "other" }
do = [{ read = "json" }, { enrich = "stock", with = "{body.sku}", into = "body.a" }, { write = "json" }]
to = ["erp"]
[target.stock]
http = "GET http://127.0.0.1:1/stock/{body}"
[target.shop]
http = "GET http://127.0.0.1:1/shop/{body}"
"""
SKUS = ["a", "refused", "b", "busy", "unknown", "c"]
INPUTS = {
    "csv": ('{ read = "csv" }, { split = "rows" }', "sku\n" + "".join(f"{sku}\n" for sku in SKUS)),
    "json": ('{ read = "json" }, { split = "body" }', json.dumps([{"sku": sku} for sku in SKUS])),
    "xml": (
        '{ read = "xml" }, { split = "body.l.i" }',
        "<l>" + "".join(f"<i><sku>{sku}</sku></i>" for sku in SKUS) + "</l>",
    ),
}
SECOND = '{ enrich = "stock", with = "{body.a.of}", into = "body.b" }, '
GATHER = '{ gather = "split" }, '
RECORDS = (
    """SELECT part, made, state, iif(state = 'gathered', '', reason), cause, open, worst, trace FROM message
    WHERE made = 'part' ORDER BY part""",
    """SELECT m.part, d.target, d.nr, d.state, d.attempts, d.note, d.cause, d.size, d.params, d.maybe_sent,
    (SELECT count(*) FROM attempt WHERE delivery = d.id), (SELECT count(*) FROM sent WHERE delivery = d.id AND body = d.body)
    FROM delivery d JOIN message m ON m.id = d.message WHERE m.made = 'part' ORDER BY 1, 2, 3""",
    """SELECT m.part, a.step, a.target, a.about, a.data, a.nr, a.kept FROM answer a JOIN message m ON m.id = a.message
    ORDER BY 1, 2""",
)


def config_of(format: str = "csv", more: str = "") -> str:
    return CONFIG.replace("SPLIT", INPUTS[format][0]).replace("MORE", more)


async def answer(delivery: Delivery) -> Answer:
    sku = (await delivery.body()).decode().strip('"')
    if sku == "busy" and delivery.attempt == 1:
        return "503"
    return {"refused": "400", "unknown": "404"}.get(sku) or Reply(status=200, body=json.dumps({"of": sku}).encode())


async def count_requests(bus: Harness) -> int:
    query = "SELECT count(*) FROM delivery WHERE target = 'shop'"
    return await bus.bus.store.query(lambda db: db.execute(query).fetchone()[0])


async def run_file(format: str, more: str) -> tuple[Any, list[int]]:
    """Returns all results of a file, and the numbers of stored requests that the target has seen."""
    stored = []
    async with open_harness(config_of(format, more)) as bus:

        async def count_and_answer(delivery: Delivery) -> Answer:
            stored.append(await count_requests(bus))
            return await answer(delivery)

        await bus.settled()
        bus.targets["shop"].answer(*[count_and_answer] * 20)
        bus.targets["stock"].answer(*[answer] * 20)
        await bus.send("rows", INPUTS[format][1])
        await bus.advance(60)
        records = await bus.bus.store.query(lambda db: [db.execute(query).fetchall() for query in RECORDS])
        assert (await bus.bus.store.query(check_accounting_now)).balanced
        return (sorted(bus.targets["erp"].bodies), records, len(stored)), stored


@pytest.mark.parametrize(("format", "more"), [("csv", SECOND), ("json", GATHER), ("xml", "")])
async def test_a_page_leaves_the_results_and_records_of_stored_requests(
    monkeypatch: pytest.MonkeyPatch, format: str, more: str
) -> None:
    in_pages, stored = await run_file(format, more)
    assert stored[0] == 0
    monkeypatch.setattr(request_reply, "can_go_in_page", lambda *arguments: False)
    one_by_one, stored = await run_file(format, more)
    assert stored[0] > 0
    assert in_pages == one_by_one
    _, (parts, _, _), _ = in_pages
    assert [part for part, _, state, *_ in parts if state == "quarantined"] == [2, 5]


async def test_a_slow_row_leaves_its_page_and_is_asked_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(read_pages, "PAGE_WAIT_S", 0.05)
    is_late = asyncio.Event()

    async def answer_late(delivery: Delivery) -> Answer:
        await is_late.wait()
        return await answer(delivery)

    async with open_harness(config_of()) as bus:
        await bus.settled()
        bus.targets["shop"].answer(answer_late, answer, answer)
        await bus.send("rows", "sku\na\nb\nc\n")
        await until(lambda: len(bus.targets["erp"].bodies) == 2)
        assert await count_requests(bus) == 3
        is_late.set()
        await bus.settled()
        assert json.loads(bus.targets["erp"].bodies[2]) == {"sku": "a", "a": {"of": "a"}}
        assert len(bus.targets["shop"].received) == 3


async def test_a_message_of_another_route_passes_rows_that_wait_for_their_pages(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(read_pages, "PAGE_WAIT_S", 600)
    monkeypatch.setattr(read_pages, "MAX_OPEN_READS", 2)
    monkeypatch.setattr(request_reply, "PAGE_MESSAGES", 2)
    is_asked = asyncio.Event()
    is_late = asyncio.Event()

    async def answer_late(delivery: Delivery) -> Answer:
        is_asked.set()
        await is_late.wait()
        return await answer(delivery)

    async with open_harness(config_of()) as bus:
        await bus.settled()
        bus.targets["shop"].answer(*[answer_late] * 7)
        bus.targets["stock"].answer(answer)
        await bus.send("rows", "sku\n" + "a\n" * 7)
        await is_asked.wait()
        await bus.send("other", '{"sku": "b"}')
        await until(lambda: len(bus.targets["erp"].bodies) == 1)
        assert await count_requests(bus) == 0
        is_late.set()
        await bus.settled()
        assert len(bus.targets["erp"].bodies) == 8


async def test_a_page_whose_commit_fails_is_asked_again_and_loses_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(transaction: object, reads: list[object]) -> None:
        if reads:
            raise ValueError("a fault")

    monkeypatch.setattr(staged_messages, "save_reads", refuse)
    async with open_harness(config_of()) as bus:
        await bus.settled()
        bus.targets["shop"].answer(*[answer] * 4)
        await bus.send("rows", "sku\na\nb\n")
        await bus.settled()
        assert [json.loads(body)["a"]["of"] for body in bus.targets["erp"].bodies] == ["a", "b"]
        assert await count_requests(bus) == 2


async def test_the_reads_of_a_page_keep_the_rate_limit_and_fill_the_cache(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(read_pages, "PAGE_WAIT_S", 0.05)
    text = config_of().replace('into = "body.a" }', 'into = "body.a", cache = "1d" }') + 'limit = "1/m"\n'
    async with open_harness(text) as bus:
        await bus.settled()
        bus.targets["shop"].answer(*[answer] * 3)
        await bus.send("rows", "sku\na\nb\n")
        await until(lambda: len(bus.targets["erp"].bodies) == 1)
        assert len(bus.targets["shop"].received) == 1
        bus.clock.advance(61)
        await bus.settled()
        await bus.send("rows", "sku\nb\na\n")
        await bus.settled()
        assert len(bus.targets["erp"].bodies) == 4
        assert len(bus.targets["shop"].received) == 2


async def test_a_write_is_stored_before_it_is_sent() -> None:
    async with open_harness(
        config_of().replace('GET http://127.0.0.1:1/shop/{body}"', 'PUT http://127.0.0.1:1/s"')
    ) as bus:

        async def tell_count(delivery: Delivery) -> Answer:
            return Reply(status=200, body=b"%d" % await count_requests(bus))

        await bus.settled()
        bus.targets["shop"].answer(tell_count)
        await bus.send("rows", "sku\na\n")
        await bus.settled()
        assert json.loads(bus.targets["erp"].bodies[0])["a"] == 1


@asynccontextmanager
async def open_shop(folder: Path) -> AsyncIterator[Harness]:
    with closing(sqlite3.connect(folder / "shop.db")) as db, db:
        db.execute("CREATE TABLE article (sku TEXT, label TEXT)")
        rows = [("twice", "1"), ("twice", "2"), ("broken", "{"), ("large", json.dumps("x" * 200_000))]
        db.executemany("INSERT INTO article VALUES (?, ?)", [*rows, *((f"s{n}", str(n)) for n in range(30))])
    query = "SELECT length(json(label)) AS size, label FROM article WHERE sku = :sku"
    target = f'sql = "sqlite:///shop.db"\nstatement = "{query}"\nrows = "one"'
    text = config_of().replace('http = "GET http://127.0.0.1:1/shop/{body}"', target)
    registry = load_plugins()
    config = load(write_config(folder, text, {}), registry)
    async with open_config_harness(config, registry, folder, real=["shop"]) as bus:
        yield bus


async def test_queries_that_share_a_turn_at_sqlite_get_their_own_rows_and_refusals(tmp_path: Path) -> None:
    skus = [f"s{n}" for n in range(30)]
    for place, sku in ((3, "twice"), (13, "broken"), (23, "large"), (27, "none")):
        skus.insert(place, sku)
    async with open_shop(tmp_path) as bus:
        await bus.settled()
        await bus.send("rows", "sku\n" + "\n".join(skus))
        await until(lambda: len(bus.targets["erp"].bodies) == 31)
        await bus.settled()
        labels = {row["sku"]: row["a"]["label"] for row in map(json.loads, bus.targets["erp"].bodies)}
        assert len(labels.pop("large")) == 200_002
        assert labels == {f"s{n}": str(n) for n in range(30)}
        held = "SELECT part FROM message WHERE state = 'quarantined' ORDER BY part"
        assert await bus.bus.store.query(lambda db: db.execute(held).fetchall()) == [(4,), (14,), (28,)]


@pytest.mark.parametrize(("query_s", "are_shared"), [(0, True), (4, False)])
async def test_slow_queries_do_not_share_a_turn_and_so_its_timeout(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, query_s: int, are_shared: bool
) -> None:
    loop = asyncio.get_running_loop()
    time = loop.time
    fetch = ThreadedDatabase._fetch
    cursors = []

    def fetch_slowly(database: ThreadedDatabase, cursor: Any, sql: str, *arguments: Any) -> Any:
        if "article" in sql:
            cursors.append(cursor)
        return fetch(database, cursor, sql, *arguments)

    monkeypatch.setattr(ThreadedDatabase, "_fetch", fetch_slowly)
    monkeypatch.setattr(loop, "time", lambda: time() + query_s * len(cursors))
    async with open_shop(tmp_path) as bus:
        await bus.settled()
        await bus.send("rows", "sku\ns1\ns2\ns3\ns4\n")
        await bus.settled()
        assert len(bus.targets["erp"].bodies) == 4
    assert (len(set(cursors)) < len(cursors)) == are_shared
