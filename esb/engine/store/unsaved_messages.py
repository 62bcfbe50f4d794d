"""Messages that are sent before they are saved. Their source keeps them meanwhile: a queue until it has the
acknowledgement, a split message until its position is committed. So a message that all its targets have needs no rows.
Outcomes wait here until their chunk is committed."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any

from msgspec.structs import replace

from esb.engine.store.outbox import lifecycle
from esb.engine.store.outbox.rows import RowNumbers, due_delivery
from esb.engine.store.records import NewMessage, Settlement, SettlementResult, StoredDelivery
from esb.engine.store.sqlite.body_files import MAX_INLINE_BYTES

SEND_FIRST_S = 0.5
"""Seconds after which the messages of a chunk that are still under way are saved."""

SendUnsaved = Callable[[Sequence[StoredDelivery]], bool]
"""Passes deliveries of one route to their lanes, if all of these can send them now. Returns whether it did."""
SettleAll = Callable[[Sequence[Settlement]], "asyncio.Future[Sequence[SettlementResult]]"]


class UnsavedChunk:
    """A group of messages of one route that are sent first, and then committed together.

    `rows` are the deliveries of the messages that can be sent first. `closed` is done when the commit has succeeded or
    failed. `outcomes` are those that have come, by the row of the delivery. With `ends_at_failure` the first failure
    ends the wait for the others.
    """

    def __init__(self, messages: Sequence[NewMessage | None], numbers: RowNumbers, now: float) -> None:
        self._own_rows = [[] if new is None else _deliveries(new, numbers, now) for new in messages]
        self.rows = {row.row: row for rows in self._own_rows for row in rows}
        self._undelivered = set(self.rows)
        self.outcomes: dict[int, Settlement] = {}
        self.ends_at_failure = True
        self._is_decided = asyncio.Event()
        self.saving: asyncio.Future[Any] | None = None
        self.closed: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def send(self, send_unsaved: SendUnsaved) -> bool:
        """Hands the deliveries to the senders of their targets before they are stored.

        Returns whether they were taken.
        """
        return bool(self.rows) and send_unsaved(list(self.rows.values()))

    async def wait(self, limit_s: float | None = None) -> None:
        """Waits until all have an outcome, or a failure ends the wait. The default limit is SEND_FIRST_S."""
        with suppress(TimeoutError):
            async with asyncio.timeout(limit_s or SEND_FIRST_S):
                await self._is_decided.wait()

    async def commit[T](self, saving: Awaitable[T]) -> T:
        """Runs the commit of the chunk. It ends also when the caller is cancelled: the outcomes need its rows."""
        self.saving = running = asyncio.ensure_future(saving)
        return await asyncio.shield(running)

    def note_outcomes(self, settlements: Sequence[Settlement]) -> bool:
        """Records which deliveries of this chunk have been delivered. Returns whether any of the settlements belongs to
        the chunk.
        """
        own = [item for item in settlements if item.delivery.row in self.rows]
        delivered = [item.delivery.row for item in own if lifecycle.is_simple_delivered(item)]
        self._undelivered.difference_update(delivered)
        self.outcomes |= {item.delivery.row: item for item in own}
        if len(self.outcomes) == len(self.rows) or (self.ends_at_failure and len(delivered) < len(own)):
            self._is_decided.set()
        return bool(own)

    def is_delivered(self) -> list[bool]:
        """For each message, whether all its targets have it now."""
        if not self._undelivered:
            return list(map(bool, self._own_rows))
        return [bool(rows) and self._undelivered.isdisjoint([row.row for row in rows]) for rows in self._own_rows]

    def to_save(self, index: int, new: NewMessage) -> NewMessage:
        """Returns the message with this index as it must be saved: its deliveries keep the row numbers by which the
        lanes know them.
        """
        if not (rows := self._own_rows[index]):
            return new
        return replace(
            new, deliveries=[replace(item, row=row.row) for item, row in zip(new.deliveries, rows, strict=True)]
        )


def _deliveries(message: NewMessage, numbers: RowNumbers, now: float) -> list[StoredDelivery]:
    """Builds the deliveries of a message that can be sent before it is stored. Returns an empty list if it must be
    stored first, because something has to find it, to follow it or to wait for it.
    """
    if message.state != "open" or message.stage or message.made_messages:
        return []
    if message.keys or message.part_key or message.answer or message.must_be_stored:
        return []
    rows = []
    for new in message.deliveries:
        body = new.body or message.body
        is_ordered = new.order_key is not None or new.file_line is not None
        if new.state != "due" or new.due > now or is_ordered or body.size > MAX_INLINE_BYTES:
            return []
        row = due_delivery(numbers.next_delivery(), 0, message, new, body, 0, len(message.deliveries) == 1)
        row.is_unsaved = True
        rows.append(row)
    return rows


class UnsavedMessages:
    """Tracks the chunks of messages that are sent before they are stored, and holds their outcomes until the commit.

    `settle_all` writes the outcomes of deliveries that have rows. Without `is_allowed` all messages are saved first,
    whatever their `keep` says.
    """

    def __init__(self, numbers: RowNumbers, settle_all: SettleAll) -> None:
        self.is_allowed = True
        self._numbers = numbers
        self._settle_all = settle_all
        self._chunks: list[UnsavedChunk] = []

    @contextmanager
    def open(self, messages: Sequence[NewMessage | None], now: float) -> Iterator[UnsavedChunk]:
        """Begins a group of messages that are sent before they are stored, and yields it.

        Their outcomes are held back during the block, which has to commit the group. None stands for a message that is
        saved in any case.
        """
        chunk = UnsavedChunk(messages, self._numbers, now)
        self._chunks.append(chunk)
        try:
            yield chunk
        finally:
            if chunk.saving is None or chunk.saving.done():
                self._close(chunk)
            else:
                chunk.saving.add_done_callback(lambda _: self._close(chunk))

    def _close(self, chunk: UnsavedChunk) -> None:
        self._chunks.remove(chunk)
        chunk.closed.set_result(None)

    def adopt(self, saved: Sequence[StoredDelivery]) -> None:
        """Links the deliveries that were sent before they were stored to the rows that they now have in the store."""
        for chunk in self._chunks:
            for stored in saved:
                if (row := chunk.rows.get(stored.row)) is not None:
                    row.message = stored.message
                    row.body_id = stored.body_id
                    row.is_unsaved = False

    def settle_all(self, settlements: Sequence[Settlement]) -> asyncio.Future[Sequence[SettlementResult]]:
        """Settles outcomes of which some are of unsaved messages."""
        commits = [chunk.closed for chunk in self._chunks if chunk.note_outcomes(settlements)]
        return asyncio.ensure_future(self._settle_after(commits, settlements))

    async def settle(self, settlement: Settlement) -> SettlementResult:
        """Settles the outcome of one unsaved delivery."""
        number = settlement.delivery.row
        for chunk in self._chunks:
            if number in chunk.rows:
                chunk.note_outcomes([settlement])
                await asyncio.shield(chunk.closed)
                break
        return (await self._settle_after((), [settlement]))[0]

    async def _settle_after(
        self, commits: Sequence[asyncio.Future[None]], settlements: Sequence[Settlement]
    ) -> Sequence[SettlementResult]:
        """Waits for the commits of the chunks, and then writes the outcomes of those deliveries that got rows.

        A delivery that has no row after the commit was counted, or is planned again because the commit failed.
        """
        if commits:
            await asyncio.wait(commits)
        saved = [item for item in settlements if not item.delivery.is_unsaved]
        found = await self._settle_all(saved) if saved else ()
        results = {item.delivery.row: result for item, result in zip(saved, found, strict=True)}
        return [results.get(item.delivery.row, lifecycle.RESULTS["done"]) for item in settlements]
