"""Stores what an analyser sends, and returns the reply to its query."""

import asyncio
import re
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass
from decimal import Decimal
from hashlib import sha256
from itertools import count
from typing import Any, Final, NamedTuple

import msgspec
from esb_plugins.adapters.stream.astm.frames import ACK, NAK, Frame, frames_of
from esb_plugins.adapters.stream.astm.line import Line
from esb_plugins.adapters.stream.astm.link import Link
from esb_plugins.adapters.stream.receiving import store_patiently, unsent_reply
from esb_plugins.formats.astm import AstmCodec, Options
from msgspec.structs import replace

from esb import (
    Accept,
    Accepted,
    Connection,
    Context,
    DeliveryError,
    EncodeError,
    Incoming,
    Problem,
    Reply,
    Source,
    StoreError,
    describe,
    quoted,
)

PAGE_BYTES: Final = 8192
RETRY_DELAY_S: Final = 1.0

# The first byte of a page. An empty checkpoint would count as none.
_USED = b"+"
_FREE = b"-"


_HEADER: Final = re.compile(rb"\n?[Hh][^\w\s]")
_TERMINATOR: Final = re.compile(rb"\n?[Ll][^\w ]")
_SEND_TIME: Final = re.compile(rb"\n?[Hh](\W)(?:[^\r]*?\1){12}+(?P<time>20[0-9]{12})")
"""A header up to H-14, if that has seconds and is from a clock that was set."""
_RESULT: Final = re.compile(rb"\r\n?[Rr][^\w\s]")
_QUERY: Final = re.compile(rb"\r\n?[Qq][^\w\s]")

STORE_S = 12.0
"""The time for storing a frame. After 15 s the analyser gives up, and a late ACK could answer its next ENQ."""
BEGIN_S = 2.0
"""The time for which an ENQ waits for the end of the session before it."""
_decode_json: Final = msgspec.json.Decoder(float_hook=Decimal).decode


class Journal:
    """Keeps the acknowledged frames of unfinished messages in the store.

    An analyser may forget records as soon as a later frame is acknowledged (E1394 calls this storage rule), so they
    must survive a crash. They are checkpoints: each connection has a slot, and a slot has pages, so that one write
    stays small. Read `leftovers` before the first slot is taken.
    """

    def __init__(self, context: Context) -> None:
        self._context = context
        self._slot_count = 0
        self._taken: set[int] = set()
        self._counting = asyncio.Lock()

    async def leftovers(self) -> AsyncIterator[bytes]:
        """Yields the unfinished ASTM messages that the last run has left.

        Each is deleted when the next is asked for.
        """
        self._slot_count = int(await self._owner("slots").checkpoint() or b"0")
        for number in range(self._slot_count):
            pages: list[bytes] = []
            while (page := await self._owner(f"{number}.{len(pages)}").checkpoint() or _FREE) != _FREE:
                pages.append(page[1:])
            if text := b"".join(pages):
                yield text
                await Slot(self, number, len(text)).clear()

    def take_slot(self) -> Slot:
        number = next(number for number in count() if number not in self._taken)
        self._taken.add(number)
        return Slot(self, number)

    def release(self, slot: Slot) -> None:
        """Frees the storage slot of a connection for another one, unless it still has an unfinished message."""
        if not slot.size:
            self._taken.remove(slot.number)

    async def write(self, slot: int, page: int, content: bytes) -> None:
        """Saves one piece (`page`) of the unfinished ASTM message of a connection (`slot`).

        Returns when it is on disk, however long the store fails.
        """
        async with self._counting:
            if slot >= self._slot_count:
                await self._save("slots", b"%d" % (slot + 1))
                self._slot_count = slot + 1
        await self._save(f"{slot}.{page}", content)

    async def _save(self, name: str, content: bytes) -> None:
        while True:
            try:
                return await self._owner(name).save_checkpoint(content)
            except StoreError as error:
                self._context.health("degraded", f"frames cannot be stored: {describe(error)}")
                await asyncio.sleep(RETRY_DELAY_S)

    def _owner(self, name: str) -> Context:
        return replace(self._context, name=f"{self._context.name} astm {name}")


@dataclass(eq=False, repr=False)
class Slot:
    """The storage for the unfinished ASTM message of one connection, so that the message survives a crash.

    `size` is the number of its bytes on disk.
    """

    _journal: Journal
    number: int
    size: int = 0

    async def extend(self, text: bytes | bytearray) -> None:
        """Saves the newly received end of an unfinished ASTM message.

        `text` must begin with the text that is saved already.
        """
        while self.size < len(text):
            page = self.size // PAGE_BYTES
            content = bytes(text[page * PAGE_BYTES : (page + 1) * PAGE_BYTES])
            self.size = page * PAGE_BYTES + len(content)
            await self._journal.write(self.number, page, _USED + content)

    async def clear(self) -> None:
        """Deletes the unfinished ASTM message of this connection from the store.

        It begins with the last page, so that a crash leaves no page behind a gap.
        """
        while self.size:
            page = (self.size - 1) // PAGE_BYTES
            await self._journal.write(self.number, page, _FREE)
            self.size = page * PAGE_BYTES


class Transfer(NamedTuple):
    """A received message. `fault` says why it is incomplete."""

    body: bytes
    fault: str = ""


def has_records(text: bytes | bytearray) -> bool:
    """Whether the text begins as a message of E1394."""
    return _HEADER.match(text) is not None


def has_query(message: bytes) -> bool:
    return _QUERY.search(message) is not None


def broken_off(text: bytes, cause: str) -> Transfer:
    """The message for a transfer that ended early. Records get the terminator for "sender aborted", so that they can be
    read. A part of a record may have a wrong value, so it moves to the fault."""
    fault = f"the transfer ended before the end of its message: {cause}"
    records, end, rest = text.rpartition(b"\r")
    if not has_records(text) or not end:
        return Transfer(text, fault)
    if rest.strip():
        fault += f"; a part of a record is left out: {quoted(rest.decode('latin-1'))}"
    return Transfer(b"%s\rL%s1%sT\r" % (records, text[1:2], text[1:2]), fault)


class Assembler:
    """Joins the texts of frames to messages. No I/O. A message of E1394 ends with its record L. Any other text ends
    with its session. `pending` is the unfinished message."""

    def __init__(self) -> None:
        self.pending = bytearray()
        self._record = 0
        self._is_at_end = True

    def feed(self, text: bytes, *, is_last: bool) -> list[Transfer]:
        """Adds the text of a frame. Returns the messages that it ends."""
        pending = self.pending
        searched = len(self.pending)
        ended = []
        pending += text if pending else text.lstrip(b"\r\n")
        self._is_at_end = is_last
        if is_last and has_records(pending) and not pending.endswith((b"\r", b"\r\n")):
            pending += b"\r"
        while has_records(pending):
            end = pending.find(b"\r", searched) + 1
            if not end:
                break
            if self._record and _HEADER.match(pending, self._record):
                ended.append(broken_off(self._take(self._record), "the next one began"))
            elif _TERMINATOR.match(pending, self._record):
                ended.append(Transfer(self._take(end + pending.startswith(b"\n", end))))
            else:
                self._record = end
            searched = self._record
        return ended

    def finish(self, cause: str) -> list[Transfer]:
        """Ends the session, and returns its unfinished message. `cause` is "" after a regular EOT."""
        text = self._take(len(self.pending))
        if not text:
            return []
        if cause or has_records(text) or not self._is_at_end:
            return [broken_off(text, cause or "EOT came")]
        return [Transfer(text)]

    def _take(self, count: int) -> bytes:
        text = bytes(self.pending[:count])
        del self.pending[:count]
        while self.pending.startswith((b"\r", b"\n")):
            del self.pending[0]
        self._record = 0
        return text


class Limits(NamedTuple):
    """The size and time limits of an ASTM connection.

    They are the options `max_body`, `frame_timeout` and `idle_timeout`, and the most text in a frame that is sent.
    """

    max_body: int
    patience: float
    idle: float | None
    size: int


class AstmSource:
    """The source for an ASTM analyser. It first stores the unfinished messages of the last run, then serves
    connections.

    `transport` makes the source that calls its argument with each connection.
    """

    def __init__(self, transport: Callable[[Any], Source], line: Line, limits: Limits, context: Context) -> None:
        self.transport = transport(self._serve)
        self.limits = limits
        self.context = context
        self.unacknowledged = b""
        self._line = line
        self._journal = Journal(context)
        self._tasks: set[asyncio.Task[Any]] = set()

    async def run(self, accept: Accept) -> None:
        async for text in self._journal.leftovers():
            incoming = _incoming(broken_off(text, "esb stopped"), "")
            [result] = await accept.many([replace(incoming, urgent=True)])
            if isinstance(result, Exception):
                raise result
        try:
            async with self._line.for_source():
                await self.transport.run(accept)
        finally:
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)

    def start(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Starts a task that may outlast its connection, but not the source."""
        task = asyncio.create_task(work, name=f"store for {self.context.name}")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _serve(self, connection: Connection, accept: Accept) -> None:
        slot = self._journal.take_slot()
        reception = _Reception(self, connection, accept, slot)
        with self._line.offering(reception.link):
            await reception.link.run(self.limits.idle)
        await reception.finish()
        self._journal.release(slot)


def _incoming(transfer: Transfer, peer: str) -> Incoming:
    problem = Problem("M780", transfer.fault) if transfer.fault else None
    media_type = AstmCodec.media_type if has_records(transfer.body) else ""
    body = transfer.body
    incoming = Incoming(body=body, about={"peer": peer}, media_type=media_type, can_reject=False, problem=problem)
    header = _SEND_TIME.match(body)
    if header is None or problem or has_query(body) or not _RESULT.search(body):
        return incoming
    content = body[: header.start("time")] + body[header.end("time") :]
    return replace(incoming, once=sha256(content).hexdigest()[:32], exact_once=sha256(body).hexdigest()[:32])


def _as_records(reply: bytes) -> bytes:
    """Converts a reply that is a tree of records in JSON, as the step `reply` writes it, to ASTM records.

    Any other reply stays as it is. Raises EncodeError when the tree does not fit the format.
    """
    with suppress(msgspec.DecodeError, UnicodeDecodeError):
        tree = _decode_json(reply)
        if isinstance(tree, dict) and tree.keys() & set("HPQL"):
            return AstmCodec(Options()).encode(tree)
    return reply


class _Reception:
    """The receiving side of one connection. Its work for the store is done in order, in tasks: the link goes on while
    the bus is busy, so that it can refuse the next session and send orders."""

    def __init__(self, source: AstmSource, connection: Connection, accept: Accept, slot: Slot) -> None:
        self.link = Link(connection, self, source.limits.patience)
        self._source = source
        self._context = source.context
        self._accept = accept
        self._slot = slot
        self._assembler = Assembler()
        self._work: asyncio.Task[bool] | None = None
        self._is_too_large = False
        reply = self._context.reply or "202 after stored"
        self._relays = reply.startswith("from:")
        self._waits = " after delivered" in reply

    async def begin(self) -> bool:
        return await self._is_done(BEGIN_S)

    async def take(self, frame: Frame, /) -> bytes:
        if len(self._assembler.pending) + len(frame.text) > self._source.limits.max_body:
            self._is_too_large = True
            return NAK
        ended = self._assembler.feed(frame.text, is_last=frame.is_last)
        work = self._work = self._source.start(self._store(ended, self._work, keeps_rest=True))
        if await self._is_done(STORE_S):
            return ACK if work.result() else b""
        if ended and not self._waits:
            self._work = self._source.start(self._remember(work, ended[-1].body))
        return b""

    def end(self, cause: str, /) -> None:
        if self._is_too_large:
            cause = f"it is larger than the limit of {self._source.limits.max_body} bytes (option max_body)"
            self.report(f"was refused: a message {cause.removeprefix('it ')}")
        self._is_too_large = False
        self._work = self._source.start(self._store(self._assembler.finish(cause), self._work, keeps_rest=False))

    def report(self, problem: str, /) -> None:
        self._context.health("degraded", f"M700 {self.link.connection.peer} {problem}")

    async def finish(self) -> None:
        """Returns when all that has arrived is stored."""
        if self._work is not None:
            await asyncio.shield(self._work)

    async def _is_done(self, seconds: float) -> bool:
        if self._work is not None and not self._work.done():
            await asyncio.wait([self._work], timeout=seconds)
        return self._work is None or self._work.done()

    async def _remember(self, work: asyncio.Task[bool], message: bytes) -> bool:
        """Notes a message that is stored after the analyser has given up, since the analyser will send it again."""
        await work
        self._source.unacknowledged = message
        return False

    async def _store(self, ended: Sequence[Transfer], before: asyncio.Task[bool] | None, *, keeps_rest: bool) -> bool:
        """Stores the complete ASTM messages, and with `keeps_rest` saves the unfinished one in the journal.

        Returns whether the frame may be acknowledged.
        """
        if before is not None:
            await before
        results = [await self._store_message(transfer) for transfer in ended]
        if ended:
            await self._slot.clear()
        if keeps_rest:
            await self._slot.extend(self._assembler.pending)
        return all(results)

    async def _store_message(self, transfer: Transfer) -> bool:
        if not transfer.fault and transfer.body == self._source.unacknowledged and not has_query(transfer.body):
            self._source.unacknowledged = b""
            return True
        stored: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        offer = self._source.start(self._offer(transfer, stored))
        await asyncio.wait([offer] if self._waits else [offer, stored], return_when=asyncio.FIRST_COMPLETED)
        if transfer.fault:
            self._context.logger("network").warning("%s: M780 %s", self._context.name, transfer.fault.partition(";")[0])
        else:
            self._context.health("up")
        return bool(offer.result()) if offer.done() else True

    async def _offer(self, transfer: Transfer, stored: asyncio.Future[None]) -> bool:
        """Submits a received ASTM message to the bus, and relays the route's reply, if any, to the analyser.

        Returns False when the route waits for a delivery in vain.
        """

        def on_stored() -> None:
            if not stored.done():
                stored.set_result(None)

        connection = self.link.connection
        incoming = replace(_incoming(transfer, connection.peer), on_stored=on_stored)
        [accepted] = await store_patiently([incoming], connection, self._accept, self._context)
        on_stored()
        if self._relays and not transfer.fault:
            cause = await self._reply(accepted, transfer.body)
            if cause:
                self._context.logger("network").warning("%s: %s", self._context.name, unsent_reply(accepted, cause))
        reply = accepted.reply
        return not self._waits or reply is None or (reply.status < 300 and "location" not in reply.headers)

    async def _reply(self, accepted: Accepted, message: bytes) -> str:
        """Sends a reply that has records. Returns why a query gets none, or ""."""
        reply = accepted.reply or Reply()
        try:
            records = _as_records(reply.body)
            if has_records(records):
                await self.link.send(frames_of(records, self._source.limits.size))
            elif has_query(message):
                return f"is not ASTM (status {reply.status}), so the query gets no answer"
        except (DeliveryError, EncodeError) as error:
            return f"was not sent: {describe(error)}"
        return ""
