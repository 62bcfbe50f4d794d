"""Marks a held message or delivery whose targets have all got a newer value.

The mark is a prefix of its fingerprint. So the stored counts know it, it outlives the newer delivery, and a release or
another failure removes it.
"""

from __future__ import annotations

import sqlite3
from typing import Final

from esb.engine.store.encryption.statements import opened
from esb.engine.store.sqlite.selects import select_value

OUTDATED: Final = "\t"
"""No fingerprint begins with white space, so no reason can imitate it."""


def is_marked(column: str) -> str:
    """Returns SQL that is true if this fingerprint has the mark."""
    return f"unicode({opened(column)}) IS {ord(OUTDATED)}"


def without_mark(column: str) -> str:
    """Returns SQL for the fingerprint without its mark."""
    return f"ltrim(coalesce({opened(column)}, ''), char({ord(OUTDATED)}))"


def has_mark(db: sqlite3.Connection, row: int, *, is_message: bool) -> bool:
    """Whether an item is held and marked."""
    table = "message" if is_message else "delivery"
    query = f"SELECT 1 FROM {table} WHERE id = ? AND {is_marked('fingerprint')}"
    return bool(select_value(db, f"{query} AND state IN ('dead', 'parked', 'unmatched', 'quarantined')", (row,)))


def was_overwritten(db: sqlite3.Connection, message: int, target: str | None = None) -> bool:
    """Whether marks tell of a newer value for a held message: at this target, or else for all that is held of it.

    A row with the cause `corrected` has its mark only because it needs nobody any more.
    """
    if has_mark(db, message, is_message=True):
        return not select_value(db, "SELECT cause = 'corrected' FROM message_facts WHERE id = ?", (message,))
    held = db.execute("SELECT id, target FROM delivery WHERE message = ? AND +state IN ('dead', 'parked')", (message,))
    marks = [has_mark(db, row, is_message=False) for row, name in held.fetchall() if target in (None, name)]
    return bool(marks) and all(marks)


def set_mark(db: sqlite3.Connection, row: int, *, is_message: bool, is_outdated: bool) -> None:
    """Marks a held item, or removes its mark."""
    table = "message" if is_message else "delivery"
    before = select_value(db, f"SELECT fingerprint FROM {table} WHERE id = ?", (row,)) or ""
    if before.startswith(OUTDATED) != is_outdated:
        after = OUTDATED + before if is_outdated else before.removeprefix(OUTDATED)
        db.execute(f"UPDATE {table} SET fingerprint = ? WHERE id = ?", (after, row))
