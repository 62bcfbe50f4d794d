"""A copy of the store and the way back: whole or not there, another generation, and held until a person agrees (R29)."""

import hashlib
from pathlib import Path

import pytest
from support.order_bus import rewrite_in_version
from support.store_builders import NOW, accept, body_of, check_books, opened, rows_of, settle

from esb.admin.store import message_queries
from esb.admin.store.backup import back_up_open, restore
from esb.clock import VirtualClock
from esb.engine.store.outbox.engine_queries import read_due
from esb.engine.store.pause_table import read_pauses
from esb.engine.store.store import Store
from esb.errors import StoreCorrupt, StoreError, StoreLocked

LARGE = b"0123456789abcdef" * 8192
LATER = NOW + 3600


async def backed_up(folder: Path, place: Path) -> str:
    """A store with one delivered and two waiting deliveries, one of them large, copied; gives the uid of the last."""
    async with opened(folder) as store:
        (row,) = (await accept(store, "erp")).deliveries
        await settle(store, row)
        await accept(store, "erp", body=await store.bodies.write(LARGE))
        last = await accept(store, "shop")
        await back_up_open(store, place)
    return last.uid


async def held(store: Store) -> dict[tuple[str, str], tuple[str, str]]:
    return {(item.scope, item.name): (item.by, item.reason) for item in await store.read(read_pauses)}


@pytest.mark.slow
async def test_a_restored_store_is_another_generation_and_says_what_may_repeat_r29(tmp_path: Path) -> None:
    await backed_up(tmp_path / "var", tmp_path / "copy")
    made = restore(tmp_path / "copy", tmp_path / "new", LATER)
    assert (made.copied.deliveries, made.copied.messages, made.bodies, made.balanced) == (2, 0, 1, True)
    assert made.copied.taken == "2025-06-15T15:06:40+00:00"
    (before,) = rows_of(tmp_path / "var", "SELECT id, generation FROM node")
    async with opened(tmp_path / "new", VirtualClock(LATER)) as store:
        assert (store.node, store.start.generation) == (before[0], int(LATER))
        assert store.start.clean
        pauses = await held(store)
        assert pauses.keys() == {("bus", "")}
        by, reason = pauses["bus", ""]
        assert by == "restore"
        assert "2 deliveries wait and may be repeated" in reason
        await check_books(store)
        (large,), _ = await store.read(read_due, "erp", LATER, 10)
        assert await store.body_rows.read(large.body_id) == LARGE
        (action,) = await store.query(message_queries.actions)
        assert (action.what, action.why) == ("restore", reason)
    async with opened(tmp_path / "new", VirtualClock(LATER + 9)) as store:
        assert store.start.generation == int(LATER), "only the first start is one of a copy"


async def test_two_restores_of_one_backup_are_two_generations_r29(tmp_path: Path) -> None:
    await backed_up(tmp_path / "var", tmp_path / "copy")
    found = []
    for number, at in enumerate((LATER, LATER + 60)):
        restore(tmp_path / "copy", tmp_path / str(number), at)
        async with opened(tmp_path / str(number), VirtualClock(at)) as store:
            found.append(store.start.generation)
    assert found[0] < found[1]


async def test_a_backup_that_is_copied_by_hand_is_held_too_r29(tmp_path: Path) -> None:
    await backed_up(tmp_path / "var", tmp_path / "copy")
    async with opened(tmp_path / "copy", VirtualClock(LATER)) as store:
        assert store.start.generation == int(LATER)
        assert (await held(store)).keys() == {("bus", "")}


async def test_the_data_of_a_stopped_bus_can_be_restored_with_what_its_wal_holds(tmp_path: Path) -> None:
    async with opened(tmp_path / "var") as store:
        await accept(store, "erp")
        with pytest.raises(StoreLocked):
            restore(tmp_path / "var", tmp_path / "new", LATER)
        (tmp_path / "dead").mkdir()
        for name in ("esb.db", "esb.db-wal"):
            (tmp_path / "dead" / name).write_bytes((tmp_path / "var" / name).read_bytes())
        (tmp_path / "dead" / "bodies").mkdir()
    assert restore(tmp_path / "dead", tmp_path / "new", LATER).copied.deliveries == 1


async def test_a_store_that_is_there_is_never_replaced(tmp_path: Path) -> None:
    await backed_up(tmp_path / "var", tmp_path / "copy")
    before = hashlib.sha256((tmp_path / "var" / "esb.db").read_bytes()).digest()
    for name in ("esb.db", None):
        with pytest.raises(StoreError, match="Move .* aside") as refused:
            restore(tmp_path / "copy", tmp_path / "var", LATER)
        assert refused.value.code == "S561"
        if name is not None:
            assert hashlib.sha256((tmp_path / "var" / name).read_bytes()).digest() == before
            (tmp_path / "var" / name).unlink()


async def test_a_restore_that_was_broken_off_is_done_again(tmp_path: Path) -> None:
    await backed_up(tmp_path / "var", tmp_path / "copy")
    (body,) = (tmp_path / "copy" / "bodies").iterdir()
    kept = body.read_bytes()
    body.write_bytes(kept[:-1] + b"!")
    with pytest.raises(StoreCorrupt, match="not the body that was accepted"):
        restore(tmp_path / "copy", tmp_path / "new", LATER)
    assert not (tmp_path / "new" / "esb.db").exists()
    (tmp_path / "new" / "esb.db.restored-wal").write_bytes(b"of another file")
    body.write_bytes(kept)
    assert restore(tmp_path / "copy", tmp_path / "new", LATER).bodies == 1
    assert sorted(path.name for path in (tmp_path / "new").iterdir()) == ["bodies", "esb.db", "lock"]


@pytest.mark.slow
async def test_work_that_an_older_store_had_under_way_is_not_blamed_on_the_restored_one(tmp_path: Path) -> None:
    """The ring of what was committed is newer than any backup: S531 would refuse it."""
    await backed_up(tmp_path / "var", tmp_path / "copy")
    async with opened(tmp_path / "var") as store:
        await accept(store, "erp")
    (tmp_path / "var" / "esb.db").unlink()
    for path in (tmp_path / "var" / "bodies").iterdir():
        path.unlink()
    restore(tmp_path / "copy", tmp_path / "var", LATER)
    async with opened(tmp_path / "var", VirtualClock(LATER)) as store:
        await check_books(store)


async def test_a_damaged_backup_and_a_folder_that_is_no_backup_are_refused(tmp_path: Path) -> None:
    await backed_up(tmp_path / "var", tmp_path / "copy")
    (tmp_path / "none").mkdir()
    with pytest.raises(StoreError, match="no backup") as refused:
        restore(tmp_path / "none", tmp_path / "new", LATER)
    assert refused.value.code == "S560"
    file = tmp_path / "copy" / "esb.db"
    file.write_bytes(file.read_bytes()[:8192] + b"\xff" * 16384 + file.read_bytes()[24576:])
    with pytest.raises(StoreCorrupt):
        restore(tmp_path / "copy", tmp_path / "new", LATER)
    assert not (tmp_path / "new" / "esb.db").exists()


async def test_a_backup_that_fails_leaves_nothing_and_one_that_is_there_is_kept(tmp_path: Path) -> None:
    async with opened(tmp_path / "var") as store:
        kept = await store.bodies.write(LARGE)
        await accept(store, "erp", body=kept)
        body = tmp_path / "var" / "bodies" / str(kept.file)
        body.rename(tmp_path / "aside")
        with pytest.raises(StoreError, match="No such file"):
            await back_up_open(store, tmp_path / "copy")
        (tmp_path / "aside").rename(body)
        assert sorted(path.name for path in tmp_path.iterdir()) == ["var"]
        await back_up_open(store, tmp_path / "copy")
        with pytest.raises(StoreError, match="already exists") as refused:
            await back_up_open(store, tmp_path / "copy")
        assert refused.value.code == "S562"
        assert sorted(path.name for path in (tmp_path / "copy").iterdir()) == ["bodies", "esb.db"]


async def test_parts_that_are_not_made_yet_are_reported_beside_the_deliveries(tmp_path: Path) -> None:
    async with opened(tmp_path / "var") as store:
        await accept(store, "erp", body=body_of(b"{}"))
        await accept(store, stage="split")
        await back_up_open(store, tmp_path / "copy")
    made = restore(tmp_path / "copy", tmp_path / "new", LATER)
    assert "1 deliveries wait and may be repeated, and 1 messages are not planned completely" in str(made.copied)


@pytest.mark.parametrize("version", [11, 22, 24])
async def test_the_backup_of_an_earlier_release_is_restored(tmp_path: Path, version: int) -> None:
    await backed_up(tmp_path / "var", tmp_path / "copy")
    rewrite_in_version(tmp_path / "copy" / "esb.db", version)
    made = restore(tmp_path / "copy", tmp_path / "new", LATER)
    assert (made.copied.deliveries, made.balanced) == (2, True)
