"""The window of the amqp source follows the sizes of its messages."""

import asyncio
from contextlib import asynccontextmanager
from unittest.mock import Mock, call
from uuid import uuid4

import aio_pika
import pytest
from esb_plugins.adapters.amqp import sessions, source, window
from esb_plugins.adapters.amqp.client import HEARTBEAT_FRAME, MAX_SILENT_BEATS, Client
from esb_plugins.adapters.amqp.window import RecentSizes, choose_prefetch
from pamqp import commands, frame
from support.amqp_bus import channel, waiting
from support.plugin_context import FakeServices, make_context, options_of
from support.waiting import until

KINDS = {
    "classic": {},
    "quorum": {"arguments": {"x-queue-type": "quorum"}},
    "single active consumer": {"arguments": {"x-queue-type": "quorum", "x-single-active-consumer": True}},
    "deleted with its last consumer": {"auto_delete": True},
}


@pytest.mark.parametrize(
    ("batches", "prefetch"),
    [
        ([], 100),
        ([(3, 10)], 100),
        ([(100, 0)], 1000),
        ([(100, 2000)], 1000),
        ([(100, 200_000)], 40),
        ([(2, 5_000_000)], 2),
        ([(250, 2000)] * 40 + [(2, 5_000_000)] * 30, 2),
        ([(2, 5_000_000)] * 30 + [(250, 2000)] * 20, 1000),
    ],
)
def test_the_fitting_prefetch_is_that_of_the_last_messages(batches, prefetch):
    sizes = RecentSizes()
    for count, size in batches:
        sizes.add(count, count * size)
    assert sizes.fitting_prefetch == prefetch


@pytest.mark.parametrize(
    ("current", "fitting", "ready", "consumers", "chosen"),
    [(100, 1000, 99, 1, 100), (100, 1000, 100, 1, 1000), (1000, 2, 5000, 1, 2), (100, 1000, 5000, 2, 100),
     (100, 2, 5000, 2, 100), (1000, 2, 5000, 2, 100), (2, 1000, 5000, 2, 100)],
)  # fmt: skip
def test_only_a_lone_consumer_with_a_backlog_follows_the_sizes(current, fitting, ready, consumers, chosen):
    assert choose_prefetch(current, fitting, ready=ready, consumers=consumers) == chosen


async def test_a_client_that_does_not_read_sends_heartbeats_and_expects_none():
    client, transport = Client(), Mock()
    client.connection_made(transport)
    client.set_reading(False)
    client._beat_interval_s = 0.001
    client._send_heartbeat()
    await until(lambda: transport.write.call_count > 2 * MAX_SILENT_BEATS)
    assert transport.write.call_args.args[0].startswith(HEARTBEAT_FRAME)
    assert not client.ended.done()
    client.set_reading(True)
    assert "no heartbeat" in str(await client.ended)


@pytest.mark.parametrize(
    ("stored", "others", "sent"),
    [([1, 3, 4, 2], [], [call(4, multiple=True)]), ([1, 4, 2], [3], [call(2, multiple=True), call(4)])],
)
def test_held_tags_are_acknowledged_once_each_when_one_was_stored_late(stored, others, sent):
    client = Mock()
    window.acknowledge(client, stored, others)
    assert client.acknowledge.call_args_list == sent


async def test_closing_waits_for_its_own_reply_after_a_cancelled_call():
    """Otherwise the socket is closed before the broker has read the last acknowledgements."""
    client, transport = Client(), Mock()
    transport.is_closing.return_value = False
    client.connection_made(transport)
    client._is_open = True
    closing = asyncio.create_task(client.close())
    await until(lambda: transport.write.called)
    client.data_received(frame.marshal(commands.Queue.DeclareOk("q", 0, 1), 1))
    await asyncio.sleep(0)
    assert not transport.close.called
    client.data_received(frame.marshal(commands.Connection.CloseOk(), 0))
    await until(lambda: transport.close.called)
    client.connection_lost(None)
    await closing


@asynccontextmanager
async def filled(broker, bodies, kind="classic", **options):
    name = f"q{uuid4().hex[:10]}"
    async with channel(broker) as made:
        await made.declare_queue(name, durable=True, **KINDS[kind])
        await asyncio.gather(*(made.default_exchange.publish(aio_pika.Message(body), name) for body in bodies))
        given = options_of(source.SOURCE, url=f"amqp://127.0.0.1:{broker.port}/", queue=name, **options)
        yield name, source.Queue(given, make_context(FakeServices()))
        await made.queue_delete(name)


@asynccontextmanager
async def started(queue):
    async with queue.connect() as session:
        await session.start()
        yield session


async def take(session, count):
    """The bodies of so many messages, and each prefetch that the session had."""
    bodies, prefetches = [], []
    while len(bodies) < count:
        messages = await session.fetch(min(session.max_batch, count - len(bodies)))
        assert not any(message.redelivered for message in messages)
        await session.acknowledge(messages)
        bodies += [message.body for message in messages]
        prefetches.append(session.window.prefetch)
    return bodies, list(dict.fromkeys(prefetches))


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
async def test_small_messages_widen_the_window_and_come_once_in_their_order(broker, kind, monkeypatch):
    monkeypatch.setattr(window, "FIRST_PREFETCH", 10)
    monkeypatch.setattr(window, "MAX_PREFETCH", 50)
    bodies = [b"%d" % number for number in range(200)]
    async with filled(broker, bodies, kind) as (name, queue), started(queue) as session:
        assert await take(session, 140) == (bodies[:140], [10, 50])

        async def has_one_window():
            return await waiting(broker, name) == 10

        await until(has_one_window)
        assert (await take(session, 60))[0] == bodies[140:]


@pytest.mark.slow
async def test_a_given_prefetch_stays(broker):
    bodies = [b"%d" % number for number in range(200)]
    async with filled(broker, bodies, prefetch=10) as (_, queue), started(queue) as session:
        assert await take(session, 200) == (bodies, [10])


@pytest.mark.slow
async def test_large_messages_stay_in_the_socket_and_narrow_the_window(broker, monkeypatch):
    monkeypatch.setattr(window, "FIRST_PREFETCH", 20)
    monkeypatch.setattr(window, "WINDOW_BYTES", 300_000)
    monkeypatch.setattr(sessions, "WINDOW_BYTES", 300_000)
    bodies = [b"%d" % number + bytes(200_000) for number in range(80)]
    async with filled(broker, bodies, "quorum") as (name, queue):
        async with started(queue) as session:

            async def has_sent_the_window():
                return await waiting(broker, name) == 60

            await until(has_sent_the_window)
            first = await session.fetch(100)
            assert len(first) < 20
            await session.acknowledge(first)
            assert await take(session, 80 - len(first)) == (bodies[len(first) :], [20, 2])
        async with started(queue) as session:
            assert session.window.prefetch == 2
        assert await waiting(broker, name) == 0


@pytest.mark.slow
async def test_held_acknowledgements_are_sent_when_the_window_does_not_fill(broker, monkeypatch):
    monkeypatch.setattr(window, "FIRST_PREFETCH", 10)
    monkeypatch.setattr(window, "HOLD_TIMEOUT_S", 0.05)
    bodies = [b"%d" % number for number in range(100)]
    async with filled(broker, bodies) as (_, queue), started(queue) as session:
        await session.fetch(1)  # it is never stored
        assert await take(session, 99) == (bodies[1:], [10])
