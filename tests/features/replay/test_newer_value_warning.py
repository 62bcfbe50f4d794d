"""The dry run of a replay warns of a dead letter that would overwrite a newer value."""

import pytest
from support.ordered_routes import HEAD, route, send

from esb.admin.control_bus import create_control_bus
from esb.features.replay.handlers import preview_replay
from esb.testing.harness import open_harness

PUT = '[target.x]\nhttp = "PUT http://127.0.0.1:9/prices/{body.key}"\n'


@pytest.mark.slow
async def test_a_dry_run_warns_once_a_newer_value_has_arrived() -> None:
    async with open_harness(HEAD + PUT + route(keys="", to="x")) as bus:
        bus.targets["x"].answer("400")
        warnings = []
        for name in ("a1", "b1", "a2"):
            await send(bus, name)
            await bus.settled()
            warnings.append(
                (await preview_replay(create_control_bus(bus.bus), {"kind": "dead", "all": True}))["warnings"]
            )
        old, _, new = (item.id for item in bus.targets["x"].received)
        warning = f"sending {old} overwrites a newer value of its key, that of {new}"
        warning += f". Hint: to keep the newer value, discard {old}"
        assert warnings == [[], [], [warning]]
