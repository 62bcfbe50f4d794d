"""Deliveries are sent again when their queue was deleted while their node was away (R23)."""

import asyncio
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
from support.nodes import PLAIN, Node, node
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb.errors import StoreFull
from esb.features.cluster.nodes.sent_deliveries import SentDeliveries


@pytest.fixture(autouse=True)
def only_the_start_looks(monkeypatch: pytest.MonkeyPatch) -> None:
    """No later check of the queues comes to the rescue within a test."""
    monkeypatch.setattr("esb.features.cluster.rabbitmq.queues.IDENTITY_INTERVAL_S", 3600.0)


async def _done(one: Node, uid: str) -> bool:
    return await one.state(uid) == "done"


async def forwarded(broker: Rabbit, folder: Path, name: str) -> str:
    """A message whose delivery is in the broker when its node stops, and whose queue is deleted then."""
    queue = f"{name}.target.erp"
    async with node(folder, broker.url, PLAIN, name, "a") as one:
        assert one.bus.cluster.node is not None
        first = await one.send("{}")
        await until(lambda: _done(one, first.id))
        await one.bus.cluster.node.broker.cancel(queue)
        sent = await one.send("{}")

        async def gone() -> bool:
            return await one.forwarded() == 1

        await until(gone)
    await asyncio.to_thread(broker.delete_queue, queue)
    return sent.id


async def test_deliveries_in_a_queue_that_another_node_declared_again_are_resent_r23(
    broker: Rabbit, tmp_path: Path
) -> None:
    name = f"g{uuid4().hex[:8]}"
    sent = await forwarded(broker, tmp_path, name)
    async with node(tmp_path, broker.url, PLAIN, name, "b") as two:
        await until(lambda: two.bus.cluster.node is not None and two.bus.cluster.node.broker.connected)
        async with node(tmp_path, broker.url, PLAIN, name, "a") as one:
            await until(lambda: _done(one, sent))


async def test_deliveries_that_the_broker_lost_are_resent_also_when_the_store_was_full_r23(
    broker: Rabbit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    name = f"g{uuid4().hex[:8]}"
    sent = await forwarded(broker, tmp_path, name)
    reclaim, failed = SentDeliveries.reclaim, []

    async def once(home: SentDeliveries, targets: Any = None) -> int:
        if not failed:
            failed.append(targets)
            raise StoreFull("no room")
        return await reclaim(home, targets)

    monkeypatch.setattr(SentDeliveries, "reclaim", once)
    async with node(tmp_path, broker.url, PLAIN, name, "a") as one:
        await until(lambda: _done(one, sent))
        assert failed
