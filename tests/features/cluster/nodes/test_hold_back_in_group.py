"""A pause that a target asks of one node holds for all nodes."""

from contextlib import AsyncExitStack
from pathlib import Path

from support.nodes import group
from support.servers.rabbit import Rabbit
from support.waiting import until


async def test_all_nodes_hold_the_target_back_until_an_operator_ends_that(broker: Rabbit, tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        nodes = await group(stack, tmp_path, broker.url, "a", "b")
        for node in nodes:
            node.targets["erp"].answer("429 Retry-After=300")
        await nodes[0].send("{}")
        await until(lambda: all(node.bus.hold_backs.held_back_until("erp") for node in nodes))
        assert sum(len(node.targets["erp"].received) for node in nodes) == 1
        nodes[1].bus.hold_backs.release("erp")
        await until(lambda: not any(node.bus.hold_backs.held_back_until("erp") for node in nodes))
