"""Marks a held message or delivery whose targets have all got a newer value, but which is left to a person.

The mark is the column `is_outdated` of `held`. So the stored counts know it, it outlives the newer delivery, and a
release or another failure removes it.
"""

import sqlite3
from typing import Final

from esb.engine.store.sqlite.selects import select_value

_IS_ITEM: Final = "id = ? AND (target = '') = ?"
_FAILED: Final = """SELECT id, target, f.cause = 'overwritten' FROM delivery JOIN delivery_facts f USING (id)
WHERE message = ? AND (+state IN ('dead', 'parked') OR f.cause = 'overwritten')"""


def has_mark(db: sqlite3.Connection, row: int, *, is_message: bool) -> bool:
    """Whether a message or delivery is held and marked as outdated."""
    return bool(select_value(db, f"SELECT is_outdated FROM held WHERE {_IS_ITEM}", (row, is_message)))


def was_overwritten(db: sqlite3.Connection, message: int, target: str | None = None) -> bool:
    """Whether a newer value has ended or marked a held message, or all its held deliveries. `target` limits that to
    the deliveries to one target.

    A message with the cause `corrected` does not count: it has its mark only because it needs nobody any more.
    """
    cause = select_value(db, "SELECT cause FROM message_facts WHERE id = ?", (message,))
    if cause == "overwritten" or has_mark(db, message, is_message=True):
        return bool(cause != "corrected")
    failed = db.execute(_FAILED, (message,)).fetchall()
    marks = [
        is_ended or has_mark(db, row, is_message=False) for row, name, is_ended in failed if target in (None, name)
    ]
    return bool(marks) and all(marks)


def set_mark(db: sqlite3.Connection, row: int, *, is_message: bool, is_outdated: bool) -> None:
    """Marks a held message or delivery as outdated, or removes that mark."""
    db.execute(f"UPDATE held SET is_outdated = ? WHERE {_IS_ITEM}", (is_outdated, row, is_message))
