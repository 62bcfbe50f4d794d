"""The `once` keys of rows hold for all nodes of a group (R27)."""

import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
from support import held_items
from support.nodes import PLAIN, Node, node
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb.admin.store import message_queries
from esb.admin.store.dead_letter_queries import Selection
from esb.engine.staged.part_reader import PartReader
from esb.engine.store.journal_chain import OperatorAction
from esb.errors import StepTimeout

ACTION = OperatorAction(what="test")
ROWS = PLAIN.replace('{{ read = "json" }}', '{{ read = "csv" }}, {{ split = "rows", once = "{{body.id}}" }}')
GATHERED = ROWS.replace("}}]\nto", '}}, {{ gather = "split" }}, {{ write = "json" }}]\nto')
CUT_OFF, CORRECTED = 'id,n\n1,5\n2,6\n"3,7\n', "id,n\n1,5\n2,6\n3,7\n"


async def has_states(at: Node, *states: str) -> None:
    async def has_them() -> bool:
        return sorted(row.state for row in await at.bus.store.query(message_queries.messages)) == [*states, "split"]

    await until(has_them)


async def release(at: Node, body: bytes) -> None:
    [letter] = await held_items.found(at.bus.store, "quarantine")
    await held_items.edit(at.bus.store, letter.id, body, ACTION)
    await held_items.release(at.bus.store, "quarantine", Selection(), ACTION)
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


@pytest.fixture
async def both(broker: Rabbit, tmp_path: Path) -> AsyncIterator[tuple[Node, Node]]:
    """Two nodes that gather rows, with one target."""
    name = f"g{uuid4().hex[:8]}"
    async with (
        node(tmp_path, broker.url, GATHERED, name, "a") as one,
        node(tmp_path, broker.url, GATHERED, name, "b", doubles=one.targets) as two,
    ):
        await until(lambda: all(at.bus.cluster.has_shared_keys("orders") for at in (one, two)))
        yield one, two


async def settle(at: Node) -> None:
    async def is_settled() -> bool:
        return all(row.state != "open" for row in await at.bus.store.query(message_queries.messages))

    await until(is_settled)
    assert await at.balanced()


def gathered(at: Node) -> list[str]:
    return ["".join(row["id"] for row in json.loads(body)) for body in at.targets["erp"].bodies]


@pytest.mark.parametrize("receiver", [pytest.param(0, marks=pytest.mark.soak), 1], ids=["same node", "other node"])
async def test_rows_of_a_broken_message_are_no_duplicates(both: tuple[Node, Node], receiver: int) -> None:
    one, two = both
    await one.send(CUT_OFF)
    await settle(one)
    await both[receiver].send(CORRECTED)
    await settle(both[receiver])
    assert gathered(two) == ["123"]
    await release(one, f"{CORRECTED}4,1\n".encode())
    await settle(one)
    assert gathered(two) == ["123", "4"]


async def test_no_empty_message_is_gathered_from_rows_that_another_node_has(both: tuple[Node, Node]) -> None:
    for at in both:
        await at.send(CORRECTED)
        await settle(at)
    assert gathered(both[1]) == ["123"]


async def test_a_split_that_a_time_limit_ends_asks_for_its_release(both: tuple[Node, Node]) -> None:
    one, two = both
    plan = PartReader._to_message

    def plan_or_stop(reader: PartReader, part: Any, last: bool) -> Any:
        if last:
            raise StepTimeout("too slow")
        return plan(reader, part, last)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(PartReader, "_to_message", plan_or_stop)
        await one.send(CORRECTED)
        await settle(one)
    [letter] = await held_items.found(one.bus.store, "quarantine")
    assert "Release it, and do not discard it" in letter.reason
    await two.send(CORRECTED)
    await settle(two)
    await release(one, CORRECTED.encode())
    await settle(one)
    await until(lambda: sorted(gathered(two)) == ["12", "3"])
