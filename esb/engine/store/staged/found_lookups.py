"""Finds the latest lookups that a target has answered with data."""

import sqlite3
from http import HTTPStatus
from typing import Final

from esb.engine.store.outbox.facts import IS_REQUEST
from esb.engine.store.outbox.parked_responses import decode_record
from esb.engine.store.outbox.rows import marking_damage
from esb.engine.store.outbox.transaction import read_deliveries
from esb.engine.store.records import StoredDelivery
from esb.message.delivery_marks import MAY_MISS_KEY

MAX_SEARCHED_ROWS: Final = 100_000
"""No index has the delivered rows of a target, so only the newest rows are searched."""
MAX_REQUESTS: Final = 200
_LATEST: Final = f"""SELECT d.id, s.record FROM delivery d CROSS JOIN sent s ON s.delivery = d.id
WHERE d.id > (SELECT max(id) FROM delivery) - {MAX_SEARCHED_ROWS} AND d.target = ? AND d.state = 'delivered'
AND d.{IS_REQUEST} ORDER BY d.id DESC LIMIT {MAX_REQUESTS}"""


def read_found_lookups(db: sqlite3.Connection, target: str) -> list[StoredDelivery]:
    """Returns the lookups that got the status 200 and still have their body, the newest first."""
    latest = marking_damage(db.execute(_LATEST, (target,)), instead=b"")
    records = {row: decode_record(packed) for row, packed in latest}
    found = [row for row, record in records.items() if record is not None and record.status == HTTPStatus.OK]
    return [item for item in read_deliveries(db, found) if MAY_MISS_KEY in item.values and item.content is not None]
