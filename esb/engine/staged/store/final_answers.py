"""Answers to requests that take effect once. A released message gets them again, and does not repeat the request.

A release may be planned by a configuration whose steps have other numbers. So such an answer is moved to a step number
that says only how many earlier steps have asked its target."""

from __future__ import annotations

import sqlite3
from collections import Counter
from collections.abc import Sequence
from typing import Final

from esb.engine.staged.store.sequential_requests import AnswerRow
from esb.plugin.remote_steps import Answer

_FINAL: Final = ""
"""The value of the column `kept`, which no step has as its name."""
_FIRST_MOVED_STEP: Final = -2
_ANSWERS: Final = """SELECT message, step, target, about, data, nr, kept FROM answer
WHERE message = ? AND step >= 0 ORDER BY step"""
_PLACE: Final = "message = ? AND step = ? AND target = ?"


def mark_final(db: sqlite3.Connection, places: Sequence[tuple[int, int, str]]) -> None:
    """Marks the requests at these places: message, step and target."""
    db.executemany(f"UPDATE answer SET kept = '{_FINAL}' WHERE {_PLACE}", places)


def forget_answers(db: sqlite3.Connection, message: int) -> None:
    """Deletes the answers of a released message, except final ones and those of finished sequences."""
    earlier: Counter[str] = Counter()
    for row in map(AnswerRow._make, db.execute(_ANSWERS, (message,)).fetchall()):
        if row.serial_step == _FINAL and row.data is not None and row.answer.done:
            moved = _FIRST_MOVED_STEP - earlier[row.target]
            db.execute(f"UPDATE OR REPLACE answer SET step = ? WHERE {_PLACE}", (moved, message, row.step, row.target))
        earlier[row.target] += 1
    query = f"DELETE FROM answer WHERE message = ? AND (kept IS NULL OR (kept = '{_FINAL}' AND step >= 0))"
    db.execute(query, (message,))


def final_answers(rows: Sequence[AnswerRow], step: int) -> dict[str, Answer]:
    """The final answers from before a release that belong to this step, by target."""
    moved = [row for row in rows if row.step <= _FIRST_MOVED_STEP]
    if not moved:
        return {}
    earlier = Counter(row.target for row in rows if 0 <= row.step < step)
    return {row.target: row.answer for row in moved if row.step == _FIRST_MOVED_STEP - earlier[row.target]}
