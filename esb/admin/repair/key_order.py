"""Finds a later message with the same business key or order key at a target, in one store."""

import json
import sqlite3
import time
from collections.abc import Iterable, Iterator, Sequence
from itertools import product
from typing import Final, NamedTuple

from esb.config.model import Config
from esb.engine.store.encryption.statements import any_form
from esb.engine.store.outbox.ages import Age, age_reader
from esb.engine.store.outbox.facts import IS_TO_RECIPIENT
from esb.engine.store.outbox.moved_targets import with_moved
from esb.engine.store.parts.stored_part import find_last_with_key
from esb.groups import group_pairs

CACHE_S: Final = 10.0
"""Many findings share a key, and order keys have no index. So a result is used for this time."""
MAX_AGES: Final = 100
"""The newest message of a key is among this many of its last rows."""

_IS_AHEAD: Final = f"d.target = ? AND d.{IS_TO_RECIPIENT} AND +d.state IN ('delivered', 'due', 'forwarded')"
_ORDER_KEYS: Final = f"""SELECT d.order_key, d.message FROM delivery d
WHERE d.message > ? AND {_IS_AHEAD} AND d.order_key IS NOT NULL ORDER BY d.message DESC"""
_KEYED: Final = f"""SELECT k.message FROM keyed k WHERE k.value IN {any_form("?")} AND k.name = ? AND EXISTS (
WITH RECURSIVE made (id) AS (SELECT k.message UNION ALL SELECT c.id FROM made JOIN message c ON c.parent = made.id)
SELECT 1 FROM made CROSS JOIN delivery d ON d.message = made.id WHERE {_IS_AHEAD})
ORDER BY k.message DESC LIMIT {MAX_AGES}"""
_DELIVERIES: Final = "SELECT target, message FROM delivery WHERE id IN (SELECT value FROM json_each(?))"


class OrderingKey(NamedTuple):
    """A key whose messages should reach a target in order: a business key, or the `order_by` key if it has no name."""

    value: str
    name: str = ""

    @property
    def label(self) -> str:
        return f"key {self.name}" if self.name else "order key"


class KeyOrder:
    """Finds later messages with the same key at a target, and caches them. It serves one search in one store."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._expires = 0.0
        self._newest: dict[tuple[OrderingKey, str], list[Age]] = {}
        self._lines: dict[str, tuple[int, dict[str, list[int]]]] = {}
        """For each target, a row and the messages behind it by their order keys."""
        self._repeated: set[tuple[str, Age]] = set()

    def add_repeated(self, db: sqlite3.Connection, rows: Sequence[int]) -> None:
        """Notes the deliveries that this replay sends again. They keep their order, so none counts as a later message
        that blocks another.
        """
        age_of = age_reader(db)
        for target, message in db.execute(_DELIVERIES, (json.dumps(rows),)).fetchall():
            age = age_of(message)
            self._repeated.update((target, age[: depth + 1]) for depth in range(len(age)))

    def _without_repeated(self, target: str, ages: Iterable[Age]) -> Iterator[Age]:
        return (age for age in ages if (target, age) not in self._repeated)

    def find_shared(
        self, db: sqlite3.Connection, keys: Sequence[OrderingKey], target: str, age: Age
    ) -> OrderingKey | None:
        """Returns the first of these keys that a later message to this target has too, or None. `age` says when the
        earlier message came in.
        """
        if time.monotonic() > self._expires:
            self._newest.clear()
            self._lines.clear()
            self._expires = time.monotonic() + CACHE_S
        for key, name in product(keys, with_moved(db, self._config, [target])):
            ages = self._read_newest(db, key, name, age) if key.name else self._read_line(db, key, name, after=age[0])
            if any(other > age for other in ages):
                return key
        return None

    def _read_newest(self, db: sqlite3.Connection, key: OrderingKey, target: str, asked: Age) -> list[Age]:
        if (key, target) not in self._newest:
            rows = [row for (row,) in db.execute(_KEYED, (key.value, key.name, target)).fetchall()]
            self._newest[key, target] = sorted(self._without_repeated(target, _read_ages(db, rows, key, asked)))[-1:]
        return self._newest[key, target]

    def _read_line(self, db: sqlite3.Connection, key: OrderingKey, target: str, after: int) -> Iterator[Age]:
        start, lines = self._lines.get(target, (None, {}))
        if start is None or after < start:
            lines = group_pairs(db.execute(_ORDER_KEYS, (after, target)))
            self._lines[target] = (after, lines)
        return self._without_repeated(target, map(age_reader(db), lines.get(key.value, [])[:MAX_AGES]))


def _read_ages(db: sqlite3.Connection, messages: Sequence[int], key: OrderingKey, asked: Age) -> Iterator[Age]:
    """Yields the age of each message. That of a part of many rows is the age of its last row with this business key,
    unless the part has the age `asked`: one that cannot be divided does not come after itself.
    """
    age_of = age_reader(db)
    for message in messages:
        age = age_of(message)
        index = None if age == asked else find_last_with_key(db, message, key.name, key.value)
        yield age if index is None else (*age[:-1], index)
