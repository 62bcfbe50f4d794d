"""Compares the body of a message with that of the first message under the same key."""

import json
import sqlite3
from contextlib import suppress
from decimal import Decimal
from operator import itemgetter
from typing import Any, Final

from esb.engine.store.records import Acceptance, NewBody, Stored
from esb.engine.store.sqlite import body_table
from esb.engine.store.sqlite.uid_index import ROW_OF_UID
from esb.errors import BodyDamaged
from esb.message.values.value_rules import with_keys

MAX_COMPARED_BYTES: Final = 1_000_000
"""Larger bodies count as different: they are compared within a transaction, for which all senders wait."""

_STORED_BODY = f"""SELECT {body_table.content()}, b.size FROM message m JOIN body b ON b.id = m.body
WHERE m.id = {ROW_OF_UID}"""


def stored_body(db: sqlite3.Connection, uid: str) -> NewBody | None:
    """Returns the body with which a message was accepted; None when it is no longer stored."""
    rows = db.execute(_STORED_BODY, (uid,)).fetchall()
    return next((NewBody(data=data, file=file, size=size) for data, file, size in rows), None)


def is_same_json(db: sqlite3.Connection, first: NewBody | None, second: NewBody, *, by_value: bool = False) -> bool:
    """Whether both bodies are JSON that differs only in the order of keys, in blanks and in escapes.

    `by_value` allows any spelling of each value. Many senders serialise a map anew for each attempt.
    """
    if first is None or max(first.size, second.size) > MAX_COMPARED_BYTES:
        return False
    try:
        read = _json_by_value if by_value else _json_as_written
        return bool(read(_read_body(db, first)) == read(_read_body(db, second)))
    except ValueError, ArithmeticError, RecursionError, OSError:
        return False


def _read_body(db: sqlite3.Connection, body: NewBody) -> bytes:
    if body.file is None:
        return body.data or b""
    return body_table.file_of(db, body.file).read()


def _json_by_value(body: bytes) -> Any:
    """Parses JSON into a tree in which all spellings of a value are equal."""
    return with_keys(json.loads(body, parse_float=Decimal))


def _json_as_written(body: bytes) -> Any:
    """Parses JSON into a tree in which the order of keys does not count.

    Numbers keep their digits, as bytes, so that none is rounded or equals a text or a boolean.
    """
    return json.loads(
        body,
        parse_int=str.encode,
        parse_float=str.encode,
        object_pairs_hook=lambda pairs: tuple(sorted(pairs, key=itemgetter(0))),
    )


def reuses_source_id(db: sqlite3.Connection, acceptance: Acceptance, first: Stored) -> bool:
    """Whether a source has given the id of the earlier message `first` to another body, although its repeats must be
    equal (no `may_differ`).
    """
    if first.elsewhere is not None:
        return first.elsewhere.match == "reused id"
    if acceptance.source_id is None or acceptance.may_differ:
        return False
    return has_other_body(db, acceptance.message.body, acceptance.payload, first)


def has_other_body(db: sqlite3.Connection, new: NewBody, digest: bytes, first: Stored) -> bool:
    """Whether a new body, with this digest, differs from the body of the first message with its id.

    An id of an earlier version or with a position has no digest. Then only the stored body shows a difference.
    """
    if first.digest and digest.startswith(first.digest):
        return False
    old = stored_body(db, first.uid)
    if old is None or (old.data is None and old.file is None):
        return bool(first.digest)
    if not first.digest and old.size == new.size:
        with suppress(OSError, BodyDamaged):
            if old.size > MAX_COMPARED_BYTES or _read_body(db, old) == _read_body(db, new):
                return False
    return not is_same_json(db, old, new)
