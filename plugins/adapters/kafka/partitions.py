"""The progress of the partitions that a member owns, and the problems that it shows."""

import asyncio
from collections import Counter
from collections.abc import Mapping
from typing import Final

from esb_plugins.adapters.checkpoints import read_checkpoint
from esb_plugins.adapters.kafka.cluster import Cluster
from esb_plugins.adapters.kafka.offsets import Memory, OffsetMark, Topic
from esb_plugins.adapters.kafka.options import KafkaSource
from msgspec.structs import replace

from esb import Context, Unavailable

WATCH_INTERVAL_S = 5.0
STALL_CHECKS: Final = 6
"""A partition is stalled when it has not moved in this many checks, although it has records and the source was idle."""


class Partition:
    """Tracks the offsets of one Kafka partition that is assigned to this consumer, from the fetch to the commit.

    A record passes them in turn: `fetched` from the broker, `mark` on disk, `released` for a commit, and `committed`.
    Each is the offset behind the record.
    """

    def __init__(self, options: KafkaSource, number: int, mark: OffsetMark, prefix: str = "") -> None:
        self.number = number
        self.name = f"{prefix}{number}"
        self.id_prefix = f"{options.group}/{options.topic}/{mark.topic_id}/{number}/{mark.generation}/"
        self.fetched = self.committed = self._read = mark.offset
        self.released = self._stored = mark

    @property
    def mark(self) -> OffsetMark:
        """The offset, with its metadata, up to which the records are on disk.

        When all records are stored, it lies behind the markers of transactions and the aborted records too.
        """
        return replace(self._stored, offset=self.fetched) if self._stored.offset == self._read else self._stored

    @property
    def is_due(self) -> bool:
        """Whether the partition has an offset that is ready to commit (`released`), and not yet committed."""
        return self.released.offset > self.committed

    def note_read(self, offset: int) -> None:
        self._read, self.fetched = offset + 1, max(self.fetched, offset + 1)

    def note_end(self, offset: int) -> None:
        self.fetched = max(self.fetched, offset)

    def note_stored(self, offset: int, time: float) -> None:
        self._stored = replace(self._stored, offset=offset + 1, time=max(time, 0.0))

    def release(self, mark: OffsetMark) -> None:
        if mark.offset > self.released.offset:
            self.released = mark


class Watch:
    """Reports the health of a Kafka source, such as stalled partitions, and outlasts each rejoin of the consumer group.

    `is_idle` is set by a poll without records.
    """

    def __init__(self, context: Context) -> None:
        self.is_idle = False
        self._context = context
        self._stalled: dict[int, int] = {}
        self._commit_failure = self._outage = ""

    async def run(self, cluster: Cluster, topic: Topic, owned: Mapping[int | None, Partition]) -> None:
        """Checks the topic and the progress of the owned partitions at an interval, and reports the health.

        Raises DeliveryError when a new membership is needed, as for a stalled partition.
        """
        behind: dict[int, int] = {}
        checks = Counter[int]()
        self._commit_failure = self._outage = ""
        while True:
            await self.report()
            await asyncio.sleep(WATCH_INTERVAL_S)
            if (ends := await self._ask_for_ends(cluster, topic, [item.number for item in owned.values()])) is None:
                checks.clear()
                continue
            before = behind
            behind = {item.number: item.fetched for item in owned.values() if item.fetched < ends.get(item.number, 0)}
            still = [number for number, offset in behind.items() if self.is_idle and before.get(number) == offset]
            checks, self.is_idle = Counter({number: checks[number] + 1 for number in still}), False
            self._stalled = dict(self._stalled.items() & behind.items()) if owned else self._stalled
            if stalled := {number: behind[number] for number in still if checks[number] >= STALL_CHECKS}:
                self._stalled |= stalled
                raise Unavailable("; ".join(self._stalls()), code="D915")

    async def same_topic(self, cluster: Cluster, topic: Topic) -> Topic:
        """Describes the topic anew, and raises Unavailable if it was deleted and made again since it was opened."""
        found = await cluster.describe(topic.name)
        if found.id != topic.id:
            raise Unavailable("the topic was deleted and made again, so it is read from its start", code="D911")
        return found

    async def note_commit(self, failure: str) -> None:
        if failure != self._commit_failure:
            self._commit_failure = failure
            await self.report()

    async def report(self) -> None:
        context = self._context
        notices = read_checkpoint(await context.checkpoint(), Memory).current_notices(context.clock.now())
        problems = "; ".join(filter(None, [self._outage or self._commit_failure, *self._stalls(), *notices]))
        if self._outage:
            context.health("down", problems, code="D481")
        else:
            context.health("degraded" if problems else "up", problems)

    def _stalls(self) -> list[str]:
        return [f"D915 partition {number} is stalled at offset {offset}" for number, offset in self._stalled.items()]

    async def _ask_for_ends(self, cluster: Cluster, topic: Topic, numbers: list[int]) -> dict[int, int] | None:
        """Returns the end offset of each partition, or None during an outage, after which the library reconnects by
        itself.
        """
        try:
            await self.same_topic(cluster, topic)
            ends = await cluster.offsets(topic.name, numbers, "latest")
        except Unavailable as error:
            if error.code != "D481":
                raise
            self._outage = f"{topic.name}: {error}"
            return None
        self._outage = ""
        return ends
