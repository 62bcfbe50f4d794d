"""Marks the held items whose targets have all got a newer value, so that they are no problem any more.

It works beside the deliveries, and indexes them only while a held item waits for a newer value. The status reads only
the counts of the marks."""

import json
import logging
import sqlite3
import sys
from collections.abc import Sequence
from functools import partial
from itertools import chain, groupby
from operator import attrgetter
from typing import Final, NamedTuple

from esb.admin.held.overwritten_places import HeldMessage, OverwrittenPlaces, are_known
from esb.admin.held.running_release import in_batches
from esb.engine.bus import Bus
from esb.engine.store.outbox.ages import age_reader
from esb.engine.store.outbox.facts import IS_TO_RECIPIENT
from esb.engine.store.outbox.moved_targets import with_moved
from esb.engine.store.outbox.outdated_marks import set_mark
from esb.engine.store.outbox.record_keys import Write
from esb.engine.store.outbox.transaction import Transaction, read_deliveries
from esb.engine.store.outbox.value_index import ValueIndex
from esb.engine.store.outbox.value_indexing import IndexFilling
from esb.engine.store.sqlite.body_table import file_of
from esb.engine.store.staged.open_messages import messages_with_answers
from esb.errors import describe
from esb.message.delivery_marks import RESPONSE_ROUTE_KEY

log = logging.getLogger("esb.admin")

CHECK_S: Final = 0.5
MAX_PAUSE_S: Final = 30.0
ROWS_PER_PAUSE_S: Final = 5000
"""After that many rows the next check comes a second later."""

_LISTED: Final = "IN (SELECT value FROM json_each(?))"
_GROUPS: Final = f"""SELECT route, target, n FROM held_group WHERE NOT is_outdated
AND (target {_LISTED} OR (target = '' AND route {_LISTED}))"""
_TOTALS: Final = f"SELECT name, entry, n FROM account_total WHERE book = 'deliveries' AND name {_LISTED}"
# An item that blocks its line needs a person in any case. A poison message must not be planned again, and one
# that no case has taken may be meant for any target.
_HELD: Final = f"""SELECT h.route, h.id, h.target, d.edited, d.ended_at FROM held h CROSS JOIN delivery d ON d.id = h.id
WHERE {{0}} AND h.target {_LISTED} AND NOT h.is_outdated AND d.line IS NULL AND d.{IS_TO_RECIPIENT}
UNION ALL SELECT h.route, h.id, '', m.edited, m.closed_at FROM held h CROSS JOIN message m ON m.id = h.id
WHERE {{0}} AND h.target = '' AND h.route {_LISTED} AND NOT h.is_outdated AND m.cause IS NOT 'poison'
AND m.cause IS NOT 'no-case' AND m.made <> 'call' AND NOT EXISTS (SELECT 1 FROM turn WHERE message = m.id)"""


class _Item(NamedTuple):
    """Identifies a held delivery, or without a `target` a held message. After an edit or another failure it counts as
    another item.
    """

    route: str
    row: int
    target: str
    edited: int | None
    ended_at: float | None


async def watch_held(bus: Bus) -> None:
    """The background task that marks held items as outdated once their targets have newer values.

    Runs until cancelled.
    """
    watch = None
    pause_s = CHECK_S
    while True:
        await bus.clock.sleep(pause_s)
        try:
            if watch is None or watch.places.config is not bus.config:
                watch = OutdatedWatch(bus)
            pause_s = min(CHECK_S + await watch.check() / ROWS_PER_PAUSE_S, MAX_PAUSE_S)
        except Exception as error:  # the items stay a problem, and the bus must go on
            log.warning("held items were not compared with newer values: %s", describe(error))
            watch = None
            pause_s = MAX_PAUSE_S


class OutdatedWatch:
    """Marks a held item as outdated once later deliveries have replaced all its values. It belongs to one
    configuration.
    """

    def __init__(self, bus: Bus) -> None:
        self.places = OverwrittenPlaces(bus)
        self._store = bus.store
        self._fillings = {
            name: IndexFilling(bus.store.query, bus.store.write, self.places.records, name) for name in self.places.keys
        }
        self._counts: tuple[object, object] = (None, None)
        self._writes: dict[_Item, Sequence[Write]] = {}

    async def check(self) -> int:
        """Marks the items that are outdated by now. Returns roughly how many rows it has read."""
        query = self._store.query
        before = self._counts
        if not self.places.keys:
            return 0
        self._counts = await query(self._read_counts)
        if self._counts == before:
            return 0
        if self._counts[0] != before[0]:
            await self._follow_held()
        work = len(self._writes)
        for target, filling in self._fillings.items():
            writes = [write for write in chain.from_iterable(self._writes.values()) if write.target == target]
            if writes:
                work += await filling.fill(writes)
        for items in in_batches([item for item, writes in self._writes.items() if writes]):
            index = ValueIndex(self.places.records, depth=0)
            outdated = await query(self._list_outdated, index, items)
            work += index.count_read()
            if outdated:
                await self._store.write(partial(self._mark, items=outdated))
        return work

    def _list_names(self, db: sqlite3.Connection) -> tuple[str, str]:
        """The watched targets and routes, as JSON."""
        targets = with_moved(db, self.places.config, self.places.keys)
        return json.dumps(targets), json.dumps(self.places.routes)

    def _read_counts(self, db: sqlite3.Connection) -> tuple[object, object]:
        """Reads two sets of counters, by which `check` sees whether anything has changed: one for the held items, and
        one for the deliveries.
        """
        names = self._list_names(db)
        if not (groups := db.execute(_GROUPS, names).fetchall()):
            return None, None
        everything = db.execute("SELECT sum(n), (SELECT max(rowid) FROM action) FROM held_group").fetchone()
        return (groups, everything), db.execute(_TOTALS, names[:1]).fetchall()

    def _read_held(self, db: sqlite3.Connection, among: Sequence[_Item] = ()) -> list[_Item]:
        where, rows = (f"h.id {_LISTED}", [json.dumps([item.row for item in among])]) if among else ("1", [])
        targets, routes = self._list_names(db)
        return sorted(map(_Item._make, db.execute(_HELD.format(where), (*rows, targets, *rows, routes))))

    async def _follow_held(self) -> None:
        """Forgets the items that are no longer held, and finds the records at targets that newly held items would
        write.
        """
        query = self._store.query
        known = self._writes
        held = await query(self._read_held)
        self._writes = {item: known.get(item, ()) for item in held}
        new = [item for item in held if item not in known]
        for items in in_batches([item for item in new if item.target]):
            self._writes |= await query(self._read_writes, items)
        for route, group in groupby((item for item in new if not item.target), attrgetter("route")):
            for items in in_batches(list(group)):
                found = await self.places.of_messages(route, await query(_read_messages, items))
                self._writes |= {item: tuple(found.get(item.row, ())) for item in items}
        oldest = min((write.age[0] for item in new for write in self._writes[item]), default=sys.maxsize)
        for filling in self._fillings.values():
            filling.rewind(oldest)

    def _read_writes(self, db: sqlite3.Connection, items: Sequence[_Item]) -> dict[_Item, Sequence[Write]]:
        age_of = age_reader(db)
        by_row = {item.row: item for item in items}
        plain = [it for it in read_deliveries(db, list(by_row)) if RESPONSE_ROUTE_KEY not in it.values]
        found = {by_row[it.row]: self.places.of_delivery(db, it, age_of(it.message)) for it in plain}
        return {item: writes for item, writes in found.items() if are_known(writes)}

    def _list_outdated(self, db: sqlite3.Connection, index: ValueIndex, items: Sequence[_Item]) -> list[_Item]:
        index.load(db, (write for item in items for write in self._writes[item]))
        verdicts = {item: index.judge_loaded(db, self._writes[item], ignored=()) for item in items}
        return [item for item, own in verdicts.items() if all(verdict.has_arrived for verdict in own)]

    def _mark(self, transaction: Transaction, items: Sequence[_Item]) -> None:
        for item in set(items).intersection(self._read_held(transaction.db, items)):
            set_mark(transaction.db, item.row, is_message=not item.target, is_outdated=True)


def _read_messages(db: sqlite3.Connection, items: Sequence[_Item]) -> list[HeldMessage]:
    age_of = age_reader(db)
    served = "SELECT target, nr FROM delivery WHERE message = ?"
    found = messages_with_answers(db, [item.row for item in items], partial(file_of, db))
    return [HeldMessage(it, age_of(it.row), db.execute(served, (it.row,)).fetchall()) for it in found]
