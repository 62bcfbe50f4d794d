"""The acknowledgements that sent documents wait for. An entry is written before its document is sent, so that no
answer can come too early."""

import sqlite3
from collections.abc import Sequence
from hashlib import sha256
from typing import Final, Literal

from msgspec import Struct

from esb.engine.store.encryption.statements import any_form, opened
from esb.engine.store.outbox.transaction import Transaction
from esb.plugin.declarations.numbering import Acknowledgement, Awaited

ENDED_LIFETIME_S: Final = 90 * 86400.0
"""The time in which a repeated or a second answer is still recognised."""
OPEN_LIFETIME_S: Final = 400 * 86400.0
"""The time after which a problem is deleted that no operator has closed."""
MAX_REASON_CHARS: Final = 500

State = Literal["waiting", "overdue", "refused"]

_IS_OPEN = "state IN ('waiting', 'refused')"
_IS_PROBLEM = f"{_IS_OPEN} AND (state = 'refused' OR (state = 'waiting' AND due <= :now))"
_COLUMNS = "id, title, target, messages, sent, due, iif(state = 'waiting' AND due <= :now, 'overdue', state), reason"
_PROBLEMS = f"""SELECT rowid AS n, * FROM awaited WHERE {_IS_OPEN} AND state = 'refused'
UNION ALL SELECT rowid, * FROM awaited WHERE {_IS_OPEN} AND state = 'waiting' AND due <= :now"""
_EXPECT = """INSERT INTO awaited (id, key, envelope, title, target, messages, attempt, sent, due, state, expires)
VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?) ON CONFLICT DO UPDATE SET
attempt = iif(state = 'unsent', excluded.attempt, ''), sent = iif(state = 'unsent', excluded.sent, sent),
due = iif(state = 'unsent', excluded.due, due), expires = max(expires, excluded.expires),
state = iif(state = 'unsent', excluded.state, state)"""
_WITHDRAW = "UPDATE awaited SET state = 'unsent' WHERE id = ? AND attempt = ? AND state = 'waiting'"
_KEY = any_form(":key")
_BEST_MATCH = f"""SELECT id, messages FROM awaited WHERE {{}}
ORDER BY {opened("answer")} <> :answer, state <> 'waiting', iif(state = 'waiting', rowid, -rowid) LIMIT 1"""
"""The entry that has had this answer, else the oldest that waits, else the newest: own numbers may repeat."""
_ANSWER = f"""UPDATE awaited SET state = :state, reason = :reason, answer = :answer, expires = :expires
WHERE {{}} AND messages = :messages AND {opened("answer")} <> :answer AND state <> 'refused'
AND (id = :id OR state = 'waiting' OR (:is_envelope AND state <> 'closed'))"""
_CLOSE = "UPDATE awaited SET state = 'closed', expires = :expires WHERE {} RETURNING title"


class Sending(Struct, frozen=True, kw_only=True):
    """One attempt to send a document. `ticket` is the same on every attempt, `attempt` is not."""

    ticket: bytes
    attempt: str
    target: str
    messages: Sequence[str]
    within_s: float
    parts: Sequence[Awaited]


class AwaitedDocument(Struct, frozen=True):
    """A document that is not acknowledged yet, or is refused. `messages` are uids, separated by blanks."""

    id: str
    title: str
    target: str
    messages: str
    sent: float
    due: float | None
    state: State
    reason: str


def expect(transaction: Transaction, sending: Sending) -> None:
    """Records that each part of a document waits for its acknowledgement, and sets the deadline. A repeat of a document
    that the partner may have keeps the first deadline.
    """
    now = transaction.now
    messages = " ".join(sending.messages)
    rows = [
        (
            _entry_id(sending, part),
            part.key,
            part.envelope,
            part.title,
            sending.target,
            messages,
            sending.attempt,
            now,
            now + sending.within_s,
            "waiting" if part.is_due else "sent",
            now + sending.within_s + (OPEN_LIFETIME_S if part.is_due else ENDED_LIFETIME_S),
        )
        for part in sending.parts
    ]
    transaction.db.executemany(_EXPECT, rows)


def withdraw(transaction: Transaction, sending: Sending) -> None:
    """Ends the wait for acknowledgements after an attempt that has not reached the partner, unless an earlier attempt
    may have.
    """
    transaction.db.executemany(_WITHDRAW, [(_entry_id(sending, part), sending.attempt) for part in sending.parts])


def _entry_id(sending: Sending, part: Awaited) -> str:
    return sha256(sending.ticket + f"{part.envelope} {part.key}".encode()).hexdigest()[:16]


def record(transaction: Transaction, answer: Acknowledgement) -> bool:
    """Records a partner's acknowledgement: it ends the wait, or notes the refusal. Returns False when nothing with this
    key was sent. A refusal stays until an operator closes it. An accepted envelope ends no wait for its parts.
    """
    db = transaction.db
    given = {"key": answer.key, "answer": answer.id}
    for condition, is_envelope in ((f"key IN {_KEY}", False), (f"envelope IN {_KEY} AND envelope <> ''", True)):
        found = db.execute(_BEST_MATCH.format(condition), given).fetchone()
        if found is None:
            continue
        awaited_id, messages = found
        if answer.refusal or not is_envelope:
            outcome = {
                "id": awaited_id,
                "messages": messages,
                "is_envelope": is_envelope,
                "state": "refused" if answer.refusal else "accepted",
                "reason": answer.refusal[:MAX_REASON_CHARS],
                "expires": transaction.now + (OPEN_LIFETIME_S if answer.refusal else ENDED_LIFETIME_S),
            }
            db.execute(_ANSWER.format(condition), given | outcome)
        return True
    return False


def read_open(db: sqlite3.Connection, now: float, limit: int, target: str | None = None) -> list[AwaitedDocument]:
    """Reads the sent documents that a partner has refused, then those that wait for an acknowledgement, by their
    deadline.
    """
    is_selected = f"{_IS_OPEN} AND (:target IS NULL OR target = :target)"
    query = f"SELECT {_COLUMNS} FROM awaited WHERE {is_selected} ORDER BY state, due LIMIT :limit"
    return [AwaitedDocument(*row) for row in db.execute(query, {"now": now, "limit": limit, "target": target})]


def read_problems(db: sqlite3.Connection, now: float, limit: int) -> tuple[list[AwaitedDocument], int]:
    """Reads the newest documents that are refused or whose acknowledgement is overdue, and the number of all such
    documents.
    """
    given = {"now": now, "limit": limit}
    rows = db.execute(f"SELECT {_COLUMNS} FROM ({_PROBLEMS}) ORDER BY n DESC LIMIT :limit", given).fetchall()
    total = len(rows) if len(rows) < limit else db.execute(f"SELECT count(*) FROM ({_PROBLEMS})", given).fetchone()[0]
    return [AwaitedDocument(*row) for row in rows], total


def close(transaction: Transaction, ids: Sequence[str], target: str | None = None) -> list[str]:
    """Stops awaiting and reporting the documents with these ids, and all refused or overdue ones of `target`. Returns
    their titles.
    """
    db = transaction.db
    given = {"now": transaction.now, "expires": transaction.now + ENDED_LIFETIME_S}
    rows = [row for item in ids for row in db.execute(_CLOSE.format(f"id = :id AND {_IS_OPEN}"), given | {"id": item})]
    if target is not None:
        rows += db.execute(_CLOSE.format(f"target = :target AND {_IS_PROBLEM}"), given | {"target": target})
    return [title for (title,) in rows]


def delete_expired(transaction: Transaction, limit: int) -> int:
    """Deletes up to `limit` expired records of awaited acknowledgements; returns how many."""
    query = "DELETE FROM awaited WHERE rowid IN (SELECT rowid FROM awaited WHERE expires <= ? LIMIT ?)"
    return transaction.db.execute(query, (transaction.now, limit)).rowcount
