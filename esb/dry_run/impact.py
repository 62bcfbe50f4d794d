"""Plans recent messages with two configurations and counts the differences. Used by `esb plan` and by canaries."""

from __future__ import annotations

import asyncio
import json
import sqlite3
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from time import thread_time
from typing import Final

from msgspec import Struct, field

from esb.clock import SystemClock
from esb.config.model import Config
from esb.config.pseudonyms import build_mask, with_secret_variables
from esb.dry_run.changed_fields import MAX_FIELDS
from esb.dry_run.differences import Difference, DifferenceKind, PlanComparison, TargetChange
from esb.dry_run.replan import Replanner, ReplanResult, open_replanner
from esb.dry_run.seen_messages import SeenMessages
from esb.engine.routing.previews import previewing
from esb.engine.staged.store.open_messages import messages_with_answers, read_newest
from esb.engine.staged.store.stages import OpenMessage
from esb.engine.store.journeys import MESSAGE_CAUSE
from esb.engine.store.reader import open_reader
from esb.engine.store.sqlite.body_file import body_file_of
from esb.errors import BodyDamaged, NotReady
from esb.plugin.registry import Registry
from esb.plugin.watchdog import Watchdog

MAX_EXAMPLES: Final = 3
"""Messages that are named as examples of one difference."""


PAGE_MESSAGES: Final = 100
"""Messages whose bodies are in memory at once."""
READ_TIMEOUT_S: Final = 600.0
"""Time limit for reading one store."""
_DUPLICATES: Final = f"""SELECT id FROM message m WHERE id IN (SELECT value FROM json_each(?))
AND {MESSAGE_CAUSE} = 'duplicate'"""


class ComparedMessage(Struct, frozen=True):
    """The comparison of one message: its gravest kind of difference, None when there is none, and the seconds that
    each configuration took to plan it."""

    kind: DifferenceKind | None
    planning_s: tuple[float, float]


class DifferenceGroup(Struct):
    """Messages of a route that differ in the same way; a message is in one group for each of its differences.
    `details` describe the first one. `fields` are those with different content in any of them."""

    route: str
    owner: str
    kind: DifferenceKind
    what: str
    count: int = 0
    examples: tuple[str, ...] = ()
    details: tuple[str, ...] = ()
    effect: str = ""
    """As in `Difference`. Empty in the results that an earlier release has saved for a canary."""
    fields: tuple[str, ...] = ()


class TargetImpact(Struct):
    """The deliveries that a target would get with different content, in addition, and no longer."""

    name: str
    changed: int = 0
    added: int = 0
    removed: int = 0


class Impact(Struct):
    """The result of comparing messages under two configurations."""

    examined: int = field(default=0, name="looked")
    """The number of messages that were examined."""
    same: int = 0
    """Messages without a difference."""
    changed: int = 0
    """Messages with at least one difference."""
    bare: int = 0
    """Messages whose body was pruned."""
    untried: int = 0
    """Messages whose route one of the configurations does not run here, or that need a failing schema registry."""
    cut: int = 0
    """Messages of which only the first parts were compared."""
    unknown: int = 0
    """Messages whose planning needs the reply to a request that was never sent."""
    groups: list[DifferenceGroup] = []
    counts: dict[DifferenceKind, int] = {}
    """The messages with each kind of difference. A message may have several."""
    targets: list[TargetImpact] = []


class RepliesMissing(Exception):
    """The message still waits for replies to its own requests. It can be compared when it has them."""


class ImpactComparison:
    """Plans messages with two configurations and counts the differences in `impact`."""

    def __init__(self, before: Replanner, after: Replanner, max_examples: int = MAX_EXAMPLES) -> None:
        self._max_examples = max_examples
        self._before = before
        self._after = after
        mask = build_mask(after.config, before.config.hidden_fields)
        self._mask = with_secret_variables(with_secret_variables(mask, before.config), after.config)
        self._groups: dict[tuple[str, DifferenceKind, str], DifferenceGroup] = {}
        self._targets: dict[str, TargetImpact] = {}
        self._plans = PlanComparison(before, after)
        self.impact = Impact()

    def resume(self, impact: Impact) -> None:
        """Continues from an earlier result."""
        self.impact = impact
        self._groups = {(item.route, item.kind, item.what): item for item in impact.groups}
        self._targets = {item.name: item for item in impact.targets}
        for group in () if impact.counts else impact.groups:  # an earlier release has put each message in one group
            impact.counts[group.kind] = impact.counts.get(group.kind, 0) + group.count
            impact.changed += group.count

    def add(self, rows: Iterable[OpenMessage], duplicates: Collection[int] = ()) -> None:
        """Compares some more messages. `duplicates` are the rows of those that were dropped for their key."""
        for row in rows:
            self.compare(row, is_duplicate=row.row in duplicates)

    def compare(self, row: OpenMessage, sent_by: str = "", *, is_duplicate: bool = False) -> ComparedMessage | None:
        """Compares one more message; None when that is impossible. Raises RepliesMissing when the configuration with
        the hash `sent_by`, which routes the message for real, still waits for replies."""
        if row.body is None and row.body_file is None:
            self.impact.bare += 1
            return None
        began, seen = thread_time(), SeenMessages()
        try:
            with previewing():
                before = self._before.plan(row, seen)
                between = thread_time()
                after = self._after.plan(row, seen)
        except (KeyError, OSError, BodyDamaged, NotReady):
            self.impact.untried += 1
            return None
        planning_s = between - began, thread_time() - between
        unknown = [
            side for side, result in ((self._before, before), (self._after, after)) if _needs_unknown_reply(result)
        ]
        if any(side.config.hash == sent_by for side in unknown):
            raise RepliesMissing(row.uid)
        if unknown:
            self.impact.unknown += 1
            return None
        self.impact.cut += before.cut or after.cut
        found, targets = self._plans.compare(before, after)
        if not found or (is_duplicate and before.key is not None and before.key == after.key):
            self.impact.same += 1
            return ComparedMessage(None, planning_s)
        self.impact.changed += 1
        for kind in {shift.kind for shift in found}:
            self.impact.counts[kind] = self.impact.counts.get(kind, 0) + 1
        for shift in found:
            self._count(row, before.uid or after.uid or row.uid, shift, seen)
        for name, change in targets.items():
            self._count_deliveries(name, change)
        return ComparedMessage(found[0].kind, planning_s)

    def _count_deliveries(self, name: str, change: TargetChange) -> None:
        if not ((changed := len(change.changed)) or change.added or change.removed):
            return
        if (total := self._targets.get(name)) is None:
            total = self._targets[name] = TargetImpact(name)
            self.impact.targets.append(total)
        total.changed += changed
        total.added += change.added
        total.removed += change.removed

    def _count(self, row: OpenMessage, uid: str, shift: Difference, seen: SeenMessages) -> None:
        key = (row.route, shift.kind, shift.what)
        group = self._groups.get(key)
        if group is None:
            owner = self._after.config.routes[row.route].owner
            details = shift.details(seen.hidden_by(self._mask))
            group = self._groups[key] = DifferenceGroup(
                row.route, owner, shift.kind, shift.what, details=details, effect=shift.effect
            )
            self.impact.groups.append(group)
        group.count += 1
        group.fields = tuple(dict.fromkeys((*group.fields, *shift.fields)))[:MAX_FIELDS]
        if len(group.examples) < self._max_examples:
            group.examples = (*group.examples, uid)


PlannedConfig = tuple[Config, Registry]
"""A configuration with its plugins."""


async def impact_on(
    stores: Sequence[Path], last: int, before: PlannedConfig, after: PlannedConfig, changed: frozenset[str]
) -> Impact:
    """Compares the last messages of these stores, which are only read. Messages of unchanged routes count as the same.
    Raises ConfigError and StoreError."""
    chosen = _newest_messages(stores, last)
    tried = {store: [row for row, route in rows if route in changed] for store, rows in chosen.items()}
    total = sum(len(rows) for rows in chosen.values())
    unchanged = total - sum(len(rows) for rows in tried.values())
    if unchanged == total:
        return Impact(examined=total, same=total)
    watchdog, clock = Watchdog(float(after[0].bus.step_timeout)), SystemClock()
    async with AsyncExitStack() as stack:
        stack.enter_context(watchdog.watching())
        old = await stack.enter_async_context(open_replanner(*before, clock, watchdog, changed))
        new = await stack.enter_async_context(open_replanner(*after, clock, watchdog, changed))
        comparison = ImpactComparison(old, new)
        await asyncio.to_thread(_compare, comparison, tried)
    comparison.impact.examined = total
    comparison.impact.same += unchanged
    return comparison.impact


def compare_newest(comparison: ImpactComparison, stores: Sequence[Path], last: int, routes: Collection[str]) -> Impact:
    """Compares the messages of these routes among the last ones. Blocks. Raises StoreError."""
    chosen = _newest_messages(stores, last)
    tried = {store: [row for row, route in rows if route in routes] for store, rows in chosen.items()}
    _compare(comparison, tried)
    comparison.impact.examined = sum(map(len, tried.values()))
    return comparison.impact


def _newest_messages(stores: Sequence[Path], last: int) -> Mapping[Path, Sequence[tuple[int, str]]]:
    """Row and route of the newest messages of all stores together."""
    found: list[tuple[float, Path, int, str]] = []
    for store in stores:
        with open_reader(store, seconds=READ_TIMEOUT_S) as reader:
            found += [(at, store, row, route) for row, route, at in reader.query(read_newest, last)]
    chosen: dict[Path, list[tuple[int, str]]] = defaultdict(list)
    for _, store, row, route in sorted(found, reverse=True)[:last]:
        chosen[store].append((row, route))
    return chosen


def _compare(comparison: ImpactComparison, rows: Mapping[Path, Sequence[int]]) -> None:
    for store, numbers in rows.items():
        file = partial(body_file_of, store)
        with open_reader(store, seconds=READ_TIMEOUT_S) as reader:
            for at in range(0, len(numbers), PAGE_MESSAGES):
                page = numbers[at : at + PAGE_MESSAGES]
                comparison.add(reader.query(messages_with_answers, page, file), reader.query(_find_duplicates, page))


def _find_duplicates(db: sqlite3.Connection, rows: Sequence[int]) -> set[int]:
    return {row for (row,) in db.execute(_DUPLICATES, (json.dumps(rows),))}


def _needs_unknown_reply(result: ReplanResult) -> bool:
    """Whether planning needs a reply that is not known."""
    return any(item.state == "unknown" for item in result.with_inner())
