"""The counters, and the numbers that they have given. A ticket names one use, so that a repeat gets the same
numbers."""

import sqlite3
from collections.abc import Mapping, Sequence
from typing import Final

import msgspec
from msgspec import Struct

from esb.engine.store.counter_guards import DOUBT_KEY, OWNER_KEY, cast_doubt, read_owner
from esb.engine.store.encryption.sealing import index_of
from esb.engine.store.encryption.statements import opened
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite import cursor_table
from esb.engine.store.sqlite.selects import select_value

MAX_NUMBER: Final = 999_999_999
"""The number after which a counter begins again at 1."""
MAX_NAME_CHARS: Final = 200
TICKET_LIFETIME_S: Final = 90 * 86400.0
FAILED_LIFETIME_S: Final = 400 * 86400.0
"""The lifetime after a failed attempt: a dead letter may be released much later."""
_NEXT = f"""INSERT INTO counter (name, last, at) VALUES (?, 1, ?)
ON CONFLICT DO UPDATE SET last = last % {MAX_NUMBER} + 1, at = excluded.at RETURNING last"""
_SAVE_TICKET = """INSERT INTO counted (ticket, numbers, expires) VALUES (?, ?, ?)
ON CONFLICT DO UPDATE SET numbers = excluded.numbers, expires = max(expires, excluded.expires)"""
_RAISE = """INSERT INTO counter (name, last, at) VALUES (?, ?, ?)
ON CONFLICT DO UPDATE SET last = excluded.last, at = excluded.at WHERE excluded.last > last"""
_RETRY = """UPDATE delivery INDEXED BY delivery_due SET due = :now
WHERE state = 'due' AND due IS NOT NULL AND due > :now AND cause = 'unnumbered' RETURNING target"""
_decode = msgspec.msgpack.Decoder(tuple[list[str], list[int]]).decode


class Counter(Struct, frozen=True):
    """A counter. `at` is the time of its last change. While `doubt` has a reason, it gives no new number."""

    name: str
    last: int
    at: float
    doubt: str

    @property
    def next(self) -> int:
        """The number that it gives next."""
        return self.last % MAX_NUMBER + 1


def save_owner(transaction: Transaction, node: str) -> None:
    """Records that another store owns the counters, and deletes those of this one."""
    cursor_table.save(transaction.db, *OWNER_KEY, node.encode())
    transaction.db.execute("DELETE FROM counter")


def take_over(transaction: Transaction, *, had_owner: bool = False) -> None:
    """Makes this store the owner of the counters. They are uncertain if it knows another owner, or with `had_owner`."""
    db = transaction.db
    node = db.execute("SELECT id FROM node").fetchone()[0]
    known = read_owner(db)
    if known != node:
        cursor_table.save(db, *OWNER_KEY, node.encode())
        if had_owner or known:
            cast_doubt(transaction, "another node had them, and its numbers are not known here")


def confirm_all(transaction: Transaction) -> None:
    """Clears the doubt that stops the counters, so that all continue from their present numbers."""
    cursor_table.delete(transaction.db, *DOUBT_KEY)


def retry_waiting(transaction: Transaction) -> set[str]:
    """Makes the deliveries due that were put off because of the counters; returns their targets."""
    return {target for (target,) in transaction.db.execute(_RETRY, {"now": transaction.now})}


def read_doubt(db: sqlite3.Connection) -> str:
    """The reason why the counters are uncertain; "" when they are not."""
    return (cursor_table.read(db, *DOUBT_KEY) or b"").decode()


def read_counters(db: sqlite3.Connection, name: str | None = None) -> list[Counter]:
    """All counters by name, or the one with this name."""
    doubt = read_doubt(db)
    given = () if name is None else (index_of(db, name),)
    rows = db.execute(f"SELECT * FROM counter {'WHERE name = ?' if given else ''} ORDER BY {opened('name')}", given)
    return [Counter(found, last, at, "" if confirmed else doubt) for found, last, at, confirmed in rows]


def read_stopped(db: sqlite3.Connection) -> list[Counter]:
    """Reads the counters that give no numbers until an operator confirms or sets them."""
    return [item for item in read_counters(db) if item.doubt] if read_doubt(db) else []


def set_next(transaction: Transaction, name: str, number: int) -> None:
    """Sets the next number of a counter, which may be new."""
    transaction.db.execute("INSERT OR REPLACE INTO counter VALUES (?, ?, ?, 1)", (name, number - 1, transaction.now))


def find_given(transaction: Transaction, tickets: Sequence[bytes], names: Sequence[str]) -> list[int] | None:
    """Returns the numbers that the same counters have given before under one of these tickets (idempotency keys), or
    None.
    """
    for ticket in tickets:
        found = select_value(transaction.db, "SELECT numbers FROM counted WHERE ticket = ?", (ticket,))
        if found is None:
            continue
        given = _decode(found)
        if given[0] == list(names):
            return given[1]
    return None


def find_stopped(transaction: Transaction, names: Sequence[str]) -> Counter | None:
    """One of these counters that waits for an operator. Unknown ones are added, so that the operator sees them."""
    db = transaction.db
    distinct = dict.fromkeys(names)
    if not read_doubt(db):
        return None
    db.executemany("INSERT OR IGNORE INTO counter VALUES (?, 0, ?, 0)", [(name, transaction.now) for name in distinct])
    return next((item for name in distinct for item in read_counters(db, name) if item.doubt), None)


def count(transaction: Transaction, names: Sequence[str]) -> list[int]:
    """Advances each of these counters, and returns the numbers that they give. A name may come several times."""
    return [n for name in names for (n,) in transaction.db.execute(_NEXT, (name, transaction.now)).fetchall()]


def save_given(transaction: Transaction, tickets: Sequence[bytes], names: Sequence[str], given: Sequence[int]) -> None:
    """Saves the given numbers under each ticket (idempotency key), so that a repeat gets the same ones."""
    packed = msgspec.msgpack.encode((names, given))
    expires = transaction.now + TICKET_LIFETIME_S
    transaction.db.executemany(_SAVE_TICKET, [(ticket, packed, expires) for ticket in tickets])


def keep_longer(transaction: Transaction, tickets: Sequence[bytes]) -> None:
    """Remembers the numbers of a failed delivery for longer, under its tickets (idempotency keys)."""
    expires = transaction.now + FAILED_LIFETIME_S
    transaction.db.executemany("UPDATE counted SET expires = ? WHERE ticket = ?", [(expires, item) for item in tickets])


def merge(transaction: Transaction, node: str, counters: Mapping[str, int]) -> None:
    """Raises the counters to those of a former owner. If that changes one, numbers may have been given twice."""
    rows = [(name, last, transaction.now) for name, last in counters.items()]
    if transaction.db.executemany(_RAISE, rows).rowcount > 0:
        cast_doubt(transaction, f"node {node} had counted further, so numbers may have been given twice")


def delete_expired(transaction: Transaction, limit: int) -> int:
    """Deletes up to `limit` expired records of given numbers; returns how many."""
    query = "DELETE FROM counted WHERE ticket IN (SELECT ticket FROM counted WHERE expires <= ? LIMIT ?)"
    return transaction.db.execute(query, (transaction.now, limit)).rowcount


def clear(transaction: Transaction) -> None:
    """Lets every counter begin at 1, for a test."""
    transaction.db.execute("DELETE FROM counter")
    transaction.db.execute("DELETE FROM counted")
