"""Keeps in the decision log of a message what its state no longer shows: that it was held, and what has replaced it."""

import sqlite3
from collections.abc import Mapping
from typing import Any, Final

from esb.engine.store.outbox.rows import HELD_STATES, pack, unpack_values
from esb.engine.store.records import HOLDS_KEY
from esb.engine.store.sqlite.selects import select_value

MAX_HOLDS: Final = 20
"""The last holds of a message that are kept."""
PACKED_HOLDS_KEY: Final = pack(HOLDS_KEY)
"""A decision log without these bytes has no holds, and need not be decoded."""

_SAVE: Final = "UPDATE message SET trace = ? WHERE id = ?"


def record_hold(db: sqlite3.Connection, row: int) -> None:
    """Saves the time, the cause and the error code of a message's hold, before an operator ends it.

    The reason is left out, because it may quote a value that an edit has removed.
    """
    query = "SELECT state, coalesce(closed_at, accepted_at), cause, trace FROM message WHERE id = ?"
    state, at, cause, trace = db.execute(query, (row,)).fetchone()
    if state not in HELD_STATES:
        return
    log = unpack_values(trace)
    code = next((error["code"] for error in log.get("errors", ())), "")
    holds = [*log.get(HOLDS_KEY, ()), {"at": at, "cause": cause, "code": code}]
    db.execute(_SAVE, (pack({**log, HOLDS_KEY: holds[-MAX_HOLDS:]}), row))


def with_holds(trace: bytes | None, earlier: bytes | None) -> bytes | None:
    """Returns a new decision log with the holds of the `earlier` one."""
    holds = unpack_values(earlier).get(HOLDS_KEY)
    return pack({**unpack_values(trace), HOLDS_KEY: holds}) if holds else trace


def add_note(db: sqlite3.Connection, row: int, note: str) -> None:
    """Adds a note to the decision log of a message, unless it has that note."""
    log: Mapping[str, Any] = unpack_values(select_value(db, "SELECT trace FROM message WHERE id = ?", (row,)))
    if note not in log.get("notes", ()):
        db.execute(_SAVE, (pack({**log, "notes": [*log.get("notes", ()), note]}), row))
