"""Responses of an old and a new target to the same message: kept until both are there, then counted by their
difference."""

import sqlite3
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec
from msgspec import Struct

from esb.engine.store.encryption.statements import opened
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import Settlement

MAX_WAITING_ANSWERS: Final = 10_000
"""Responses of one target that may wait for the other side. When there are more, the oldest are not compared."""
MAX_DIFFERENCES: Final = 100
"""Kinds of differences that are counted separately for one target."""
EQUAL: Final = "alike"
NOT_COMPARED: Final = "not compared"
OTHER_DIFFERENCES: Final = "other differences"
"""Counts the kinds beyond MAX_DIFFERENCES."""

_SAVE_ANSWER = """INSERT INTO heard (pair, old, target, message, at, answer) VALUES (?, ?, ?, ?, ?, ?)
ON CONFLICT (pair, old) DO UPDATE SET answer = excluded.answer"""
_PAIRS = """SELECT a.pair, a.target, a.message, a.answer, b.answer FROM heard a JOIN heard b
ON b.pair = a.pair AND b.old = 0 WHERE a.old = 1 ORDER BY a.at LIMIT ?"""
_DELETE_PAIR = "DELETE FROM heard WHERE pair = ?"
_WAITING = "SELECT target, count(*) FROM heard GROUP BY target"
_DELETE_OLDEST = """DELETE FROM heard WHERE pair IN (SELECT pair FROM heard WHERE target = ? ORDER BY at LIMIT ?)"""
_COUNT = """INSERT INTO comparison (target, what, n, first, last, example, message) VALUES (?, ?, ?, ?, ?, ?, ?)
ON CONFLICT (target, what) DO UPDATE SET n = n + excluded.n, last = excluded.last, example = excluded.example,
message = excluded.message"""
_KNOWN = "SELECT what FROM comparison WHERE target = ?"
_DIFFERENCES = f"""SELECT target, what, n, first, last, example, message FROM comparison
ORDER BY target, n DESC, {opened("what")}"""


class AnswerPair(Struct, frozen=True):
    """Both responses to one message, each an encoded DeliveryAnswer."""

    pair: str
    target: str
    message: str
    old: bytes
    new: bytes


class ResponseDifference(Struct, frozen=True):
    """A kind of difference: how often it occurred, with the last one as an example and its message. Times are seconds
    since the epoch."""

    target: str
    what: str
    n: int
    first: float
    last: float
    example: str = ""
    message: str = ""


def save_answer(transaction: Transaction, item: Settlement) -> None:
    """Saves the response of the old or the new target for comparison, in the transaction of the delivery's outcome."""
    side = item.shadow_answer
    message = item.delivery.uid
    assert side is not None
    answer = msgspec.msgpack.encode(side.answer)
    transaction.db.execute(_SAVE_ANSWER, (side.pair, side.old, side.target, message, transaction.now, answer))


def read_pairs(db: sqlite3.Connection, limit: int) -> list[AnswerPair]:
    """Messages that both sides have answered, the oldest first."""
    return [AnswerPair(*row) for row in db.execute(_PAIRS, (limit,))]


def count_differences(transaction: Transaction, found: Sequence[tuple[AnswerPair, str, str]]) -> None:
    """Records the results of comparing the responses of an old and a new target, and deletes the compared pairs.

    Each pair is counted under its kind of difference ("alike": none), with an example.
    """
    known: dict[str, set[str]] = {}
    for pair, what, example in found:
        if transaction.db.execute(_DELETE_PAIR, (pair.pair,)).rowcount:
            names = known.get(pair.target)
            if names is None:
                names = known[pair.target] = {name for (name,) in transaction.db.execute(_KNOWN, (pair.target,))}
            what = what if what in names or len(names) < MAX_DIFFERENCES else OTHER_DIFFERENCES
            names.add(what)
            transaction.db.execute(
                _COUNT, (pair.target, what, 1, transaction.now, transaction.now, example, pair.message)
            )


def count_waiting(db: sqlite3.Connection) -> dict[str, int]:
    """Counts, by compared target, the responses that still lack their counterpart from the old or the new target."""
    return dict(db.execute(_WAITING).fetchall())


def delete_waiting(transaction: Transaction, targets: Iterable[str]) -> None:
    """Deletes the waiting responses of targets that are no longer compared. Their counts stay."""
    transaction.db.executemany("DELETE FROM heard WHERE target = ?", [(target,) for target in targets])


def trim_waiting(transaction: Transaction) -> None:
    """Deletes the oldest responses when too many wait, and counts them as not compared."""
    for target, number in transaction.db.execute(_WAITING).fetchall():
        if number > MAX_WAITING_ANSWERS:
            missed = transaction.db.execute(_DELETE_OLDEST, (target, number - MAX_WAITING_ANSWERS)).rowcount
            transaction.db.execute(_COUNT, (target, NOT_COMPARED, missed, transaction.now, transaction.now, "", ""))


def read_differences(db: sqlite3.Connection) -> list[ResponseDifference]:
    """All differences, by target, the most frequent first."""
    return [ResponseDifference(*row) for row in db.execute(_DIFFERENCES)]


def read_totals(db: sqlite3.Connection) -> dict[str, dict[str, int]]:
    """How many responses were alike, differed and were not compared, by target."""
    found: dict[str, dict[str, int]] = {}
    for target, what, n in db.execute("SELECT target, what, n FROM comparison"):
        counts = found.setdefault(target, {"alike": 0, "differ": 0, "missed": 0})
        counts[{EQUAL: "alike", NOT_COMPARED: "missed"}.get(what, "differ")] += n
    return found


def reset_target(transaction: Transaction, target: str) -> None:
    """Deletes all counts of a target: its comparison begins anew."""
    transaction.db.execute("DELETE FROM comparison WHERE target = ?", (target,))
    transaction.db.execute("DELETE FROM heard WHERE target = ?", (target,))
