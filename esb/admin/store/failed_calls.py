"""The requests for whose failure a message is held. Never writes."""

import sqlite3
from typing import TypedDict

from esb.engine.store.journeys import delivery_id
from esb.engine.store.outbox.facts import IS_REQUEST
from esb.engine.store.outbox.rows import unpack_values
from esb.engine.store.sqlite.selects import Columns
from esb.plugin.remote_steps import ROUTE_PREFIX

_FAILED = Columns("d.id, m.uid, m.route, m.trace, d.target, d.nr, d.round, d.error, c.id AS called")
_OF_MESSAGE = f"""SELECT {_FAILED} FROM delivery d JOIN message m ON m.id = d.message LEFT JOIN message c
ON c.parent = m.id AND c.made = 'call' AND c.part = d.nr AND '{ROUTE_PREFIX}' || c.route = d.target
WHERE m.id = ? AND d.state IN ('superseded', 'dropped', 'dead') AND d.error <> ''
AND (d.{IS_REQUEST} OR m.made = 'call') ORDER BY d.id"""


class FailedCall(TypedDict):
    """A failed request of a step: the `step` of a `route` has sent the delivery `id` to the `target`. If the target is
    a route, the request has failed there in `called_step`.
    """

    id: str
    route: str
    step: str
    target: str
    called_step: str


def read_failed_calls(db: sqlite3.Connection, message: int, reason: str) -> dict[int, FailedCall]:
    """The newest request to each target whose error is a part of the reason, each followed by those of its called
    route; by the row of the delivery."""
    rows = map(_FAILED.read, db.execute(_OF_MESSAGE, (message,)).fetchall())
    found: dict[int, FailedCall] = {}
    for row in {row.target: row for row in rows if row.error in reason}.values():
        (trace,) = db.execute("SELECT trace FROM message WHERE id = ?", (row.called,)).fetchone() or (None,)
        found[row.id] = {
            "id": delivery_id(row.uid, row.target, row.nr, row.round),
            "route": row.route,
            "step": unpack_values(row.trace or None).get("step", ""),
            "target": row.target,
            "called_step": unpack_values(trace or None).get("step", ""),
        }
        found |= {} if row.called is None else read_failed_calls(db, row.called, row.error)
    return found
