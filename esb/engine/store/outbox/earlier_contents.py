"""Tells the repeat of a delivery which contents its target has got before, so that it may replace their file."""

import sqlite3
from hashlib import sha256
from typing import Final

from esb.engine.store.sqlite import body_table

MAX_EARLIER_ROUNDS: Final = 10

_DELIVERED: Final = f"""SELECT b.sha256, {body_table.content()} FROM delivery own
CROSS JOIN delivery d ON d.message = own.message AND d.target = own.target AND d.nr = own.nr
CROSS JOIN body b ON b.id = coalesce(d.edited, d.body)
WHERE own.id = ? AND +d.state = 'delivered' ORDER BY d.round DESC LIMIT {MAX_EARLIER_ROUNDS}"""


def list_earlier_digests(db: sqlite3.Connection, row: int) -> list[str]:
    """Returns the SHA-256 in hex of each stored body that the last rounds of a delivery have delivered."""
    digests = [
        of_file if data is None else sha256(data).digest() for of_file, data, _ in db.execute(_DELIVERED, (row,))
    ]
    return sorted({digest.hex() for digest in digests if digest})
