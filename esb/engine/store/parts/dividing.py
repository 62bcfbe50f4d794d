"""Divides a part of many rows in the store. The accounting does not change, because it has counted the rows."""

import sqlite3
from bisect import bisect_right
from collections.abc import Container, Iterator, Sequence
from functools import cache
from itertools import groupby
from typing import Any, Final

from esb.engine.store.outbox import list_line, ordering
from esb.engine.store.outbox.accounting import WAITING_STATES
from esb.engine.store.outbox.rows import keyed_rows
from esb.engine.store.outbox.transaction import INSERT_KEYED, Transaction, delete_keyed
from esb.engine.store.parts import older_parts, registry
from esb.engine.store.parts.stored_part import Cells, Piece, StoredPart, read_cells
from esb.engine.store.sqlite import body_table
from esb.engine.store.sqlite.bulk_insert import BulkInsert
from esb.errors import BodyDamaged, StoreCorrupt
from esb.message.csv.joined_rows import ANY_KEY
from esb.message.ids import NumberedUids

UNDIVIDABLE: Final = (BodyDamaged, StoreCorrupt, OSError)
"""The errors of `divide` for a part that cannot be read. It has then changed nothing."""

_OF_DELIVERIES: Final = ("attempt", "indexed_delivery")
"""The tables whose rows about a delivery hold for each of its rows."""
_NEWEST_VALUES: Final = "SELECT id, age FROM newest_value WHERE delivery = ? AND length(age) > 8"


def divide(transaction: Transaction, message: int, alone: Container[int] | None = None) -> None:
    """Gives the rows of a part messages of their own: those with the indexes in `alone`, or all. The rows between them
    stay together in smaller parts. Does nothing for another message.
    """
    db = transaction.db
    counted_rows = registry.read_rows(db, message)
    if counted_rows is None:
        return
    part = StoredPart(db, message)
    if counted_rows == 1:
        pieces = older_parts.cut_all(transaction, part)
    else:
        pieces = [part.cut(run, transaction.numbers) for run in _list_runs(part.indexes, alone)]
    if not pieces:  # each row of an older part has left it
        db.execute("DELETE FROM joined WHERE message = ?", (message,))
    elif len(pieces) > 1 or counted_rows == 1:
        _replace(transaction, part, pieces)
        _wake(transaction, part, pieces)


def select_alone(transaction: Transaction, query: str, target: str, limit: int) -> list[Any]:
    """Returns the rows of a query for the first `limit` deliveries of a target, after dividing the parts among them.
    Its first column is the row of the delivery.
    """
    while True:
        found = transaction.db.execute(query, (target, limit)).fetchall()
        parts = registry.find_of_deliveries(transaction.db, [row for row, *_ in found], limit)
        try:
            for part in parts:
                divide(transaction, part)
        except UNDIVIDABLE:
            return transaction.db.execute(query, (target, limit)).fetchall()
        if not parts:
            return found


def divide_stalled(transaction: Transaction) -> None:
    """Divides the parts that wait for failed records, so that only their rows with the keys of those records wait."""
    for target in list(transaction.crossed_targets):
        part = list_line.find_stalled_part(transaction.db, target)
        try:
            if part is not None:
                divide(transaction, part)
        except UNDIVIDABLE:
            continue  # it goes on waiting, and is parked at its attempt


def _list_runs(indexes: Sequence[int], alone: Container[int] | None) -> Iterator[range]:
    """Yields the positions of each piece. Only neighbours stay together, so that the order of the rows is kept."""
    for is_alone, group in groupby(range(len(indexes)), lambda at: alone is None or indexes[at] in alone):
        positions = list(group)
        if is_alone:
            yield from (range(at, at + 1) for at in positions)
        else:
            yield range(positions[0], positions[-1] + 1)


def _replace(transaction: Transaction, part: StoredPart, pieces: Sequence[Piece]) -> None:
    """Deletes all rows of a part from the tables, and inserts those of its pieces."""
    db = transaction.db
    deliveries = [pair for piece in pieces for pair in piece.deliveries]
    about_deliveries = {table: _copy_rows(db, table, deliveries) for table in _OF_DELIVERIES}
    _delete(transaction, part)
    body_table.insert(db, [row for piece in pieces for row in piece.bodies])
    _insert(db, "message", [piece.message for piece in pieces])
    _insert(db, "delivery", [cells for _, cells in deliveries])
    _insert(db, "sent", [cells for piece in pieces for cells in piece.sent])
    for table, rows in about_deliveries.items():
        _insert(db, table, rows)
    if about_deliveries["indexed_delivery"]:
        _move_newest_values(db, part, pieces)
    INSERT_KEYED.insert(db, [row for piece in pieces for row in keyed_rows(piece.keys, piece.message["id"])])
    registry.insert(db, [_entry_of(piece) for piece in pieces if piece.count > 1])


def _copy_rows(db: sqlite3.Connection, table: str, deliveries: Sequence[tuple[int, Cells]]) -> list[Cells]:
    """Returns a copy of the part's rows in a table for each new delivery."""
    originals = {number: read_cells(db, table, "delivery", number) for number in {old for old, _ in deliveries}}
    return [{**cells, "delivery": new["id"]} for old, new in deliveries for cells in originals[old]]


def _move_newest_values(db: sqlite3.Connection, part: StoredPart, pieces: Sequence[Piece]) -> None:
    """Gives the entry of each row in the index of newest values to the delivery that has the row now. Otherwise an
    erasure of the first row would delete them all. The age of a row ends with its index.
    """
    for original in [item.cells["id"] for item in part.deliveries if item.cells["state"] == "delivered"]:
        deliveries = {
            piece.message["part"]: new["id"] for piece in pieces for old, new in piece.deliveries if old == original
        }
        starts = sorted(deliveries)
        entries = db.execute(_NEWEST_VALUES, (original,)).fetchall() if starts else []
        for entry, age in entries:
            start = starts[bisect_right(starts, int.from_bytes(age[-8:], "big")) - 1]
            db.execute("UPDATE newest_value SET delivery = ? WHERE id = ?", (deliveries[start], entry))


def _entry_of(piece: Piece) -> tuple[int, int, int, str]:
    message = piece.message
    return message["id"], piece.count, message["id"] + piece.span, NumberedUids.after(message["uid"], piece.span)


def _delete(transaction: Transaction, part: StoredPart) -> None:
    db = transaction.db
    message = part.cells["id"]
    for table in ("sent", *_OF_DELIVERIES):
        db.execute(f"DELETE FROM {table} WHERE delivery IN (SELECT id FROM delivery WHERE message = ?)", (message,))
    bodies = {part.cells["body"], *(item.cells[name] for item in part.deliveries for name in ("body", "edited"))}
    for body in bodies:
        deleted = db.execute("DELETE FROM body WHERE id = ? RETURNING file", (body,)).fetchall()
        transaction.removed_files += [file for (file,) in deleted if file is not None]
    delete_keyed(db, keyed_rows(part.keys, message))
    db.execute("DELETE FROM delivery WHERE message = ?", (message,))
    db.execute("DELETE FROM joined WHERE message = ?", (message,))
    db.execute("DELETE FROM message WHERE id = ?", (message,))


def _insert(db: sqlite3.Connection, table: str, rows: Sequence[Cells]) -> None:
    if rows:
        _bulk_insert(table, tuple(rows[0])).insert(db, [tuple(cells.values()) for cells in rows])


@cache
def _bulk_insert(table: str, columns: tuple[str, ...]) -> BulkInsert:
    return BulkInsert(f"{table} ({', '.join(columns)})")


def _wake(transaction: Transaction, part: StoredPart, pieces: Sequence[Piece]) -> None:
    """Makes the pieces due that wait for nothing in their lines, and tells the lanes that their part is outdated."""
    for item in part.deliveries:
        cells = item.cells
        if cells["state"] in WAITING_STATES:
            transaction.divided.append((cells["target"], cells["id"], len(part.indexes)))
        if cells["line"] is None:
            continue
        rows = [new["id"] for piece in pieces for old, new in piece.deliveries if old == cells["id"]]
        ordering.wake_free(transaction, rows, cells["due"] or transaction.now)
        if cells["order_key"] == ANY_KEY:
            list_line.wake_crossing(transaction, cells["target"], has_list_left=True)
