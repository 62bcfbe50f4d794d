"""Finds and removes a subject's value in the fields of other people's messages.

It can be in the name of a shared file that its parts have inherited, and in the reason that the copy of a dead letter
has from its batch.
"""

import sqlite3
from collections.abc import Callable, Collection, Iterator
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from esb.engine.store.outbox.rows import HELD_STATES, pack, unpack_values
from esb.engine.store.records import SentRecord
from esb.engine.store.staged import inherited
from esb.features.erasure.store.batch_responses import without_response
from esb.features.erasure.store.subject import ERASED, Subject
from esb.message.delivery_marks import VARIABLES_KEY

_SUCCESSORS: Final = """WITH RECURSIVE later (id) AS (SELECT value FROM json_each(?)
UNION SELECT m.id FROM message m JOIN later ON m.parent = later.id) SELECT id FROM later"""
_FIELDS: Final = f"""SELECT route, {inherited.HEADERS}, {inherited.SOURCE},
state IN {("open", *HELD_STATES)} OR EXISTS (SELECT 1 FROM delivery
WHERE message = m.id AND state IN ('dead', 'parked')) FROM message m WHERE id = ?"""
_OF_DELIVERIES: Final = {("delivery", "params"): "id", ("delivery", "note"): "id", ("sent", "record"): "delivery"}


def find_successors(db: sqlite3.Connection, rows: Collection[int]) -> set[int]:
    """These messages, and all that are made of them."""
    return {row for (row,) in db.execute(_SUCCESSORS, (msgspec.json.encode(list(rows)).decode(),))}


def find_mentions(
    db: sqlite3.Connection, subject: Subject, rows: Collection[int], find_hold: Callable[[int, str], str]
) -> Iterator[tuple[int, bool]]:
    """The messages among these with the value in a header or a source field, each with whether it must stay as it
    is for now: its route or its target may still need the field."""
    for row in rows:
        for route, headers, source, is_open in db.execute(_FIELDS, (row,)).fetchall():
            fields = unpack_values(headers), unpack_values(source)
            if _clean_fields(subject, *fields) != fields:
                yield row, bool(is_open or find_hold(row, route))


def erase_mention(db: sqlite3.Connection, subject: Subject, row: int) -> None:
    """Removes the value from the fields of a message, and from the addresses and headers that were made of them."""
    _, headers, source, _ = db.execute(_FIELDS, (row,)).fetchone()
    cleaned = _clean_fields(subject, unpack_values(headers), unpack_values(source))
    inherited.copy_to_parts(db, row, "headers", "source")
    db.execute("UPDATE message SET headers = ?, source = ? WHERE id = ?", (*(pack(it) for it in cleaned), row))
    deliveries = db.execute("SELECT id FROM delivery WHERE message = ?", (row,)).fetchall()
    if not subject.is_distinct:
        return
    for (table, column), key in _OF_DELIVERIES.items():
        for (number,) in deliveries:
            (cell,) = db.execute(f"SELECT {column} FROM {table} WHERE {key} = ?", (number,)).fetchone() or (None,)
            before = msgspec.msgpack.decode(cell) if isinstance(cell, bytes) else cell
            if (after := _clean(subject, before)) != before:
                if table == "sent":
                    after = _without_hash(msgspec.convert(after, SentRecord))
                cell = msgspec.msgpack.encode(after) if isinstance(cell, bytes) else after
                db.execute(f"UPDATE {table} SET {column} = ? WHERE {key} = ?", (cell, number))


def _without_hash(record: SentRecord) -> SentRecord:
    """Removes the hash of the request from a sent record, because it was made of the value too. With it a replay would
    take the erasure for a correction.
    """
    if record.request is None:
        return record
    return replace(record, request=replace(record.request, compared=b""))


def _clean_fields(subject: Subject, headers: dict[str, Any], source: dict[str, Any]) -> tuple[Any, Any]:
    """Returns a message's headers and source fields without the subject's value.

    A short value is in many fields by chance, and is removed only from the name of the file.
    """
    if "delivery" in source:
        reason = source.get("reason")
        if isinstance(reason, str):
            reason = without_response(reason)
            source = {**source, "reason": ERASED if subject.is_distinct and subject.is_in(reason) else reason}
    if subject.is_distinct:
        return _clean(subject, headers), _clean(subject, source)
    return headers, {name: _clean(subject, item) if name == "name" else item for name, item in source.items()}


def _clean(subject: Subject, tree: Any) -> Any:
    """Replaces each text in a tree that has the subject's value by "(erased)". The text goes whole, because the rest of
    a file's name may describe the person. Variables count as content, and stay.
    """
    if isinstance(tree, dict):
        return {name: item if name == VARIABLES_KEY else _clean(subject, item) for name, item in tree.items()}
    if isinstance(tree, list):
        return [_clean(subject, item) for item in tree]
    if isinstance(tree, bytes) and subject.is_in(tree.decode("utf-8", "replace")):
        return f"({ERASED})".encode()
    return f"({ERASED})" if isinstance(tree, str) and subject.is_in(tree) else tree
