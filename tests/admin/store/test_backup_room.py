"""A backup leaves room for the bus and keeps the last good copy. Its failure is a problem until one succeeds."""

import asyncio
import shutil
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from esb.admin.control_bus import ControlBus, create_control_bus
from esb.admin.monitoring.health import list_problems
from esb.admin.operation.backup import back_up_store, make_backup
from esb.admin.store.backup_room import MIN_FREE_BYTES, measure_backup
from esb.config.dated_backups import dated_place
from esb.config.loader import load
from esb.engine.store.sqlite.disk_reserve import RESERVE_BYTES
from esb.errors import StoreCorrupt, StoreError
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness, write_config

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
to = ["erp"]
"""


@pytest.fixture
async def control(tmp_path: Path) -> AsyncIterator[ControlBus]:
    registry = load_plugins()
    async with open_config_harness(load(write_config(tmp_path, CONFIG, {}), registry), registry, tmp_path) as bus:
        yield create_control_bus(bus.bus)


async def back_up(control: ControlBus, night: int) -> Path:
    place = dated_place(control.config.data_folder / "backups", night * 86400)
    await back_up_store(control, {"place": str(place), "dated": True})
    return place


async def failures(control: ControlBus) -> list[str]:
    """As another process finds them."""
    stopped = ControlBus(control.config, control.access, None)
    return [item["reason"] for item in await list_problems(stopped) if item["component"] == "backup"]


def limit_disk(monkeypatch: pytest.MonkeyPatch, backups: Path, room: int) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(free=room - measure_backup(backups)))


async def test_old_and_incomplete_backups_make_room(control: ControlBus, monkeypatch: pytest.MonkeyPatch) -> None:
    first = await back_up(control, 0)
    first.with_name("esb-1969-01-01T000000Z.part").mkdir()
    limit_disk(monkeypatch, first.parent, RESERVE_BYTES + int(4.5 * measure_backup(first)))
    places = [await back_up(control, night) for night in range(1, 6)]
    assert sorted(first.parent.iterdir()) == places[-3:]
    assert await failures(control) == []


async def test_without_room_the_last_good_copy_stays_and_the_status_is_red_until_a_success(
    control: ControlBus, monkeypatch: pytest.MonkeyPatch
) -> None:
    good = await back_up(control, 0)
    damaged = await back_up(control, 1)
    (damaged / "esb.db").write_text("damaged")
    limit_disk(monkeypatch, good.parent, MIN_FREE_BYTES + int(1.5 * measure_backup(good)))
    with pytest.raises(StoreError, match="the room that the bus needs"):
        await back_up(control, 2)
    assert sorted(good.parent.iterdir()) == [good, damaged]
    assert ["Free 1 MB" in reason for reason in await failures(control)] == [True]
    monkeypatch.undo()
    await back_up(control, 3)
    assert await failures(control) == []


async def test_a_damaged_copy_is_no_success(control: ControlBus, tmp_path: Path) -> None:
    async def copy(place: Path) -> None:
        await control.access.copy_to(place)
        (place / "esb.db").write_text("damaged")

    with pytest.raises(StoreCorrupt):
        await make_backup(control.config.data_folder, {"place": str(tmp_path / "copy"), "dated": True}, copy)
    assert not (tmp_path / "copy").exists() and await failures(control)


async def test_a_running_backup_is_no_problem_but_an_interrupted_one_is(control: ControlBus, tmp_path: Path) -> None:
    async def copy(place: Path) -> None:
        assert await failures(control) == []
        raise asyncio.CancelledError

    with pytest.raises(asyncio.CancelledError):
        await make_backup(control.config.data_folder, {"place": str(tmp_path / "copy")}, copy)
    assert ["interrupted" in reason for reason in await failures(control)] == [True]
