"""A message is found by its uid, and a repeat by its source message id, wherever the entry of the index is."""

import asyncio
import re
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from support.old_stores import create_old_database, read_schema
from support.store_builders import NOW, accept, check_books, message, opened, rows_of, state_of

import esb
from esb.admin.store.journal_offline import open_as_migrated
from esb.clock import VirtualClock
from esb.engine.store import maintenance
from esb.engine.store.claim_check import ClaimCheckReader, make_reference
from esb.engine.store.outbox.positions import find_stored
from esb.engine.store.outbox.rows import PendingWrite, add_messages
from esb.engine.store.reader import open_reader, query_each
from esb.engine.store.records import Stored
from esb.engine.store.sqlite import migrations, uid_index
from esb.engine.store.store import Store
from esb.errors import StoreError
from esb.message.ids import NumberedUids, derived_uid, new_uid, uid_of_source_id

DAY = 86400.0
QUEUE = "route.orders"
INSERT = "INSERT INTO message (uid, made, route, accepted_at, state) VALUES (?, ?, 'orders', 0, 'done')"
ENTRIES = "SELECT (SELECT count(*) FROM recent_uid), (SELECT count(*) FROM hashed_uid)"


class Brief:
    body, journey, dead, sent, space = 1.0, 2.0, None, None, None


async def offer(store: Store, source_id: str, source: str = QUEUE, **more: str) -> Stored:
    uid = uid_of_source_id("orders", source_id)
    return await accept(store, **{"uid": uid, **more}, source_id=source_id, source_uid=uid, source=source)


async def sweep(store: Store) -> None:
    """Moves all recent entries."""
    slices = [(at,) for at in range(256)]
    await store.write(lambda transaction: transaction.db.executemany("UPDATE uid_sweep SET slice = ?", slices).rowcount)


async def prune(store: Store, clock: VirtualClock, seconds: float = 10.0) -> None:
    clock.advance(seconds)
    await store.maintenance.run({"orders": Brief()})


@pytest.mark.slow
@pytest.mark.parametrize("is_swept", [False, True], ids=["recent", "swept"])
async def test_a_repeat_is_recognised_for_the_lifetime_of_its_id(tmp_path: Path, is_swept: bool) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        first, twin = await asyncio.gather(offer(store, "a"), offer(store, "a"))
        assert (first.duplicate, twin.duplicate) == (False, True)
        for is_pruned in (False, True):
            if is_pruned:
                await prune(store, clock)
            if is_swept:
                await sweep(store)
            repeat, other = await asyncio.gather(offer(store, "a"), offer(store, f"b{is_pruned}"))
            assert (repeat.duplicate, repeat.uid, repeat.state, other.duplicate) == (True, first.uid, "done", False)
            assert (await state_of(store, first.uid) is None) == is_pruned
        assert (await offer(store, "a", uid=derived_uid("key"), key="the route has a key now")).uid == first.uid
        assert not (await offer(store, "a", f"{QUEUE}.1")).duplicate
        await prune(store, clock, 91 * DAY)
        await sweep(store)
        assert rows_of(tmp_path, ENTRIES) == [(0, 0)]
        assert not (await offer(store, "a")).duplicate
        await check_books(store)


async def test_the_repeat_of_a_pruned_message_learns_how_that_has_ended(tmp_path: Path) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        await offer(store, "a", state="dropped")
        await prune(store, clock)
        assert rows_of(tmp_path, "SELECT id FROM message") == []
        assert (await offer(store, "a")).state == "dropped"


async def test_a_message_that_outlives_its_id_is_still_found_and_recognised(tmp_path: Path) -> None:
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        first = await offer(store, "a", state="quarantined")
        await prune(store, clock, 91 * DAY)
        await sweep(store)
        assert rows_of(tmp_path, "SELECT key FROM ledger") == []
        assert await state_of(store, first.uid) == "quarantined"
        assert (await offer(store, "a")).duplicate


async def test_a_short_lifetime_ends_ids_of_both_forms(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(maintenance, "MIN_RETAINED_IDS", 1)
    clock = VirtualClock(NOW)
    async with opened(tmp_path, clock) as store:
        for hour in range(6):
            await asyncio.gather(offer(store, f"{hour}"), accept(store, source_id=f"named {hour}", source=QUEUE))
            clock.advance(3600)
            await store.maintenance.run({"orders": Brief()}, id_lifetimes={QUEUE: 3600})
        assert rows_of(tmp_path, "SELECT count(*) FROM ledger") == [(6,)]
        assert [(await offer(store, f"{hour}")).duplicate for hour in (2, 3)] == [False, True]


@pytest.mark.parametrize("uid", [new_uid(NOW), derived_uid("a")], ids=["sorted", "hashed"])
async def test_no_uid_is_stored_twice(tmp_path: Path, uid: str) -> None:
    async def insert(count: int) -> None:
        pending_write = PendingWrite(None, None)
        await store.write(
            lambda tx: (
                add_messages(pending_write, [message(uid=uid)] * count, tx.numbers, NOW),
                tx.insert([pending_write]),
            )
        )

    async with opened(tmp_path) as store:
        with pytest.raises(StoreError, match="UNIQUE"):
            await insert(2)
        await insert(1)
        for _ in ("recent", "swept"):
            with pytest.raises(StoreError, match="UNIQUE"):
                await insert(1)
            await sweep(store)


async def test_uids_with_the_same_first_digits_are_told_apart(tmp_path: Path) -> None:
    uids = [f"abcdef01-000{n}-8000-8000-000000000000" for n in range(3)]
    async with opened(tmp_path) as store:
        await accept(store, uid=uids[0])
        await sweep(store)
        await accept(store, uid=uids[1])
        assert [await store.query(uid_index.find_row, uid) for uid in uids] == [1, 2, None]
    query = uid_index.rows_beginning_with("?1")
    found = [sorted(rows_of(tmp_path, query, start)) for start in ("abc", "abcdef01-0001", uids[0], "abd")]
    assert found == [[(1,), (2,)], [(2,)], [(1,)], []]


@pytest.mark.slow
@pytest.mark.parametrize("version", [10, 19, 20])
def test_a_command_finds_a_message_in_a_store_that_is_not_converted(tmp_path: Path, version: int) -> None:
    uid = derived_uid("a")
    create_old_database(tmp_path, version)
    with closing(sqlite3.connect(tmp_path / "esb.db")) as db, db:
        db.execute(INSERT, (uid, "source"))
    for read in (open_reader, open_as_migrated):
        with read(tmp_path) as reader:
            assert reader.query(uid_index.find_row, uid) == 1


@pytest.mark.slow
@pytest.mark.damages_store
async def test_a_store_of_format_20_is_read_and_converted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    old, new = tmp_path / "old", tmp_path / "new"
    rows = [(new_uid(NOW), "source"), (NumberedUids("a").uid(1), "part")]
    rows += [(uid_of_source_id("orders", f"{n}"), "source") for n in range(2000)]
    uids = [uid for uid, _ in rows]
    old.mkdir()
    create_old_database(old, 20)
    with closing(sqlite3.connect(old / "esb.db")) as db, db:
        db.executemany(INSERT, rows)
        db.execute("INSERT INTO body (id, size, data) VALUES (1, 1, x'61')")
        db.execute("UPDATE message SET body = 1, state = 'quarantined', fingerprint = 'f' WHERE id = 3")
        claim = (f"{QUEUE}:pruned", uid_of_source_id("orders", "pruned"), NOW + DAY)
        db.execute("INSERT INTO ledger (scope, key, message, expires) VALUES ('claim', ?, ?, ?)", claim)
    before = [
        rows_of(old, f"SELECT * FROM {table}") for table in ("message", "(SELECT id, state, fingerprint FROM held)")
    ]
    with open_reader(old) as reader:
        assert list(reader.query(find_stored, uids)) == uids
    assert [list(found) for found in query_each([old], lambda db: find_stored(db, uids))] == [uids]
    assert ClaimCheckReader(old).read(make_reference(uids[2], b"a")) == (b"a", "")

    monkeypatch.setattr(migrations, "MOVED_ROWS", 300)
    async with opened(old) as store, opened(new):
        assert [
            rows_of(old, f"SELECT * FROM {table}") for table in ("message", "(SELECT id, state, fingerprint FROM held)")
        ] == before
        assert list(await store.query(find_stored, uids)) == uids
        ((recent, swept),) = rows_of(old, ENTRIES)
        assert (recent + swept, swept > 0) == (2000, True)
        assert [(await offer(store, name)).duplicate for name in ("7", "pruned", "new")] == [True, True, False]
    assert rows_of(old, "PRAGMA integrity_check") == [("ok",)]
    assert read_schema(old / "esb.db") == read_schema(new / "esb.db")


@pytest.mark.parametrize("version", [1, 11, 16, 19])
def test_a_message_is_found_in_an_older_store_that_is_not_converted(tmp_path: Path, version: int) -> None:
    uid = uid_of_source_id("orders", "a")
    create_old_database(tmp_path, version)
    with closing(sqlite3.connect(tmp_path / "esb.db")) as db, db:
        db.execute(INSERT, (uid, "source"))
    with open_reader(tmp_path) as reader:
        assert reader.query(uid_index.find_row, uid) == 1


def test_no_query_compares_a_uid_without_the_index() -> None:
    """Such a query would read all messages. `l.message = m.uid` leads from a message to the ledger."""
    compares = re.compile(r"\b(?:WHERE|AND|OR|ON|BY)\s\(?(?:\w+\.)?uid (?:[=<>]|IN\b|BETWEEN|LIKE|GLOB)")
    assert compares.search("SELECT 1 FROM message m WHERE m.uid = ?")
    texts = {file: file.read_text() for file in Path(esb.__file__).parent.rglob("*.py")}
    found = {file.name for file, text in texts.items() if "uid " in text and compares.search(text)}
    # The uid is the key of `inherited_age`, and the registry finds its parts by the index of `joined`.
    assert found == {"uid_index.py", "ages.py", "registry.py"}
