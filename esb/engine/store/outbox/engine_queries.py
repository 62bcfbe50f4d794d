"""The read-only queries that the running bus needs: for due deliveries, for the status of a message, and at its
start.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Container, Sized
from contextlib import closing
from typing import Protocol, cast

from esb.engine.store.outbox.facts import IS_TO_RECIPIENT, Stage
from esb.engine.store.outbox.rows import HAS_RECIPIENTS
from esb.engine.store.outbox.transaction import iter_deliveries
from esb.engine.store.records import MessageStatus, SenderStatus, StoredDelivery
from esb.engine.store.sqlite.selects import select_rows, select_value
from esb.engine.store.sqlite.uid_index import ROW_OF_UID
from esb.engine.store.staged.step_requests import read_sender_answer
from esb.message.delivery_marks import ROWS_KEY
from esb.plugin.remote_steps import ROUTE_PREFIX

_DUE = """SELECT row_number() OVER (ORDER BY due, id) AS position, id FROM (SELECT id, due FROM delivery
WHERE target = ? AND state = 'due' AND due IS NOT NULL AND due <= ? ORDER BY due, id LIMIT ?)"""
_NEXT_DUE = "SELECT min(due) FROM delivery WHERE target = ? AND state = 'due' AND due IS NOT NULL AND due > ?"


class RowSet(Container[int], Sized, Protocol):
    """A set of delivery row numbers, such as those that a lane has in memory."""


def read_due(
    db: sqlite3.Connection, target: str, now: float, limit: int, in_hand: RowSet = frozenset(), size: int | None = None
) -> tuple[list[StoredDelivery], bool]:
    """Returns the due deliveries of a target in the order of their due times, and whether more are left.

    It skips the rows `in_hand`, and reads `limit` rows at most. It stops when their bodies have reached `size` bytes.
    """
    enough = limit + len(in_hand) + 1  # one more shows whether more are left
    due = sorted(select_rows(db, "position, id", _DUE, (target, now, enough)))
    fresh = [number for _, number in due if number not in in_hand]
    rows: list[StoredDelivery] = []
    bytes_read = 0
    rows_read = 0
    with closing(iter_deliveries(db, fresh[:limit])) as deliveries:
        for row in deliveries:
            rows.append(row)
            bytes_read += 0 if row.content is None else row.size
            rows_read += len(row.numbers) if ROWS_KEY in row.values else 1
            if rows_read >= limit or (size is not None and bytes_read >= size):
                return rows, row.row != fresh[-1]
    return rows, len(fresh) > limit


def next_due(db: sqlite3.Connection, target: str, after: float) -> float | None:
    """Returns the first due time later than `after`."""
    due: float | None = db.execute(_NEXT_DUE, (target, after)).fetchone()[0]
    return due


def message_state(db: sqlite3.Connection, uid: str) -> MessageStatus | None:
    """Returns the state of a message; None when it is not known (any more)."""
    cells = db.execute(
        f"SELECT state, reason, stage, parts, {HAS_RECIPIENTS}, route FROM message m WHERE id = {ROW_OF_UID}", (uid,)
    ).fetchone()
    if cells is None:
        return None
    state, reason, stage, parts, has_recipients, route = cells
    return MessageStatus(
        state=state, reason=reason, stage=stage, parts=parts, has_recipients=bool(has_recipients), route=route
    )


def is_under_way(db: sqlite3.Connection, uid: str) -> bool:
    """Whether no request or delivery of a message is parked or in a line, and no recipient has had its outcome.

    A request to a route has no time at which it is due, although it is in no line.
    """
    query = f"""SELECT NOT EXISTS (SELECT 1 FROM delivery WHERE message = {ROW_OF_UID} AND (state = 'parked'
    OR (state = 'due' AND due IS NULL AND target NOT GLOB '{ROUTE_PREFIX}*')
    OR ({IS_TO_RECIPIENT} AND state NOT IN ('due', 'forwarded'))))"""
    return bool(select_value(db, query, (uid,)))


def sender_status(db: sqlite3.Connection, uid: str) -> SenderStatus | None:
    """Returns the status of a message for its sender; None when there is none (any more)."""
    query = f"SELECT route, caller, state, stage, id FROM message WHERE id = {ROW_OF_UID}"
    cells = db.execute(query, (uid,)).fetchone()
    if cells is None:
        return None
    route, caller, state, stage, number = cells
    return SenderStatus(
        route=route,
        caller=caller,
        state=state,
        answer=read_sender_answer(db, number),
        is_being_split=Stage.parse(stage).kind == "split",
    )


def body_sha256(db: sqlite3.Connection, file: str) -> bytes | None:
    """Returns the SHA-256 with which the body in this file was accepted.

    The file has the number of its row.
    """
    return cast(bytes | None, select_value(db, "SELECT sha256 FROM body WHERE id = ?", (int(file),)))


def body_file_names(db: sqlite3.Connection) -> set[str]:
    """Returns the names of all bodies that are files."""
    return {name for (name,) in db.execute("SELECT file FROM body WHERE file IS NOT NULL")}


def definition(db: sqlite3.Connection, name: str) -> bytes | None:
    """Returns the bytes of a stored configuration or plan by its hash, or None."""
    body = select_value(db, "SELECT body FROM definition WHERE hash = ?", (name,))
    return None if body is None else bytes(body)


def waiting_by_target(db: sqlite3.Connection) -> dict[str, tuple[int, int]]:
    """Returns the number and the bytes of the waiting deliveries, by target."""
    return {name: (rows, size) for name, rows, size in db.execute("SELECT target, rows, bytes FROM waiting")}
