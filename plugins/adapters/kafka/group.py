"""The offsets of a source's group: where its partitions begin, how far it is behind, and an operator's new position."""

import asyncio
import secrets
from collections.abc import Collection, Mapping
from typing import Final

import msgspec
from esb_plugins.adapters.checkpoints import read_checkpoint
from esb_plugins.adapters.kafka.cluster import Cluster, open_cluster
from esb_plugins.adapters.kafka.offsets import Facts, Memory, OffsetMark, Start, Topic, choose_start
from esb_plugins.adapters.kafka.options import KafkaSource
from msgspec.structs import replace

from esb import Context, Lag, OptionError, Seek, Unavailable

LEAVE_TIMEOUT_S: Final = 10
"""A new position waits this long for the other workers and nodes to leave the group."""


async def read_facts(cluster: Cluster, options: KafkaSource, context: Context, topic: Topic) -> Facts:
    """Reads what the broker and the store know about a topic: committed offsets, partition limits, and the checkpoint.

    Asks for the offsets of the group before the ends, which are then never behind them.
    """
    commits = await cluster.commits(options.group, topic)
    numbers = range(topic.partitions)
    positions = {int(name): offset for name, offset in (await context.positions()).items() if name.isdecimal()}
    return Facts(
        topic=topic,
        commits=commits,
        first=await cluster.offsets(topic.name, numbers, "earliest"),
        end=await cluster.offsets(topic.name, numbers, "written"),
        memory=read_checkpoint(await context.checkpoint(), Memory).of(options.group, topic, positions),
        positions=positions,
    )


async def find_starts(
    cluster: Cluster, options: KafkaSource, facts: Facts, numbers: Collection[int]
) -> dict[int, Start]:
    """Decides where each of these partitions is read, and asks the broker for the offset of "latest" or of a time."""
    generation = secrets.token_hex(6)
    starts = {number: choose_start(number, facts, options.begin, generation) for number in numbers}
    for place in {start.place for start in starts.values() if start.place is not None}:
        asked = [number for number, start in starts.items() if start.place == place]
        for number, offset in (await cluster.offsets(facts.topic.name, asked, place)).items():
            starts[number] = Start(replace(starts[number].mark, offset=offset), None, starts[number].notice)
    return starts


async def save_beginnings(context: Context, facts: Facts, starts: Mapping[int, Start]) -> None:
    """Saves in the checkpoint where each partition begins, and logs and saves new notices, such as gaps. Raises
    StoreError.
    """
    marks: dict[int, OffsetMark] = {number: start.mark for number, start in starts.items()}
    # Another worker may have saved its partitions since the facts were read.
    memory = read_checkpoint(await context.checkpoint(), Memory).of(facts.memory.group, facts.topic, facts.positions)
    now = context.clock.now()
    known = memory.current_notices(now)
    notices = [text for text in dict.fromkeys(start.notice for start in starts.values()) if text and text not in known]
    for notice in notices:
        context.logger("kafka").error("%s", notice)
    memory = memory.with_marks(marks, facts.positions).with_notices(notices, now)
    await context.save_checkpoint(msgspec.json.encode(memory))


async def lag(options: KafkaSource, context: Context) -> Lag:
    """Returns how many records wait for the source's group in each partition, and the offsets from which it would
    read.
    """
    async with open_cluster(options, context) as cluster:
        topic = await cluster.describe(options.topic)
        numbers = range(topic.partitions)
        starts = await find_starts(cluster, options, await read_facts(cluster, options, context, topic), numbers)
        ends = await cluster.offsets(topic.name, numbers, "latest")
    waiting = {str(number): max(0, ends[number] - starts[number].mark.offset) for number in numbers}
    offsets = {str(number): start.mark.offset for number, start in starts.items()}
    return Lag(messages=sum(waiting.values()), partitions=waiting, offsets=offsets)


async def seek(options: KafkaSource, context: Context, wanted: Seek) -> dict[str, int]:
    """Moves the group's offsets to the position that an operator asks for, and returns them by partition."""
    async with open_cluster(options, context) as cluster:
        topic = await cluster.describe(options.topic)
        numbers = [number for number in range(topic.partitions) if wanted.partition in (None, str(number))]
        if not numbers:
            hint = f"its partitions are 0 to {topic.partitions - 1}"
            raise OptionError("partition", f'{topic.name} has no partition "{wanted.partition}"', hint)
        if isinstance(wanted.offset, int):
            await _check_offset(cluster, topic.name, numbers, wanted.offset)
            offsets = dict.fromkeys(numbers, wanted.offset)
        else:
            offsets = await cluster.offsets(topic.name, numbers, wanted.offset or wanted.time or 0.0)
        await _set_when_empty(cluster, options, offsets)
    return {str(number): offset for number, offset in offsets.items()}


async def _check_offset(cluster: Cluster, topic: str, numbers: list[int], offset: int) -> None:
    first = await cluster.offsets(topic, numbers, "earliest")
    end = await cluster.offsets(topic, numbers, "written")
    for number in numbers:
        if not first[number] <= offset <= end[number]:
            hint = f"write one from {first[number]} to {end[number]}"
            raise OptionError("offset", f"partition {number} of {topic} has no offset {offset}", hint)


async def _set_when_empty(cluster: Cluster, options: KafkaSource, offsets: Mapping[int, int]) -> None:
    """Sets the offsets of the group, and tries again for a while as long as it still has a member."""
    for _ in range(LEAVE_TIMEOUT_S * 2):
        try:
            return await cluster.set_offsets(options.group, options.topic, offsets)
        except Unavailable as error:
            if error.code != "D914":
                raise
        await asyncio.sleep(0.5)
    return await cluster.set_offsets(options.group, options.topic, offsets)
