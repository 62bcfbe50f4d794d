"""Makes deliveries due before their next retry, to probe a target and when it works again."""

import sqlite3
from collections.abc import Sequence
from typing import Final

import msgspec

from esb.engine.store.encryption.statements import opened
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite.selects import select_value

CIRCUIT_OPEN: Final = "circuit_open"
"""A flag in the parameters of an attempt: the circuit breaker has put off the next one."""
RETRY_AFTER: Final = "retry_after"
"""Another flag: the target has set the time of the next one."""

_LAST_ATTEMPT = """JOIN attempt a ON a.delivery = d.id AND a.n = (SELECT max(n) FROM attempt WHERE delivery = d.id)
WHERE d.target = ? AND d.state = 'due' AND d.attempts > 0 AND d.due IS NOT NULL AND d.due > ?"""
_PARAMS = opened("a.params")
_DEFERRED = f"SELECT d.id FROM delivery d {_LAST_ATTEMPT} AND instr({_PARAMS}, ?) ORDER BY d.due LIMIT 1"
_FAILED = f"""SELECT d.id FROM delivery d INDEXED BY delivery_tried {_LAST_ATTEMPT} AND d.id > ? AND a.at <= ?
AND a.class IN ('transient', 'unknown', 'throttled', 'auth') AND NOT coalesce(instr({_PARAMS}, ?), 0)
ORDER BY d.id LIMIT ?"""
_DEFERRED_BEFORE = f"""SELECT id FROM (SELECT d.id, d.attempts FROM delivery d INDEXED BY delivery_tried {_LAST_ATTEMPT}
AND instr({_PARAMS}, ?) AND d.id <= ? ORDER BY d.id DESC LIMIT 100) ORDER BY attempts, id DESC LIMIT 1"""
_TRIED = "FROM delivery INDEXED BY delivery_tried WHERE target = ?1 AND state = 'due' AND attempts > 0"
_TRIED_RANGE = f"SELECT coalesce((SELECT min(id) {_TRIED}), 0), coalesce((SELECT max(id) {_TRIED}), 0)"
_GOLDEN_RATIO: Final = 0.618034
"""Its multiples spread evenly over a range, however many there are."""
_MAKE_DUE = "UPDATE delivery SET due = ? WHERE id = ?"
_IS_UNTRIED = "state = 'due' AND due IS NOT NULL AND cause = 'circuit-open'"
_UNTRIED = f"SELECT id FROM delivery WHERE target = ? AND {_IS_UNTRIED} AND due > ? ORDER BY due, id LIMIT ?"


def next_deferred(db: sqlite3.Connection, target: str, now: float) -> int | None:
    """Returns the row that the circuit breaker has put off for the longest time.

    One that was deferred without an attempt comes first: it would wait much longer, and the others may fail for reasons
    of their own.
    """
    untried = list_untried(db, target, now, limit=1)
    if untried:
        return untried[0]
    row = select_value(db, _DEFERRED, (target, now, _packed(CIRCUIT_OPEN)))
    return None if row is None else int(row)


def release_probe(transaction: Transaction, target: str, probe_number: int) -> None:
    """Makes one delivery due that the circuit breaker has deferred, to test whether its target works again.

    The probes rotate through three kinds: the next row, one of the newest, and one from anywhere between. So they find
    a tenant that works again behind the backlog of another.
    """
    db = transaction.db
    now = transaction.now
    rounds, kind = divmod(probe_number, 3)
    row = None
    if kind:
        first, last = db.execute(_TRIED_RANGE, (target,)).fetchone()
        if kind == 1:
            before = last
        else:
            fraction = (rounds + 1) * _GOLDEN_RATIO % 1
            before = first + int((last - first) * fraction)
        row = select_value(db, _DEFERRED_BEFORE, (target, now, _packed(CIRCUIT_OPEN), before))
    db.execute(_MAKE_DUE, (now, row or next_deferred(db, target, now)))


def release_failed(transaction: Transaction, target: str, until: float, after: int, limit: int) -> list[int]:
    """Retries at once the oldest deliveries to a target whose last attempt failed by the time `until`. It begins behind
    the row `after`, and returns the rows.
    """
    parameters = (target, transaction.now, after, until, _packed(RETRY_AFTER), limit)
    rows = [number for (number,) in transaction.db.execute(_FAILED, parameters)]
    transaction.db.executemany(_MAKE_DUE, [(transaction.now, number) for number in rows])
    return rows


def list_untried(db: sqlite3.Connection, target: str, now: float, limit: int) -> list[int]:
    """Returns the first rows that the circuit breaker has deferred without an attempt."""
    return [number for (number,) in db.execute(_UNTRIED, (target, now, limit)).fetchall()]


def release_untried(transaction: Transaction, rows: Sequence[int]) -> None:
    """Makes deliveries due that the circuit breaker has deferred without an attempt, unless they have changed since
    they were listed.
    """
    transaction.db.executemany(f"{_MAKE_DUE} AND {_IS_UNTRIED}", [(transaction.now, number) for number in rows])


def release_unmounted(transaction: Transaction, target: str) -> None:
    """Makes the target's deliveries due that have waited for a network share to be mounted."""
    transaction.db.execute(
        "UPDATE delivery SET due = :now"
        " WHERE target = :target AND state = 'due' AND due IS NOT NULL AND due > :now AND cause = 'unmounted'",
        {"now": transaction.now, "target": target},
    )


def _packed(flag: str) -> bytes:
    """Returns the MessagePack bytes by which this flag is found, set to true, in stored parameters."""
    return msgspec.msgpack.encode(flag) + msgspec.msgpack.encode(True)
