"""The queries of lanes, senders and the start: functions on a read-only connection."""

from __future__ import annotations

import sqlite3
from collections.abc import Container, Sized
from contextlib import closing
from typing import Protocol, cast

from esb.engine.store.outbox.rows import HAS_RECIPIENTS
from esb.engine.store.outbox.transaction import iter_deliveries
from esb.engine.store.records import MessageStatus, SenderStatus, StoredDelivery
from esb.engine.store.sqlite.selects import select_rows, select_value
from esb.engine.store.sqlite.uid_index import ROW_OF_UID
from esb.engine.store.staged.step_requests import read_sender_answer

_DUE = """SELECT row_number() OVER (ORDER BY due, id) AS place, id FROM (SELECT id, due FROM delivery WHERE target = ?
AND state = 'due' AND due IS NOT NULL AND due <= ? ORDER BY due, id LIMIT ?)"""
_NEXT_DUE = "SELECT min(due) FROM delivery WHERE target = ? AND state = 'due' AND due IS NOT NULL AND due > ?"


class RowSet(Container[int], Sized, Protocol):
    """The rows that a lane has in memory."""


def read_due(
    db: sqlite3.Connection, target: str, now: float, limit: int, in_hand: RowSet = frozenset(), size: int | None = None
) -> tuple[list[StoredDelivery], bool]:
    """Reads rows that are due and not in `in_hand`, in due order, `limit` at most, and whether more are left. The
    bodies read are no more than `size` bytes and one row."""
    found = sorted(select_rows(db, "place, id", _DUE, (target, now, limit + len(in_hand) + 1)))
    fresh = [number for _, number in found if number not in in_hand]
    rows: list[StoredDelivery] = []
    bytes_read = 0
    with closing(iter_deliveries(db, fresh[:limit])) as deliveries:
        for row in deliveries:
            rows.append(row)
            bytes_read += 0 if row.content is None else row.size
            if size is not None and bytes_read >= size:
                return rows, row.row != fresh[-1]
    return rows, len(fresh) > limit


def next_due(db: sqlite3.Connection, target: str, after: float) -> float | None:
    """The first due time later than `after`."""
    found: float | None = db.execute(_NEXT_DUE, (target, after)).fetchone()[0]
    return found


def message_state(db: sqlite3.Connection, uid: str) -> MessageStatus | None:
    """The state of a message; None when it is not known (any more)."""
    found = db.execute(
        f"SELECT state, reason, stage, parts, {HAS_RECIPIENTS}, route FROM message m WHERE id = {ROW_OF_UID}", (uid,)
    ).fetchone()
    if found is None:
        return None
    state, reason, stage, parts, goes, route = found
    return MessageStatus(state, reason, stage, parts, bool(goes), route)


def sender_status(db: sqlite3.Connection, uid: str) -> SenderStatus | None:
    """The status of a message for its sender; None when there is none (any more)."""
    found = db.execute(f"SELECT route, caller, state, id FROM message WHERE id = {ROW_OF_UID}", (uid,)).fetchone()
    if found is None:
        return None
    route, caller, state, number = found
    return SenderStatus(route, caller, state, read_sender_answer(db, number))


def body_sha256(db: sqlite3.Connection, file: str) -> bytes | None:
    """The SHA-256 with which the body in this file was accepted. The file has the number of its row."""
    return cast(bytes | None, select_value(db, "SELECT sha256 FROM body WHERE id = ?", (int(file),)))


def body_file_names(db: sqlite3.Connection) -> set[str]:
    """The names of all bodies that are files."""
    return {name for (name,) in db.execute("SELECT file FROM body WHERE file IS NOT NULL")}


def definition(db: sqlite3.Connection, name: str) -> bytes | None:
    """A definition by its hash."""
    found = select_value(db, "SELECT body FROM definition WHERE hash = ?", (name,))
    return None if found is None else bytes(found)


def count_staged(db: sqlite3.Connection) -> int:
    """The messages whose planning goes on without a person."""
    return int(select_value(db, "SELECT count(*) FROM message WHERE stage <> '' AND state = 'open'"))


def waiting_by_target(db: sqlite3.Connection) -> dict[str, tuple[int, int]]:
    """Rows and bytes that wait, by target."""
    return {name: (rows, size) for name, rows, size in db.execute("SELECT target, rows, bytes FROM waiting")}
