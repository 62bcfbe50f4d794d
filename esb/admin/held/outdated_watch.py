"""Ends the held items whose targets have all got a newer value, and those that have come and failed again.

It works beside the deliveries, and indexes them only while a held item waits for a newer value. An outdated item that
cannot be ended gets a mark. The status reads only the counts of the marks."""

import hashlib
import json
import logging
import sqlite3
import sys
from collections.abc import Mapping, Sequence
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
from esb.engine.store.staged.open_messages import messages_with_answers, stored_messages
from esb.engine.store.staged.replaced_items import end_replaced
from esb.errors import describe
from esb.groups import group_pairs
from esb.message.delivery_marks import RESPONSE_ROUTE_KEY

log = logging.getLogger("esb.admin")

CHECK_S: Final = 0.5
MAX_PAUSE_S: Final = 30.0
ROWS_PER_PAUSE_S: Final = 5000
"""After that many rows the next check comes a second later."""

_LISTED: Final = "IN (SELECT value FROM json_each(?))"
_GROUPS: Final = f"""SELECT route, target, n FROM held_group WHERE NOT is_outdated
AND (target {_LISTED} OR (target = '' AND route {_LISTED}))"""
_CHANGES: Final = "SELECT sum(n), (SELECT max(rowid) FROM action), (SELECT max(mark) FROM held_mark) FROM held_group"
_TOTALS: Final = f"SELECT name, entry, n FROM account_total WHERE book = 'deliveries' AND name {_LISTED}"
# An item that blocks its line needs a person in any case. A poison message must not be planned again, and one
# that no case has taken may be meant for any target.
_HELD: Final = f"""SELECT h.route, h.id, h.target, d.edited, d.ended_at, d.message, h.fingerprint
FROM held h CROSS JOIN delivery d ON d.id = h.id
WHERE {{0}} AND h.target {_LISTED} AND NOT h.is_outdated AND d.line IS NULL AND d.{IS_TO_RECIPIENT}
UNION ALL SELECT h.route, h.id, '', m.edited, m.closed_at, m.id, h.fingerprint
FROM held h CROSS JOIN message m ON m.id = h.id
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
    message: int
    fingerprint: str


class _Input(NamedTuple):
    """The message of a held item: its id, and the SHA-256 of its body as it came in."""

    uid: str
    digest: bytes


async def watch_held(bus: Bus) -> None:
    """The background task that ends the held items which later ones have replaced.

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
    """Ends a held item once later deliveries have replaced all its values, or a later item is the same. It belongs to
    one configuration.
    """

    def __init__(self, bus: Bus) -> None:
        self.places = OverwrittenPlaces(bus)
        self._store = bus.store
        self._fillings = {
            name: IndexFilling(bus.store.query, bus.store.write, self.places.records, name) for name in self.places.keys
        }
        self._counts: tuple[object, object] = (None, None)
        self._writes: dict[_Item, Sequence[Write]] = {}
        self._inputs: dict[_Item, _Input | None] = {}

    async def check(self) -> int:
        """Ends the items that are repeated or outdated by now. Returns roughly how many rows it has read."""
        query = self._store.query
        before = self._counts
        if not self.places.keys:
            return 0
        self._counts = await query(self._read_counts)
        if self._counts == before:
            return 0
        if self._counts[0] != before[0]:
            await self._follow_held()
            await self._end_repeated()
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
                await self._store.write(partial(self._end_outdated, newer=outdated))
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
        everything = db.execute(_CHANGES).fetchone()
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

    async def _end_repeated(self) -> None:
        """Ends the items that a later one repeats. The later one stays, because it has the right age for a release."""
        alike = group_pairs((_likeness(item, writes), item) for item, writes in self._writes.items() if writes)
        compared = [item for items in alike.values() if len(items) > 1 for item in items if item.edited is None]
        self._inputs = {item: self._inputs[item] for item in compared if item in self._inputs}
        for items in in_batches([item for item in compared if item not in self._inputs]):
            self._inputs |= await self._store.query(_read_inputs, items)
        inputs = {item: found for item, found in self._inputs.items() if found}
        later: dict[_Item, _Item] = {}
        for items in alike.values():
            for same in group_pairs((inputs[item].digest, item) for item in items if item in inputs).values():
                later |= self._pair_with_newest(same)
        for items in in_batches(list(later)):
            pairs = {item: (later[item], inputs[later[item]].uid) for item in items}
            await self._store.write(partial(self._end_paired, pairs=pairs))

    def _pair_with_newest(self, items: Sequence[_Item]) -> dict[_Item, _Item]:
        """Returns the newest of these equal items for each older one. Rows of one list do not repeat each other."""
        ages = {item: self._writes[item][0].age for item in items}
        newest = max(items, key=ages.__getitem__)
        return {item: newest for item in items if ages[item][0] < ages[newest][0]}

    def _end_paired(self, transaction: Transaction, pairs: Mapping[_Item, tuple[_Item, str]]) -> None:
        """Ends each item in favour of the later one with the given id, if both are still held as they were."""
        held = set(self._read_held(transaction.db, [*pairs, *(later for later, _ in pairs.values())]))
        for item, (later, uid) in pairs.items():
            if item in held and later in held:
                end_replaced(transaction, item.row, is_message=not item.target, cause="repeated", newer=uid)

    def _read_writes(self, db: sqlite3.Connection, items: Sequence[_Item]) -> dict[_Item, Sequence[Write]]:
        age_of = age_reader(db)
        by_row = {item.row: item for item in items}
        plain = [it for it in read_deliveries(db, list(by_row)) if RESPONSE_ROUTE_KEY not in it.values]
        found = {by_row[it.row]: self.places.of_delivery(db, it, age_of(it.message)) for it in plain}
        return {item: writes for item, writes in found.items() if are_known(writes)}

    def _list_outdated(self, db: sqlite3.Connection, index: ValueIndex, items: Sequence[_Item]) -> dict[_Item, str]:
        """Returns the items whose values are all replaced, each with the id of a newer delivery."""
        index.load(db, (write for item in items for write in self._writes[item]))
        verdicts = {item: index.judge_loaded(db, self._writes[item], ignored=()) for item in items}
        return {item: own[0].newer for item, own in verdicts.items() if all(verdict.has_arrived for verdict in own)}

    def _end_outdated(self, transaction: Transaction, newer: Mapping[_Item, str]) -> None:
        for item in newer.keys() & self._read_held(transaction.db, list(newer)):
            is_message = not item.target
            if not end_replaced(transaction, item.row, is_message=is_message, cause="overwritten", newer=newer[item]):
                set_mark(transaction.db, item.row, is_message=is_message, is_outdated=True)


def _likeness(item: _Item, writes: Sequence[Write]) -> tuple[object, ...]:
    """Returns all that two repeats share beside their input: the route, the failure, and the records and columns.

    An equal key alone proves nothing, because the key may be the fault, as in a shortened number. The content is left
    out, because a step may add the time to it.
    """
    records = frozenset(write._replace(age=(), content="") for write in writes)
    return item.route, item.target, item.fingerprint, records


def _read_inputs(db: sqlite3.Connection, items: Sequence[_Item]) -> dict[_Item, _Input | None]:
    """Reads the input of each item. It is None if the body is edited, deleted or empty."""
    inputs = {}
    for message in stored_messages(db, list({item.message for item in items}), partial(file_of, db)):
        digest = hashlib.sha256(message.body).digest() if message.body else message.body_sha256
        if digest and message.size and not message.is_edited:
            inputs[message.row] = _Input(message.uid, digest)
    return {item: inputs.get(item.message) for item in items}


def _read_messages(db: sqlite3.Connection, items: Sequence[_Item]) -> list[HeldMessage]:
    age_of = age_reader(db)
    served = "SELECT target, nr FROM delivery WHERE message = ?"
    found = messages_with_answers(db, [item.row for item in items], partial(file_of, db))
    return [HeldMessage(it, age_of(it.row), db.execute(served, (it.row,)).fetchall()) for it in found]
