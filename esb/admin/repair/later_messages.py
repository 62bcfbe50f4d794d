"""Finds the deliveries that would follow a later message of their key, as an order would follow its amendment.

A key need not name one record, so only `strict` holds them back. The guard judges the targets that replace records.
"""

from __future__ import annotations

import json
import sqlite3
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from msgspec.structs import replace

from esb.admin.repair.commands import Command
from esb.admin.repair.comparison import Compared, Difference
from esb.admin.repair.families import Family
from esb.admin.repair.kinds import Cause
from esb.config.model import Config
from esb.engine.store.encryption.statements import any_form
from esb.engine.store.outbox.ages import Age, age_reader
from esb.engine.store.outbox.facts import IS_TO_RECIPIENT
from esb.engine.store.outbox.newer_values import HOME_MOVED, NewerValues, Outdated, Planned, read_departures
from esb.engine.store.outbox.rows import keyed_rows
from esb.engine.store.outbox.value_index import has_later_message
from esb.groups import group_pairs
from esb.message.joined_rows import ANY_KEY
from esb.message.topic_names import TOPIC_PREFIX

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


class LaterMessages:
    """Serves one search. Without a `guard` the operator insists."""

    def __init__(self, config: Config, request: Mapping[str, Any], command: Command) -> None:
        self._config = config
        self._command = command
        self.guard = None if request.get("overwrite") or request.get("keep_newer") is False else NewerValues(config)
        self._guarded = set(NewerValues(config).exact_targets)
        self._expires = 0.0
        self._newest: dict[tuple[str, ...], list[int]] = {}
        self._lines: dict[str, tuple[int, dict[str, list[int]]]] = {}
        """For each target, a row and the messages behind it by their order keys."""
        self._repeated: set[tuple[str, Age]] = set()

    def add_repeated(self, db: sqlite3.Connection, rows: Sequence[int]) -> None:
        """Notes the deliveries that the run repeats in their order, so that none of them is in the way of another."""
        age_of = age_reader(db)
        for target, message in db.execute(_DELIVERIES, (json.dumps(rows),)).fetchall():
            age = age_of(message)
            self._repeated.update((target, age[: depth + 1]) for depth in range(len(age)))

    def _without_repeated(self, db: sqlite3.Connection, target: str, messages: Sequence[int]) -> Iterator[int]:
        age_of = age_reader(db)
        return (row for row in messages if (target, age_of(row)) not in self._repeated)

    def mark_outdated(self, db: sqlite3.Connection, compared: Compared) -> Compared:
        """Marks the findings that would overwrite a newer value."""
        family = compared.family
        return Compared(family, [self._judge_value(db, family, item) for item in compared.differences])

    def _judge_value(self, db: sqlite3.Connection, family: Family, item: Difference) -> Difference:
        guard = self.guard
        if guard is None or not _goes_last(item):
            return item
        start = item.wanted.start if item.wanted else None
        if item.target.startswith(TOPIC_PREFIX) and start and start.reach.intersection(guard.targets):
            return item.because(Cause.OUTDATED_EVENT, kind="outdated")
        is_strict = guard.records.config.is_strict(item.member.message.route)
        if item.target not in guard.targets or (self._command.overwrites and not is_strict):
            return item
        if guard.takes_lists(item.target) and not self._command.is_whole:  # `reenter` keeps a later list
            return item
        found = _find_newer_than(db, guard, family, item)
        if found is None:
            return item
        if not found.doubt:
            cause = Cause.OUTDATED if found.replaced else Cause.PARTLY_OUTDATED
            return replace(item, kind="outdated", cause=cause, replaced=found.replaced, is_overtaken=False)
        # Where a key has several records, the later value may be for another one.
        stops = self._command.is_whole or is_strict or guard.records.targets[item.target].has_one_record_per_key
        return item.because(Cause.MAYBE_OUTDATED, found.doubt, kind="outdated" if stops else None)

    def mark_overtaken(self, db: sqlite3.Connection, compared: Compared) -> Compared:
        """Marks the findings that would follow a later message of their key."""
        if time.monotonic() > self._expires:
            self._newest.clear()
            self._lines.clear()
            self._expires = time.monotonic() + CACHE_S
        marked = [self._judge_order(db, compared.family, item) for item in compared.differences]
        skipped = [new for old, new in zip(compared.differences, marked, strict=True) if old.kind != new.kind]
        return Compared(compared.family, _skip_dependents(marked, skipped, compared.family) if skipped else marked)

    def _judge_order(self, db: sqlite3.Connection, family: Family, item: Difference) -> Difference:
        if not _goes_last(item) or item.cause is Cause.MAYBE_OUTDATED:
            return item
        start = item.wanted.start if item.wanted else None
        reach = start.reach if start and item.target not in self._config.targets else {item.target}
        for target in sorted(reach - self._guarded):
            key = self._find_key(db, family, item, target)
            if key:
                item = item.because(Cause.OVERTAKEN, key, target)
                if self.guard is not None and any(map(self._config.is_strict, item.routes)):
                    return replace(item, kind="outdated")
                return replace(item, is_overtaken=True)
        return item

    def _find_key(self, db: sqlite3.Connection, family: Family, item: Difference, target: str) -> str:
        """Names a key that a later message at this target shares, if there is one."""
        age_of = age_reader(db)
        row = item.member.message.row
        age = age_of(row)
        head = [] if row == family.head.message.row else [family.head]  # a part has the keys of all its rows
        for member in (item.member, *head, *family.origins):
            for value, name, _ in keyed_rows(member.keys, row):
                key = (value, name, target)
                if key not in self._newest:
                    rows = [other for (other,) in db.execute(_KEYED, key).fetchall()]
                    self._newest[key] = sorted(self._without_repeated(db, target, rows), key=age_of)[-1:]
                if value and has_later_message(db, self._newest[key], age):
                    return f"key {name}"
        order_key = item.wanted.line_key if item.wanted else item.sent.delivery.order_key if item.sent else None
        if order_key is None or order_key == ANY_KEY:
            return ""
        line = self._read_lines(db, target, after=age[0]).get(order_key, [])
        return "order key" if has_later_message(db, self._without_repeated(db, target, line[:MAX_AGES]), age) else ""

    def _read_lines(self, db: sqlite3.Connection, target: str, after: int) -> dict[str, list[int]]:
        start, lines = self._lines.get(target, (None, {}))
        if start is None or after < start:
            lines = group_pairs(db.execute(_ORDER_KEYS, (after, target)))
            self._lines[target] = (after, lines)
        return lines


def _goes_last(item: Difference) -> bool:
    """Whether it would be sent behind all others. A waiting delivery keeps its position."""
    return (item.is_sent or item.kind == "same") and not (item.sent and item.sent.state == "due")


def _skip_dependents(found: Sequence[Difference], skipped: Sequence[Difference], family: Family) -> list[Difference]:
    """The bus plans a message for all its targets. And only a message that gets another delivery may lose one."""

    def row_of(item: Difference) -> int | None:
        return family.head_of(item.member).message.part

    names = {item.wanted.start: item.names for item in skipped if item.wanted}
    checked = []
    for item in found:
        start = item.wanted.start if item.wanted and item.is_sent else None
        is_tied = start is not None and start.is_planned_later and start in names
        if is_tied:
            item = replace(item, is_overtaken=False).because(Cause.OVERTAKEN, *names[start], kind="outdated")
        checked.append(item)
    unsent = set(map(row_of, skipped)) - {row_of(item) for item in checked if item.kind == "missing"}
    return [replace(it, kind="wrong") if it.kind == "withdrawn" and row_of(it) in unsent else it for it in checked]


def _find_newer_than(db: sqlite3.Connection, guard: NewerValues, family: Family, item: Difference) -> Outdated | None:
    if item.kind == "same" and item.sent and item.sent.position is None:
        return next(iter(guard.find(db, [item.sent.delivery.row]).values()), None)
    wanted = item.wanted
    assert wanted is not None
    message = wanted.member.message
    is_row = message.row == family.head.message.row and message.uid != family.head.message.uid
    planned = Planned(wanted.target, wanted.line_key, wanted.body, wanted.delivery.values)
    return find_newer(db, guard, message.row, planned, part=message.part if is_row else None)


def find_newer(
    db: sqlite3.Connection, guard: NewerValues, row: int, planned: Planned, part: int | None = None
) -> Outdated | None:
    """The newer value that a planned delivery of the message in this row would overwrite."""
    found = next(iter(guard.find_planned(db, {row: ("", [planned])}, part=part)), None)
    last_at_home = read_departures(db).get(f"target {planned.target}")
    if found is None and last_at_home and age_reader(db)(row)[0] <= last_at_home:
        return Outdated(id="", newer="", doubt=HOME_MOVED)
    return found
