"""Parks a replayed delivery before its retry, if another worker has meanwhile sent newer data for the same record.

In one store that value would wait in line behind the repair. The first attempt has only just passed the guard. Values
that the target had before the repair are no reason: the guard or an operator has decided on them.
"""

import asyncio
import sqlite3
from collections.abc import Sequence
from typing import Final

from esb.engine.bus import Bus
from esb.engine.delivery.delivery_builder import NeedsAttention
from esb.engine.delivery.delivery_doubts import HeldRows
from esb.engine.store.outbox.ages import age_reader
from esb.engine.store.outbox.other_values import OtherValues
from esb.engine.store.outbox.record_keys import RecordKeys
from esb.engine.store.outbox.transaction import iter_deliveries
from esb.engine.store.records import StoredDelivery
from esb.engine.store.sqlite.selects import select_value
from esb.message.delivery_marks import PROCESSED_KEY

KEPT_S: Final = 10.0
"""The time for which a reading of the other stores is continued, and the repairs behind a parked one are checked."""
_ADDED_AT: Final = "SELECT min(at) FROM action WHERE what = 'replay' AND object = ?"
_REASON: Final = "outdated: it may overwrite a newer value, that of {}"


class OvertakenRetries:
    """Finds replayed deliveries whose retry would overwrite newer data that another worker has meanwhile sent to the
    target.
    """

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._readers: tuple[RecordKeys, OtherValues] | None = None
        self._parked_at: dict[str, float] = {}

    async def find(self, rows: Sequence[StoredDelivery]) -> HeldRows:
        """Returns the retries among these deliveries that would overwrite a newer value, each with the error that parks
        it.
        """
        late = {row.row: row for row in rows if (row.since or PROCESSED_KEY in row.values) and self._is_late(row)}
        if not late:
            return []
        newer = await self._bus.store.read(_find_newer, list(late), *self._open_readers())
        for row in newer:
            self._parked_at[late[row].target] = self._bus.clock.now()
        return [(late[row], NeedsAttention(_REASON.format(name))) for row, name in newer.items()]

    def _is_late(self, delivery: StoredDelivery) -> bool:
        if delivery.order_key is None or delivery.batch or delivery.is_released:
            return False
        parked_at = self._parked_at.get(delivery.target, 0.0)
        return delivery.attempts > 0 or (delivery.since <= parked_at and self._bus.clock.now() < parked_at + KEPT_S)

    def _open_readers(self) -> tuple[RecordKeys, OtherValues]:
        if self._readers is None:
            records = RecordKeys(self._bus.config)
            self._readers = (records, OtherValues(records))
            asyncio.get_running_loop().call_later(KEPT_S, self._close_readers)
        return self._readers

    def _close_readers(self) -> None:
        self._readers = None


def _find_newer(
    db: sqlite3.Connection, rows: Sequence[int], records: RecordKeys, others: OtherValues
) -> dict[int, str]:
    """Finds the deliveries whose records another worker has written since their repair. Returns the ID of that later
    delivery by the row ID of each.
    """
    age_of = age_reader(db)
    found = {}
    for delivery in iter_deliveries(db, rows):
        writes = records.of_delivery(db, delivery, age_of(delivery.message))
        if not others.judge(db, writes):
            continue  # the journal has no index
        repaired_at = delivery.since or select_value(db, _ADDED_AT, (f"message {delivery.uid}",)) or 0.0
        for verdict in others.judge(db, writes, known_until=repaired_at).values():
            if verdict.newer and not verdict.is_equal and not verdict.is_weak:
                found[delivery.row] = verdict.newer
    return found
