"""A connection that is being made when the bus stops does not keep it: aio-pika may take the cancellation for its own."""

from __future__ import annotations

import asyncio
from contextlib import nullcontext, suppress
from typing import Any

import pytest

from esb.cluster.nodes.topic_bridge import TopicBridge
from esb.cluster.rabbitmq.broker import RabbitMQBroker
from esb.cluster.rabbitmq.connect import Server
from esb.cluster.rabbitmq.control_channel import RabbitMQControlChannel
from esb.cluster.rabbitmq.topology import Topology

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

    monkeypatch.setattr(f"esb.cluster.rabbitmq.{kind}.open_connection", swallows)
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

    monkeypatch.setattr("esb.cluster.nodes.topic_bridge.open_counter", lambda *_: nullcontext(swallows))
    no_store: Any = None
    running = asyncio.ensure_future(TopicBridge(SERVER, Topology("g"), _deaf, no_store).count_waiting(lambda: ["a"]))
    await asked.wait()
    running.cancel()
    done, _ = await asyncio.wait({running}, timeout=60)
    running.cancel()
    assert done
    assert running.cancelled()
