"""The `once` keys of rows hold for all nodes of a group (R27)."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path
from uuid import uuid4

import held_letters
from nodes import PLAIN, Node, node, until
from rabbit import Rabbit

from esb.store import OperatorAction, Selection

ACTION = OperatorAction(what="test")
ROWS = PLAIN.replace('{{ read = "json" }}', '{{ read = "csv" }}, {{ split = "rows", once = "{{body.id}}" }}')


async def has_states(at: Node, *states: str) -> None:
    async with asyncio.timeout(60):
        while True:
            if sorted(row.state for row in await at.bus.store.messages()) == [*states, "split"]:
                return
            await asyncio.sleep(0.02)


async def release(at: Node, body: bytes) -> None:
    [letter] = await held_letters.found(at.bus.store, "quarantine")
    await held_letters.edit(at.bus.store, letter.id, body, ACTION)
    await held_letters.release(at.bus.store, "quarantine", Selection(), ACTION)
    at.bus.outbound.wake()


async def test_a_file_that_is_corrected_at_two_nodes_sends_each_row_once(broker: Rabbit, tmp_path: Path) -> None:
    name = f"g{uuid4().hex[:8]}"
    async with AsyncExitStack() as stack:
        one = await stack.enter_async_context(node(tmp_path, broker.url, ROWS, name, "a"))
        two = await stack.enter_async_context(node(tmp_path, broker.url, ROWS, name, "b", doubles=one.targets))
        await until(lambda: all(at.bus.cluster.has_shared_keys("orders") for at in (one, two)))
        await one.send("id,n\n1,5\n2,6,6\n3,7\n")
        await has_states(one, "done", "done", "quarantined")
        await two.send("id,n\n1,5\n2,6\n3,8\n")
        await has_states(two, "done", "dropped", "quarantined")
        await release(one, b"id,n\n2,6\n")
        await has_states(one, "done", "done", "dropped")
        assert len(one.targets["erp"].taken) == 3
        await release(two, b"id,n\n3,8\n")
        await has_states(two, "done", "done", "dropped")
        assert await one.balanced()
        assert await two.balanced()
