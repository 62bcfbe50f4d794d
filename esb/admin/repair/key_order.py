"""Finds a later message with the same business key or order key at a target, in one store."""

from __future__ import annotations

import json
import sqlite3
import time
from collections.abc import Iterator, Sequence
from itertools import product
from typing import Final, NamedTuple

from esb.config.model import Config
from esb.engine.store.encryption.statements import any_form
from esb.engine.store.outbox.ages import Age, age_reader
from esb.engine.store.outbox.facts import IS_TO_RECIPIENT
from esb.engine.store.outbox.moved_targets import with_moved
from esb.engine.store.outbox.value_index import has_later_message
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
        self._newest: dict[tuple[OrderingKey, str], list[int]] = {}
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

    def _without_repeated(self, db: sqlite3.Connection, target: str, messages: Sequence[int]) -> Iterator[int]:
        age_of = age_reader(db)
        return (row for row in messages if (target, age_of(row)) not in self._repeated)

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
            rows = self._read_newest(db, key, name) if key.name else self._read_line(db, key, name, after=age[0])
            if has_later_message(db, rows, age):
                return key
        return None

    def _read_newest(self, db: sqlite3.Connection, key: OrderingKey, target: str) -> list[int]:
        if (key, target) not in self._newest:
            rows = [row for (row,) in db.execute(_KEYED, (key.value, key.name, target)).fetchall()]
            self._newest[key, target] = sorted(self._without_repeated(db, target, rows), key=age_reader(db))[-1:]
        return self._newest[key, target]

    def _read_line(self, db: sqlite3.Connection, key: OrderingKey, target: str, after: int) -> Iterator[int]:
        start, lines = self._lines.get(target, (None, {}))
        if start is None or after < start:
            lines = group_pairs(db.execute(_ORDER_KEYS, (after, target)))
            self._lines[target] = (after, lines)
        return self._without_repeated(db, target, lines.get(key.value, [])[:MAX_AGES])
