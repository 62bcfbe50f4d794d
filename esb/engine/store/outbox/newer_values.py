"""The guard for newer values: finds deliveries that would overwrite a newer value of their key.

A held delivery is checked when it is sent again. A held message has none yet, and its keys may come from requests or
from a million rows. So its release only marks it, and its deliveries are checked in the commit that makes them.
"""

from __future__ import annotations

import json
import sqlite3
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from copy import copy
from functools import cache, partial
from itertools import accumulate, takewhile
from typing import Any, Final, NamedTuple

import msgspec

from esb.config.model import Config
from esb.config.sections.overwrites import find_overwritten, takes_repeats
from esb.engine.store.encryption.sealing import cipher_of
from esb.engine.store.journeys import delivery_id
from esb.engine.store.old_records import HOURLY_HOURS
from esb.engine.store.outbox import ordering, transitions
from esb.engine.store.outbox.accounting import PRUNED_PREFIX, hour_of
from esb.engine.store.outbox.facts import IS_NO_SLIP, IS_TO_RECIPIENT
from esb.engine.store.outbox.home_records import read_claims
from esb.engine.store.outbox.idempotency import IS_KEY, SOURCE_ID_LIFETIME_S, save_key
from esb.engine.store.outbox.outdated_marks import has_mark, was_overwritten
from esb.engine.store.outbox.rows import unpack_values
from esb.engine.store.outbox.transaction import Transaction, read_deliveries
from esb.engine.store.records import StoredDelivery
from esb.engine.store.sqlite.body_table import file_of
from esb.engine.store.sqlite.selects import Columns, select_value
from esb.errors import StoreError
from esb.message.delivery_marks import DELETED_KEY
from esb.message.ids import derived_uid
from esb.message.joined_rows import ANY_KEY, ORIGINALS_KEY, DeliveryRows
from esb.plugin.component import ListKey
from esb.plugin.registry import is_shipped_file

LATE_ROWS: Final = 2000
"""Deliveries before the newest that are read again: numbers are given out before the commit, so a lower one may come
later."""
HOME_MOVED: Final = "the home of its route has moved to another node"
_EVERY_KEY: Final = ""
_NO_KEY: Final = "\0"
"""The key of a write that overwrites nothing: no delivery has it."""

_CELLS: Final = Columns(
    "d.id, d.target, d.nr, d.round, d.state, d.order_key, d.edited, d.message, m.uid, m.parent, m.part"
)
_FROM: Final = f"SELECT {_CELLS} FROM delivery d JOIN message m ON m.id = d.message"
_LISTED: Final = "IN (SELECT value FROM json_each(?))"
_KEYED: Final = f"d.target {_LISTED} AND d.{IS_NO_SLIP} AND d.{IS_TO_RECIPIENT}"
_OLD: Final = f"{_FROM} WHERE d.id {_LISTED} AND {_KEYED} AND (d.line IS NULL OR ?) ORDER BY d.id"
_NEW: Final = f"""{_FROM} WHERE {{}} AND {_KEYED} AND (? OR d.edited IS NOT NULL OR d.order_key {_LISTED})
AND (d.state IN ('due', 'forwarded', 'delivered') OR d.maybe_sent OR d.line IS NOT NULL)"""
"""A held delivery in a line counts too: an old value would stand behind it."""
_LAST_MESSAGE: Final = "SELECT coalesce(max(id), 0) FROM message"
_PLACE: Final = "SELECT parent, part, uid FROM message WHERE id = ?"
_PRUNED_SINCE: Final = f"""SELECT 1 FROM account WHERE hour >= ? AND book = 'deliveries' AND name = ?
AND entry = '{PRUNED_PREFIX}delivered' LIMIT 1"""
_AGE_SCOPE: Final = "inherited age"
_INHERITED_AGE: Final = f"SELECT sha256 FROM ledger WHERE message = ? AND {IS_KEY}"
"""The ledger has the age in the place of a payload, and under a derived uid, since a release frees a part's keys."""

Age = tuple[int, ...]
"""The row of the message that came in, then the numbers of the parts. The row of a delivery or of a part would not do:
a release makes new rows for old values. A row of a returned file comes right after the bad row that it corrects."""
_decode_rows = msgspec.json.Decoder(list[msgspec.Raw]).decode


class Value(NamedTuple):
    """One write to a target. `key` is its order key, or ANY_KEY where it is not known."""

    target: str
    key: str
    age: Age


class Outdated(NamedTuple):
    """An item, and the delivery of a newer value. `doubt` says why that is not certain. With `is_needless` all values
    of a held item are outdated. `newer` is empty if only the mark of the item is left to tell of that delivery, or
    if another node may have it."""

    id: str
    newer: str
    doubt: str = ""
    is_needless: bool = False

    @property
    def warning(self) -> str:
        if self.doubt:
            return f"sending {self.id} may overwrite a newer value: {self.doubt}"
        advice = f"; to keep the newer value, discard {self.id}" if self.is_needless else ""
        origin = f", that of {self.newer}" if self.newer else ""
        return f"sending {self.id} overwrites a newer value of its key{origin}{advice}"

    @classmethod
    def of_mark(cls, name: str) -> Outdated:
        return cls(name, "", is_needless=True)


class NewerValues:
    """The newest value of each key at the targets that overwrite. No index has the keys of ended deliveries, so the
    first question looks through all later ones for its keys, and the first with further keys reads them all: ask both
    outside a transaction. Other questions read only what is new.

    With `depth` it reads at most that many of the last messages, and that many keys. So it may miss a newer value."""

    def __init__(self, config: Config, depth: int = sys.maxsize) -> None:
        keys = {name: find_overwritten(config, target) for name, target in config.targets.items()}
        self.targets = [name for name, key in keys.items() if key]
        self.exact_targets = [
            name for name, it in config.targets.items() if it.overwrites and takes_repeats(config, it)
        ]
        """The targets where a later value of an order key surely replaces an earlier one."""
        self.left_alone: list[str] = []
        """The ids of the deliveries that `reenter` has not sent."""
        # Code of others may run only on the event loop.
        self._row_keys: Mapping[str, Callable[[bytes], str | None]] = {
            name: key
            for name, target in config.targets.items()
            if callable(key := target.overwrites) and is_shipped_file(getattr(key, "__module__", ""))
        }
        self._list_keys = {name: key for name, key in self._row_keys.items() if isinstance(key, ListKey)}
        self._depth = depth
        self._keys: set[str] = set()
        """The keys that are read; with ANY_KEY all are."""
        self._newest: dict[tuple[str, str], tuple[Age, int]] = {}
        self._seen: set[int] = set()
        self._lacks_bodies = False
        self._since, self._last = sys.maxsize, 0

    def of_lists(self) -> NewerValues:
        """This guard for only the targets that take whole lists."""
        guard = copy(self)
        guard.targets = list(self._list_keys)
        return guard

    def takes_lists(self, target: str) -> bool:
        return target in self._list_keys

    def find(
        self, db: sqlite3.Connection, rows: Sequence[int], *, are_new: bool = False, new_keys: Mapping[int, str] = {}
    ) -> dict[int, Outdated]:
        """The outdated ones among these deliveries. One that has kept its place in its line is before the newer
        values, unless it has only just got that place (`are_new`). `new_keys` has the keys that a replay gives them."""
        found = list(map(_CELLS.read, db.execute(_OLD, (json.dumps(rows), json.dumps(self.targets), are_new))))
        age_of, outdated = age_reader(db), dict[int, Outdated]()
        values = {item.id: self._read_values(db, item, age_of, new_keys.get(item.id)) for item in found}
        # New deliveries are judged in their order: a newer value behind them in the line is no obstacle.
        self._seen.update(values if are_new else ())
        self._read_later(db, [value for some in values.values() for value in some])
        originals_of = cache(partial(_read_originals, db))
        for item in found:
            original = _original_of(originals_of(item.parent), item.part) if item.part else None
            if judged := self._judge(db, _name(item), values[item.id], item.state != "delivered"):
                outdated[item.id] = judged
            elif original and self._has_pruned_successor(db, original, age_of(original), values[item.id]):
                outdated[item.id] = Outdated.of_mark(_name(item))
            elif are_new:
                self._note(item.id, values[item.id])
            elif new_keys.get(item.id) in (None, item.order_key) and has_mark(db, item.id, is_message=False):
                outdated[item.id] = Outdated.of_mark(_name(item))
        return outdated if are_new else self.find_left_behind(db, rows) | outdated

    def _has_pruned_successor(self, db: sqlite3.Connection, original: int, age: Age, values: Sequence[Value]) -> bool:
        """Whether the bad row that these values correct is marked as outdated, and not by an earlier correction.
        While all later values are stored, the mark says nothing: the correction may have another key."""
        if not values or not was_overwritten(db, original, values[0].target):
            return False
        if not (self._lacks_bodies or _has_pruned_since(db, values[0].target, age)):
            return False
        return not self._judge(db, "", [value._replace(age=age) for value in values], True)

    def find_left_behind(self, db: sqlite3.Connection, rows: Sequence[int]) -> dict[int, Outdated]:
        """The ones among these deliveries whose messages were here when their target's home moved away. Only the new
        home knows the later values."""
        ends = {resource: it.departure.last_message for resource, it in read_claims(db).items() if it.departure}
        found = db.execute(_OLD, (json.dumps(rows), json.dumps(self.targets), True)).fetchall() if ends else ()
        age_of = age_reader(db)
        return {
            item.id: Outdated(_name(item), "", HOME_MOVED)
            for item in map(_CELLS.read, found)
            if age_of(item.message)[0] <= ends.get(f"target {item.target}", 0)
        }

    def find_planned(
        self, db: sqlite3.Connection, plans: Mapping[int, tuple[str, Sequence[tuple[str, str | None, bytes]]]]
    ) -> list[Outdated]:
        """The outdated ones among held messages. `plans` has, by the row of each, its id and the target, key and body
        of each delivery that it would get."""
        age_of, values = age_reader(db), dict[str, list[Value]]()
        for row, (uid, outputs) in plans.items():
            age = (*age_of(row), sys.maxsize)  # its own parts are not newer
            values[uid] = [
                Value(target, found, age)
                for target, key, body in outputs
                for found in (self._divide(target, body) if key == ANY_KEY else [key or _NO_KEY])
            ]
        self._read_later(db, [value for some in values.values() for value in some if value.target in self.targets])
        return [found for uid, some in values.items() if (found := self._judge(db, uid, some, True))]

    def has_later(self, db: sqlite3.Connection, message: int) -> bool:
        """Whether a target that overwrites has a value that came in after this message. True for a returned
        file, each of whose rows has an age of its own."""
        originals = _read_originals(db, message)
        age = (*age_reader(db)(min(originals, default=message)), sys.maxsize)
        values = [Value(target, ANY_KEY, age) for target in self.targets]
        self._read_later(db, values)
        return bool(originals) or self._judge(db, "", values, True) is not None

    def hold_outdated(self, transaction: Transaction, due: list[StoredDelivery]) -> list[StoredDelivery]:
        """Makes a dead letter of each outdated delivery that this transaction has made of an old message. Returns the
        deliveries that are `due` then."""
        outdated = self.find(transaction.db, transaction.repaired, are_new=True)
        for row, item in outdated.items():
            reason = f"outdated: it {'may' if item.doubt else 'would'} overwrite a newer value"
            reason += f", that of {item.newer}" if item.newer else ""
            due = [*due, *transitions.hold_back(transaction, row, reason)]
        return [item for item in due if item.row not in outdated]

    def _judge(self, db: sqlite3.Connection, name: str, values: Sequence[Value], is_held: bool) -> Outdated | None:
        sure = [row for it in values if it.key not in (ANY_KEY, _NO_KEY) and (row := self._find_newer(it, it.key))]
        unsure = (
            self._find_newer(it, _EVERY_KEY if it.key == ANY_KEY else ANY_KEY) for it in values if it.key != _NO_KEY
        )
        if not (row := sure[0] if sure else next(filter(None, unsure), 0)):
            return None
        newer = _CELLS.read(db.execute(f"{_FROM} WHERE d.id = ?", (row,)).fetchone())
        if newer is not None and sure and newer.state in ("dropped", "expired"):
            return Outdated(name, _name(newer), f"{_name(newer)} was given up, but may have arrived; check the target")
        doubt = "" if sure else "later rows were sent, whose keys are not known"
        return None if newer is None else Outdated(name, _name(newer), doubt, is_held and len(sure) == len(values))

    def _find_newer(self, value: Value, key: str) -> int:
        age, row = self._newest.get((value.target, key), ((), 0))
        return row if age > value.age else 0

    def _read_later(self, db: sqlite3.Connection, values: Sequence[Value]) -> None:
        """Reads the deliveries that may be newer than these values."""
        if not values:
            return
        since, keys, age_of = min(value.age[0] for value in values), {value.key for value in values}, age_reader(db)
        since = max(since, select_value(db, _LAST_MESSAGE) - self._depth)
        if not self._keys:
            self._keys = keys
        elif ANY_KEY not in self._keys and not keys <= self._keys:
            self._keys, since, self._since = {ANY_KEY}, min(since, self._since), sys.maxsize
        where, start = ("d.message >= ?", since) if since < self._since else ("d.id > ?", self._last - LATE_ROWS)
        self._since, self._last = min(since, self._since), ordering.last_row(db)
        forms = [form for key in (*self._keys, ANY_KEY) for form in cipher_of(db).index_forms(key)]
        wanted = ANY_KEY in self._keys, json.dumps(forms)
        for item in map(_CELLS.read, db.execute(_NEW.format(where), (start, json.dumps(self.targets), *wanted))):
            if len(self._newest) > self._depth:
                break
            if item.id not in self._seen:
                self._seen.add(item.id)
                self._note(item.id, self._read_written(db, item, age_of))

    def _read_written(self, db: sqlite3.Connection, item: Any, age_of: Callable[[int], Age]) -> list[Value]:
        values = self._read_values(db, item, age_of)
        key = self._list_keys.get(item.target)
        if key is None or key.fields:
            return values
        (stored,) = read_deliveries(db, (item.id,))
        left_out = read_left_out(db, stored, key)
        return [value for value in values if value.key not in left_out]

    def _note(self, row: int, values: Sequence[Value]) -> None:
        for target, key, age in values:
            for place in ((target, key), (target, _EVERY_KEY)):
                self._newest[place] = max((age, row), self._newest.get(place, ((), 0)))

    def _read_values(
        self, db: sqlite3.Connection, item: Any, age_of: Callable[[int], Age], new_key: str | None = None
    ) -> list[Value]:
        age = age_of(item.message)
        if item.order_key != ANY_KEY and (new_key or item.edited is None):
            return [Value(item.target, new_key or item.order_key, age)]
        (stored,) = read_deliveries(db, (item.id,))
        body, rows = stored.content or b"", DeliveryRows.of(stored.values)
        self._lacks_bodies |= not body and stored.body_file is None
        of_scopes: list[Value] = []
        if (of_list := self._list_keys.get(item.target)) is not None:
            # Each later list outdates all rows of its scopes, also those that it lacks. Its own rows do not.
            scopes = {"*"}
            with suppress(StoreError, OSError):
                scopes = of_list.read_scopes(
                    [body] if stored.body_file is None else file_of(db, stored.body_file).pieces()
                )
            of_scopes = [Value(item.target, f"={scope}", age[:1]) for scope in scopes]
            if item.parent is None or not of_list.fields:
                return of_scopes
        with suppress(StoreError, OSError):  # without its body the keys stay unknown
            body = body if stored.body_file is None else file_of(db, stored.body_file).read()
        keys = self._keys_of_rows(item.target, body)
        if item.order_key != ANY_KEY:  # an edit may change the key in the body, but leaves the order key as it is
            is_known = len(keys) == 1 and keys[0] not in (ANY_KEY, _NO_KEY)
            return [*of_scopes, Value(item.target, keys[0] if is_known else item.order_key, age)]
        if rows is None or rows.layout is None or len(keys) != len(rows.index_steps):
            return of_scopes + [Value(item.target, key, age) for key in keys]
        numbers = list(accumulate(rows.index_steps))
        return of_scopes + [Value(item.target, keys[at], (*age[:-1], numbers[at])) for at in rows.sent_places()]

    def _divide(self, target: str, body: bytes) -> list[str]:
        """The scopes of a list, or else the keys of the rows."""
        if target in self._list_keys:
            return [f"={scope}" for scope in self._list_keys[target].read_scopes([body])]
        return self._keys_of_rows(target, body)

    def _keys_of_rows(self, target: str, body: bytes) -> list[str]:
        """The key of each row in a body that shares its line with all other bodies of many rows."""
        if (key_of := self._row_keys.get(target)) is None:
            return [ANY_KEY]
        return [_NO_KEY if (key := key_of(row)) is None else f"={key}" for row in split_rows(body)]


def read_left_out(db: sqlite3.Connection, whole: StoredDelivery, key: object) -> set[str]:
    """The keys of the short groups that a delivered list has not written: each has a delivery of its own. A list whose
    rows have keys writes them all."""
    if DELETED_KEY not in whole.values or not isinstance(key, ListKey) or key.fields:
        return set()
    query = "SELECT id, round FROM delivery WHERE message = ? AND +target = ? AND +id > ? ORDER BY +id"
    rounds = dict(db.execute(query, (whole.message, whole.target, whole.row)).fetchall())
    groups = read_deliveries(db, list(takewhile(lambda row: not rounds[row], rounds)))
    return {f"={scope}" for group in groups for scope in key.read_scopes([group.content or b""])}


def split_rows(body: bytes) -> list[bytes]:
    """The items of a JSON list. Any other body is one row."""
    try:
        return list(map(bytes, _decode_rows(body)))
    except (ValueError, RecursionError):
        return [body]


def sort_by_age(db: sqlite3.Connection, rows: Sequence[int]) -> list[int]:
    """These deliveries, the oldest value first."""
    age_of, found = age_reader(db), map(_CELLS.read, db.execute(f"{_FROM} WHERE d.id {_LISTED}", (json.dumps(rows),)))
    return [it.id for it in sorted(found, key=lambda it: (age_of(it.message), it.id))]


def _has_pruned_since(db: sqlite3.Connection, target: str, age: Age) -> bool:
    """Whether the store may lack a value that the target has got after one of this age."""
    accepted_at = select_value(db, "SELECT accepted_at FROM message WHERE id = ?", age[:1])
    now = select_value(db, "SELECT accepted_at FROM message ORDER BY id DESC LIMIT 1")
    if accepted_at is None or hour_of(now) - hour_of(accepted_at) >= HOURLY_HOURS:
        return True
    return bool(select_value(db, _PRUNED_SINCE, (hour_of(accepted_at), target)))


def _name(item: Any) -> str:
    return delivery_id(item.uid, item.target, item.nr, item.round)


def _read_originals(db: sqlite3.Connection, row: int) -> list[int]:
    return [*unpack_values(select_value(db, "SELECT trace FROM message WHERE id = ?", (row,))).get(ORIGINALS_KEY, ())]


def _original_of(originals: Sequence[int], part: int) -> int | None:
    return originals[min(part, len(originals)) - 1] if originals else None


def inherit_age(transaction: Transaction, uid: str, row: int) -> None:
    """Gives a new part the age of the failed part in this row, which it repeats or corrects."""
    age = json.dumps(age_reader(transaction.db)(row)).encode()
    save_key(transaction, (_AGE_SCOPE, uid), age, derived_uid(uid, _AGE_SCOPE), SOURCE_ID_LIFETIME_S)


def age_reader(db: sqlite3.Connection) -> Callable[[int], Age]:
    """A function that gives the age of a message by its row."""

    @cache
    def read_whole(row: int) -> tuple[Age, Sequence[int]]:
        return age_of(row), _read_originals(db, row)

    def age_of(row: int) -> Age:
        parent, part, uid = db.execute(_PLACE, (row,)).fetchone() or (None, None, "")
        if parent is None or part is None:
            return (row,) if parent is None else age_of(parent)
        if inherited := select_value(db, _INHERITED_AGE, (derived_uid(uid, _AGE_SCOPE),)):
            return tuple(json.loads(inherited))
        age, originals = read_whole(parent)
        of_original = () if (original := _original_of(originals, part)) is None else (*age_of(original), sys.maxsize)
        return *of_original, *age, part

    return age_of
