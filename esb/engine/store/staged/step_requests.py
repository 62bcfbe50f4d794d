"""Requests that a step makes for a message: each is a delivery that the message waits for, and its answer is stored
beside it."""

import sqlite3
from collections.abc import Mapping, Sequence
from typing import NamedTuple, Protocol

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.engine.store.outbox import transitions
from esb.engine.store.outbox.accounting import WAITING_STATES
from esb.engine.store.outbox.facts import ASKING_STEP, IS_ASKING, IS_REQUEST, Stage, step_of_request
from esb.engine.store.outbox.rows import DECODE_ERRORS, pack, unpack_response, unreadable
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import NewDelivery, PastAnswer, Settlement, StoredDelivery
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.staged import final_answers, sequential_requests
from esb.engine.store.staged.continuation import commit_progress
from esb.engine.store.staged.final_answers import SENDER_STEP, EarlierRequest
from esb.engine.store.staged.resumed_calls import ResumedCall, resume_call
from esb.engine.store.staged.sequential_requests import (
    REQUEST_COLUMNS,
    AnswerRow,
    KnownSequence,
    RequestRow,
    SequenceState,
    failure_of,
)
from esb.engine.store.staged.stages import OpenMessage, StageProgress
from esb.message.delivery_marks import UNREADABLE_KEY
from esb.plugin.remote_steps import UNDO_PREFIX, Answer

_ids = msgspec.json.Encoder().encode
_ASK = """INSERT INTO answer (message, step, target, about, data, kept) VALUES (?, ?, ?, ?, ?, ?)
ON CONFLICT (message, step, target) DO UPDATE SET about = excluded.about, data = excluded.data"""
_SAVE_SENDER_ANSWER = "INSERT OR IGNORE INTO answer (message, step, target, about, data) VALUES (?, ?, '', x'', ?)"
_ANSWER = """UPDATE answer SET data = ? WHERE message = ? AND step = ? AND data IS NULL
AND (nr = ? OR (nr IS NULL AND target = ?))"""
_READ_ANSWERS = """SELECT message, step, target, about, data, nr, kept FROM answer
WHERE message IN (SELECT value FROM json_each(?)) ORDER BY message, step, nr, target"""
_SENT = f"""SELECT {REQUEST_COLUMNS} FROM delivery
WHERE message IN (SELECT value FROM json_each(?)) AND {IS_REQUEST} ORDER BY message, nr"""
_EARLIER_ANSWERS = f"""SELECT a.message, a.step, a.target, a.about, a.data, a.nr, a.kept FROM message m
JOIN answer a ON a.message = m.id AND a.step < {ASKING_STEP}
WHERE m.id IN (SELECT value FROM json_each(?)) ORDER BY a.message, a.step, a.nr, a.target"""
_NEWEST_ANSWER = """SELECT message, step, target, about, data, nr, kept FROM answer
WHERE message = ? AND step = ? AND target = ? AND nr = ?"""
_NEWEST_SENT = f"SELECT {REQUEST_COLUMNS} FROM delivery WHERE message = ? AND nr = ?"
_LEFT = f"""SELECT id, message, nr FROM delivery
WHERE message IN (SELECT value FROM json_each(?)) AND {IS_REQUEST}
AND state NOT IN ('delivered', 'superseded')
AND nr NOT IN (SELECT nr FROM answer WHERE message = delivery.message AND nr IS NOT NULL AND target GLOB 'undo *')"""
# One condition with OR would visit every row of a large file.
_RECORDED = """WITH RECURSIVE family (id) AS (SELECT :message
UNION ALL SELECT m.id FROM family f CROSS JOIN message m ON m.parent = f.id AND m.part IS NULL
UNION ALL SELECT m.id FROM family f CROSS JOIN message m ON m.parent = f.id AND m.part <= :parts
UNION ALL SELECT m.id FROM family f CROSS JOIN message m ON m.parent = f.id AND m.part > :parts AND m.made = 'call'
WHERE (SELECT parts = 0 OR EXISTS (SELECT 1 FROM answer WHERE message = f.id) FROM message WHERE id = f.id))
SELECT a.about, a.data FROM family f JOIN answer a ON a.message = f.id WHERE a.data IS NOT NULL"""
_READY = f"""SELECT id, route FROM message WHERE open = 1 AND {IS_ASKING} AND id > ?
ORDER BY id LIMIT ?"""
_OVERDUE = f"""SELECT message FROM delivery WHERE {IS_REQUEST} AND expires IS NOT NULL AND ended_at IS NULL
AND expires <= ? ORDER BY expires LIMIT ?"""
_NEXT = f"""SELECT min(expires) FROM delivery WHERE {IS_REQUEST} AND expires IS NOT NULL AND ended_at IS NULL
AND expires > ?"""


class RequestDelivery(Protocol):
    """A request, as a delivery of the message that makes it."""

    @property
    def message(self) -> int: ...

    @property
    def nr(self) -> int: ...

    @property
    def target(self) -> str: ...


class StepPlace(NamedTuple):
    """Identifies a message, by its row, and the step with requests at which it waits. `name` is set for a step that
    sends them one after the other.
    """

    message: int
    step: int
    name: str | None


class PastRead(Struct, frozen=True):
    """A request of a stored message that was answered before it had a row."""

    message: OpenMessage
    delivery: NewDelivery
    answer: PastAnswer
    outcome: Settlement


class RequestTurn(Struct, frozen=True):
    """One round of a message in a step with requests, to be committed: the requests that it sends, or how it continues.

    `answers` are those that are not on disk yet, `requests` the fingerprints of new requests, and `labels` their
    labels. `number` is that of the new delivery where requests are made one after the other. `calls` are earlier calls
    of routes that are resumed in the place of new messages, by the uids of these. `read` is the unsaved request with
    whose reply the message continues.
    """

    progress: StageProgress
    answers: Mapping[str, Answer] = {}
    requests: Mapping[str, bytes] = {}
    labels: Mapping[str, str] = {}
    number: int | None = None
    calls: Mapping[str, ResumedCall] = {}
    read: PastRead | None = None


class RequestState(Struct, frozen=True):
    """The state of a message's requests in a step that sends all at once, by target.

    `answers` have come, `waiting` has the deadlines of the unanswered ones (None for no limit), and `failed` the
    reasons of failures. `numbers` are those for the next deliveries, and `marks` the fingerprints of unanswered
    requests.
    """

    answers: Mapping[str, Answer]
    waiting: Mapping[str, float | None]
    failed: Mapping[str, Answer]
    numbers: Mapping[str, int]
    marks: Mapping[str, bytes]
    outdated: Sequence[str] = ()
    """The targets among the failed whose requests were not sent, because they have a newer value."""
    expired: Sequence[str] = ()
    """The targets among the failed whose requests have expired."""


class ReleaseState(Struct, frozen=True):
    """What a released message has sent in its earlier runs. `unmatched` are the requests that this run has not made
    again, and `ids` those of the requests whose answers its step has used.
    """

    unmatched: Sequence[EarlierRequest] = ()
    ids: Mapping[str, str] = {}


StepState = tuple[RequestState | SequenceState, ReleaseState]
NOT_RELEASED = ReleaseState()


def read_request_states(
    db: sqlite3.Connection, places: Sequence[StepPlace], known: Sequence[KnownSequence | None], now: float
) -> list[StepState]:
    """Returns the state of the requests of each message at its step. `known` has cached states, of which only the
    newest request is read.
    """
    continued = [item and _continue(db, place, item, now) for place, item in zip(places, known, strict=True)]
    others = iter(_read_whole(db, [place for place, state in zip(places, continued, strict=True) if not state], now))
    return [(state, NOT_RELEASED) if state else next(others) for state in continued]


def _continue(db: sqlite3.Connection, place: StepPlace, known: KnownSequence, now: float) -> SequenceState | None:
    """Returns a cached sequence of requests, updated with its newest request from the store. Returns None if the store
    does not have that request: its commit has failed, or the message was planned anew.
    """
    message, step, name = place
    answers = [*map(AnswerRow._make, db.execute(_NEWEST_ANSWER, (message, step, known.called, known.number)))]
    requests = [*map(RequestRow._make, db.execute(_NEWEST_SENT, (message, known.number)))]
    if not answers or not requests:
        return None
    return known.followed_by(sequential_requests.sequence_state(db, answers, requests, step, name or "", now))


def _read_whole(db: sqlite3.Connection, places: Sequence[StepPlace], now: float) -> list[StepState]:
    """Reads all requests and answers of these messages, and returns the state of each at its step."""
    rows = (_ids([place.message for place in places]),)
    answer_rows: dict[int, list[AnswerRow]] = {}
    request_rows: dict[int, list[RequestRow]] = {}
    for item in map(AnswerRow._make, db.execute(_READ_ANSWERS, rows)):
        answer_rows.setdefault(item.message, []).append(item)
    for one in map(RequestRow._make, db.execute(_SENT, rows)):
        request_rows.setdefault(one.message, []).append(one)
    found: list[StepState] = []
    for message, step, name in places:
        step_answers = answer_rows.get(message, [])
        step_requests = [one for one in request_rows.get(message, ()) if step_of_request(one.nr) == step]
        state = (
            _request_state(db, step_answers, step_requests, step)
            if name is None
            else sequential_requests.sequence_state(db, step_answers, step_requests, step, name, now)
        )
        found.append((state, _release_state(step_answers, step)))
    return found


def _release_state(rows: Sequence[AnswerRow], step: int) -> ReleaseState:
    if not final_answers.has_earlier_requests(rows):
        return NOT_RELEASED
    return ReleaseState(final_answers.unmatched_requests(rows), final_answers.reused_ids(rows, step))


def _request_state(
    db: sqlite3.Connection, answer_rows: Sequence[AnswerRow], request_rows: Sequence[RequestRow], step: int
) -> RequestState:
    """Builds the state of a step that sends all requests at once, from a message's answer and request rows."""
    waiting: dict[str, float | None] = {}
    failed: dict[str, Answer] = {}
    for item in request_rows:
        if item.state in WAITING_STATES:
            waiting[item.target] = item.expires
        elif item.state not in ("superseded", "delivered"):
            failed[item.target] = failure_of(db, item)
    rows = [item for item in answer_rows if item.step == step]
    return RequestState(
        answers={item.target: item.answer for item in rows if item.data is not None},
        waiting=waiting,
        failed=failed,
        numbers={item.target: item.nr + 1 for item in request_rows},
        marks={item.target: item.about for item in rows if item.data is None},
        outdated=[item.target for item in request_rows if item.state == "dead" and item.cause == "outdated"],
        expired=[item.target for item in request_rows if item.state == "expired"],
    )


def read_answers(
    db: sqlite3.Connection, messages: Sequence[int], *, only_earlier: bool = False
) -> dict[int, dict[int, dict[str, Answer]]]:
    """The answers that messages have had, by step and target. `only_earlier` leaves out those of the step with requests
    that each message waits at."""
    found: dict[int, dict[int, dict[str, Answer]]] = {}
    query = _EARLIER_ANSWERS if only_earlier else _READ_ANSWERS
    for item in map(AnswerRow._make, db.execute(query, (_ids(messages),))):
        if item.data is not None:
            answer = replace(_answer_or_mark(item.data), about=item.about)
            found.setdefault(item.message, {}).setdefault(item.step, {})[item.target] = answer
    return found


def _answer_or_mark(packed: bytes) -> Answer:
    try:
        return unpack_response(packed, Answer)
    except DECODE_ERRORS as error:
        return Answer(reason=UNREADABLE_KEY, headers=unreadable("response", error))


def save_sender_answer(transaction: Transaction, message: int, answer: Answer) -> bool:
    """Saves the answer for a message's own sender; False where there was one already."""
    return transaction.db.execute(_SAVE_SENDER_ANSWER, (message, SENDER_STEP, pack(answer))).rowcount > 0


def read_sender_answer(db: sqlite3.Connection, message: int) -> Answer | None:
    """The answer that a message's sender has had, or would get."""
    found = select_value(db, "SELECT data FROM answer WHERE message = ? AND step = ?", (message, SENDER_STEP))
    return None if found is None else unpack_response(found, Answer)


def read_recorded_answers(db: sqlite3.Connection, message: int, parts: int) -> dict[bytes, Answer]:
    """Returns the answers to a message, its first parts and all that was made of them, by the fingerprints of the
    requests.
    """
    found = db.execute(_RECORDED, {"message": message, "parts": parts})
    return {about: replace(_answer_or_mark(data), about=about) for about, data in found}


def save_answer(transaction: Transaction, row: RequestDelivery, answer: Answer) -> None:
    """Saves a target's answer, in the transaction of its delivery."""
    transaction.db.execute(_ANSWER, (pack(answer), row.message, step_of_request(row.nr), row.nr, row.target))


def last_message_row(db: sqlite3.Connection) -> int:
    """The row of the newest message; 0 for none."""
    found: int = db.execute("SELECT coalesce(max(id), 0) FROM message").fetchone()[0]
    return found


def read_ready(db: sqlite3.Connection, after: int, limit: int) -> list[tuple[int, str]]:
    """Returns the row and the route of the messages at a step with requests that have sent none yet, or wait for no
    answer any more.
    """
    return db.execute(_READY, (after, limit)).fetchall()


def read_overdue(db: sqlite3.Connection, now: float, limit: int) -> list[int]:
    """Messages that have a request whose time is over."""
    return [row for (row,) in db.execute(_OVERDUE, (now, limit))]


def next_overdue(db: sqlite3.Connection, now: float) -> float | None:
    """The next deadline of a request."""
    found: float | None = db.execute(_NEXT, (now,)).fetchone()[0]
    return found


def commit_turns(transaction: Transaction, turns: Sequence[RequestTurn]) -> list[StoredDelivery]:
    """Saves the new requests, answers and progress of each message, and returns the deliveries that are due. Requests
    that are still open are cancelled when the message goes on, or when its finished requests are undone.
    """
    rows: list[tuple[int, int, str, bytes, bytes | None, str | None]] = []
    numbers: list[tuple[int, int, int]] = []
    over: dict[int, int] = {}
    for turn in turns:
        message = turn.progress.message
        step = int(Stage.parse(message.stage).detail)
        rows += [(message.row, step, name, item.about, pack(item), None) for name, item in turn.answers.items()]
        rows += [(message.row, step, name, about, None, turn.labels[name]) for name, about in turn.requests.items()]
        if turn.number is not None:
            numbers.append((turn.number, message.row, step))
        if turn.progress.stage != message.stage or any(name.startswith(UNDO_PREFIX) for name in turn.requests):
            over[message.row] = step
    if rows:
        transaction.db.executemany(_ASK, rows)
    if numbers:
        sequential_requests.save_numbers(transaction, numbers)
    promoted = _supersede_requests(transaction, over) if over else []
    changes = [_resume_calls(transaction, turn, promoted) if turn.calls else turn.progress for turn in turns]
    return [*promoted, *commit_progress(transaction, changes)]


def _resume_calls(transaction: Transaction, turn: RequestTurn, promoted: list[StoredDelivery]) -> StageProgress:
    """Lets a released message continue its earlier calls of other routes (`turn.calls`) instead of calling them again.

    Returns the turn's progress without the new messages that these calls replace. Appends the deliveries that become
    due to `promoted`.
    """
    caller = turn.progress.message.row
    made = []
    for new in turn.progress.made:
        due = resume_call(transaction, caller, turn.calls[new.uid], new) if new.uid in turn.calls else None
        promoted += due or []
        made += [new] if due is None else []
    return replace(turn.progress, made=made)


def _supersede_requests(transaction: Transaction, over: Mapping[int, int]) -> list[StoredDelivery]:
    """Cancels the other requests of finished steps, so that nothing of them waits or needs attention. `over` has the
    step of each message. Returns the deliveries that they had blocked."""
    left = transaction.db.execute(_LEFT, (_ids([*over]),)).fetchall()
    rows = [row for row, message, nr in left if step_of_request(nr) == over[message]]
    return [due for row in rows for due in transitions.end_delivery(transaction, row, "superseded", recounts=False)]
