"""Replies that come from messages made of another one: for the route that called it, and for the sender that waits.
Each is saved in the transaction of the plan or delivery that produced it."""

import sqlite3
from collections.abc import Sequence
from typing import Protocol

import msgspec
from msgspec import Struct

from esb.config.specs.components import ReplySpec
from esb.engine.store.encryption.statements import any_form, opened
from esb.engine.store.outbox import transitions
from esb.engine.store.outbox.accounting import WAITING_STATES
from esb.engine.store.outbox.facts import IS_TO_RECIPIENT
from esb.engine.store.outbox.idempotency import ledger
from esb.engine.store.outbox.rows import AWAITS_PARTS, HELD_STATES, NO_REPLY, unpack_response
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import SUCCESSOR_KINDS
from esb.engine.store.sqlite.uid_index import ROW_OF_UID, find_row
from esb.engine.store.staged import step_requests
from esb.engine.store.staged.passed_work import WITH_SUCCESSORS
from esb.message.causes import Cause
from esb.plugin.remote_steps import ROUTE_PREFIX, Answer, requested_route
from esb.plugin.targets import Reply

_TOP = f"""WITH RECURSIVE up (id, parent, made, stage) AS (SELECT id, parent, made, stage FROM message WHERE id = ?
UNION ALL SELECT m.id, m.parent, m.made, up.stage || m.stage FROM message m JOIN up ON m.id = up.parent
WHERE up.made IN {SUCCESSOR_KINDS}) SELECT m.id, m.uid, m.made, m.route, m.accepted_at, up.stage FROM up
JOIN message m ON m.id = up.id WHERE up.made NOT IN {SUCCESSOR_KINDS}"""
_QUESTION = """SELECT d.id, d.message, d.nr, d.target, d.state, d.expires FROM message c
JOIN delivery d ON d.message = c.parent AND d.target = ? || c.route AND d.nr = c.part
WHERE c.id = ?"""
_HAS_OPEN_WORK = f"""{WITH_SUCCESSORS} SELECT 1 FROM down WHERE stage <> ''
OR (state = 'open' AND NOT EXISTS (SELECT 1 FROM delivery WHERE message = down.id AND ended_at IS NULL))
OR (state = 'gathered' AND NOT EXISTS (SELECT 1 FROM down WHERE made = 'gathered')
AND NOT (EXISTS (SELECT 1 FROM down WHERE state IN {HELD_STATES})
AND EXISTS (SELECT 1 FROM down CROSS JOIN message m ON m.id = down.id WHERE {AWAITS_PARTS})))
OR EXISTS (SELECT 1 FROM delivery WHERE message = down.id AND target = :target AND {IS_TO_RECIPIENT}
AND ended_at IS NULL)
LIMIT 1"""
"""Something is still to be planned, waits for other messages, or is on its way to the target."""
_CAME_TO = f"""{WITH_SUCCESSORS} SELECT d.state, min({opened("d.error")})
FROM down CROSS JOIN delivery d ON d.message = down.id
WHERE d.target = :target AND d.{IS_TO_RECIPIENT} GROUP BY d.state"""
_SET_ASIDE = f"""{WITH_SUCCESSORS} SELECT state, reason FROM down WHERE (state IN ('quarantined', 'unmatched')
OR (state = 'dead' AND route = :route))
AND (:route IS NULL OR route = :route OR NOT EXISTS (SELECT 1 FROM down CROSS JOIN delivery d ON d.message = down.id))
LIMIT 1"""
_NOTE = "UPDATE message SET reason = ? WHERE id = ? AND reason = ''"
_NAMED = f"""SELECT id FROM message WHERE id = {ROW_OF_UID} UNION ALL
SELECT * FROM (SELECT message FROM keyed WHERE value IN {any_form("?")} ORDER BY message DESC LIMIT 100)"""
"""Messages that a reply may be for, by their uid (or a delivery id) and by their business keys."""
UID_LENGTH = 36
"""Characters of a message's uid; the id of a delivery begins with it."""
_ENDS = """UPDATE delivery SET expires = min(coalesce(expires, ?), ?) WHERE message = ? AND target = ?
AND ended_at IS NULL"""
"""A delivery that a sender waits for expires when the sender gives up."""
_REJECTED = f"""{WITH_SUCCESSORS} SELECT 1 FROM delivery
WHERE message IN (SELECT id FROM down) AND state = 'dead' AND cause = 'rejected'"""
_OPEN = f"SELECT 1 FROM waiting WHERE target GLOB '{ROUTE_PREFIX}*' AND rows > 0 LIMIT 1"


class Senders(Protocol):
    """Tells the store which replies the senders of routes wait for, and how to encode them."""

    def has_waiting(self) -> bool:
        """Whether the sender of any route waits for a reply."""
        ...

    def reply_spec(self, route: str, /) -> ReplySpec | None:
        """Returns which reply the sender of a route waits for, or None if it waits for no reply from a target or a
        route.
        """
        ...

    def encode_reply(self, uid: str, answer: Answer, /) -> bytes:
        """The bytes of an answer as a sender's reply is stored."""
        ...


class _NoSenders:
    """The null object for `Senders`: no sender waits for any reply."""

    def has_waiting(self) -> bool:
        return False

    def reply_spec(self, route: str) -> ReplySpec | None:
        return None

    def encode_reply(self, uid: str, answer: Answer) -> bytes:
        return b""


NO_SENDERS = _NoSenders()


class RootMessage(Struct, frozen=True):
    """The message that others were made of, and whose reply a sender or a calling step waits for. `staged` is not empty
    while a message on the path up to it has planning left.
    """

    row: int
    uid: str
    made: str
    route: str
    accepted_at: float
    staged: str


class RouteCall(Struct, frozen=True):
    """The request of a route to another one, as it is stored."""

    row: int
    message: int
    nr: int
    target: str
    state: str
    expires: float | None


def without_cookies(reply: bytes) -> bytes:
    """Removes the cookies from an encoded reply before it is stored, because a cookie is a login."""
    decoded = unpack_response(reply, Reply)
    return msgspec.msgpack.encode(msgspec.structs.replace(decoded, cookies=())) if decoded.cookies else reply


def answer_of_reply(reply: Reply) -> Answer:
    """Turns a target's reply into an Answer."""
    return Answer(
        status=reply.status, body=reply.body, media_type=reply.media_type, headers=reply.headers, further=reply.further
    )


def describe_unused_reply(*, has_reply: bool) -> str:
    """Returns the reason of a called message whose reply nobody takes."""
    return "its caller already had a reply" if has_reply else "late: no caller waits for its reply"


def describe_missing_reply(family: Sequence[tuple[str, str]]) -> str:
    """Returns why a called route gives no reply, from the state and the reason of each of its planned messages."""
    ends = [(state, reason) for state, reason in family if state != "open"]
    state, reason = next((end for end in ends if end[0] in HELD_STATES), (ends or [("", "")])[0])
    return ": ".join(filter(None, (NO_REPLY, "" if state == "done" else state, reason)))


def deliver_replies(transaction: Transaction, senders: Senders) -> None:
    """Delivers the answers of this transaction's messages to their waiting callers, and reports missing ones."""
    is_awaited = senders.has_waiting() or any(name.startswith(ROUTE_PREFIX) for name in transaction.entries.waiting)
    is_awaited = is_awaited or transaction.db.execute(_OPEN).fetchone() is not None
    unanswered: dict[int, RootMessage] = {}
    for row, answer, target in sorted(transaction.reply_notices, key=lambda item: item[1] is None):
        if answer is None and not is_awaited:
            break
        root = _find_root(transaction.db, row)
        if root is None:
            continue  # it was a repeat, and is not on disk
        if answer is not None and answer.to is not None:
            _match_reply(transaction, senders, row, answer)
        elif answer is not None and answer.is_refusal:
            _save_reply(transaction, senders, root, answer)
        elif root.made == "call":
            _answer_caller(transaction, senders, root, row, answer, target)
        elif root.made == "source":
            _answer_sender(transaction, senders, root, row, answer, target)
            if answer is None or not answer.status:
                unanswered[root.row] = root
    for root in unanswered.values():
        _report_no_reply(transaction, senders, root)


def _find_root(db: sqlite3.Connection, row: int) -> RootMessage | None:
    found = db.execute(_TOP, (row,)).fetchone()
    return None if found is None else RootMessage(*found)


def _answer_caller(
    transaction: Transaction, senders: Senders, root: RootMessage, row: int, answer: Answer | None, target: str
) -> None:
    """Answers the calling route: with the reply, with the answer that the called route waits for itself, or with the
    reason why none will come."""
    spec = senders.reply_spec(f"{ROUTE_PREFIX}{root.route}")
    if answer is not None and (
        target if spec is None else spec.target != (target or f"{ROUTE_PREFIX}{_read_route(transaction.db, row)}")
    ):
        return
    call = _read_call(transaction.db, root)
    if call is None or call.state not in WAITING_STATES:
        known = call is not None and call.state == "delivered"
        if answer is not None and answer.status and not known:
            step_requests.save_sender_answer(transaction, root.row, answer)  # for a release of the caller
        if answer is not None:
            transaction.db.execute(_NOTE, (describe_unused_reply(has_reply=known), row))
        return
    if spec is not None and not target and spec.late == "expire" and call.expires is not None:
        transaction.db.execute(_ENDS, (call.expires, call.expires, row, spec.target))
    answer = answer or step_requests.read_sender_answer(transaction.db, root.row)
    if answer is None and not root.staged:
        reason = _missing_reply_reason(transaction.db, root.row)
        if reason and (spec is None or _no_reply_reason(transaction.db, root.row, spec) is not None):
            answer = Answer(reason=reason)
    elif (
        answer is not None
        and not answer.status
        and spec is not None
        and _no_reply_reason(transaction.db, root.row, spec) is None
    ):
        return  # another part may be answered
    if answer is not None:
        is_rejected = not answer.status and _has_rejection(transaction.db, root.row)
        _end_call(transaction, call, answer, "rejected" if is_rejected else "")


def _has_rejection(db: sqlite3.Connection, called: int) -> bool:
    """Whether a target has refused an awaited delivery of a called message, or a request of its steps."""
    if db.execute(_REJECTED, {"top": called}).fetchone() is not None:
        return True
    family = [row for (row,) in db.execute(f"{WITH_SUCCESSORS} SELECT id FROM down", {"top": called})]
    of_steps = [answers for steps in step_requests.read_answers(db, family).values() for answers in steps.values()]
    return any(answer.rejected for answers in of_steps for answer in answers.values())


def _read_call(db: sqlite3.Connection, root: RootMessage) -> RouteCall | None:
    """The request that made a called message; None when the calling message is gone."""
    found = db.execute(_QUESTION, (ROUTE_PREFIX, root.row)).fetchone()
    return None if found is None else RouteCall(*found)


def _read_route(db: sqlite3.Connection, row: int) -> str:
    found: str = db.execute("SELECT route FROM message WHERE id = ?", (row,)).fetchone()[0]
    return found


def _missing_reply_reason(db: sqlite3.Connection, called: int) -> str:
    """Returns why a route that was called with this message will never reply; "" while it still may."""
    family = db.execute(f"{WITH_SUCCESSORS} SELECT stage, state, reason FROM down", {"top": called}).fetchall()
    if any(stage for stage, _, _ in family):
        return ""
    return describe_missing_reply([(state, reason) for _, state, reason in family])


def _end_call(transaction: Transaction, call: RouteCall, answer: Answer, cause: Cause = "") -> None:
    """Ends the request, so that the calling message goes on."""
    transitions.end_call(transaction, call.row, "delivered" if answer.status else "dropped", answer.reason, cause)
    if answer.status:
        step_requests.save_answer(transaction, call, answer)


def _answer_sender(
    transaction: Transaction, senders: Senders, root: RootMessage, row: int, answer: Answer | None, target: str
) -> None:
    """Saves an answer as the reply for the waiting sender of the root message, if it comes from the target or route
    that this sender waits for.
    """
    spec = senders.reply_spec(root.route)
    if spec is None or spec.target is None:
        return
    if answer is not None and not answer.status and target == spec.target and requested_route(target) is not None:
        if step_requests.read_sender_answer(transaction.db, root.row) is None:
            _save_reply(transaction, senders, root, answer)  # the delivery whose response that route awaits has failed
        return
    if root.row == row and target and root.accepted_at + spec.timeout > transaction.now:
        return  # its sender gets the result of the delivery itself
    if not target and spec.late == "expire":
        expires_at = root.accepted_at + spec.timeout
        transaction.db.execute(_ENDS, (expires_at, expires_at, row, spec.target))
    if (
        answer is not None
        and answer.status
        and spec.target == (target or f"{ROUTE_PREFIX}{_read_route(transaction.db, row)}")
    ):
        _save_reply(transaction, senders, root, answer)


def _report_no_reply(transaction: Transaction, senders: Senders, root: RootMessage) -> None:
    """Notifies the sender that no reply will come, once that is certain."""
    spec = senders.reply_spec(root.route)
    if spec is None:
        return
    reason = _no_reply_reason(transaction.db, root.row, spec)
    if reason:
        _save_reply(transaction, senders, root, Answer(reason=reason))


def no_reply_reason(db: sqlite3.Connection, uid: str, spec: ReplySpec) -> str | None:
    """Returns why the sender of an ended message gets no reply from the messages made of it. The result is "" if
    nothing failed, and None while a reply may still come.
    """
    found = find_row(db, uid)
    return "" if found is None else _no_reply_reason(db, found, spec)


def _no_reply_reason(db: sqlite3.Connection, top: int, spec: ReplySpec) -> str | None:
    """Returns why the message in the row `top` gives no reply, whether it has ended or not. The result is "" if nothing
    failed, and None if a reply has come or may still come.
    """
    route = requested_route(spec.target or "")
    given = {"top": top, "target": spec.target, "route": route}
    if (
        step_requests.read_sender_answer(db, top) is not None
        or db.execute(_HAS_OPEN_WORK, given).fetchone() is not None
    ):
        return None
    ends = dict(db.execute(_CAME_TO, given).fetchall())
    if "delivered" in ends:
        return ""
    held = db.execute(_SET_ASIDE, given).fetchone()
    if held is None and route is not None:
        return None  # it may come by itself
    return ": ".join(held or next((end for end in ends.items() if end[0] in ("dead", "expired")), ()))


def _save_reply(transaction: Transaction, senders: Senders, root: RootMessage, answer: Answer) -> None:
    """Saves the first answer for the waiting sender, for duplicates of the key, and at the message's address. "No
    reply" is replaced when one comes after all: a person may release a held message."""
    if not answer.status or step_requests.save_sender_answer(transaction, root.row, answer):
        reply = senders.encode_reply(root.uid, answer)
        ledger.save_reply(transaction, root.uid, reply)
        transaction.sender_replies.append((root.uid, reply))


def _match_reply(transaction: Transaction, senders: Senders, row: int, answer: Answer) -> None:
    """Passes a reply that came as a message of its own to the waiting message that it names. If none waits for it, the
    reply is parked with the reason.
    """
    key = answer.to or ""
    route = f"{ROUTE_PREFIX}{_read_route(transaction.db, row)}"
    why = f"no caller waits for a reply to {key!r:.80}"
    texts = [key] if answer.former_to is None else [answer.former_to, key]
    for (number,) in [row for text in texts for row in transaction.db.execute(_NAMED, (text[:UID_LENGTH], text))]:
        root = _find_root(transaction.db, number)
        if root is None or root.made not in ("source", "call"):
            continue
        spec = senders.reply_spec(root.route if root.made == "source" else f"{ROUTE_PREFIX}{root.route}")
        if spec is None or spec.target != route:
            continue
        missed = _assign_reply(transaction, senders, root, answer, spec)
        if not missed:
            return
        why = missed
    transitions.end_message(transaction, row, "unmatched", why)


def _assign_reply(
    transaction: Transaction, senders: Senders, root: RootMessage, answer: Answer, spec: ReplySpec
) -> str:
    """Gives the answer to the caller that waits for this message; returns the reason when no caller takes it, else
    ""."""
    call = _read_call(transaction.db, root) if root.made == "call" else None
    if step_requests.read_sender_answer(transaction.db, root.row) is not None or (
        call is not None and call.state == "delivered"
    ):
        return f"{root.uid} already had its reply"
    if call is not None and call.state in WAITING_STATES:
        _end_call(transaction, call, answer)
        return ""
    if root.made == "source":
        _save_reply(transaction, senders, root, answer)
        if root.accepted_at + spec.timeout > transaction.now:
            return ""
    return f"late: the sender of {root.uid} does not wait any more"
