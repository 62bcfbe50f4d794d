"""Plans recent messages with two configurations and counts the differences. Used by `esb plan` and by canaries."""

import asyncio
import json
import sqlite3
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from itertools import batched
from pathlib import Path
from time import thread_time
from typing import Final

from msgspec import Struct, field

from esb.clock import SystemClock
from esb.config.model import Config
from esb.config.pseudonyms import build_mask, with_secret_variables
from esb.config.route_graph import RouteGraph
from esb.config.specs.components import Place
from esb.dry_run.changed_fields import MAX_FIELDS
from esb.dry_run.differences import DifferenceKind, PlanComparison, PlanDifference, TargetChange
from esb.dry_run.replan import Replanner, ReplanResult, open_replanner
from esb.dry_run.seen_messages import SeenMessages
from esb.dry_run.subscribers import count_failures, describe_failures, describe_subscribers, find_changed_topics
from esb.dry_run.successors import is_successor, read_successors, routes_with_successors
from esb.dry_run.touched_parts import TouchedParts, marks_of
from esb.engine.routing.purpose import planning_with, previewing
from esb.engine.store.journeys import MESSAGE_CAUSE
from esb.engine.store.reader import open_reader
from esb.engine.store.sqlite.body_file import body_file_of
from esb.engine.store.staged.open_messages import messages_with_answers, read_newest
from esb.engine.store.staged.stages import OpenMessage
from esb.errors import BodyDamaged, ConfigError, NotReady
from esb.groups import group_pairs
from esb.message.message import Message
from esb.plugin.registry import Registry
from esb.plugin.watchdog import Watchdog

MAX_EXAMPLES: Final = 3
"""Messages that are named as examples of one difference."""


PAGE_MESSAGES: Final = 100
"""Messages whose bodies are in memory at once."""
NOT_RUNNABLE: Final = "any message, because this version cannot run the last configuration. Use esb plan --upgrade"
READ_TIMEOUT_S: Final = 600.0
"""Time limit for reading one store."""
_DUPLICATES: Final = f"""SELECT id FROM message m WHERE id IN (SELECT value FROM json_each(?))
AND {MESSAGE_CAUSE} = 'duplicate'"""


class ComparedMessage(Struct, frozen=True):
    """The comparison of one message: its gravest kind of difference, None when there is none, and the seconds that
    each configuration took to plan it."""

    kind: DifferenceKind | None
    planning_s: tuple[float, float]
    kinds: frozenset[DifferenceKind] = frozenset()


ChangedMessages = dict[str, frozenset[DifferenceKind]]
"""The kinds of differences of each changed message, by its ID."""


class DifferenceGroup(Struct):
    """Counts the messages of a route that differ in the same way.

    A message is in one group for each of its differences. `details` describe the first message. `fields` names the
    fields whose content differs in any of the messages.
    """

    route: str
    owner: str
    kind: DifferenceKind
    what: str
    count: int = 0
    examples: tuple[str, ...] = ()
    details: tuple[str, ...] = ()
    effect: str = ""
    """As in `PlanDifference`. Empty in the results that an earlier release has saved for a canary."""
    fields: tuple[str, ...] = ()
    trouble: str = ""
    """The effect without the reason of a message. It is empty in the same results."""
    condition: str = ""
    """When the effect occurs, such as "if the canary gets them (50%)"; "" if always."""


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
    parts: int = 0
    """The parts of split messages with at least one difference."""
    bare: int = 0
    """Messages whose body was pruned."""
    untried: int = 0
    """Messages that could not be planned."""
    untried_causes: dict[str, int] = {}
    """The same messages by their cause, which has no value of a message."""
    cut: int = 0
    """Messages of which only the first parts were compared."""
    unknown: int = 0
    """Messages whose planning needs the reply to a request that was never sent. If one differs before that reply, it is
    among the `changed` too."""
    groups: list[DifferenceGroup] = []
    counts: dict[DifferenceKind, int] = {}
    """The messages with each kind of difference. A message may have several."""
    targets: list[TargetImpact] = []
    left_out: list[str] = []
    """The changed parts of the configuration whose effect was not compared, each with the reason."""

    def add_untried(self, error: Exception) -> None:
        """Counts a message whose planning has raised this error."""
        cause = _name_untried_cause(error)
        self.untried += 1
        self.untried_causes[cause] = self.untried_causes.get(cause, 0) + 1


def _name_untried_cause(error: Exception) -> str:
    match error:
        case NotReady():
            return "a SQL lookup, a schema registry or Saxon was not ready. Repeat the test when it works"
        case BodyDamaged():
            return "the stored body is damaged"
        case OSError():
            return "the file with the stored body cannot be read"
        case KeyError(args=("split" | "gather" as step,)):
            return f"one of the compared configurations does not {step} in the route"
    return "one of the compared configurations does not run the route here"


class RepliesMissing(Exception):
    """Raised when a message cannot be compared yet, because it still waits for replies to its requests.

    With `is_inner`, the waiting message is one that was made from this message.
    """

    def __init__(self, *, is_inner: bool) -> None:
        super().__init__()
        self.is_inner = is_inner


class ImpactComparison:
    """Plans messages with two configurations and counts the differences in `impact`. `files` are the changed files
    beside the configuration. `reached` has the changed parts that compared messages have reached, and the topics
    (`topic:NAME`) whose events they change."""

    def __init__(
        self, before: Replanner, after: Replanner, max_examples: int = MAX_EXAMPLES, files: Collection[str] = ()
    ) -> None:
        self._max_examples = max_examples
        self._before = before
        self._after = after
        mask = build_mask(after.config, before.config.hidden_fields)
        self._mask = with_secret_variables(with_secret_variables(mask, before.config), after.config)
        self._groups: dict[tuple[str, DifferenceKind, str], DifferenceGroup] = {}
        self._targets: dict[str, TargetImpact] = {}
        self.plans = PlanComparison(before, after)
        self.touched = TouchedParts(before.config, after.config, files)
        self.reached: set[str] = set()
        self.successor_routes = routes_with_successors(before) | routes_with_successors(after)
        self.impact = Impact()

    def resume(self, impact: Impact) -> None:
        """Takes over the counts of an earlier comparison, so that further messages are added to them."""
        self.impact = impact
        self._groups = {(item.route, item.kind, item.what): item for item in impact.groups}
        self._targets = {item.name: item for item in impact.targets}
        if not impact.counts:  # an earlier release has put each message in one group
            for group in impact.groups:
                impact.counts[group.kind] = impact.counts.get(group.kind, 0) + group.count
                impact.changed += group.count

    def add(self, rows: Iterable[OpenMessage], duplicates: Collection[int] = ()) -> ChangedMessages:
        """Compares further messages, adds them to `impact`, and returns the changed ones. `duplicates` are the row IDs
        of the messages that were dropped as duplicates.
        """
        compared = {row.uid: self.compare(row, is_duplicate=row.row in duplicates) for row in rows}
        return {uid: result.kinds for uid, result in compared.items() if result is not None and result.kinds}

    def compare(self, row: OpenMessage, sent_by: str = "", *, is_duplicate: bool = False) -> ComparedMessage | None:
        """Compares one more message; None when that is impossible. Raises RepliesMissing when the configuration with
        the hash `sent_by`, which routes the message for real, still waits for replies."""
        if row.body is None and row.body_file is None:
            self.impact.bare += 1
            return None
        began = thread_time()
        seen = SeenMessages()
        try:
            with previewing():
                before, old_steps = plan_to_compare(self._before, row, seen)
                between = thread_time()
                after, new_steps = plan_to_compare(self._after, row, seen)
        except (KeyError, OSError, BodyDamaged, NotReady) as error:
            self.impact.add_untried(error)
            return None
        planning_s = between - began, thread_time() - between
        for side, result in ((self._before, before), (self._after, after)):
            if side.config.hash == sent_by and (result.lacks_reply or _has_requests(result)):
                raise RepliesMissing(is_inner=not _has_requests(result))
        if (kinds := self.count(row, before, after, seen, is_duplicate=is_duplicate)) is None:
            return None
        self.reached |= self.touched.reached_by(marks_of(before, old_steps), marks_of(after, new_steps))
        return ComparedMessage(kinds[0] if kinds else None, planning_s, frozenset(kinds))

    def count(
        self, row: OpenMessage, before: ReplanResult, after: ReplanResult, seen: SeenMessages, *, is_duplicate: bool
    ) -> list[DifferenceKind] | None:
        """Counts the differences between two plans of a message, and returns their kinds, the gravest first. None when
        the plans end at a reply that is not known, without a difference."""
        found, targets = self.plans.compare(before, after)
        if before.lacks_reply or after.lacks_reply:
            self.impact.unknown += 1
            if not found:
                return None
        self.impact.cut += any(item.cut for side in (before, after) for item in side.with_inner())
        if not found or (is_duplicate and before.key is not None and before.key == after.key):
            self.impact.same += 1
            return []
        found = [*self._follow_events(before, after, targets), *found]
        self.impact.changed += 1
        self.impact.parts += self._count_changed_parts(before, after)
        for kind in {shift.kind for shift in found}:
            self.impact.counts[kind] = self.impact.counts.get(kind, 0) + 1
        for shift in found:
            self._count(row, before.uid or after.uid or row.uid, shift, seen)
        for name, change in targets.items():
            self._count_deliveries(name, change)
        return [shift.kind for shift in found]

    def _follow_events(
        self, before: ReplanResult, after: ReplanResult, changes: Mapping[str, TargetChange]
    ) -> Iterable[PlanDifference]:
        """Notes the topics whose events change, and returns the new failures of their subscribers."""
        topics = find_changed_topics(changes)
        self.reached |= topics
        if not topics or not before.made:  # a plan that was read from the store has no events to follow
            return ()
        return describe_failures(count_failures(self._after, after) - count_failures(self._before, before))

    def left_out(self, reached: Collection[str]) -> list[str]:
        """Lists what the comparison did not cover, each with the reason: subscribers of changed events, and changed
        parts of the configuration that no message has `reached`.
        """
        return [*describe_subscribers(self._after.config, reached), *self.touched.left_out(reached)]

    def _count_changed_parts(self, before: ReplanResult, after: ReplanResult) -> int:
        """Counts the parts of a split message whose plans differ. Returns 0 if the two plans have different numbers of
        parts.
        """
        old, new = (
            [part for part in side.inner if side.state == "split" and part.route == side.route and not part.tapped]
            for side in (before, after)
        )
        pairs = zip(old, new, strict=True) if len(old) == len(new) else ()
        return sum(bool(self.plans.compare(*pair)[0]) for pair in pairs)

    def _count_deliveries(self, name: str, change: TargetChange) -> None:
        changed = len(change.changed)
        if not (changed or change.added or change.removed):
            return
        if (total := self._targets.get(name)) is None:
            total = self._targets[name] = TargetImpact(name)
            self.impact.targets.append(total)
        total.changed += changed
        total.added += change.added
        total.removed += change.removed

    def _count(self, row: OpenMessage, uid: str, shift: PlanDifference, seen: SeenMessages) -> None:
        """Adds a message to the group of one of its differences."""
        key = (row.route, shift.kind, shift.what)
        group = self._groups.get(key)
        if group is None:
            owner = self._after.config.routes[row.route].owner
            details = shift.details(seen.hidden_by(self._mask))
            group = self._groups[key] = DifferenceGroup(
                row.route, owner, shift.kind, shift.what, details=details, effect=shift.effect
            )
            group.trouble = shift.trouble or shift.effect
            self.impact.groups.append(group)
        group.count += 1
        group.fields = tuple(dict.fromkeys((*group.fields, *shift.fields)))[:MAX_FIELDS]
        if len(group.examples) < self._max_examples:
            group.examples = (*group.examples, uid)


PlannedConfig = tuple[Config, Registry]
"""A configuration with its plugins."""


async def impact_on(
    stores: Sequence[Path],
    last: int,
    before: PlannedConfig,
    after: PlannedConfig,
    changed: frozenset[str],
) -> Impact:
    """Compares the last messages of these stores, which are only read. Messages of unchanged routes count as the same.
    Raises ConfigError and StoreError."""
    impact, _ = await compare_stores(stores, last, before, after, changed, files=())
    return impact


async def compare_stores(
    stores: Sequence[Path],
    last: int,
    before: PlannedConfig,
    after: PlannedConfig,
    changed: frozenset[str],
    files: Collection[str],
) -> tuple[Impact, ChangedMessages]:
    """Compares the last messages of these stores under two configurations.

    Returns the impact, as `impact_on` does, and also the changed messages.
    """
    chosen = newest_messages(stores, last)
    if before[0].errors:
        return Impact(examined=sum(map(len, chosen.values())), left_out=[NOT_RUNNABLE]), {}
    unchanged = sum(route not in changed for rows in chosen.values() for _, route in rows)
    if not (changed and chosen):
        touched = await asyncio.to_thread(TouchedParts, before[0], after[0], files)
        return Impact(examined=unchanged, same=unchanged, left_out=touched.left_out()), {}
    watchdog = Watchdog(float(after[0].bus.step_timeout))
    with watchdog.watching():
        async with AsyncExitStack() as stack:
            try:
                routes = {name for config, _ in (before, after) for name in RouteGraph(config.routes).paths(changed)}
                old, new = await _open_both(stack, (before, after), watchdog, routes)
            except ConfigError:  # a subscriber may need a secret that only the bus has
                old, new = await _open_both(stack, (before, after), watchdog, changed)
            comparison = await asyncio.to_thread(ImpactComparison, old, new, files=files)
            messages = await asyncio.to_thread(_compare, comparison, chosen, changed, last)
    comparison.impact.examined += unchanged
    comparison.impact.same += unchanged
    return comparison.impact, messages


async def _open_both(
    stack: AsyncExitStack, sides: Iterable[PlannedConfig], watchdog: Watchdog, routes: Collection[str]
) -> list[Replanner]:
    """Opens a `Replanner` for these routes with each of the compared configurations. Raises ConfigError."""
    return [await stack.enter_async_context(open_replanner(*side, SystemClock(), watchdog, routes)) for side in sides]


def compare_newest(comparison: ImpactComparison, stores: Sequence[Path], last: int, routes: Collection[str]) -> Impact:
    """Compares the messages of these routes among the last ones. Blocks. Raises StoreError."""
    _compare(comparison, newest_messages(stores, last), routes, last)
    return comparison.impact


def newest_messages(stores: Sequence[Path], last: int) -> Mapping[Path, Sequence[tuple[int, str]]]:
    """Selects the `last` newest messages of all stores together. Returns the row ID and route of each, by store."""
    found: list[tuple[float, Path, int, str]] = []
    for store in stores:
        with open_reader(store, seconds=READ_TIMEOUT_S) as reader:
            found += [(at, store, row, route) for row, route, at in reader.query(read_newest, last)]
    return group_pairs((store, (row, route)) for _, store, row, route in sorted(found, reverse=True)[:last])


def _compare(
    comparison: ImpactComparison, chosen: Mapping[Path, Sequence[tuple[int, str]]], routes: Collection[str], last: int
) -> ChangedMessages:
    """Compares the plans of the chosen messages of these routes. It adds up to `last` responses, copies of dead letters
    and results of aggregations that were stored since the oldest one.
    """
    changed: ChangedMessages = {}
    for store, rows in chosen.items():
        file = partial(body_file_of, store)
        with open_reader(store, seconds=READ_TIMEOUT_S) as reader:
            numbers = [row for row, route in rows if route in routes]
            numbers += reader.query(read_successors, comparison.successor_routes & {*routes}, min(rows)[0], last)
            for page in batched(numbers, PAGE_MESSAGES, strict=False):
                stored = reader.query(messages_with_answers, page, file)
                found = [row for row in stored if row.made == "source" or is_successor(row)]
                changed |= comparison.add(found, reader.query(_find_duplicates, page))
                comparison.impact.examined += len(found)
    comparison.impact.left_out = comparison.left_out(comparison.reached)
    return changed


def plan_to_compare(replanner: Replanner, row: OpenMessage, seen: SeenMessages) -> tuple[ReplanResult, set[Place]]:
    """Plans a message for a comparison. Returns the plan, and the places in the configuration of the steps that it has
    passed.
    """
    inputs: list[tuple[Place, Message]] = []
    with planning_with(passed_steps=inputs):
        result = replanner.plan(row, seen, to_compare=True)
    seen.add(message for _, message in inputs)
    passed = {place for place, _ in inputs}
    for route in (replanner.planners[item.route].route for item in result.with_inner() if item.state == "split"):
        if route.streaming:  # the reader of the parts does the work of these steps
            passed.update(step.spec.place for step in route.steps[: route.stops[0] + 1])
    return result, passed


def _has_requests(result: ReplanResult) -> bool:
    return any(item.kind == "request" for item in result.outputs)


def _find_duplicates(db: sqlite3.Connection, rows: Sequence[int]) -> set[int]:
    return {row for (row,) in db.execute(_DUPLICATES, (json.dumps(rows),))}
