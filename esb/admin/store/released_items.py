"""Follows released items, and the messages that were made of them since, to their first outcome."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from esb.admin.store.dead_letter_queries import DeadLetter, read_by_row
from esb.engine.store.outbox.facts import IS_NOT_IN_TURN, IS_TO_RECIPIENT
from esb.engine.store.outbox.reentry import IS_HELD

MAX_HELD_AGAIN: Final = 1000

_WATCHED: Final = f"""WITH RECURSIVE family (member, released) AS (SELECT value, value FROM json_each(:messages)
UNION ALL SELECT id, released FROM family JOIN message ON parent = member WHERE id > :last_message),
sent (member, released) AS (SELECT value, -value FROM json_each(:deliveries) UNION ALL SELECT id, released
FROM family JOIN delivery ON message = member WHERE id > :last_delivery AND {IS_TO_RECIPIENT})"""
_IS_UNDER_WAY: Final = f"""{_WATCHED} SELECT 1 FROM family JOIN message ON id = member
WHERE stage <> '' AND state = 'open' AND {IS_NOT_IN_TURN} UNION ALL SELECT 1 FROM sent JOIN delivery ON id = member
WHERE state = 'due' AND attempts = 0 AND due <= :now AND target NOT IN (SELECT value FROM json_each(:halted)) LIMIT 1"""
_HELD: Final = f"""{_WATCHED} SELECT 'message', id, released FROM family JOIN message ON id = member WHERE {IS_HELD}
UNION ALL SELECT 'delivery', id, released FROM sent JOIN delivery ON id = member WHERE state IN ('dead', 'parked')"""
_LAST_ROWS: Final = "SELECT (SELECT coalesce(max(id), 0) FROM message), (SELECT coalesce(max(id), 0) FROM delivery)"


class Watched(Struct, frozen=True):
    """The rows of the released items, and the last rows of the store before the release."""

    last_message: int
    last_delivery: int
    messages: list[int] = []
    deliveries: list[int] = []

    def as_parameters(self) -> dict[str, object]:
        rows = {"messages": json.dumps(self.messages), "deliveries": json.dumps(self.deliveries)}
        return {"last_message": self.last_message, "last_delivery": self.last_delivery, **rows}


def begin_watch(db: sqlite3.Connection) -> Watched:
    return Watched(*db.execute(_LAST_ROWS).fetchone())


def is_under_way(db: sqlite3.Connection, watched: Watched, now: float, halted: Sequence[str]) -> bool:
    """Whether a step is still to run, or a first attempt is due at a target that is not `halted`."""
    given = {**watched.as_parameters(), "now": now, "halted": json.dumps(halted)}
    return db.execute(_IS_UNDER_WAY, given).fetchone() is not None


def read_held_again(db: sqlite3.Connection, watched: Watched) -> tuple[list[DeadLetter], int]:
    """The first held items, and the number of released items to which all held ones belong."""
    found = db.execute(_HELD, watched.as_parameters()).fetchall()
    letters = [letter for kind, row, _ in found[:MAX_HELD_AGAIN] if (letter := read_by_row(db, kind, row))]
    return letters, len({released for _, _, released in found})
