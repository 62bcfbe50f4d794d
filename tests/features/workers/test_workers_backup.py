"""The stores of several workers: copied as of one moment while they write, and put back together (R27, R29)."""

import asyncio
import shutil
import sqlite3
from contextlib import AsyncExitStack, closing
from pathlib import Path

import pytest
from support.store_builders import NOW, accept, check_books, opened, rows_of

from esb.admin.store.backup import refuse_unfinished_restore
from esb.admin.store.data_folder import (
    JOINED_MARK,
    read_worker_count,
    save_worker_count,
    worker_folder,
)
from esb.clock import VirtualClock
from esb.engine.store.pause_table import read_pauses
from esb.engine.store.store import Store
from esb.errors import StoreError
from esb.features.workers.backup import back_up_all, restore_all

LARGE = b"0123456789abcdef" * 8192
LATER = NOW + 3600


async def crew(stack: AsyncExitStack, data: Path, count: int = 2) -> list[Store]:
    save_worker_count(data, count)
    return [await stack.enter_async_context(opened(worker_folder(data, number))) for number in range(1, count + 1)]


def is_locked(folder: Path) -> bool:
    with closing(sqlite3.connect(folder / "esb.db", isolation_level=None, timeout=0)) as db:
        try:
            db.execute("BEGIN IMMEDIATE")
        except sqlite3.OperationalError:
            return True
    return False


async def test_all_stores_are_copied_as_they_are_while_none_is_written_r27(tmp_path: Path) -> None:
    """So that what one worker hands to another is in the copy of the one or of the other."""
    data = tmp_path / "var"
    async with AsyncExitStack() as stack:
        await crew(stack, data)
        with closing(sqlite3.connect(worker_folder(data, 2) / "esb.db", isolation_level=None)) as writing:
            writing.execute("BEGIN IMMEDIATE")
            copying = asyncio.ensure_future(asyncio.to_thread(back_up_all, data, tmp_path / "copy", NOW))
            while not copying.done() and not is_locked(worker_folder(data, 1)):
                await asyncio.sleep(0)
            assert not copying.done(), "it waits for the second worker, and the first is held meanwhile"
            writing.execute("INSERT INTO cursor (source, value) VALUES ('a', x'07')")
            writing.execute("COMMIT")
        await copying
        assert not is_locked(worker_folder(data, 1))
    assert rows_of(worker_folder(tmp_path / "copy", 2), "SELECT source FROM cursor WHERE name = ''") == [("a",)]


@pytest.mark.slow
async def test_the_stores_of_workers_are_put_back_together_and_each_is_another_generation_r29(tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        one, two = await crew(stack, tmp_path / "var")
        await accept(one, "erp", body=await one.bodies.write(LARGE))
        for _ in range(2):
            await accept(two, "erp")
        (tmp_path / "var" / "leases").mkdir()
        (tmp_path / "var" / "leases" / "a.checkpoint").write_bytes(b"7")
        await asyncio.to_thread(back_up_all, tmp_path / "var", tmp_path / "copy", NOW)
    made = restore_all(tmp_path / "copy", tmp_path / "new", LATER)
    assert (made.copied.deliveries, made.bodies, made.balanced) == (3, 1, True)
    assert read_worker_count(tmp_path / "new") == 2
    assert sorted(path.name for path in (tmp_path / "new").iterdir()) == ["leases", "lock", "workers"]
    assert (tmp_path / "new" / "leases" / "a.checkpoint").read_bytes() == b"7"
    for number, waiting in ((1, 1), (2, 2)):
        async with opened(worker_folder(tmp_path / "new", number), VirtualClock(LATER)) as store:
            assert store.start.generation == int(LATER)
            (pause,) = await store.read(read_pauses)
            assert f"{waiting} deliveries wait and may be repeated" in pause.reason
            await check_books(store)
    with pytest.raises(StoreError, match="Move .* aside") as refused:
        restore_all(tmp_path / "copy", tmp_path / "new", LATER)
    assert refused.value.code == "S561"


async def test_a_body_that_is_deleted_during_a_backup_stays_until_the_copy_is_whole_r7(tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        (one,) = await crew(stack, tmp_path / "var", 1)
        kept = await one.bodies.write(LARGE)
        name = str(kept.file)
        with one.bodies.locked():
            one.bodies.remove([name])
            assert (one.bodies.folder / name).exists()
        assert not (one.bodies.folder / name).exists()


async def test_a_restore_that_was_broken_off_between_two_stores_is_not_started(tmp_path: Path) -> None:
    refuse_unfinished_restore(tmp_path)
    (tmp_path / "restoring").mkdir()
    with pytest.raises(StoreError, match="interrupted") as refused:
        refuse_unfinished_restore(tmp_path)
    assert refused.value.code == "S567"


async def test_a_folder_that_was_copied_while_a_bus_ran_on_it_is_held_as_a_restored_one_r29(tmp_path: Path) -> None:
    async with opened(tmp_path / "var") as store:
        await accept(store, "erp")
        await asyncio.to_thread(shutil.copytree, tmp_path / "var", tmp_path / "elsewhere")
    for _ in range(2):
        async with opened(tmp_path / "elsewhere", VirtualClock(LATER)) as store:
            assert store.start.generation == int(LATER)
            (pause,) = await store.read(read_pauses)
            assert "1 deliveries wait and may be repeated" in pause.reason


async def test_a_store_that_has_moved_goes_on_wherever_it_is_now(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On its disk, to another disk after a clean end, or where files have other numbers after each mount."""

    async def goes_on(folder: Path) -> None:
        async with opened(folder) as store:
            assert (store.start.generation, await store.read(read_pauses)) == (generation, [])

    async with opened(tmp_path / "var") as store:
        await accept(store, "erp")
        generation = store.start.generation
        await asyncio.to_thread(shutil.copytree, tmp_path / "var", tmp_path / "mounted")
    (tmp_path / "var").rename(tmp_path / "moved")
    await goes_on(tmp_path / "moved")
    shutil.copytree(tmp_path / "moved", tmp_path / "elsewhere")
    await goes_on(tmp_path / "elsewhere")
    monkeypatch.setattr("esb.engine.store.restored_copy.file_system", lambda folder: "fuse.gocryptfs")
    await goes_on(tmp_path / "mounted")


@pytest.mark.slow
@pytest.mark.parametrize("has_mark", [False, True])
async def test_restored_workers_keep_their_routes_r27(tmp_path: Path, has_mark: bool) -> None:
    async with AsyncExitStack() as stack:
        await crew(stack, tmp_path / "var")
    if has_mark:
        (tmp_path / "var" / JOINED_MARK).touch()
    back_up_all(tmp_path / "var", tmp_path / "copy", NOW)
    restore_all(tmp_path / "copy", tmp_path / "new", LATER)
    assert (tmp_path / "new" / JOINED_MARK).exists() == has_mark
