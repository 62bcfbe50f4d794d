"""Removes erased messages from the groups of aggregating steps. The groups go on with their other members."""

from __future__ import annotations

import sqlite3
from collections import Counter
from collections.abc import Callable, Collection

import msgspec

from esb.engine.store.outbox.rows import pack, unpack_values

_LAST, _HEADERS, _CALLER = 1, 2, 4
"""Places in `about`, which is a `GroupOrigin`: the row of the last member, its headers, source fields and caller."""
_REMOVE = "DELETE FROM item WHERE message IN (SELECT value FROM json_each(?)) RETURNING round, step, value IS NOT NULL"
_SHRINK = "UPDATE state SET about = ?1, held = max(held - ?2, 0), since = iif(held > ?2, since, NULL) WHERE rowid = ?3"
_NEWEST = """SELECT m.id, m.headers, m.source, m.caller FROM item i LEFT JOIN message m ON m.id = i.message
WHERE i.round = ? AND i.step = ? ORDER BY i.message DESC LIMIT 1"""


def read_members(db: sqlite3.Connection) -> set[int]:
    """The rows of all messages that are in an open group."""
    return {row for (row,) in db.execute("SELECT message FROM item")}


def erase_from_groups(db: sqlite3.Connection, erased: Collection[int], is_own_key: Callable[[str], bool]) -> int:
    """Returns the number of groups that have changed. An empty group is deleted when its key is the subject's, or when
    it would make a message of nothing. The others keep their state: a stream must not forget its next number."""
    removed = db.execute(_REMOVE, (msgspec.json.encode(list(erased)).decode(),)).fetchall()
    counts = Counter((number, step) for number, step, _ in removed)
    gathering = {(number, step) for number, step, has_value in removed if has_value}
    changed = 0
    for row, number, step, key, about in db.execute("SELECT rowid, round, step, key, about FROM state").fetchall():
        origin = msgspec.msgpack.decode(about) if about else None
        is_last = origin is not None and origin[_LAST] in erased
        if not (is_last or counts[number, step]):
            continue
        changed += 1
        newest = db.execute(_NEWEST, (number, step)).fetchone()
        if newest is None and ((number, step) in gathering or is_own_key(key)):
            db.execute("DELETE FROM state WHERE rowid = ?", (row,))
            continue
        if origin is not None and is_last:
            last, headers, source, caller = newest or (None, None, None, None)
            inherited = [unpack_values(headers), unpack_values(source), caller or ""]
            origin[_LAST], origin[_HEADERS : _CALLER + 1] = last or origin[_LAST], inherited
            about = pack(origin)
        db.execute(_SHRINK, (about, counts[number, step], row))
    return changed
