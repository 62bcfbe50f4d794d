"""Stores the edited bodies of messages and deliveries. The original is kept beside the last edit."""

from collections.abc import Mapping, Sequence
from typing import Final

from msgspec import Struct

from esb.engine.store.outbox import transitions
from esb.engine.store.outbox.rows import PendingWrite, add_body, keyed_rows, pack
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import BusinessKeys, NewBody
from esb.engine.store.sqlite.selects import select_value
from esb.message.delivery_marks import UNCORRECTED_KEY, planned_values

_NAMED: Final = """SELECT 1 FROM message WHERE id = :message AND :body IN (body, edited)
UNION ALL SELECT 1 FROM delivery WHERE message = :message AND :body IN (body, edited) LIMIT 1"""


class CorrectedValues(Struct, frozen=True):
    """The values of a delivery, its order key, and the business keys of its message, as they are after an edit."""

    values: Mapping[str, str]
    order_key: str | None
    keys: BusinessKeys


def apply_corrected(
    transaction: Transaction, row: int, message: int, values: Mapping[str, str], corrected: CorrectedValues
) -> dict[str, str]:
    """Stores the new keys of an edited delivery. Returns its `values` with the corrected placeholders."""
    db = transaction.db
    transitions.change_order_key(transaction, row, corrected.order_key)
    if corrected.keys:
        add_keyed = "INSERT OR IGNORE INTO keyed (value, name, message) VALUES (?, ?, ?)"
        db.executemany(add_keyed, keyed_rows(corrected.keys, message))
        db.execute("UPDATE message SET keys = ? WHERE id = ?", (pack(corrected.keys), message))
    if planned_values(corrected.values) != planned_values(values):
        db.execute("UPDATE delivery SET batch = '' WHERE id = ?", (row,))  # a batch has one address
    others = {name: value for name, value in values.items() if name != UNCORRECTED_KEY}
    return {**others, **corrected.values}


def with_earlier_values(corrected: BusinessKeys, before: BusinessKeys) -> BusinessKeys:
    """Adds to the business keys of a correction their old values, because the sender knows only those."""
    keys = dict(corrected)
    for name in keys.keys() & before.keys():
        new, known = (list_values(value) for value in (keys[name], before[name]))
        if not set(known) <= set(new):
            keys[name] = list(dict.fromkeys([*new, *known]))
    return keys


def list_values(value: str | Sequence[str]) -> list[str]:
    """Returns the values of one business key."""
    return [value] if isinstance(value, str) else list(value)


def correct_message(transaction: Transaction, row: int, body: NewBody) -> None:
    """Gives a message an edited body in place of an earlier edit. Its original body is kept."""
    earlier = select_value(transaction.db, "SELECT edited FROM message WHERE id = ?", (row,))
    transaction.db.execute("UPDATE message SET edited = ? WHERE id = ?", (add_edit(transaction, body), row))
    delete_edit(transaction, earlier, row)


def add_edit(transaction: Transaction, body: NewBody) -> int:
    """Inserts an edited body, and returns its row."""
    pending_write = PendingWrite(None, None)
    place = add_body(pending_write, body, transaction.numbers)
    transaction.insert([pending_write])
    return place


def delete_edit(transaction: Transaction, body: int | None, message: int) -> None:
    """Deletes an earlier edited body, unless something of its message was planned or sent with it."""
    if body is None or transaction.db.execute(_NAMED, {"body": body, "message": message}).fetchone() is not None:
        return
    file = select_value(transaction.db, "SELECT file FROM body WHERE id = ?", (body,))
    if file is not None:
        transaction.removed_files.append(file)
    transaction.db.execute("DELETE FROM body WHERE id = ?", (body,))
