"""Finds and deletes the source message ids in the ledger.

The ledger's key of a source message id is `SOURCE:ID`. Where the message's uid is made of the id, it is `SOURCE;ROW`,
and the index of uids leads to the row. Such keys count up, however random the sender's ids are.
"""

import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Sequence

from esb.engine.store.encryption.key_names import SOURCE_ID_SCOPE, stored_names
from esb.engine.store.outbox.idempotency.ledger import ScopedKey
from esb.engine.store.outbox.rows import unpack_values
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import Acceptance
from esb.engine.store.sqlite import uid_index
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.sqlite.uid_index import ROW_OF_UID
from esb.engine.store.staged import inherited
from esb.message.ids import uid_of_source_id
from esb.message.source_names import receiving_source, source_name

SOURCE_ID_LIFETIME_S = 90 * 86400.0
"""Seconds for which a source message id is kept, unless its source declares a lifetime (`delete_outlived`)."""
_EXPIRY = "SELECT expires FROM ledger WHERE scope = ? AND key = ? AND message = ?"
_SOURCE_FIELDS = f"SELECT {inherited.SOURCE} FROM message m WHERE m.id = {ROW_OF_UID}"
_ENTRIES_OF_MESSAGE = "SELECT key FROM ledger WHERE message_row = ? AND message = ?"


def row_key(source: str, row: int) -> str:
    return f"{source};{row:012d}"


def find_row_keys(
    transaction: Transaction, acceptances: Iterable[Acceptance | None], all_keys: Sequence[Sequence[ScopedKey]]
) -> dict[ScopedKey, ScopedKey]:
    """Finds the source message ids that are saved as `SOURCE;ROW`, and returns these keys by their `SOURCE:ID`.

    Notes the uids that were not found in the transaction, so that the insert does not look them up again.
    """
    with_source_id = []
    for acceptance, keys in zip(acceptances, all_keys, strict=True):
        if keys and acceptance is not None:
            scope, _ = keys[0]
            if scope == SOURCE_ID_SCOPE:
                with_source_id.append((acceptance, keys[0]))
    uids = [acceptance.source_uid for acceptance, _ in with_source_id if acceptance.source_uid]
    rows: defaultdict[str, list[int]] = defaultdict(list)
    for uid, row in uid_index.find_entries(transaction.db, uids):
        rows[uid].append(row)
    transaction.absent_uids = set(uids).difference(rows)
    if not rows:
        return {}
    row_keys: dict[ScopedKey, ScopedKey] = {}
    for acceptance, name in with_source_id:
        key = find_row_key(transaction, acceptance.source, acceptance.source_uid, rows.get(acceptance.source_uid, ()))
        if key is not None:
            row_keys[name] = key
    return row_keys


def find_row_key(transaction: Transaction, source: str, uid: str, rows: Sequence[int]) -> ScopedKey | None:
    """Looks up the unexpired deduplication entry of a source for the message `uid`, and returns its key or None.

    The key has the form `SOURCE;ROW`. `rows` are the candidates from the index of uids.
    """
    for row in reversed(rows):
        key = (SOURCE_ID_SCOPE, row_key(source, row))
        expires = select_value(transaction.db, _EXPIRY, (*key, uid))
        if expires is not None and not transaction.is_expired(expires):
            return key
    return None


def find_uids_of_later_sources(db: sqlite3.Connection, route: str, uids: Sequence[str]) -> set[str]:
    """Returns the uids of messages that another source than the route's first has brought, also of pruned ones."""
    first = source_name(route, 0)
    found = set()
    for uid, row in uid_index.find_entries(db, uids):
        source = receiving_source(unpack_values(select_value(db, _SOURCE_FIELDS, (uid,))), route)
        keys = [key for (key,) in db.execute(_ENTRIES_OF_MESSAGE, (row, uid))]
        if source != first or (keys and row_key(first, row) not in keys):
            found.add(uid)
    return found


def delete_source_ids(transaction: Transaction, route: str, source: str, source_ids: Sequence[str]) -> None:
    """Deletes source message ids that cannot come again."""
    db = transaction.db
    names = stored_names(db, [(SOURCE_ID_SCOPE, f"{source}:{source_id}") for source_id in source_ids])
    db.executemany("DELETE FROM ledger WHERE scope = ? AND key = ?", names)
    entries = uid_index.find_entries(db, [uid_of_source_id(route, source_id) for source_id in source_ids])
    keys = [(SOURCE_ID_SCOPE, row_key(source, row), uid) for uid, row in entries]
    db.executemany("DELETE FROM ledger WHERE scope = ? AND key = ? AND message = ?", keys)
