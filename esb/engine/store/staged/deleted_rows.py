"""Saves how many rows a whole list has deleted, and gives its message a delivery for each row that it could not
delete and each group that it has left out, in the transaction of the list's outcome."""

from collections.abc import Sequence
from functools import partial
from itertools import accumulate
from typing import Final

import msgspec
from msgspec.structs import replace

from esb.engine.store.outbox.facts import IS_TO_RECIPIENT, REQUESTS_PER_STEP
from esb.engine.store.outbox.rows import PendingWrite, add_deliveries, pack, read_params
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import NewBody, NewDelivery, Settlement, StoredDelivery
from esb.engine.store.sqlite.body_table import file_of
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.staged.open_messages import stored_messages
from esb.message.csv.joined_rows import DeliveryRows, to_steps
from esb.message.delivery_marks import DELETED_KEY, LISTED_KEY, UNDELETED_KEY

_GROUP_BEGIN: Final = b'{"esb list":"group"'
_LAST_NUMBER: Final = f"SELECT max(nr) FROM delivery WHERE message = ? AND target = ? AND {IS_TO_RECIPIENT}"
_PLACE: Final = "UPDATE delivery SET due = ?, seq = ?, line = ? WHERE id = ?"
_NO_ROOM: Final = (
    "the list is written, except for its short groups and the rows that cannot be deleted. Its message has too many "
    "deliveries to hold these, so send the list as a new message"
)


def save(
    transaction: Transaction, outcome: Settlement, count: int, undeleted: Sequence[bytes]
) -> tuple[Settlement, list[StoredDelivery]]:
    """Saves how many rows a delivered whole list has deleted, and adds a delivery for each entry of `undeleted`.

    Returns the outcome of the list, and the new deliveries. Replays and released groups can use up the numbers of a
    message. Then the list is parked if a group would be lost, or if no dead letter would show its undeleted rows.
    """
    db = transaction.db
    whole = outcome.delivery
    params = read_params(select_value(db, "SELECT params FROM delivery WHERE id = ?", (whole.row,)))
    params = replace(params, values={**params.values, DELETED_KEY: str(count)})
    db.execute("UPDATE delivery SET params = ? WHERE id = ?", (pack(params), whole.row))
    if not undeleted:
        return outcome, []
    numbers = range(select_value(db, _LAST_NUMBER, (whole.message, whole.target)) + 1, REQUESTS_PER_STEP)
    if not numbers or any(body.startswith(_GROUP_BEGIN) for body in undeleted[len(numbers) :]):
        return replace(outcome, state="parked", reason=_NO_ROOM, cause="whole-list", when_stuck="skip"), []
    listed = DeliveryRows.of(params.values, LISTED_KEY)
    indexes = [] if listed is None else list(accumulate(listed.index_steps))
    made = [_follow_up(whole, nr, body, indexes) for nr, body in zip(numbers, undeleted, strict=False)]
    return outcome, _add_follow_ups(transaction, whole, made)


def _add_follow_ups(
    transaction: Transaction, whole: StoredDelivery, made: Sequence[NewDelivery]
) -> list[StoredDelivery]:
    """Inserts follow-up deliveries for the rows that the sync of a whole list could not delete or has left out at its
    target.

    They get the age of the list and its place in the queue of its order key, so that none deletes a row of a later
    list.
    """
    db = transaction.db
    now = transaction.now
    pending_write = PendingWrite(None, None)
    (message,) = stored_messages(db, [whole.message], partial(file_of, db))
    add_deliveries(pending_write, message, made, whole.message, 0, NewBody(), transaction.numbers, now)
    transaction.insert([pending_write], {whole.message: message.accepted_at})
    seq, line = db.execute("SELECT seq, line FROM delivery WHERE id = ?", (whole.row,)).fetchone()
    due = now if line is None else None
    db.executemany(_PLACE, [(due, seq, line, row.row) for row in pending_write.rows])
    db.execute("UPDATE message SET open = open + ? WHERE id = ?", (len(made), whole.message))
    return transaction.read_deliveries([row.row for row in pending_write.rows])


def _follow_up(whole: StoredDelivery, nr: int, body: bytes, indexes: Sequence[int]) -> NewDelivery:
    """Builds the follow-up delivery for one row that the sync of a whole list could not delete, or for one group of
    rows that it has left out.

    `indexes` are the numbers that the rows of the list have in their file. A group names its own in that file's
    account.
    """
    is_group = body.startswith(_GROUP_BEGIN)
    positions = msgspec.json.decode(body.partition(b"\n")[0])["positions"] if is_group else ()
    rows = DeliveryRows(whole.uid, to_steps([indexes[at] for at in positions if at < len(indexes)]))
    return NewDelivery(
        target=whole.target,
        nr=nr,
        order_key=whole.order_key,
        values=rows.added_to({} if is_group else {UNDELETED_KEY: ""}, LISTED_KEY),
        body=NewBody(data=body, size=len(body), media="application/jsonl" if is_group else "application/json"),
    )
