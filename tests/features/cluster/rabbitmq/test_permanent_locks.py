"""The owners of keys and counters are locks at the broker, which names a holder only in a refusal."""

import asyncio
from uuid import uuid4

import aio_pika
from support.servers.rabbit import Rabbit

from esb.features.cluster.rabbitmq.broker import PermanentLocks


async def test_requests_at_the_same_time_each_get_the_answer_for_their_own_lock_r27(broker: Rabbit) -> None:
    holders = {f"{uuid4().hex}.{number}": f"node {number}" for number in range(4)}
    async with await aio_pika.connect(broker.url) as connection:
        locks = PermanentLocks()
        locks.on_connected(connection)
        for name, holder in holders.items():
            await locks.acquire(name, holder)
        assert await asyncio.gather(*(locks.acquire(name, "late") for name in holders)) == list(holders.values())
        assert await locks.is_held(name)
        assert await asyncio.gather(*map(locks.is_held, ["free", *holders])) == [False, True, True, True, True]


async def test_the_holder_is_found_although_the_broker_cuts_its_error_at_255_bytes(broker: Rabbit) -> None:
    group = uuid4().hex[:24]
    name = f"{group}.home.{'0' * 16}.0"
    first = f"{group}.node.{uuid4().hex[:26]}"
    async with await aio_pika.connect(broker.url) as connection:
        locks = PermanentLocks()
        locks.on_connected(connection)
        await locks.acquire(name, first)
        assert await locks.acquire(name, f"{group}.node.{'x' * 26}") == first
