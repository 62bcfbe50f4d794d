"""The open store: the methods that the other packages call. Each is a few lines; the modules beside it do the work."""

from __future__ import annotations

import asyncio
import logging
import sqlite3
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from functools import partial
from operator import attrgetter
from pathlib import Path
from typing import Any, Concatenate, ParamSpec, TypeVar

from msgspec.structs import replace

from esb.admin.store import dead_letters
from esb.admin.store.backup import back_up
from esb.clock import Clock
from esb.engine.staged.store import aggregates, step_requests
from esb.engine.staged.store.aggregates import AggregationCommit
from esb.engine.staged.store.continuation import commit_progress, draft_ahead
from esb.engine.staged.store.key_owners import KEY_OWNER_PREFIX, replan_waiting
from esb.engine.staged.store.replies import Senders
from esb.engine.store.backlog import Backlog
from esb.engine.store.journal_chain import OperatorAction, log_action
from esb.engine.store.journeys import Journey, MessageRow
from esb.engine.store.maintenance import RetentionRule, StoreMaintenance
from esb.engine.store.outbox import engine_queries, ordering, positions, retarget
from esb.engine.store.outbox.accounting import AccountingCheck, Entry
from esb.engine.store.outbox.engine_queries import RowSet
from esb.engine.store.outbox.handed_over import reclaim
from esb.engine.store.outbox.lifecycle import OnSettled
from esb.engine.store.outbox.retarget import park_without_target
from esb.engine.store.outbox.rows import Draft, RowNumbers, draft_acceptance
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.reader import RECOUNT_TIMEOUT_S, Reader, Readers
from esb.engine.store.records import (
    Acceptance,
    MessageStatus,
    NewBody,
    NewDelivery,
    NewMessage,
    OpenMessage,
    Progress,
    SenderStatus,
    Settlement,
    SettlementResult,
    Stored,
    StoredDelivery,
    StoredPause,
)
from esb.engine.store.retention import DeleteExpired, Pruned
from esb.engine.store.sqlite import body_table, cursor_table
from esb.engine.store.sqlite.body_files import MAX_INLINE_BYTES, BodyFiles
from esb.engine.store.sqlite.disk_reserve import DiskReserve
from esb.engine.store.sqlite.inflight_journal import InflightJournal
from esb.engine.store.sqlite.purge import purge_database
from esb.engine.store.startup import CRASH_MEMORY_S, StartReport, forget_crashes, save_clock
from esb.engine.store.unsaved_messages import UnsavedMessages
from esb.engine.store.writer import Writer, unstorable_error
from esb.errors import Closing, EsbError, OutcomeUnknown, StoreError
from esb.features.encryption.conversion import Conversion
from esb.features.encryption.rotation import Rotation
from esb.message.causes import Cause
from esb.message.cipher import Cipher
from esb.plugin.remote_steps import requested_route

log = logging.getLogger("esb.store")
T = TypeVar("T")
P = ParamSpec("P")

ROWS_PER_CHUNK = 5000
"""Rows that one statement over a whole backlog changes. The rest follows in the next transactions."""

_is_unsaved = attrgetter("delivery.is_unsaved")


def has_large_bodies(message: NewMessage) -> bool:
    """Whether bodies may have to be written to files: of deliveries, or of messages for other routes."""
    for item in message.deliveries:
        if item.body is not None and item.body.size > MAX_INLINE_BYTES:
            return True
    return bool(message.made_messages)


def body_files(message: NewMessage) -> list[str]:
    """The files of the large bodies of a message, of its deliveries, and of the messages that it hands on."""
    bodies = [message.body, *(item.body for item in message.deliveries)]
    own = [body.file for body in bodies if body is not None and body.file is not None]
    return own + [file for made in message.made_messages for file in body_files(made)]


class StoreParts:
    """The parts of a store, as `open_store` puts them together."""

    __slots__ = (
        "backlog",
        "bodies",
        "cipher",
        "clock",
        "conversion",
        "folder",
        "inflight",
        "numbers",
        "readers",
        "rotation",
        "space",
        "writer",
    )

    def __init__(
        self, folder: Path, clock: Clock, writer: Writer, readers: Readers, backlog: Backlog, space: DiskReserve
    ) -> None:
        self.folder = folder
        self.clock = clock
        self.writer = writer
        self.readers = readers
        self.backlog = backlog
        self.space = space
        self.numbers: RowNumbers
        self.bodies: BodyFiles
        self.cipher: Cipher
        self.conversion: Conversion
        self.rotation: Rotation
        self.inflight: InflightJournal


class Store:
    """One open store, made by `open_store`. The layers above use only its public methods.

    `on_stored` is called for each acceptance that is on disk, in the order of the commits: before its sender gets the
    result, and also when the sender no longer waits. `on_delayed` gets the target of new deliveries that are not due
    yet, `on_answer` the row of a message whose request a route has answered, `on_reply` each reply for a sender,
    `on_counted` the accounting entries of each commit, `on_published` is called for new events. `clock_jump` is the
    number of seconds that the wall clock jumped while the store was closed. `clean_start` is whether the last run ended
    cleanly. The bus sets `is_draining` when it stops: then no new message is admitted. `inflight` records the work in
    progress, so that the next start can find the cause of a crash.
    """

    def __init__(self, parts: StoreParts, start: StartReport) -> None:
        self.folder = parts.folder
        self.clock = parts.clock
        self.inflight = parts.inflight
        self.bodies = parts.bodies
        self.cipher, self.conversion, self.rotation = parts.cipher, parts.conversion, parts.rotation
        self.clock_jump = start.clock_jump
        self.clean_start = start.clean
        self.poisoned = start.poisoned
        self.node, self.generation = start.node, start.generation
        self.is_draining = False
        self.erased_deliveries: set[int] = set()
        """The rows of deliveries that must not be sent, although a lane may have read them."""
        self._crashes = dict(start.crashes)
        self._opened_at = parts.clock.now()
        self._parts = parts
        self._writer = parts.writer
        self._readers = parts.readers
        self._backlog = parts.backlog
        self._numbers = parts.numbers
        self.unsaved = UnsavedMessages(parts.numbers, parts.writer.enqueue_settlements)
        self._maintenance = StoreMaintenance(
            parts.folder, parts.readers, self.write, parts.writer.run_outside_transaction
        )
        self.on_stored: Callable[[NewMessage, Stored], None] = lambda message, stored: None
        self.on_delayed: Callable[[str], None] = lambda target: None
        self.on_answer: Callable[[int], None] = lambda message: None
        self.on_reply: Callable[[str, bytes], None] = lambda uid, answer: None
        self.on_published: Callable[[], None] = lambda: None
        self.on_responses: Callable[[], None] = lambda: None
        self.on_counted: Callable[[Mapping[Entry, int]], None] = lambda entries: None
        self._writer.on_commit = self._apply_commit
        self._writer.on_stored = self._notify_stored
        self._writer.on_reopen = self._backlog.reset

    def _apply_commit(self, transaction: Transaction) -> None:
        """Updates the counts in memory and calls the listeners after a transaction is on disk."""
        for target, (rows, size) in transaction.entries.waiting.items():
            self._backlog.add(target, rows, size)
        self.on_counted(transaction.entries.sums)
        for target in transaction.delayed_targets:
            self.on_delayed(target)
        for message in transaction.answered_messages:
            self.on_answer(message)
        for uid, answer in transaction.sender_replies:
            self.on_reply(uid, answer)
        if transaction.has_new_events:
            self.on_published()
        if transaction.has_new_responses:
            self.on_responses()
        self.inflight.save_row_numbers(*transaction.last_rows)
        if transaction.erased_deliveries:
            self.erased_deliveries.update(transaction.erased_deliveries)
        if transaction.named_files:
            self.bodies.mark_referenced(transaction.named_files)
        if transaction.removed_files:
            self.bodies.remove(transaction.removed_files)

    def _notify_stored(self, item: Draft) -> None:
        if item.acceptance is not None and isinstance(item.outcome, Stored):
            self.unsaved.adopt(item.outcome.deliveries)
            self.on_stored(item.acceptance.message, item.outcome)

    def set_slots(self, on_settled: Sequence[OnSettled], prune: Sequence[DeleteExpired]) -> None:
        """Takes the functions that features add to the commit of an outcome, and to pruning."""
        self._writer.on_settled, self._maintenance.deletions = on_settled, prune

    def set_senders(self, senders: Senders) -> None:
        """Sets for which senders replies are stored from now on."""
        self._writer.senders = senders

    @property
    def refusal(self) -> StoreError | None:
        """The reason why nothing is accepted now (a damaged file, a full disk), for health; None while all is well."""
        return self._writer.refusal or self._parts.space.admission_error()

    @property
    def is_idle(self) -> bool:
        """Whether nothing is being written and nothing waits to be written."""
        return self._writer.is_idle

    @property
    def is_reading(self) -> bool:
        """Whether a query runs or waits for its connection."""
        return self._readers.queries_in_progress > 0

    def write(self, call: Callable[[Transaction], T]) -> asyncio.Future[T]:
        """Runs a function in a transaction of its own. The future gives its result once that is on disk."""
        return self._writer.enqueue_transaction(call)

    # Accepting and settling

    def admit(self, targets: Collection[str]) -> None:
        """Admits a new message for these targets, before anything is done for it.

        Raises Closing while the bus stops, Busy when a backlog is full, StoreFull or StoreError when nothing can be
        stored.
        """
        if self.is_draining:
            raise Closing("the bus is stopping or was drained: it accepts no messages until it is restarted")
        error = self.admission_error(targets)
        if error is not None:
            raise error

    async def accept(self, acceptance: Acceptance) -> Stored:
        """Commits a message with its deliveries, its idempotency keys and its accounting entries: all of it or nothing.

        Returns when it is on disk. Raises Conflict, Busy, StoreFull, OutcomeUnknown, StoreError.
        """
        if has_large_bodies(acceptance.message):
            acceptance = replace(acceptance, message=await self.write_bodies(acceptance.message))
        future: asyncio.Future[Stored] = asyncio.get_running_loop().create_future()
        files = self._enqueue_acceptance(acceptance, future)
        return await future if files is None else await self._await_with_files(files, future)

    def enqueue(self, acceptance: Acceptance, after: asyncio.Future[Stored] | None = None) -> asyncio.Future[Stored]:
        """Like `accept`, for a message whose large bodies are in files. The future is resolved when it is on disk.
        `after` is the future of an earlier message: when that is not stored, this one is refused."""
        future: asyncio.Future[Stored] = asyncio.get_running_loop().create_future()
        try:
            self._enqueue_acceptance(acceptance, future, after)
        except EsbError as error:
            future.set_exception(error)
        return future

    def enqueue_all(self, acceptances: Sequence[Acceptance]) -> list[asyncio.Future[Stored]]:
        """Like `enqueue`, for several messages in their order."""
        return list(map(self.enqueue, acceptances))

    def enqueue_in_order(self, acceptances: Sequence[Acceptance]) -> list[asyncio.Future[Stored]]:
        """Like `enqueue_all`, but the messages behind one that is not stored are refused."""
        futures: list[asyncio.Future[Stored]] = []
        for acceptance in acceptances:
            futures.append(self.enqueue(acceptance, futures[-1] if futures else None))
        return futures

    def _enqueue_acceptance(
        self, acceptance: Acceptance, future: asyncio.Future[Stored], after: asyncio.Future[Stored] | None = None
    ) -> Sequence[str] | None:
        """Queues the rows of an acceptance; returns the body files that they will name."""
        if self._writer.is_closing:
            raise StoreError("the store is closed")
        try:
            rows = draft_acceptance(acceptance, self._numbers, self.clock.now(), future)
        except (ValueError, TypeError, OverflowError) as error:
            raise unstorable_error(error) from error
        rows.after = after
        self._writer.enqueue_draft(rows)
        return rows.body_files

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

    async def write_bodies(self, message: NewMessage) -> NewMessage:
        """Writes the large bodies of a planned message to files. Bodies that are written already stay as they are."""
        if not has_large_bodies(message):
            return message
        try:
            return await self._write_bodies(message)
        except BaseException:
            if message.body.file is not None:
                self.bodies.remove([message.body.file])
            raise

    async def _write_bodies(self, message: NewMessage) -> NewMessage:
        """Writes the large bodies of a message, and of the messages that it hands on, to files. Returns the updated
        message."""
        deliveries = (
            message.deliveries if message.made != "tap" else [self._drop_if_full(item) for item in message.deliveries]
        )
        return replace(
            message,
            body=await self._write_body(message.body),
            deliveries=await self._write_delivery_bodies(deliveries),
            made_messages=[await self._write_bodies(item) for item in message.made_messages],
        )

    async def _write_delivery_bodies(self, deliveries: Sequence[NewDelivery]) -> list[NewDelivery]:
        """Returns the deliveries with their large bodies in files. A body that several share is written once."""
        bodies = {id(item.body): item.body for item in deliveries if item.body is not None}
        written = {key: await self._write_body(body) for key, body in bodies.items()}
        return [item if item.body is None else replace(item, body=written[id(item.body)]) for item in deliveries]

    def _drop_if_full(self, delivery: NewDelivery) -> NewDelivery:
        """Drops a copy beside the main flow when its target's backlog is full: a copy must not hold up the message."""
        if not self._backlog.is_full(delivery.target):
            return delivery
        return replace(delivery, state="dropped", reason=f"the backlog of target {delivery.target} is full")

    async def _write_body(self, body: NewBody) -> NewBody:
        """Writes a body over the inline limit to a file."""
        if body.data is None or len(body.data) <= MAX_INLINE_BYTES:
            return body
        return replace(await self.bodies.write(body.data), media=body.media)

    def settle(self, settlement: Settlement) -> asyncio.Future[SettlementResult]:
        """Queues the outcome of a delivery; the future is resolved when it is on disk."""
        if settlement.delivery.is_unsaved:
            return asyncio.ensure_future(self.unsaved.settle(settlement))
        return self._writer.enqueue_settlement(settlement)

    def settle_all(self, settlements: Sequence[Settlement]) -> asyncio.Future[Sequence[SettlementResult]]:
        """Queues outcomes for one commit. When the future raises, each has to be settled again by itself: one of them
        may be the cause."""
        if any(map(_is_unsaved, settlements)):
            return self.unsaved.settle_all(settlements)
        return self._writer.enqueue_settlements(settlements)

    def admission_error(self, targets: Collection[str]) -> EsbError | None:
        """The reason why a message for these targets cannot be accepted now; None when it can."""
        return self._backlog.admission_error(targets) or self.refusal

    def set_backlog_limit(self, target: str, *, rows: int | None = None, size: int | None = None) -> None:
        """Sets the backlog limit of one target; None: a quarter of the limit of the whole store."""
        self._backlog.set_limit(target, rows, size)

    def has_waiting(self, target: str) -> bool:
        """Whether any delivery waits for this target, parked ones included."""
        return self._backlog.rows.get(target, 0) > 0

    def count_waiting(self) -> dict[str, int]:
        """The rows of each target that has a backlog, from memory."""
        return {name: rows for name, rows in self._backlog.rows.items() if rows}

    async def read_backlog(self) -> Mapping[str, tuple[int, int, float | None]]:
        """Rows and bytes that wait, and the time of the oldest, for each target that has any."""
        rows = {name: (n, self._backlog.size[name]) for name, n in self._backlog.rows.items() if n}

        def since(db: sqlite3.Connection) -> dict[str, float | None]:
            return {name: engine_queries.oldest_accepted(db, name) for name in rows}

        ages = await self._readers.read(since)
        return {name: (n, size, ages[name]) for name, (n, size) in rows.items()}

    # Lanes

    async def read_due(
        self, target: str, now: float, limit: int, in_hand: RowSet = frozenset(), size: int | None = None
    ) -> tuple[list[StoredDelivery], bool]:
        """Reads rows that are due and not in `in_hand`, in due order, `limit` at most, and whether more are left. The
        bodies read are no more than `size` bytes and one row."""
        return await self._readers.read(engine_queries.read_due, target, now, limit, in_hand, size)

    async def next_due(self, target: str, after: float) -> float | None:
        """The first due time later than `after`."""
        return await self._readers.read(engine_queries.next_due, target, after)

    async def retry_now(self, target: str) -> int:
        """Makes all waiting retries of a target due now; returns how many rows that changed."""
        return await self._write_in_chunks(
            lambda transaction: dead_letters.retry_now(transaction, target, ROWS_PER_CHUNK)
        )

    async def apply_when_stuck(self, target: str, when_stuck: str) -> int:
        """Applies the target's current `when_stuck` to order keys whose first delivery is stuck; returns how many."""
        return await self.write(lambda transaction: ordering.apply_when_stuck(transaction, target, when_stuck))

    async def park_unknown_targets(self, known: Sequence[str]) -> int:
        """Parks the rows of targets that the configuration no longer has, with the reason no-target; returns how many.
        Messages that were on their way to a removed step are planned anew."""
        waiting = [name for name, rows in self._backlog.rows.items() if rows and requested_route(name) is None]
        removed = [name for name in waiting if name not in known]
        count = 0
        for target in removed:
            if target.startswith(KEY_OWNER_PREFIX):
                await self._write_in_chunks(partial(replan_waiting, target=target, limit=ROWS_PER_CHUNK))
            else:
                count += await self._write_in_chunks(_parking_chunk(target))
        return count

    async def move_deliveries(self, old: str, new: str, *, ordered: bool) -> int:
        """Moves the deliveries that wait for a removed target to another one; returns how many rows."""
        return await self._write_in_chunks(
            lambda transaction: retarget.move_deliveries(transaction, old, new, ordered, ROWS_PER_CHUNK)
        )

    async def reclaim(self, target: str, holder: str | None = None, *, agreed: bool = False) -> int:
        """Makes deliveries that the broker has for this target (in one of its queues) due again, with the same ids;
        returns how many rows. `agreed`: a person has confirmed it."""
        return await self._write_in_chunks(
            lambda transaction: reclaim(transaction, target, holder, ROWS_PER_CHUNK, agreed=agreed)
        )

    async def _write_in_chunks(self, call: Callable[[Transaction], int]) -> int:
        """Repeats a transaction until it changes fewer rows than a whole chunk; returns the sum."""
        count = 0
        while True:
            changed = await self.write(call)
            count += changed
            if changed < ROWS_PER_CHUNK:
                return count

    # Bodies

    async def write_body(self, body: bytes | Path | AsyncIterator[bytes], limit: int | None = None) -> NewBody:
        """Prepares a body for a row. A large one is on disk when this returns. Raises Invalid (413) over `limit`
        bytes."""
        return await self.bodies.write(body, limit)

    async def read_new_body(self, body: NewBody) -> bytes:
        """The bytes of a body that `write_body` returned."""
        if body.data is not None:
            return body.data
        assert body.file is not None
        return await asyncio.to_thread(self.bodies.read, body.file)

    async def read_body(self, body_id: int) -> bytes:
        """The bytes of a body by its row number. Raises StoreError when it was pruned or is damaged."""
        data, file = await self._locate_body(body_id)
        return data if data is not None else await asyncio.to_thread(self.bodies.read, file, await self._sha256(file))

    async def check_body(self, file: str) -> None:
        """Raises BodyDamaged when the file of a body has changed, and StoreError when it is gone."""
        await asyncio.to_thread(self.bodies.check, file, await self._sha256(file))

    async def _sha256(self, file: str) -> bytes | None:
        return await self._readers.read(engine_queries.body_sha256, file)

    async def stream_body(self, body_id: int) -> AsyncIterator[bytes]:
        """A body in pieces, by its row number. Raises StoreError when it was pruned or is damaged."""
        data, file = await self._locate_body(body_id)
        if data is not None:
            yield data
            return
        async for piece in self.bodies.stream(file, await self._sha256(file)):
            yield piece

    async def _locate_body(self, body_id: int) -> tuple[bytes | None, str]:
        found = await self._readers.read(body_table.locate, body_id)
        if found is None:
            raise StoreError(f"body {body_id} is deleted")
        return found[0], found[1] or ""

    # Planning

    async def save_progress(self, progress: Progress) -> list[StoredDelivery]:
        """Commits one chunk of a message's planning as a whole; returns the deliveries that are due. Raises
        StoreError."""
        ready = await self._prepare_progress(progress)
        drafted = draft_ahead(ready, self._numbers, self.clock.now())
        return await self.write(lambda transaction: commit_progress(transaction, [ready], drafted))

    async def _prepare_progress(self, progress: Progress) -> Progress:
        """Returns the progress with its large bodies written to files."""
        if any(
            len(item.body.data or b"") > MAX_INLINE_BYTES or item.made == "tap" or has_large_bodies(item)
            for item in progress.made
        ):
            progress = replace(progress, made=[await self._write_bodies(item) for item in progress.made])
        if any(item.body is not None and len(item.body.data or b"") > MAX_INLINE_BYTES for item in progress.deliveries):
            deliveries = await self._write_delivery_bodies(progress.deliveries)
            progress = replace(progress, deliveries=deliveries)
        return progress

    async def save_requests(self, turns: Sequence[step_requests.RequestTurn]) -> list[StoredDelivery]:
        """Commits the next requests of messages, or how they go on after the answers; returns the deliveries that are
        due."""
        ready = [replace(turn, progress=await self._prepare_progress(turn.progress)) for turn in turns]
        return await self.write(lambda transaction: step_requests.commit_turns(transaction, ready))

    async def save_aggregation(self, change: AggregationCommit) -> list[StoredDelivery]:
        """Commits the results of stateful steps; returns the deliveries that are due."""
        prepared = [await self._prepare_progress(progress) for progress in change.progress]
        made = [(parent, await self._write_bodies(new)) for parent, new in change.made]
        ready = replace(change, progress=prepared, made=made)
        return await self.write(lambda transaction: aggregates.commit(transaction, ready))

    async def read(
        self, query: Callable[Concatenate[sqlite3.Connection, P], T], *arguments: P.args, **named: P.kwargs
    ) -> T:
        """Runs a query of `outbox/` on the connection reserved for the engine: no admin query delays it."""
        return await self._readers.read(query, *arguments, **named)

    async def open_messages(self, limit: int, after: int = 0) -> list[OpenMessage]:
        """Messages whose planning is not finished, in order."""
        return await self._readers.read(engine_queries.open_messages, limit, after, self.bodies.file)

    async def message_state(self, uid: str) -> MessageStatus | None:
        """The state of a message; None when it is not known (any more)."""
        return await self._readers.read(engine_queries.message_state, uid)

    async def sender_status(self, uid: str) -> SenderStatus | None:
        """The status of a message for its sender; None when there is none (any more)."""
        return await self._readers.read(engine_queries.sender_status, uid)

    async def rejected_parts(self, uid: str) -> list[tuple[int | None, bytes, str]]:
        """The quarantined parts of a message, in order: line, raw document, reason."""
        return await self._readers.read(engine_queries.rejected_parts, uid, self.bodies.read)

    async def save_definition(self, name: str, kind: str, body: bytes) -> None:
        """Saves a definition under its hash."""
        query = "INSERT OR IGNORE INTO definition (hash, kind, body, at) VALUES (?, ?, ?, ?)"

        def write(transaction: Transaction) -> None:
            transaction.db.execute(query, (name, kind, body, transaction.now))

        await self.write(write)

    async def definition(self, name: str) -> bytes | None:
        """A definition by its hash."""
        return await self._readers.read(engine_queries.definition, name)

    async def checkpoint(self, source: str, name: str = "") -> bytes | None:
        """The stored position of a source."""
        return await self._readers.read(cursor_table.read, source, name)

    async def save_checkpoint(self, source: str, checkpoint: bytes) -> None:
        """Commits the position of a source without a message."""
        await self.write(lambda transaction: cursor_table.save(transaction.db, source, "", checkpoint))

    async def positions(self, source: str) -> Mapping[str, int]:
        """The offset of the last stored message of each partition of a source."""
        return await self._readers.read(positions.read_positions, source)

    async def save_positions(self, source: str, offsets: Mapping[str, int]) -> None:
        """Advances the positions of a source to messages that are stored already."""
        await self.write(lambda transaction: positions.advance(transaction, source, offsets))

    # Pauses

    async def pauses(self) -> list[StoredPause]:
        """The pauses that are in force, with their reasons."""
        return await self._readers.read(engine_queries.pauses)

    def set_pause(
        self, scope: str, name: str, *, reason: str, until: float | None = None, by: str = "", cause: Cause = ""
    ) -> asyncio.Future[None]:
        """Queues a pause that outlives a restart."""

        def write(transaction: Transaction) -> None:
            transaction.db.execute(
                "INSERT OR REPLACE INTO pause (scope, name, reason, until, by, cause) VALUES (?, ?, ?, ?, ?, ?)",
                (scope, name, reason, until, by, cause),
            )
            log_action(transaction, OperatorAction(what="pause", actor=by, why=reason), f"{scope} {name}")

        return _log_failure(self.write(write))

    def clear_pause(self, scope: str, name: str, *, by: str = "") -> asyncio.Future[None]:
        """Queues the end of a pause."""

        def write(transaction: Transaction) -> None:
            transaction.db.execute("DELETE FROM pause WHERE scope = ? AND name = ?", (scope, name))
            log_action(transaction, OperatorAction(what="resume", actor=by), f"{scope} {name}")

        return _log_failure(self.write(write))

    # Admin queries

    async def with_reader(self, question: Callable[[Reader], T], *, seconds: float = 10.0) -> T:
        """Runs a query on the admin connection, so that no lane waits for it. Raises Busy when it takes longer than
        `seconds`."""
        return await self._readers.with_reader(question, seconds=seconds)

    async def query(self, call: Callable[..., T], /, *arguments: Any, **options: Any) -> T:
        """Runs a query function on the admin connection."""
        return await self._readers.with_reader(
            lambda reader: reader.query(call, *arguments, **options), seconds=RECOUNT_TIMEOUT_S
        )

    async def check_accounting(self, since: float | None = None) -> AccountingCheck:
        """Compares the accounting with a recount of all rows, in one read transaction."""
        return await self.with_reader(lambda reader: reader.check_accounting(since), seconds=RECOUNT_TIMEOUT_S)

    async def messages(self, **wanted: Any) -> list[MessageRow]:
        """Messages, the newest first: `route`, `state`, `since`, `until`, `key`, `limit`, `after`."""
        return await self.with_reader(lambda reader: reader.messages(**wanted))

    async def journey(self, uid: str) -> Journey | None:
        """One message with everything that was made of it."""
        return await self.with_reader(lambda reader: reader.journey(uid))

    def count_crashes(self, kind: str, key: str | bytes) -> int:
        """How often the process has lately died while this source message id, body or group member was in progress."""
        if not self._crashes or self.clock.now() - self._opened_at > CRASH_MEMORY_S[kind]:
            return 0
        return self._crashes.get((kind, StartReport.crash_key(key)), 0)

    def is_before_crash(self, at: float) -> bool:
        """Whether the last run did not end cleanly, and this time is not of the present run."""
        return not self.clean_start and at <= self._opened_at

    async def forget_crashes(self, work_id: str) -> None:
        """Clears the crash count of a message in planning. After its release the count begins anew."""
        key = StartReport.crash_key(work_id)
        if self._crashes.pop(("claim", key), None) is not None:
            await self.write(lambda transaction: forget_crashes(transaction, "claim", key))

    # Maintenance

    async def run_maintenance(
        self, retains: Mapping[str, RetentionRule], space: int | None = None, id_lifetimes: Mapping[str, float] = {}
    ) -> Pruned:
        """Prunes and tidies once, and records the time. `space` is the limit of the store in bytes, `id_lifetimes` are
        the lifetimes that sources declare for their ids. Nothing is pruned while the clock is unconfirmed."""
        pruned = Pruned()
        if not self._writer.clock_unconfirmed:
            is_full = self._parts.space.is_full
            pruned = await self._maintenance.run(retains, id_lifetimes, self.clock.now(), space, is_disk_full=is_full)
        await self._remove_orphaned_bodies()
        await self.write(save_clock)
        return pruned

    async def purge(self) -> None:
        """Removes all deleted bytes from the files of the database. Nothing else is written meanwhile. Raises
        StoreError."""
        await self._writer.run_outside_transaction(partial(purge_database, folder=self.folder))

    async def check_space(self) -> None:
        """Raises EsbError while the space of the store is too small for the configured retention times."""
        if warning := self._maintenance.space_limit.warning:
            raise EsbError(warning)

    @property
    def is_clock_unconfirmed(self) -> bool:
        """Whether the clock has jumped and no operator has confirmed the new time."""
        return self._writer.clock_unconfirmed

    def set_clock_unconfirmed(self, unconfirmed: bool) -> None:
        """While the clock is unconfirmed, nothing is pruned and no idempotency key expires."""
        self._writer.clock_unconfirmed = unconfirmed

    async def _remove_orphaned_bodies(self) -> None:
        """Removes files of bodies that were written long ago and that no row names. The rows are read first, because a
        commit with an unknown outcome may have succeeded."""
        names = self.bodies.pop_orphans()
        if names:
            known = await self._readers.read(engine_queries.body_file_names)
            self.bodies.remove([name for name in names if name not in known])

    async def backup(self, place: Path) -> None:
        """Writes a consistent copy, bodies included, into a new folder while the bus runs. Raises StoreError."""
        with self.bodies.locked():
            await asyncio.to_thread(back_up, self.folder, place, self.clock.now())


def _parking_chunk(target: str) -> Callable[[Transaction], int]:
    return lambda transaction: park_without_target(transaction, target, ROWS_PER_CHUNK)


def _log_failure(future: asyncio.Future[None]) -> asyncio.Future[None]:
    """Logs the error of a write that no caller has to wait for."""

    def on_done(done: asyncio.Future[None]) -> None:
        if not done.cancelled() and done.exception() is not None:
            log.error("a pause could not be saved: %s", done.exception())

    future.add_done_callback(on_done)
    return future
