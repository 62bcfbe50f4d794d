"""Steps with state in a process that is killed under load: each group is made once and whole, and order is kept
(R21)."""

import asyncio
import random
from pathlib import Path

import pytest
from support.aggregation_kills import CONFIG, Senders, all_there, catch_up, judge
from support.bus_process import BusProcess, Peer
from support.ports import free_port
from support.waiting import delay_fault

pytestmark = pytest.mark.slow


@pytest.mark.timeout(300)
async def test_groups_are_made_once_and_whole_and_numbers_keep_their_order_through_five_kills_r21(
    tmp_path: Path,
) -> None:
    groups, moves, port = Peer(0.1, 1), Peer(0.1, 2), free_port()
    text = CONFIG.format(http=port, groups=groups.address, moves=moves.address)
    (tmp_path / "routes.toml").write_text(text)
    running_bus, senders, chance = BusProcess(tmp_path), Senders(port), random.Random(3)
    async with groups.serving(), moves.serving():
        sending = asyncio.ensure_future(senders.run())
        for _ in range(5):
            running_bus.start()
            await running_bus.ready(port)
            await catch_up(senders, groups, moves)
            await delay_fault(chance.uniform(0.1, 0.6))
            running_bus.kill()
        async with running_bus.running(port):
            senders.over, groups.failing, moves.failing = True, 0.0, 0.0
            await sending
            await all_there(senders, groups, moves)
            assert await running_bus.balanced()
            _, status = await running_bus.ask("/status")
            assert status["rounds"] == []
    judge(senders, groups, moves)
