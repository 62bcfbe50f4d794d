"""Previews and runs a replay of the delivered messages of a harness."""

from support.waiting import until

from esb.admin.control_bus import create_control_bus
from esb.admin.held.failed_deliveries import Planning
from esb.admin.repair.commands import CHANGED
from esb.features.replay.handlers import show_replay, start_replay
from esb.features.replay.planned_commands import _try_stores


async def warnings_of_changes(harness):
    planning = Planning(harness.bus.config, harness.bus.registry, command=CHANGED)
    request = {"kind": "delivered", "all": True, "changed": True}
    _, _, warnings = await _try_stores(None, planning, planning.config, request)
    return warnings


async def replay(harness, **fields):
    control = create_control_bus(harness.bus)
    await start_replay(control, {"kind": "delivered", "all": True, "name": "one", **fields})

    async def has_ended():
        await harness.advance(0.5)
        return (await show_replay(control, {"name": "one"}))["phase"] != "running"

    await until(has_ended)
    return await show_replay(control, {"name": "one"})
