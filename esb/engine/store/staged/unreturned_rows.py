"""The rows that a target has refused, and that the source of their file has yet to write into its file of bad rows."""

import sqlite3
from typing import Final

import msgspec

from esb.engine.store.encryption.key_names import scope_forms, stored_name
from esb.engine.store.outbox.idempotency.ledger import IS_KEY
from esb.engine.store.outbox.idempotency.source_ids import SOURCE_ID_LIFETIME_S
from esb.engine.store.outbox.rows import unpack_values
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import file_name
from esb.engine.store.sqlite.uid_index import row_of
from esb.engine.store.staged import inherited
from esb.plugin.sources import RefusedRows

MAX_DELAY_S: Final = 60.0
"""How long a refused row waits for the other rows of its file, so that the file is not written again for each."""
_PREFIX: Final = "unreturned:"
# `state` has the row of the refused part in the store, because a sealed key cannot be read.
_ADD: Final = "INSERT OR IGNORE INTO ledger (scope, key, message, state, expires) VALUES (?, ?, ?, ?, ?)"
_FIND: Final = f"""SELECT m.uid, m.route, {inherited.SOURCE}, l.refused FROM (
SELECT substr(message, {len(_PREFIX) + 1}) AS uid, json_group_array(CAST(state AS INTEGER)) AS refused,
min(expires) AS expires FROM ledger WHERE scope IN (SELECT value FROM json_each(?)) GROUP BY message) l
CROSS JOIN message m ON m.id = {row_of("l.uid")} WHERE l.expires <= ? OR (m.stage = ''
AND (SELECT 1 FROM message p WHERE p.parent = m.id AND +p.state = 'open' ORDER BY p.part DESC LIMIT 1) IS NULL)
LIMIT 1"""
_ANY: Final = f"SELECT 1 FROM ledger WHERE message GLOB '{_PREFIX}*' AND {IS_KEY} LIMIT 1"
_REMOVE: Final = f"""DELETE FROM ledger WHERE message = ? AND {IS_KEY}
AND CAST(state AS INTEGER) IN (SELECT value FROM json_each(?))"""


def add(transaction: Transaction, source: str, uid: str, row: int) -> None:
    """Records that the source must still return the refused part in this `row` of the file `uid`."""
    name = stored_name(transaction.db, (_PREFIX + source, str(row)))
    transaction.db.execute(_ADD, (*name, _PREFIX + uid, str(row), transaction.now + SOURCE_ID_LIFETIME_S))


def has_any(db: sqlite3.Connection) -> bool:
    """Whether any source has rows to return, now or later."""
    return db.execute(_ANY).fetchone() is not None


def find_file(db: sqlite3.Connection, source: str, now: float) -> RefusedRows | None:
    """A file of this source whose refused rows are to be returned now, without the content of its rows."""
    scopes = msgspec.json.encode(scope_forms(db, _PREFIX + source)).decode()
    if (found := db.execute(_FIND, (scopes, now + SOURCE_ID_LIFETIME_S - MAX_DELAY_S)).fetchone()) is None:
        return None
    uid, route, packed, refused = found
    about = unpack_values(packed)
    name = "-".join(filter(None, (about.get("archive"), file_name(about))))
    return RefusedRows(uid, route, name, about.get("folder", ""), msgspec.json.decode(refused))


def remove(db: sqlite3.Connection, file: RefusedRows) -> None:
    """Forgets the refused rows that the source has now written into its file of bad rows. Rows that were refused
    meanwhile stay.
    """
    db.execute(_REMOVE, (_PREFIX + file.message, msgspec.json.encode(file.refused).decode()))
