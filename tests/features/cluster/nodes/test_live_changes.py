"""A node of a group takes another configuration while it runs."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from uuid import uuid4

import pytest
from support.nodes import PLAIN, Node, node
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb.message.message import Delivery
from esb.testing.harness import Double

ORDER = 'order_by = "{{body.k}}"\npartitions = 2'


async def over(one: Node, *uids: str) -> None:
    async def settled() -> bool:
        return {await one.state(uid) for uid in uids} == {"done"}

    await until(settled)


async def test_steps_and_new_and_changed_targets_are_taken_by_a_running_node_r11(
    broker: Rabbit, tmp_path: Path
) -> None:
    group = f"g{uuid4().hex[:8]}"
    text = PLAIN.format(group=group)
    async with node(tmp_path, broker.url, PLAIN, group) as one:
        await one.send('{"n": 1}')
        await one.take(text.replace('{ read = "json" }', '{ read = "json" }, { set = { "body.n" = "0" } }'))
        await one.send('{"n": 2}')
        await until(lambda: len(one.targets["erp"].taken) == 2)
        assert sorted(one.targets["erp"].bodies) == [b'{"n": 1}', b'{"n":0}']
        more = text.replace("[route.orders]", '[target.wms]\nmemory = "wms"\n[route.orders]')
        await one.take(more.replace('to = ["erp"]', 'to = ["erp", "wms"]'))
        sent = await one.send('{"n": 3}')
        await over(one, sent.id)
        assert [item.id for item in one.targets["wms"].taken] == [f"{sent.id}.wms"]
        assert await one.balanced()


async def test_deliveries_of_a_paused_target_go_to_the_changed_target_once_r11(broker: Rabbit, tmp_path: Path) -> None:
    group = f"g{uuid4().hex[:8]}"
    text = PLAIN.format(group=group)
    large = '{"n": "' + "x" * 1_200_000 + '"}'
    async with node(tmp_path, broker.url, PLAIN, group) as one:
        sent = [await one.send('{"n": 0}')]
        await over(one, sent[0].id)
        await one.bus.pauses.pause("target", "erp", "migration")
        sent += [await one.send(body) for body in ('{"n": 1}', large, '{"n": 2}')]
        await one.take(text.replace('memory = "erp"', 'memory = "erp"\ntimeout = "9s"'))
        sent.append(await one.send('{"n": 3}'))
        assert len(one.targets["erp"].taken) == 1
        await one.bus.pauses.resume("target", "erp")
        await over(one, *(item.id for item in sent))
        busy = [await one.send(f'{{"n": {n}}}') for n in range(200)]
        await one.take(text)
        busy += [await one.send(f'{{"n": {n}}}') for n in range(200)]
        await over(one, *(item.id for item in busy))
        assert sorted(item.id for item in one.targets["erp"].taken) == sorted(f"{item.id}.erp" for item in sent + busy)
        assert await one.balanced()


async def test_a_delivery_to_a_target_that_was_just_added_goes_out_once_r23(
    broker: Rabbit, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Its queue may be there: another node has taken the configuration before."""
    group = f"g{uuid4().hex[:8]}"
    text = PLAIN.format(group=group)
    more = text.replace("[route.orders]", '[target.wms]\nmemory = "wms"\n[route.orders]').replace('"erp"]', '"wms"]')
    doubles = {name: Double(name) for name in ("erp", "wms")}
    async with (
        node(tmp_path, broker.url, PLAIN, group, "a", doubles) as one,
        node(tmp_path, broker.url, more.replace("{", "{{").replace("}", "}}"), group, "b", doubles) as two,
    ):
        await until(lambda: all(item.bus.cluster.node.broker.connected for item in (one, two)))  # type: ignore[union-attr]
        await one.take(more)
        sent = [await one.send(f'{{"n": {n}}}') for n in range(100)]
        await over(one, *(item.id for item in sent))
        assert sorted(item.id for item in doubles["wms"].taken) == sorted(f"{item.id}.wms" for item in sent)
    assert "are sent again" not in caplog.text


class Group:
    """Two nodes with the same targets, which answer when they are let; what arrived, in its order."""

    def __init__(self, one: Node, two: Node) -> None:
        self.nodes = one, two
        self.let = asyncio.Event()
        self.arrived: list[str] = []
        self.sent: dict[int, list[str]] = {}
        for double in one.targets.values():
            double.answer(*[self._answer] * 1000)

    async def _answer(self, delivery: Delivery) -> str:
        await self.let.wait()
        self.arrived.append(delivery.id.partition(".")[0])
        return "ok"

    async def send(self, count: int) -> None:
        """Messages of four keys, each key at one node."""
        for number in range(count):
            key = number % 4
            sent = await self.nodes[key % 2].send(f'{{"k": "{key}"}}')
            self.sent.setdefault(key, []).append(sent.id)

    async def over(self) -> None:
        """Everything is delivered, once, and the accounting balances."""

        async def nothing_waits() -> bool:
            return not any([await node.unsettled() for node in self.nodes])

        await until(nothing_waits)
        assert sorted(self.arrived) == sorted(uid for line in self.sent.values() for uid in line)
        assert all([await node.balanced() for node in self.nodes])

    def in_order(self) -> bool:
        return all([uid for uid in self.arrived if uid in line] == line for line in self.sent.values())


@asynccontextmanager
async def group(folder: Path, broker: Rabbit, text: str, *targets: str) -> AsyncIterator[tuple[Group, str]]:
    name = f"g{uuid4().hex[:8]}"
    doubles = {target: Double(target) for target in targets}
    async with (
        node(folder, broker.url, text, name, "a", doubles) as one,
        node(folder, broker.url, text, name, "b", doubles) as two,
    ):
        await until(lambda: all(item.bus.cluster.node.broker.connected for item in (one, two)))  # type: ignore[union-attr]
        yield Group(one, two), text.format(group=name)


@pytest.mark.parametrize("order", [pytest.param("", marks=pytest.mark.soak), ORDER], ids=["any order", "order"])
async def test_deliveries_of_a_removed_target_move_as_the_change_of_each_node_says_r11_r14(
    order: str, broker: Rabbit, tmp_path: Path
) -> None:
    """The second node goes on with the configuration before, and delivers by it meanwhile."""
    erp = PLAIN.replace('memory = "erp"', f'memory = "erp"\n{order}', 1)
    async with group(tmp_path, broker, erp, "erp", "wms") as (both, text):
        one, two = both.nodes
        await both.send(80)
        await until(one.forwarded)
        wms = text.replace("erp", "wms")
        await one.take(wms, {"erp": "wms"})
        both.let.set()
        await both.send(40)
        await two.take(wms, {"erp": "wms"})
        await both.over()
        assert one.targets["erp"].taken
        assert one.targets["wms"].taken

        def targets_with_queues() -> set[str]:
            return {name for item in both.nodes for name in item.bus.cluster.node.queues.values()}  # type: ignore[union-attr]

        await until(lambda: targets_with_queues() == {"wms"}, "nobody looks after what is empty")


async def test_a_key_keeps_its_order_when_its_target_gets_other_partitions_r25(broker: Rabbit, tmp_path: Path) -> None:
    erp = PLAIN.replace('memory = "erp"', f'memory = "erp"\n{ORDER}', 1)
    async with group(tmp_path, broker, erp, "erp") as (both, text):
        await both.send(80)
        await until(both.nodes[0].forwarded)
        for count, changed in zip((5, 3, 5), (*both.nodes, both.nodes[0]), strict=True):
            await changed.take(text.replace("partitions = 2", f"partitions = {count}"))
            both.let.set()
            await both.send(40)
        await both.over()
        assert both.in_order()


async def test_deliveries_in_queues_that_the_configuration_no_longer_has_return_to_their_origin_r11(
    broker: Rabbit, tmp_path: Path
) -> None:
    name, let = f"g{uuid4().hex[:8]}", asyncio.Event()
    doubles = {target: Double(target) for target in ("erp", "wms")}
    doubles["erp"].on_delivered = let.wait  # type: ignore[assignment]
    async with node(tmp_path, broker.url, PLAIN, name, "a", doubles) as one:
        for number in range(60):
            await one.send(f'{{"n": {number}}}')
        await until(lambda: len(doubles["erp"].taken) == 8)
        asyncio.get_running_loop().call_soon(let.set)
    async with node(tmp_path, broker.url, PLAIN.replace("erp", "wms"), name, "a", doubles) as one:

        async def parked() -> bool:
            return await one._count("delivery WHERE state = 'parked'") == 60 - len(doubles["erp"].taken)

        await until(parked)
        assert await one.balanced()
        assert not doubles["wms"].received
