"""Workers convert their stores at the same time, so the disk needs room for all."""

from pathlib import Path

import pytest
from support.bus_process import ESB, BusProcess
from support.faulty_bus import ended, make, small_disk
from support.order_bus import rewrite_in_version
from support.room import leave_free
from support.store_builders import opened, rows_of


@pytest.mark.slow
async def test_no_worker_starts_when_the_room_suffices_for_only_one_store(tmp_path: Path) -> None:
    with small_disk(disk := tmp_path / "disk", "20m"):
        make(tmp_path, bus='data = "disk/var"')
        stores = [disk / "var/workers" / number for number in "12"]
        for folder in stores:
            async with opened(folder):
                pass
            rewrite_in_version(folder / "esb.db", 19)
        leave_free(disk, 3_500_000)
        bus = BusProcess(tmp_path, [*ESB, "run", "--workers", "2"])
        bus.start()
        assert await ended(bus) == 3, bus.tail()
        assert "S521 converting the stores of all workers needs" in bus.tail()
        assert [rows_of(folder, "PRAGMA user_version") for folder in stores] == [[(19,)], [(19,)]]
