"""Recognises a repeat whose JSON is written otherwise. Many senders serialise a map anew for each attempt."""

from __future__ import annotations

import json
import sqlite3
from decimal import Decimal
from operator import itemgetter
from pathlib import Path
from typing import Any, Final

from esb.engine.store.records import NewBody
from esb.engine.store.sqlite import body_table
from esb.engine.store.sqlite.body_file import body_file_of
from esb.message.value_rules import with_keys

MAX_COMPARED_BYTES: Final = 1_000_000
"""Larger bodies count as different: they are compared within a transaction, for which all senders wait."""

_BODY: Final = f"SELECT {body_table.content()}, b.size FROM message m JOIN body b ON b.id = m.body WHERE m.uid = ?"


def stored_body(db: sqlite3.Connection, uid: str) -> NewBody | None:
    """The body with which a message was accepted; None when it is no longer stored."""
    found = db.execute(_BODY, (uid,)).fetchall()
    return next((NewBody(data=data, file=file, size=size) for data, file, size in found), None)


def is_same_json(db: sqlite3.Connection, first: NewBody | None, second: NewBody, *, by_value: bool = False) -> bool:
    """Whether both bodies are JSON that differs only in the order of keys, in blanks and in escapes. `by_value`
    allows any spelling of each value."""
    if first is None or max(first.size, second.size) > MAX_COMPARED_BYTES:
        return False
    try:
        read = _keys if by_value else _values
        return bool(read(_read(db, first)) == read(_read(db, second)))
    except (ValueError, ArithmeticError, RecursionError, OSError):
        return False


def _read(db: sqlite3.Connection, body: NewBody) -> bytes:
    if body.file is None:
        return body.data or b""
    _, _, database = db.execute("PRAGMA database_list").fetchone()
    return body_file_of(Path(database).parent, body.file).read()


def _keys(body: bytes) -> Any:
    return with_keys(json.loads(body, parse_float=Decimal))


def _values(body: bytes) -> Any:
    """Numbers keep their digits, as bytes, so that none is rounded or equals a text or a boolean."""
    return json.loads(
        body,
        parse_int=str.encode,
        parse_float=str.encode,
        object_pairs_hook=lambda pairs: tuple(sorted(pairs, key=itemgetter(0))),
    )
