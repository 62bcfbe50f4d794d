"""The one way back into the outbox: everything that an operator or a sender repairs passes `reenter`.

A rule for all repairs belongs here. At a caller it would hold only for that command.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from esb.config.contracts.waivers import WAIVED_KEY, broken_rules
from esb.engine.store.journal_chain import OperatorAction, log_action
from esb.engine.store.journeys import delivery_id
from esb.engine.store.outbox import ordering, transitions
from esb.engine.store.outbox.facts import is_request
from esb.engine.store.outbox.newer_values import NewerValues
from esb.engine.store.outbox.outdated_marks import set_mark
from esb.engine.store.outbox.rows import (
    ENDED_IN_PLANNING,
    HELD_STATES,
    DeliveryParams,
    Draft,
    add_body,
    add_deliveries,
    marking_damage,
    pack,
    read_params,
    unpack_values,
)
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import NewBody, NewDelivery, Original
from esb.engine.store.sqlite.body_file import BodyFile
from esb.engine.store.sqlite.selects import Columns, select_value
from esb.engine.store.staged import inherited
from esb.engine.store.staged.continuation import plan_again
from esb.engine.store.staged.corrections import inherit_requests
from esb.engine.store.staged.edited_bodies import add_edit, correct_message, delete_edit
from esb.engine.store.staged.final_answers import Choice
from esb.engine.store.staged.open_messages import stored_messages
from esb.errors import StoreError
from esb.message.delivery_marks import AGREED_KEY, INSISTED_KEY, RELEASED_KEY
from esb.message.joined_rows import has_joined_rows, with_rows

IMMEDIATE_DELIVERIES = 500
"""Deliveries of one release or replay that are due at once; the others follow at DELIVERIES_PER_S."""
DELIVERIES_PER_S = 100.0
"""Deliveries a second after the first ones."""

UNSENT: Final = "maybe_sent = 0 AND crashes = 0"
"""The delivery was never sent, or was refused: the target cannot know its id."""
IS_HELD: Final = f"{ENDED_IN_PLANNING} AND state IN {HELD_STATES}"

_DELIVERY: Final = """SELECT d.id, d.message, d.state, d.target, d.nr, d.round, d.body, d.edited, d.params, m.uid
FROM delivery d JOIN message m ON m.id = d.message WHERE d.id = ?"""
_MESSAGE: Final = Columns(
    f"uid, state, trace, coalesce(edited, body) AS content, ({IS_HELD}) AS is_held, {inherited.SOURCE} AS packed_source"
)
_HAS_IT: Final = "SELECT 1 FROM delivery WHERE message = ? AND target = ? AND nr = ? AND state = 'delivered'"
_KNOWN: Final = """SELECT target, nr, CASE WHEN state = 'superseded' AND cause = 'replayed' THEN id END
FROM delivery WHERE message = ? AND round = 0"""
_AGREE: Final = "UPDATE delivery SET params = ? WHERE id = ? AND cause = ?"
_CONSENT_MARKS: Final = {"unconfirmed": AGREED_KEY, "doubted": INSISTED_KEY}
_FREE: Final = f"SELECT 1 FROM delivery WHERE id = ? AND state IN ('due', 'parked') AND {UNSENT} AND round = 0"


class Output(Struct, frozen=True):
    """The content that replaces a delivery in a replay. `target` is set when it goes to another target: it is then a
    new delivery, the `nr`-th of its message there."""

    body: NewBody
    params: DeliveryParams = DeliveryParams()
    target: str = ""
    nr: int = 1
    order_key: str | None = None
    due: float = 0.0
    expires: float | None = None


class Release(Struct, frozen=True):
    """A dead or parked delivery begins again. It keeps its id, so that the target still recognises a repeat."""

    row: int


class Replay(Struct, frozen=True):
    """A delivery is sent once more, as it is or with these outputs. A failed one keeps its id, and is left alone when
    the target has it by now. A delivered one gets a new round with an id of its own (`.rN`)."""

    row: int
    outputs: Sequence[Output] = ()


class Update(Struct, frozen=True):
    """A waiting delivery gets these outputs. It keeps its place and its id, and a parked one stays parked. One that may
    have been sent by now is left alone."""

    row: int
    outputs: Sequence[Output]


class Edit(Struct, frozen=True):
    """A held delivery or message gets another body, and stays held. The original is kept beside it."""

    row: int
    body: NewBody
    is_message: bool = False


class PlanAgain(Struct, frozen=True):
    """A held message is planned with the running configuration; with `is_dropped`, one that its route has dropped. Its
    writes are not repeated, unless `choice` says so. The rule `waived` is not applied to it, and a message that did not
    break that rule is left alone."""

    row: int
    choice: Choice | None = None
    waived: str | None = None
    is_dropped: bool = False


class Correct(Struct, frozen=True):
    """A message that a sender has corrected takes the place of its original, and repeats none of its writes."""

    row: int
    original: Original


Item = Correct | Release | Replay | Update | Edit | PlanAgain


class FoundDelivery(NamedTuple):
    row: int
    message: int
    state: str
    target: str
    nr: int
    round: int
    body: int | None
    edited: int | None
    params: bytes | None
    uid: str

    @property
    def id(self) -> str:
        return delivery_id(self.uid, self.target, self.nr, self.round)

    @property
    def is_held(self) -> bool:
        return self.state in ("dead", "parked")


def reenter(
    transaction: Transaction, items: Sequence[Item], act: OperatorAction, guard: NewerValues | None = None
) -> list[str]:
    """Applies the items in their order, and writes the log of actions. Returns the present ids of each, separated by
    spaces; "" for one that was left alone. Raises StoreError when a body is deleted, or an item cannot be edited.

    With a `guard` no held item overwrites a newer value, and nothing a later list. Without one the operator
    insists."""
    guard = guard if guard and guard.targets else None
    rows = [it.row for it in items if isinstance(it, Release) or (isinstance(it, Replay) and not _moves(it.outputs))]
    keys = {it.row: key for it in items if isinstance(it, Replay) and it.outputs and (key := it.outputs[0].order_key)}
    outdated = guard.find(transaction.db, rows, new_keys=keys) if guard else {}
    release = transaction.numbers.next_delivery() if guard and any(isinstance(it, PlanAgain) for it in items) else 0
    sent: list[str] = []
    place = act.ahead + 1
    for item in items:
        # A hundred thousand released deliveries must not delay new ones.
        due = transaction.now + max(0, place - IMMEDIATE_DELIVERIES) / DELIVERIES_PER_S
        if isinstance(item, PlanAgain):
            sent.append(_plan_again(transaction, item, act, release))
        elif (
            guard
            and item.row in outdated
            and (found := read_delivery(transaction.db, item.row))
            and (found.is_held or guard.takes_lists(found.target))
        ):
            guard.left_alone.append(found.id)
            sent.append("")
        else:
            sent.append(_apply(transaction, item, due, act))
        place += bool(sent[-1])
    if guard:
        guard.hold_outdated(transaction, [])
    return sent


def _moves(outputs: Sequence[Output]) -> bool:
    """Whether these outputs go to other targets."""
    return bool(outputs and outputs[0].target)


def read_delivery(db: sqlite3.Connection, row: int) -> FoundDelivery | None:
    found = marking_damage(db.execute(_DELIVERY, (row,)), instead=b"").fetchone()  # such `params` are unreadable
    return None if found is None else FoundDelivery(*found)


def _read_message(db: sqlite3.Connection, row: int) -> Any:
    return _MESSAGE.read(db.execute(f"SELECT {_MESSAGE} FROM message m WHERE id = ?", (row,)).fetchone())


def _apply(
    transaction: Transaction, item: Release | Replay | Update | Edit | Correct, due: float, act: OperatorAction
) -> str:
    if isinstance(item, Correct):
        return _correct(transaction, item, act)
    if isinstance(item, Edit):
        return (_edit_message if item.is_message else _edit_delivery)(transaction, item, act)
    if (found := read_delivery(transaction.db, item.row)) is None:
        return ""
    if isinstance(item, Update):
        return _update(transaction, found, item.outputs, act)
    if isinstance(item, Replay):
        return _replay(transaction, found, item.outputs, due, act)
    return _release(transaction, found, due, act) if found.is_held else ""


def _release(transaction: Transaction, found: FoundDelivery, due: float, act: OperatorAction) -> str:
    params = read_params(found.params)
    for cause, mark in _CONSENT_MARKS.items():
        marked = replace(params, values={**params.values, mark: ""})
        transaction.db.execute(_AGREE, (pack(marked), found.row, cause))
    transitions.make_due(transaction, found.row, due)
    log_action(transaction, act, f"delivery {found.id}")
    return found.id


def _replay(
    transaction: Transaction, found: FoundDelivery, outputs: Sequence[Output], due: float, act: OperatorAction
) -> str:
    if _moves(outputs):
        return _redirect(transaction, found, outputs, act) if found.is_held else ""
    if found.state == "delivered" and not is_request(found.nr):  # no message waits for a second answer
        found = _add_round(transaction, found, due, act)
    elif found.is_held and not select_value(transaction.db, _HAS_IT, (found.message, found.target, found.nr)):
        _release(transaction, found, due, act)
    else:
        return ""
    if outputs:
        _replace_output(transaction, found.row, outputs[0])
    return found.id


def _add_round(transaction: Transaction, found: FoundDelivery, due: float, act: OperatorAction) -> FoundDelivery:
    if not select_value(transaction.db, "SELECT 1 FROM body WHERE id = ?", (found.edited or found.body,)):
        raise StoreError(f"the body of delivery {found.id} is deleted")
    params = read_params(found.params)
    packed = found.params and pack(replace(params, values=with_rows(params.values, unchanged=())))
    row = transitions.add_round(transaction, found.row, due, packed)
    log_action(transaction, act, f"delivery {found.id}")
    return FoundDelivery(*transaction.db.execute(_DELIVERY, (row,)).fetchone())


def _update(transaction: Transaction, found: FoundDelivery, outputs: Sequence[Output], act: OperatorAction) -> str:
    if not select_value(transaction.db, _FREE, (found.row,)):
        return ""
    if _moves(outputs):
        return _redirect(transaction, found, outputs, act)
    _replace_output(transaction, found.row, outputs[0])
    log_action(transaction, act, f"delivery {found.id}")
    return found.id


def _correct(transaction: Transaction, item: Correct, act: OperatorAction) -> str:
    found = _read_message(transaction.db, item.row)
    if found is None or not inherit_requests(transaction.db, item.row, item.original):
        return ""
    log_action(transaction, act, f"message {found.uid}")
    return str(found.uid)


def _plan_again(transaction: Transaction, item: PlanAgain, act: OperatorAction, release: int) -> str:
    """`release` is the number for RELEASED_KEY; 0 where newer values may be overwritten."""
    found = _read_message(transaction.db, item.row)
    if found is None or not (found.state == "dropped" if item.is_dropped else found.is_held):
        return ""
    stored = unpack_values(found.packed_source)
    source = {name: value for name, value in stored.items() if name != RELEASED_KEY}
    if release:
        source[RELEASED_KEY] = release
    if (rule := item.waived) is not None:
        if rule not in broken_rules(unpack_values(found.trace)):
            return ""
        before = [waiver for waiver in source.get(WAIVED_KEY, ()) if waiver["rule"] != rule]
        source[WAIVED_KEY] = [*before, {"rule": rule, "by": act.actor, "why": act.why}]
    if source != stored:
        inherited.copy_to_parts(transaction.db, item.row, "source")
        transaction.db.execute("UPDATE message SET source = ? WHERE id = ?", (pack(source), item.row))
    if found.content is None:
        raise StoreError(f"the body of message {found.uid} is deleted")
    plan_again(transaction, item.row, item.choice)
    why = ": ".join(filter(None, (item.choice.name if item.choice else None, item.waived, act.why)))
    log_action(transaction, replace(act, why=why), f"message {found.uid}")
    return str(found.uid)


def _edit_delivery(transaction: Transaction, item: Edit, act: OperatorAction) -> str:
    found = read_delivery(transaction.db, item.row)
    if found is None or not found.is_held:
        name = f"delivery {item.row}" if found is None else found.id
        raise StoreError(f"{name} is neither dead nor parked, so it cannot be edited")
    if has_joined_rows(read_params(found.params).values):
        raise StoreError(f"{found.id} has many rows; release it, and edit those that the target refuses")
    transitions.replace_body(transaction, item.row, add_edit(transaction, item.body), item.body.size)
    set_mark(transaction.db, item.row, is_message=False, is_outdated=False)  # it may have another key now
    delete_edit(transaction, found.edited, found.message)
    log_action(transaction, act, f"delivery {found.id}")
    return found.id


def _edit_message(transaction: Transaction, item: Edit, act: OperatorAction) -> str:
    found = _read_message(transaction.db, item.row)
    if found is None or found.state not in HELD_STATES:
        raise StoreError(f"message {item.row} is neither parked nor quarantined, so it cannot be edited")
    correct_message(transaction, item.row, item.body)
    set_mark(transaction.db, item.row, is_message=True, is_outdated=False)
    log_action(transaction, act, f"message {found.uid}")
    return str(found.uid)


def _replace_output(transaction: Transaction, number: int, output: Output) -> None:
    """Replaces the bytes and parameters of a delivery; the planned ones are kept beside them."""
    draft = Draft(None, None)
    place = add_body(draft, output.body, transaction.numbers)
    transaction.insert([draft])
    params = None if output.params == DeliveryParams() else pack(output.params)
    transitions.replace_body(transaction, number, place, output.body.size)
    transaction.db.execute("UPDATE delivery SET params = ? WHERE id = ?", (params, number))


def _redirect(transaction: Transaction, found: FoundDelivery, outputs: Sequence[Output], act: OperatorAction) -> str:
    """Sends a delivery's message to other targets instead, except targets that have it or will get it."""
    row = found.message
    known = {(name, nr): left for name, nr, left in transaction.db.execute(_KNOWN, (row,)).fetchall()}
    outputs = [
        replace(item, due=max(item.due, transaction.now), expires=item.expires if found.state == "due" else None)
        for item in outputs
        if known.get((item.target, item.nr), True)
    ]
    made = [
        NewDelivery(
            target=item.target,
            nr=item.nr,
            body=item.body,
            due=item.due,
            order_key=item.order_key,
            values=item.params.values,
            headers=item.params.headers,
            media=item.body.media,
            head=item.params.head,
            expires=item.expires,
        )
        for item in outputs
        if (item.target, item.nr) not in known
    ]
    if not outputs:
        return ""
    (message,) = stored_messages(transaction.db, [row], lambda name: BodyFile(Path(), name))  # no body is read
    draft = Draft(None, None)
    add_deliveries(draft, message, made, row, 0, NewBody(), transaction.numbers, transaction.now)
    ordering.assign_places(transaction.db, [draft])
    transaction.insert([draft], {row: message.accepted_at})
    transaction.add_repaired(draft)
    for item in outputs:
        if earlier := known.get((item.target, item.nr)):
            _replace_output(transaction, earlier, item)
            transitions.revive_delivery(transaction, earlier, item.due, item.expires, item.order_key)
            transaction.repaired.append(earlier)
    reason = f"replayed to {', '.join(item.target for item in outputs)}"
    transitions.end_delivery(transaction, found.row, "superseded", reason, "replayed")
    log_action(transaction, act, f"delivery {found.id}")
    return " ".join(delivery_id(message.uid, item.target, item.nr, 0) for item in outputs)
