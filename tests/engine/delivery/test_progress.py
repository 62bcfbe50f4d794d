"""A target that makes no progress is a problem, although no attempt fails. A slow target is none."""

import asyncio

import pytest
from support.waiting import until

from esb import Delivery
from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import find_endpoint
from esb.admin.monitoring.incidents import find_problems
from esb.admin.monitoring.status import read_status
from esb.engine.delivery.progress import Progress
from esb.plugin.deadlines import pause_deadline_while_open
from esb.testing.harness import open_harness

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
timeout = "50ms"
concurrency = 1
[route.r]
from = { memory = "in" }
to = ["erp"]
"""


def is_stalled(progress: Progress, now: float, stepped_at: float = 0.0) -> bool:
    return bool(progress.find_stall(now, stepped_at=stepped_at, waiting_calls=0))


def test_only_a_long_time_without_the_end_of_a_call_or_of_a_step_is_a_stall() -> None:
    progress = Progress(30)
    assert not is_stalled(progress, 1000), "it has nothing to do"
    progress.begin(1000)
    progress.begin(1080)
    assert (is_stalled(progress, 1089), is_stalled(progress, 1090)) == (False, True)
    assert not is_stalled(progress, 5000, stepped_at=4950)
    progress.end(5000)
    assert (is_stalled(progress, 5089), is_stalled(progress, 5090)) == (False, True)
    progress.end(5100)
    assert not is_stalled(progress, 9000)


@pytest.mark.slow
async def test_the_status_and_the_waiting_deliveries_show_a_stall_until_it_ends(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("esb.engine.delivery.progress.MIN_STALL_S", 0)
    is_free = asyncio.Event()

    async def wait_for_server(delivery: Delivery) -> None:
        with pause_deadline_while_open():
            await is_free.wait()

    async with open_harness(CONFIG) as bus:
        await bus.settled()
        monkeypatch.setattr(bus.bus.outbound.lanes["erp"].connection.target, "deliver", wait_for_server)
        control = create_control_bus(bus.bus)

        async def list_titles() -> list[str]:
            return [item.title for item in find_problems(await read_status(control, {}))]

        await bus.send("r", "1")
        await bus.send("r", "2")
        await until(list_titles)
        titles = await list_titles()
        waiting = await find_endpoint("GET", "/waiting").handler(control, {})
        is_free.set()
        await bus.settled()
        assert await list_titles() == []
    assert titles == ["Target erp makes no progress"]
    reasons = [item["waits"]["why"] for item in waiting["deliveries"]]
    assert [("no progress" in why, "connections" in why) for why in reasons] == [(True, True)] * 2
