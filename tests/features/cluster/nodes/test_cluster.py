"""Deliveries over RabbitMQ: forwarded, delivered by any node, settled at their origin by receipts (R22 to R26)."""

import asyncio
import shutil
from contextlib import AsyncExitStack, closing
from pathlib import Path
from uuid import uuid4

import aio_pika
import pytest
from aio_pika.abc import AbstractChannel, AbstractIncomingMessage
from support.nodes import BEGIN, PLAIN, Node, node
from support.servers.rabbit import Rabbit
from support.waiting import be_slow, hang, until

from esb import Delivery, Reply
from esb.engine.store.journeys import read_journey
from esb.errors import StoreError
from esb.features.cluster.rabbitmq.topology import Topology
from esb.testing.harness import Double

FAST = '[retry.patient]\ntransient = {{ attempts = 3, first = "50ms", cap = "100ms", jitter = "0%" }}\n'


def group() -> str:
    return f"g{uuid4().hex[:8]}"


async def settled(node: Node, uid: str, state: str = "done") -> None:
    async def ended() -> bool:
        return await node.state(uid) == state

    await until(ended)


async def test_one_node_delivers_over_the_broker_and_settles_r23(broker: Rabbit, tmp_path: Path) -> None:
    async with node(tmp_path, broker.url, PLAIN, group()) as one:
        sent = [await one.send(f'{{"n": {n}}}') for n in range(100)]
        for item in sent:
            await settled(one, item.id)
        assert {item.id for item in one.targets["erp"].taken} == {f"{item.id}.erp" for item in sent}
        assert await one.forwarded() == 0
        assert await one.balanced()


@pytest.mark.parametrize("count", [100, pytest.param(1000, marks=pytest.mark.soak)])
async def test_any_node_delivers_and_the_outcome_returns_to_the_origin_r23(
    broker: Rabbit, tmp_path: Path, count: int
) -> None:
    name = group()
    async with AsyncExitStack() as stack:
        two = await stack.enter_async_context(node(tmp_path, broker.url, PLAIN, name, "b"))
        one = await stack.enter_async_context(node(tmp_path, broker.url, PLAIN, name, "a"))
        await two.is_up()
        sent = [await one.send(f'{{"n": {n}}}') for n in range(count)]
        while not two.targets["erp"].taken and len(sent) < 1000:
            sent.append(await one.send("{}"))
        for item in sent:
            await settled(one, item.id)
        taken = [*one.targets["erp"].taken, *two.targets["erp"].taken]
        assert {item.id for item in taken} == {f"{item.id}.erp" for item in sent}
        assert len(taken) == len(sent), "nobody got anything twice"
        assert two.targets["erp"].taken, "the other node took its share"
        assert await one.balanced()
        assert await two.balanced()


async def test_failed_attempts_and_dead_letters_are_stored_at_the_origin_r23(broker: Rabbit, tmp_path: Path) -> None:
    name = group()
    async with AsyncExitStack() as stack:
        one = await stack.enter_async_context(node(tmp_path, broker.url, PLAIN + FAST, name, "a"))
        two = await stack.enter_async_context(node(tmp_path, broker.url, PLAIN + FAST, name, "b", doubles=one.targets))
        one.targets["erp"].answer("down", "down", "422", "422")
        dead = [await one.send("{}"), await two.send("{}")]
        await settled(one, dead[0].id, "dead")
        await settled(two, dead[1].id, "dead")
        journey = await one.bus.store.query(read_journey, dead[0].id)
        assert journey is not None
        kept = journey.deliveries[0]
        assert kept.state == "dead"
        assert kept.attempts >= 1
        assert await one.balanced()


async def test_a_sender_gets_the_answer_that_another_node_received_r6(broker: Rabbit, tmp_path: Path) -> None:
    text = (
        BEGIN + '[target.erp]\nmemory = "erp"\n[route.orders]\n'
        'from = {{ memory = "nodes", reply = "200 after delivered" }}\ndo = [{{ read = "json" }}]\nto = ["erp"]\n'
    )
    async with node(tmp_path, broker.url, text, group()) as one:
        accepted = await asyncio.wait_for(one.send("{}"), 60)
        assert accepted.reply is not None
        assert accepted.reply.status == 200


async def test_the_order_of_a_key_is_kept_over_two_nodes_r25(broker: Rabbit, tmp_path: Path) -> None:
    name = group()
    text = PLAIN.replace('memory = "erp"', 'memory = "erp"\norder_by = "{{body.k}}"', 1) + FAST.replace("= 3", "= 99")
    async with AsyncExitStack() as stack:
        one = await stack.enter_async_context(node(tmp_path, broker.url, text, name, "a"))
        await stack.enter_async_context(node(tmp_path, broker.url, text, name, "b", doubles=one.targets))
        one.targets["erp"].answer(*["down", "ok", "ok", "down", "timeout", "ok"] * 5)
        sent = [await one.send(f'{{"k": "{n % 10}", "n": {n}}}') for n in range(200)]
        for item in sent:
            await settled(one, item.id)
        first: dict[str, None] = {}
        for item in one.targets["erp"].taken:
            first.setdefault(item.id)
        place = {uid: at for at, uid in enumerate(first)}
        for key in range(10):
            places = [place[f"{item.id}.erp"] for n, item in enumerate(sent) if n % 10 == key]
            assert places == sorted(places)


async def test_the_keys_of_a_target_are_dealt_to_partitions_with_one_consumer_each_r25(
    broker: Rabbit, tmp_path: Path
) -> None:
    name = group()
    text = PLAIN.replace('memory = "erp"', 'memory = "erp"\norder_by = "{{body.k}}"\npartitions = 4', 1)
    async with AsyncExitStack() as stack:
        two = await stack.enter_async_context(node(tmp_path, broker.url, text, name, "b"))
        consumers = two.bus.cluster.node.broker._consumers.by_queue
        await until(lambda: all(consumers[f"{name}.target.erp.{number}"].is_consuming for number in range(4)))
        one = await stack.enter_async_context(node(tmp_path, broker.url, text, name, "a"))
        sent = [await one.send(f'{{"k": "{n % 20}"}}') for n in range(200)]
        for item in sent:
            await settled(one, item.id)
        taken = [item.id for item in two.targets["erp"].taken]
        assert len(taken) + len(one.targets["erp"].taken) == 200, "nobody got anything twice"
        assert len(taken) > 100, "who consumed first delivers, whoever accepted"
        output = await asyncio.to_thread(broker.ctl, "list_queues", "name", "arguments")
        partitions = [line for line in output.splitlines() if line.startswith(f"{name}.target.erp.")]
        assert all('{"x-single-active-consumer",true}' in line for line in partitions)
        assert len(partitions) == 4


@pytest.mark.parametrize("order", ["", 'order_by = "{{body.k}}"'])
@pytest.mark.parametrize("count", [200, pytest.param(1000, marks=pytest.mark.soak)])
async def test_a_node_that_stops_leaves_nothing_half_done_to_the_others(
    order: str, count: int, broker: Rabbit, tmp_path: Path
) -> None:
    """Deliveries that it had not begun go to the other node. Those that it had delivered do not go out again."""
    name = group()
    text = PLAIN.replace('memory = "erp"', f'memory = "erp"\n{order}', 1)
    async with node(tmp_path, broker.url, text, name, "a") as one:
        async with node(tmp_path, broker.url, text, name, "b", doubles=one.targets) as two:
            await until(lambda: two.bus.cluster.node is not None and two.bus.cluster.node.broker.connected)

            async def slow(delivery: Delivery) -> None:
                await be_slow(0.005)
                await Double.deliver(one.targets["erp"], delivery)

            one.targets["erp"].deliver = slow  # type: ignore[assignment,method-assign]
            sent = [await one.send(f'{{"k": "{n % 20}"}}') for n in range(count)]
        for item in sent:
            await settled(one, item.id)
        taken = [item.id for item in one.targets["erp"].taken]
        assert len(taken) == len(set(taken)) == count
        assert await one.balanced()


async def test_a_second_node_with_a_copy_of_the_store_does_not_start_r29(
    broker: Rabbit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("esb.features.cluster.rabbitmq.broker.DUPLICATE_TIMEOUT_S", 1.0)
    monkeypatch.setattr("esb.features.cluster.rabbitmq.broker.DUPLICATE_HEARTBEATS", 0)
    name = group()
    async with node(tmp_path, broker.url, PLAIN, name, "a"):
        pass
    shutil.copytree(tmp_path / "a", tmp_path / "b")
    async with node(tmp_path, broker.url, PLAIN, name, "a") as one:
        assert one.bus.cluster.node is not None
        await one.bus.cluster.node.broker.wait_until_ready()
        with pytest.raises(StoreError, match="copy of this one's store") as refused:
            async with asyncio.timeout(60), node(tmp_path, broker.url, PLAIN, name, "b"):
                await hang()
        assert refused.value.code == "S563"
        await settled(one, (await one.send("{}")).id)


@pytest.mark.parametrize("limit", ['limit = "500/s"', "concurrency = 4"])
async def test_a_target_with_a_limit_or_a_breaker_is_delivered_by_one_node_at_a_time_r27(
    limit: str, broker: Rabbit, tmp_path: Path
) -> None:
    name = group()
    text = PLAIN.replace('memory = "erp"', f'memory = "erp"\n{limit}', 1)
    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(node(tmp_path, broker.url, text, name, place)) for place in "ab"]
        sent = [(item, await item.send("{}")) for _ in range(100) for item in nodes]
        for item, accepted in sent:
            await settled(item, accepted.id)
        assert sorted(len(item.targets["erp"].taken) for item in nodes) == [0, 200]


async def test_a_once_key_holds_for_the_group_and_its_repeat_at_another_node_is_dropped_r27(
    broker: Rabbit, tmp_path: Path
) -> None:
    name = group()
    text = PLAIN.replace("[route.orders]", '[route.orders]\nonce = "{{body.id}}"')
    async with AsyncExitStack() as stack:
        one = await stack.enter_async_context(node(tmp_path, broker.url, text, name, "a"))
        two = await stack.enter_async_context(node(tmp_path, broker.url, text, name, "b", doubles=one.targets))
        await until(lambda: one.bus.cluster.membership and one.bus.cluster.membership.member_list.members)
        await until(lambda: two.bus.cluster.membership and two.bus.cluster.membership.member_list.members)
        first = [await one.send(f'{{"id": "{n}"}}') for n in range(50)]
        for item in first:
            await settled(one, item.id)
        again = [await two.send(f'{{"id": "{n}"}}') for n in range(50)]
        for item in again:
            await settled(two, item.id, "dropped")
        assert len(one.targets["erp"].taken) == 50
        journey = await two.bus.store.query(read_journey, again[0].id)
        assert journey is not None
        assert journey.message.reason.startswith("duplicate: node ")
        await settled(one, (await one.send('{"id": "c", "total": 4}')).id)
        other = await two.send('{"id": "c", "total": 5}')
        await settled(two, other.id, "quarantined")
        fresh = await two.send('{"id": "new"}')
        await settled(two, fresh.id)
        assert await one.balanced()
        assert await two.balanced()


@pytest.mark.slow
async def test_a_source_runs_at_the_node_that_the_configuration_names_r28(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = PLAIN.replace('memory = "nodes"', 'timer = "tick", every = "20ms", node = "mq-1"')
    text = text.replace('do = [{{ read = "json" }}]', "")
    async with AsyncExitStack() as stack:
        nodes = []
        for name in ("mq-1", "mq-2"):
            monkeypatch.setenv("ESB_NODE", name)
            nodes.append(await stack.enter_async_context(node(tmp_path, "embedded", text, "g", name)))
        await until(lambda: len(nodes[0].targets["erp"].taken) > 5)
        assert await nodes[1].accepted() == 0


async def test_a_route_with_a_once_key_keeps_the_order_of_its_target_r14(broker: Rabbit, tmp_path: Path) -> None:
    name = group()
    text = PLAIN.replace('memory = "erp"', 'memory = "erp"\norder_by = "{{body.k}}"', 1)
    text = text.replace("[route.orders]", '[route.orders]\nonce = "{{body.id}}"')
    async with AsyncExitStack() as stack:
        one = await stack.enter_async_context(node(tmp_path, broker.url, text, name, "a"))
        await stack.enter_async_context(node(tmp_path, broker.url, text, name, "b", doubles=one.targets))
        await until(lambda: one.bus.cluster.membership and one.bus.cluster.membership.member_list.members)
        sent = [(await one.send(f'{{"id": "{n}", "k": "x"}}')).id for n in range(200)]
        for uid in sent:
            await settled(one, uid)
        assert [item.id for item in one.targets["erp"].taken] == [f"{uid}.erp" for uid in sent]


async def test_a_lease_whose_release_was_cut_off_is_free_for_another_node_r28(broker: Rabbit, tmp_path: Path) -> None:
    name = group()
    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(node(tmp_path, broker.url, PLAIN, name, place)) for place in "ab"]
        brokers = [item.bus.cluster.node.broker for item in nodes if item.bus.cluster.node is not None]
        brokers[0].exclusive_locks.request(f"{name}.source")
        await until(lambda: brokers[0].exclusive_locks.holds(f"{name}.source"))
        brokers[1].exclusive_locks.request(f"{name}.source")
        leaving = asyncio.ensure_future(brokers[0].exclusive_locks.release(f"{name}.source"))
        await asyncio.sleep(0)
        leaving.cancel()
        await until(lambda: brokers[1].exclusive_locks.holds(f"{name}.source"))


async def test_one_node_runs_a_timer_and_another_takes_over_r28(broker: Rabbit, tmp_path: Path) -> None:
    name = group()
    text = PLAIN.replace('memory = "nodes"', 'timer = "tick", every = "50ms"').replace('do = [{{ read = "json" }}]', "")
    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(node(tmp_path, broker.url, text, name, place)) for place in "ab"]

        async def ticks(some: int) -> bool:
            return sum([await item.accepted() for item in nodes]) > some

        await until(lambda: ticks(10))
        runs, waits = sorted(nodes, key=lambda item: item.bus.services.healths.get("route.orders") is None)
        assert await waits.accepted() == 0
        await runs.bus.drain()
        before = await runs.accepted()
        await until(lambda: ticks(before + 10))
        assert await waits.accepted() > 10


async def test_a_large_delivery_goes_to_no_broker_r24(broker: Rabbit, tmp_path: Path) -> None:
    async with node(tmp_path, broker.url, PLAIN, group()) as one:
        sent = await one.send(f'{{"x": "{"x" * 1_500_000}"}}')
        await settled(one, sent.id)
        assert len(one.targets["erp"].bodies[0]) > 1_500_000


@pytest.mark.rabbitmq
async def test_sources_are_accepted_while_the_broker_is_away(tmp_path: Path) -> None:
    with closing(Rabbit(tmp_path / "rabbit")) as own:
        async with node(tmp_path, own.url, PLAIN, group()) as one:
            sent = [await one.send("{}") for _ in range(50)]
            assert one.bus.services.healths["broker"].state == "degraded"
            for item in sent:
                await settled(one, item.id)
            await asyncio.to_thread(own.start)
            await one.is_up()
            await settled(one, (await one.send("{}")).id)
            assert len(one.targets["erp"].taken) == 51
            assert await one.balanced()


async def test_a_deleted_queue_is_declared_again_and_its_deliveries_are_resent(broker: Rabbit, tmp_path: Path) -> None:
    name = group()
    async with node(tmp_path, broker.url, PLAIN, name) as one:
        first = await one.send("{}")
        await settled(one, first.id)
        await one.bus.pauses.pause("target", "erp", "maintenance")

        async def is_left() -> bool:
            return await asyncio.to_thread(broker.count_consumers, f"{name}.target.erp") == 0

        await until(is_left)
        await one.bus.pauses.resume("target", "erp")
        for queue in ("target.erp", f"node.{one.bus.store.node}"):
            await asyncio.to_thread(broker.delete_queue, f"{name}.{queue}")
        sent = [await one.send("{}") for _ in range(20)]
        for item in sent:
            await settled(one, item.id)
        assert await one.balanced()


async def test_deliveries_of_a_paused_target_wait_at_their_origin(broker: Rabbit, tmp_path: Path) -> None:
    other = '[target.other]\nmemory = "other"\n[route.other]\nfrom = {{ memory = "other" }}\nto = ["other"]\n'
    async with node(tmp_path, broker.url, PLAIN + other, group()) as one:
        await one.bus.pauses.pause("target", "erp", "maintenance")
        sent = await one.send("{}")
        for _ in range(3):  # later messages make the whole round through the broker
            await settled(one, (await one.send("{}", "other")).id)
        assert await one.forwarded() == 0
        assert not one.targets["erp"].taken
        await one.bus.pauses.resume("target", "erp")
        await settled(one, sent.id)


async def test_a_delivery_forwarded_before_a_restart_is_settled_after_it_r23(broker: Rabbit, tmp_path: Path) -> None:
    name = group()
    off = PLAIN.replace("[defaults]", 'drain = "1s"\n[defaults]', 1)
    async with node(tmp_path, broker.url, off, name) as one:
        gate = asyncio.Event()

        async def slow(delivery: object) -> None:
            await gate.wait()

        one.targets["erp"].deliver = slow  # type: ignore[assignment,method-assign]
        sent = [await one.send("{}") for _ in range(30)]

        async def forwarded() -> bool:
            return await one.forwarded() == 30

        await until(forwarded)
    async with node(tmp_path, broker.url, off, name) as again:
        for item in sent:
            await settled(again, item.id)
        assert len({item.id for item in again.targets["erp"].taken}) == 30
        assert await again.balanced()


async def test_forwarded_deliveries_are_resent_without_a_broker_and_parked_without_a_target_r23(
    broker: Rabbit, tmp_path: Path
) -> None:
    name = group()
    off = PLAIN.replace("[defaults]", 'drain = "1s"\n[defaults]', 1)

    async def stuck(folder: str) -> list[str]:
        async with node(tmp_path, broker.url, off, name, folder) as one:

            async def never(delivery: object) -> None:
                await asyncio.Event().wait()

            one.targets["erp"].deliver = never  # type: ignore[assignment,method-assign]
            sent = [(await one.send("{}")).id for _ in range(5)]

            async def forwarded() -> bool:
                return await one.forwarded() == 5

            await until(forwarded)
            return sent

    sent = await stuck("a")
    async with node(tmp_path, "embedded", off, name, "a") as again:
        for uid in sent:
            await settled(again, uid)
        assert await again.balanced()
    sent = await stuck("b")
    other = off.replace("erp", "crm")
    async with node(tmp_path, broker.url, other, name, "b") as again:

        async def parked() -> bool:
            return await again._count("delivery WHERE state = 'parked'") == len(sent)

        await until(parked)
        assert await again.balanced()


async def test_a_delivery_settled_before_a_restart_is_not_sent_again_r24(broker: Rabbit, tmp_path: Path) -> None:
    """A frame whose acknowledgement was lost comes again: its deliveries have had their outcome."""
    name = group()
    async with node(tmp_path, broker.url, PLAIN, name) as one:
        assert one.bus.cluster.node is not None
        frames: list[bytes] = []
        publish = one.bus.cluster.node.broker.publish

        async def kept(queue: str, body: bytes, media: str) -> None:
            frames.append(body)
            await publish(queue, body, media)

        one.bus.cluster.node.broker.publish = kept  # type: ignore[method-assign]
        sent = [await one.send("{}") for _ in range(20)]
        for item in sent:
            await settled(one, item.id)
    async with node(tmp_path, broker.url, PLAIN, name) as again:
        assert again.bus.cluster.node is not None
        await again.bus.cluster.node.broker.wait_until_ready()
        for frame in frames:
            await again.bus.cluster.node.broker.publish(f"{name}.target.erp", frame, "")
        last = await again.send("{}")
        await settled(again, last.id)
        assert [item.id for item in again.targets["erp"].taken] == [f"{last.id}.erp"]


async def test_queues_have_exact_arguments_and_a_frame_outlives_thirty_consumers_r22(
    broker: Rabbit, tmp_path: Path
) -> None:
    name = group()
    async with node(tmp_path, broker.url, PLAIN, name) as one:
        await until(lambda: one.bus.cluster.node is not None and one.bus.cluster.node.broker.connected)
    output = broker.ctl("list_queues", "name", "arguments", "durable")
    (line,) = [line for line in output.splitlines() if line.startswith(f"{name}.target.erp\t")]
    for argument in (
        '{"x-queue-type","quorum"}', '{"x-delivery-limit",1000000}', '{"x-overflow","reject-publish"}',
        '{"x-dead-letter-strategy","at-least-once"}', '{"x-dead-letter-exchange",[]}',
        f'{{"x-dead-letter-routing-key","{name}.dead-frames"}}',
    ):  # fmt: skip
        assert argument.replace("[]", '""') in line or argument in line, line
    queue = Topology(name).target_queues("erp").names[0]
    connection = await aio_pika.connect(broker.url)
    async with connection:
        channel = await connection.channel()
        await channel.default_exchange.publish(
            aio_pika.Message(b"frame", delivery_mode=aio_pika.DeliveryMode.PERSISTENT), routing_key=queue
        )
        for _ in range(30):
            other = await connection.channel()
            await _there_again(other, queue)
            await other.close()
        last = await _there_again(channel, queue)
        assert last.body == b"frame"
        await last.ack()


async def _there_again(channel: AbstractChannel, queue: str) -> AbstractIncomingMessage:
    """The frames of a closed channel return to the queue a moment later (RabbitMQ 4.3)."""
    known = await channel.get_queue(queue)
    return await until(lambda: known.get(fail=False))


async def test_an_invalid_frame_is_kept_and_reported_and_stops_nothing(broker: Rabbit, tmp_path: Path) -> None:
    name = group()
    async with node(tmp_path, broker.url, PLAIN, name) as one:
        first = await one.send("{}")
        await settled(one, first.id)
        connection = await aio_pika.connect(broker.url)
        async with connection:
            channel = await connection.channel()
            await channel.default_exchange.publish(aio_pika.Message(b"nonsense"), routing_key=f"{name}.target.erp")
        await until(lambda: "broker.dead-frames" in one.bus.services.healths)
        (kept,) = (one.bus.store.folder / "dead-frames").iterdir()
        assert kept.read_bytes() == b"nonsense"
        second = await one.send("{}")
        await settled(one, second.id)


async def test_a_start_that_finds_its_broker_warns_of_nothing(
    broker: Rabbit, tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("esb.plugin.watchdog.STALL_S", 60.0)
    async with node(tmp_path, broker.url, PLAIN, group()) as one:
        await settled(one, (await one.send("{}")).id)
        await one.is_up()
        assert not [item.getMessage() for item in caplog.records if item.levelname != "INFO"]


@pytest.mark.parametrize("url", ["amqp://guest:wrong@127.0.0.1:{port}/", "amqp://guest:guest@127.0.0.1:{port}/none"])
async def test_a_refused_broker_login_is_reported_without_the_password(
    url: str, broker: Rabbit, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with node(tmp_path, url.format(port=broker.port), PLAIN, group()) as one:
        sent = await one.send("{}")
        await until(lambda: "no response yet" not in one.bus.services.healths["broker"].reason)
        assert "wrong" not in caplog.text + one.bus.services.healths["broker"].reason
        assert one.bus.services.healths["broker"].state == "degraded"
        await settled(one, sent.id)  # it needs no other node


async def test_the_requests_of_a_message_are_made_by_the_node_that_stores_it_r20(
    broker: Rabbit, tmp_path: Path
) -> None:
    name = group()
    step = '{{ enrich = "crm", with = "{{body.n}}", into = "body.who" }}'
    asks = PLAIN.replace('"json" }}]', f'"json" }}}}, {step}]') + '[target.crm]\nmemory = "crm"\n'
    async with AsyncExitStack() as stack:
        one = await stack.enter_async_context(node(tmp_path, broker.url, asks, name, "a"))
        two = await stack.enter_async_context(node(tmp_path, broker.url, asks, name, "b"))
        one.targets["crm"].answer(*[Reply(status=200, body=b'"ACME"')] * 20)
        sent = [await one.send(f'{{"n": {n}}}') for n in range(20)]
        for item in sent:
            await settled(one, item.id)
        assert two.targets["crm"].received == []
        taken = [*one.targets["erp"].taken, *two.targets["erp"].taken]
        assert sorted(item.body for item in taken) == sorted(b'{"n":%d,"who":"ACME"}' % n for n in range(20))
        assert await one.balanced()


@pytest.mark.parametrize("method", ["enter_deliveries", "reserve"], ids=["publisher", "consumer"])
async def test_a_delivery_that_cannot_be_recorded_waits_and_is_sent_once_r16(
    broker: Rabbit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, method: str
) -> None:
    careful = '[retry.careful]\nunknown = {{ as = "park" }}\ntransient = {{ first = "50ms" }}\n'
    text = PLAIN.replace('memory = "erp"', 'memory = "erp"\nretry = "careful"') + careful
    async with node(tmp_path, broker.url, text, group()) as one:
        received_before: list[int] = []

        def refuse_once(*_: object) -> None:
            received_before.append(len(one.targets["erp"].received))
            monkeypatch.undo()
            raise StoreError("the journal cannot grow")

        monkeypatch.setattr(one.bus.store.inflight, method, refuse_once)
        await settled(one, (await one.send("{}")).id)
        assert (received_before, len(one.targets["erp"].received)) == ([0], 1)
