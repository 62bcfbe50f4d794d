"""Decides whether a later delivery has already changed the record that an old one would write, from an index of each
record's newest value.

A delivery costs the index nothing until an older item may be sent again; then `value_indexing.py` adds it. A question
reads the deliveries that the index lacks. So its answer does not depend on how far the index is, and is right in a
store of an older format too.
"""

import json
import re
import sqlite3
import struct
import sys
from bisect import bisect
from collections import defaultdict
from collections.abc import Collection, Container, Iterable, Iterator, Sequence
from functools import cache, lru_cache
from hashlib import blake2b
from itertools import takewhile
from operator import itemgetter
from typing import Any, Final, Literal, NamedTuple
from urllib.parse import unquote
from zlib import crc32

from esb.engine.store.encryption.sealing import cipher_of
from esb.engine.store.encryption.statements import opened
from esb.engine.store.outbox.ages import Age, age_reader
from esb.engine.store.outbox.moved_targets import with_moved
from esb.engine.store.outbox.ordering import last_row
from esb.engine.store.outbox.record_keys import NO_KEY, WHOLE_LIST, RecordKeys, Write
from esb.engine.store.outbox.transaction import iter_deliveries, read_deliveries
from esb.engine.store.records import StoredDelivery
from esb.engine.store.sqlite import cursor_table
from esb.engine.store.sqlite.selects import select_rows, select_value
from esb.message.csv.joined_rows import ANY_KEY, DeliveryRows
from esb.message.ids import NumberedUids

LATE_ROWS: Final = 2000
"""Deliveries before the newest that are read again: numbers are given out before the commit, so a lower one may come
later."""
MAX_READ_OF_KEY: Final = 1000
"""Of more deliveries with one order key only the last ones are read. The others leave a doubt."""
WATERMARKS: Final = "value index"
"""The owner of each target's `IndexWatermark` in the table `cursor`."""

MAY_ARRIVE: Final = "(d.state IN ('due', 'forwarded', 'delivered') OR d.maybe_sent OR d.line IS NOT NULL)"
"""A held delivery in a line counts too: an old value would stand behind it."""
NAMES_RECORD: Final = f"""(:has_record_lines AND d.edited IS NULL AND {opened("d.order_key")} GLOB '=*'
AND {opened("d.order_key")} <> '{ANY_KEY}')"""
"""The order key of the delivery `d` is the key of its write. An edit may change the one and leave the other."""
IS_INDEXED: Final = """EXISTS (SELECT 1 FROM indexed_delivery i WHERE i.delivery = d.id AND i.way <> 'pending'
AND (i.stamp = :stamp OR NOT EXISTS (SELECT 1 FROM body WHERE id = coalesce(d.edited, d.body))))"""
IS_PENDING: Final = "d.id IN (SELECT delivery FROM indexed_delivery WHERE way = 'pending')"
AT_TARGET: Final = "target IN (SELECT value FROM json_each(:targets))"
"""The row belongs to the target, or to one that was moved to it."""
ENTRY_CELLS: Final = "age, delivery, name, detail, line, fields, route, content"

_WORD: Final = re.compile(r"\w+")
_KEYS: Final = "(SELECT value FROM json_each(:keys))"
_UNINDEXED: Final = f"""SELECT d.id, iif({NAMES_RECORD}, d.order_key, NULL) AS key, d.state FROM delivery d
WHERE {{}} AND +d.message >= :since AND +d.{AT_TARGET}
AND (:keys IS NULL OR d.order_key IN {_KEYS} OR {NAMES_RECORD} IS NOT 1) AND NOT {IS_INDEXED}"""
_BY_ORDER_KEY: Final = f"SELECT key, delivery FROM indexed_delivery WHERE way = 'key' AND key IN {_KEYS}"
_LAST_AMONG: Final = f"""SELECT d.id, d.state FROM delivery d WHERE d.id IN (SELECT value FROM json_each(:rows))
AND +d.{AT_TARGET} AND +d.message >= :since AND {MAY_ARRIVE} ORDER BY +d.message DESC"""
_NEWEST: Final = f"""SELECT key, {ENTRY_CELLS} FROM newest_value
WHERE {AT_TARGET} AND key IN {_KEYS} AND age > :age ORDER BY age"""
_ANY_NEWEST: Final = f"SELECT name FROM newest_value WHERE {AT_TARGET} AND age > :age LIMIT 1"
_ANY_LATER: Final = f"""SELECT d.id, d.message FROM delivery d WHERE d.message >= :since AND +d.{AT_TARGET}
AND (d.order_key IS NOT NULL OR :replaces) AND {MAY_ARRIVE} ORDER BY d.message DESC"""
_FATE: Final = f"""SELECT CASE WHEN d.state = 'delivered' THEN 'arrived' WHEN NOT {MAY_ARRIVE} THEN 'unsent'
WHEN d.order_key IS NULL AND d.due = d.since AND d.note = '' AND NOT d.maybe_sent THEN 'unsent'
WHEN d.state IN ('due', 'forwarded') OR d.line IS NOT NULL THEN 'waiting' ELSE 'unsure' END
FROM delivery d WHERE id = ?"""
"""A delayed delivery counts as unsent, because it will come after the old value."""
_UNKNOWN_KEYS: Final = "later rows were sent, whose keys are not known"


class WriteVerdict(NamedTuple):
    """The result of checking one write: it is the newest of its record, it is outdated, or that is unknown."""

    kind: Literal["newer", "outdated", "unknown"]
    newer: str = ""
    """The id of the later delivery."""
    doubt: str = ""
    """The reason why it is unknown."""
    has_arrived: bool = False
    """Whether the target has the newer value. One that still waits may fail."""
    is_weak: bool = False
    """Nothing links the later write to this one: its key is forgotten, or is unknown and in another line."""
    is_equal: bool = False
    """The newest of the later writes has the same content. So this one is not needed, but overwrites nothing."""


NEWER: Final = WriteVerdict("newer")


class IndexedWrite(NamedTuple):
    """One write to a record, as the index of newest values stores it.

    All fields but `has_ended` are the ENTRY_CELLS.
    """

    age: bytes
    delivery: int
    name: str
    detail: str
    line: str
    fields: str
    route: str
    """Empty in the entry that stands for forgotten keys."""
    content: str = ""
    has_ended: bool = True

    @property
    def form(self) -> tuple[str, ...]:
        """The fields that identify what the write has changed in its record. Of the finished writes that agree in these
        and in their key, the index needs only the newest.
        """
        return self.detail, self.line, self.fields, self.route


class IndexWatermark(NamedTuple):
    """Says how far the index of newest values covers a target. Its deliveries up to the row `last`, of the messages
    from the row `since`, are indexed or pending.
    """

    stamp: int = 0
    since: int = sys.maxsize
    last: int = 0

    @classmethod
    def read(cls, db: sqlite3.Connection, target: str) -> IndexWatermark:
        return cls(*json.loads(cursor_table.read(db, WATERMARKS, target) or b"[]"))

    def covers(self, stamp: int, since: int) -> bool:
        return self.stamp == stamp and self.since <= since


def digest(text: str) -> str:
    """Hashes a record's key for the index of newest values, which outlives the body with that key.

    The digests of its words follow, by which an erasure finds a value in a key of several parts.
    """
    if not text:
        return ""
    whole = blake2b(text.encode(errors="surrogatepass"), digest_size=10).hexdigest()
    return whole + digest_words(text)


def digest_words(text: str) -> str:
    """Returns a short digest of each word, behind a space. Capitals and leading zeros do not count."""
    words = _WORD.findall(unquote(text).casefold())
    return "".join([f" {crc32(word.lstrip('0').encode()) >> 8:06x}" for word in words])


def pack_age(age: Age) -> bytes:
    """Encodes an age, which is a place in the order of arrival, as bytes that sort in the same order."""
    return struct.pack(f">{len(age)}Q", *age)


def describe_target(db: sqlite3.Connection, records: RecordKeys, target: str) -> dict[str, Any]:
    """Returns the SQL parameters for one target that the conditions AT_TARGET, NAMES_RECORD and IS_INDEXED need."""
    own = records.targets[target]
    targets = with_moved(db, records.config, [target])
    stamp = crc32(" ".join(targets[1:]).encode(), own.stamp)  # a watermark from before a move lacks the moved rows
    return {"targets": json.dumps(targets), "stamp": stamp, "has_record_lines": own.has_record_lines}


def _name_row(part: StoredDelivery, rows: DeliveryRows, age: Age) -> str:
    """Returns the delivery ID of the row of a part that has this age, which ends with the index of the row."""
    distance = age[-1] - rows.index_steps[0] if rows.stride and len(age) > 1 else 0
    return NumberedUids.after(part.uid, distance) + part.id.removeprefix(part.uid)


def read_entries(
    db: sqlite3.Connection, records: RecordKeys, states: dict[int, str], wanted: Collection[str] = ()
) -> Iterator[tuple[str, IndexedWrite]]:
    """Yields the record keys and index entries for the writes of the deliveries with these rows and states, at least
    for the `wanted` keys.
    """
    age_of = age_reader(db)
    for delivery in iter_deliveries(db, states):
        name = delivery.id
        joined = delivery.joined
        has_ended = states[delivery.row] == "delivered"
        of_scopes = {}
        for write in records.of_delivery(db, delivery, age_of(delivery.message), wanted):
            entry = IndexedWrite(
                age=pack_age(write.age),
                delivery=delivery.row,
                name=name if joined is None else _name_row(delivery, joined, write.age),
                detail=digest(write.detail),
                line=digest(write.line),
                fields=_join_columns(write.columns),
                route=delivery.route,
                content=write.content,
                has_ended=has_ended,
            )
            if write.key != NO_KEY:
                yield write.key, entry
            if write.scope != ANY_KEY and write.scope not in of_scopes:  # an older list would delete this row
                of_scopes[write.scope] = entry._replace(
                    age=pack_age(write.age[:1]), detail="", line="", fields="", content=""
                )
        yield from of_scopes.items()


@lru_cache
def _join_columns(columns: frozenset[str]) -> str:
    return "\n".join(sorted(columns))


class ValueIndex:
    """Decides whether later deliveries have made writes outdated, from the index of newest values and the deliveries
    that it lacks.

    It caches those deliveries, so make the first check outside a transaction. With `depth` it looks for them only in
    that many of the last messages, and may miss a newer value. With 0 it reads only the index.
    """

    def __init__(self, records: RecordKeys, depth: int = sys.maxsize) -> None:
        self._targets = {name: _TargetValues(records, name, depth) for name in records.targets}
        self._list_neighbours = cache(records.list_neighbours)

    def judge(
        self, db: sqlite3.Connection, writes: Sequence[Write], ignored: Container[int] = ()
    ) -> list[WriteVerdict]:
        """Checks for each write whether a later delivery has changed its record, and returns the verdicts.

        The deliveries in the rows `ignored` do not count.
        """
        self.load(db, writes)
        return self.judge_loaded(db, writes, ignored)

    def load(self, db: sqlite3.Connection, writes: Iterable[Write]) -> None:
        """Prefetches what later deliveries have written to the same records as these writes.

        It reads them at once, for several calls of `judge_loaded`.
        """
        by_target = defaultdict(list)
        for write in writes:
            for target in (write.target, *self._list_neighbours(write.target)):
                by_target[target].append(write)
        for target, own in by_target.items():
            self._targets[target].load(db, own)

    def judge_loaded(
        self, db: sqlite3.Connection, writes: Sequence[Write], ignored: Container[int]
    ) -> list[WriteVerdict]:
        return [self._judge_one(db, write, ignored) for write in writes]

    def _judge_one(self, db: sqlite3.Connection, write: Write, ignored: Container[int]) -> WriteVerdict:
        verdict = self._targets[write.target].judge(db, write, ignored)
        if verdict is not NEWER and self._equals_newest(db, write, ignored):
            return verdict._replace(is_equal=True)
        return verdict

    def _equals_newest(self, db: sqlite3.Connection, write: Write, ignored: Container[int]) -> bool:
        """Whether the newest later write to the record has the same content as this write. If that one may not have
        arrived, the one before it must be equal too.
        """
        if not write.content:
            return False
        later = list(self._targets[write.target].list_later(write))
        for name in self._list_neighbours(write.target):  # their contents and lines have another meaning
            later += [(key, it._replace(content="", line="")) for key, it in self._targets[name].list_later(write)]
        is_equal = False
        for key, entry in sorted(later, key=itemgetter(1), reverse=True):
            if entry.delivery in ignored or _compare(write, key, entry) == "none":
                continue
            fate = _read_outcome(db, entry)
            if fate == "unsent":
                continue
            is_equal = entry.content == write.content
            if not is_equal or fate != "unsure":
                break
        return is_equal

    def agrees_with_later(self, db: sqlite3.Connection, write: Write) -> bool:
        """Whether a loaded upsert leaves all later values as they are, although it shares columns with them.

        The index has no values, so this is False once a later body is pruned.
        """
        if not write.row:
            return False
        if any(any(self._targets[name].list_later(write)) for name in self._list_neighbours(write.target)):
            return False
        values = self._targets[write.target]
        met = (entry for key, entry in values.list_later(write) if _compare(write, key, entry) != "none")
        upserts = (values.read_upsert(db, entry) for entry in met)
        return all(later is not None and write.agrees_with(later) for later in upserts)

    def count_read(self) -> int:
        """Returns how many deliveries were read."""
        return sum(len(values.read_rows) for values in self._targets.values())


class _TargetValues:
    """Loads and caches the writes to one target that came later than the writes to be judged."""

    def __init__(self, records: RecordKeys, target: str, depth: int) -> None:
        self._records = records
        self._target = target
        self._depth = depth
        self._parameters: dict[str, Any] = {}
        self._stored: dict[str, list[IndexedWrite]] = {}
        """The rows of `newest_value` for the last question by key, the oldest first."""
        self._entries: dict[str, list[IndexedWrite]] = {}
        """The same for the deliveries in `read_rows`."""
        self.read_rows: set[int] = set()
        self._upserts: dict[int, dict[str, Write]] = {}
        """The results of `read_upsert`, by delivery and content. A part of many rows is read only once."""
        self._unread: defaultdict[str, list[int]] = defaultdict(list)
        """By order key: deliveries that are read when their key is asked for."""
        self._keys: set[str] | None = set()
        """The keys of the first question. None once further keys were asked for: then all are noted."""
        self._since = sys.maxsize
        self._recent: set[int] = set()
        self._last = 0
        self._version: object = None
        """The state of the store at the last search for deliveries that the index lacks."""

    def judge(self, db: sqlite3.Connection, write: Write, ignored: Container[int]) -> WriteVerdict:
        """Returns the verdict on one write: "outdated" if later writes leave nothing of it, "newer" if none can have
        touched its record, else "unknown".
        """
        verdict = NEWER
        left = write.columns
        has_arrived = True
        for key, entry in self.list_later(write):
            effect = "none" if entry.delivery in ignored else _compare(write, key, entry)
            if effect == "none":
                continue
            fate = _read_outcome(db, entry)
            if fate == "unsent":
                continue
            doubt = _UNKNOWN_KEYS if key == ANY_KEY else f"{entry.name} came later, and may be for the same record"
            if fate == "unsure":
                doubt = f"{entry.name} was given up, but may have arrived. Check the target"
            elif effect != "maybe":
                left = left.difference(entry.fields.split("\n"))
                has_arrived = has_arrived and fate == "arrived"
                if effect == "all" or not left:
                    return WriteVerdict("outdated", entry.name, has_arrived=has_arrived)
                doubt = f"{entry.name} came later, and has some of its columns"
            if verdict is NEWER or verdict.is_weak:
                is_weak = key == ANY_KEY != write.key and (not entry.route or _is_in_other_line(write, entry))
                verdict = WriteVerdict("unknown", entry.name, doubt, is_weak=is_weak)
        if verdict is NEWER and write.key == ANY_KEY and self._depth:
            return self._judge_without_key(db, write.age, ignored)
        return verdict

    def list_later(self, write: Write) -> Iterator[tuple[str, IndexedWrite]]:
        age = pack_age(write.age)
        for key in keys_of(write):
            for entries in (self._stored, self._entries):
                for entry in takewhile(lambda it: it.age > age, reversed(entries.get(key, ()))):
                    yield key, entry

    def read_upsert(self, db: sqlite3.Connection, entry: IndexedWrite) -> Write | None:
        """Returns the upsert that an entry stands for, if it has arrived and its body is still stored."""
        if not (entry.has_ended and entry.content):
            return None
        if entry.delivery not in self._upserts:
            deliveries = iter_deliveries(db, [entry.delivery])
            writes = [write for stored in deliveries for write in self._records.of_delivery(db, stored, age=())]
            self._upserts[entry.delivery] = {write.content: write for write in writes if write.row}
        return self._upserts[entry.delivery].get(entry.content)

    def _judge_without_key(self, db: sqlite3.Connection, age: Age, ignored: Container[int]) -> WriteVerdict:
        replaces = self._records.targets[self._target].replaces
        parameters = {**self._parameters, "age": pack_age(age), "since": age[0], "replaces": replaces}
        name = select_value(db, _ANY_NEWEST, parameters)
        if name is None:
            age_of = age_reader(db)
            rows = db.execute(_ANY_LATER, parameters)
            later = next((row for row, message in rows if row not in ignored and age_of(message) > age), None)
            if later is None:
                return NEWER
            name = read_deliveries(db, [later])[0].id
        return WriteVerdict("unknown", name, _UNKNOWN_KEYS)

    def load(self, db: sqlite3.Connection, writes: Sequence[Write]) -> None:
        """Loads the later values for the keys of these writes. It reads the index last, because deliveries may move
        into it meanwhile.
        """
        self._parameters = describe_target(db, self._records, self._target)
        oldest = min(write.age for write in writes)
        keys = {key for write in writes for key in keys_of(write)}
        if self._depth:
            self._read_unindexed(db, oldest[0], keys)
        indexed = defaultdict(list)
        for key, row in select_rows(db, "key, delivery", _BY_ORDER_KEY, {"keys": _list_forms(db, keys)}):
            indexed[key].append(row)
        for key in keys:
            self._read_key(db, key, {*indexed.get(key, ()), *self._unread.get(key, ())} - self.read_rows, oldest[0])
        by_digest = {digest(key): key for key in keys}
        parameters = {**self._parameters, "keys": _list_forms(db, by_digest), "age": pack_age(oldest)}
        self._stored = {}
        for key, *cells in db.execute(_NEWEST, parameters):
            self._stored.setdefault(by_digest[key], []).append(IndexedWrite(*cells))

    def _read_key(self, db: sqlite3.Connection, key: str, rows: set[int], since: int) -> None:
        """Loads into the cache the writes of the newest of these deliveries, which share one order key and are not
        indexed yet.
        """
        if not rows:
            return
        found = db.execute(_LAST_AMONG, {**self._parameters, "rows": json.dumps(list(rows)), "since": since}).fetchall()
        self._read(db, dict(found[:MAX_READ_OF_KEY]))
        others = found[MAX_READ_OF_KEY:]
        if others:
            self.read_rows.update(dict(others))
            for _, entry in read_entries(db, self._records, dict(others[:1])):
                self._note(key, entry._replace(detail="", fields="", content="", has_ended=True))

    def _read_unindexed(self, db: sqlite3.Connection, since: int, keys: set[str]) -> None:
        """Finds the deliveries since the message `since` that the index lacks. It reads their writes, or notes them by
        order key for later.
        """
        version = (db, select_value(db, "PRAGMA data_version"), db.total_changes)
        last_message = select_value(db, "SELECT coalesce(max(id), 0) FROM message")
        last = last_row(db)
        since = min(max(since, last_message - self._depth), self._since)
        begins_anew = since < self._since
        if self._keys is not None and not keys <= self._keys:
            self._keys = None if self._keys or keys == {ANY_KEY} else keys
            self.read_rows.clear()
            self._entries.clear()
            begins_anew = True
        if version == self._version and not begins_anew:
            return
        conditions = ["d.id > :after"]
        if begins_anew:
            self._unread.clear()
            self._recent.clear()
            mark = IndexWatermark.read(db, self._target)
            self._last = mark.last
            is_shorter = last - mark.last <= last_message - since
            uses_mark = is_shorter and mark.covers(self._parameters["stamp"], since)
            conditions = [*conditions, IS_PENDING] if uses_mark else ["d.message >= :since"]
        parameters = {**self._parameters, "since": since, "after": self._last - LATE_ROWS}
        parameters["keys"] = None if self._keys is None else _list_forms(db, self._keys)
        states = {}
        recent = set()
        for row, key, state in db.execute(" UNION ALL ".join(map(_UNINDEXED.format, conditions)), parameters):
            if key is None and row not in self.read_rows:
                states[row] = state
            elif key is not None and row not in self._recent:
                self._unread[key].append(row)
            if row > last - LATE_ROWS:
                recent.add(row)
        self._read(db, states, most=self._depth)
        self._since = since
        self._recent = recent
        self._last = last
        self._version = version

    def _read(self, db: sqlite3.Connection, states: dict[int, str], most: int = sys.maxsize) -> None:
        for key, entry in read_entries(db, self._records, states, self._keys or ()):
            if len(self._entries) > most:
                break
            self._note(key, entry)
        self.read_rows.update(states)

    def _note(self, key: str, entry: IndexedWrite) -> None:
        entries = self._entries.setdefault(key, [])
        at = bisect(entries, entry)
        if at and entry.has_ended and entries[at - 1].form == entry.form:
            entries[at - 1] = entry
        else:
            entries.insert(at, entry)


def _read_outcome(db: sqlite3.Connection, entry: IndexedWrite) -> str:
    """Returns whether the write of an entry has reached its target: "arrived", "waiting", "unsent" or "unsure"."""
    return "arrived" if entry.has_ended else select_value(db, _FATE, (entry.delivery,)) or "unsent"


def _compare(write: Write, key: str, later: IndexedWrite) -> Literal["all", "columns", "maybe", "none"]:
    """Returns how much of a write is overwritten by a later entry, which was found under one of its keys."""
    if key == ANY_KEY:
        return "maybe"
    if key == write.scope:
        return "all" if later.detail == digest(WHOLE_LIST) else "none"
    if write.columns and later.fields and write.columns.isdisjoint(later.fields.split("\n")):
        return "none"
    if write.detail and later.detail == digest(write.detail):
        return "columns" if write.route in ("", later.route) or write.detail == WHOLE_LIST else "maybe"
    return "none" if _is_in_other_line(write, later) else "maybe"


def _is_in_other_line(write: Write, later: IndexedWrite) -> bool:
    return bool(write.line) and later.line not in ("", digest(write.line))


def keys_of(write: Write) -> Iterable[str]:
    """Returns the keys under which the index of newest values may have a later write to the same record."""
    if write.key == NO_KEY and write.scope == ANY_KEY:
        return ()
    return dict.fromkeys(filter(None, (write.key, write.order_key, write.scope, ANY_KEY)))


def _list_forms(db: sqlite3.Connection, keys: Iterable[str]) -> str:
    """Returns the JSON list that finds these keys in a sealed column, also during a rotation."""
    cipher = cipher_of(db)
    return json.dumps([form for key in keys for form in cipher.index_forms(key)])
