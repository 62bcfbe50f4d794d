"""Deliveries that were sent to the broker and wait for their receipts, and the receipts that this node owes others."""

import sqlite3
from collections.abc import Mapping, Sequence
from typing import Literal

from esb.engine.store.outbox.ordering import list_followers
from esb.engine.store.outbox.transaction import Transaction, read_deliveries
from esb.engine.store.records import StoredDelivery

SendingState = Literal["open", "over", "back", "dropped"]
"""The state of a delivery that was sent: "open", its outcome is still to come; "over", it had one and the next of its
order key went on; "back", its row is back in the outbox and is sent again; "dropped", it was erased or discarded."""
SentRow = tuple[int, int, float]
"""One sending of a row: the row, its attempts before, and when a person released it (0: never)."""

RETAINED_BUNDLES = 1000
"""Bundles of receipts that are kept after they were sent: a repeated frame is recognised by them."""

MAX_READ_FORWARDED = 1000

_FORWARD = """UPDATE delivery SET state = 'forwarded', due = NULL, holder = ? WHERE id = ? AND state = 'due'
AND attempts = ? AND due = ?"""
_READ_STATE = "SELECT attempts, coalesce(since, 0.0), state, line FROM delivery WHERE id = ?"


def mark_forwarded(transaction: Transaction, holder: str, rows: Sequence[StoredDelivery]) -> None:
    """Records that the broker has confirmed these deliveries. A delivery that has ended meanwhile, or came back without
    an attempt and has another due time, is left as it is.
    """
    sent = [(holder, number, row.attempts, row.due) for row in rows for number in row.numbers]
    transaction.db.executemany(_FORWARD, sent)


def has_forwarded(db: sqlite3.Connection, target: str, holder: str) -> bool:
    """Whether a queue has deliveries of this target."""
    found = db.execute(
        "SELECT 1 FROM delivery WHERE state = 'forwarded' AND target = ? AND holder = ? LIMIT 1", (target, holder)
    )
    return found.fetchone() is not None


def read_forwarded(db: sqlite3.Connection, target: str, holder: str) -> list[StoredDelivery]:
    """The first deliveries of this target that a queue has."""
    found = db.execute(
        "SELECT id FROM delivery WHERE state = 'forwarded' AND target = ? AND holder = ? LIMIT ?",
        (target, holder, MAX_READ_FORWARDED),
    )
    rows = read_deliveries(db, [number for (number,) in found])
    for row in rows:
        row.holder = holder
    return rows


def read_sending_states(db: sqlite3.Connection, rows: Sequence[SentRow]) -> dict[int, SendingState]:
    """Reads for each sending of a delivery whether it is still open, over, or back in the outbox, by row."""
    return {row: _sending_state(db.execute(_READ_STATE, (row,)).fetchone(), *sent) for row, *sent in rows}


def _sending_state(found: tuple[int, float, str, int | None] | None, attempts: float, since: float) -> SendingState:
    if found is None:
        return "over"
    *now, state, line = found
    if now == [attempts, since] and state in ("forwarded", "due", "parked"):
        return "open"
    if state == "dropped":
        return "dropped"
    return "over" if line is None else "back"


def read_followers(db: sqlite3.Connection, heads: Sequence[StoredDelivery], limit: int) -> list[list[StoredDelivery]]:
    """For each of these first deliveries, the deliveries of its order key that only wait for their turn, in order,
    `limit` at most."""
    return [read_deliveries(db, list_followers(db, head, limit)) for head in heads]


def add_receipts(transaction: Transaction, bundles: Sequence[tuple[str, bytes]], sent: Sequence[int]) -> list[int]:
    """Saves receipts for other nodes, and marks bundles that were `sent`. Returns the ids of the new bundles."""
    if sent:
        transaction.db.executemany("UPDATE receipt SET sent = 1 WHERE id = ?", [(number,) for number in sent])
    numbers: list[int] = []
    for node, data in bundles:
        done = transaction.db.execute(
            "INSERT INTO receipt (node, data, at) VALUES (?, ?, ?)", (node, data, transaction.now)
        )
        numbers.append(done.lastrowid or 0)
    if numbers:
        transaction.db.execute("DELETE FROM receipt WHERE id < ? AND sent = 1", (numbers[-1] - RETAINED_BUNDLES,))
    return numbers


def replace_receipts(transaction: Transaction, bundles: Mapping[int, bytes]) -> None:
    """Overwrites stored batches of delivery receipts, which are given by their ids."""
    rows = [(data, number) for number, data in bundles.items()]
    transaction.db.executemany("UPDATE receipt SET data = ? WHERE id = ?", rows)


def read_receipts(db: sqlite3.Connection) -> list[tuple[int, str, bytes, bool]]:
    """Reads the stored batches of delivery receipts for other nodes, in order: id, node, receipts, whether it was
    sent.
    """
    found = db.execute("SELECT id, node, data, sent FROM receipt ORDER BY id").fetchall()
    return [(number, node, data, bool(sent)) for number, node, data, sent in found]
