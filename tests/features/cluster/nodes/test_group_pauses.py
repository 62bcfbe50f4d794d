"""Pauses and resumes of other nodes, and which of them wins (R27)."""

import pytest

from esb.engine.peers import GroupNotice
from esb.engine.store.pause_table import read_pauses
from esb.testing.harness import Harness, open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
{paused}
[route.orders]
from = {{ memory = "orders" }}
to = ["erp"]
"""


def notice(harness: Harness, on: bool, by: str, reason: str = "", after: float = 1.0) -> GroupNotice:
    """Made `after` so many seconds from now."""
    return GroupNotice("target", "erp", harness.clock.now() + after, on, reason, None, by)


def reason(harness: Harness) -> str:
    pause = harness.bus.outbound.lanes["erp"].flow.pause
    return "" if pause is None else pause.reason


async def test_a_pause_by_another_node_is_applied_stored_and_ended_here() -> None:
    async with open_harness(CONFIG.format(paused="")) as harness:
        harness.bus.pauses.apply_notice(notice(harness, True, "ann", "maintenance"))
        assert reason(harness) == "maintenance"
        await harness.bus.store.write(lambda transaction: None)
        assert [item.reason for item in await harness.bus.store.read(read_pauses)] == ["maintenance"]
        harness.bus.pauses.apply_notice(notice(harness, False, "bus"))
        assert reason(harness) == "maintenance", "a probe elsewhere is no person"
        harness.bus.pauses.apply_notice(notice(harness, False, "bob"))
        assert reason(harness) == ""


@pytest.mark.parametrize(("after", "holds"), [(-10.0, "not yet"), (10.0, "")], ids=["before this start", "since"])
async def test_a_configured_pause_is_lifted_only_by_a_resume_since_the_start(after: float, holds: str) -> None:
    async with open_harness(CONFIG.format(paused='paused = "not yet"')) as harness:
        harness.bus.pauses.apply_notice(notice(harness, False, "ann", after=after))
        assert reason(harness) == holds


async def test_the_pause_of_a_restore_is_lifted_only_by_an_operator_who_knows_of_it_r29() -> None:
    async with open_harness(CONFIG.format(paused="")) as harness:
        await harness.bus.store.pauses.set_pause("target", "erp", reason="restored", by="restore")
        await harness.bus.pauses.restore()
        harness.bus.pauses.apply_notice(notice(harness, False, "ann"))
        harness.bus.pauses.apply_notice(notice(harness, True, "ann", "maintenance"))
        assert reason(harness) == "restored"
        harness.bus.pauses.peers.active_notice = lambda scope, name: notice(harness, True, "ann", "maintenance")
        await harness.bus.pauses.resume("bus", "")
        assert reason(harness) == "maintenance", "the group's pause holds from now on"
