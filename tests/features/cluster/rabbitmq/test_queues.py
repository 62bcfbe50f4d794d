"""The bus's queues when something is wrong with them: full, of another kind, given up, without their consumer (R22, R24,
R26)."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path
from uuid import uuid4

import aio_pika
import aiormq
import pytest
from support.fault_proxy import Proxy
from support.nodes import PLAIN, Node, node
from support.servers.rabbit import Rabbit
from support.waiting import pace, record_calls, until

from esb.features.cluster.rabbitmq.broker import RabbitMQBroker
from esb.features.cluster.rabbitmq.wire_format import DELIVERIES, decode_deliveries


def group() -> str:
    return f"g{uuid4().hex[:8]}"


async def transport(one: Node) -> RabbitMQBroker:
    """The broker connection of a node, once it is up."""
    assert one.bus.cluster.node is not None
    await one.is_up()
    return one.bus.cluster.node.broker


async def leave(one: Node, queue: str) -> None:
    """The node no longer takes from a queue."""
    transported = await transport(one)
    await until(
        lambda: queue in transported._consumers.by_queue and transported._consumers.by_queue[queue].is_consuming
    )
    await transported.cancel(queue)


async def all_are(one: Node, sent: list[str], state: str = "done") -> None:
    async def ended() -> bool:
        return all([await one.state(uid) == state for uid in sent])

    await until(ended)


async def test_deliveries_that_a_full_queue_refuses_wait_in_the_outbox(
    broker: Rabbit, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    name = group()
    caplog.set_level("INFO", "esb")
    await asyncio.to_thread(broker.limit_queues, name, 1)
    async with node(tmp_path, broker.url, PLAIN, name) as one:
        queue = f"{name}.target.erp"
        await leave(one, queue)
        sent: list[str] = []
        while f"queue {queue} accepts nothing" not in caplog.text:
            assert len(sent) < 1000, "it never was full"
            sent.append((await one.send("{}")).id)
            await pace(0.01)
        assert await one.forwarded() < len(sent)
        assert one.bus.cluster.node is not None
        one.bus.cluster.node.broker.consume(queue, one.bus.cluster.node.consumers["erp"].on_frame, prefetch=2)
        await all_are(one, sent)
        assert sorted(item.id for item in one.targets["erp"].taken) == sorted(f"{uid}.erp" for uid in sent)
    await asyncio.to_thread(broker.clear_policy, name)


async def test_ready_deliveries_share_a_frame_up_to_256_or_a_mebibyte_r24(broker: Rabbit, tmp_path: Path) -> None:
    proxy = Proxy(broker.port)
    proxy.refuse(True)
    limited = PLAIN.replace("[route", "concurrency = 7\n[route")
    async with proxy.serving(), node(tmp_path, proxy.url, limited, group()) as one:
        assert one.bus.cluster.node is not None
        transported = one.bus.cluster.node.broker
        publish, frames = transported.publish, []

        async def kept(queue: str, body: bytes, media: str) -> None:
            if media == DELIVERIES:
                frames.append([len(item.body) for item in decode_deliveries(body).deliveries])
            await publish(queue, body, media)

        transported.publish = kept  # type: ignore[method-assign]
        small = [(await one.send("{}")).id for _ in range(600)]
        large = [(await one.send(f'{{"x": "{"x" * 400_000}"}}')).id for _ in range(6)]
        proxy.refuse(False)
        await all_are(one, small + large)
        assert max(len(frame) for frame in frames) == 256
        assert max(sum(frame) for frame in frames) < 2 << 20
        assert sum(len(frame) for frame in frames) == 606


async def test_an_existing_queue_with_other_arguments_stops_only_its_own_target(broker: Rabbit, tmp_path: Path) -> None:
    """Deleted by hand, it is made as it should be, and what waited for it goes out."""
    name = group()
    queue = f"{name}.target.erp"
    async with await aio_pika.connect(broker.url) as connection:
        await (await connection.channel()).declare_queue(queue, durable=True)
    text = PLAIN + (
        '[target.crm]\nmemory = "crm"\n[route.other]\nfrom = {{ memory = "other" }}\ndo = [{{ read = "json" }}]\nto = ["crm"]\n'
    )
    async with node(tmp_path, broker.url, text, name) as one:
        await transport(one)
        waits = (await one.send("{}")).id
        goes = (await one.send("{}", "other")).id
        await all_are(one, [goes])
        health = one.bus.services.healths
        assert health[f"queue.{queue}"].state == "down"
        assert "inequivalent arg" in health[f"queue.{queue}"].reason
        assert health["broker"].state == "up"
        assert await one.state(waits) == "open"
        await asyncio.to_thread(broker.delete_queue, queue)
        await all_are(one, [waits])
        await until(lambda: f"queue.{queue}" not in health or health[f"queue.{queue}"].state == "up")


async def test_a_frame_that_the_broker_gives_up_becomes_dead_letters_at_its_node_r22(
    broker: Rabbit, tmp_path: Path
) -> None:
    name = group()
    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(node(tmp_path, broker.url, PLAIN, name, place)) for place in "ab"]
        for item in nodes:
            await leave(item, f"{name}.target.erp")
        sent = (await nodes[0].send("{}")).id
        async with await aio_pika.connect(broker.url) as connection:
            queue = await (await connection.channel()).get_queue(f"{name}.target.erp")
            frame = await until(lambda: queue.get(fail=False))
            await frame.reject(requeue=False)
        await all_are(nodes[0], [sent], "dead")
        assert await nodes[0].balanced()


async def test_a_consumer_that_the_broker_has_forgotten_is_noticed_and_started_again_r26(
    broker: Rabbit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("esb.features.cluster.rabbitmq.broker.CHECK_INTERVAL_S", 0.2)
    name = group()
    async with node(tmp_path, broker.url, PLAIN, name) as one:
        transported = await transport(one)
        await all_are(one, [(await one.send("{}")).id])
        consumer = transported._consumers.by_queue[f"{name}.target.erp"]
        assert consumer.channel is not None
        generation, underlay = consumer.generation, await consumer.channel.get_underlay_channel()
        await underlay.rpc(aiormq.spec.Basic.Cancel(consumer_tag=consumer.tag))
        assert consumer.is_consuming, "nobody here has noticed"
        await all_are(one, [(await one.send("{}")).id])
        await until(lambda: consumer.generation > generation)


async def test_a_consumer_that_is_cancelled_while_it_starts_ends(
    broker: Rabbit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    name = group()
    async with node(tmp_path, broker.url, PLAIN, name) as one:
        transported = await transport(one)
        queue = f"{name}.target.erp"
        await leave(one, queue)
        connection, begun = transported._connections[1], asyncio.Event()
        opened = connection.channel

        async def meanwhile(**options: bool) -> object:
            await transported.cancel(queue)
            begun.set()
            return await opened(**options)

        monkeypatch.setattr(connection, "channel", meanwhile)
        consumer = transported._consumers.by_queue[queue]
        with record_calls(transported._consumers, "_start") as starts:
            transported.consume(queue, consumer.handler, prefetch=2)
            await asyncio.wait_for(begun.wait(), 60)
            await until(lambda: (consumer,) in starts.ended)

        async def has_no_consumer() -> bool:
            return await transported._queues._count_consumers(queue) == 0

        await until(has_no_consumer)


async def test_deliveries_that_wait_long_behind_a_slow_one_return_and_go_to_another_node_r24(
    broker: Rabbit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, seconds in (("MAX_HOLD_S", 0.5), ("CHECK_INTERVAL_S", 0.1), ("RESEND_DELAY_S", 0.1)):
        monkeypatch.setattr(f"esb.features.cluster.nodes.consumer.{name}", seconds)
    name = group()
    over = asyncio.Event()
    async with AsyncExitStack() as stack:
        slow = await stack.enter_async_context(node(tmp_path, broker.url, PLAIN, name, "slow"))
        begun: list[object] = []

        async def stands(delivery: object) -> None:
            begun.append(delivery)
            await over.wait()

        slow.targets["erp"].deliver = stands  # type: ignore[assignment,method-assign]
        await transport(slow)
        one = await stack.enter_async_context(node(tmp_path, broker.url, PLAIN, name, "a"))
        await leave(one, f"{name}.target.erp")
        sent = [item.id for item in await asyncio.gather(*(one.send("{}") for _ in range(11)))]
        await until(lambda: len(begun) == 8)
        assert one.bus.cluster.node is not None
        one.bus.cluster.node.broker.consume(
            f"{name}.target.erp", one.bus.cluster.node.consumers["erp"].on_frame, prefetch=2
        )
        await until(lambda: len(one.targets["erp"].taken) == 3)
        assert len(begun) == 8
        over.set()
        await all_are(one, sent)
        assert len({item.id for item in one.targets["erp"].taken}) == 3, "nobody got anything twice"
