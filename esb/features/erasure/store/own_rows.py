"""Reads the rows of a subject from a part that has rows of other people too."""

from __future__ import annotations

import sqlite3
from functools import partial

from esb.engine.staged.resume import read_body
from esb.engine.store.outbox.rows import unpack_keys
from esb.engine.store.sqlite.body_table import file_of
from esb.engine.store.staged.open_messages import stored_messages
from esb.message.csv.joined_rows import read_part_rows

_PART = "SELECT trace, keys FROM message WHERE id = ? AND body IS NOT NULL"


def read_own_rows(db: sqlite3.Connection, row: int, key: str, spellings: set[str]) -> list[bytes]:
    """Returns the bodies of one person's rows from a part of a split message: the rows whose business key has no other
    value.

    A key that was added later does not name its rows.
    """
    trace, keys = db.execute(_PART, (row,)).fetchone() or (None, None)
    rows = read_part_rows(trace)
    if rows is None or key not in rows.keys:
        return []
    (part,) = stored_messages(db, [row], partial(file_of, db))
    bodies = rows.layout.divide(read_body(part))
    values = unpack_keys(keys).get(key, ())
    count = len(values) // len(bodies)
    of_rows = (set(filter(None, values[at * count : (at + 1) * count])) for at in range(len(bodies)))
    return [body for body, own in zip(bodies, of_rows, strict=True) if own and own <= spellings]
