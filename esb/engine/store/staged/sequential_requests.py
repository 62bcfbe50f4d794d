"""Reads the state of a message in a step that sends its requests one after the other."""

import sqlite3
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from esb.engine.store.outbox.accounting import WAITING_STATES
from esb.engine.store.outbox.rows import unpack_response
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import AttemptRecord
from esb.message.causes import Cause
from esb.plugin.remote_steps import Answer, requested_route

_REFUSING_CLASSES = ("permanent", "throttled", "auth")
_UNSENT_CODES = ("D411", "D412", "D413", "D414", "D415", "D481", "D487")
TRIED = f"""SELECT 1 FROM attempt WHERE delivery = ? AND class NOT IN {_REFUSING_CLASSES}
AND code NOT IN {_UNSENT_CODES} LIMIT 1"""
"""Finds an attempt that has reached its target, which did not simply refuse it."""
_NUMBER = "UPDATE answer SET nr = ? WHERE message = ? AND step = ? AND data IS NULL AND nr IS NULL"
REQUEST_COLUMNS = "message, id, target, nr, state, due, expires, maybe_sent, error, cause"


class AnswerRow(NamedTuple):
    """An answer to a message, or a request that waits for one; `label` names the step of the request."""

    message: int
    step: int
    target: str
    about: bytes
    data: bytes | None
    nr: int | None
    label: str | None

    @property
    def answer(self) -> Answer:
        """The answer of a row that has one."""
        assert self.data is not None
        return replace(unpack_response(self.data, Answer), about=self.about)


class RequestRow(NamedTuple):
    """The delivery of a request."""

    message: int
    row: int
    target: str
    nr: int
    state: str
    due: float | None
    expires: float | None
    maybe_sent: int
    error: str
    cause: Cause


class SequenceState(Struct, frozen=True):
    """How far a message has come in a step that sends its requests one after the other.

    It has the `answers` on disk, the `unsaved` answers, the names of the requests that it is `waiting` for, the targets
    and numbers of its `requests`, and the `last` number.
    """

    answers: Mapping[str, Answer]
    unsaved: Mapping[str, Answer]
    waiting: frozenset[str]
    requests: Mapping[str, tuple[str, int]]
    last: int


class KnownSequence(Struct, frozen=True):
    """The cached state of a message's sequential requests `before` the newest one, with the name and the number of that
    request.
    """

    before: SequenceState
    called: str
    number: int

    def followed_by(self, newest: SequenceState) -> SequenceState:
        answers = {**self.before.answers, **newest.answers}
        requests = {**self.before.requests, **newest.requests}
        return replace(newest, answers=answers, requests=requests)


def sequence_state(
    db: sqlite3.Connection,
    answer_rows: Sequence[AnswerRow],
    request_rows: Sequence[RequestRow],
    step: int,
    name: str,
    now: float,
) -> SequenceState:
    """Computes the state of one message's sequential requests at this step, from all its answer rows and the requests
    of this step.
    """
    rows = {item.nr: item for item in request_rows}
    answers: dict[str, Answer] = {}
    unsaved: dict[str, Answer] = {}
    waiting: set[str] = set()
    requests: dict[str, tuple[str, int]] = {}
    for item in answer_rows:
        if item.step != step:
            continue
        row = None if item.nr is None else rows.get(item.nr)
        if row is not None:
            requests[item.target] = (row.target, row.nr)
        if item.data is not None:
            answers[item.target] = item.answer
        elif row is None or (row.state in WAITING_STATES and not _is_overdue(row, now)):
            waiting.add(item.target)
        else:
            reason = "no answer in time" if row.state in WAITING_STATES else row.error or row.state
            unsaved[item.target] = replace(failure_of(db, row), reason=reason, about=item.about)
    for item in answer_rows:  # an older esb has released the message, and left these rows with the name of their step
        if item.label == name and item.step != step and item.data is not None and item.target not in answers:
            unsaved[item.target] = item.answer
    return SequenceState(answers, unsaved, frozenset(waiting), requests, max(rows, default=0))


def _is_overdue(row: RequestRow, now: float) -> bool:
    """Whether a request's time is over between two attempts. One that is being sent is waited for, because it may still
    succeed."""
    between = row.due is None or row.due > now
    return row.state == "due" and row.expires is not None and row.expires <= now and between


def failure_of(db: sqlite3.Connection, row: RequestRow) -> Answer:
    """Returns the failed answer for a request that got no response, which says whether the target may have acted."""
    return Answer(reason=row.error or row.state, unsure=may_have_acted(db, row), rejected=row.cause == "rejected")


def has_reached_target(attempt: AttemptRecord) -> bool:
    """Whether an attempt has reached its target, which did not simply refuse it.

    It is the test of the query `TRIED`, for an attempt in memory.
    """
    return attempt.kind not in _REFUSING_CLASSES and attempt.code not in _UNSENT_CODES


def may_have_acted(db: sqlite3.Connection, row: RequestRow) -> bool:
    """Whether the target may have acted on a request without a response: it was reached, and did not simply refuse."""
    return (
        bool(row.maybe_sent)
        or requested_route(row.target) is not None
        or db.execute(TRIED, (row.row,)).fetchone() is not None
    )


def save_numbers(transaction: Transaction, numbers: Sequence[tuple[int, int, int]]) -> None:
    """Saves the delivery number of the newest request of each message in its answer row. Each entry has the number, the
    message and the step.
    """
    transaction.db.executemany(_NUMBER, numbers)
