"""Messages without a `message_id` that RabbitMQ returns: with workers, and in a group of nodes (R2)."""

import asyncio
from contextlib import AsyncExitStack
from uuid import uuid4

import pytest
from esb_plugins.adapters.amqp.client import ReceivedMessage
from esb_plugins.adapters.amqp.incoming import to_incoming
from esb_plugins.adapters.amqp.properties import Properties
from support import nodes
from support.amqp_bus import channel, publish_without_ids, waiting
from support.bus_process import ESB, BusProcess, Peer
from support.waiting import until

from esb.testing.harness import open_harness

ROUTE = """
[defaults]
owner = "tests@example.org"
[route.orders]
to = ["erp"]
[route.orders.from]
amqp = "amqp://127.0.0.1:PORT/"
queue = "QUEUE"
"""
READINGS = 600


async def new_queue(broker, kind="classic"):
    name = f"q{uuid4().hex[:10]}"
    async with channel(broker) as made:
        await made.declare_queue(name, durable=True, arguments={"x-queue-type": kind})
    return name, ROUTE.replace("PORT", str(broker.port)).replace("QUEUE", name)


def label(routing_key="orders", **properties):
    message = ReceivedMessage(1, True, "", routing_key, Properties(**properties), b"")
    return to_incoming("orders", message).label


def test_the_label_has_everything_that_a_sender_sets_and_no_count_of_the_broker():
    others = [label("other"), label(correlation_id="1"), label(timestamp=1), label(headers={"a": "long\ntext"})]
    assert len({label(), *others}) == 5
    assert label(headers={"x-delivery-count": 1}) == label()
    assert label(headers={"a": 1, "b": 2, "x-delivery-count": 2}) == label(headers={"b": 2, "a": 1})
    assert label(message_id="1") is None


@pytest.mark.slow
@pytest.mark.parametrize("workers", [1, 2])
async def test_equal_readings_that_wait_for_room_at_a_stop_all_arrive(broker, tmp_path, workers):
    queue, route = await new_queue(broker)
    peer = Peer()
    bus = BusProcess(tmp_path, [*ESB, "run", "--workers", str(workers)])
    text = f'esb = 2\n{route}[target.erp]\nhttp = "POST {peer.address}/"\n'
    text += 'id_header = "Idempotency-Key"\n'
    bus.table.write_text(f"{text}backlog = {{ rows = 20 }}\n")
    await publish_without_ids(broker, queue, [b"on"] * READINGS)
    async with bus.running():
        await until(lambda: "wait for room" in bus.log.read_text())
        assert await asyncio.to_thread(bus.stop) == 0
    bus.table.write_text(text)
    async with peer.serving(), bus.running():

        async def has_delivered_all():
            assert (await bus.ask("/held/quarantine"))[1]["groups"] == []
            return len(peer.bodies) >= READINGS and not await waiting(broker, queue)

        await until(has_delivered_all, seconds=120, pause=0.2)
        assert await asyncio.to_thread(bus.stop) == 0
    assert len(peer.bodies) == READINGS


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["classic", "quorum"])
async def test_a_stop_under_load_returns_no_message_that_another_node_would_hold(broker, tmp_path, kind):
    queue, route = await new_queue(broker, kind)
    count = 3000
    await publish_without_ids(broker, queue, [b"on"] * count)
    text = f'esb = 2\n{route}prefetch = 50\n[target.erp]\nmemory = "erp"\n'
    async with open_harness(text, folder=tmp_path, sources=True) as harness:
        await until(lambda: harness.targets["erp"].taken)
        await harness.bus.drain()
        stored = await harness.bus.store.query(lambda db: db.execute("SELECT count(*) FROM message").fetchone()[0])
    async with channel(broker) as made:
        first_left = await (await made.get_queue(queue)).get(no_ack=True)
    assert not first_left.redelivered
    assert stored + 1 + first_left.message_count == count


@pytest.mark.slow
async def test_a_returned_message_is_held_after_the_number_of_workers_has_changed(broker, tmp_path):
    queue, route = await new_queue(broker)
    orders = [b"order %d" % number for number in range(6)]
    peer = Peer()
    bus = BusProcess(tmp_path, [*ESB, "run"])
    target = f'[target.erp]\nhttp = "POST {peer.address}/"\nid_header = "Idempotency-Key"\n'
    bus.table.write_text(f"esb = 2\n{route}{target}")
    await publish_without_ids(broker, queue, orders)
    async with peer.serving():
        async with bus.running():
            await until(lambda: len(peer.bodies) == len(orders))
            assert await asyncio.to_thread(bus.stop) == 0
        returned = [*orders, b"was on its way"]
        await publish_without_ids(broker, queue, returned)
        async with channel(broker) as made:
            for _ in returned:
                await (await made.get_queue(queue)).get()  # as if the acknowledgements had been lost
        bus = BusProcess(tmp_path, [*ESB, "run", "--workers", "2"])
        async with bus.running():

            async def has_settled_all():
                groups = (await bus.ask("/held/quarantine"))[1]["groups"]
                return len(peer.bodies) + sum(group["count"] for group in groups) == len(orders) + len(returned)

            await until(has_settled_all, seconds=60, pause=0.2)
    assert sorted(peer.arrivals) == returned


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bus_keys", "source_keys", "target_keys", "state"),
    [
        pytest.param("", "", "", "quarantined", id="every node stores"),
        pytest.param("", 'node = "a"', "", "done", id="one node reads"),
        pytest.param("homes = true", "", 'order_by = "all"', "done", id="a home"),
    ],
)
async def test_a_node_holds_a_returned_message_only_if_another_node_may_have_it(
    broker, tmp_path, bus_keys, source_keys, target_keys, state
):
    queue, route = await new_queue(broker)
    head = f'esb = 2\n[bus]\nname = "{{group}}"\nbroker = "{broker.url.replace("guest:guest@", "")}"\n{bus_keys}\n'
    text = f'{head}{route}{source_keys}\n[target.erp]\nmemory = "erp"\n{target_keys}\n'
    await publish_without_ids(broker, queue, [b"returned"])
    async with AsyncExitStack() as stack:
        async with channel(broker) as made:
            await (await made.get_queue(queue)).get()  # it returns when this connection ends
            group = await nodes.group(stack, tmp_path, broker.url, "a", "b", text=text)
        await publish_without_ids(broker, queue, [b"fresh"])

        async def states():
            query = "SELECT state FROM message WHERE state <> 'open'"
            rows = [await node.bus.store.query(lambda db: db.execute(query).fetchall()) for node in group]
            found = sorted(name for of_node in rows for (name,) in of_node)
            return found if len(found) == 2 else None

        assert await until(states) == ["done", state]
