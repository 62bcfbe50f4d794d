"""Aggregation on two nodes that are killed (R27)."""

import asyncio
import random
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from support.aggregation_kills import CONFIG, Senders, all_there, judge
from support.bus_process import ESB, BusProcess, Peer
from support.encryption import encrypting
from support.ports import free_port
from support.servers.rabbit import Rabbit
from support.waiting import delay_fault, until


@pytest.mark.timeout(300)
async def test_groups_are_made_once_and_whole_on_two_nodes_that_both_get_lines_of_every_group_r27(
    broker: Rabbit, tmp_path: Path
) -> None:
    groups, moves, ports = Peer(0.1, 1), Peer(0.1, 2), {name: free_port() for name in "ab"}
    buses, chance = {}, random.Random(5)
    for name, port in ports.items():
        (tmp_path / name).mkdir()
        text = CONFIG.format(http=port, groups=groups.address, moves=moves.address)
        (tmp_path / name / "routes.toml").write_text(encrypting(text, tmp_path / name))
        command = [*ESB, "run", "-f", str(tmp_path / name / "routes.toml"), "--broker", broker.url]
        buses[name] = BusProcess(tmp_path / name, command, {"ESB_NODE": name})
    senders = Senders(*ports.values())
    async with groups.serving(), moves.serving(), AsyncExitStack() as stack:
        for name, running_bus in buses.items():
            await stack.enter_async_context(running_bus.running(ports[name]))
        sending = asyncio.ensure_future(senders.run())
        for names in ("a", "b", "ab"):
            await delay_fault(chance.uniform(0.8, 1.6))
            for name in names:
                buses[name].kill()
            for name in names:
                buses[name].start()
            for name in names:
                await buses[name].ready(ports[name])
        await until(lambda: len(senders.groups) > 20)
        senders.over, groups.failing, moves.failing = True, 0.0, 0.0
        await sending
        await all_there(senders, groups, moves)
        for running_bus in buses.values():
            assert await running_bus.balanced()
    judge(senders, groups, moves)
