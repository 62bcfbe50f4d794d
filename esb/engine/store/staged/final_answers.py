"""The requests that a message has made before its release, with their outcomes. A write that has succeeded is final.

A release may be planned by a configuration whose steps have other numbers. So the rows of these requests are moved to
negative step numbers, the latest run first. A new request finds its row by its fingerprint, or else by its label.
"""

import sqlite3
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from esb.engine.store.journeys import delivery_id
from esb.engine.store.outbox.facts import IS_REQUEST, step_of_request
from esb.engine.store.outbox.rows import DECODE_ERRORS, HAS_RECIPIENTS, HELD_STATES, pack, read_params, unpack_response
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.staged.passed_work import has_joined_group
from esb.engine.store.staged.sequential_requests import REQUEST_COLUMNS, AnswerRow, RequestRow, may_have_acted
from esb.message.delivery_marks import REQUEST_ID_KEY, RepeatChoice, with_correction
from esb.plugin.remote_steps import UNDO_PREFIX, Answer, Question, requested_route

READ_LABEL: Final = "reads"
"""The label of a request that changes nothing."""
SENDER_STEP: Final = -1
"""The step number under which the answer for the message's own sender is stored."""
HAS_FAILED: Final = f"m.state <> 'done' AND (m.state <> 'dropped' OR m.cause = 'discarded' OR {HAS_RECIPIENTS})"
"""The message may need a correction. One that its route has dropped needs none, so its successor asks anew."""
_ANSWERS: Final = """SELECT message, step, target, about, data, nr, kept FROM answer WHERE message = ?
ORDER BY step, nr, rowid"""
_REQUESTS: Final = f"SELECT {REQUEST_COLUMNS} FROM delivery WHERE message = ? AND {IS_REQUEST} ORDER BY nr"
_SENT: Final = """SELECT m.uid, d.params, d.crashes OR NOT EXISTS (SELECT 1 FROM attempt WHERE delivery = d.id)
FROM delivery d JOIN message m ON m.id = d.message WHERE d.id = ?"""
_HAS_BEGUN: Final = """m.state = 'gathered' OR EXISTS (SELECT 1 FROM delivery WHERE message = m.id)
OR EXISTS (SELECT 1 FROM message WHERE parent = m.id)"""
_MAY_BEGIN: Final = f"m.state = 'open' OR m.state IN {HELD_STATES}"
_CALLED: Final = f"""SELECT m.id, m.state, a.data FROM message m
LEFT JOIN answer a ON a.message = m.id AND a.step = {SENDER_STEP}
WHERE m.parent = ? AND m.made = 'call' AND m.route = ? AND m.part = ? AND m.body IS NOT NULL
AND ({_HAS_BEGUN} OR {_MAY_BEGIN})"""
_KEEP: Final = "INSERT INTO answer (message, step, target, about, data, kept) VALUES (?, ?, ?, ?, ?, '')"


class WriteChoice(Struct, frozen=True):
    """An operator's choice whether a release repeats the writes of a message. `writes` are the ids of those that it is
    for, and None stands for all.
    """

    name: RepeatChoice
    writes: frozenset[str] | None = None

    def covers(self, write: str) -> bool:
        return self.writes is None or write in self.writes


class EarlierRequest(Answer, frozen=True, kw_only=True):
    """A request from before a release, with its answer. `id` is the id that its target got, `nr` the number of its
    delivery. `label` names its step, and is empty in older stores. `called` is the row of the message in a called route
    that has begun its work, or still can. `choice` is that of the last release. `sent_by` is the row of the message
    from which it was inherited; without a `target` it stands for all requests that this message has by now."""

    target: str = ""
    label: str = ""
    id: str = ""
    nr: int = 0
    called: int | None = None
    choice: WriteChoice | None = None
    sent_by: int | None = None
    is_from_group: bool = False
    """The reply has come from a group, which cannot be made again. So even a "not found" is final."""

    def with_choice(self, choice: WriteChoice | None) -> EarlierRequest:
        """Returns a copy with the operator's choice if that covers this request. A call of a route keeps the whole
        choice, with the ids of other writes, for its message in the called route.
        """
        if choice is not None and self.called is None:
            choice = WriteChoice(choice.name) if choice.covers(self.id) else None
        return replace(self, choice=choice)


def has_earlier_requests(rows: Sequence[AnswerRow]) -> bool:
    """Whether these rows of one message, which are sorted by step, have a request from before a release."""
    return bool(rows) and rows[0].step < SENDER_STEP


def unmatched_requests(rows: Sequence[AnswerRow]) -> list[EarlierRequest]:
    """The earlier requests among these rows that the present run has not made again."""
    moved = [row for row in reversed(rows) if row.step < SENDER_STEP]
    found = [replace(_stored(row), target=row.target, about=row.about) for row in moved]
    if not found:
        return []
    for row in rows:
        if row.step > SENDER_STEP:
            same = next((one for one in found if one.about == row.about), None)
            if same:
                found.remove(same)
    return found


def reused_ids(rows: Iterable[AnswerRow], step: int) -> dict[str, str]:
    """The ids of the earlier requests whose answers this step has used, by the names of its requests."""
    ids = ((row.target, _stored(row).id) for row in rows if row.step == step)
    return {target: found for target, found in ids if found}


def _stored(row: AnswerRow) -> EarlierRequest:
    try:
        return EarlierRequest() if row.data is None else unpack_response(row.data, EarlierRequest)
    except DECODE_ERRORS:  # as if the response were lost
        return EarlierRequest(unsure=True)


def read_earlier_requests(db: sqlite3.Connection, message: int) -> list[EarlierRequest]:
    """The requests of all runs of a message that has ended, except those that are known only to read."""
    rows = [*map(AnswerRow._make, db.execute(_ANSWERS, (message,)))]
    deliveries = [*map(RequestRow._make, db.execute(_REQUESTS, (message,)))] if rows else []
    newest = {(step_of_request(item.nr), item.target): item for item in deliveries}
    by_number = {item.nr: item for item in deliveries}
    sent = {(row.step, row.target): by_number.get(row.nr) for row in rows if row.nr is not None}
    sent = {**newest, **sent}  # only a request in a sequence has the number of its delivery
    made = {row: _made(db, row, sent) for row in rows if row.step > SENDER_STEP}
    counted = [row for row in rows if row.step < SENDER_STEP or row.label == READ_LABEL or made.get(row)]
    found = [*filter(None, made.values()), *unmatched_requests(counted)]
    own = [_with_called(db, item.sent_by or message, item) for item in found if item.target]
    later = [one for item in found if item.sent_by and not item.target for one in read_inherited(db, item.sent_by)]
    return [*later, *(item for item in own if all(item.id != one.id for one in later))]


def find_conflicting(db: sqlite3.Connection, message: int) -> str:
    """Returns the uid of the earlier message whose idempotency key this message has used with another body, or "" if
    that is not stored.
    """
    for row in map(AnswerRow._make, db.execute(_ANSWERS, (message,)).fetchall()):
        if row.step < SENDER_STEP and not row.target:
            return select_value(db, "SELECT uid FROM message WHERE id = ?", (_stored(row).sent_by,)) or ""
    return ""


def read_inherited(db: sqlite3.Connection, original: int) -> list[EarlierRequest]:
    """Returns the requests that a correction inherits from the failed message `original`. An operator's choice is not
    inherited, because it was made for other content.
    """
    if select_value(db, f"SELECT 1 FROM message m WHERE id = ? AND {HAS_FAILED}", (original,)) is None:
        return []
    return [
        replace(item, choice=None, sent_by=item.sent_by or original) for item in read_earlier_requests(db, original)
    ]


def _made(
    db: sqlite3.Connection, row: AnswerRow, sent: Mapping[tuple[int, str], RequestRow | None]
) -> EarlierRequest | None:
    """Builds the record (`EarlierRequest`) of a write that a message has sent before its release, from an answer row of
    that last run. Returns None if the request only reads, undoes another one, or was never sent.
    """
    found = replace(_stored(row), about=row.about)
    delivery = sent.get((row.step, row.target))
    if row.label == READ_LABEL or row.target.startswith(UNDO_PREFIX):
        return None
    if not found.target:
        if delivery is None or not row.about or delivery.cause == "outdated":
            return None
        uid, params, has_no_refusal = db.execute(_SENT, (delivery.row,)).fetchone()
        values = read_params(params).values
        name = with_correction(values.get(REQUEST_ID_KEY) or delivery_id(uid, delivery.target, delivery.nr, 0), values)
        is_unsure = not found.done and (bool(has_no_refusal) or may_have_acted(db, delivery))
        label = row.label if row.label and ":" in row.label else ""
        found = replace(found, target=delivery.target, label=label, id=name, nr=delivery.nr, unsure=is_unsure)
    if (undoing := sent.get((row.step, Question.undoing(row.target)))) is None:
        return found
    if undoing.state == "delivered":
        return EarlierRequest(target=found.target, label=found.label, id=found.id, about=row.about, reason="undone")
    return replace(found, about=b"")  # its undo may still be sent, so no new request counts as the same


def _with_called(db: sqlite3.Connection, message: int, item: EarlierRequest) -> EarlierRequest:
    """Completes an earlier call of a route with the present state of its message there, and with a reply that came
    late. Any other request is returned unchanged.
    """
    if (route := requested_route(item.target)) is None:
        return item
    row, state, late = db.execute(_CALLED, (message, route, item.nr)).fetchone() or (None, "", None)
    if late is not None and not item.done:
        names = {name: getattr(item, name) for name in ("about", "target", "label", "id", "nr", "sent_by")}
        item = replace(unpack_response(late, EarlierRequest), **names)
    is_from_group = item.done and row is not None and has_joined_group(db, row)
    return replace(item, called=row, unsure=state == "open" and not item.done, is_from_group=is_from_group)


def keep_earlier_requests(db: sqlite3.Connection, message: int, choice: WriteChoice | None) -> None:
    """Converts the answers of a released message into records of its earlier requests, with the operator's choice, so
    that its writes are not repeated.
    """
    found = [item.with_choice(choice) for item in read_earlier_requests(db, message)]
    db.execute("DELETE FROM answer WHERE message = ?", (message,))
    add_earlier_requests(db, message, found)


def add_earlier_requests(db: sqlite3.Connection, message: int, found: Sequence[EarlierRequest]) -> None:
    """Appends to the stored list of requests that a message has made in earlier runs, before its release."""
    lowest = min(select_value(db, "SELECT min(step) FROM answer WHERE message = ?", (message,)) or 0, SENDER_STEP)
    rows = [(message, lowest - at, item.target, item.about, pack(item)) for at, item in enumerate(found, 1)]
    db.executemany(_KEEP, rows)
