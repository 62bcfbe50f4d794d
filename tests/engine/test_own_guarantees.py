"""A guarantee never depends on a feature. No hook joins these buses; the tests write the rows that a feature would."""

import asyncio
import json
import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from functools import partial
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from support.encryption import NEW_KEY, OLD_KEY, cipher_of, encrypting
from support.old_stores import create_old_database
from support.store_builders import accept, check_books, delivery, opened, rows_of
from support.waiting import until

from esb import Delivery
from esb.admin.store.journal_check import VerifiedChain, verify_step
from esb.config.loader import load
from esb.engine.store.encryption.resealing import Table, key_prefix
from esb.engine.store.hold_terms import HoldRow, add_holds, read_hold_rows
from esb.engine.store.journal_chain import redact_record
from esb.engine.store.journeys import read_journey
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import Stored
from esb.engine.store.sqlite import migrations
from esb.engine.store.store import Store
from esb.errors import StoreKeyMissing
from esb.message.cipher import NO_CIPHER
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, write_config

CONFIG = """esb = 2
[target.erp]
memory = "erp"
concurrency = 1
[route.orders]
from = { memory = "orders" }
to = ["erp"]
[route.rows]
from = { memory = "rows" }
do = [{ read = "json" }, { split = "body.rows" }, { write = "json" }]
to = ["erp"]
[defaults]
owner = "tests@example.org"
"""
YEAR_S = 365 * 86400.0
ON_SUBJECT, ON_ROUTE = HoldRow("case-1", "", b"Jane"), HoldRow("case-1", "rows", b"an audit")
HOLDS = pytest.mark.parametrize("hold", [ON_SUBJECT, ON_ROUTE], ids=["subject", "route"])


@pytest.fixture(autouse=True)
def no_hooks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb.engine.bus.enter_hook", AsyncMock())


@asynccontextmanager
async def open_engine(folder: Path, text: str = CONFIG) -> AsyncIterator[Harness]:
    registry = load_plugins()
    config = load(write_config(folder, text, {}), registry)
    async with open_config_harness(config, registry, folder, maintenance_s=1e12) as bus:
        yield bus


async def send(bus: Harness, route: str, text: str = "Jane") -> str:
    """The route `rows` makes two parts of the message."""
    uid = (await bus.send(route, json.dumps({"rows": [{"name": text}] * 2}))).id
    await bus.settled()
    return uid


async def prune_after(bus: Harness, seconds: float) -> list[str]:
    """Returns the messages that still have a body. A split message goes in the run after its parts."""
    for _ in ("parts", "whole"):
        bus.clock.advance(seconds)
        await bus.settled()
        await bus.bus.maintenance.run_once()
    return [uid for (uid,) in rows_of(bus.bus.store.folder, "SELECT uid FROM message WHERE body IS NOT NULL")]


async def execute(bus: Harness, statement: str, *values: object) -> None:
    await bus.bus.store.write(lambda transaction: transaction.db.execute(statement, values).fetchall())


def files_with(folder: Path, value: bytes) -> list[Path]:
    return [path for path in folder.rglob("*") if path.is_file() and value in path.read_bytes()]


@pytest.mark.slow
async def test_an_encrypted_bus_seals_its_messages_and_delivers_them_after_a_restart(tmp_path: Path) -> None:
    text, bodies = encrypting(CONFIG, tmp_path), [b"Jane Doe", b"Jane Doe" * 20_000]
    async with open_engine(tmp_path, text) as bus:
        await bus.bus.pauses.pause("target", "erp", "Jane Doe has called")
        for body in bodies:
            await bus.send("orders", body)
        assert files_with(tmp_path / "var", b"Jane Doe") == []
    async with open_engine(tmp_path, text) as bus:
        await bus.bus.pauses.resume("target", "erp")
        await until(lambda: bus.targets["erp"].bodies == bodies)


@pytest.mark.slow
@pytest.mark.parametrize("before", [(), (OLD_KEY,)], ids=["first key", "rotation"])
async def test_a_half_converted_store_opens_all_values_and_keeps_keys_and_order(
    tmp_path: Path, before: tuple[str, ...]
) -> None:
    async def order(store: Store, n: int) -> Stored:
        line = delivery("erp", order_key="Jane")
        return await accept(store, line, data=b"Jane Doe %d" % n, key=f"once-{n}", payload=b"p" * 32, once_for=600.0)

    def convert_half(transaction: Transaction) -> None:
        for name in ("body", "message", "ledger"):
            assert len(Table(transaction.db, name).convert("LIMIT 2", ())) == 2

    cipher = cipher_of(NEW_KEY, *before)
    async with opened(tmp_path, cipher=cipher_of(*before) if before else NO_CIPHER) as store:
        stored = [await order(store, n) for n in range(4)]
    async with opened(tmp_path, cipher=cipher) as store:
        await store.write(convert_half)
    async with opened(tmp_path, cipher=cipher) as store:
        assert [(await order(store, n)).duplicate for n in range(4)] == [True] * 4
        stored.append(await order(store, 4))
        assert stored[-1].deliveries == [], "it waits in its line"
        journeys = [await store.query(read_journey, item.uid) for item in stored]
        assert [item.body for item in journeys] == [b"Jane Doe %d" % n for n in range(5)]
        await check_books(store)
    cells = rows_of(tmp_path, "SELECT data FROM body ORDER BY id")
    assert [cell.startswith(key_prefix(cipher.key_id, bytes)) for (cell,) in cells] == [True, True, False, False, True]
    with pytest.raises(StoreKeyMissing):
        async with opened(tmp_path, cipher=cipher_of(NEW_KEY) if before else NO_CIPHER):
            pass


@pytest.mark.slow
@HOLDS
async def test_a_hold_keeps_earlier_and_later_messages_and_their_parts(tmp_path: Path, hold: HoldRow) -> None:
    async with open_engine(tmp_path) as bus:
        await send(bus, "rows")
        await bus.bus.store.write(partial(add_holds, found=[hold]))
        await send(bus, "rows")
        assert len(await prune_after(bus, YEAR_S)) == 6
        await execute(bus, "DELETE FROM legal_hold")
        assert await prune_after(bus, YEAR_S) == []


async def test_a_hold_that_is_listed_no_more_keeps_all_that_has_ended_since_its_last_list(tmp_path: Path) -> None:
    async with open_engine(tmp_path) as bus:
        listed, other = await send(bus, "orders"), await send(bus, "orders", "John")
        await bus.bus.pauses.pause("target", "erp", "closed")
        waiting = await send(bus, "orders")
        await bus.advance(1)
        await bus.bus.store.write(partial(add_holds, found=[ON_SUBJECT]))
        await execute(bus, "INSERT INTO on_hold SELECT id, 'case-1' FROM message WHERE uid = ?", listed)
        await execute(bus, "UPDATE legal_hold SET checked = ?", bus.clock.now())
        await bus.bus.pauses.resume("target", "erp")
        later = await send(bus, "rows")
        parts = [uid for (uid,) in rows_of(tmp_path / "var", "SELECT uid FROM message WHERE made = 'part'")]
        assert (len(parts), len(bus.targets["erp"].bodies)) == (2, 5)
        assert set(await prune_after(bus, YEAR_S)) == {listed, waiting, later, *parts}
        assert await bus.bus.store.query(read_journey, other) is None


@pytest.mark.slow
@HOLDS
async def test_a_hold_stops_the_space_limit_and_is_reported(tmp_path: Path, hold: HoldRow) -> None:
    async with open_engine(tmp_path, CONFIG + 'retain = { space = "1MB" }') as bus:
        first = await send(bus, "rows", "x" * 200_000)
        await bus.bus.store.write(partial(add_holds, found=[hold]))
        await send(bus, "rows", "x" * 200_000)
        assert len(await prune_after(bus, 3600)) == 6
        assert "the legal hold case-1 keeps messages" in bus.bus.maintenance.errors["retain.space"]
        await execute(bus, "DELETE FROM legal_hold")
        assert first not in await prune_after(bus, 3600)


async def test_a_store_seals_the_holds_that_it_takes_over_and_keeps_its_own(tmp_path: Path) -> None:
    further = HoldRow("case-2", "", b"Jane Doe")
    async with opened(tmp_path, cipher=cipher_of(OLD_KEY)) as store:
        await store.write(partial(add_holds, found=[ON_SUBJECT]))
        await store.write(partial(add_holds, found=[ON_ROUTE, further]))
        assert await store.query(read_hold_rows) == [ON_SUBJECT, further]
        assert files_with(tmp_path, b"Jane Doe") == []


async def test_an_erased_delivery_is_not_sent_although_its_lane_has_read_it(tmp_path: Path) -> None:
    may_answer = asyncio.Event()

    async def answer_late(delivery: Delivery) -> str:
        await may_answer.wait()
        return "ok"

    def erase(transaction: Transaction) -> None:
        transaction.erased_deliveries = {second}

    async with open_engine(tmp_path) as bus:
        bus.targets["erp"].answer(answer_late)
        for body in ("first", "Jane", "third"):
            await bus.send("orders", body)
        window = bus.bus.outbound.relay.windows["erp"]
        await until(lambda: len(window.rows) == 3)
        _, second, _ = sorted(window.rows)
        await bus.bus.store.write(erase)
        may_answer.set()
        await bus.settled()
        assert bus.targets["erp"].bodies == [b"first", b"third"]
        await check_books(bus.bus.store)


@pytest.mark.slow
async def test_the_chain_of_the_journal_continues_over_a_redaction_and_a_restart(tmp_path: Path) -> None:
    async def verify(bus: Harness) -> VerifiedChain:
        progress = VerifiedChain()
        while not progress.is_done:
            await bus.bus.store.query(verify_step, progress, None, bus.clock.now())
        return progress

    async with open_engine(tmp_path) as bus:
        await bus.bus.pauses.pause("target", "erp", "Jane has called")
        await bus.bus.store.write(partial(redact_record, row=1, object="target erp", why="(erased)", actor="dora"))
    async with open_engine(tmp_path) as bus:
        await bus.bus.pauses.resume("target", "erp")
        intact = await verify(bus)
        assert (intact.records, intact.fault) == (3, None)
        await execute(bus, "UPDATE action SET what = 'pause' WHERE what = 'resume'")
        assert (await verify(bus)).fault.number == 3


OLD_ROWS = """INSERT INTO body (id, size, data) VALUES (1, 4, CAST('Jane' AS BLOB));
INSERT INTO message (id, uid, made, route, accepted_at, state, reason, fingerprint, body)
VALUES (1, 'a', 'source', 'orders', 1, 'quarantined', 'unknown', 'unknown', 1);"""


@pytest.mark.slow
@pytest.mark.parametrize("version", [2, 11, 16])
@pytest.mark.damages_store
async def test_an_old_store_gets_all_tables_and_keeps_its_messages(tmp_path: Path, version: int) -> None:
    data = tmp_path / "var"
    data.mkdir()
    create_old_database(data, version)
    with closing(sqlite3.connect(data / "esb.db", isolation_level=None)) as db:
        assert db.executescript(OLD_ROWS).execute("PRAGMA user_version").fetchone() == (version,)
    async with open_engine(tmp_path, encrypting(CONFIG, tmp_path)) as bus:
        journey = await bus.bus.store.query(read_journey, "a")
        assert (journey.body, journey.message.reason) == (b"Jane", "unknown")
        await send(bus, "orders")
        assert len(bus.targets["erp"].bodies) == 1
    assert rows_of(data, "PRAGMA user_version") == [(migrations.schema_version(),)]
    tables = {name for (name,) in rows_of(data, "SELECT name FROM sqlite_schema")}
    assert {"legal_hold", "erasure", "conversion", "draft", "counter"} <= tables
