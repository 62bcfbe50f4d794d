"""A file with more invalid rows than `max_bad` is held back whole, until an operator waives the limit."""

import pytest

from esb.admin.control_bus import ControlBus
from esb.admin.held.dead_letter_commands import waive_rule
from esb.admin.monitoring.status import check_accounting
from esb.admin.store_access import writable_access
from esb.engine.store.outbox.engine_queries import message_state
from esb.errors import ConfigError
from esb.testing.harness import Harness, open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[map.row]
amount = 'decimal(body.Amount)'
day = 'int(body.Day)'
[route.r]
from = { memory = "in" }
do = [
  { read = "csv", delimiter = ";", decimal = "," }, { split = "rows", max_bad = LIMIT },
  { check = "o@1" }, { map = "row" }, { write = "json" },
]
to = ["erp"]
"""
FILES = {"contracts/o@1.toml": '[field]\nAmount = { type = "decimal", range = "0..1000" }'}
ROWS = "Amount;Day\n" + "12,50;1\n" * 7 + "5.000;1\n1;x\n1;2;3\n"


def control_of(bus: Harness) -> ControlBus:
    return ControlBus(bus.bus.config, writable_access(bus.bus.store), bus.bus)


@pytest.mark.slow
@pytest.mark.parametrize(("limit", "sent"), [('"30%"', 7), ('"29%"', 0), ("3", 7), ("2", 0), ('"any"', 0), ('"0%"', 0)])
async def test_the_limit_counts_rows_that_fail_at_any_step(limit: str, sent: int) -> None:
    async with open_harness(CONFIG.replace("LIMIT", limit), files=FILES) as bus:
        await bus.send("r", ROWS)
        await bus.settled()
        assert len(bus.targets["erp"].bodies) == sent
        await bus.send("r", "Amount;Day\n1;1\n")
        await bus.settled()
        assert len(bus.targets["erp"].bodies) == sent + 1


async def test_a_held_file_names_its_rows_and_goes_on_when_the_limit_is_waived() -> None:
    async with open_harness(CONFIG.replace("LIMIT", '"5%"'), files=FILES) as bus:
        uid = (await bus.send("r", ROWS)).id
        await bus.settled()
        state = await bus.bus.store.read(message_state, uid)
        assert (state.state, state.parts) == ("quarantined", 0)
        assert "3 of 10 rows are invalid (30.0%): line 9 (body.Amount), line 10 (" in state.reason
        request = {"rule": "max_bad", "ids": [uid], "actor": "ann", "reason": "agreed"}
        assert (await waive_rule(control_of(bus), request))["waived"] == 1
        await bus.settled()
        assert len(bus.targets["erp"].bodies) == 7
        assert (await check_accounting(control_of(bus), {}))["balanced"]


async def test_a_held_file_tells_each_finding_of_its_field_list_once_and_without_the_value() -> None:
    async with open_harness(CONFIG.replace("LIMIT", '"any"'), files=FILES) as bus:
        uid = (await bus.send("r", "Amount;Day\n5.000;1\n6.000;1\nmuch;1\n")).id
        await bus.settled()
        reason = (await bus.bus.store.read(message_state, uid)).reason
        assert reason.endswith("line 4 (body.Amount); body.Amount is more than 1000; body.Amount is not a number")


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["-1", '"5"', '"100%"', '"some"'])
async def test_a_limit_that_means_nothing_is_refused(limit: str) -> None:
    with pytest.raises(ConfigError, match="is no limit for invalid parts"):
        async with open_harness(CONFIG.replace("LIMIT", limit), files=FILES):
            pass
