"""One transaction: the writing connection, the time, and its accounting entries."""

import sqlite3
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Collection, Generator, Iterable, Mapping, Sequence
from contextlib import closing
from operator import itemgetter
from typing import Any

import msgspec

from esb.engine.store.encryption.sealing import key_forms
from esb.engine.store.kept_work import Kept
from esb.engine.store.outbox import repairs
from esb.engine.store.outbox.accounting import HOUR_S, KIND_ENTRIES, WAITING_STATES, AccountingEntries, hour_of
from esb.engine.store.outbox.facts import is_slip
from esb.engine.store.outbox.parked_responses import with_parked_response
from esb.engine.store.outbox.rows import (
    DELIVERY_CELLS,
    MAYBE_SENT_NOTE,
    MESSAGE_CELLS,
    RELEASED_NOTE,
    PendingWrite,
    ReplyNotice,
    Row,
    RowNumbers,
    marking_damage,
    read_params,
    unpack_texts,
)
from esb.engine.store.parts import registry
from esb.engine.store.records import QUESTION_NOTES, JoinedRows, Original, StoredDelivery, Turn
from esb.engine.store.sqlite import body_table, uid_index
from esb.engine.store.sqlite.bulk_insert import BulkInsert
from esb.engine.store.sqlite.selects import Columns
from esb.engine.store.staged import inherited
from esb.message.delivery_marks import UNREADABLE_KEY
from esb.message.topic_names import TOPIC_PREFIX

_MESSAGE = BulkInsert(f"message ({MESSAGE_CELLS})")
_DELIVERY = BulkInsert(f"delivery ({DELIVERY_CELLS})")
_ID, _UID, _MADE, _ROUTE, _STATE = MESSAGE_CELLS.positions("id", "uid", "made", "route", "state")
_ACCEPTED_AT, _TRACE = MESSAGE_CELLS.positions("accepted_at", "trace")
_DELIVERY_ID, _OF_MESSAGE, _TARGET = DELIVERY_CELLS.positions("id", "message", "target")
_DELIVERY_STATE, _SIZE, _SINCE = DELIVERY_CELLS.positions("state", "size", "since")
_DUE, _LINE = DELIVERY_CELLS.positions("due", "line")
_FILE_NAME = BulkInsert("file_name (message, name)")
_EVENT = "INSERT INTO event (topic, message, at) VALUES (?, ?, ?)"
INSERT_KEYED = BulkInsert("keyed (value, name, message)", "ON CONFLICT DO NOTHING")
_STORED = Columns(f"""d.id, d.message, m.uid, m.route, d.target, d.nr, d.round, m.made, m.accepted_at, d.due,
d.order_key, d.attempts, d.crashes, d.maybe_sent, d.expires, {inherited.HEADERS} AS headers, d.params,
coalesce(d.edited, d.body) AS body_id, b.media, d.size, {body_table.content()},
m.open = 1 AND m.worst = 0 AND m.stage = '' AS is_only, d.since, d.batch, d.note""")
_READ = f"""SELECT {_STORED}
FROM json_each(?) wanted CROSS JOIN delivery d ON d.id = wanted.value CROSS JOIN message m ON m.id = d.message
LEFT JOIN body b ON b.id = coalesce(d.edited, d.body)"""
"""CROSS JOIN keeps the order of the wanted rows."""
_UUID_VERSION = slice(14, 15)
"""The digit of a uid that is 8 if the uid is made of a hash."""


class Transaction:
    """The state that the functions of one transaction share.

    They write through `db`, and note in the other fields which work must follow at the end of the transaction, or after
    its commit.
    """

    __slots__ = (
        "absent_uids",
        "advanced",
        "after_commit",
        "answered_messages",
        "begun_stages",
        "clock_unconfirmed",
        "corrected",
        "crossed_targets",
        "db",
        "delayed_targets",
        "divided",
        "entries",
        "erased_deliveries",
        "has_followers",
        "has_new_events",
        "has_new_responses",
        "has_passed_turn",
        "kept",
        "last_rows",
        "may_end_any_turn",
        "named_files",
        "new_turns",
        "node",
        "now",
        "numbers",
        "originals",
        "removed_files",
        "repaired",
        "reply_notices",
        "save_plans",
        "save_values",
        "sender_replies",
    )

    def __init__(
        self,
        db: sqlite3.Connection,
        numbers: RowNumbers,
        now: float,
        node: str = "",
        *,
        clock_unconfirmed: bool = False,
    ) -> None:
        self.db = db
        self.numbers = numbers
        self.now = now
        self.node = node
        self.clock_unconfirmed = clock_unconfirmed
        """The clock jumped and no operator has confirmed the time."""
        self.entries = AccountingEntries()
        self.absent_uids: Collection[str] = ()
        """Hashed uids that were looked up in vain since the last insert."""
        self.named_files: list[str] = []
        """Body files that rows refer to now."""
        self.removed_files: list[str] = []
        """Body files to delete after the commit."""
        self.erased_deliveries: Collection[int] = ()
        """Deliveries that an erasure has ended, and that a lane may have in memory."""
        self.last_rows = (0, 0)
        """The highest message row and delivery row that were written."""
        self.delayed_targets: set[str] = set()
        """The targets of new deliveries that are not due yet."""
        self.divided: list[tuple[str, int, int]] = []
        """The waiting deliveries of parts that were divided: the target, the row and the number of rows of each."""
        self.crossed_targets: set[str] = set()
        """The targets at which a part may wait for single records that make no progress."""
        self.reply_notices: list[ReplyNotice] = []
        """Answers of messages, or the end of their planning."""
        self.answered_messages: list[int] = []
        """Messages whose request has an answer now."""
        self.sender_replies: list[tuple[str, bytes]] = []
        """Replies for senders, by message uid."""
        self.has_followers = False
        """Whether a delivery waits for an earlier one of its order key, or has waited until now."""
        self.has_new_events = False
        """Whether events were published."""
        self.has_new_responses = False
        """Whether responses of targets wait to be planned."""
        self.new_turns: list[tuple[int, Turn]] = []
        """Messages that join a line of their route, each by its row."""
        self.originals: list[tuple[int, Original]] = []
        """The rows of corrected messages, each with the original that it replaces."""
        self.corrected: dict[str, int] = {}
        """The rows of bad parts, by the uid of the part that corrects each."""
        self.advanced: list[int] = []
        """Messages that have come further, so that a turn may be over."""
        self.may_end_any_turn = False
        """Whether other messages than these may have ended."""
        self.begun_stages: set[str] = set()
        """The stages of messages whose turn has come."""
        self.has_passed_turn = False
        """Whether a message has waited for a turn that has ended now."""
        self.kept: dict[int, Kept | None] = {}
        """The changes that the commit makes to the cache of planning work."""
        self.save_plans: SavePlans | None = None
        self.save_values: Callable[[sqlite3.Connection, Sequence[int]], Collection[int]] | None = None
        """`IndexPruning.save_values`, in a transaction that prunes."""
        self.after_commit: list[Callable[[], None]] = []
        """Functions for the event loop, when the transaction is on disk."""
        self.repaired: list[int] = []
        """New deliveries of old messages, for `NewerValues.hold_outdated`."""

    def is_expired(self, expires: float) -> bool:
        """Whether a time has passed. Nothing expires while the clock is unconfirmed."""
        return expires <= self.now and not self.clock_unconfirmed

    def insert(self, pending_writes: Sequence[PendingWrite], created: Mapping[int, float] = {}) -> None:
        """Inserts all rows of these pending writes in bulk, and adds them to the accounting.

        `created` has the times of acceptance, by row, of messages that are on disk already and get deliveries.
        """
        bodies: list[Row] = []
        messages: list[Row] = []
        deliveries: list[Row] = []
        file_names: list[Row] = []
        business_keys: list[Row] = []
        parts: dict[int, JoinedRows] = {}
        for pending_write in pending_writes:
            bodies += pending_write.bodies
            messages += pending_write.messages
            deliveries += pending_write.deliveries
            self.originals += pending_write.originals
            if pending_write.kept:
                self.kept.update(pending_write.kept)
            if (
                pending_write.file_names
                or pending_write.business_keys
                or pending_write.body_files
                or pending_write.reply_notices
                or pending_write.turns
                or pending_write.parts
            ):
                parts.update(pending_write.parts or {})
                self.new_turns += pending_write.turns or ()
                file_names += pending_write.file_names
                business_keys += pending_write.business_keys or ()
                self.named_files += pending_write.body_files or ()
                self.reply_notices += pending_write.reply_notices or ()
        hours = {row: hour_of(accepted_at) for row, accepted_at in created.items()}
        self._count_messages(messages, hours)
        self._count_deliveries(deliveries, hours)
        self._insert(bodies, messages, deliveries)
        _FILE_NAME.insert(self.db, file_names)
        INSERT_KEYED.insert(self.db, business_keys)
        if parts:
            self._register_parts(parts, messages, deliveries)

    def _register_parts(self, parts: Mapping[int, JoinedRows], messages: list[Row], deliveries: list[Row]) -> None:
        """Lists new parts of many rows, and counts their rows beyond the first. The numbers that are reserved for these
        rows must not be given out again after a restart.
        """
        registry.insert(self.db, [(row, it.count, row + it.span, it.last_uid) for row, it in parts.items()])
        stored = {row[_ID]: row for row in messages if row[_ID] in parts}
        for number, row in stored.items():
            further = parts[number].count - 1
            self.entries.add_message(row[_ROUTE], row[_ACCEPTED_AT], KIND_ENTRIES["part"], further)
            if row[_STATE] != "open":  # a whole list delivers its rows
                self.entries.add_message(row[_ROUTE], row[_ACCEPTED_AT], row[_STATE], further)
        for row in deliveries:
            if part := parts.get(row[_OF_MESSAGE]):
                accepted_at = stored[row[_OF_MESSAGE]][_ACCEPTED_AT]
                self.entries.add_delivery(row[_TARGET], accepted_at, "planned", part.count - 1)
                self.entries.add_waiting(row[_TARGET], rows=part.count - 1, size=0)
                if row[_LINE] is not None and row[_DUE] is None:
                    self.crossed_targets.add(row[_TARGET])
        self.save_row_numbers()

    def save_row_numbers(self) -> None:
        """Saves how far row numbers are given out, so that none is used twice although it has no row."""
        unused = (self.numbers.next_body(), self.numbers.next_message(), self.numbers.next_delivery())
        self.db.execute("UPDATE node SET body = ?, message = ?, delivery = ?", unused)

    def add_repaired(self, pending_write: PendingWrite) -> None:
        """Registers the waiting deliveries of these new rows, to be checked for newer values before the commit."""
        self.repaired += [
            row[_DELIVERY_ID] for row in pending_write.deliveries if row[_DELIVERY_STATE] in WAITING_STATES
        ]

    def _count_messages(self, messages: Sequence[Row], hours: dict[int, int]) -> None:
        """Adds messages to the accounting, and their hours to `hours`."""
        hours.update({row[_ID]: hour_of(row[_ACCEPTED_AT]) for row in messages})
        kinds = Counter([(row[_MADE], row[_ROUTE], hours[row[_ID]], row[_STATE]) for row in messages])
        for (made, route, hour, state), count in kinds.items():
            self.entries.add_message(route, hour * HOUR_S, KIND_ENTRIES[made], count)
            if state != "open":
                self.entries.add_message(route, hour * HOUR_S, state, count)
        for row in messages:
            if row[_MADE] == "event":
                self._publish(row[_ID], row[_ROUTE])
        if repairs.has_repairs(map(itemgetter(_TRACE), messages)):
            for row in messages:
                repairs.count_repairs(self.entries, row[_ROUTE], row[_ACCEPTED_AT], row[_TRACE])

    def _count_deliveries(self, deliveries: Sequence[Row], hours: Mapping[int, int]) -> None:
        """Adds deliveries to the accounting and the backlog. `hours` are the hours of their messages."""
        sizes: defaultdict[tuple[str, str, int], list[int]] = defaultdict(list)
        for row in deliveries:
            sizes[row[_TARGET], row[_DELIVERY_STATE], hours[row[_OF_MESSAGE]]].append(row[_SIZE])
            if row[_LINE] is not None and row[_DUE] is None:
                self.has_followers = True
            if row[_SINCE] is not None and row[_DELIVERY_STATE] in WAITING_STATES:
                self.delayed_targets.add(row[_TARGET])
        for (target, state, hour), group in sizes.items():
            self.entries.add_delivery(target, hour * HOUR_S, "planned", len(group))
            if state in WAITING_STATES:
                self.entries.add_waiting(target, len(group), sum(group))
            else:
                self.entries.add_delivery(target, hour * HOUR_S, state, len(group))

    def _publish(self, message: int, route: str) -> None:
        """Numbers the event: subscribers get events in the order of the commits."""
        self.db.execute(_EVENT, (route.removeprefix(TOPIC_PREFIX), message, self.now))
        self.has_new_events = True

    def _insert(self, bodies: list[Row], messages: list[Row], deliveries: list[Row]) -> None:
        """Writes the rows, and advances `last_rows`."""
        body_table.insert(self.db, bodies)
        last_message, last_delivery = self.last_rows
        if messages:
            hashed = [row[_UID] for row in messages if row[_MADE] != "part" and row[_UID][_UUID_VERSION] == "8"]
            if hashed:
                self._check_new(hashed)
            _MESSAGE.insert(self.db, messages)
            last_message = max(last_message, messages[-1][_ID])
        if deliveries:
            _DELIVERY.insert(self.db, deliveries)
            last_delivery = max(last_delivery, deliveries[-1][_DELIVERY_ID])
        self.last_rows = (last_message, last_delivery)

    def _check_new(self, hashed: Sequence[str]) -> None:
        """Raises IntegrityError, as a unique index does, unless these hashed uids are new and differ."""
        doubtful = [uid for uid in hashed if uid not in self.absent_uids]
        if len(set(hashed)) < len(hashed) or uid_index.has_any(self.db, doubtful):
            raise sqlite3.IntegrityError("UNIQUE constraint failed: message.uid")
        self.absent_uids = ()

    def read_deliveries(self, numbers: Iterable[int]) -> list[StoredDelivery]:
        """Reads delivery rows with their bytes, in the given order."""
        return read_deliveries(self.db, numbers)


SavePlans = Callable[[Transaction, Sequence[int]], int]
"""Saves the kept plans of messages whose turn has come, and returns how many had one."""
RunTransaction = Callable[[Callable[[Transaction], Any]], Awaitable[Any]]
"""Runs a function in a transaction of its own, and gives its result."""


def delete_keyed(db: sqlite3.Connection, rows: Iterable[tuple[str, str, int]]) -> None:
    """Deletes business keys from the index: value, name and message."""
    forms = [(form, name, message) for value, name, message in rows for form in key_forms(db, value)]
    db.executemany("DELETE FROM keyed WHERE value = ? AND name = ? AND message = ?", forms)


def read_deliveries(db: sqlite3.Connection, numbers: Iterable[int]) -> list[StoredDelivery]:
    """Reads delivery rows with their bytes, in the given order.

    Rows that are gone are left out.
    """
    return list(iter_deliveries(db, numbers))


def iter_deliveries(db: sqlite3.Connection, numbers: Iterable[int]) -> Generator[StoredDelivery]:
    """Yields the deliveries row by row. Close it when it is not read to its end: it holds a read transaction."""
    with closing(db.execute(_READ, (msgspec.json.encode(list(numbers)),))) as cursor:
        for delivery in map(_delivery, marking_damage(cursor, _STORED)):
            if delivery.is_released:
                delivery.values = with_parked_response(db, delivery.row, delivery.values)
            yield delivery


def _delivery(cells: Row) -> StoredDelivery:
    """Builds a delivery from the cells of `_STORED`."""
    row = _STORED.read(cells)
    params = read_params(row.params)
    headers = unpack_texts(row.headers)
    return StoredDelivery(
        row=row.id,
        message=row.message,
        uid=row.uid,
        route=row.route,
        target=row.target,
        nr=row.nr,
        round=row.round,
        made=row.made,
        accepted_at=row.accepted_at,
        due=row.due or 0.0,
        order_key=None if is_slip(row.order_key) else row.order_key,
        is_slip_stop=is_slip(row.order_key),
        attempts=row.attempts,
        crashes=row.crashes,
        maybe_sent=bool(row.maybe_sent),
        expires=row.expires,
        headers=headers if params.headers is None or UNREADABLE_KEY in headers else params.headers,
        values=params.values,
        media=params.media or row.media or "",
        size=row.size,
        head=params.head,
        content=row.data,
        body_id=row.body_id or 0,
        body_file=row.file,
        is_only=bool(row.is_only),
        since=row.since or 0.0,
        batch=row.batch,
        is_released=row.note == RELEASED_NOTE,
        maybe_received=row.note == MAYBE_SENT_NOTE,
        question=row.note if row.note in QUESTION_NOTES else "",
    )
