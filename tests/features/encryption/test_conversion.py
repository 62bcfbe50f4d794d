"""A store gets a key, or a new one, while it is in use. Without its keys it is not opened."""

import asyncio
import re
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest
from support.encryption import NEW_KEY, OLD_KEY, cipher_of
from support.old_stores import create_old_database
from support.store_builders import accept, attempt, check_books, delivery, opened, rows_of, settle
from support.waiting import until

from esb.admin.store import dead_letter_queries, message_keys, message_queries, message_search
from esb.admin.store.message_search import KeyMatch, KeyStart, Search
from esb.engine.store.config_changes import save_definition
from esb.engine.store.encryption import key_names, resealing
from esb.engine.store.encryption.columns import KEY_TABLES
from esb.engine.store.encryption.sealing import cipher_of as cipher_of_connection
from esb.engine.store.journeys import read_journey
from esb.engine.store.reader import open_reader
from esb.engine.store.sqlite import migrations
from esb.engine.store.staged import aggregates
from esb.engine.store.staged.aggregates import AggregationCommit, AggregationGroup, GroupKey
from esb.engine.store.store import Store
from esb.errors import Conflict, StoreError, StoreKeyMissing
from esb.features.cluster.store import cluster_keys
from esb.features.encryption import conversion, key_watcher
from esb.features.encryption.conversion import Conversion, describe_progress
from esb.message.cipher import NO_CIPHER, Cipher

GROUP = GroupKey("orders", "gather", "Jane-group", 1)
CHANGES = pytest.mark.parametrize("before", [(), (OLD_KEY,)], ids=["first key", "rotation"])


def cipher(*keys: str) -> Cipher:
    return cipher_of(*keys) if keys else NO_CIPHER


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resealing, "CHUNK_ROWS", 4)


async def order(store: Store, n: int, payload: bytes = b"p" * 32) -> Any:
    return await accept(
        store, delivery("erp", order_key="Jane-line", values={"path": "Jane-path"}), data=b"Jane-body %d" % n,
        key=f"Jane-once-{n}", source_id=f"Jane-id-{n}-{payload.hex()}", payload=payload, once_for=600.0,
        keys={"customer": f"Jane-{n}"}, headers={"name": "Jane-header"}, about={"name": "Jane.csv"}, caller="Jane",
    )  # fmt: skip


async def fail(store: Store) -> None:
    (row,) = (await accept(store, "crm")).deliveries
    await settle(store, row, "dead", reason="Jane is unknown", attempt=attempt(params={"text": "Jane?"}), note="Jane")


async def fill(folder: Path, *keys: str) -> None:
    async with opened(folder, cipher=cipher(*keys)) as store:
        for n in range(10):
            await order(store, n)
        await fail(store)
        await accept(store, "crm", body=await store.bodies.write(b"Jane-file" * 10_000))
        group = AggregationGroup(name=GROUP, number=1, state=b"Jane-state", about=b"Jane-about")
        await store.write(lambda transaction: aggregates.commit(transaction, AggregationCommit(groups=[group])))
        owned = cluster_keys.ClusterKey("once:orders:Jane", "Jane-once", "first", b"p" * 32, 2e9)
        await store.write(lambda transaction: cluster_keys.claim_keys(transaction, [owned]))
        await store.sources.save_checkpoint("route.orders", b"Jane-checkpoint")
        await store.pauses.set_pause("target", "crm", reason="Jane has called")
        await store.write(partial(save_definition, name="deleted", kind="table", body=b"Jane-deleted" * 10_000))
        await store.write(lambda transaction: transaction.db.execute("DELETE FROM definition"))


def plain_rows(db: sqlite3.Connection) -> dict[str, set[tuple[Any, ...]]]:
    found = {name: db.execute(f"SELECT * FROM {name}").fetchall() for name in (*conversion.TABLES, "held_group")}
    for name in KEY_TABLES:
        found[name] = [(*key_names.open_name(cipher_of_connection(db), row[:2]), *row[2:]) for row in found[name]]
    return {name: set(rows) for name, rows in found.items()}


def files(folder: Path) -> dict[str, bytes]:
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def readable(folder: Path) -> Iterator[str]:
    """The search index has the values in lower case. Four letters in any case would occur in random bytes too often."""
    return (name for name, content in files(folder).items() if re.search(rb"Jane|jane[-. ?]", content))


async def convert_chunks(store: Store, count: int) -> conversion.ConversionPosition:
    return [await store.write(lambda tx: conversion.convert_chunk(tx.db)) for _ in range(count)][-1]


@pytest.mark.slow
async def test_a_new_store_has_no_readable_value_and_nothing_to_convert(tmp_path: Path) -> None:
    await fill(tmp_path / "plain")
    assert "esb.db" in readable(tmp_path / "plain")
    await fill(tmp_path / "sealed", OLD_KEY)
    assert list(readable(tmp_path / "sealed")) == []
    async with opened(tmp_path / "sealed", cipher=cipher(OLD_KEY)) as store:
        assert (Conversion(store).is_pending, await store.query(describe_progress)) == (False, "")


@pytest.mark.slow
@CHANGES
async def test_a_conversion_changes_no_value_and_leaves_none_readable(tmp_path: Path, before: tuple[str, ...]) -> None:
    await fill(tmp_path, *before)
    async with opened(tmp_path, cipher=cipher(*before)) as store:
        rows = await store.query(plain_rows)
    async with opened(tmp_path, cipher=cipher(NEW_KEY, *before)) as store:
        await Conversion(store).run_once()
        await check_books(store)
        assert (tmp_path / "esb.db-wal").exists()
        assert list(readable(tmp_path)) == []
    async with opened(tmp_path, cipher=cipher(NEW_KEY)) as store:
        assert await store.query(plain_rows) == rows
        ((name,),) = rows_of(tmp_path, "SELECT file FROM body WHERE file IS NOT NULL")
        assert store.bodies.read(name) == b"Jane-file" * 10_000


@pytest.mark.slow
@CHANGES
async def test_a_conversion_goes_on_after_a_stop_behind_any_chunk(tmp_path: Path, before: tuple[str, ...]) -> None:
    await fill(tmp_path, *before)
    seen: list[Any] = []
    at = conversion.ConversionPosition()
    while at.table is not None:
        async with opened(tmp_path, cipher=cipher(NEW_KEY, *before)) as store:
            at = await convert_chunks(store, 5)
            seen.append(await store.query(plain_rows))
    assert len(seen) > 5
    assert all(rows == seen[0] for rows in seen)


@pytest.mark.soak(ci_step=4)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "at_start"),
    [((), (NEW_KEY,)), ((OLD_KEY,), (NEW_KEY, OLD_KEY)), ((OLD_KEY,), (OLD_KEY,))],
    ids=["first key", "rotation at the start", "rotation of an open store"],
)
@pytest.mark.parametrize("chunks", [1, 22, 30])
async def test_keys_lines_and_groups_hold_in_the_middle_of_a_conversion(
    tmp_path: Path, before: tuple[str, ...], at_start: tuple[str, ...], chunks: int
) -> None:
    await fill(tmp_path, *before)
    async with opened(tmp_path, cipher=cipher(*at_start)) as store:
        if NEW_KEY not in at_start:
            await key_watcher.use_keys(store, cipher(NEW_KEY, OLD_KEY).keys)
        assert (await convert_chunks(store, chunks)).table is not None
        assert [(await order(store, n)).duplicate for n in range(9)] == [True] * 9
        with pytest.raises(Conflict, match="Jane-once-9"):
            await order(store, 9, b"q" * 32)
        assert (await order(store, 10)).deliveries == [], "it waits in its line"
        await fail(store)
        (group,) = await store.query(dead_letter_queries.group_dead_letters, "dead")
        assert (group.count, group.reason) == (2, "Jane is unknown")
        assert (await store.query(aggregates.read_groups, [GROUP]))[GROUP].state == b"Jane-state"
        late = cluster_keys.ClusterKey("once:orders:Jane", "Jane-once", "second", b"p" * 32, 2e9)
        assert (await store.write(lambda tx: cluster_keys.claim_keys(tx, [late])))[0].node == "first"
        for n in range(11):
            assert len(await store.query(message_queries.messages, key=f"customer=Jane-{n}")) == 1
        await Conversion(store).run_once()
    async with opened(tmp_path, cipher=cipher(NEW_KEY)) as store:
        assert [(await order(store, n)).duplicate for n in range(11)] == [True] * 11
    assert list(readable(tmp_path)) == []


async def test_a_search_finds_keys_their_beginnings_file_names_and_reasons(tmp_path: Path) -> None:
    await fill(tmp_path, OLD_KEY)
    async with opened(tmp_path, cipher=cipher(NEW_KEY, OLD_KEY)) as store:

        async def count(**criteria: Any) -> int:
            return len((await store.query(message_search.find_messages, Search(**criteria), 100, 60.0)).rows)

        assert await store.query(message_keys.find_keys, "jane-3") == [("customer", "Jane-3")]
        [start] = await store.query(message_keys.find_spellings, "jAN")
        assert await count(keys=(KeyMatch("customer", "Jane-3"),)) == 1
        assert await count(key_starts=(KeyStart(("customer",), start),)) == 10
        assert [await count(text=text) for text in ("jane.csv", "is unknown", "jane?", "john")] == [10, 1, 1, 0]


async def test_progress_names_the_rows_and_the_key_that_is_still_needed(tmp_path: Path) -> None:
    await fill(tmp_path, OLD_KEY)
    new, old = cipher(NEW_KEY).key_id, cipher(OLD_KEY).key_id
    async with opened(tmp_path, cipher=cipher(NEW_KEY, OLD_KEY)) as store:
        await store.write(lambda tx: conversion.save_position(tx.db, conversion.ConversionPosition(total=80)))
        await convert_chunks(store, 2)
        expected = f"converting to the key {new}: 10% (8 of 80 rows). Keep the key {old} until it is done"
        assert await store.query(describe_progress) == expected


@pytest.mark.slow
async def test_an_earlier_key_is_kept_while_a_value_has_it(tmp_path: Path) -> None:
    await fill(tmp_path, OLD_KEY)
    async with opened(tmp_path, cipher=cipher(NEW_KEY, OLD_KEY)) as store:
        skipped = conversion.ConversionPosition(("ledger",), total=1)
        await store.write(lambda tx: conversion.save_position(tx.db, skipped))
        with pytest.raises(StoreError, match="values in ledger still have an earlier key"):
            await Conversion(store).run_once()
        assert len(rows_of(tmp_path, "SELECT id FROM store_key")) == 2
        await Conversion(store).run_once()
        assert rows_of(tmp_path, "SELECT id FROM store_key") == [(cipher(NEW_KEY).key_id,)]


@pytest.mark.slow
async def test_a_reader_of_the_old_pages_delays_the_end_and_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(conversion, "RETRY_DELAY_S", 0.01)
    monkeypatch.setattr("esb.admin.store.purge.READER_WAIT_MS", 0)
    await fill(tmp_path)
    async with opened(tmp_path, cipher=cipher(NEW_KEY)) as store:
        with closing(sqlite3.connect(tmp_path / "esb.db", isolation_level=None)) as reader:
            reader.execute("BEGIN")
            reader.execute("SELECT count(*) FROM message").fetchall()
            converter = Conversion(store)
            running = asyncio.create_task(converter.run())
            await until(lambda: "another reader" in converter.error)
        await running
        assert list(readable(tmp_path)) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("keys", "words"), [((), r"\[bus\] encrypt is not set"), ((NEW_KEY,), "Add the missing key")], ids=["none", "wrong"]
)
async def test_without_its_key_a_store_is_neither_opened_nor_migrated_nor_touched(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, keys: tuple[str, ...], words: str
) -> None:
    await fill(tmp_path, OLD_KEY)
    monkeypatch.setattr(migrations, "MIGRATIONS", (*migrations.MIGRATIONS, "CREATE TABLE later (id INTEGER);"))
    before = {name: sha256(content).digest() for name, content in files(tmp_path).items()}
    with pytest.raises(StoreKeyMissing, match=f"the key {cipher(OLD_KEY).key_id}.*{words}"):
        async with opened(tmp_path, cipher=cipher(*keys)):
            pass
    assert {name: sha256(content).digest() for name, content in files(tmp_path).items()} == before
    with pytest.raises(StoreKeyMissing), open_reader(tmp_path):
        pass


@pytest.mark.slow
async def test_both_keys_are_needed_until_a_rotation_has_ended(tmp_path: Path) -> None:
    await fill(tmp_path, OLD_KEY)
    async with opened(tmp_path, cipher=cipher(NEW_KEY, OLD_KEY)) as store:
        await convert_chunks(store, 10)
    for key in (OLD_KEY, NEW_KEY):
        with pytest.raises(StoreKeyMissing):
            async with opened(tmp_path, cipher=cipher(key)):
                pass
    async with opened(tmp_path, cipher=cipher(OLD_KEY, NEW_KEY)) as store:  # the rotation is taken back
        await Conversion(store).run_once()
    async with opened(tmp_path, cipher=cipher(OLD_KEY)) as store:
        assert (await order(store, 0)).duplicate


@pytest.mark.slow
@pytest.mark.parametrize("version", [11, 16])
@pytest.mark.damages_store
async def test_a_store_of_an_earlier_release_is_migrated_and_encrypted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, version: int
) -> None:
    create_old_database(tmp_path, version)
    with closing(sqlite3.connect(tmp_path / "esb.db", isolation_level=None)) as db:
        db.executescript(_OLD_ROWS)
    async with opened(tmp_path, cipher=cipher(NEW_KEY)) as store:
        await Conversion(store).run_once()
        journey = await store.query(read_journey, (await store.query(message_queries.messages, key="Jane-1"))[0].uid)
        assert (journey.body, journey.message.reason) == (b"Jane-body", "Jane is unknown")
        assert list(readable(tmp_path)) == []


_OLD_ROWS = """INSERT INTO body (id, size, data) VALUES (1, 9, CAST('Jane-body' AS BLOB));
INSERT INTO message (id, uid, made, route, accepted_at, state, reason, fingerprint, body)
VALUES (1, 'a', 'source', 'orders', 1, 'quarantined', 'Jane is unknown', 'Jane is unknown', 1);
INSERT INTO keyed VALUES ('Jane-1', 'customer', 1);
INSERT INTO action VALUES (1, 'ann', 'pause', 'route orders', 'Jane has called');"""
