"""Reads the business keys and the ids of messages. Never writes."""

import json
import sqlite3
import unicodedata
from collections.abc import Iterator, Sequence

from esb.engine.store.encryption.columns import fold_key
from esb.engine.store.encryption.sealing import cipher_of, read_stored
from esb.engine.store.encryption.statements import any_form
from esb.engine.store.journeys import MESSAGE, MessageRow, message_row
from esb.engine.store.outbox.file_names import fold_text
from esb.engine.store.parts.registry import require_alone
from esb.engine.store.sqlite.uid_index import ROWS_OF_UIDS, rows_beginning_with
from esb.message.cipher import GROUP_END


def read_messages(db: sqlite3.Connection, uids: Sequence[str]) -> list[MessageRow]:
    """The stored messages with these ids."""
    rows = db.execute(f"{MESSAGE} WHERE m.id IN {ROWS_OF_UIDS}", (json.dumps(uids),))
    found = [message_row(row) for row in rows.fetchall()]
    require_alone(db, [item.row for item in found])
    return found


def find_spellings(db: sqlite3.Connection, text: str) -> list[str]:
    """The spellings of a text, in any capitals, with which stored keys begin. An encrypted index has no order of
    letters: there a search folds each key, and one spelling stands for all."""
    return [fold_key(text)] if cipher_of(db).is_on else _plain_spellings(db, text)


def _plain_spellings(db: sqlite3.Connection, text: str) -> list[str]:
    """Finds the spellings of a text with which unencrypted keys begin, by walking their index letter by letter. An
    index of its own would cost time whenever a message is accepted.
    """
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


def _sealed_spellings(db: sqlite3.Connection, text: str) -> Iterator[str]:
    """The encrypted keys that are this text in any capitals."""
    query = "SELECT value FROM keyed WHERE value >= ? AND value < ? ORDER BY value LIMIT 1"
    for group in cipher_of(db).index_forms(fold_key(text))[:-1]:
        start = group
        end = f"{group}{GROUP_END}~"
        while found := read_stored(db, query, (start, end)):
            [(stored,)] = found
            value = cipher_of(db).open_text(stored)
            start = f"{stored} "
            if fold_text(value) == fold_text(text) or value == text.upper():
                yield value


def _begins_key(db: sqlite3.Connection, start: str) -> bool:
    following = db.execute("SELECT min(value) FROM keyed WHERE value >= ?", (start,)).fetchone()[0]
    return following is not None and following.startswith(start)


def find_keys(db: sqlite3.Connection, text: str) -> list[tuple[str, str]]:
    """Name and value of the stored keys that have this value, in any capitals."""
    keys = []
    query = f"SELECT min(name) FROM keyed WHERE value IN {any_form('?')} AND name > ?"
    for value in dict.fromkeys((*_plain_spellings(db, text), *_sealed_spellings(db, text))):
        name = ""
        while (name := db.execute(query, (value, name)).fetchone()[0]) is not None:
            keys.append((name, value))
    return keys


def has_name(db: sqlite3.Connection, name: str) -> bool:
    """Whether a stored message has a key of this name."""
    return db.execute("SELECT 1 FROM keyed WHERE name = ? LIMIT 1", (name,)).fetchone() is not None


def begins_uid(db: sqlite3.Connection, start: str) -> bool:
    """Whether the ID of any stored message begins with this text."""
    return db.execute(rows_beginning_with("?1"), (start,)).fetchone() is not None
