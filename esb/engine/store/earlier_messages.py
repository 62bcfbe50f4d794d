"""Tells the messages of releases up to 2.0 from later ones.

Those releases have kept each held item until a person decided on it, and she may still count on that.
"""

import sqlite3
from typing import Final

from esb.engine.store.sqlite import cursor_table
from esb.engine.store.sqlite.selects import select_value

_LAST_ROW: Final = ("held", "last earlier message")


def save_last_earlier(db: sqlite3.Connection) -> None:
    """Saves the row of the newest message, unless an earlier start has done that."""
    if cursor_table.read(db, *_LAST_ROW) is None:
        last = select_value(db, "SELECT coalesce(max(id), 0) FROM message")
        cursor_table.save(db, *_LAST_ROW, str(last).encode())


def is_of_earlier_release(db: sqlite3.Connection, message: int) -> bool:
    """Whether a release up to 2.0 has stored the message with this row."""
    return message <= int(cursor_table.read(db, *_LAST_ROW) or 0)
