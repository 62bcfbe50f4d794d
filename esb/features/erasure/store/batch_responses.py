"""The response to a batch, of which each member has a copy. It may repeat the data of all members."""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from collections.abc import Callable, Collection
from typing import Final

import msgspec

from esb.engine.store.outbox.delivery_batches import BATCH_NOTE
from esb.engine.store.outbox.rows import fingerprint
from esb.features.erasure.store.subject import ERASED, Subject

_IN: Final = "(SELECT value FROM json_each(?))"
_BATCHES: Final = f"SELECT batch FROM delivery WHERE batch <> '' AND message IN {_IN}"
_MEMBERS: Final = f"SELECT id, message FROM delivery WHERE batch <> '' AND batch IN {_IN}"
_REFUSED: Final = (
    "SELECT d.id, d.message, a.batch FROM attempt a JOIN delivery d ON d.id = a.delivery WHERE a.batch <> ''"
)
_TEXTS: Final = "SELECT m.route, d.error, d.note FROM delivery d JOIN message m ON m.id = d.message WHERE d.id = ?"


def without_response(text: str) -> str:
    """A note or a reason up to the id of its batch."""
    found = BATCH_NOTE.search(text)
    return text if found is None else text[: found.end()]


def erase_responses(
    db: sqlite3.Connection, subject: Subject, erased: Collection[int], find_hold: Callable[[int, str], str]
) -> int:
    """Deletes the copies that other messages have. Returns the number of copies that a hold keeps."""
    on_hold = 0
    for row, message in _find_other_members(db, set(erased)):
        route, error, note = db.execute(_TEXTS, (row,)).fetchone()
        if find_hold(message, route):
            on_hold += 1
            continue
        db.execute("DELETE FROM sent WHERE delivery = ?", (row,))
        db.execute("UPDATE attempt SET params = NULL, batch = '' WHERE delivery = ?", (row,))
        reason = f"its batch failed; the reason is {ERASED}" if subject.is_in(error) else without_response(error)
        if reason != error:
            query = "UPDATE delivery SET error = ?1, fingerprint = iif(fingerprint IS NULL, NULL, ?2) WHERE id = ?3"
            db.execute(query, (reason, fingerprint(reason), row))
        note = "" if subject.is_in(note) else without_response(note)
        db.execute("UPDATE delivery SET note = ? WHERE id = ?", (note, row))
    return on_hold


def _find_other_members(db: sqlite3.Connection, erased: set[int]) -> set[tuple[int, int]]:
    """Delivery and message of each. A member that `each` has refused has left its batch, which its attempt names."""
    batches = {name for (name,) in db.execute(_BATCHES, (msgspec.json.encode(erased).decode(),))}
    refused: defaultdict[str, set[tuple[int, int]]] = defaultdict(set)
    for row, message, batch in db.execute(_REFUSED):
        refused[batch].add((row, message))
        if message in erased:
            batches.add(batch)
    members = set(db.execute(_MEMBERS, (msgspec.json.encode(batches).decode(),)))
    members.update(*(refused[name] for name in batches))
    return {(row, message) for row, message in members if message not in erased}
