"""Finds and erases the response to a batch. Each member has a copy of it, which may repeat the data of all members."""

import sqlite3
from collections import defaultdict
from collections.abc import Collection
from typing import Final

import msgspec

from esb.engine.store.outbox.delivery_batches import BATCH_NOTE
from esb.engine.store.outbox.rows import fingerprint
from esb.engine.store.sqlite.selects import select_value
from esb.features.erasure.store.subject import ERASED, Subject

_IN: Final = "(SELECT value FROM json_each(?))"
_BATCHES: Final = f"SELECT batch FROM delivery WHERE batch <> '' AND message IN {_IN}"
_MEMBERS: Final = f"SELECT id, message FROM delivery WHERE batch <> '' AND batch IN {_IN}"
_REFUSED: Final = (
    "SELECT d.id, d.message, a.batch FROM attempt a JOIN delivery d ON d.id = a.delivery WHERE a.batch <> ''"
)
_OF_BATCHES: Final = "SELECT id, message, error, note FROM delivery WHERE batch <> '' AND (error <> '' OR note <> '')"
_TEXTS: Final = "SELECT m.route, d.error, d.note FROM delivery d JOIN message m ON m.id = d.message WHERE d.id = ?"


def without_response(text: str) -> str:
    """Cuts a note or a reason behind the id of its batch, which removes the target's response."""
    found = BATCH_NOTE.search(text)
    return text if found is None else text[: found.end()]


def find_responses(db: sqlite3.Connection, subject: Subject, erased: Collection[int]) -> set[tuple[int, int]]:
    """Finds the deliveries of other messages whose copy of a batch response may have the subject's data. Returns the
    rows of delivery and message. Retention may have deleted the subject's member of a batch, so a response with the
    value counts too.
    """
    rows = db.execute(_OF_BATCHES) if subject.is_distinct else ()
    named = ((row, message) for row, message, *texts in rows if subject.is_in(texts))
    return {(row, message) for row, message in (*_find_other_members(db, set(erased)), *named) if message not in erased}


def find_route(db: sqlite3.Connection, delivery: int) -> str | None:
    """The route of a delivery; None when it was pruned."""
    route: str | None = select_value(db, _TEXTS, (delivery,))
    return route


def erase_response(db: sqlite3.Connection, subject: Subject, row: int) -> None:
    """Deletes a delivery's copy of the response to its batch."""
    _, error, note = db.execute(_TEXTS, (row,)).fetchone()
    db.execute("DELETE FROM sent WHERE delivery = ?", (row,))
    db.execute("UPDATE attempt SET params = NULL, batch = '' WHERE delivery = ?", (row,))
    reason = f"its batch failed; the reason is {ERASED}" if subject.is_in(error) else without_response(error)
    if reason != error:
        query = "UPDATE delivery SET error = ?1, fingerprint = iif(fingerprint IS NULL, NULL, ?2) WHERE id = ?3"
        db.execute(query, (reason, fingerprint(reason), row))
    note = "" if subject.is_in(note) else without_response(note)
    db.execute("UPDATE delivery SET note = ? WHERE id = ?", (note, row))


def _find_other_members(db: sqlite3.Connection, erased: set[int]) -> set[tuple[int, int]]:
    """Finds the members of the batches of the erased messages, as rows of delivery and message. A member that `each`
    has refused has left its batch, which its attempt names.
    """
    batches = {name for (name,) in db.execute(_BATCHES, (msgspec.json.encode(erased).decode(),))}
    refused: defaultdict[str, set[tuple[int, int]]] = defaultdict(set)
    for row, message, batch in db.execute(_REFUSED):
        refused[batch].add((row, message))
        if message in erased:
            batches.add(batch)
    members = set(db.execute(_MEMBERS, (msgspec.json.encode(batches).decode(),)))
    members.update(*(refused[name] for name in batches))
    return members
