"""Reads the business keys and the ids of messages. Never writes."""

from __future__ import annotations

import json
import sqlite3
import unicodedata
from collections.abc import Sequence

from esb.store.operator.message_queries import MESSAGE, MessageRow, message_row


def read_messages(db: sqlite3.Connection, uids: Sequence[str]) -> list[MessageRow]:
    """The stored messages with these ids."""
    rows = db.execute(f"{MESSAGE} WHERE m.uid IN (SELECT value FROM json_each(?))", (json.dumps(uids),))
    return [message_row(row) for row in rows.fetchall()]


def find_spellings(db: sqlite3.Connection, text: str) -> list[str]:
    """The spellings of a text, in any capitals, with which stored keys begin. It walks the index of the keys letter by
    letter. An index of its own would cost time whenever a message is accepted."""
    found: dict[str, None] = {}
    for form in dict.fromkeys((text, unicodedata.normalize("NFC", text), unicodedata.normalize("NFD", text))):
        starts = [""]
        for letter in form:
            cases = dict.fromkeys((letter, letter.lower(), letter.upper()))
            starts = [start + case for start in starts for case in cases]
            if len(cases) > 1:
                starts = [start for start in starts if _begins_key(db, start)]
        found |= dict.fromkeys(start for start in starts if _begins_key(db, start))
    return list(found)


def _begins_key(db: sqlite3.Connection, start: str) -> bool:
    following = db.execute("SELECT min(value) FROM keyed WHERE value >= ?", (start,)).fetchone()[0]
    return following is not None and following.startswith(start)


def find_keys(db: sqlite3.Connection, text: str) -> list[tuple[str, str]]:
    """Name and value of the stored keys that have this value, in any capitals."""
    keys = []
    query = "SELECT min(name) FROM keyed WHERE value = ? AND name > ?"
    for value in find_spellings(db, text):
        name = ""
        while (name := db.execute(query, (value, name)).fetchone()[0]) is not None:
            keys.append((name, value))
    return keys


def has_name(db: sqlite3.Connection, name: str) -> bool:
    """Whether a stored message has a key of this name."""
    return db.execute("SELECT 1 FROM keyed WHERE name = ? LIMIT 1", (name,)).fetchone() is not None


def begins_uid(db: sqlite3.Connection, start: str) -> bool:
    """Whether the id of a stored message begins so."""
    return db.execute("SELECT 1 FROM message WHERE uid >= ?1 AND uid < ?1 || 'g'", (start,)).fetchone() is not None
