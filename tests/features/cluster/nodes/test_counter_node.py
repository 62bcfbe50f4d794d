"""The nodes of a group share one sequence, and wait while its owner is away."""

from contextlib import AsyncExitStack
from pathlib import Path
from uuid import uuid4

import pytest
from support.interchanges import PAIR, functional_ack, isa13, shipment, shipping
from support.nodes import Node, controlled
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb.engine.store.counter_guards import read_owner
from esb.features.counters import numbers
from esb.testing.harness import Double, with_doubles


async def test_two_nodes_count_together_and_a_new_owner_waits_for_an_operator(
    broker: Rabbit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("esb.features.counters.node_owner.CLAIM_DELAY_S", 0.0)
    monkeypatch.setattr("esb.features.counters.node_owner.REPLY_TIMEOUT_S", 1.0)

    def with_real_acks(config, doubles):
        doubled = with_doubles(config, doubles)
        doubled.targets["acks"] = config.targets["acks"]
        return doubled

    monkeypatch.setattr("support.nodes.with_doubles", with_real_acks)
    name, doubles = f"g{uuid4().hex[:8]}", {"shop": Double("shop"), "acks": Double("acks")}
    more = f'[bus]\nname = "{name}"\n[retry.patient]\ntransient = {{ first = "50ms", cap = "200ms" }}'
    text = shipping('acknowledged_within = "1h"', more=more).replace("{", "{{").replace("}", "}}")
    shop = doubles["shop"]

    async def awaits(one: Node, count: int) -> bool:
        return len((await one.ask("/acks"))["acks"]) == count

    async def has_problem(one: Node, words: str) -> bool:
        return words in str((await one.ask("/status"))["problems"])

    async with AsyncExitStack() as stack:
        async with controlled(tmp_path, broker.url, text, name, "a", doubles) as a:
            await a.send(shipment(), "out")
            await until(lambda: shop.bodies)
            b = await stack.enter_async_context(controlled(tmp_path, broker.url, text, name, "b", doubles))
            await until(lambda: all(item.bus.cluster.membership.member_list.members for item in (a, b)))
            for count, one in enumerate([a, b] * 4, 2):
                await one.send(shipment(), "out")
                await until(lambda count=count: len(shop.bodies) == count)
            assert isa13(shop.bodies) == list(range(1, 10))
            assert await b.bus.store.query(read_owner) == a.bus.store.node, "b has asked a"
            for number in range(1, 9):
                await b.send(functional_ack(number), "in")
            await until(lambda: awaits(b, 1))
            assert (await b.ask("/counters/set", name=PAIR, number=20, reason="test"))["before"] == 10

        await b.send(shipment(), "out")
        await until(lambda: has_problem(b, "node a has them and does not respond"))
        await b.ask("/nodes/forget", name="a")
        await until(lambda: has_problem(b, "another node had them"))
        assert len(shop.bodies) == 9
        await b.ask("/counters/set", name=PAIR, number=15, reason="test")
        await b.ask("/counters/confirm", reason="test")
        await until(lambda: len(shop.bodies) == 10)
        assert isa13(shop.bodies[9:]) == [15]

        async with controlled(tmp_path, broker.url, text, name, "a", doubles) as a:
            await until(lambda: has_problem(b, "node a had counted further"))
            assert [item.next for item in await b.bus.store.query(numbers.read_counters, PAIR)] == [20]
