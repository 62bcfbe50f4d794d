"""Makes a message of each row that a target has not taken with its part, in the transaction of the part's outcome."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from functools import partial
from typing import Any

import msgspec
from msgspec.structs import replace

from esb.engine.store.outbox import joined_counts
from esb.engine.store.outbox.rows import (
    MAYBE_SENT_NOTE,
    PendingWrite,
    add_messages,
    pack,
    read_params,
    unpack_keys,
    unpack_values,
)
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import BusinessKeys, NewBody, NewDelivery, NewMessage, Settlement, StoredDelivery
from esb.engine.store.sqlite.body_table import file_of
from esb.engine.store.sqlite.selects import Columns
from esb.engine.store.staged.open_messages import stored_messages
from esb.errors import StoreError, describe
from esb.message.csv.joined_rows import DeliveryRows, PartRows, with_rows
from esb.message.delivery_marks import AMONG_GOOD_KEY
from esb.message.ids import NumberedUids

_PART = Columns("m.parent, m.root, m.keys, m.route, m.accepted_at, d.seq, d.line, d.params")
_READ_PART = f"SELECT {_PART} FROM delivery d JOIN message m ON m.id = d.message WHERE d.id = ?"
_OTHERS = "SELECT DISTINCT target FROM delivery WHERE message = ? AND target <> ? AND cause <> 'replayed'"
_PLACE = "UPDATE delivery SET due = ?, seq = ?, line = ?, note = ? WHERE id = ?"


def take_out(transaction: Transaction, item: Settlement) -> tuple[Settlement, list[StoredDelivery]]:
    """Turns the rows that failed within a multi-row delivery into messages of their own, each with one delivery.

    Returns the outcome of their part, and the deliveries that are due. In the queue of an order key the rows get the
    place of their part, so that no newer value overtakes them.
    """
    db = transaction.db
    left = item.delivery.left_rows or {}
    part = _PART.read(db.execute(_READ_PART, (item.delivery.row,)).fetchone())
    (stored,) = transaction.read_deliveries((item.delivery.row,))
    try:
        messages = list(_messages_of(db, replace(stored, left_rows=left), unpack_keys(part.keys)))
    except (StoreError, OSError) as error:
        reason = f"{item.note}, but they cannot be read: {describe(error)}"
        return replace(item, state="parked", reason=reason, maybe_sent=True), []
    pending_write = PendingWrite(None, None)
    add_messages(pending_write, messages, transaction.numbers, transaction.now, parent=part.parent, root=part.root)
    transaction.insert([pending_write])
    due = transaction.now if part.line is None else None
    for row, may_have_arrived in zip(pending_write.rows, left.values(), strict=True):
        db.execute(_PLACE, (due, part.seq, part.line, MAYBE_SENT_NOTE if may_have_arrived else "", row.row))
    rows = DeliveryRows.of(stored.values)
    assert rows is not None
    gone = (*rows.left, *left)
    params = replace(read_params(part.params), values=with_rows(stored.values, left=gone))
    db.execute("UPDATE delivery SET params = ? WHERE id = ?", (pack(params), stored.row))
    joined_counts.count_made(transaction, part.route, part.accepted_at, -len(left))
    if len(gone) == len(rows.index_steps):
        item = replace(item, state="superseded", reason="all rows failed, and each is now a delivery of its own")
    return item, [] if due is None else transaction.read_deliveries([row.row for row in pending_write.rows])


def _messages_of(db: sqlite3.Connection, stored: StoredDelivery, keys: BusinessKeys) -> Iterator[NewMessage]:
    """Yields a new message, with one delivery, for each row that has failed in the delivery of a part."""
    (part,) = stored_messages(db, [stored.message], partial(file_of, db))
    decisions: dict[str, Any] = unpack_values(part.trace)
    rows = msgspec.convert(decisions.pop("rows"), PartRows)
    sent = DeliveryRows.of(stored.values)
    assert sent is not None
    assert sent.layout is not None
    if len(stored.left_rows or ()) < len(sent.index_steps):
        stored = replace(stored, values={**stored.values, AMONG_GOOD_KEY: ""})
    decisions.pop("notes", None)  # its repairs are counted already
    _, count, _, _ = decisions["part"]
    inputs = rows.layout.divide(part.body or b"" if part.body_file is None else part.body_file.read())
    output = stored.content if stored.body_file is None else file_of(db, stored.body_file).read()
    outputs = sent.layout.divide(output or b"")
    places = rows.places(count, part.last)
    uids = NumberedUids(stored.id, "row")
    others = tuple(name for (name,) in db.execute(_OTHERS, (stored.message, stored.target)))
    alone = DeliveryRows(sent.whole, [], round=stored.round, part_row=stored.message, others=others)
    for at, may_have_arrived in (stored.left_rows or {}).items():
        index, _, last, line = places[at]
        delivery = NewDelivery(
            target=stored.target,
            nr=stored.nr,
            body=NewBody(data=outputs[at], size=len(outputs[at]), media=stored.media),
            order_key=stored.order_key,
            values=replace(alone, index_steps=[index], line=line).added_to(stored.values),
            headers=None if stored.headers == part.headers else stored.headers,
            head=stored.head,
            expires=stored.expires,
            maybe_sent=may_have_arrived or stored.maybe_sent,
        )
        yield NewMessage(
            uid=uids.uid(index),
            made="part",
            route=part.route,
            accepted_at=part.accepted_at,
            body=NewBody(data=inputs[at], size=len(inputs[at]), media=part.media),
            headers=part.headers,
            source=part.source,
            caller=part.caller,
            keys=keys_of_row(keys, rows, at),
            trace=pack({**decisions, "part": places[at]}),
            part=index,
            last=last,
            config_hash=part.config_hash,
            deliveries=[delivery],
        )


def keys_of_row(keys: BusinessKeys, rows: PartRows, at: int) -> BusinessKeys:
    """The business keys of the row at this position of a part."""
    return {name: _share(keys[name], at, len(rows.index_steps)) for name in rows.keys if name in keys}


def _share(values: str | list[str], at: int, rows: int) -> str | list[str]:
    """Extracts one row's values of a business key from the joined list of a part with many rows.

    The list has equally many values for each of the `rows`, and `at` is the position of the row.
    """
    count = len(values) // rows
    return values[at] if count == 1 else values[at * count : (at + 1) * count]
