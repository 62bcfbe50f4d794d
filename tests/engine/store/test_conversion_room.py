"""A conversion of the store checks its room first, and the room that it names is enough."""

import asyncio
import os
from pathlib import Path

import pytest
from support.faulty_bus import small_disk
from support.order_bus import rewrite_in_version
from support.room import leave_free, named_megabytes
from support.store_builders import NOW, accept, check_books, opened, rows_of

from esb.admin.store.backup import restore
from esb.admin.store.journal_offline import chain_offline
from esb.engine.store.sqlite.migrations import schema_version
from esb.errors import StoreFull


@pytest.mark.slow
@pytest.mark.parametrize("version", [11, 19])
async def test_a_restored_old_store_is_refused_unchanged_and_converted_with_the_room_that_is_named(
    tmp_path: Path, version: int
) -> None:
    async with opened(tmp_path / "old") as store:
        await asyncio.gather(*(accept(store, "erp", source_id=f"id-{number}") for number in range(4000)))
    rewrite_in_version(tmp_path / "old/esb.db", version)
    with small_disk(tmp_path / "disk", "40m"):
        folder = tmp_path / "disk/var"
        restore(tmp_path / "old", folder, NOW)
        before = (folder / "esb.db").read_bytes()
        leave_free(folder.parent, 1_200_000)
        with pytest.raises(StoreFull, match="only 0 MB are free") as refused:
            async with opened(folder):
                pass
        assert (refused.value.code, (folder / "esb.db").read_bytes() == before) == ("S521", True)
        leave_free(folder.parent, named_megabytes(str(refused.value)) * 1_000_000 + 50_000)
        async with opened(folder) as store:
            await check_books(store)
        assert rows_of(folder, "PRAGMA user_version") == [(schema_version(),)]


async def test_bodies_need_no_room_and_neither_does_a_store_of_this_version(tmp_path: Path) -> None:
    with small_disk(tmp_path / "disk", "40m"):
        folder = tmp_path / "disk/var"
        async with opened(folder) as store:
            for _ in range(100):
                await accept(store, "erp", data=os.urandom(60_000))
        leave_free(folder.parent, 900_000)
        async with opened(folder):
            pass
        leave_free(folder.parent, 20_000_000)
        rewrite_in_version(folder / "esb.db", 19)
        leave_free(folder.parent, 5_000_000)
        async with opened(folder) as store:
            await check_books(store)


async def test_the_store_of_a_former_worker_is_not_converted_without_room(tmp_path: Path) -> None:
    with small_disk(tmp_path / "disk", "8m"):
        folder = tmp_path / "disk/var"
        async with opened(folder):
            pass
        rewrite_in_version(folder / "esb.db", 11)
        leave_free(folder.parent, 500_000)
        with pytest.raises(StoreFull, match="converting the store needs"):
            chain_offline(folder)
        assert rows_of(folder, "PRAGMA user_version") == [(11,)]
