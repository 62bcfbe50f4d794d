"""Gives a refused delivery a new id when it is sent again with other content.

A target such as Stripe stores its response for each id, and would repeat its refusal without reading the correction.
A delivery that the target may have carried out keeps its id, because only that id prevents a duplicate.
"""

import sqlite3
from collections.abc import Mapping, Sequence
from hashlib import sha256
from typing import Final, Literal

import msgspec
from msgspec.structs import replace

from esb.engine.store.outbox.rows import pack, read_params
from esb.engine.store.outbox.transaction import read_deliveries
from esb.engine.store.records import StoredDelivery
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.staged.sequential_requests import TRIED
from esb.message.delivery_marks import CORRECTION_KEY, EARLIER_KEY, SENT_DIGEST_KEY, planned_values, why_unreadable

_KEPT_MARKS: Final = (CORRECTION_KEY, EARLIER_KEY, SENT_DIGEST_KEY)
_REFUSED: Final = "SELECT 1 FROM attempt WHERE delivery = ? AND class = 'permanent' LIMIT 1"


def mark_sent_content(db: sqlite3.Connection, row: int) -> Mapping[str, str]:
    """Returns the marks that a delivery must keep when its content is replaced: the number of its correction, and the
    digests of the contents that its target has got under earlier ids and under the present one.
    """
    [delivery] = read_deliveries(db, [row])
    marks = {name: delivery.values[name] for name in _KEPT_MARKS if name in delivery.values}
    if why_unreadable(delivery.values) or find_outcome(db, delivery) == "unsent":
        return marks
    return {SENT_DIGEST_KEY: _digest(db, delivery), **marks}


def renew_id(db: sqlite3.Connection, row: int, *, is_forced: bool = False) -> None:
    """Gives a delivery its next id if its target has refused other content under the present one. A delivery that
    keeps `SENT_DIGEST_KEY` goes out with changed content under an id that its target may have carried out.

    With `is_forced` a person has decided that a changed delivery gets it after an unknown outcome too.
    """
    params = read_params(select_value(db, "SELECT params FROM delivery WHERE id = ?", (row,)))
    if SENT_DIGEST_KEY not in params.values:
        return
    [delivery] = read_deliveries(db, [row])
    is_changed = _is_changed(db, delivery)
    if is_changed and not is_forced and find_outcome(db, delivery) != "refused":
        return
    values = dict(params.values)
    del values[SENT_DIGEST_KEY]
    if is_changed:
        values[CORRECTION_KEY] = str(int(values.get(CORRECTION_KEY, 0)) + 1)
        # The target knows the id of its batch too, so the delivery leaves that batch.
        db.execute("UPDATE delivery SET batch = '' WHERE id = ?", (row,))
    db.execute("UPDATE delivery SET params = ? WHERE id = ?", (pack(replace(params, values=values)), row))


def find_changed_unknown(db: sqlite3.Connection, rows: Sequence[int]) -> dict[int, str]:
    """Returns, by row, the ids of these deliveries that were changed after an attempt with an unknown outcome."""
    query = "SELECT d.id FROM json_each(?) wanted CROSS JOIN delivery d ON d.id = wanted.value WHERE d.edited NOTNULL"
    edited = [row for (row,) in db.execute(query, (msgspec.json.encode(rows).decode(),)).fetchall()]
    found = {}
    for row in edited:
        for delivery in read_deliveries(db, [row]):
            if _is_changed(db, delivery) and find_outcome(db, delivery) == "unknown":
                found[row] = delivery.id
    return found


def find_outcome(db: sqlite3.Connection, delivery: StoredDelivery) -> Literal["unsent", "refused", "unknown"]:
    """Judges by the attempts what the target has done with a delivery. After a 500 or a 502 that is unknown.

    A later refusal does not change that, because the target may refuse an id just because it has carried it out.
    """
    if delivery.maybe_sent or delivery.crashes or select_value(db, TRIED, (delivery.row,)):
        return "unknown"
    return "refused" if select_value(db, _REFUSED, (delivery.row,)) else "unsent"


def _is_changed(db: sqlite3.Connection, delivery: StoredDelivery) -> bool:
    return SENT_DIGEST_KEY in delivery.values and delivery.values[SENT_DIGEST_KEY] != _digest(db, delivery)


def _digest(db: sqlite3.Connection, delivery: StoredDelivery) -> str:
    """Hashes all that a delivery contributes to a request: its body, its headers and the values of placeholders."""
    if delivery.content is None:
        body = select_value(db, "SELECT sha256 FROM body WHERE id = ?", (delivery.body_id,))
    else:
        body = sha256(delivery.content).digest()
    content = (body, sorted(delivery.headers.items()), sorted(planned_values(delivery.values).items()))
    return sha256(ascii(content).encode()).hexdigest()
