"""The history of a released message shows the cases of the configuration that has decided on it."""

from pathlib import Path

import pytest
from support.order_bus import command, open_bus, send

from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import release_held

pytestmark = pytest.mark.slow

BEFORE = """cases = [{ name = "first", when = 'body.number == "1"', to = ["erp"] }]"""


async def release_after_change(folder: Path, name: str) -> str:
    async with open_bus(folder, route=BEFORE) as bus:
        uid = await send(bus)
        after = BEFORE.replace("first", name).replace('== "1"', '!= "2"')
        await bus.apply_config(bus.bus.config.file.read_text().replace(BEFORE, after))
        await release_held(create_control_bus(bus.bus), {"kind": "parked", "ids": [uid]})
        await bus.settled()
        assert len(bus.targets["erp"].bodies) == 1
    return uid


@pytest.mark.parametrize("name", ["first", "added"])
async def test_the_changed_case_is_shown(name: str, tmp_path: Path) -> None:
    uid = await release_after_change(tmp_path, name)
    shown = await command(tmp_path, "messages", "show", uid)
    assert 'body.number != "2"' in shown and '== "1"' not in shown
    assert "delivered" in await command(tmp_path, "trace", uid)


async def test_a_release_of_an_earlier_version_is_shown_without_its_cases(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("esb.engine.store.staged.continuation.DECIDED_BY_KEY", "not read")
    shown = await command(tmp_path, "messages", "show", await release_after_change(tmp_path, "added"))
    assert "delivered" in shown and '== "1"' not in shown
