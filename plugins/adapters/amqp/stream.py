"""Keeps the position of the source `amqp` in a RabbitMQ stream.

The broker remembers no consumer of a stream, so the offset of each message is committed with it. A stream that is
deleted and made again begins at offset 0, and a consumer that asks for an offset behind the end silently skips all
messages before that offset. So each connection first checks that the stream still has the messages that were read.

AMQP gives a stream no id. The evidence is a sample of its messages, called witnesses, and the time of their arrival."""

import asyncio
import hashlib
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Final, Literal, Protocol

import msgspec
from esb_plugins.adapters.amqp.client import ReceivedMessage
from esb_plugins.adapters.amqp.connection import ConnectionOptions, open_client, translate_setup_errors
from esb_plugins.adapters.amqp.window import OFFSET_HEADER, StreamOffset, start_consumer
from esb_plugins.adapters.checkpoints import read_checkpoint
from esb_plugins.adapters.start_time import read_start_time
from msgspec import Struct
from msgspec.structs import replace
from pamqp import commands

from esb import Context, Incoming, Position, Unavailable

NOTICE_LIFETIME_S: Final = 86_400.0
"""A gap, or a stream that was made again, is shown as a problem for this long."""
EMPTY_AFTER_S: Final = 2.0
"""A stream that sends nothing for this long is shown as empty."""

# The broker's own entries take offsets too. Jumps of their size are checked once an interval.
SMALL_JUMP = 10
"""The largest jump of offsets that the broker's own entries may explain, because they take offsets too."""
JUMP_CHECK_INTERVAL_S = 60.0
"""The time after a harmless jump in which small jumps are not checked."""

CLOCK_MARGIN_S: Final = 2
"""The margin for a time that is sent to the broker, which takes whole seconds and may be a little ahead."""
DIGEST_LETTERS: Final = 16
MAX_CHECKPOINTS: Final = 32
"""The number of fetches whose checkpoints are kept, because a message may be submitted later, or again."""
_FIRST: Final[StreamOffset] = "first"

Witnesses = Mapping[int, str]
"""The digests of some messages by their offsets. A digest may be cut short."""


class StreamOptions(ConnectionOptions, Protocol):
    """The options of the source that are needed to read a stream."""

    @property
    def queue(self) -> str: ...
    @property
    def start(self) -> str | None: ...


class Doubt(Struct, frozen=True):
    """The verdict for a RabbitMQ stream that has changed, and may or may not have been deleted and created again."""

    reason: str


Verdict = Literal["same", "made again"] | Doubt


class Memory(Struct, frozen=True):
    """The facts about one RabbitMQ stream that the source saves in its checkpoint.

    `since` is the time of the first consumer, and `generation` counts how often the reading has begun anew. The
    `witnesses` are the digests of sample messages, by offset, that were in the stream at `read_at`; 0.5.0 saved one, as
    `witness`. `doubt` is why the source waits for an operator. `reset` is the id of the last reset, and `start` its
    value.
    """

    since: float
    generation: int = 0
    witness: tuple[int, str] | None = None
    notice: str = ""
    notice_time: float = 0.0
    witnesses: Witnesses = {}
    read_at: float = 0.0
    doubt: Doubt | None = None
    reset: str = ""
    start: str | None = None


class Reset(Struct, frozen=True):
    """The checkpoint that `esb sources reset` saves. `at` is in milliseconds."""

    id: str = ""
    at: int = 0
    values: dict[str, str] = {}


def parse_start(start: str | None) -> StreamOffset:
    """Converts the option `start` to an offset that the broker takes. Raises ValueError."""
    if start is None or start in ("earliest", "latest", "new"):
        return "first" if start == "earliest" else "next"
    return max(read_start_time(start), datetime.fromtimestamp(0, UTC))


def _parse_reset(start: str) -> StreamOffset:
    """Converts the `start` of a reset, which unlike the option may also be a number. Raises ValueError."""
    return int(start) if start.isdecimal() and len(start) < 19 else parse_start(start)


def _decode_reset(saved: bytes | None) -> Reset:
    return msgspec.json.decode(saved, type=Reset) if saved else Reset()


def _apply_reset(memory: Memory, reset: Reset, memories: Mapping[str, Memory]) -> Memory:
    """Returns a stream's saved state after an operator's reset, or unchanged if that reset was applied before.

    A reset begins a new generation of positions, because the offsets that were read may have other messages now. It
    applies once, to one of the streams that the source has read. Raises ValueError.
    """
    if any(reset.id == known.reset for known in memories.values()):
        return memory
    try:
        start = reset.values["start"] if len(reset.values) == 1 else ""
        _parse_reset(start)
    except KeyError, ValueError:
        raise ValueError('a stream needs a value for start: "earliest", "latest", an offset or a time') from None
    return Memory(reset.at / 1000, memory.generation + 1, reset=reset.id, start=start)


def describe_position(options: StreamOptions, checkpoint: bytes | None, reset: bytes | None) -> dict[str, str]:
    """Describes for an operator from where the source reads.

    The result is empty for a queue, and for a stream that was never read. Raises ValueError for a wrong reset."""
    memories = read_checkpoint(checkpoint, dict[str, Memory])
    if options.queue not in memories:
        return {}
    memory = _apply_reset(memories[options.queue], _decode_reset(reset), memories)
    if memory.witnesses or memory.witness:
        return {"stream": options.queue}
    return {"start": memory.start or ("earliest" if memory.generation else options.start or "latest")}


def offset_of(message: ReceivedMessage) -> int | None:
    """Returns the offset of a message in its stream, or None if the broker has sent none."""
    offset = message.properties.headers.get(OFFSET_HEADER)
    return offset if isinstance(offset, int) else None


def digest_of(message: ReceivedMessage) -> str:
    """Returns the digest of a message's id and body, which later shows whether its offset still has this message."""
    return hashlib.sha256(message.properties.message_id.encode() + b"\0" + message.body).hexdigest()


def choose_witnesses(offsets: Sequence[int]) -> list[int]:
    """Chooses among ascending offsets the sample messages (witnesses) by which the stream is recognised later.

    These are the first, the last, and one for each doubling of the distance from the last.
    """
    return sorted({(offsets[-1] - offset).bit_length(): offset for offset in reversed(offsets)}.values())


def judge(found: Witnesses, late: int | None, position: int, witnesses: Witnesses) -> Verdict:
    """Decides whether a RabbitMQ stream is the one that was read up to `position`, or was deleted and created again.

    `witnesses` are the digests of sample messages that were read, by offset. `found` has the stream's oldest message,
    and the first one from the position and from each witness on. `late` is the first offset that has arrived since esb
    last read the stream.

    A stream was made again if it has none of the messages that were read, so if its oldest one is new. The time alone
    does not prove that, because the clock of the broker may be ahead.
    """
    oldest = min(found)
    changed = [
        offset
        for offset, digest in witnesses.items()
        if offset >= oldest and not found.get(offset, "").startswith(digest)
    ]
    is_short = max(found) < position
    if oldest in changed or (late == oldest and (changed or is_short)):
        return "made again"
    if is_short:
        return Doubt("it ends before that offset")
    if changed:
        return Doubt(f"it has another message at offset {min(changed)}")
    last_witness = max(witnesses, default=-1)
    has_equals = list(witnesses.values()).count(witnesses.get(last_witness, "")) > 1
    if late is not None and late <= last_witness and (late == oldest or has_equals):
        return Doubt(f"by the clock of the broker, its messages from offset {late} on have arrived later")
    return "same"


class Stream:
    """Tracks the offset of a source in a RabbitMQ stream: finds where each connection goes on, and reports lost
    messages.
    """

    def __init__(self, options: StreamOptions, context: Context) -> None:
        self._options = options
        self._context = context
        self._memories: dict[str, Memory] = {}
        self._memory = Memory(context.clock.now())
        self._next_offset: int | None = None
        self._checkpoints: dict[int, bytes] = {}
        self._jump_checked_at = 0.0
        self._shown_notice = ""
        self._is_known_stream = options.start is not None

    @property
    def _partition(self) -> str:
        """The name under which the store keeps the stream's offset. It changes each time the reading begins anew."""
        queue = self._options.queue
        generation = self._memory.generation
        return f"{queue}#{generation}" if generation else queue

    async def _load(self) -> int | None:
        """Reads the stream's state from the checkpoint, and returns the offset of the last stored message."""
        self._memories = read_checkpoint(await self._context.checkpoint(), dict[str, Memory])
        reset = _decode_reset(await self._context.checkpoint("reset"))
        if (memory := self._memories.get(self._options.queue)) is None:
            self._memory = Memory(self._context.clock.now(), reset=reset.id)
            return None
        witnesses = dict([memory.witness]) if memory.witness else memory.witnesses
        self._memory = _apply_reset(replace(memory, witness=None, witnesses=witnesses), reset, self._memories)
        return (await self._context.positions()).get(self._partition)

    async def _save(self, memory: Memory) -> None:
        """Adopts a new state of the stream, and saves it in the checkpoint if it has changed.

        A spare worker saves nothing.
        """
        memories = {**self._memories, self._options.queue: memory}
        if memories != self._memories and not self._context.is_spare_worker:
            await self._context.save_checkpoint(msgspec.json.encode(memories))
        self._memories = memories
        self._memory = memory

    async def _save_notice(self, memory: Memory, notice: str) -> None:
        """Logs a warning about the stream, and saves it in the checkpoint, so that the health shows it after a restart
        too.
        """
        self._context.logger("amqp").warning("%s", notice)
        await self._save(replace(memory, notice=notice, notice_time=self._context.clock.now()))

    def show_notice(self, *, is_replaced: bool = False) -> None:
        """Shows the current notice in the health of the source, and removes one that has expired.

        `is_replaced` says that another report has overwritten the health, so that it must be set again."""
        is_current = self._context.clock.now() - self._memory.notice_time < NOTICE_LIFETIME_S
        notice = self._memory.notice if is_current else ""
        if notice != self._shown_notice or is_replaced:
            self._shown_notice = notice
            self._context.health("degraded" if notice else "up", notice)

    def _check_placement(self) -> None:
        """Raises Unavailable if the source of a RabbitMQ stream runs on several nodes: only one knows its offset."""
        if self._is_known_stream and self._context.runs_on_other_nodes:
            reason = "it is a stream, and only one node knows how far it has read"
            raise Unavailable(f'{reason}. Write node = "NAME" beside queue', code="D488")

    async def find_start(self) -> StreamOffset:
        """Returns the offset at which a new consumer begins. Raises DeliveryError or NotAStream."""
        self._check_placement()
        self._next_offset = None
        self._checkpoints = {}
        self._shown_notice = ""
        if self._context.is_spare_worker:
            return "next"
        position = await self._load()
        memory = self._memory
        start = parse_start(self._options.start) if not memory.generation else _parse_reset(memory.start or "earliest")
        if position is None and isinstance(start, int) and start:
            position = start - 1  # the stream must reach the offset of a reset too
        if position is None:
            has_begun = start == "next" and self._options.queue in self._memories
            return datetime.fromtimestamp(memory.since, UTC) if has_begun else start
        verdict: Verdict | None = memory.doubt
        if verdict is None:
            verdict = await self._examine(position)
        if verdict == "same":
            self._next_offset = position + 1
            return self._next_offset
        if verdict == "made again":
            notice = f"D552 the stream {self._options.queue} was made again: it is read from its first message"
            await self._save_notice(Memory(memory.since, memory.generation + 1, reset=memory.reset), notice)
            return "first"
        await self._save(replace(memory, doubt=verdict))  # a stream that grows again could hide the reason
        raise Unavailable(self._describe_doubt(position, verdict), code="D552")

    def _describe_doubt(self, position: int, doubt: Doubt) -> str:
        """Returns the error text for a stream that may have been created again: why the source waits, and how an
        operator goes on.
        """
        memory = self._memory
        when = f" at {datetime.fromtimestamp(memory.read_at, UTC):%Y-%m-%dT%H:%M:%SZ}" if memory.read_at else ""
        return (
            f"D552 the stream was left at offset {position}{when}, but {doubt.reason}. It has lost messages, or was "
            "made again. Nothing is read until you reset the source. Its start can be "
            'an offset, a time, "latest", or "earliest" for all messages'
        )

    async def _examine(self, position: int) -> Verdict:
        """Samples the stream, and decides whether it is still the one that was read up to `position`.

        The sampled messages become the witnesses, with which the next connection compares the stream.
        """
        memory = self._memory
        now = self._context.clock.now()
        witnesses = {offset: digest for offset, digest in memory.witnesses.items() if offset <= position}
        after = datetime.fromtimestamp(int(memory.read_at or now) + CLOCK_MARGIN_S, UTC)
        empty_notice = (
            f"D552 the stream {self._options.queue} is empty: it was made again, or retention has deleted all"
        )
        loop = asyncio.get_running_loop()
        timer = loop.call_later(EMPTY_AFTER_S, lambda: self._context.health("degraded", empty_notice, code="D552"))
        try:
            answers = await self._sample(*{position, *witnesses}, after)
        finally:
            timer.cancel()
        found = dict(sorted(answers.values()))
        late = answers[after][0] if memory.read_at and after in answers else None
        new_witnesses = {offset: digest[:DIGEST_LETTERS] for offset, digest in found.items() if offset <= position}
        self._memory = replace(memory, witnesses=new_witnesses, read_at=memory.read_at or now)
        return judge(found, late, position, witnesses)

    async def record_start(self) -> None:
        """Saves the stream's state in the checkpoint after the broker has accepted the consumer.

        A later connection then reads the messages from now on, also if none arrives on this one.
        """
        await self._save(self._memory)

    async def _sample(self, *starts: StreamOffset) -> dict[StreamOffset, tuple[int, str]]:
        """Probes a RabbitMQ stream: returns the offset and the digest of the first message at each of `starts`, and at
        "first".

        A start without a message is left out. The call waits while the stream is empty. The broker serves the consumers
        of a channel together, so all answers are there one round trip after the answer for the last consumer.
        """
        queue = self._options.queue
        first_by_tag = dict[str, tuple[int, str]]()
        arrived = asyncio.Event()
        async with open_client(self._options, self._context) as client:

            def receive(message: ReceivedMessage) -> None:
                if client.consumer_tag not in first_by_tag:  # RabbitMQ 3.10 sends a whole chunk, whatever the prefetch
                    first_by_tag[client.consumer_tag] = (offset_of(message) or 0, digest_of(message))
                arrived.set()

            client.on_message = receive
            client.ended.add_done_callback(lambda _: arrived.set())
            async with translate_setup_errors(self._options.url, self._context):
                tags = {
                    start: await start_consumer(client, queue, prefetch=1, offset=start) for start in (*starts, _FIRST)
                }
            while not (tags["first"] in first_by_tag or client.ended.done()):
                arrived.clear()
                await arrived.wait()
            async with translate_setup_errors(self._options.url, self._context):
                await client.call(
                    commands.Basic.Qos(prefetch_size=0, prefetch_count=1, global_=False), commands.Basic.QosOk
                )
        return {start: first_by_tag[tag] for start, tag in tags.items() if tag in first_by_tag}

    async def follow(self, messages: Sequence[ReceivedMessage]) -> None:
        """Notes the offsets of fetched messages, and reports a gap that retention has left. Raises DeliveryError."""
        self._is_known_stream = True
        self._check_placement()
        for message in messages:
            expected = self._next_offset
            offset = offset_of(message) or 0
            if expected is not None and offset > expected:
                await self._report_if_gap(expected, offset)
            self._next_offset = offset + 1
        self._add_witnesses({offset_of(message) or 0: message for message in messages})
        self.show_notice()

    def _add_witnesses(self, fetched: Mapping[int, ReceivedMessage]) -> None:
        """Adds some fetched messages to the sample (the witnesses) by which the stream is recognised.

        It prepares the checkpoint that is committed with the last of these messages.
        """
        known = self._memory.witnesses
        witnesses = {
            offset: digest_of(fetched[offset])[:DIGEST_LETTERS] if offset in fetched else known[offset]
            for offset in choose_witnesses([*known, *fetched])
        }
        self._memory = replace(self._memory, witnesses=witnesses, read_at=self._context.clock.now())
        self._checkpoints[max(fetched)] = msgspec.json.encode({**self._memories, self._options.queue: self._memory})
        if len(self._checkpoints) > MAX_CHECKPOINTS:
            del self._checkpoints[min(self._checkpoints)]

    async def _report_if_gap(self, expected: int, offset: int) -> None:
        """Reports a jump of the offsets, if the stream no longer has any message before `offset`."""
        now = self._context.clock.now()
        if offset - expected == 1 and self._checkpoints:
            return  # a consumer reads its segment to the end, and the next may begin with an entry of the broker
        if offset - expected <= SMALL_JUMP and now - self._jump_checked_at < JUMP_CHECK_INTERVAL_S:
            return
        answers = await self._sample()
        first_offset, _ = answers["first"]
        is_gap = first_offset >= offset
        self._jump_checked_at = 0.0 if is_gap else now
        if is_gap:
            gap = f"the offsets {expected} to {offset - 1} were deleted before they were read"
            await self._save_notice(self._memory, f"D912 the stream {self._options.queue} has a gap: {gap}")

    def with_position(self, incoming: Incoming, message: ReceivedMessage) -> Incoming:
        """Returns the message with its position and its checkpoint, which are committed with it.

        It is always stored, whatever `keep` says: a message that is only counted would not move the position."""
        position = Position(self._partition, offset_of(message) or 0)
        source_id = incoming.source_id or f"{position.partition}/{position.offset}/{digest_of(message)}"
        checkpoint = self._checkpoints.get(position.offset)
        return replace(
            incoming,
            position=position,
            checkpoint=checkpoint,
            source_id=source_id,
            label=None,
            keep="all",
            maybe_sent=False,
        )

    async def count_unread(self, length: int) -> int:
        """Returns the number of messages after the saved position.

        The broker reports the `length` of a stream, with the messages that were read. That number is some seconds old,
        and retention may have moved the first offset since, so it is only used if a message waits. Raises
        NotAStream."""
        if not length:
            return length
        position = await self._load()
        if position is None or self._memory.doubt:
            return length
        answers = await self._sample(position + 1)
        if position + 1 not in answers:
            return 0
        first_offset, _ = answers["first"]
        return max(1, min(length, first_offset + length - position - 1))
