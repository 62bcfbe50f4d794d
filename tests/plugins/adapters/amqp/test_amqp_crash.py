"""From queue to queue of another system, while the bus is killed again and again (R2, R13)."""

from __future__ import annotations

import asyncio
import random
from collections import defaultdict
from pathlib import Path

import aio_pika
import pytest
from support.amqp_bus import channel, waiting
from support.bus_process import BusProcess, typed
from support.servers.rabbit import Rabbit
from support.waiting import delay_fault, until

COUNT = 3000
CONFIG = """
esb = 1
[defaults]
owner = "tests@example.org"
[target.out]
amqp = "amqp://127.0.0.1:{port}/"
routing_key = "crash.out"
concurrency = 50
[route.orders]
from = {{ amqp = "amqp://127.0.0.1:{port}/", queue = "crash.in" }}
to = ["out"]
"""


@pytest.mark.timeout(600)
async def test_ten_kills_between_two_queues_lose_nothing_and_keep_the_ids(broker: Rabbit, tmp_path: Path) -> None:
    await fill(broker)
    (tmp_path / "routes.toml").write_text(CONFIG.format(port=broker.port))
    running_bus = BusProcess(tmp_path)
    found: dict[bytes, set[str]] = defaultdict(set)
    try:
        await through_kills(broker, running_bus, found)
    finally:
        running_bus.kill()
    await collect(broker, found)
    assert set(found) == {b"%d" % number for number in range(COUNT)}
    assert {body for body, ids in found.items() if len(ids) > 1} == set(), "a repeat has the id of the first"


async def through_kills(broker: Rabbit, running_bus: BusProcess, found: dict[bytes, set[str]]) -> None:
    """Ten deaths at random instants, then as long as it takes."""
    dice = random.Random(5)
    for _ in range(10):
        running_bus.start()
        await running_bus.ready()
        await delay_fault(dice.uniform(0.05, 0.4))
        running_bus.kill()
    running_bus.start()
    await running_bus.ready()
    # What was tried by itself at a third death is set aside by name (R15), and waits for a person.
    assert (await typed(running_bus.folder, "parked", "release", "--all"))[0] == 0

    async def all_there() -> bool:
        await collect(broker, found)
        return len(found) == COUNT and not await waiting(broker, "crash.in")

    await until(all_there, seconds=300)
    assert await running_bus.balanced()
    assert running_bus.stop() == 0


async def fill(broker: Rabbit) -> None:
    async with channel(broker) as made:
        for name in ("crash.in", "crash.out"):
            await made.declare_queue(name, durable=True)
        messages = [aio_pika.Message(b"%d" % number, message_id=f"order-{number}") for number in range(COUNT)]
        await asyncio.gather(*(made.default_exchange.publish(item, routing_key="crash.in") for item in messages))


async def collect(broker: Rabbit, found: dict[bytes, set[str]]) -> None:
    """Takes what has come out: the delivery ids by body."""
    async with channel(broker) as made:
        queue = await made.get_queue("crash.out")
        while (message := await queue.get(fail=False, no_ack=True)) is not None:
            found[message.body].add(message.message_id)
