"""A released message claims its `once` key among all nodes (R3, R27)."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from uuid import uuid4

from support import held_items
from support.nodes import PLAIN, Node, node
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb.admin.store import message_queries
from esb.admin.store.dead_letter_queries import Selection
from esb.engine.store.journal_chain import OperatorAction

ACTION = OperatorAction(what="release")
SHARE = '{{ set = {{ "local.share" = "6 / body.n" }} }}'


@asynccontextmanager
async def two_nodes(broker: Rabbit, folder: Path, steps: str) -> AsyncIterator[tuple[Node, Node]]:
    text = PLAIN.replace("}}]\nto", "}}, " + steps + "]\nto") + 'once = "{{body.id}}"\nbad = "quarantine"\n'
    name = f"g{uuid4().hex[:8]}"
    async with (
        node(folder, broker.url, text, name, "a") as one,
        node(folder, broker.url, text, name, "b", doubles=one.targets) as two,
    ):
        await until(lambda: all(at.bus.cluster.has_shared_keys("orders") for at in (one, two)))
        yield one, two
        assert await one.balanced()
        assert await two.balanced()


async def has_states(at: Node, *states: str) -> None:
    async def has_them() -> bool:
        return sorted(row.state for row in await at.bus.store.query(message_queries.messages)) == list(states)

    await until(has_them)


async def release(at: Node, body: str) -> None:
    for letter in await held_items.found(at.bus.store, "quarantine"):
        await held_items.edit(at.bus.store, letter.id, body.encode(), ACTION)
    await held_items.release(at.bus.store, "quarantine", Selection(), ACTION)
    at.bus.outbound.wake()


async def test_a_release_and_a_correction_at_two_nodes_know_each_other(broker: Rabbit, tmp_path: Path) -> None:
    async with two_nodes(broker, tmp_path, SHARE) as (one, two):
        await one.send("{")
        await release(one, '{"id": "A", "n": 1}')
        await has_states(one, "done")
        await two.send('{"id": "A", "n": 1}')
        await has_states(two, "dropped")

        await one.send('{"id": "B", "n": 0}')  # held with a key that only its own node knows
        await two.send('{"id": "B", "n": 1}')
        await has_states(two, "done", "dropped")
        await release(one, '{"id": "B", "n": 2}')
        await has_states(one, "done", "quarantined")
        assert len(one.targets["erp"].taken) == 2
        await release(one, '{"id": "B", "n": 2}')
        await has_states(one, "done", "done")
        assert len(one.targets["erp"].taken) == 3


async def test_a_message_at_the_owner_of_its_group_does_not_repeat_itself(broker: Rabbit, tmp_path: Path) -> None:
    sort = '{{ resequence = "{{body.no}}", gap = "100ms" }}, '
    async with two_nodes(broker, tmp_path, sort + SHARE) as both:

        async def is_held() -> bool:
            return any([await held_items.found(at.bus.store, "quarantine") for at in both])

        await both[0].send('{"id": "A", "no": 1, "n": 0}')
        await until(is_held)
        for at in both:
            await release(at, '{"id": "A", "no": 2, "n": 1}')
        await until(lambda: len(both[0].targets["erp"].taken) == 1)
