"""Converts the facts that format 22 had encoded in other columns. Only migrations know these encodings.

- A tab before its fingerprint marked a held item as outdated.
- The ledger had the inherited age of a part instead of a hash.
- A negative release number marked a row that repeats or corrects a failed one.
- Only its reason said that the order of a message is unknown.

A damaged cell stays as it is. It must not keep the bus from starting, and each query of it reports the damage.
"""

import sqlite3
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any, Final

import msgspec

from esb.engine.store.encryption.key_records import read_current_cipher
from esb.engine.store.encryption.sealing import iter_stored, open_cell, run_sealed
from esb.engine.store.outbox.rows import pack, unpack_values
from esb.errors import StoreCorrupt
from esb.message.cipher import Cipher
from esb.message.delivery_marks import RELEASED_KEY, UNATTENDED_KEY

_TAB: Final = "\t"
_CONVERSIONS: Final = (
    "UPDATE held SET is_outdated = 1 WHERE has_tab(fingerprint)",
    """UPDATE delivery SET fingerprint = without_tab(fingerprint)
    WHERE id IN (SELECT id FROM held WHERE is_outdated AND target <> '')""",
    """UPDATE message SET fingerprint = without_tab(fingerprint)
    WHERE id IN (SELECT id FROM held WHERE is_outdated AND target = '')""",
    """INSERT OR IGNORE INTO inherited_age
    SELECT plain_text(key), plain_text(sha256), expires FROM ledger WHERE scope = 'inherited age'""",
    "DELETE FROM ledger WHERE scope = 'inherited age'",
    """UPDATE message SET cause = 'order-unknown' WHERE id IN (SELECT id FROM held WHERE target = '')
    AND derived_cause('message', state, reason) = 'order-unknown'""",
)
_RELEASED: Final = "SELECT id FROM message WHERE made <> 'source' AND has_release(source) ORDER BY id DESC"
"""Parts come before their parent, because they may store only the fields that they add to those of the parent."""
_SOURCES: Final = "SELECT m.id, m.source, whole.source FROM message m LEFT JOIN message whole ON whole.id = m.parent"
_FAMILY: Final = f"{_SOURCES} WHERE m.parent = ?1 AND m.made = 'part' UNION ALL {_SOURCES} WHERE m.id = ?1"
_SHORTENED: Final = b"\x01"
"""The first byte of a source that `staged/inherited.py` has shortened."""


def add_functions(db: sqlite3.Connection, cipher: Cipher) -> None:
    """Adds the SQL functions that read the facts which format 22 of the store had encoded in other columns. They take
    cells as they are stored.
    """
    db.create_function("has_tab", 1, lru_cache(partial(_has_tab, cipher)))
    db.create_function("without_tab", 1, lru_cache(partial(_without_tab, cipher, read_current_cipher(db, cipher))))
    db.create_function("plain_text", 1, partial(_plain_text, cipher))
    db.create_function("has_release", 1, lambda cell: RELEASED_KEY in (_plain_text(cipher, cell) or ""))


def convert(db: sqlite3.Connection, cipher: Cipher) -> None:
    """Moves the facts that format 22 of the store had encoded in other columns to their own columns and fields, within
    the open transaction.
    """
    for statement in _CONVERSIONS:
        run_sealed(db, statement)
    current = read_current_cipher(db, cipher)
    for (released,) in db.execute(_RELEASED):
        for row, own, whole in iter_stored(db, _FAMILY, (released,)):
            with suppress(StoreCorrupt):
                source = _read_source(open_cell(cipher, own), open_cell(cipher, whole))
                if _is_negative(source):
                    cell = current.seal(pack(_with_own_field(source)))
                    run_sealed(db, "UPDATE message SET source = ? WHERE id = ?", (cell, row))
    for row, about in iter_stored(db, "SELECT rowid, about FROM state WHERE has_release(about)", ()):
        with suppress(msgspec.DecodeError):
            uid, last, headers, source, *others = msgspec.msgpack.decode(cipher.open(about))
            if _is_negative(source):
                cell = current.seal(pack([uid, last, headers, _with_own_field(source), *others]))
                run_sealed(db, "UPDATE state SET about = ? WHERE rowid = ?", (cell, row))


def _plain_text(cipher: Cipher, cell: str | bytes | None) -> str | None:
    try:
        plain: str | bytes | None = open_cell(cipher, cell)
    except StoreCorrupt:
        return None
    return plain.decode("latin-1") if isinstance(plain, bytes) else plain


def _has_tab(cipher: Cipher, cell: str) -> bool:
    return (_plain_text(cipher, cell) or "").startswith(_TAB)


def _without_tab(cipher: Cipher, current: Cipher, cell: str) -> str:
    return current.index(cipher.open_text(cell).removeprefix(_TAB)) if _has_tab(cipher, cell) else cell


def _read_source(own: bytes | None, whole: bytes | None) -> dict[str, Any]:
    if own and whole and own.startswith(_SHORTENED):
        return unpack_values(own[1:2] + whole[1:] + own[2:])
    return unpack_values(own)


def _is_negative(source: dict[str, Any]) -> bool:
    return bool(source.get(RELEASED_KEY, 0) < 0)


def _with_own_field(source: dict[str, Any]) -> dict[str, Any]:
    return {**source, RELEASED_KEY: -source[RELEASED_KEY], UNATTENDED_KEY: True}
