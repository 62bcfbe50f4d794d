"""Converts the outcome of a part of many rows into the outcomes of the deliveries that have its rows now.

The part may have been divided while it was under way, and its failed rows need messages of their own.
"""

import json
from collections.abc import Collection, Mapping, Sequence
from itertools import accumulate
from typing import Final

from msgspec.structs import replace

from esb.engine.store.outbox import ordering
from esb.engine.store.outbox.rows import MAYBE_SENT_NOTE, pack, read_params
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.parts import registry
from esb.engine.store.parts.dividing import UNDIVIDABLE, divide
from esb.engine.store.parts.stored_part import record_of_row
from esb.engine.store.records import Settlement, StoredDelivery
from esb.engine.store.sqlite.selects import select_rows, select_value
from esb.errors import BodyDamaged, describe
from esb.message.csv.joined_rows import ANY_KEY, DeliveryRows

_IN_ROWS: Final = "id IN (SELECT value FROM json_each(?))"
_MESSAGES: Final = f"SELECT message FROM delivery WHERE {_IN_ROWS} AND state IN ('due', 'forwarded', 'parked')"
_PUT_BACK: Final = f"""UPDATE delivery SET state = 'due', due = iif(line IS NULL, coalesce(due, ?), due)
WHERE {_IN_ROWS} AND state = 'forwarded'"""
_MARK_UNSURE: Final = f"""UPDATE delivery SET maybe_sent = 1, note = '{MAYBE_SENT_NOTE}'
WHERE {_IN_ROWS} AND state IN ('due', 'parked')"""
_DUE: Final = f"SELECT id FROM delivery WHERE {_IN_ROWS} AND +state = 'due' AND +due <= ?"


def spread(transaction: Transaction, outcome: Settlement, rows: DeliveryRows) -> list[Settlement]:
    """Returns the outcomes to store for the outcome of a part, in the order of its rows.

    The rows in `left_rows` get no outcome, and are due again alone. A failure of the whole part holds for each row, but
    among rows with one order key only for the first.
    """
    part = outcome.delivery
    numbers = rows.numbers(part.row)
    left = part.left_rows or {}
    alone: Collection[int] = left
    has_failed = outcome.attempt is not None or outcome.maybe_sent or outcome.state in ("dead", "parked")
    if has_failed and part.order_key in (None, ANY_KEY):
        alone = range(len(numbers))
    elif has_failed:
        alone = (0,)
        left = dict.fromkeys(range(1, len(numbers)), outcome.maybe_sent)
    try:
        _divide(transaction, numbers, rows, alone)
    except UNDIVIDABLE as error:
        outcome = outcome if has_failed else _parked(outcome, error)
        left = {}
    if not rows.stride or registry.read_rows(transaction.db, part.message) == len(numbers):
        return [_with_notes(transaction, outcome, part.row_notes)]
    _put_back(transaction, {numbers[at]: may_have_arrived for at, may_have_arrived in left.items()})
    positions = {number: at for at, number in enumerate(numbers) if at not in left}
    pieces = transaction.read_deliveries(positions)
    return [_outcome_of(transaction, outcome, piece, positions[piece.row]) for piece in pieces]


def read_due(transaction: Transaction, numbers: Sequence[int]) -> list[StoredDelivery]:
    """Returns the deliveries with these numbers that are due now."""
    due = select_rows(transaction.db, "id", _DUE, (json.dumps(numbers), transaction.now))
    return transaction.read_deliveries(sorted(row for (row,) in due))


def _divide(transaction: Transaction, numbers: Sequence[int], rows: DeliveryRows, alone: Collection[int]) -> None:
    """Gives the rows at the positions `alone` messages of their own, in whichever piece they are."""
    if not alone:
        return
    if not rows.stride:
        raise BodyDamaged("this part of an earlier release could not be read at the start")
    indexes = list(accumulate(rows.index_steps))
    wanted = {indexes[at] for at in alone}
    for (message,) in select_rows(transaction.db, "message", _MESSAGES, (json.dumps(numbers),)):
        divide(transaction, message, wanted)


def _parked(outcome: Settlement, error: Exception) -> Settlement:
    reason = f"the rows of this part must be sent alone, but they cannot be read: {describe(error)}"
    return replace(outcome, state="parked", reason=reason, maybe_sent=True, when_stuck="skip")


def _put_back(transaction: Transaction, left: Mapping[int, bool]) -> None:
    """Makes the deliveries due again that have left their part, and marks those that may have arrived."""
    if left:
        transaction.db.execute(_PUT_BACK, (transaction.now, json.dumps(list(left))))
        transaction.db.execute(_MARK_UNSURE, (json.dumps([row for row, is_unsure in left.items() if is_unsure]),))
        ordering.wake_free(transaction, list(left), transaction.now)


def _outcome_of(transaction: Transaction, outcome: Settlement, piece: StoredDelivery, position: int) -> Settlement:
    """Returns the outcome of the piece that begins at this position of its part."""
    part = outcome.delivery
    notes = part.row_notes[position : position + len(piece.numbers)]
    own = replace(
        outcome,
        delivery=replace(piece, target=part.target, attempts=part.attempts, delivered_by=part.delivered_by),
        sent=outcome.sent and record_of_row(outcome.sent, piece.uid, piece.size),
    )
    return _with_notes(transaction, own, notes)


def _with_notes(transaction: Transaction, outcome: Settlement, notes: Sequence[str]) -> Settlement:
    """Returns an outcome with the note of its rows. Notes that differ are saved beside the rows of the part."""
    if len(set(notes)) < 2:
        return replace(outcome, note=notes[0]) if notes else outcome
    db = transaction.db
    row = outcome.delivery.row
    params = read_params(select_value(db, "SELECT params FROM delivery WHERE id = ?", (row,)))
    rows = DeliveryRows.of(params.values)
    if rows is not None:
        params = replace(params, values=replace(rows, notes=notes).added_to(params.values))
        db.execute("UPDATE delivery SET params = ? WHERE id = ?", (pack(params), row))
    return outcome
