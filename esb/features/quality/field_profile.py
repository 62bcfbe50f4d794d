"""The usual fields of a route's messages, and the deviations from them. Stores names, types and keyed hashes, no
payload."""

import hmac
import re
import sqlite3
from calendar import SATURDAY
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import Struct

from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite import cursor_table
from esb.groups import group_pairs

_MAX_CELL_CHARS: Final = 64
_CELL_FORMS: Final = re.compile(
    r"(?P<number>[+-]?\d+(?:\.\d+)?-?)|(?P<comma>[+-]?[\d.]+,\d+-?)|(?P<hyphens>\d{4}-\d\d-\d\d(?:[T ].*)?)"
    r"|(?P<dots>\d\d?\.\d\d?\.\d{2,4}(?: .*)?)|(?P<slashes>\d\d?/\d\d?/\d{2,4}(?: .*)?)"
)
_STAMP: Final = re.compile(r"\d{6}")
_CELL_KINDS: Final[Mapping[str | None, str]] = {
    "number": "a number",
    "comma": "a number with a comma",
    "hyphens": "a date with hyphens",
    "dots": "a date with dots",
    "slashes": "a date with slashes",
}

LEARNING_MESSAGES: Final = 200
"""Messages after which a baseline is complete, and anything else is new."""
BLOCK_MESSAGES: Final = 100
"""Messages whose share of missing values is compared with the baseline."""
MIN_SHARE_CHANGE: Final = 0.25
"""A difference of that share that is reported."""
MAX_FIELDS: Final = 500
"""With more fields than this the names count as data, and new ones are not reported."""
MAX_VALUES: Final = 12
"""A field with more values is no enumeration."""
FILES_PER_VALUE: Final = 3
"""A column with one value in each file is an enumeration only after so many files for each of its values."""
MAX_NEWS: Final = 12
"""Deviations that are kept, of used fields and again of the others."""
BASELINE_HOURS: Final = 24
"""Full hours whose volume the last hour is compared with."""
WEEK_HOURS: Final = 7 * 24
VOLUME_FACTOR: Final = 5
"""An hour with this many times more, or fewer, messages is reported."""

_SOURCE: Final = "drift."
_VOLUME = """SELECT hour, n FROM account WHERE book = 'messages' AND name = ? AND entry = 'accepted' AND hour >= ?
AND hour < ?"""


class Cell(NamedTuple):
    """A text that looks like a number or a date. In a field that has other texts too, its kind means nothing."""

    text: str
    kind: str


def as_cell(value: Any) -> Any:
    """Returns a Cell for a text that looks like a number or a date, None for an empty text, and any other value
    unchanged.
    """
    if not isinstance(value, str):
        return value
    found = _CELL_FORMS.fullmatch(value) if len(value) < _MAX_CELL_CHARS else None
    return (value or None) if found is None else Cell(value, _CELL_KINDS[found.lastgroup])


class ProfiledField(Struct, omit_defaults=True):
    """The statistics of one field in a route's messages.

    `full` counts the messages in which it had a value, and `late` those of this block. `values` has the hashes of its
    values while there are few, and is None when there are many. `reported` is the share of messages without it that was
    reported last, until the share is usual again. `files` counts the messages whose parts all had one value, and is
    None once the parts of a message have differed.
    """

    full: int = 0
    late: int = 0
    types: set[str] = set()
    values: set[bytes] | None = set()
    reported: float | None = None
    files: int | None = 0

    def has_types_of(self, values: Iterable[Any]) -> bool:
        """Whether all values have a type that the field has had."""
        return all(_KINDS.get(kind, "a text") in self.types for kind in set(map(type, values)))

    def learn_file(self, texts: set[str], key: bytes) -> None:
        """Learns from the values that this field has in all parts of one split file.

        A value that all parts share may describe the file, as its day or its number does. So another such value is no
        deviation until the files have shown that they repeat theirs.
        """
        self.files = None if self.files is None or len(texts) > 1 else self.files + 1
        if self.files is not None and self.values is not None:
            [text] = texts
            if _STAMP.search(text) or len(self.values) >= MAX_VALUES:
                self.values = None
            elif self.files <= FILES_PER_VALUE * len(self.values):
                self.values.add(_hash(text, key))


def _hash(text: str, key: bytes) -> bytes:
    return hmac.digest(key, text.encode(), "sha256")[:8]


class Baseline(Struct, omit_defaults=True):
    """The baseline of one route: the fields, the number of messages, the row of the last one, and the deviations, each
    with its time. `unused` are the deviations in fields that nothing uses."""

    contract: str = ""
    count: int = 0
    row: int = 0
    hour: int = 0
    fields: dict[str, ProfiledField] = {}
    news: dict[str, float] = {}
    unused: set[str] = set()

    def use_contract(self, contract: str) -> None:
        """Resets the learned fields if the route has another contract, which describes other messages."""
        if contract != self.contract:
            self.contract = contract
            self.count = 0
            self.fields = {}

    def learn(self, tree: Any, key: bytes, now: float) -> None:
        """Adds the fields of one message to the baseline, and records what deviates from it."""
        self._learn(_values_by_place(tree), key, now, is_complete=self.count >= LEARNING_MESSAGES)

    def learn_parts(self, trees: Iterable[Any], key: bytes, now: float, *, is_typed: bool) -> None:
        """Adds the parts of one message, which are not compared with each other. Without types an empty text is
        missing, and a text has the kind that it looks like."""
        is_complete = self.count >= LEARNING_MESSAGES
        read_values = _values_by_place if is_typed else _cells_by_place
        parts = [read_values(tree) for tree in trees]
        columns = group_pairs(
            (place, str(value))
            for part in parts
            for place, values in part.items()
            for value in values
            if value is not None and type(value) not in (dict, list)
        )
        for place in columns.keys() & self.fields.keys():
            self.fields[place].learn_file(set(columns.pop(place)), key)
        for part in parts:
            self._learn(part, key, now, is_complete=is_complete)
        for place in columns.keys() & self.fields.keys():  # the fields that this message has added
            self.fields[place].learn_file(set(columns[place]), key)

    def sort_news(self, is_used: Callable[[str], bool]) -> None:
        """Divides the deviations into those in used and in unused fields, and keeps the first `MAX_NEWS` of each kind.

        A stored deviation has only its text, which begins with its field.
        """
        used: list[str] = []
        unused: list[str] = []
        for text in self.news:
            place = max((place for place in self.fields if text.startswith(f"{place} ")), key=len, default="")
            is_unused = not is_used(place) if place else text in self.unused
            (unused if is_unused else used).append(text)
        self.unused = set(unused[:MAX_NEWS])
        self.news = {text: self.news[text] for text in (*used[:MAX_NEWS], *unused[:MAX_NEWS])}

    def _learn(self, found: Mapping[str, list[Any]], key: bytes, now: float, *, is_complete: bool) -> None:
        for place, values in found.items():
            field = self.fields.get(place)
            if field is None:
                if len(self.fields) >= MAX_FIELDS:
                    continue
                field = self.fields[place] = ProfiledField()
                self._add_news(is_complete, f"{place} is new", now)
            self._learn_value(field, place, values, key, now, known=is_complete)
        self.count += 1
        if self.count % BLOCK_MESSAGES == 0:
            self._compare_missing(now, known=is_complete)

    def _learn_value(
        self, field: ProfiledField, place: str, values: list[Any], key: bytes, now: float, *, known: bool
    ) -> None:
        there = [value for value in values if value is not None]
        field.full += bool(there)
        field.late += bool(there)
        if field.values is None and field.has_types_of(there):
            return
        seen: set[str] = set()
        for value in there:
            is_cell = type(value) is Cell
            kind = value.kind if is_cell else _KINDS.get(type(value), "a text")
            if is_cell and kind != "a number":
                field.values = None  # dates and amounts are no enumeration, also when each file has only one
            if kind not in field.types and not (is_cell and "a text" in field.types):
                self._add_news(
                    known and bool(field.types), f"{place} is {kind}, was {' or '.join(sorted(field.types))}", now
                )
                field.types.add(kind)
            if field.values is None or type(value) in (dict, list):
                continue
            text = str(value)
            if text in seen:
                continue
            seen.add(text)
            mark = _hash(text, key)
            if mark not in field.values:
                few = known and field.full > LEARNING_MESSAGES // 2
                self._add_news(few, f"{place} has a value that is new", now)
                field.values.add(mark)
                field.values = field.values if len(field.values) <= MAX_VALUES else None

    def _compare_missing(self, now: float, *, known: bool) -> None:
        """Compares, at the end of a block, how often each field is missing with the messages before."""
        for place, field in self.fields.items():
            before = self.count - BLOCK_MESSAGES
            if known and before > 0 and field.full > field.late:  # else it is reported as new
                was = 1 - (field.full - field.late) / before
                share = 1 - field.late / BLOCK_MESSAGES
                text = f"{place} is missing in {share:.0%} of messages, was {was:.0%}"
                if abs(share - was) <= MIN_SHARE_CHANGE:
                    field.reported = None
                elif field.reported is None or abs(share - field.reported) > MIN_SHARE_CHANGE:
                    field.reported = share
                    self._add_news(True, text, now)
            field.late = 0

    def compare_volume(self, counts: Mapping[int, int], hour: int, now: float) -> None:
        """Compares the volume of the last hour with the usual one."""
        usual = _usual_volume(counts, hour)
        last = counts.get(hour, 0)
        if usual and 0 < self.hour < hour and not usual / VOLUME_FACTOR <= last <= usual * VOLUME_FACTOR:
            self._add_news(True, f"{last} messages arrived in an hour; usual: {usual:.0f}", now)
        self.hour = hour

    def _add_news(self, is_new: bool, text: str, now: float) -> None:
        if is_new:
            self.news.setdefault(text, now)


def _usual_volume(counts: Mapping[int, int], hour: int) -> float:
    """The messages that are expected in this hour; 0 when that is unknown.

    A route with pauses is compared with the same hour a week ago, in its first week with the same hour of the working
    day before. The hours on both sides must have been busy too, because the edges move with summer time.
    """
    before = [counts.get(item, 0) for item in range(hour - BASELINE_HOURS, hour)]
    if min(before):
        return sum(before) / BASELINE_HOURS
    has_week = min(counts, default=hour) < hour - WEEK_HOURS
    if not has_week and datetime.fromtimestamp(hour * 3600, UTC).weekday() >= SATURDAY:
        return 0
    same = hour - (WEEK_HOURS if has_week else BASELINE_HOURS)
    is_busy = min(counts.get(item, 0) for item in (same - 1, same, same + 1)) >= VOLUME_FACTOR
    return counts[same] if is_busy else 0


_KINDS: Final[Mapping[type, str]] = {
    dict: "a map",
    list: "a list",
    bool: "true or false",
    int: "a number",
    float: "a number",
    Decimal: "a number",
}


def _values_by_place(tree: Any) -> dict[str, list[Any]]:
    """The values of each field of a tree; the items of a list share one name."""
    found: dict[str, list[Any]] = defaultdict(list)
    _collect_values(tree, "body", found)
    return found


def _collect_values(tree: Any, above: str, found: dict[str, list[Any]]) -> None:
    if isinstance(tree, dict):
        for name, value in tree.items():
            place = f"{above}.{name}"
            found[place].append(value)
            if not isinstance(value, str):
                _collect_values(value, place, found)
    elif isinstance(tree, list):
        for item in tree:
            _collect_values(item, f"{above}[]", found)


def _cells_by_place(tree: Any) -> dict[str, list[Any]]:
    return {place: list(map(as_cell, values)) for place, values in _values_by_place(tree).items()}


_decode = msgspec.msgpack.Decoder(Baseline).decode


def read_baselines(db: sqlite3.Connection) -> dict[str, Baseline]:
    """The baseline of each route."""
    rows = cursor_table.read_unnamed(db, _SOURCE).items()
    return {source.removeprefix(_SOURCE): _decode(value) for source, value in rows}


def read_news(db: sqlite3.Connection) -> dict[str, Baseline]:
    """The baselines that have deviations. Other baselines are not decoded."""
    rows = cursor_table.read_unnamed(db, _SOURCE, containing=b"news").items()
    return {source.removeprefix(_SOURCE): found for source, value in rows if (found := _decode(value)).news}


def read_volumes(db: sqlite3.Connection, route: str, hour: int) -> dict[int, int]:
    """How many messages came to a route in that hour, and in each hour of the two weeks before it."""
    return dict(db.execute(_VOLUME, (route, hour - 2 * WEEK_HOURS, hour + 1)).fetchall())


def save_baselines(
    transaction: Transaction, baselines: Mapping[str, Baseline], previous_news: Mapping[str, set[str]]
) -> None:
    """Saves baselines. `previous_news` are the earlier deviations: entries that an operator has accepted meanwhile are
    removed."""
    now = read_baselines(transaction.db)
    for route, baseline in baselines.items():
        for text in previous_news.get(route, ()):
            if route in now and text not in now[route].news:
                baseline.news.pop(text, None)
        cursor_table.save(transaction.db, _SOURCE + route, "", msgspec.msgpack.encode(baseline))


def mark_of(found_at: float) -> int:
    """Returns the mark of a deviation, which is its time in microseconds."""
    return round(found_at * 1e6)


def accept_news(transaction: Transaction, route: str, mark: int | None = None) -> tuple[int, int]:
    """Accepts the deviations of a route as usual from now on, except those after a `mark`. Returns both numbers."""
    known = read_baselines(transaction.db).get(route)
    if known is None or not known.news:
        return 0, 0
    count = len(known.news)
    known.news = {text: at for text, at in known.news.items() if mark is not None and mark_of(at) > mark}
    save_baselines(transaction, {route: known}, {})
    return count - len(known.news), len(known.news)
