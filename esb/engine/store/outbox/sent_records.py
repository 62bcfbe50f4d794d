"""The request and the response of each delivery's last attempt. A record refers to the body of its delivery, so that
the bytes are stored once."""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence

import msgspec
from msgspec import Struct

from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import SentRecord, Settlement
from esb.engine.store.sqlite.bulk_insert import BulkInsert

_SAVE = BulkInsert("sent (delivery, route, delivered_at, body, record)")
_SENT = "SELECT s.delivery, s.record, s.body FROM delivery d JOIN sent s ON s.delivery = d.id WHERE d.message = ?"
_decode_sent = msgspec.msgpack.Decoder(SentRecord).decode


class StoredSent(Struct, frozen=True):
    """A record, and the row of the body that was sent."""

    record: SentRecord
    body_id: int


def save_records(transaction: Transaction, outcomes: Sequence[Settlement]) -> None:
    """Saves the records of these outcomes. Each replaces the record of an earlier attempt."""
    now = transaction.now
    rows = [
        (row.row, row.route, now if item.state == "delivered" else None, row.body_id, item.sent)
        for item in outcomes
        if item.sent is not None
        for row in (item.delivery,)
    ]
    _SAVE.insert(transaction.db, rows)


def read_sent_records(db: sqlite3.Connection, message: int) -> dict[int, StoredSent]:
    """The records of a message's deliveries, by their rows."""
    return {row: StoredSent(_decode_sent(record), body) for row, record, body in db.execute(_SENT, (message,))}
