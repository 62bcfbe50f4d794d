"""The line of a target in `esb waiting` does not call deliveries sent that are still queued."""

import asyncio

import pytest
from support.waiting import until

from esb.admin.control_bus import create_control_bus
from esb.testing.harness import open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
concurrency = 2
[route.orders]
from = { http = "POST /orders" }
to = ["erp"]
"""
SENT = "sent, waiting for the response"
QUEUED = "not sent yet: other deliveries are before it"


@pytest.mark.parametrize(
    ("reasons", "summary"), [([SENT], SENT), ([SENT, SENT, QUEUED, QUEUED], f"the oldest: {SENT}")]
)
async def test_the_backlog_of_a_slow_target_is_not_called_sent(reasons: list[str], summary: str) -> None:
    async with open_harness(CONFIG) as harness:
        released = asyncio.Event()

        async def answer_late(_: object) -> str:
            await released.wait()
            return "ok"

        for _ in reasons:
            harness.targets["erp"].answer(answer_late)
            await harness.send("orders", b"{}")
        await until(lambda: harness.bus.outbound.lanes["erp"].load.in_flight == reasons.count(SENT))
        waiting = await create_control_bus(harness.bus).backlog.list_waiting({})
        released.set()
        await harness.settled()
        assert len(harness.targets["erp"].bodies) == len(reasons)
    assert [delivery["waits"]["why"] for delivery in waiting["deliveries"]] == reasons
    assert [group["why"] for group in waiting["groups"]] == [summary]
