"""A bus stops also while it connects, although aio-pika may swallow the cancellation."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import nullcontext, suppress
from functools import partial
from typing import Any
from unittest.mock import AsyncMock

import pytest

from esb.engine.peers import Disconnected
from esb.features.cluster.nodes.topic_bridge import TopicBridge
from esb.features.cluster.rabbitmq import topic_exchange
from esb.features.cluster.rabbitmq.broker import ExclusiveLocks, PermanentLocks, RabbitMQBroker
from esb.features.cluster.rabbitmq.connect import Server, open_connection
from esb.features.cluster.rabbitmq.consumers import Consumers
from esb.features.cluster.rabbitmq.control_channel import RabbitMQControlChannel
from esb.features.cluster.rabbitmq.interfaces import Unconfirmed
from esb.features.cluster.rabbitmq.topology import Topology

SERVER = Server(hosts=[("127.0.0.1", 1)], heartbeat=10)


def _deaf(*_: Any) -> None:
    """Hears of no health."""


@pytest.mark.parametrize("kind", ["control_channel", "broker"])
async def test_a_node_that_stops_while_it_connects_ends(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    dialled = asyncio.Event()

    async def swallows(*_: Any) -> None:
        dialled.set()
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            raise ConnectionError("cut off") from None

    monkeypatch.setattr(f"esb.features.cluster.rabbitmq.{kind}.open_connection", swallows)
    if kind == "control_channel":
        running = asyncio.ensure_future(RabbitMQControlChannel(SERVER, "g", "a", _deaf).run())
    else:
        running = asyncio.ensure_future(RabbitMQBroker(SERVER, Topology("g"), "a", [], _deaf).run())
    await dialled.wait()
    running.cancel()
    done, _ = await asyncio.wait({running}, timeout=60)
    running.cancel()
    assert done
    assert running.cancelled()


@pytest.mark.parametrize("then", ["answers", "fails"])
async def test_a_node_that_stops_while_it_counts_events_ends(then: str, monkeypatch: pytest.MonkeyPatch) -> None:
    asked = asyncio.Event()

    async def swallows(name: str) -> int:
        if not asked.is_set():
            asked.set()
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
        if then == "fails":
            raise ConnectionError("cut off")
        return 0

    monkeypatch.setattr("esb.features.cluster.nodes.topic_bridge.open_counter", lambda *_: nullcontext(swallows))
    no_store: Any = None
    running = asyncio.ensure_future(TopicBridge(SERVER, Topology("g"), _deaf, no_store).count_waiting(lambda: ["a"]))
    await asked.wait()
    running.cancel()
    done, _ = await asyncio.wait({running}, timeout=60)
    running.cancel()
    assert done
    assert running.cancelled()


Swallowing = Callable[..., Awaitable[Any]]


async def _release_a_lock(swallows: Swallowing, patch: pytest.MonkeyPatch) -> None:
    locks, connection = ExclusiveLocks(_deaf), AsyncMock()
    locks.on_connected(connection)
    await locks.acquire("lease")
    connection.channel = swallows
    await locks.release("lease")


async def _stop_a_consumer(swallows: Swallowing, patch: pytest.MonkeyPatch) -> None:
    consumers = Consumers(bool, _deaf, _deaf)
    consumers.consume("q", AsyncMock(), prefetch=1)
    consumers.by_queue["q"].channel = AsyncMock(is_closed=False, get_underlay_channel=swallows)
    consumers.by_queue["q"].tag = "tag"
    await consumers.stop("q")


async def _send_news(swallows: Swallowing, patch: pytest.MonkeyPatch) -> None:
    patch.setattr(RabbitMQControlChannel, "connected", True)
    control = RabbitMQControlChannel(SERVER, "g", "a", _deaf)
    control._exchange = AsyncMock(publish=swallows)
    await control.broadcast("news", b"", seconds=1)


async def _subscribe(swallows: Swallowing, patch: pytest.MonkeyPatch) -> None:
    patch.setattr(topic_exchange, "open_connection", AsyncMock(return_value=AsyncMock(channel=swallows)))
    patch.setattr(topic_exchange, "watch_consumer", AsyncMock())
    async with topic_exchange.open_subscription(SERVER, 0, Topology("g"), "s", "other", "#") as events:
        await events.next()


async def _bind_again(swallows: Swallowing, patch: pytest.MonkeyPatch) -> None:
    patch.setattr(topic_exchange, "REBIND_INTERVAL_S", 0)
    await topic_exchange.SubscriptionEvents("#", swallows, is_new=False).next()


@pytest.mark.parametrize(
    ("call", "then"),
    [
        *[
            (call, then)
            for call in (_release_a_lock, _stop_a_consumer, _send_news, _subscribe)
            for then in ("answers", "fails")
        ],
        (_bind_again, "answers"),
    ],
)
async def test_a_cancellation_that_aio_pika_swallows_reaches_the_loop_that_called_it(
    call: Callable[[Swallowing, pytest.MonkeyPatch], Awaitable[None]], then: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked = asyncio.Event()

    async def swallows(*_: Any, **__: Any) -> Any:
        if not asked.is_set():
            asked.set()
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
        if then == "fails":
            raise ConnectionError("cut off")
        return AsyncMock()

    running = asyncio.ensure_future(call(swallows, monkeypatch))
    await asked.wait()
    running.cancel()
    done, _ = await asyncio.wait({running}, timeout=60)
    running.cancel()
    assert done
    assert running.cancelled()


@pytest.mark.parametrize("ask", [PermanentLocks.is_held, partial(PermanentLocks.acquire, holder="a")])
async def test_a_channel_that_closes_while_it_opens_is_a_lost_connection(ask: Callable[..., Awaitable[Any]]) -> None:
    locks = PermanentLocks()
    locks.on_connected(AsyncMock(channel=AsyncMock(side_effect=ConnectionError("closed during a request"))))
    with pytest.raises(ConnectionError, match="closed during a request"):
        await ask(locks, "lock")


def _closing_channel() -> AsyncMock:
    """A channel whose requests end because the connection is closed."""
    requests = ("queue_delete", "declare_exchange", "get_underlay_channel", "default_exchange.publish")
    return AsyncMock(is_closed=False, **{f"{name}.side_effect": ConnectionError for name in requests})


async def test_a_connection_that_closes_during_a_release_or_a_stop_ends_no_node(monkeypatch) -> None:
    channel = _closing_channel()
    await _release_a_lock(AsyncMock(return_value=channel), monkeypatch)
    await _stop_a_consumer(channel.get_underlay_channel, monkeypatch)
    assert (channel.queue_delete.await_count, channel.get_underlay_channel.await_count) == (1, 1)


async def test_a_connection_that_closes_during_a_request_is_a_lost_connection(monkeypatch) -> None:
    channel, locks = _closing_channel(), PermanentLocks()
    locks.on_connected(AsyncMock(channel=AsyncMock(return_value=channel)))
    for ask in (locks.is_held, partial(locks.acquire, holder="a")):
        with pytest.raises(ConnectionError):
            await ask("lock")
    with pytest.raises(Disconnected):
        await _send_news(channel.default_exchange.publish, monkeypatch)
    broker = RabbitMQBroker(SERVER, Topology("g"), "a", [], _deaf)
    broker._publisher = channel
    broker._up.set()
    with pytest.raises(Unconfirmed):
        await broker.publish("q", b"", "")


async def test_a_connection_that_is_closed_before_the_greeting_is_a_connection_error(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A load balancer without a broker behind it does that."""
    open_stream = asyncio.open_connection

    async def open_late(*arguments: Any, **options: Any) -> Any:
        reader, writer = await open_stream(*arguments, **options)
        await reader.read()
        return reader, writer

    monkeypatch.setattr(asyncio, "open_connection", open_late)
    async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0) as balancer:
        with pytest.raises(ConnectionError, match="closed the connection"):
            await open_connection(Server(hosts=[balancer.sockets[0].getsockname()], heartbeat=10), 0, "test")
