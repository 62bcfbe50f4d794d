"""Steps with state in a group: messages of one key meet at one node (R27)."""

import json
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack
from itertools import count
from pathlib import Path
from uuid import UUID

import pytest
from support.former_keys import storing_former_keys
from support.nodes import BEGIN, Node, controlled, group, node
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb.engine.store.staged import aggregates
from esb.engine.store.staged.aggregates import GroupKey
from esb.features.cluster.rabbitmq.topology import partition_of

Together = Callable[..., Awaitable[None]]
GATHER = (
    BEGIN + '[target.erp]\nmemory = "erp"\n[route.lines]\nfrom = {{ memory = "nodes" }}\n'
    'do = [{{ read = "json" }}, {{ gather = "{{body.order}}", until = {{ count = "4", max_age = "1h" }} }}]\nto = ["erp"]\n'
)


@pytest.fixture(autouse=True)
def together(monkeypatch: pytest.MonkeyPatch) -> Together:
    """Returns when these nodes know each other, and each has its part of the keys, however slowly they start. Nodes have
    the same ids in each run: of eight partitions one of two nodes may get none."""
    for place in ("support.empty_store.uuid4", "support.nodes.uuid4"):
        monkeypatch.setattr(place, (UUID(int=number << 96) for number in count(1)).__next__)
    monkeypatch.setattr("esb.features.cluster.nodes.key_partitions.START_DELAY_S", 1e9)
    monkeypatch.setattr("esb.features.cluster.nodes.key_partitions.UNOWNED_TIMEOUT_S", 1e9)
    monkeypatch.setattr("esb.features.cluster.nodes.key_partitions.REBALANCE_INTERVAL_S", 1e9)

    async def deal(*nodes: Node) -> None:
        await until(
            lambda: all(
                item.bus.cluster.membership and len(item.bus.cluster.membership.member_list.members) == len(nodes) - 1
                for item in nodes
            )
        )
        assert all("-0000000" in item.bus.store.node for item in nodes), "the ids are fixed"
        monkeypatch.setattr("esb.features.cluster.nodes.key_partitions.START_DELAY_S", 0.0)
        await until(lambda: all(len(holders(item)) == 8 for item in nodes))
        assert set(holders(nodes[0]).values()) == {item.bus.store.node for item in nodes}, "each has its part"

    return deal


def holders(one: Node) -> Mapping[int, str]:
    """The nodes that have the partitions of the keys."""
    assert one.bus.cluster.node is not None
    assert one.bus.cluster.node.partitions is not None
    return one.bus.cluster.node.partitions.owners


def holder(one: Node, order: int) -> str:
    return holders(one)[partition_of(f"gather {order}", 8)]


async def kept(one: Node) -> list[GroupKey]:
    found: list[GroupKey] = await one.bus.store.query(aggregates.read_group_keys)
    return found


def bodies(one: Node) -> list[list[dict[str, int]]]:
    return [json.loads(body) for body in one.targets["erp"].bodies]


async def test_messages_of_one_key_meet_whichever_node_accepted_them_r27(
    broker: Rabbit, tmp_path: Path, together: Together
) -> None:
    name = "meet"
    async with AsyncExitStack() as stack:
        one = await stack.enter_async_context(node(tmp_path, broker.url, GATHER, name, "a"))
        two = await stack.enter_async_context(node(tmp_path, broker.url, GATHER, name, "b", doubles=one.targets))
        await together(one, two)
        for line in range(4):
            if line == 2:
                for item in (one, two):  # another configuration goes on with the groups, wherever they are
                    await item.take(GATHER.format(group=name).replace("[route.lines]", '[route.lines]\nabout = "new"'))
            for order in range(30):
                at = (one, two)[(line + order) % 2]
                await at.send(f'{{"order": {order}, "line": {line}}}', "lines")
        await until(lambda: len(bodies(one)) >= 30)
        made = {group[0]["order"]: sorted(item["line"] for item in group) for group in bodies(one)}
        assert made == {order: [0, 1, 2, 3] for order in range(30)}

        async def ended() -> bool:
            return not await one.unsettled() and not await two.unsettled()

        await until(ended)
        assert await one.balanced()
        assert await two.balanced()


async def test_groups_under_former_keys_and_new_ones_complete_at_their_nodes_r27(
    broker: Rabbit, tmp_path: Path, together: Together
) -> None:
    name, text = "respelled", GATHER
    async with AsyncExitStack() as stack:
        one = await stack.enter_async_context(node(tmp_path, broker.url, text, name, "a"))
        two = await stack.enter_async_context(node(tmp_path, broker.url, text, name, "b", doubles=one.targets))
        await together(one, two)

        async def send(orders: range, *spellings: str) -> None:
            for order in orders:
                for line, spelling in enumerate(spellings):
                    await (one, two)[(line + order) % 2].send(f'{{"order": {order}{spelling}}}', "lines")

        async def are_open() -> bool:
            return (
                len(await kept(one)) + len(await kept(two)) == 12 and not await one.unsettled() + await two.unsettled()
            )

        with storing_former_keys():
            await send(range(12), ".0", ".0")
            await until(are_open)
        await send(range(12), ".0", ".0")
        await send(range(12, 24), ".0", "", ".00", "e0")
        await until(lambda: len(bodies(one)) >= 24)
        assert sorted([item["order"] for item in group] for group in bodies(one)) == [[n] * 4 for n in range(24)]


async def test_the_keys_of_a_node_wait_for_it_until_it_is_removed_r27(
    broker: Rabbit, tmp_path: Path, together: Together
) -> None:
    """Its groups are in its store: nobody begins them anew while it may come back."""
    async with AsyncExitStack() as stack:
        [one] = await group(stack, tmp_path, broker.url, "a", text=GATHER)
        name = one.bus.config.bus.name
        async with controlled(tmp_path, broker.url, GATHER, name, "b", one.targets) as two:
            await together(one, two)
            gone = two.bus.store.node
            theirs = next(order for order in range(100) if holder(one, order) == gone)
            first = await one.send(f'{{"order": {theirs}, "line": 0}}', "lines")
            await until(lambda: kept(two))

            async def is_done() -> bool:
                return await one.state(first.id) == "done"

            await until(is_done)
            output = await one.type("trace", first.id)
            assert "done" in output.output, output.output
            assert "gathered into" in output.output, "the other node tells how it went on"
        for line in (1, 2, 3, 4):
            await one.send(f'{{"order": {theirs}, "line": {line}}}', "lines")
        await until(lambda: "wait for node b, whose store has their groups" in one.bus.services.healths["keys"].reason)
        assert bodies(one) == []
        output = await one.type("nodes", "forget", "b", "--yes")
        assert output.exit_code == 0, output.output
        await until(lambda: bodies(one))
        assert [item["line"] for item in bodies(one)[0]] == [1, 2, 3, 4]
        async with controlled(tmp_path, broker.url, GATHER, name, "b", one.targets) as two:
            await until(lambda: len(bodies(one)) == 2)
            assert bodies(one)[1] == [{"order": theirs, "line": 0}], "it ends what it had"
            assert await two.balanced()
        assert await one.balanced()


async def test_without_the_broker_forwarded_messages_still_join_their_group_r27(broker: Rabbit, tmp_path: Path) -> None:
    name = "alone"
    async with node(tmp_path, broker.url, GATHER, name) as one:  # nobody takes the keys here
        await one.send('{"order": 1, "line": 0}', "lines")
        await until(one.forwarded)
    async with node(tmp_path, "embedded", GATHER, name) as one:
        for line in (1, 2, 3):
            await one.send(f'{{"order": 1, "line": {line}}}', "lines")
        await until(lambda: bodies(one))
        assert sorted(item["line"] for item in bodies(one)[0]) == [0, 1, 2, 3]
        assert await one.balanced()


async def test_a_node_that_joins_later_gets_its_part_of_the_keys_but_no_open_group_r27(
    broker: Rabbit, tmp_path: Path, together: Together, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("esb.features.cluster.nodes.key_partitions.REBALANCE_INTERVAL_S", 0.5)
    name = "later"
    async with AsyncExitStack() as stack:
        one = await stack.enter_async_context(node(tmp_path, broker.url, GATHER, name, "a"))
        await together(one)
        await one.send('{"order": 1, "line": 0}', "lines")
        await until(lambda: kept(one))
        two = await stack.enter_async_context(node(tmp_path, broker.url, GATHER, name, "b", doubles=one.targets))
        await until(lambda: len(holders(two)) == 8 and two.bus.store.node in holders(two).values())
        assert holder(two, 1) == one.bus.store.node
        for line in (1, 2, 3):
            for order in range(1, 20):
                await (one, two)[(line + order) % 2].send(f'{{"order": {order}, "line": {line}}}', "lines")
        await until(lambda: bodies(one))
        assert sorted(item["line"] for item in bodies(one)[0]) == [0, 1, 2, 3]
        await until(lambda: kept(two))


async def test_a_message_forwarded_to_a_step_goes_on_when_the_step_is_removed_r21(
    broker: Rabbit, tmp_path: Path
) -> None:
    name = "leaves"
    async with node(tmp_path, broker.url, GATHER, name) as one:  # nobody takes the keys here
        sent = await one.send('{"order": 1, "line": 0}', "lines")
        await until(one.forwarded)
        text = GATHER.format(group=name)
        await one.take(text[: text.index(", { gather")] + "]" + text[text.index("\nto = ") :])
        await until(lambda: one.targets["erp"].bodies)
        assert one.targets["erp"].bodies == [b'{"order": 1, "line": 0}']

        async def done() -> bool:
            return await one.state(sent.id) == "done"

        await until(done)
        assert await one.balanced()
