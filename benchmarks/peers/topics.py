"""Kafka's side of a job: topics that are new, filled, counted and read."""

import asyncio
import time
from collections.abc import Sequence
from contextlib import suppress

from confluent_kafka import ConsumerGroupState, KafkaException, TopicPartition
from confluent_kafka.admin import OffsetSpec
from judge import Came
from support.servers.kafka import Kafka

PARTITIONS = 16
"""Of the topic that the products read. A topic that they write has one."""
JOIN_TIMEOUT_S = 120.0


class Topics:
    """The topics and the group of one trial. Their names begin with `prefix`: a killed consumer stays in its group."""

    def __init__(self, server: Kafka, prefix: str) -> None:
        self._server = server
        self._prefix = prefix
        self._admin = server.admin()

    async def fresh(self, source: str, *names: str) -> None:
        for name, partitions in {source: PARTITIONS, **dict.fromkeys(names, 1)}.items():
            await asyncio.to_thread(self._server.make_topic, self._prefix + name, partitions)

    async def fill(self, name: str, bodies: Sequence[bytes]) -> None:
        """Each partition gets the same share."""
        records = ({"value": body, "partition": at % PARTITIONS} for at, body in enumerate(bodies))
        await asyncio.to_thread(self._server.produce, self._prefix + name, records)

    async def count(self, *names: str) -> int:
        """The records in them together."""
        ends = self._admin.list_offsets({TopicPartition(self._prefix + name, 0): OffsetSpec.latest() for name in names})
        return sum([(await asyncio.wrap_future(end)).offset for end in ends.values()])

    async def take(self, *names: str) -> list[Came]:
        """All their records. Only esb sends an id."""
        return [
            Came(name, dict(record.headers() or ()).get("delivery-id", b"").decode(), record.value())
            for name in names
            for record in await asyncio.to_thread(self._server.read, self._prefix + name)
        ]

    async def joined(self, consumers: int) -> None:
        """Returns when so many consumers share the partitions."""
        group, deadline = f"{self._prefix}peers", time.monotonic() + JOIN_TIMEOUT_S
        while time.monotonic() < deadline:
            await asyncio.sleep(0.2)
            with suppress(KafkaException):  # the group is unknown until its first consumer joins
                found = await asyncio.wrap_future(self._admin.describe_consumer_groups([group])[group])
                shares = [len(member.assignment.topic_partitions) for member in found.members]
                if found.state == ConsumerGroupState.STABLE and shares == [PARTITIONS // consumers] * consumers:
                    return
        raise TimeoutError(f"{consumers} consumers have not joined {group}")
