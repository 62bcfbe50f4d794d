"""Parts that are sent before they are saved. Their whole message is on disk, and a split continues behind its last
commit: so a part that all its targets have needs no rows. Outcomes wait here until their chunk is committed."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from msgspec.structs import replace

from esb.store.outbox import lifecycle
from esb.store.outbox.rows import RowNumbers, due_delivery
from esb.store.records import NewMessage, Progress, Settlement, SettlementResult, StoredDelivery
from esb.store.sqlite.body_files import MAX_INLINE_BYTES

SettleAll = Callable[[Sequence[Settlement]], "asyncio.Future[Sequence[SettlementResult]]"]


class UnsavedChunk:
    """The deliveries (`rows`) of those parts of a chunk that can be sent first. `is_decided` is set when all are
    delivered, or one has another outcome. `closed` is done when the commit of the chunk has succeeded or failed."""

    def __init__(self, progress: Progress, numbers: RowNumbers, now: float) -> None:
        self._progress = progress
        self._own_rows = [_deliveries(part, numbers, now) for part in progress.made]
        self.rows = {row.row: row for rows in self._own_rows for row in rows}
        self._undelivered = set(self.rows)
        self.is_decided = asyncio.Event()
        self.closed: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def note_outcomes(self, settlements: Sequence[Settlement]) -> bool:
        """Notes the outcomes of its own deliveries. Returns whether there were any."""
        own = [item for item in settlements if item.delivery.row in self.rows]
        delivered = [item.delivery.row for item in own if lifecycle.is_plain(item)]
        self._undelivered.difference_update(delivered)
        if len(delivered) < len(own) or not self._undelivered:
            self.is_decided.set()
        return bool(own)

    def progress(self) -> Progress:
        """The chunk as it is committed now: delivered parts are counted, and the others are saved."""
        made, delivered = [], []
        for part, rows in zip(self._progress.made, self._own_rows, strict=True):
            if not rows:
                made.append(part)
            elif self._undelivered and any(row.row in self._undelivered for row in rows):
                numbered = [replace(new, row=row.row) for new, row in zip(part.deliveries, rows, strict=True)]
                made.append(replace(part, deliveries=numbered))
            else:
                delivered.append(part)
        return replace(self._progress, made=made, delivered=delivered)

    def adopt(self, saved: Sequence[StoredDelivery]) -> None:
        """Tells the deliveries that the lanes have of their rows in the store."""
        for stored in saved:
            if (row := self.rows.get(stored.row)) is not None:
                row.message, row.body_id, row.is_unsaved = stored.message, stored.body_id, False


def _deliveries(part: NewMessage, numbers: RowNumbers, now: float) -> list[StoredDelivery]:
    """The deliveries of a part. It gets none here when something has to find it, to follow it or to wait for it."""
    if part.state != "open" or part.stage or part.keys or part.part_key or part.made_messages or part.answer:
        return []
    rows = []
    for new in part.deliveries:
        body = new.body or part.body
        if new.state != "due" or new.due > now or new.order_key is not None or body.size > MAX_INLINE_BYTES:
            return []
        row = due_delivery(numbers.next_delivery(), 0, part, new, body, 0, len(part.deliveries) == 1)
        row.is_unsaved = True
        rows.append(row)
    return rows


class UnsavedParts:
    """The chunks that are being sent. `settle_all` writes the outcomes of deliveries that have rows.
    Without `is_allowed` all parts are saved first, whatever their split says."""

    def __init__(self, numbers: RowNumbers, settle_all: SettleAll) -> None:
        self.is_allowed = True
        self._numbers = numbers
        self._settle_all = settle_all
        self._chunks: list[UnsavedChunk] = []

    @contextmanager
    def open(self, progress: Progress, now: float) -> Iterator[UnsavedChunk]:
        """Holds back the outcomes of the chunk during the block, which has to commit it."""
        chunk = UnsavedChunk(progress, self._numbers, now)
        self._chunks.append(chunk)
        try:
            yield chunk
        finally:
            self._chunks.remove(chunk)
            chunk.closed.set_result(None)

    def settle_all(self, settlements: Sequence[Settlement]) -> asyncio.Future[Sequence[SettlementResult]]:
        """Settles outcomes of which some are of unsaved parts."""
        commits = [chunk.closed for chunk in self._chunks if chunk.note_outcomes(settlements)]
        return asyncio.ensure_future(self._settle_after(commits, settlements))

    async def settle(self, settlement: Settlement) -> SettlementResult:
        return (await self.settle_all([settlement]))[0]

    async def _settle_after(
        self, commits: Sequence[asyncio.Future[None]], settlements: Sequence[Settlement]
    ) -> Sequence[SettlementResult]:
        """A delivery that has no row after the commit was counted, or is planned again because the commit failed."""
        if commits:
            await asyncio.wait(commits)
        saved = [item for item in settlements if not item.delivery.is_unsaved]
        found = await self._settle_all(saved) if saved else ()
        results = {item.delivery.row: result for item, result in zip(saved, found, strict=True)}
        return [results.get(item.delivery.row, lifecycle.RESULTS["done"]) for item in settlements]
