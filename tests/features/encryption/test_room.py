"""The encryption of a store checks its room before it converts a message."""

import asyncio
from pathlib import Path

import pytest
from support.encryption import NEW_KEY, OLD_KEY, cipher_of, is_converted
from support.faulty_bus import small_disk
from support.room import leave_free, named_megabytes
from support.store_builders import accept, opened, rows_of

from esb.admin.store import purge
from esb.errors import StoreFull
from esb.features.encryption.conversion import Conversion


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "large"), [((), 1), ((), 25_000_000), ((OLD_KEY,), 25_000_000)], ids=["rows", "file", "rotation"]
)
async def test_the_conversion_waits_unbegun_and_ends_with_the_room_that_it_names(
    tmp_path: Path, before: tuple[str, ...], large: int
) -> None:
    with small_disk(disk := tmp_path / "disk", "90m"):
        async with opened(disk / "var", cipher=cipher_of(*before) if before else None) as store:
            await asyncio.gather(*(accept(store, "erp") for _ in range(1000)))
            await accept(store, "erp", body=await store.bodies.write(bytes(large)))
        bodies = rows_of(disk / "var", "SELECT data FROM body")
        async with opened(disk / "var", cipher=cipher_of(NEW_KEY, *before)) as store:
            leave_free(disk, 1_100_000)
            with pytest.raises(StoreFull, match=r"encrypting the store needs .* only 1 MB are free") as refused:
                await Conversion(store).run_once()
            assert (refused.value.code, rows_of(disk / "var", "SELECT data FROM body")) == ("S521", bodies)
            leave_free(disk, named_megabytes(str(refused.value)) * 1_000_000 + 5000)
            await Conversion(store).run_once()
        assert is_converted(disk / "var")


def test_a_large_database_needs_room_in_the_folder_for_temporary_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with small_disk(disk := tmp_path / "disk", "1m"):
        monkeypatch.setenv("SQLITE_TMPDIR", str(disk))
        purge.require_room_to_rewrite(tmp_path, purge.MAX_MEMORY_BYTES, "work")
        with pytest.raises(StoreFull, match=f"needs 65 MB of free disk space in {disk}"):
            purge.require_room_to_rewrite(tmp_path, purge.MAX_MEMORY_BYTES + 1, "work")
