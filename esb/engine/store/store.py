"""The open store: it accepts messages, settles deliveries, runs transactions and queries, and has its other parts."""

import asyncio
import sqlite3
from collections.abc import Callable, Collection, Mapping, Sequence
from operator import attrgetter
from pathlib import Path
from typing import Any, Concatenate

from msgspec import Struct
from msgspec.structs import replace

from esb.clock import Clock
from esb.engine.store.backlog import Backlog
from esb.engine.store.body_rows import BodyRows, has_large_bodies
from esb.engine.store.events import StoreEvents
from esb.engine.store.maintenance import StoreMaintenance
from esb.engine.store.outbox import engine_queries, positions
from esb.engine.store.outbox.handed_over import KEY_PENDING
from esb.engine.store.outbox.rows import PendingWrite, prepare_acceptance
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.pause_table import SavedPauses
from esb.engine.store.reader import Readers
from esb.engine.store.records import (
    Acceptance,
    SenderStatus,
    Settlement,
    SettlementResult,
    Stored,
    StoredDelivery,
    has_unplanned,
)
from esb.engine.store.sqlite import cursor_table
from esb.engine.store.sqlite.body_files import BodyFiles
from esb.engine.store.sqlite.connection import WritingConnection
from esb.engine.store.sqlite.disk_reserve import DiskReserve
from esb.engine.store.sqlite.inflight_journal import InflightJournal
from esb.engine.store.staged.staged_messages import StagedMessages
from esb.engine.store.startup import Crashes, StartReport
from esb.engine.store.unsaved_messages import UnsavedMessages
from esb.engine.store.writer import Writer, unstorable_error
from esb.errors import Closing, EsbError, OutcomeUnknown, StoreError
from esb.message.cipher import Cipher

QUERY_TIMEOUT_S = 120.0
"""Seconds that an admin query may take: a reader that stays would keep the WAL from shrinking."""
ROWS_PER_CHUNK = 5000
"""Rows that one statement over a whole backlog changes. The rest follows in the next transactions."""

_is_unsaved = attrgetter("delivery.is_unsaved")


class SourceState:
    """Reads and saves the checkpoints and positions of sources, and reads the status of a message for its sender."""

    def __init__(self, writer: Writer, readers: Readers) -> None:
        self._writer = writer
        self._readers = readers

    async def checkpoint(self, source: str, name: str = "") -> bytes | None:
        """The stored position of a source."""
        return await self._readers.read(cursor_table.read, source, name)

    async def save_checkpoint(self, source: str, checkpoint: bytes) -> None:
        """Commits the position of a source without a message."""
        await self._writer.enqueue_transaction(
            lambda transaction: cursor_table.save(transaction.db, source, "", checkpoint)
        )

    async def positions(self, source: str) -> Mapping[str, int]:
        """The offset of the last stored message of each partition of a source."""
        return await self._readers.read(positions.read_positions, source)

    async def save_positions(self, source: str, offsets: Mapping[str, int]) -> None:
        """Advances the positions of a source to messages that are stored already."""
        await self._writer.enqueue_transaction(lambda transaction: positions.advance(transaction, source, offsets))

    async def sender_status(self, uid: str) -> SenderStatus | None:
        """The status of a message for its sender; None when there is none (any more)."""
        return await self._readers.read(engine_queries.sender_status, uid)


class StoreParts(Struct, frozen=True):
    """The parts of a store, as `open_store` puts them together."""

    folder: Path
    clock: Clock
    connection: WritingConnection
    readers: Readers
    backlog: Backlog
    space: DiskReserve
    bodies: BodyFiles
    cipher: Cipher
    inflight: InflightJournal


class Store:
    """An open store, made by `open_store`: it commits messages and the outcomes of deliveries, and runs transactions
    and queries.
    """

    def __init__(self, parts: StoreParts, start: StartReport) -> None:
        self.folder = parts.folder
        self.clock = parts.clock
        self.inflight = parts.inflight
        """Records the work in progress, so that the next start can find the cause of a crash."""
        self.bodies = parts.bodies
        """The files of large bodies."""
        self.cipher = parts.cipher
        self.keys = start.keys
        """The ids of the keys that its values may have."""
        self.start = start
        """The findings of the start."""
        self.node = start.node
        """The id of this store."""
        self.is_draining = False
        """Set by the bus when it stops: no new message is admitted then."""
        self.commit_count = 0
        """The transactions of this process that are on disk."""
        self._divided: set[tuple[int, int]] = set()
        """The row and the number of rows of each waiting delivery whose part was divided."""
        self.erased_deliveries: set[int] = set()
        """The rows of deliveries that must not be sent, although a lane may have read them."""
        self._parts = parts
        self.writer = Writer(
            parts.connection,
            parts.clock,
            parts.space,
            start.node,
            on_commit=self._apply_commit,
            on_stored=self._notify_stored,
            on_reopen=parts.backlog.reset,
        )
        self.kept = self.writer.kept
        """The planning work that stored messages need again."""
        self.readers = parts.readers
        self.numbers = parts.connection.numbers
        self.unsaved = UnsavedMessages(self.numbers, self.writer.enqueue_settlements)
        """Messages that are sent before they are stored."""
        self.backlog = parts.backlog
        """The counts and limits of waiting deliveries."""
        self.body_rows = BodyRows(parts.bodies, parts.readers, parts.backlog)
        """The bodies of new and of stored rows, small or large."""
        self.staged = StagedMessages(
            self.writer, parts.readers, parts.bodies, self.body_rows, self.numbers, parts.clock
        )
        """Messages whose planning goes on after their commit."""
        self.sources = SourceState(self.writer, parts.readers)
        """The checkpoints and positions of sources."""
        self.pauses = SavedPauses(self.writer)
        """Pauses that outlive a restart."""
        self.crashes = Crashes(start, parts.clock, self.write)
        """The items that were in progress when the process died."""
        self.maintenance = StoreMaintenance(
            parts.folder, parts.clock, self.writer, parts.readers, parts.bodies, parts.space
        )
        """Pruning, and the size of the files."""

    def _apply_commit(self, transaction: Transaction) -> None:
        """Updates the counts in memory and calls the events after a transaction is on disk."""
        events = self.writer.events
        self.commit_count += 1
        for target, (rows, size) in transaction.entries.waiting.items():
            self.backlog.add(target, rows, size)
        events.on_counted(transaction.entries.sums)
        for target, row, count in transaction.divided:
            self._divided.add((row, count))
            events.on_divided(target, row)
        for target in transaction.delayed_targets:
            events.on_delayed(target)
        for message in transaction.answered_messages:
            events.on_answer(message)
        for uid, answer in transaction.sender_replies:
            events.on_reply(uid, answer)
        if transaction.has_new_events:
            events.on_published()
        if transaction.has_new_responses:
            events.on_responses()
        if transaction.begun_stages:
            events.on_turns(transaction.begun_stages)
        self.inflight.save_row_numbers(*transaction.last_rows)
        if transaction.erased_deliveries:
            self.erased_deliveries.update(transaction.erased_deliveries)
        if transaction.named_files:
            self.bodies.mark_referenced(transaction.named_files)
        if transaction.removed_files:
            self.bodies.remove(transaction.removed_files)
        if transaction.may_end_any_turn:  # an erasure: the cache may have its messages
            self.kept.clear()
        for call in transaction.after_commit:
            call()

    def is_divided(self, delivery: StoredDelivery) -> bool:
        """Whether this is a part of many rows that was divided after it was read. Its pieces must be sent instead,
        because some may have changed.
        """
        return (delivery.row, len(delivery.numbers)) in self._divided

    def _notify_stored(self, pending_write: PendingWrite) -> None:
        stored = pending_write.outcome
        if pending_write.acceptance is None or not isinstance(stored, Stored):
            return
        events = self.writer.events
        message = pending_write.acceptance.message
        self.unsaved.adopt(stored.deliveries)
        events.on_stored(message, stored)
        if message.stage == KEY_PENDING:
            events.on_key_request()
        elif (message.stage or message.made_messages) and has_unplanned((message,)) and not stored.duplicate:
            events.on_staged(message)

    @property
    def events(self) -> StoreEvents:
        """The functions of the bus that runs this store."""
        return self.writer.events

    @events.setter
    def events(self, events: StoreEvents) -> None:
        self.writer.events = events

    @property
    def refusal(self) -> StoreError | None:
        """The reason why nothing is accepted now (a damaged file, a full disk), for health; None while all is well."""
        return self.writer.refusal or self._parts.space.admission_error()

    @property
    def is_idle(self) -> bool:
        """Whether nothing is being written and nothing waits to be written."""
        return self.writer.is_idle

    @property
    def is_reading(self) -> bool:
        """Whether a query runs or waits for its connection."""
        return self.readers.queries_in_progress > 0

    def write[T](self, call: Callable[[Transaction], T]) -> asyncio.Future[T]:
        """Runs a function in a transaction of its own. The future gives its result once that is on disk."""
        return self.writer.enqueue_transaction(call)

    async def write_in_chunks(self, call: Callable[[Transaction, int], int]) -> int:
        """Repeats a transaction until it changes fewer rows than the limit that it gets; returns the sum."""
        count = 0
        while True:
            changed = await self.write(lambda transaction: call(transaction, ROWS_PER_CHUNK))
            count += changed
            if changed < ROWS_PER_CHUNK:
                return count

    async def read[**P, T](
        self, query: Callable[Concatenate[sqlite3.Connection, P], T], *arguments: P.args, **named: P.kwargs
    ) -> T:
        """Runs a query of `outbox/` on the connection reserved for the engine: no admin query delays it."""
        return await self.readers.read(query, *arguments, **named)

    async def query[T](self, call: Callable[..., T], /, *arguments: Any, **options: Any) -> T:
        """Runs a query on the admin connection, so that no lane waits for it. Raises Busy when it takes too long."""
        return await self.readers.query(lambda db: call(db, *arguments, **options), seconds=QUERY_TIMEOUT_S)

    def admit(self, targets: Collection[str], optional: Collection[str] = ()) -> None:
        """Checks that a new message for these targets can be stored, before anything is done for it. This is the
        backpressure on sources.

        Raises Closing while the bus stops, Busy when a backlog is full, StoreFull or StoreError when nothing can be
        stored.
        """
        if self.is_draining:
            raise Closing("the bus is stopping or was drained: it accepts no messages until it is restarted")
        error = self.admission_error(targets, optional)
        if error is not None:
            raise error

    async def accept(self, acceptance: Acceptance) -> Stored:
        """Commits a message with its deliveries, its idempotency keys and its accounting entries: all of it or nothing.

        Returns when it is on disk. Raises Conflict, Busy, StoreFull, OutcomeUnknown, StoreError.
        """
        if has_large_bodies(acceptance.message):
            acceptance = replace(acceptance, message=await self.body_rows.write_large(acceptance.message))
        future: asyncio.Future[Stored] = asyncio.get_running_loop().create_future()
        files = self._enqueue_acceptance(acceptance, future)
        return await future if files is None else await self._await_with_files(files, future)

    def enqueue(self, acceptance: Acceptance, after: asyncio.Future[Stored] | None = None) -> asyncio.Future[Stored]:
        """Queues a message for its commit without waiting, and returns a future that is resolved when it is on disk.

        Unlike for `accept`, its large bodies must be in files already. `after` is the future of an earlier message:
        when that is not stored, this one is refused.
        """
        future: asyncio.Future[Stored] = asyncio.get_running_loop().create_future()
        try:
            self._enqueue_acceptance(acceptance, future, after)
        except EsbError as error:
            future.set_exception(error)
        return future

    def enqueue_all(self, acceptances: Sequence[Acceptance]) -> list[asyncio.Future[Stored]]:
        """Queues several messages for their commit, in their order, and returns a future for each."""
        return list(map(self.enqueue, acceptances))

    def enqueue_in_order(self, acceptances: Sequence[Acceptance]) -> list[asyncio.Future[Stored]]:
        """Queues several messages for their commit, so that those after a message that is not stored are refused."""
        futures: list[asyncio.Future[Stored]] = []
        for acceptance in acceptances:
            futures.append(self.enqueue(acceptance, futures[-1] if futures else None))
        return futures

    def _enqueue_acceptance(
        self, acceptance: Acceptance, future: asyncio.Future[Stored], after: asyncio.Future[Stored] | None = None
    ) -> Sequence[str] | None:
        """Queues the rows of an acceptance; returns the body files that they will name."""
        if self.writer.is_closing:
            raise StoreError("the store is closed")
        try:
            pending_write = prepare_acceptance(acceptance, self.numbers, self.clock.now(), future)
        except (ValueError, TypeError, OverflowError) as error:
            raise unstorable_error(error) from error
        pending_write.after = after
        self.writer.enqueue_write(pending_write)
        return pending_write.body_files

    async def _await_with_files(self, files: Sequence[str], future: asyncio.Future[Stored]) -> Stored:
        """Waits for the commit, and removes the files of large bodies that no row names after all."""
        try:
            stored = await future
        except OutcomeUnknown:
            raise
        except EsbError:
            self.bodies.remove(files)
            raise
        if stored.duplicate and not stored.is_own_message:
            self.bodies.remove(files)
        return stored

    def settle(self, settlement: Settlement) -> asyncio.Future[SettlementResult]:
        """Queues the outcome of a delivery; the future is resolved when it is on disk."""
        if settlement.delivery.is_unsaved:
            return asyncio.ensure_future(self.unsaved.settle(settlement))
        return self.writer.enqueue_settlement(settlement)

    def settle_all(self, settlements: Sequence[Settlement]) -> asyncio.Future[Sequence[SettlementResult]]:
        """Queues outcomes for one commit. When the future raises, each has to be settled again by itself: one of them
        may be the cause."""
        if any(map(_is_unsaved, settlements)):
            return self.unsaved.settle_all(settlements)
        return self.writer.enqueue_settlements(settlements)

    def admission_error(self, targets: Collection[str], optional: Collection[str] = ()) -> EsbError | None:
        """The reason why a message for these targets cannot be accepted now; None when it can."""
        return self.backlog.admission_error(targets, optional) or self.refusal
