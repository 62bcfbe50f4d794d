"""An open store gets a new key while it is read and written."""

import asyncio
import sqlite3
import threading
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from support.encryption import NEW_KEY, OLD_KEY, cipher_of, encrypting
from support.store_builders import accept, check_books, delivery, opened, rows_of
from support.waiting import until

from esb.config.loader import load
from esb.engine.store.encryption import resealing
from esb.engine.store.journeys import read_journey
from esb.engine.store.reader import open_reader
from esb.engine.store.staged import aggregates
from esb.engine.store.staged.aggregates import AggregationCommit, AggregationGroup, GroupKey
from esb.engine.store.store import Store
from esb.engine.store.writer import CommitUnknown
from esb.errors import OutcomeUnknown, StoreError, StoreKeyMissing
from esb.features.encryption import key_watcher
from esb.features.encryption.conversion import Conversion
from esb.features.workers.worker_group import WorkerGroup
from esb.plugin.registry import load_plugins

OLD, NEW, BOTH = cipher_of(OLD_KEY), cipher_of(NEW_KEY), cipher_of(NEW_KEY, OLD_KEY)
GROUP = GroupKey("orders", "gather", "Jane", 1)


async def open_group(store: Store) -> None:
    group = AggregationGroup(name=GROUP, number=1, state=b"state", about=b"about")
    await store.write(lambda transaction: aggregates.commit(transaction, AggregationCommit(groups=[group])))


async def waits_in_line(store: Store) -> bool:
    return not (await accept(store, delivery("erp", order_key="Jane"))).deliveries


@pytest.mark.slow
async def test_no_read_and_no_write_sees_a_mixture_of_keys(tmp_path: Path) -> None:
    async def read() -> None:
        while not changing.done():
            assert GROUP in await store.query(aggregates.read_groups, [GROUP])

    async def write() -> None:
        while not changing.done():
            assert await waits_in_line(store)

    async def change() -> None:
        for keys in (BOTH.keys, cipher_of(OLD_KEY, NEW_KEY).keys) * 15 + (BOTH.keys,):
            await key_watcher.use_keys(store, keys)

    async with opened(tmp_path, cipher=OLD) as store:
        await open_group(store)
        assert not await waits_in_line(store)
        changing = asyncio.create_task(change())
        await asyncio.gather(changing, write(), *(read() for _ in range(8)))
        await Conversion(store).run_once()
        await check_books(store)
    async with opened(tmp_path, cipher=NEW) as store:
        assert await waits_in_line(store)
    assert OLD.keys.all == (OLD.keys.current,), "the store has changed a cipher of its own"


async def test_the_change_waits_for_a_query_that_has_begun(tmp_path: Path) -> None:
    begun, go_on = threading.Event(), threading.Event()

    def slow(db: sqlite3.Connection) -> bool:
        begun.set()
        go_on.wait(60)
        return GROUP in aggregates.read_groups(db, [GROUP])

    async with opened(tmp_path, cipher=OLD) as store:
        await open_group(store)
        reading = asyncio.ensure_future(store.query(slow))
        await until(begun.is_set)
        changing = asyncio.create_task(key_watcher.use_keys(store, BOTH.keys))
        for _ in range(5):
            await accept(store, "erp")
        assert store.cipher.key_id == OLD.key_id
        go_on.set()
        assert await reading
        await changing
        assert store.cipher.key_id == NEW.key_id


async def test_a_reader_from_before_opens_values_of_the_new_key(tmp_path: Path) -> None:
    async with opened(tmp_path, cipher=OLD) as store:
        with open_reader(tmp_path) as reader:
            await key_watcher.use_keys(store, BOTH.keys)
            stored = await accept(store, "erp", data=b"Jane")
            assert reader.query(read_journey, stored.uid).body == b"Jane"


async def test_a_reader_of_another_process_fails_when_it_may_have_met_a_key_that_it_lacks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with opened(tmp_path, cipher=OLD) as store:
        monkeypatch.setattr("esb.engine.store.sqlite.open_checks.find_cipher", lambda folder: OLD)
        with pytest.raises(StoreKeyMissing, match=NEW.key_id), open_reader(tmp_path):
            await key_watcher.use_keys(store, BOTH.keys)


@pytest.mark.slow
async def test_a_large_body_that_began_with_the_old_key_is_converted_too(tmp_path: Path) -> None:
    piece, halfway, go_on = b"Jane" * 20_000, asyncio.Event(), asyncio.Event()

    async def upload() -> AsyncIterator[bytes]:
        yield piece
        halfway.set()
        await go_on.wait()
        yield piece

    async with opened(tmp_path, cipher=OLD) as store:
        writing = asyncio.create_task(store.bodies.write(upload()))
        await halfway.wait()
        await key_watcher.use_keys(store, BOTH.keys)
        conversion = Conversion(store)
        converting = asyncio.create_task(conversion.run_once())
        await until(lambda: converting.done() or "being received" in conversion.activity)
        go_on.set()
        body = await writing
        await accept(store, "erp", body=body)
        await converting
    async with opened(tmp_path, cipher=NEW) as store:
        assert store.bodies.read(body.file) == piece * 2


async def test_a_key_that_the_store_needs_is_not_given_up(tmp_path: Path) -> None:
    async with opened(tmp_path, cipher=OLD) as store:
        assert not await waits_in_line(store)
        with pytest.raises(StoreKeyMissing, match=OLD.key_id):
            await key_watcher.use_keys(store, NEW.keys)
        assert (store.cipher.key_id, Conversion(store).is_pending) == (OLD.key_id, False)
        assert await waits_in_line(store)


async def test_a_change_that_fails_leaves_the_old_key_in_use(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    begin = resealing.begin

    def failing(db: sqlite3.Connection) -> None:
        begin(db)
        db.execute("SELECT * FROM nothing")

    async with opened(tmp_path, cipher=OLD) as store:
        assert not await waits_in_line(store)
        monkeypatch.setattr(resealing, "begin", failing)
        with pytest.raises(StoreError):
            await key_watcher.use_keys(store, BOTH.keys)
        assert await waits_in_line(store)
        assert (store.cipher.key_id, rows_of(tmp_path, "SELECT id FROM store_key")) == (OLD.key_id, [(OLD.key_id,)])


@pytest.mark.parametrize(("end", "key_id"), [("COMMIT", NEW.key_id), ("ROLLBACK", OLD.key_id)])
async def test_after_a_commit_with_an_unknown_outcome_the_file_decides(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, end: str, key_id: str
) -> None:
    def unknown(db: sqlite3.Connection) -> None:
        db.execute(end)
        raise CommitUnknown(sqlite3.OperationalError("disk I/O error"))

    monkeypatch.setattr(key_watcher, "_commit", unknown)
    async with opened(tmp_path, cipher=OLD) as store:
        await open_group(store)
        assert not await waits_in_line(store)
        with pytest.raises(OutcomeUnknown):
            await key_watcher.use_keys(store, BOTH.keys)
        assert (store.cipher.key_id, store.keys.current) == (key_id, key_id)
        assert await waits_in_line(store)
        assert GROUP in await store.query(aggregates.read_groups, [GROUP])


@pytest.mark.slow
@pytest.mark.parametrize("secret", [[NEW_KEY, OLD_KEY], [NEW_KEY], ["short"]], ids=["new", "old one missing", "short"])
async def test_a_worker_seals_shared_files_with_the_key_of_its_store(tmp_path: Path, secret: list[str]) -> None:
    """The secret may have a key that is corrected before the store takes it."""
    (tmp_path / "routes.toml").write_text(encrypting("esb = 2\n", tmp_path, OLD_KEY))
    workers = WorkerGroup(1, 2, load(tmp_path / "routes.toml", load_plugins()).data_folder)
    async with opened(workers.own_folder, cipher=OLD) as store:
        encrypting("", tmp_path, *secret)
        workers.save_checkpoint("source", b"position")
        assert OLD.open(workers.shared_file("source", "checkpoint").read_bytes()) == b"position"
        assert workers.read_checkpoint("source") == b"position"
        await key_watcher.use_keys(store, BOTH.keys)
        workers.save_checkpoint("source", b"later")
        assert NEW.open(workers.shared_file("source", "checkpoint").read_bytes()) == b"later"
