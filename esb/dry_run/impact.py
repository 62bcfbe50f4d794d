"""Plans recent messages with two configurations and counts the differences. Used by `esb plan` and by canaries."""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from time import thread_time
from typing import Final, Literal

from msgspec import Struct, field
from msgspec.structs import replace

from esb.clock import SystemClock
from esb.config.model import Config
from esb.config.pseudonyms import build_mask, with_secret_variables
from esb.dry_run.replan import Replanner, ReplanResult, open_replanner
from esb.dry_run.seen_messages import SeenMessages
from esb.engine.routing.previews import previewing
from esb.engine.staged.store.open_messages import messages_with_answers, read_newest
from esb.engine.staged.store.stages import OpenMessage
from esb.engine.store.outbox.rows import fingerprint
from esb.engine.store.reader import open_reader
from esb.engine.store.records import NewDelivery
from esb.engine.store.sqlite.body_file import body_file_of
from esb.errors import BodyDamaged, NotReady
from esb.message.delivery_marks import planned_values
from esb.message.diff import describe_changes
from esb.message.masking import Mask
from esb.message.topic_names import TOPIC_PREFIX
from esb.plugin.option_types import Template
from esb.plugin.registry import Registry
from esb.plugin.watchdog import Watchdog

DifferenceKind = Literal["fails", "passes", "elsewhere", "body", "otherwise"]
"""The kind of a difference; the first one that is true applies. fails: the message fails now. passes: it failed before.
elsewhere: it goes to other targets. body: a target gets another body. otherwise: keys, headers or addresses differ."""

FAILED_STATES: Final = ("quarantined", "unmatched", "dead", "refused")
_STATE_WORDS: Final = {"unmatched": "parked", "dead": "kept as a dead letter"}
MAX_EXAMPLES: Final = 3
"""Messages that are named as examples of one difference."""


PAGE_MESSAGES: Final = 100
"""Messages whose bodies are in memory at once."""
READ_TIMEOUT_S: Final = 600.0
"""Time limit for reading one store."""


class Destination(Struct, frozen=True):
    """The targets of a plan, or else its final state with code and reason."""

    targets: str = ""
    state: str = ""
    why: str = ""

    def __str__(self) -> str:
        return f"to {self.targets}" if self.targets else f"{self.state} {self.why}".strip()

    def describe(self, go: str = "go", be: str = "be") -> str:
        """Says "go to erp", or "be dropped (has not paid)"."""
        if self.targets:
            return f"{go} {self}"
        return f"{be} {_STATE_WORDS.get(self.state, self.state)}" + f" ({self.why})" * bool(self.why)


class Difference(Struct, frozen=True):
    """The difference of one message. `what` is the same text for all messages that differ in the same way."""

    kind: DifferenceKind
    what: str
    details: Callable[[Mask], tuple[str, ...]] = lambda mask: ()
    after: Destination = Destination()
    before: Destination = Destination()

    @property
    def effect(self) -> str:
        """The end of a sentence that begins with "3 messages would"."""
        after, before = self.after, self.before
        match self.kind:
            case "fails":
                return f"fail and {after.describe()}"
            case "passes":
                return f"no longer fail, and {after.describe()}"
            case "body":
                return f"go {self.what} with different content"
            case "elsewhere" if after.targets and before.targets:
                return f"go {after}, not {before}"
            case "otherwise" if after == before == Destination():
                return f"differ in {self.what}"
            case _:
                return f"{after.describe()} instead of {before.describe('going', 'being')}"


class ComparedMessage(Struct, frozen=True):
    """The comparison of one message: the kind of difference, None when there is none, and the seconds that each
    configuration took to plan it."""

    kind: DifferenceKind | None
    planning_s: tuple[float, float]


class DifferenceGroup(Struct):
    """Messages of a route that differ in the same way. `details` describe the first one."""

    route: str
    owner: str
    kind: DifferenceKind
    what: str
    count: int = 0
    examples: tuple[str, ...] = ()
    details: tuple[str, ...] = ()
    effect: str = ""
    """As in `Difference`. Empty in the results that an earlier release has saved for a canary."""


class Impact(Struct):
    """The result of comparing messages under two configurations."""

    examined: int = field(default=0, name="looked")
    """The number of messages that were examined."""
    same: int = 0
    """Messages without a difference."""
    bare: int = 0
    """Messages whose body was pruned."""
    untried: int = 0
    """Messages whose route one of the configurations does not run here, or that need a failing schema registry."""
    cut: int = 0
    """Messages of which only the first parts were compared."""
    unknown: int = 0
    """Messages whose planning needs the reply to a request that was never sent."""
    groups: list[DifferenceGroup] = []

    @property
    def counts(self) -> Mapping[DifferenceKind, int]:
        found: Counter[DifferenceKind] = Counter()
        for group in self.groups:
            found[group.kind] += group.count
        return found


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
        self._changed_templates = _find_changed_templates(before.config, after.config)
        self.impact = Impact()

    def resume(self, impact: Impact) -> None:
        """Continues from an earlier result."""
        self.impact = impact
        self._groups = {(item.route, item.kind, item.what): item for item in impact.groups}

    def add(self, rows: Iterable[OpenMessage]) -> None:
        """Compares some more messages."""
        for row in rows:
            self.compare(row)

    def compare(self, row: OpenMessage, sent_by: str = "") -> ComparedMessage | None:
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
        shift = self._difference(before, after)
        if shift is None:
            self.impact.same += 1
            return ComparedMessage(None, planning_s)
        self._count(row, before.uid or after.uid or row.uid, shift, seen)
        return ComparedMessage(shift.kind, planning_s)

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
        if len(group.examples) < self._max_examples:
            group.examples = (*group.examples, uid)

    def _difference(self, before: ReplanResult, after: ReplanResult) -> Difference | None:
        """The difference between two plans; None when every target gets the same."""
        old, new = _failures(before), _failures(after)
        if new != old and new.total() >= old.total():
            first = next(item for item in after.with_inner() if _failure(item) in new - old)
            end = _end_of(first)
            return Difference("fails", str(end), lambda mask: (mask.text(first.reason),), after=end)
        if new != old:
            first = next(item for item in before.with_inner() if _failure(item) in old - new)
            return _moved("passes", _destination(after), _end_of(first))
        if _targets(before) != _targets(after):
            return _moved("elsewhere", _destination(after), _destination(before))
        return self._content_difference(before, after)

    def _content_difference(self, before: ReplanResult, after: ReplanResult) -> Difference | None:
        """The difference between two plans with the same targets."""
        if before.unread or after.unread:  # both plans are of the same bytes
            before, after = (replace(side, body=before.body or after.body) for side in (before, after))
        pairs = list(zip(_sent_bodies(before), _sent_bodies(after), strict=True))
        for (old, was), (new, now) in pairs:
            if was != now:
                details = partial(describe_changes, was, now, (old.media, new.media), self._after.tree)
                return Difference("body", f"to {new.target}", details)
        if before.key != after.key:
            return Difference("otherwise", "the idempotency key")
        for (old, _), (new, _) in pairs:
            if old.values != new.values and planned_values(old.values) == planned_values(new.values):
                return Difference("otherwise", f"the handling of the response of {new.target}")
            if option := self._changed_templates.get(new.target):
                return Difference("otherwise", f"the {option} at {new.target}")
            for name, label in _METADATA.items():
                if getattr(old, name) != getattr(new, name):
                    return Difference("otherwise", f"{label} to {new.target}")
        return (
            None
            if _end_states(before) == _end_states(after)
            else _moved("otherwise", _destination(after), _destination(before))
        )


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
                comparison.add(reader.query(messages_with_answers, numbers[at : at + PAGE_MESSAGES], file))


_METADATA: Final = {
    "order_key": "the order key",
    "values": "the address",
    "headers": "headers",
    "expires": "the expiry",
}
"""The compared fields of a delivery apart from its body, with their names in texts."""


def _find_changed_templates(before: Config, after: Config) -> dict[str, str]:
    """A changed template of each target apart from its address, such as the name of its files. Deliveries have only
    the values of the placeholders, not the text around them."""
    return {
        name: option
        for name, new in after.targets.items()
        if (old := before.targets.get(name)) is not None and type(old.options) is type(new.options)
        for option in getattr(new.options, "__struct_fields__", ())
        if option != new.component.main
        and (was := getattr(old.options, option)) != (now := getattr(new.options, option))
        and (isinstance(was, Template) or isinstance(now, Template))
    }


def _needs_unknown_reply(result: ReplanResult) -> bool:
    """Whether planning needs a reply that is not known."""
    return any(item.state == "unknown" for item in result.with_inner())


def _failures(result: ReplanResult) -> Counter[tuple[str, str, str]]:
    """The messages of a plan that failed or were rejected, counted by route, state and code."""
    return Counter(_failure(item) for item in result.with_inner() if item.state in FAILED_STATES)


def _failure(result: ReplanResult) -> tuple[str, str, str]:
    return result.route, result.state, result.code


def _sent_bodies(result: ReplanResult) -> list[tuple[NewDelivery, bytes]]:
    """Every delivery with its bytes, sorted by target, since the order of a `to` makes no difference. An event counts
    as a delivery to its topic, regardless of the subscribers."""
    found = [
        (item, made.body if item.body is None else item.body.data or b"")
        for made in result.with_inner()
        for item in (made.deliveries if not _is_event(made) else [NewDelivery(target=made.route)])
    ]
    return sorted(found, key=lambda pair: pair[0].target) if len(found) > 1 else found


def _targets(result: ReplanResult) -> list[str]:
    return sorted([item.target for item, _ in _sent_bodies(result)])


def _is_event(result: ReplanResult) -> bool:
    return result.route.startswith(TOPIC_PREFIX)


def _end_states(result: ReplanResult) -> list[tuple[str, str]]:
    """State and reason of all messages without deliveries."""
    return [(item.state, item.reason) for item in result.with_inner() if not (item.deliveries or _is_event(item))]


def _moved(kind: DifferenceKind, after: Destination, before: Destination) -> Difference:
    return Difference(kind, f"{after}, was {before}", after=after, before=before)


def _destination(result: ReplanResult) -> Destination:
    targets = dict.fromkeys(_targets(result))
    return Destination(", ".join(sorted(targets))) if targets else _end_of(result)


def _end_of(result: ReplanResult) -> Destination:
    """State, code and the reason without its values, so that equal failures have equal texts."""
    return Destination(state=result.state, why=f"{result.code} {fingerprint(result.reason)}".strip())
