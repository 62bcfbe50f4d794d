"""A source whose `topic` has `*`. Each matching topic is read by a member of its own, as if it were the only one. They
share the checkpoint, the positions and the health of the source."""

import asyncio
from collections.abc import Mapping
from typing import Final, Literal

import msgspec
from esb_plugins.adapters.checkpoints import read_checkpoint
from esb_plugins.adapters.kafka import group
from esb_plugins.adapters.kafka.cluster import open_cluster
from esb_plugins.adapters.kafka.member import make_consumer
from esb_plugins.adapters.kafka.options import KafkaSource
from msgspec import Struct
from msgspec.structs import asdict, replace

from esb import Accept, Context, DeliveryError, Lag, OptionError, Seek, StoreError, Unavailable

LIST_INTERVAL_S = 5.0
MAX_TOPICS: Final = 100
"""Each topic needs two clients with their threads."""

State = Literal["up", "down", "degraded"]


class Memories(Struct, frozen=True):
    """The checkpoint of a source with a topic pattern, which holds the checkpoint of each topic.

    `first` are the topics that `pattern` matched when the source began.
    """

    pattern: str = ""
    first: list[str] = []
    topics: dict[str, bytes] = {}


class Topics:
    """The source for a topic pattern: runs a consumer for each matching topic, as topics come and go."""

    def __init__(self, options: KafkaSource, context: Context) -> None:
        self._options = options
        self._context = context
        self._saving = asyncio.Lock()
        self._healths: dict[str, tuple[State, str, str]] = {}

    async def run(self, accept: Accept, /) -> None:
        """Follows the list of topics until it is cancelled. Raises the error of a reader."""
        readers: dict[str, asyncio.Task[None]] = {}
        try:
            while True:
                try:
                    async with open_cluster(self._options, self._context) as cluster:
                        while True:
                            await self._follow(await cluster.topics_matching(self._options.topic), readers, accept)
                            await _watch(readers)
                except (DeliveryError, StoreError) as error:
                    self.report("", "down", f"{self._options.topic}: {error}", code=error.code)
                await _watch(readers)
        finally:
            for task in readers.values():
                task.cancel()
            await asyncio.gather(*readers.values(), return_exceptions=True)

    async def lag(self) -> Lag:
        lags = {name: await group.lag(*await self._source_of(name)) for name in await self._names()}
        return Lag(
            messages=sum(lag.messages for lag in lags.values()),
            partitions={f"{name}/{key}": count for name, lag in lags.items() for key, count in lag.partitions.items()},
            offsets={f"{name}/{key}": offset for name, lag in lags.items() for key, offset in lag.offsets.items()},
        )

    async def seek(self, wanted: Seek) -> dict[str, int]:
        """Moves the group's offsets in the matching topics to an operator's position, and returns them by partition.

        A partition is named `TOPIC/NUMBER`, and all of a topic `TOPIC`.
        """
        topic, _, number = (wanted.partition or "").partition("/")
        if not (names := [name for name in await self._names() if topic in ("", name)]):
            raise OptionError("partition", f'the source reads no topic "{topic}"', "write TOPIC/NUMBER, or TOPIC")
        if isinstance(wanted.offset, int) and len(names) > 1:
            raise OptionError("offset", "an offset belongs to one topic", "name a partition: TOPIC/NUMBER")
        offsets: dict[str, int] = {}
        for name in names:
            found = await group.seek(*await self._source_of(name), replace(wanted, partition=number or None))
            offsets |= {f"{name}/{key}": offset for key, offset in found.items()}
        return offsets

    async def memories(self) -> Memories:
        return read_checkpoint(await self._context.checkpoint(), Memories)

    async def save(self, topic: str, checkpoint: bytes) -> None:
        async with self._saving:
            known = await self.memories()
            changed = replace(known, topics={**known.topics, topic: checkpoint})
            await self._context.save_checkpoint(msgspec.json.encode(changed))

    def report(self, topic: str, state: State, reason: str = "", *, code: str = "") -> None:
        """Records the health of one topic, and reports the worst health of all as that of the source.

        The topic "" stands for the list of topics.
        """
        self._healths[topic] = state, reason, code
        states = {state for state, _, _ in self._healths.values()}
        reasons = [reason for _, reason, _ in self._healths.values() if reason]
        worst: State = "down" if "down" in states else "degraded" if "degraded" in states else "up"
        codes = [code for state, _, code in self._healths.values() if code and state == worst]
        self._context.health(worst, "; ".join(reasons[:5]), code=min(codes, default=""))

    async def _names(self) -> list[str]:
        async with open_cluster(self._options, self._context) as cluster:
            return await cluster.topics_matching(self._options.topic)

    async def _follow(self, names: list[str], readers: dict[str, asyncio.Task[None]], accept: Accept) -> None:
        """Starts a reader for each new topic in `names`, and stops the readers of topics that are gone."""
        pattern = self._options.topic
        if len(names) > MAX_TOPICS:
            raise Unavailable(f"D553 {len(names)} topics match, and a source reads {MAX_TOPICS} at most", code="D553")
        async with self._saving:
            if (known := await self.memories()).pattern != pattern:
                await self._context.save_checkpoint(msgspec.json.encode(replace(known, pattern=pattern, first=names)))
        for name in readers.keys() - set(names):
            readers[name].cancel()
            await asyncio.wait([readers[name]])
            del readers[name]
            self._healths.pop(name, None)
        for name in sorted(set(names) - readers.keys()):
            consumer = make_consumer(*await self._source_of(name), prefix=f"{name}/")
            readers[name] = asyncio.ensure_future(consumer.run(accept))
        self.report("", "up" if names else "degraded", "" if names else f'D911 no topic matches "{pattern}"')

    async def _source_of(self, topic: str) -> tuple[KafkaSource, Context]:
        """Returns the options and the context with which one topic is read as if it were the only one.

        A topic that was made after the source began is read from its first record.
        """
        known = await self.memories()
        options = self._options
        is_added = known.pattern == options.topic and topic not in known.first
        context = TopicContext(**asdict(self._context), topic=topic, topics=self)
        return replace(options, topic=topic, start="earliest" if is_added else options.start), context


class TopicContext(Context, frozen=True, kw_only=True):
    """The context for the consumer of one Kafka topic of a pattern.

    It shows only that topic's part of the source's checkpoint, positions and health.
    """

    topic: str
    topics: Topics

    async def checkpoint(self, name: str = "") -> bytes | None:
        return (await self.topics.memories()).topics.get(self.topic)

    async def save_checkpoint(self, checkpoint: bytes) -> None:
        await self.topics.save(self.topic, checkpoint)

    async def positions(self) -> Mapping[str, int]:
        found = await super().positions()
        prefix = f"{self.topic}/"
        return {name.removeprefix(prefix): offset for name, offset in found.items() if name.startswith(prefix)}

    def health(self, state: State, reason: str = "", *, code: str = "") -> None:
        self.topics.report(self.topic, state, reason, code=code)


async def _watch(readers: Mapping[str, asyncio.Task[None]]) -> None:
    """Sleeps until the list of Kafka topics is to be read again.

    Raises the error of a topic's consumer that has ended.
    """
    await asyncio.sleep(LIST_INTERVAL_S)
    for task in readers.values():
        if task.done():
            task.result()
