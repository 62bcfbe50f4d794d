"""The nodes of a group when the broker cancels a consumer, limits a message, or is away."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
from support.amqp_bus import channel
from support.fault_proxy import Proxy
from support.nodes import BEGIN, PLAIN, group, node
from support.servers.rabbit import Rabbit
from support.waiting import record_calls, until

from esb import Incoming
from esb.config.specs.bus import BusSettings
from esb.features.cluster.nodes import leases
from esb.features.cluster.rabbitmq import broker as broker_module
from esb.features.cluster.rabbitmq.broker import RabbitMQBroker
from esb.features.cluster.rabbitmq.connect import parse_server
from esb.features.cluster.rabbitmq.queues import DeclaredQueues
from esb.testing.harness import Double

MAX_MESSAGE_BYTES = 16 << 20


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(broker_module, "CHECK_INTERVAL_S", 0.2)
    monkeypatch.setattr(leases, "CHECK_INTERVAL_S", 0.01)
    monkeypatch.setattr(leases, "BROKER_TIMEOUT_S", 0.05)


@pytest.mark.parametrize(
    ("url", "hosts", "heartbeat"),
    [
        ("amqp://[::1]/", [("::1", 5672)], 10),
        ("amqps://[::1],[::2]:1,mq/plant", [("::1", 5671), ("::2", 1), ("mq", 5671)], 10),
        ("amqp://mq:1?heartbeat=5", [("mq", 1)], 5),
    ],
)
def test_the_port_and_the_path_of_a_broker_may_be_left_out(url: str, hosts: Any, heartbeat: int) -> None:
    server = parse_server(BusSettings(broker=url), None, Path())  # type: ignore[arg-type]
    assert (server.hosts, server.heartbeat) == (hosts, heartbeat)


@pytest.mark.parametrize("is_deleted", [False, True])
async def test_a_cancelled_consumer_counts_as_a_lost_queue_only_when_the_queue_is_a_new_one(
    broker: Rabbit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_deleted: bool
) -> None:
    name, checking, restore = f"g{uuid4().hex[:8]}", asyncio.Lock(), DeclaredQueues.restore_missing
    queue = f"{name}.target.erp"

    async def restore_in_turn(*arguments: Any) -> None:
        async with checking:
            await restore(*arguments)

    monkeypatch.setattr("esb.features.cluster.rabbitmq.queues.IDENTITY_INTERVAL_S", 0.5)
    monkeypatch.setattr(DeclaredQueues, "restore_missing", restore_in_turn)
    async with node(tmp_path, broker.url, PLAIN, name) as one, channel(broker) as other:
        member: Any = one.bus.cluster.node
        consumers = member.broker._consumers.by_queue
        await until(lambda: queue in consumers and consumers[queue].is_consuming)
        tag = consumers[queue].tag
        async with checking:
            if is_deleted:
                await other.queue_delete(queue)
            else:  # the state that RabbitMQ 4.3 leaves after its timeout
                await (await consumers[queue].channel.get_underlay_channel()).basic_cancel(tag)
            declared = await other.declare_queue(queue, durable=True, arguments=member.topology.queue_arguments(queue))
            await declared.consume(asyncio.Queue().put)
        await until(lambda: consumers[queue].tag not in ("", tag) and member.broker.lost_queue_count >= is_deleted)
        assert member.broker.lost_queue_count == is_deleted


async def test_a_deleted_control_queue_is_created_again(broker: Rabbit, tmp_path: Path) -> None:
    async with node(tmp_path, broker.url, PLAIN, f"g{uuid4().hex[:8]}") as one:
        control = one.bus.cluster.node.control_channel
        await until(lambda: control.connected)
        queue = control._queue
        await control._channel.queue_delete(queue, nowait=True)
        await until(lambda: control.connected and control._queue != queue)


@pytest.mark.parametrize("field", ["header", "once"])
async def test_large_headers_and_keys_make_no_frame_that_rabbitmq_4_refuses(
    broker: Rabbit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, field: str
) -> None:
    publish = RabbitMQBroker.publish

    async def limited(self: RabbitMQBroker, queue: str, body: bytes, media_type: str) -> None:
        assert len(body) <= MAX_MESSAGE_BYTES
        await publish(self, queue, body, media_type)

    monkeypatch.setattr(RabbitMQBroker, "publish", limited)
    texts = [*(letter * 1_000_000 for letter in "abcdefghijklmnopqr"), "z" * MAX_MESSAGE_BYTES]
    messages = [
        Incoming(body=b"{}", once=text) if field == "once" else Incoming(body=b"{}", headers={"x-note": text})
        for text in texts
    ]
    async with AsyncExitStack() as stack:
        nodes = await group(stack, tmp_path, broker.url, "a", "b")
        await asyncio.gather(*(nodes[0].bus.inbound.inject("orders", message) for message in messages))
        await until(
            lambda: len({item.id for one in nodes for item in one.targets["erp"].taken}) == len(texts), seconds=120
        )


async def test_two_nodes_take_each_file_of_a_folder_once_while_the_broker_is_away(
    broker: Rabbit, tmp_path: Path
) -> None:
    drop, name, doubles = tmp_path / "drop", f"g{uuid4().hex[:8]}", {"erp": Double("erp")}
    drop.mkdir()
    text = BEGIN + '[target.erp]\nmemory = "erp"\n[route.files]\nto = ["erp"]\n'
    text += f'from = {{{{ file = "{drop}", match = "*.txt", every = "10ms", settled = "10ms" }}}}\n'
    proxy = Proxy(broker.port)
    proxy.refuse(True)
    async with proxy.serving(), AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(node(tmp_path, proxy.url, text, name, n, doubles)) for n in "ab"]
        await until(lambda: all(state.is_local for one in nodes for state in one.bus.inbound.sources))
        for number in range(200):
            (drop / "new").write_text(str(number))
            (drop / "new").rename(drop / f"{number}.txt")
        await until(lambda: len(list(drop.glob("done/*"))) >= 200)
        assert sum([await one.accepted() for one in nodes]) == 200
        proxy.refuse(False)
        await until(lambda: len(doubles["erp"].taken) >= 200)
    assert sorted(map(int, doubles["erp"].bodies)) == list(range(200))


async def test_a_source_that_can_wait_stays_with_its_node_while_the_broker_is_away(
    broker: Rabbit, tmp_path: Path
) -> None:
    name, begun = f"g{uuid4().hex[:8]}", []
    async with Proxy(broker.port).serving() as proxy, node(tmp_path, proxy.url, PLAIN, name) as one:
        member: Any = one.bus.cluster.node

        async def run(source: str) -> None:
            async with leases.Leases(member.broker, member.topology, one.bus.services).lease(
                source, can_wait=source == "poll"
            ):
                begun.append(source)

        async with channel(broker) as holder:
            for source in ("poll", "timer"):
                await holder.declare_queue(member.topology.lease_name(source), exclusive=True)
            await member.broker.wait_until_ready()
            poll, timer = asyncio.create_task(run("poll")), asyncio.create_task(run("timer"))
            with record_calls(member.broker.exclusive_locks, "holds") as checks:
                refused = (member.topology.lease_name("poll"),)
                await until(lambda: checks.ended.count(refused) >= 4, "the lease is refused several times")
            proxy.refuse(True)
            proxy.cut()
            await timer
            assert begun == ["timer"]
        proxy.refuse(False)
        await poll
        assert begun == ["timer", "poll"]
