"""One transaction: the writing connection, the time, and its accounting entries."""

from __future__ import annotations

import sqlite3
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Collection, Generator, Iterable, Mapping, Sequence
from contextlib import closing
from operator import itemgetter
from typing import Any

import msgspec

from esb.engine.store.encryption.sealing import key_forms
from esb.engine.store.outbox import repairs
from esb.engine.store.outbox.accounting import HOUR_S, ORIGIN_ENTRIES, WAITING_STATES, AccountingEntries, hour_of
from esb.engine.store.outbox.rows import (
    MAYBE_SENT_NOTE,
    RELEASED_NOTE,
    Draft,
    ReplyNotice,
    Row,
    RowNumbers,
    read_params,
    unpack_texts,
)
from esb.engine.store.records import StoredDelivery, is_slip
from esb.engine.store.sqlite import body_table
from esb.engine.store.sqlite.bulk_insert import BulkInsert
from esb.message.topic_names import TOPIC_PREFIX

_MESSAGE = BulkInsert("""message (id, uid, made, parent, part, last, root, caller, route, table_hash,
accepted_at, stage, state, reason, open, worst, body, headers, source, keys, trace, expires, fingerprint, closed_at,
cause)""")
_DELIVERY = BulkInsert("""delivery (id, message, target, nr, state, due, order_key, seq, line, body, size,
params, expires, error, fingerprint, ended_at, since, maybe_sent)""")
_FILE_NAME = BulkInsert("file_name (message, name)")
_EVENT = "INSERT INTO event (topic, message, at) VALUES (?, ?, ?)"
_KEYED = BulkInsert("keyed (value, name, message)", "ON CONFLICT DO NOTHING")
_READ = f"""SELECT d.id, d.message, m.uid, m.route, d.target, d.nr, d.round, m.made, m.accepted_at, d.due, d.order_key,
d.attempts, d.crashes, d.maybe_sent, d.expires, m.headers, d.params, coalesce(d.edited, d.body), b.media, d.size,
{body_table.content()}, m.open = 1 AND m.worst = 0 AND m.stage = '' AND d.line IS NULL, d.since, d.batch, d.note
FROM json_each(?) wanted CROSS JOIN delivery d ON d.id = wanted.value CROSS JOIN message m ON m.id = d.message
LEFT JOIN body b ON b.id = coalesce(d.edited, d.body)"""
"""CROSS JOIN keeps the order of the wanted rows."""


class Transaction:
    """The state that the functions of one transaction share."""

    __slots__ = (
        "answered_messages",
        "clock_unconfirmed",
        "db",
        "delayed_targets",
        "entries",
        "erased_deliveries",
        "has_new_events",
        "has_new_responses",
        "last_rows",
        "named_files",
        "node",
        "now",
        "numbers",
        "removed_files",
        "reply_notices",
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
        self.reply_notices: list[ReplyNotice] = []
        """Answers of messages, or the end of their planning."""
        self.answered_messages: list[int] = []
        """Messages whose request has an answer now."""
        self.sender_replies: list[tuple[str, bytes]] = []
        """Replies for senders, by message uid."""
        self.has_new_events = False
        """Whether events were published."""
        self.has_new_responses = False
        """Whether responses of targets wait to be planned."""

    def is_expired(self, expires: float) -> bool:
        """Whether a time has passed. Nothing expires while the clock is unconfirmed."""
        return expires <= self.now and not self.clock_unconfirmed

    def insert(self, drafts: Sequence[Draft], created: Mapping[int, float] = {}) -> None:
        """Inserts all rows of these drafts in bulk. `created` are messages that are on disk already and get
        deliveries."""
        bodies: list[Row] = []
        messages: list[Row] = []
        deliveries: list[Row] = []
        file_names: list[Row] = []
        business_keys: list[Row] = []
        for item in drafts:
            bodies += item.bodies
            messages += item.messages
            deliveries += item.deliveries
            if item.file_names or item.business_keys or item.body_files or item.reply_notices:
                file_names += item.file_names
                business_keys += item.business_keys or ()
                self.named_files += item.body_files or ()
                self.reply_notices += item.reply_notices or ()
        hours = {row: hour_of(at) for row, at in created.items()}
        self._count_messages(messages, hours)
        self._count_deliveries(deliveries, hours)
        self._insert(bodies, messages, deliveries)
        _FILE_NAME.insert(self.db, file_names)
        _KEYED.insert(self.db, business_keys)

    def _count_messages(self, messages: Sequence[Row], hours: dict[int, int]) -> None:
        """Adds messages to the accounting, and their hours to `hours`."""
        hours.update({row[0]: hour_of(row[10]) for row in messages})
        kinds = Counter([(row[2], row[8], hours[row[0]], row[12]) for row in messages])
        for (made, route, hour, state), count in kinds.items():
            self.entries.add_message(route, hour * HOUR_S, ORIGIN_ENTRIES[made], count)
            if state != "open":
                self.entries.add_message(route, hour * HOUR_S, state, count)
        for row in messages:
            if row[2] == "event":
                self._publish(row[0], row[8])
        if repairs.has_repairs(map(itemgetter(20), messages)):
            for row in messages:
                repairs.count_repairs(self.entries, row[8], row[10], row[20])

    def _count_deliveries(self, deliveries: Sequence[Row], hours: Mapping[int, int]) -> None:
        """Adds deliveries to the accounting and the backlog. `hours` are the hours of their messages."""
        sizes: defaultdict[tuple[str, str, int], list[int]] = defaultdict(list)
        for row in deliveries:
            sizes[row[2], row[4], hours[row[1]]].append(row[10])
            if row[16] is not None and row[4] in WAITING_STATES:
                self.delayed_targets.add(row[2])
        for (target, state, hour), alike in sizes.items():
            self.entries.add_delivery(target, hour * HOUR_S, "planned", len(alike))
            if state in WAITING_STATES:
                self.entries.add_waiting(target, len(alike), sum(alike))
            else:
                self.entries.add_delivery(target, hour * HOUR_S, state, len(alike))

    def _publish(self, message: int, route: str) -> None:
        """Numbers the event: subscribers get events in the order of the commits."""
        self.db.execute(_EVENT, (route.removeprefix(TOPIC_PREFIX), message, self.now))
        self.has_new_events = True

    def _insert(self, bodies: list[Row], messages: list[Row], deliveries: list[Row]) -> None:
        body_table.insert(self.db, bodies)
        message, delivery = self.last_rows
        if messages:
            _MESSAGE.insert(self.db, messages)
            message = max(message, messages[-1][0])
        if deliveries:
            _DELIVERY.insert(self.db, deliveries)
            delivery = max(delivery, deliveries[-1][0])
        self.last_rows = (message, delivery)

    def read_deliveries(self, numbers: Iterable[int]) -> list[StoredDelivery]:
        """Delivery rows with their bytes, in the given order."""
        return read_deliveries(self.db, numbers)


RunTransaction = Callable[[Callable[[Transaction], Any]], Awaitable[Any]]
"""Runs a function in a transaction of its own, and gives its result."""


def delete_keyed(db: sqlite3.Connection, rows: Iterable[tuple[str, str, int]]) -> None:
    """Deletes business keys from the index: value, name and message."""
    forms = [(form, name, message) for value, name, message in rows for form in key_forms(db, value)]
    db.executemany("DELETE FROM keyed WHERE value = ? AND name = ? AND message = ?", forms)


def read_deliveries(db: sqlite3.Connection, numbers: Iterable[int]) -> list[StoredDelivery]:
    """Delivery rows with their bytes, in the given order. Rows that are gone are left out."""
    return list(iter_deliveries(db, numbers))


def iter_deliveries(db: sqlite3.Connection, numbers: Iterable[int]) -> Generator[StoredDelivery, None, None]:
    """Yields the deliveries row by row. Close it when it is not read to its end: it holds a read transaction."""
    with closing(db.execute(_READ, (msgspec.json.encode(list(numbers)),))) as cursor:
        yield from map(_delivery, cursor)


def _delivery(row: Row) -> StoredDelivery:
    own = read_params(row[16])
    return StoredDelivery(
        row=row[0],
        message=row[1],
        uid=row[2],
        route=row[3],
        target=row[4],
        nr=row[5],
        round=row[6],
        made=row[7],
        accepted_at=row[8],
        due=row[9] or 0.0,
        order_key=None if is_slip(row[10]) else row[10],
        is_slip_stop=is_slip(row[10]),
        attempts=row[11],
        crashes=row[12],
        maybe_sent=bool(row[13]),
        expires=row[14],
        headers=unpack_texts(row[15]) if own.headers is None else own.headers,
        values=own.values,
        media=own.media or row[18] or "",
        size=row[19],
        head=own.head,
        content=row[20],
        body_id=row[17] or 0,
        body_file=row[21],
        is_only=bool(row[22]),
        since=row[23] or 0.0,
        batch=row[24],
        is_released=row[25] == RELEASED_NOTE,
        maybe_received=row[25] == MAYBE_SENT_NOTE,
    )
