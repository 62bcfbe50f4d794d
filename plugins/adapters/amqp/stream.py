"""The place of the source `amqp` in a RabbitMQ stream.

The broker remembers no consumer of a stream, so the offset of each message is committed with it. A stream that is made
again begins at offset 0, and a consumer that asks for an offset behind the end silently skips all messages before that
offset. So each connection first checks that the stream still has what was read.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Final, Protocol

import msgspec
from esb_plugins.adapters.amqp.client import ReceivedMessage
from esb_plugins.adapters.amqp.connection import ConnectionOptions, open_client, translate_setup_errors
from esb_plugins.adapters.amqp.window import OFFSET_HEADER, StreamOffset, start_consumer
from msgspec import Struct
from msgspec.structs import replace
from pamqp import commands

from esb import Context, Incoming, Position, Unavailable, read_moment

NOTICE_LIFETIME_S: Final = 86_400.0
"""A gap, or a stream that was made again, is shown as a problem for this long."""
EMPTY_AFTER_S: Final = 2.0
"""A stream that sends nothing for this long is shown as empty."""
SMALL_JUMP, JUMP_CHECK_INTERVAL_S = 10, 60.0
"""The broker's own entries take offsets too. Jumps of their size are checked once an interval."""


class StreamOptions(ConnectionOptions, Protocol):
    @property
    def queue(self) -> str: ...
    @property
    def start(self) -> str | None: ...


class Memory(Struct, frozen=True):
    """The checkpoint has one for each stream. `since` is the time of the first consumer, and `generation` counts how
    often the stream was made again. `witness` has the offset and the digest of a message that is stored."""

    since: float
    generation: int = 0
    witness: tuple[int, str] | None = None
    notice: str = ""
    notice_time: float = 0.0


def parse_start(start: str | None) -> StreamOffset:
    """The option `start` as the broker takes it. Raises ValueError."""
    if start is None or start in ("earliest", "latest", "new"):
        return "first" if start == "earliest" else "next"
    moment = read_moment(start)
    return max(moment if moment.tzinfo else moment.replace(tzinfo=UTC), datetime.fromtimestamp(0, UTC))


def offset_of(message: ReceivedMessage) -> int | None:
    """None for a message of a broker that ignores the offset of a consumer."""
    offset = message.properties.headers.get(OFFSET_HEADER)
    return offset if isinstance(offset, int) else None


def digest_of(message: ReceivedMessage) -> str:
    return hashlib.sha256(message.properties.message_id.encode() + b"\0" + message.body).hexdigest()


def is_same_stream(found: Mapping[int, str], position: int, witness: tuple[int, str] | None) -> bool:
    """`found` has the digests of the messages that came for the offsets of the position and the witness."""
    has_witness = witness is None or found.get(witness[0], witness[1]) == witness[1]
    return has_witness and any(offset >= position for offset in found)


class Stream:
    """The reading of one stream, over all connections of a source."""

    def __init__(self, options: StreamOptions, context: Context) -> None:
        self._options = options
        self._context = context
        self._memories: dict[str, Memory] = {}
        self._memory = Memory(context.clock.now())
        self._next_offset: int | None = None
        self._last_stored: ReceivedMessage | None = None
        self._jump_checked_at = 0.0
        self._shown_notice = ""
        self._is_proven = options.start is not None

    @property
    def _partition(self) -> str:
        queue, generation = self._options.queue, self._memory.generation
        return f"{queue}#{generation}" if generation else queue

    async def _load(self) -> int | None:
        """Reads the memory, and returns the offset of the last stored message."""
        try:
            self._memories = msgspec.json.decode(await self._context.checkpoint() or b"{}", type=dict[str, Memory])
        except msgspec.DecodeError:  # the route had another kind of source
            self._memories = {}
        if self._options.queue not in self._memories:
            self._memory = Memory(self._context.clock.now())
            return None
        self._memory = self._memories[self._options.queue]
        return (await self._context.positions()).get(self._partition)

    async def _save(self, memory: Memory) -> None:
        memories = {**self._memories, self._options.queue: memory}
        if memories != self._memories and not self._context.is_spare_worker:
            await self._context.save_checkpoint(msgspec.json.encode(memories))
        self._memories, self._memory = memories, memory

    async def _report(self, memory: Memory, notice: str) -> None:
        self._context.logger("amqp").warning("%s", notice)
        await self._save(replace(memory, notice=notice, notice_time=self._context.clock.now()))

    def show_notice(self) -> None:
        is_current = self._context.clock.now() - self._memory.notice_time < NOTICE_LIFETIME_S
        if (notice := self._memory.notice if is_current else "") != self._shown_notice:
            self._shown_notice = notice
            self._context.health("degraded" if notice else "up", notice)

    def _check_placement(self) -> None:
        if self._is_proven and self._context.runs_on_other_nodes:
            reason = "it is a stream, and only one node knows how far it has read"
            raise Unavailable(f'{reason}; write node = "NAME" beside queue', code="D488")

    async def find_start(self) -> StreamOffset:
        """The offset for a new consumer. Raises DeliveryError, and NotAStream."""
        self._check_placement()
        self._next_offset, self._last_stored, self._shown_notice = None, None, ""
        if self._context.is_spare_worker:
            return "next"
        position, queue = await self._load(), self._options.queue
        if position is not None:
            if await self._is_unchanged(position):
                self._next_offset = position + 1
                return self._next_offset
            notice = f"D552 the stream {queue} was made again: it is read from its first message"
            await self._report(Memory(self._memory.since, self._memory.generation + 1), notice)
        start = "first" if self._memory.generation else parse_start(self._options.start)
        has_begun = start == "next" and queue in self._memories
        return datetime.fromtimestamp(self._memory.since, UTC) if has_begun else start

    async def _is_unchanged(self, position: int) -> bool:
        witness = self._memory.witness
        offsets = [position] if witness is None else [position, witness[0]]
        empty = f"D552 the stream {self._options.queue} is empty: it was made again, or retention has deleted all"
        timer = asyncio.get_running_loop().call_later(EMPTY_AFTER_S, self._context.health, "degraded", empty)
        try:
            return is_same_stream(await self._sample(*offsets), position, witness)
        finally:
            timer.cancel()

    async def record_start(self) -> None:
        """The broker has taken the offset. Messages from now on count, also if none arrives on this connection."""
        await self._save(self._memory)

    async def _sample(self, *offsets: int) -> dict[int, str]:
        """The digests of the first message of the stream, and of the first one from each offset on where there is any.
        Waits while the stream is empty. The broker serves the consumers of a channel together, so all answers are there
        one round trip after the first."""
        queue, found, arrived = self._options.queue, dict[int, str](), asyncio.Event()

        def receive(message: ReceivedMessage) -> None:
            found[offset_of(message) or 0] = digest_of(message)
            arrived.set()

        async with open_client(self._options, self._context) as client:
            client.on_message = receive
            client.ended.add_done_callback(lambda _: arrived.set())
            async with translate_setup_errors(self._options.url, self._context):
                for offset in offsets:
                    await start_consumer(client, queue, 1, offset)
                await start_consumer(client, queue, 1, "first")
            await arrived.wait()
            async with translate_setup_errors(self._options.url, self._context):
                await client.call(commands.Basic.Qos(0, 1, False), commands.Basic.QosOk)
        return found

    async def follow(self, messages: Sequence[ReceivedMessage]) -> None:
        """Reports the messages that retention has deleted before these. Raises DeliveryError."""
        self._is_proven = True
        self._check_placement()
        for message in messages:
            expected, offset = self._next_offset, offset_of(message) or 0
            if expected is not None and offset > expected and await self._is_gap(expected, offset):
                gap = f"the offsets {expected} to {offset - 1} were deleted before they were read"
                await self._report(self._memory, f"D912 the stream {self._options.queue} has a gap: {gap}")
            self._next_offset = offset + 1
        self.show_notice()

    async def _is_gap(self, expected: int, offset: int) -> bool:
        now = self._context.clock.now()
        if offset - expected == 1 and self._last_stored is not None:
            return False  # a consumer reads its segment to the end, and the next may begin with an entry of the broker
        if offset - expected <= SMALL_JUMP and now - self._jump_checked_at < JUMP_CHECK_INTERVAL_S:
            return False
        is_gap = min(await self._sample()) >= offset
        self._jump_checked_at = 0.0 if is_gap else now
        return is_gap

    def with_position(self, incoming: Incoming, message: ReceivedMessage) -> Incoming:
        """A message that is only counted would not move the position, so all are stored."""
        position = Position(self._partition, offset_of(message) or 0)
        source_id = incoming.source_id or f"{position.partition}/{position.offset}/{digest_of(message)}"
        return replace(incoming, position=position, source_id=source_id, keep="all", maybe_sent=False)

    async def note_stored(self, message: ReceivedMessage) -> None:
        is_first, self._last_stored = self._last_stored is None, message
        if is_first:
            await self.save_witness()

    async def save_witness(self) -> None:
        if (message := self._last_stored) is not None:
            await self._save(replace(self._memory, witness=(offset_of(message) or 0, digest_of(message))))

    async def count_unread(self, length: int) -> int:
        """The broker reports the `length` of a stream, with the messages that were read. Raises NotAStream."""
        if not length or (position := await self._load()) is None:
            return length
        return max(0, min(length, min(await self._sample()) + length - position - 1))
