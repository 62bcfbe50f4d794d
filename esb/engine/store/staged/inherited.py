"""A part stores a mark instead of the headers, source fields and configuration hash that its parent has stored.

Queries read these columns of `message m` through the expressions here, and call `copy_to_parts` before they change one
(`tests/repository/test_inherited_columns.py`). Pruning deletes a parent only after its last part.
"""

import sqlite3
from functools import cache, partial
from typing import Final

from esb.engine.store.encryption.statements import opened
from esb.engine.store.outbox.rows import MESSAGE_CELLS, PendingWrite
from esb.message.delivery_marks import VARIABLES_KEY

_OF_PARENT: Final = "(SELECT whole.{} FROM message whole WHERE whole.id = m.parent)"
_OWN = opened("m.source")
_WHOLE = opened(_OF_PARENT.format("source"))
_MARKED: Final = frozendict(
    headers=("m.headers = x''", _OF_PARENT.format("headers")),
    table_hash=("m.table_hash = '^'", _OF_PARENT.format("table_hash")),
    source=(
        f"m.made = 'part' AND substr({_OWN}, 1, 1) = x'01'",
        f"CAST(substr({_OWN}, 2, 1) || substr({_WHOLE}, 2) || substr({_OWN}, 3) AS BLOB)",
    ),
)
"""For each column: whether it has a mark, and its value then. Encryption leaves an empty value as it is."""
HEADERS, CONFIG_HASH, SOURCE = (f"iif({mark}, {value}, m.{column})" for column, (mark, value) in _MARKED.items())

_STORED: Final = "SELECT headers, table_hash, source FROM message WHERE id = ? AND made <> 'part'"
_MADE, _HEADERS, _HASH, _SOURCE = MESSAGE_CELLS.positions("made", "headers", "table_hash", "source")


def mark_inherited(db: sqlite3.Connection, parent: int, chunk: PendingWrite) -> None:
    """Replaces the headers, source fields and configuration hash in new parts by marks, where they equal those of the
    parent. Parts of a part get none, so that marks form no chain.
    """
    headers, config_hash, source = db.execute(_STORED, (parent,)).fetchone() or (None, None, None)
    shorten = cache(partial(_shorten_source, source))
    for at, row in enumerate(chunk.messages):
        if row[_MADE] == "part":
            cells = list(row)
            if headers and row[_HEADERS] == headers:
                cells[_HEADERS] = b""
            if row[_HASH] == config_hash:
                cells[_HASH] = "^"
            cells[_SOURCE] = shorten(row[_SOURCE])
            chunk.messages[at] = tuple(cells)


def _shorten_source(whole: bytes | None, own: bytes | None) -> bytes | None:
    """Saves space in the stored source fields of a part, by keeping only those that it adds to its parent's, such as
    `head`.

    The result is the mark for "inherited", the byte that counts the fields, and the added fields. A source with
    variables stays whole, because pruning removes them from each row.
    """
    if not whole or not own or not own.startswith(whole[1:], 1) or VARIABLES_KEY.encode() in own:
        return own
    return b"\x01" + own[:1] + own[len(whole) :]


def copy_to_parts(db: sqlite3.Connection, parent: int, *columns: str) -> None:
    """Copies a message's values of these columns into its parts, which so far only refer to them.

    Call it before the message's own values change.
    """
    for column in columns:
        mark, value = _MARKED[column]
        db.execute(f"UPDATE message AS m SET {column} = {value} WHERE m.parent = ? AND {mark}", (parent,))
