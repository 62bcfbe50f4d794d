"""Decides at which offset each partition is read, and which ids its records get. Nothing here asks a broker.

The id of a record is made of group, topic, partition, generation and offset. A partition gets a new generation when its
offset was moved by anybody but the source, so that records which are read again are not taken for repeats. The
generation is kept in the metadata of the group's offsets, where each member finds it.
"""

from collections.abc import Mapping
from typing import Final, Literal

import msgspec
from msgspec import Struct
from msgspec.structs import replace

FIRST_GENERATION: Final = "0"
NOTICE_LIFETIME_S: Final = 86_400.0
"""A gap is shown as a problem for this long."""
MAX_NOTICES: Final = 5
_FROM_THE_START: Final = "from its first record"

Place = Literal["earliest", "latest"] | float


class Topic(Struct, frozen=True):
    """A topic with its number of partitions. One that is deleted and made again has another `id`."""

    name: str
    id: str
    partitions: int


class Commit(Struct, frozen=True):
    """A committed offset of a consumer group with its metadata, as the broker has it."""

    offset: int
    metadata: str = ""


class OffsetMark(Struct, frozen=True, tag="esb", array_like=True):
    """The metadata of an offset that the source has committed. `partitions` is their number when the group began, and
    `time` that of the last stored record, in seconds since the epoch."""

    topic_id: str
    generation: str
    partitions: int
    offset: int
    time: float = 0.0

    def encode(self) -> str:
        return msgspec.json.encode(self).decode()


class Beginning(Struct, frozen=True):
    """The checkpoint's entry for one Kafka partition: the offset (`mark`) at which the source last began to read it.

    Stored offsets up to `stale` no longer count: they are from before the offset was moved from outside, so of other
    generations.
    """

    mark: OffsetMark | None = None
    stale: int = -1


class Memory(Struct, frozen=True):
    """The checkpoint of the source: its group and topic, where it began each partition, and its recent notices.

    With `is_remade` it has read an earlier topic of this name.
    """

    group: str = ""
    topic: str = ""
    topic_id: str = ""
    is_remade: bool = False
    beginnings: dict[int, Beginning] = {}
    notices: list[tuple[float, str]] = []

    def of(self, group: str, topic: Topic, positions: Mapping[int, int]) -> Memory:
        """Returns the checkpoint to use for this consumer group and Kafka topic.

        That is this one if it belongs to them, and else a new one, in which the stored offsets (`positions`) no longer
        count.
        """
        is_same_name = (self.group, self.topic) == (group, topic.name)
        if is_same_name and self.topic_id == topic.id:
            return self
        stale = {number: Beginning(stale=offset) for number, offset in positions.items()}
        return Memory(group, topic.name, topic.id, is_same_name, stale)

    def stored_until(self, number: int, generation: str, positions: Mapping[int, int]) -> int:
        """Returns the offset behind the last record of partition `number` that the store is known to have got, or 0.

        Only records of this generation count. A generation ends when the offset is moved from outside.
        """
        known = self.beginnings.get(number, Beginning())
        is_same = generation == (FIRST_GENERATION if known.mark is None else known.mark.generation)
        return positions[number] + 1 if is_same and positions.get(number, -1) > known.stale else 0

    def with_marks(self, marks: Mapping[int, OffsetMark], positions: Mapping[int, int]) -> Memory:
        """Returns the checkpoint with the offsets at which the source now begins to read these partitions.

        A new generation, as after an offset was moved from outside, makes the partition's stored position stale.
        """
        beginnings = dict(self.beginnings)
        for number, mark in marks.items():
            known = beginnings.get(number, Beginning())
            is_same = mark.generation == (FIRST_GENERATION if known.mark is None else known.mark.generation)
            beginnings[number] = Beginning(mark, known.stale if is_same else positions.get(number, -1))
        return replace(self, beginnings=beginnings)

    def with_notices(self, texts: list[str], now: float) -> Memory:
        return replace(self, notices=[*self.notices, *((now, text) for text in texts)][-MAX_NOTICES:])

    def current_notices(self, now: float) -> list[str]:
        return [text for since, text in self.notices if now - since < NOTICE_LIFETIME_S]


class Facts(Struct, frozen=True, kw_only=True):
    """All that the broker and the store know about a topic, from which the start of each partition is chosen.

    `first` and `end` are the limits of each partition.
    """

    topic: Topic
    commits: Mapping[int, Commit]
    first: Mapping[int, int]
    end: Mapping[int, int]
    memory: Memory
    positions: Mapping[int, int]


class Start(Struct, frozen=True):
    """The offset at which the reading of a Kafka partition begins.

    It is `mark`, or a `place` such as "earliest" that the broker must look up. `notice` is a problem to report.
    """

    mark: OffsetMark
    place: Place | None = None
    notice: str = ""


def decode_mark(commit: Commit) -> OffsetMark | None:
    """Returns the mark that esb has put into the metadata of a committed offset, or None if another program set the
    offset.
    """
    mark = _any_mark(commit)
    return mark if mark is not None and mark.offset == commit.offset else None


def _any_mark(commit: Commit) -> OffsetMark | None:
    """Decodes esb's own metadata of a committed Kafka offset, even if it was written for another offset, or returns
    None.

    MirrorMaker copies the metadata, also beside an offset that it has translated.
    """
    try:
        return msgspec.json.decode(commit.metadata, type=OffsetMark)
    except msgspec.DecodeError:
        return None


def choose_start(number: int, facts: Facts, begin: Place, new_generation: str) -> Start:
    """Decides at which offset and in which generation a partition is read, from the group's commit and the checkpoint.

    `begin` is used only where nothing is known of an earlier reading.
    """
    topic = facts.topic
    commit = facts.commits.get(number)
    memory = facts.memory
    counts = (mark.partitions for mark in map(decode_mark, facts.commits.values()) if mark is not None)
    fresh = OffsetMark(topic.id, FIRST_GENERATION, min(counts, default=topic.partitions), facts.first[number])
    if commit is None:
        known = memory.beginnings.get(number, Beginning()).mark
        stored = memory.stored_until(number, (known or fresh).generation, facts.positions)
        if known is not None or stored:  # the offsets of the group have expired
            mark = replace(known or fresh, offset=max(stored, 0 if known is None else known.offset))
            return _within_limits(number, mark, facts, new_generation)
        is_added = memory.is_remade or number >= fresh.partitions
        notice = _other_topic(topic, _FROM_THE_START) if memory.is_remade and number in memory.beginnings else ""
        return Start(fresh, None if is_added or begin == "earliest" else begin, notice)
    if (own := decode_mark(commit)) is None:
        moved = replace(fresh, generation=new_generation, offset=min(commit.offset, facts.end[number]))
        start = _within_limits(number, moved, facts, new_generation)
        copied = _any_mark(commit)
        if copied is not None and copied.topic_id != topic.id and not start.notice:
            return replace(start, notice=_other_topic(topic, "at the offsets that were copied for its group"))
        return start
    if own.topic_id != topic.id:
        return Start(fresh, notice=_other_topic(topic, _FROM_THE_START))
    return _within_limits(number, own, facts, new_generation)


def _other_topic(topic: Topic, where: str) -> str:
    return f"D552 {topic.name} is a mirror, or was made again: it is read {where}, and records may be delivered again"


def _within_limits(number: int, mark: OffsetMark, facts: Facts, new_generation: str) -> Start:
    """Returns where reading of a Kafka partition starts: the offset of `mark`, limited to the range that the broker
    still has.

    The result has a notice if records were lost.
    """
    first = facts.first[number]
    end = facts.end[number]
    name = f"partition {number} of {facts.topic.name}"
    if mark.offset > end:
        # Other records may have the offsets of the lost ones by now. They are younger than the last stored record.
        notice = f"D913 {name} ends at offset {end}, but was read up to {mark.offset}: the broker has lost records"
        return Start(replace(mark, generation=new_generation), mark.time or "earliest", notice)
    unread = max(mark.offset, facts.memory.stored_until(number, mark.generation, facts.positions))
    gap = f"D912 {name} has a gap: the offsets {unread} to {first - 1} were deleted before they were read"
    return Start(replace(mark, offset=max(mark.offset, first)), notice=gap if unread < first else "")
