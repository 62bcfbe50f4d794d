"""Fills and trims the index of each record's newest value, which shows whether resending an old message would overwrite
newer data.

Deliveries are added while a held item waits for a newer value, and when they are pruned before an older item. Of a
large body, only the keys of held items are added before it is pruned: all its rows would cost as much as sending them.
"""

import json
import sqlite3
import sys
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from functools import cached_property, partial
from itertools import batched
from typing import Any, Final, NamedTuple

from esb.config.route_graph import RouteGraph
from esb.config.ways import receivers_of
from esb.engine.store.encryption.statements import any_form
from esb.engine.store.outbox.ages import Age, age_reader
from esb.engine.store.outbox.moved_targets import follow_move
from esb.engine.store.outbox.ordering import last_row
from esb.engine.store.outbox.record_keys import RecordKeys, Write
from esb.engine.store.outbox.transaction import RunTransaction, Transaction
from esb.engine.store.outbox.value_index import (
    AT_TARGET,
    ENTRY_CELLS,
    IS_INDEXED,
    LATE_ROWS,
    MAY_ARRIVE,
    NAMES_RECORD,
    WATERMARKS,
    IndexedWrite,
    IndexWatermark,
    describe_target,
    digest,
    digest_words,
    keys_of,
    pack_age,
    read_entries,
)
from esb.engine.store.retention import FINISHED_WITH_BODY
from esb.engine.store.sqlite import cursor_table
from esb.engine.store.sqlite.bulk_insert import BulkInsert
from esb.engine.store.sqlite.selects import select_rows, select_value
from esb.message.csv.joined_rows import ANY_KEY
from esb.message.values.value_rules import column_key

PAGE_ROWS: Final = 5000
PAGE_BYTES: Final = 200_000
"""Rows, and bytes of bodies, that one transaction indexes."""
LARGE_BODY_BYTES: Final = 1000
SPACE_PER_ENTRY_BYTES: Final = 2500
"""An entry takes about 250 bytes, and the index may take a tenth of the store's space."""

Query = Callable[..., Awaitable[Any]]

_ROWS: Final = "(SELECT value FROM json_each(:rows))"
_SAVE: Final = BulkInsert(f"newest_value (target, key, {ENTRY_CELLS})")
_HAS_KEY: Final = f"d.state = 'delivered' AND {NAMES_RECORD}"
_ENLIST: Final = f"""INSERT OR REPLACE INTO indexed_delivery (delivery, stamp, way, key)
SELECT d.id, :stamp, iif({_HAS_KEY}, 'key', 'pending'), iif({_HAS_KEY}, d.order_key, NULL) FROM delivery d
WHERE {{}} AND +d.{AT_TARGET} AND NOT {IS_INDEXED}"""
_DELIVERED: Final = f"""SELECT d.id, d.message, d.size, {NAMES_RECORD} AS has_key FROM indexed_delivery i
CROSS JOIN delivery d ON d.id = i.delivery WHERE i.way = 'pending' AND i.key IS NULL AND i.delivery > :after
AND d.message >= :since AND d.{AT_TARGET} AND d.state = 'delivered' ORDER BY i.delivery LIMIT {PAGE_ROWS}"""
_STILL_PENDING: Final = f"SELECT delivery FROM indexed_delivery WHERE delivery IN {_ROWS} AND +way = 'pending'"
_NOTE_SAVED: Final = """INSERT OR REPLACE INTO indexed_delivery (delivery, stamp, way)
SELECT value, ?, 'values' FROM json_each(?)"""
_DELETE_REPLACED: Final = """DELETE FROM newest_value WHERE id IN (
SELECT iif((old.age, old.delivery) <= (new.age, new.delivery), old.id, new.id)
FROM newest_value new CROSS JOIN newest_value old USING (target, key, detail, line, fields, route)
WHERE new.id > ? AND old.id < new.id)"""
_OF_MESSAGES: Final = f"delivery IN (SELECT id FROM delivery WHERE message IN {_ROWS})"
_TARGETS: Final = f"SELECT DISTINCT target FROM delivery WHERE message IN {_ROWS}"
_TO_SAVE: Final = f"""SELECT d.id, d.message, d.state, iif(m.body IS NULL, 0, d.size) AS size
FROM delivery d CROSS JOIN message m ON m.id = d.message WHERE d.message IN {_ROWS} AND +d.{AT_TARGET}
AND d.message >= :since AND {MAY_ARRIVE}
AND NOT ({IS_INDEXED} AND (SELECT way FROM indexed_delivery WHERE delivery = d.id) = 'values')"""
_HELD: Final = f"""SELECT iif(target = '', id, (SELECT message FROM delivery WHERE id = held.id)) AS message FROM held
WHERE state IN (SELECT state FROM held_group) AND route = ? ORDER BY +id LIMIT {PAGE_ROWS}"""
_FIRST_FINISHED: Final = f"""SELECT id FROM message m WHERE route = :route AND {FINISHED_WITH_BODY}
AND closed_at > :expired AND (parts = 0 OR EXISTS (SELECT 1 FROM delivery WHERE message = m.id))
AND id NOT IN {_ROWS} ORDER BY closed_at LIMIT 1"""
_NEEDLESS: Final = """SELECT id FROM newest_value WHERE target = ? AND age <= ?
AND NOT EXISTS (SELECT 1 FROM delivery WHERE id = newest_value.delivery)"""
_SURPLUS: Final = "SELECT id FROM newest_value ORDER BY id DESC LIMIT -1 OFFSET ?"


class _Page(NamedTuple):
    """One page of delivered deliveries that wait to be indexed, up to the row `last`, with the index entries read from
    them.
    """

    last: int
    with_key: list[int]
    small: list[int]
    large: dict[int, int]
    """The row of each one's message."""
    entries: list[tuple[str, IndexedWrite]]


class IndexFilling:
    """Adds to the index of newest values those deliveries to one target that may be newer than the writes of held
    items.
    """

    def __init__(self, query: Query, write: RunTransaction, records: RecordKeys, target: str) -> None:
        self._query = query
        self._write = write
        self._records = records
        self._target = target
        self._wanted: set[str] = set()
        self._searched: dict[int, int] = {}
        """The large deliveries whose wanted keys are added, each with the row of its message. They stay pending."""

    def rewind(self, since: int) -> None:
        """Resets the search for newer values in large deliveries, from the message in the row `since` on.

        So they are searched again for the keys of a new held item.
        """
        self._searched = {row: message for row, message in self._searched.items() if message < since}

    async def fill(self, writes: Sequence[Write]) -> int:
        """Adds the target's deliveries to the index that shows whether resending these writes overwrites newer data.

        It covers the deliveries since the oldest of the writes. Returns roughly how many rows it has read.
        """
        target = self._target
        since = min(write.age[0] for write in writes)
        self._wanted = {key for write in writes for key in keys_of(write)}
        parameters = {**await self._query(describe_target, self._records, target), "since": since}
        mark: IndexWatermark = await self._query(_move_watermark, target, parameters["stamp"], since)
        last: int = await self._query(last_row)
        for after in range(mark.last - LATE_ROWS, last, PAGE_ROWS):
            reached = mark._replace(last=min(after + PAGE_ROWS, last))
            await self._write(partial(_enlist, parameters={**parameters, "after": after}, target=target, mark=reached))
        page = await self._query(self._read_page, {**parameters, "after": 0})
        while page.last:
            has_news = page.with_key or page.small or page.entries
            is_added = await self._write(partial(self._add, page=page)) if has_news else True
            if is_added:
                self._searched |= page.large
            page = await self._query(self._read_page, {**parameters, "after": page.last})
        return max(last - mark.last, 0) + len(self._searched)

    def _read_page(self, db: sqlite3.Connection, parameters: Mapping[str, object]) -> _Page:
        """Reads the next page of delivered deliveries that wait to be indexed, and computes their entries."""
        page = _Page(last=0, with_key=[], small=[], large={}, entries=[])
        room = PAGE_BYTES
        last = 0
        found = select_rows(db, "id, message, size, has_key", _DELIVERED, parameters)
        for row, message, size, has_key in sorted(found):
            if room < 0:
                break
            last = row
            if has_key:
                page.with_key.append(row)
            elif size < LARGE_BODY_BYTES or not self._records.targets[self._target].has_rows:
                page.small.append(row)
                room -= size
            elif row not in self._searched:
                page.large[row] = message
                room -= size
        entries = _read_newest(db, self._records, dict.fromkeys(page.small, "delivered"))
        of_large = _read_newest(db, self._records, dict.fromkeys(page.large, "delivered"), self._wanted)
        return page._replace(last=last, entries=entries + [(key, it) for key, it in of_large if key in self._wanted])

    def _add(self, transaction: Transaction, page: _Page) -> bool:
        """Saves one page in the index. Returns False, and saves no entries, if one of their deliveries was erased or
        pruned meanwhile.
        """
        db = transaction.db
        parameters = describe_target(db, self._records, self._target)
        db.execute(_ENLIST.format(f"d.id IN {_ROWS}"), {**parameters, **_listed(page.with_key)})
        read = [*page.small, *page.large]
        if len(select_rows(db, "delivery", _STILL_PENDING, _listed(read))) < len(read):
            return False
        _save(db, self._target, page.entries)
        db.execute(_NOTE_SAVED, (parameters["stamp"], json.dumps(page.small)))
        return True


def _move_watermark(db: sqlite3.Connection, target: str, stamp: int, since: int) -> IndexWatermark:
    mark = IndexWatermark.read(db, target)
    if (mark.stamp, mark.since) == (stamp, since):
        return mark
    first = select_value(db, "SELECT min(+id) FROM delivery WHERE message >= ?", (since,)) or last_row(db)
    return IndexWatermark(stamp, since, last=max(first, mark.last) if mark.covers(stamp, since) else first)


def _enlist(transaction: Transaction, parameters: Mapping[str, object], target: str, mark: IndexWatermark) -> None:
    statement = _ENLIST.format("d.id > :after AND d.id <= :last AND +d.message >= :since")
    transaction.db.execute(statement, {**parameters, "last": mark.last, "since": mark.since})
    cursor_table.save(transaction.db, WATERMARKS, target, json.dumps(mark).encode())


def _read_newest(
    db: sqlite3.Connection, records: RecordKeys, states: dict[int, str], wanted: Collection[str] = ()
) -> list[tuple[str, IndexedWrite]]:
    """Returns the index entries for these deliveries, with only the newest of those that change the same fields of one
    record.

    A delivery that only may have arrived proves nothing, so its entry has no detail or content.
    """
    newest: dict[tuple[str, ...], tuple[str, IndexedWrite]] = {}
    for key, read in read_entries(db, records, states, wanted):
        entry = read if read.has_ended else read._replace(detail="", content="")
        form = (key, *entry.form)
        newest[form] = max(newest.get(form, (key, entry)), (key, entry))
    return list(newest.values())


def _save(db: sqlite3.Connection, target: str, entries: Sequence[tuple[str, IndexedWrite]]) -> None:
    """Saves entries in the index of newest values, in place of the older ones. The index is not unique, since a change
    of the encryption key gives a record's key two forms.
    """
    last = select_value(db, "SELECT coalesce(max(id), 0) FROM newest_value")
    _SAVE.insert(db, [(target, digest(key), *entry[:-1]) for key, entry in entries])
    db.execute(_DELETE_REPLACED, (last,))


class IndexPruning:
    """Keeps the index of newest values right during one run of pruning: saves the values of pruned messages, and trims
    the index. `expired` has, by route, the time before which bodies are deleted.
    """

    def __init__(self, records: RecordKeys, expired: Mapping[str, float]) -> None:
        self._records = records
        self._expired = expired
        self._oldest_held: dict[str, Age] = {}

    def save_values(self, db: sqlite3.Connection, messages: Sequence[int], *, has_room: bool) -> set[int]:
        """Saves the writes of messages that are about to be pruned in the index of newest values, if an older item
        stays that could overwrite them when it is sent again.

        Returns the messages whose bodies must stay, because they are too many for one transaction. Without room on the
        disk, one entry without a key stands for all writes to a target.
        """
        unsaved: set[int] = set()
        if not self._records.targets:
            return unsaved
        age_of = age_reader(db)
        names = db.execute(_TARGETS, _listed(messages)).fetchall()
        targets = {follow_move(db, self._records.config, name) for (name,) in names}
        for target in sorted(targets & self._records.targets.keys()):
            oldest = self._find_oldest(db, target, messages)
            parameters = {**describe_target(db, self._records, target), **_listed(messages), "since": oldest[0]}
            states = {}
            room = PAGE_BYTES
            for row, message, state, size in select_rows(db, "id, message, state, size", _TO_SAVE, parameters):
                if room < 0:
                    unsaved.add(message)
                elif age_of(message) > oldest:
                    states[row] = state
                    room -= size
            if states and not has_room:
                entries = [entry for _, entry in _read_newest(db, self._records, states)]
                if entries:
                    _save_without_key(db, target, *max(entries)[:3])
            elif states:
                _save(db, target, _read_newest(db, self._records, states))
                db.execute(_NOTE_SAVED, (parameters["stamp"], json.dumps(list(states))))
        return unsaved

    async def trim(self, query: Query, write: RunTransaction, space: int) -> None:
        """Shrinks the index of newest values. It deletes the entries of pruned deliveries that no older item could
        overwrite, and then those that exceed `space`.
        """
        for find, delete in ((self._find_needless, _delete), (partial(_find_surplus, space=space), _blur)):
            rows = await query(find)
            for page in batched(rows, PAGE_ROWS, strict=False):
                await write(partial(delete, condition=f"id IN {_ROWS}", rows=page))

    def _find_needless(self, db: sqlite3.Connection) -> list[int]:
        rows = []
        for (target,) in db.execute("SELECT DISTINCT target FROM newest_value").fetchall():
            receiver = follow_move(db, self._records.config, target)
            oldest = pack_age(self._find_oldest(db, receiver, pruned=()))
            rows += [row for (row,) in db.execute(_NEEDLESS, (target, oldest))]
        return rows

    def _find_oldest(self, db: sqlite3.Connection, target: str, pruned: Sequence[int]) -> Age:
        """Returns the place in the order of arrival of the oldest message that can still be resent to this target, or
        to another target that changes the same records.
        """
        age_of = age_reader(db)
        ages: list[Age] = [(sys.maxsize,)]
        targets = {target, *self._records.list_neighbours(target)}
        senders = [name for name, receivers in self._receivers.items() if targets.intersection(receivers)]
        for route in self._graph.feeding(senders):
            if route not in self._oldest_held:
                # A row that has left its part is older than later rows of that part, so its whole file counts.
                held = [age_of(row)[:1] for (row,) in select_rows(db, "message", _HELD, (route,))]
                self._oldest_held[route] = min(held, default=(sys.maxsize,))
            ages.append(self._oldest_held[route])
            parameters = {"route": route, "expired": self._expired.get(route, 0), **_listed(pruned)}
            ages += [age_of(row) for (row,) in db.execute(_FIRST_FINISHED, parameters).fetchall()]
        return min(ages)

    @cached_property
    def _graph(self) -> RouteGraph:
        return RouteGraph(self._records.config.routes)

    @cached_property
    def _receivers(self) -> dict[str, list[str]]:
        config = self._records.config
        return {name: receivers_of(config, [route]) for name, route in config.routes.items()}


def _find_surplus(db: sqlite3.Connection, space: int) -> list[int]:
    return [row for (row,) in db.execute(_SURPLUS, (space // SPACE_PER_ENTRY_BYTES,))]


def erase_values(transaction: Transaction, messages: Collection[int], own: Collection[int], value: str) -> None:
    """Removes from the index of newest values the keys of erased messages, and the key that is a person's `value`,
    whose messages may be pruned.

    A message that is not the person's `own` has rows of others too, so it leaves a doubt.
    """
    _delete(transaction, _OF_MESSAGES, [row for row in messages if row in own])
    _blur(transaction, _OF_MESSAGES, messages)
    transaction.db.execute(f"DELETE FROM indexed_delivery WHERE {_OF_MESSAGES}", _listed(messages))
    for key in {value, f"={value.casefold()}", f"={column_key(value).casefold().lstrip('0')}"}:
        found = transaction.db.execute(f"SELECT id FROM newest_value WHERE key IN {any_form('?')}", (digest(key),))
        _blur(transaction, f"id IN {_ROWS}", [row for (row,) in found])


def erase_key_parts(transaction: Transaction, spellings: Collection[str]) -> None:
    """Erases a person's value from the index of newest values: deletes the entries that have it in a part of their key,
    in their query or in their order key.
    """
    for words in filter(None, map(digest_words, spellings)):
        entries = transaction.db.execute("SELECT id, key, detail, line FROM newest_value")
        _blur(transaction, f"id IN {_ROWS}", [row for row, *digests in entries if words in "|".join(digests)])


def _delete(transaction: Transaction, condition: str, rows: Collection[int]) -> None:
    transaction.db.execute(f"DELETE FROM newest_value WHERE {condition}", _listed(rows))


def _blur(transaction: Transaction, condition: str, rows: Collection[int]) -> None:
    """Removes record keys from the index of newest values, and leaves one entry without a key for each target.

    The check whether an older write would overwrite newer data then answers "unknown".
    """
    query = f"SELECT target, max(age), delivery, name FROM newest_value WHERE {condition} GROUP BY target"
    newest = transaction.db.execute(query, _listed(rows)).fetchall()
    _delete(transaction, condition, rows)
    for target, age, delivery, name in newest:
        _save_without_key(transaction.db, target, age=age, delivery=delivery, name=name)


def _save_without_key(db: sqlite3.Connection, target: str, age: bytes, delivery: int, name: str) -> None:
    entry = IndexedWrite(age, delivery, name, detail="", line="", fields="", route="")
    _save(db, target, [(ANY_KEY, entry)])


def _listed(rows: Collection[int]) -> dict[str, str]:
    return {"rows": json.dumps(list(rows))}
