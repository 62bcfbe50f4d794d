"""The journal of actions as a hash chain. Every record is written, read for its hash, and redacted here.

The hash of a record covers the hash before it, its number, time, actor and kind, and a salted digest of its details
(object and reason). So the details can lose a person's value while all hashes stay. Hashes are over plain values."""

import hashlib
import os
import sqlite3
from collections.abc import Iterator
from typing import Any, Final

from msgspec import Struct

from esb.engine.store.outbox.transaction import Transaction

REDACT_ACTION: Final = "redact"
"""A record that names another one, and has the digest of its new details as its reason."""
RETENTION_ACTION: Final = "retention"
"""A record that has the digest of all gaps as its reason."""
IS_CHAIN_ACTION: Final = f"what IN ('{REDACT_ACTION}', '{RETENTION_ACTION}')"
"""The condition of the index `action_chain`."""
FIRST_HASH: Final = bytes(32)
_SALT_BYTES: Final = 16
_CHUNK_ROWS: Final = 5000

_COLUMNS = "rowid, at, actor, what, object, why"
_INSERT = """INSERT INTO action (at, actor, what, object, why, number, salt, digest, hash, plan)
VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"""


class Link(Struct, frozen=True):
    """A position in the hash chain of the journal: the number of a record and its hash."""

    number: int = 0
    hash: bytes = FIRST_HASH


class Record(Struct, frozen=True):
    """One record of the journal of actions (the audit log), with decrypted values and its hashes. `row` gives the
    order. Unlike `number` it may change with a copy of the file.
    """

    row: int
    at: float
    actor: str
    what: str
    object: str
    why: str
    number: int
    salt: bytes
    digest: bytes
    hash: bytes

    @property
    def link(self) -> Link:
        return Link(self.number, self.hash)

    @property
    def present_digest(self) -> bytes:
        """The digest of the details as they are now. After a redaction it differs from `digest`."""
        return hash_fields(self.salt.hex(), self.object, self.why)

    def follows(self, before: Link) -> bool:
        """Whether the record's number and hash are those that must follow the link `before`."""
        return self.link == next_link(before, self.at, self.actor, self.what, self.digest)


def hash_fields(*fields: str) -> bytes:
    """The SHA-256 of texts, each with its length in characters and a colon before it."""
    return hashlib.sha256("".join([f"{len(text)}:{text}" for text in fields]).encode()).digest()


def next_link(before: Link, at: float, actor: str, what: str, digest: bytes) -> Link:
    """The link of a record that follows `before`."""
    number = before.number + 1
    return Link(number, hash_fields(before.hash.hex(), str(number), f"{at:.6f}", actor, what, digest.hex()))


def append_record(
    transaction: Transaction, at: float, actor: str, what: str, object: str, why: str, plan: str = ""
) -> None:
    """Adds a record at the end of the chain. `plan` is the hash of the plan that it applies or signs."""
    db = transaction.db
    salt = os.urandom(_SALT_BYTES)
    digest = hash_fields(salt.hex(), object, why)
    link = next_link(read_head(db), at, actor, what, digest)
    db.execute(_INSERT, (at, actor, what, object, why, link.number, salt, digest, link.hash, plan))
    _save_head(db, link)


def redact_record(transaction: Transaction, row: int, object: str, why: str, actor: str) -> None:
    """Replaces the details of the record in this row, and records that. The old salt goes too, so that the removed
    value cannot be guessed from the digest. A record that was changed before goes on failing the verification.

    The records of redactions and of retention hold only numbers and digests, and stay as they are."""
    db = transaction.db
    salt = os.urandom(_SALT_BYTES)
    (record,) = read_records(db, "rowid = ?", row)
    if record.what in (REDACT_ACTION, RETENTION_ACTION) or (object, why) == (record.object, record.why):
        return
    is_intact = has_right_details(db, record)
    db.execute("UPDATE action SET object = ?, why = ?, salt = ? WHERE rowid = ?", (object, why, salt, row))
    proof = hash_fields(salt.hex(), object, why).hex() if is_intact else "it was changed before"
    append_record(transaction, transaction.now, actor, REDACT_ACTION, f"record {record.number}", proof)


def has_right_details(db: sqlite3.Connection, record: Record) -> bool:
    """Whether the object and reason of a record are unchanged since it was written, or since a recorded redaction."""
    if (digest := record.present_digest) == record.digest:
        return True
    later = read_records(db, f"{IS_CHAIN_ACTION} AND what = ? AND number > ?", REDACT_ACTION, record.number)
    return any((item.object, item.why) == (f"record {record.number}", digest.hex()) for item in later)


def read_records(
    db: sqlite3.Connection, condition: str, *values: Any, limit: int = -1, newest_first: bool = False
) -> Iterator[Record]:
    """Returns the records of the journal that meet an SQL condition. In a store before its migration they have no
    hashes.
    """
    chain = "number, salt, digest, hash" if is_chained(db) else "0, x'', x'', x''"
    order = "DESC" if newest_first else "ASC"
    query = f"SELECT {_COLUMNS}, {chain} FROM action WHERE {condition} ORDER BY rowid {order} LIMIT {limit}"
    return (Record(*row) for row in db.execute(query, values).fetchall())


def is_chained(db: sqlite3.Connection) -> bool:
    """Whether the journal has a hash chain. A store of an earlier release has none until a bus opens it."""
    return db.execute("SELECT 1 FROM sqlite_schema WHERE name = 'action_head'").fetchone() is not None


def read_head(db: sqlite3.Connection) -> Link:
    """Returns the last link of the journal's hash chain. It has a table of its own, so that no number is given out
    twice after records were cut off.
    """
    return Link(*db.execute("SELECT number, hash FROM action_head").fetchone() or ())


def _save_head(db: sqlite3.Connection, link: Link) -> None:
    db.execute("REPLACE INTO action_head (rowid, number, hash) VALUES (1, ?, ?)", (link.number, link.hash))


def chain_older_records(db: sqlite3.Connection) -> None:
    """Gives the records of an earlier release their numbers and hashes. Part of the migration."""
    link = Link()
    last_row = 0
    query = f"SELECT {_COLUMNS} FROM action WHERE rowid > ? ORDER BY rowid LIMIT {_CHUNK_ROWS}"
    while rows := db.execute(query, (last_row,)).fetchall():
        links = []
        for last_row, at, actor, what, object, why in rows:
            salt = os.urandom(_SALT_BYTES)
            digest = hash_fields(salt.hex(), object, why)
            link = next_link(link, at, actor, what, digest)
            links.append((link.number, salt, digest, link.hash, last_row))
        db.executemany("UPDATE action SET number = ?, salt = ?, digest = ?, hash = ? WHERE rowid = ?", links)
    _save_head(db, link)


class OperatorAction(Struct, frozen=True, kw_only=True):
    """An operator's action for the journal: its kind, its actor and its reason.

    `ahead` is the number of items that the same action has changed before. The due times of further items go on from
    there.
    """

    what: str
    actor: str = ""
    why: str = ""
    ahead: int = 0


def log_action(transaction: Transaction, act: OperatorAction, thing: str) -> None:
    """Appends an action on the object `thing` to the journal of actions."""
    append_record(transaction, transaction.now, act.actor, act.what, thing, act.why)
