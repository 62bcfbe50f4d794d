"""`esb quality`: the figures of each route are in the store, and outlive a restart."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from esb.admin.control_bus import ControlBus
from esb.admin.held.dead_letter_commands import waive_rule
from esb.admin.monitoring.status import check_accounting
from esb.admin.request_parsing import BadRequest
from esb.admin.store_access import writable_access
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.errors import Invalid
from esb.features.quality.commands import format_trend
from esb.features.quality.endpoints import score_routes
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
once = "{body.id}"
do = [{ read = "json" }, { check = "order@1" }]
to = ["erp"]
[route.quiet]
from = { memory = "quiet" }
to = ["erp"]
"""
CONTRACT = """
[field]
id = { type = "text", required = true, severity = "reject" }
total = { range = "..100" }
qty = { range = "1.." }
"""
DAY = 86_400.0


def control_of(bus: Harness) -> ControlBus:
    return ControlBus(bus.bus.config, writable_access(bus.bus.store), bus.bus)


async def send(bus: Harness, *bodies: Mapping[str, Any]) -> list[str]:
    sent = [(await bus.send("orders", json.dumps(body))).id for body in bodies]
    await bus.settled()
    return sent


async def test_each_day_counts_accepted_refused_quarantined_repaired_and_repeated_messages(tmp_path: Path) -> None:
    (tmp_path / "contracts").mkdir()
    (tmp_path / "contracts" / "order@1.toml").write_text(CONTRACT)
    (tmp_path / "routes.toml").write_text(CONFIG)
    registry, clock = load_plugins(), VirtualClock()
    config = load(tmp_path / "routes.toml", registry)
    async with open_config_harness(config, registry, tmp_path, clock=clock) as bus:
        bad = {"id": "3", "total": 500}
        _, _, name, *_ = await send(
            bus, {"id": "1"}, {"id": "1"}, bad, {"id": "4", "total": 500}, {"id": "5", "qty": 0}
        )
        with pytest.raises(Invalid):
            await bus.send("orders", "{}")
        output = {"rule": "body.total", "ids": [name], "actor": "ann", "reason": "agreed"}
        assert (await waive_rule(control_of(bus), output))["waived"] == 1
        await bus.settled()
    clock.advance(DAY)
    async with open_config_harness(config, registry, tmp_path, clock=clock) as bus:
        await send(bus, {"id": "6"})
        [reported] = (await score_routes(control_of(bus), {}))["routes"]
        assert {key: reported[key] for key in ("accepted", "refused", "quarantined", "repaired", "duplicates")} == {
            "accepted": 5, "refused": 1, "quarantined": 2, "repaired": 1, "duplicates": 1,
        }  # fmt: skip
        assert reported["rules"] == [{"name": "body.qty", "count": 1}, {"name": "body.total", "count": 1}]
        assert [(day["accepted"], day["quarantined"]) for day in reported["days"]] == [(4, 2), (1, 0)]
        assert format_trend(reported["days"]).startswith("better (60.0% before, 0.0% on ")
        [today] = (await score_routes(control_of(bus), {"days": 1}))["routes"]
        assert (today["accepted"], today["refused"]) == (1, 0)
        assert (await check_accounting(control_of(bus), {}))["balanced"]
        with pytest.raises(BadRequest):
            await score_routes(control_of(bus), {"days": 91})
