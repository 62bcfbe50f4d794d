"""Reads and ends the work that is left of a request, and of the messages that were made of it in these routes."""

import sqlite3
from collections.abc import Collection, Sequence
from typing import Any, Final

import msgspec

from esb.engine.store.outbox import transitions
from esb.engine.store.outbox.accounting import WAITING_STATES
from esb.engine.store.outbox.facts import IS_REQUEST
from esb.engine.store.outbox.idempotency import ledger
from esb.engine.store.outbox.rows import HELD_STATES, unpack_values
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import AWAITED_KINDS, REFUSED_VALUES, StoredDelivery
from esb.engine.store.sqlite.selects import Columns
from esb.engine.store.sqlite.uid_index import ROW_OF_UID

_UNFINISHED_STATES: Final = ("open", *HELD_STATES)
_FAMILY: Final = f"""WITH RECURSIVE family (id) AS (SELECT {ROW_OF_UID} UNION ALL
SELECT m.id FROM family CROSS JOIN message m ON m.parent = family.id
WHERE m.made IN {AWAITED_KINDS} AND m.route IN (SELECT value FROM json_each(?)))"""
_MESSAGE: Final = Columns("m.id, m.state, m.reason")
_UNFINISHED: Final = f"""{_FAMILY} SELECT {_MESSAGE} FROM family CROSS JOIN message m ON m.id = family.id
WHERE m.state IN {_UNFINISHED_STATES}"""
_DELIVERY: Final = Columns("d.id, d.target, d.state, d.expires, d.maybe_sent")
_UNDELIVERED: Final = f"""{_FAMILY} SELECT {_DELIVERY} FROM family CROSS JOIN delivery d ON d.message = family.id
WHERE d.state <> 'delivered'"""
_LAST_ATTEMPTS: Final = f"""{_FAMILY} SELECT d.target, a.params FROM family
CROSS JOIN delivery d ON d.message = family.id
LEFT JOIN attempt a ON a.delivery = d.id AND d.state <> 'delivered'
AND a.n = (SELECT max(n) FROM attempt WHERE delivery = d.id)"""
_IS_STAGED: Final = f"""SELECT 1 FROM message m WHERE id = {ROW_OF_UID} AND state = 'open' AND stage <> ''"""
_LAST: Final = f"""SELECT id FROM message m INDEXED BY message_time WHERE route = ? AND made = 'source'
AND accepted_at >= (SELECT accepted_at FROM message ORDER BY id DESC LIMIT 1) - ?
AND (state IN {_UNFINISHED_STATES} OR EXISTS (SELECT 1 FROM message WHERE parent = m.id))"""
_IS_STUCK: Final = f"""SELECT min(state = 'parked' AND expires IS NULL) FROM delivery
WHERE message = {ROW_OF_UID} AND {IS_REQUEST} AND state IN {WAITING_STATES}"""


def waits_for_operator(db: sqlite3.Connection, uid: str) -> bool:
    """Whether the step of a message waits only for parked requests, and has no timeout that would end the wait."""
    (is_stuck,) = db.execute(_IS_STUCK, (uid,)).fetchone()
    return bool(is_stuck)


def read_last_requests(db: sqlite3.Connection, route: str, seconds: float) -> list[int]:
    """Returns the rows of a route's messages that may have work left, among those accepted within `seconds` before the
    store's newest message.
    """
    return [row for (row,) in db.execute(_LAST, (route, seconds))]


def read_unfinished(db: sqlite3.Connection, uid: str, routes: Sequence[str]) -> list[Any]:
    """Returns the open or held messages among the request `uid` and the messages made of it in these routes."""
    return list(map(_MESSAGE.read, db.execute(_UNFINISHED, (uid, msgspec.json.encode(routes)))))


def read_undelivered(db: sqlite3.Connection, uid: str, routes: Sequence[str]) -> list[Any]:
    """Returns the deliveries of a request, and of the messages made of it, that have not succeeded."""
    return list(map(_DELIVERY.read, db.execute(_UNDELIVERED, (uid, msgspec.json.encode(routes)))))


def read_refused_values(db: sqlite3.Connection, uid: str, routes: Sequence[str]) -> list[tuple[str, Sequence[str]]]:
    """Returns the target of each delivery of a request and of the messages made of it, with the digests of the values
    that it has refused in the last attempt.
    """
    rows = db.execute(_LAST_ATTEMPTS, (uid, msgspec.json.encode(routes)))
    return [(target, unpack_values(params).get(REFUSED_VALUES, ())) for target, params in rows]


def expire_unfinished(
    transaction: Transaction, uid: str, routes: Sequence[str], reason: str
) -> tuple[dict[int, str], list[StoredDelivery]]:
    """Expires all unfinished messages and deliveries of a request. Returns the targets of the ended deliveries by row,
    and the deliveries that they had blocked.
    """
    db = transaction.db
    ended = {row.id: row.target for row in read_undelivered(db, uid, routes) if row.state in (*WAITING_STATES, "dead")}
    promoted = [due for row in ended for due in transitions.end_delivery(transaction, row, "expired", recounts=False)]
    transaction.erased_deliveries = ended.keys()
    for message in read_unfinished(db, uid, routes):
        transitions.expire_message(transaction, message.id, message.reason or reason)
    return ended, [row for row in promoted if row.row not in ended]


def is_unsent(row: Any) -> bool:
    """Whether an undelivered row waits for an attempt within its caller's time, and no earlier one can have arrived."""
    return row.state == "due" and row.expires is not None and not row.maybe_sent


def expire_unsent(
    transaction: Transaction, uid: str, target: str, routes: Sequence[str], stopped: Collection[int], reason: str
) -> tuple[dict[int, str], list[StoredDelivery]]:
    """Expires a request that has not been sent to its `target` yet, and frees its idempotency keys.

    Returns the targets of the ended deliveries by row, and the deliveries that they had blocked. Nothing ends if it may
    have arrived, or if lanes may still send it: they do not send the rows `stopped`. Without `routes` its other work
    goes on.
    """
    own = [row for row in read_undelivered(transaction.db, uid, routes) if row.target == target]
    if not all(row.id in stopped and is_unsent(row) for row in own):
        return {}, []
    if own:
        ended = {row.id: target for row in own}
        promoted = [due for row in ended for due in transitions.end_delivery(transaction, row, "expired", reason)]
    elif routes and transaction.db.execute(_IS_STAGED, (uid,)).fetchone():
        ended, promoted = expire_unfinished(transaction, uid, routes, reason)
    else:
        return {}, []
    ledger.release_keys(transaction, uid)
    return ended, promoted
