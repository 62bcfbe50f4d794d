"""The idempotency keys (`once`) of the rows in a part. A row is joined with others only if its key is new."""

import json
import sqlite3
from collections.abc import Mapping, Sequence
from typing import Final

from esb.engine.store.encryption.key_names import stored_names
from esb.engine.store.outbox.idempotency.ledger import SAVE_ENTRIES
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import PartKey
from esb.engine.store.sqlite.selects import select_rows, select_value
from esb.errors import StoreError

_KNOWN: Final = """SELECT wanted.key AS position FROM json_each(?) wanted
CROSS JOIN ledger ON ledger.scope = ? AND ledger.key = wanted.value"""


def find_known(db: sqlite3.Connection, scope: str, keys: Sequence[PartKey | None]) -> set[int]:
    """Returns the positions of the keys that may not be new: those in the ledger, and those that come earlier in the
    list.
    """
    if select_value(db, "SELECT 1 FROM keyring LIMIT 1"):  # it has the keys of other nodes
        return set(range(len(keys)))
    spellings = [(at, text) for at, key in enumerate(keys) if key for text in key.spellings]
    if not spellings:
        return set()
    names = stored_names(db, [(scope, str(text)) for _, text in spellings])
    found = select_rows(db, "position", _KNOWN, (json.dumps([key for _, key in names]), names[0][0]))
    known = {spellings[position][0] for (position,) in found}
    seen: set[str] = set()
    for at, text in spellings:
        if text in seen or "\0" in text:  # SQLite cuts a JSON text there
            known.add(at)
        seen.add(text)
    return known


def save_new(transaction: Transaction, scope: str, keys: Mapping[str, PartKey]) -> None:
    """Saves the keys of a part, each for the uid of its row. Raises StoreError if one is no longer new."""
    db = transaction.db
    if find_known(db, scope, list(keys.values())):
        raise StoreError("another message has taken the key of a row while its split was saved")
    names = stored_names(db, [(scope, key.text) for key in keys.values()])
    entries = [
        (*name, key.payload, uid, None, transaction.now + key.lifetime_s, "open")
        for name, (uid, key) in zip(names, keys.items(), strict=True)
    ]
    SAVE_ENTRIES.insert(db, entries)
