"""The read-only queries that the running bus needs: for due deliveries, for the status of a message, and at its
start.
"""

import sqlite3
import sys
from collections.abc import Container, Iterator, Mapping, Sequence, Sized
from contextlib import closing
from typing import Protocol, cast

import msgspec

from esb.engine.store.encryption.sealing import SealingConnection, open_cell
from esb.engine.store.outbox.facts import IS_TO_RECIPIENT, Stage
from esb.engine.store.outbox.ordering import list_followers
from esb.engine.store.outbox.rows import HAS_RECIPIENTS, read_params
from esb.engine.store.outbox.transaction import iter_deliveries
from esb.engine.store.records import MessageStatus, SenderStatus, StoredDelivery
from esb.engine.store.sqlite.selects import select_rows, select_value
from esb.engine.store.sqlite.uid_index import ROW_OF_UID
from esb.engine.store.staged.passed_work import read_whole_outcome
from esb.engine.store.staged.step_requests import read_sender_answer
from esb.errors import StoreCorrupt
from esb.message.delivery_marks import ROWS_KEY
from esb.plugin.remote_steps import ROUTE_PREFIX

_DUE = """SELECT row_number() OVER (ORDER BY due, id) AS position, id FROM (SELECT id, due FROM delivery
WHERE target = ? AND state = 'due' AND due IS NOT NULL AND due <= ? ORDER BY due, id LIMIT ?)"""
_NEXT_DUE = "SELECT min(due) FROM delivery WHERE target = ? AND state = 'due' AND due IS NOT NULL AND due > ?"
_DUE_NUMBERS = """SELECT json_group_array(id) FROM (SELECT id FROM delivery
WHERE target = ? AND state = 'due' AND due IS NOT NULL AND due <= ? ORDER BY due, id)"""
_WANTED = "json_each(?) wanted CROSS JOIN delivery d ON d.id = wanted.value"
_STILL_DUE = f"SELECT d.id FROM {_WANTED} WHERE d.state = 'due' AND d.due <= ?"
_SHARES = f"""SELECT d.id, coalesce(root.route, m.route) AS route, iif(?, hex(d.params), '') AS params FROM {_WANTED}
CROSS JOIN message m ON m.id = d.message LEFT JOIN message root ON root.id = m.root"""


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
    return _read_up_to(db, fresh, limit, size)


def read_chosen(db: sqlite3.Connection, numbers: Sequence[int], now: float, size: int) -> list[StoredDelivery]:
    """Returns those of these deliveries that are still due, until their bodies have reached `size` bytes."""
    due = {number for (number,) in select_rows(db, "id", _STILL_DUE, (msgspec.json.encode(numbers), now))}
    rows, _ = _read_up_to(db, [number for number in numbers if number in due], sys.maxsize, size)
    return rows


def read_behind(db: sqlite3.Connection, heads: Sequence[StoredDelivery], limit: int, size: int) -> list[StoredDelivery]:
    """Returns the deliveries that wait behind these heads of lines, each line in its order.

    It reads `limit` rows at most, and stops when their bodies have reached `size` bytes.
    """
    numbers = [number for head in heads for number in list_followers(db, head, max(limit // len(heads), 1))]
    rows, _ = _read_up_to(db, numbers, limit, size)
    return rows


def _read_up_to(
    db: sqlite3.Connection, fresh: Sequence[int], limit: int, size: int | None
) -> tuple[list[StoredDelivery], bool]:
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


def read_due_numbers(db: sqlite3.Connection, target: str, now: float) -> list[int]:
    """Returns the numbers of all due deliveries of a target, in the order of their due times."""
    return msgspec.json.decode(select_value(db, _DUE_NUMBERS, (target, now)), type=list[int])


def read_shares(
    db: sqlite3.Connection, numbers: Sequence[int], *, with_values: bool
) -> Iterator[tuple[int, str, Mapping[str, str]]]:
    """Yields the number of each delivery, the route at which its message entered the bus, and its values."""
    parameters = (with_values, msgspec.json.encode(numbers))
    for number, route, text in select_rows(db, "id, route, params", _SHARES, parameters):
        params = bytes.fromhex(text) or None
        if isinstance(db, SealingConnection):
            try:
                params = open_cell(db.cipher, params)
            except StoreCorrupt:  # its attempt reports the damage
                params = None
        yield number, route, read_params(params).values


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
        outcome=read_whole_outcome(db, number, state),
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
