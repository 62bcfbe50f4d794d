"""Finds the configuration changes that cause a finding, which is a delivery that would now be different.

The message is planned with each configuration that has run since it came. A preview or a run is then limited to the
causes that an operator has chosen.
"""

import asyncio
import hashlib
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from itertools import groupby, pairwise
from typing import Any, Final

from msgspec import DecodeError, Struct
from msgspec.structs import replace

from esb.admin.control_bus import ControlBus
from esb.admin.messages.past_configs import LoadedConfig
from esb.admin.repair.commands import PROCESS_AGAIN
from esb.admin.repair.comparison import Compared, DeliveryDifference
from esb.admin.repair.families import Family, FamilyMember, Sent
from esb.admin.repair.inputs import Inputs
from esb.admin.repair.kinds import Cause
from esb.admin.repair.pairing import Pairing, Wanted
from esb.config.locations import decode_companion_files
from esb.config.memory_size import estimate_bytes
from esb.config.model import Config
from esb.config.saved_results import list_refreshed, read_row_times
from esb.config.tools.diff import MAX_TEXT_LENGTH, compare_configs, compare_files
from esb.dry_run.replan import open_replanner
from esb.engine.routing.plan_context import decisions_to_show
from esb.engine.routing.purpose import planning_with
from esb.engine.store.config_changes import MAX_CHANGES, TABLE_CHANGE, RecordedChange, read_history
from esb.engine.store.outbox.engine_queries import definition
from esb.errors import ConfigError
from esb.groups import group_by
from esb.message.bodies.diff import changed_values
from esb.message.delivery_marks import planned_values
from esb.message.lookup_log import join_times
from esb.message.message import HOPS_HEADER
from esb.redaction import one_line

MAX_VERSIONS: Final = 30
"""The configurations that are tried. Several changes between two of them count as one cause."""
MAX_OPEN_BYTES: Final = 32_000_000
"""The configurations that stay open for the next batch. The others are loaded for each batch, one at a time."""

Span = tuple[int, int]
"""The changes after one position in the history, up to another."""


class CausingChange(Struct, frozen=True):
    """A change of the configuration, or a group of changes, that makes a delivery different.

    All workers and nodes give a change the same `name`. The `details` may be about any route.
    """

    name: str
    at: float
    title: str
    details: str = ""


Explained = tuple[DeliveryDifference, Sequence[CausingChange]]


class _Version(Struct, frozen=True):
    """A configuration from the history, loaded to find out what it makes of a stored message.

    `stack` closes its `inputs`, which are opened for each set of routes.
    """

    loaded: LoadedConfig
    files: Mapping[str, bytes]
    stack: AsyncExitStack
    inputs: dict[frozenset[str], Inputs | None] = {}


class _Case(Struct, frozen=True):
    """The differing deliveries of one message or row, while the configuration changes that caused them are traced.

    The message came after the change at `start`. For the `id` of each `traced` difference and for each configuration,
    `traces` gets the values that differ from the stored ones. The SQL lookups in `refreshed` have newer rows than it
    has used.
    """

    family: Family
    head: FamilyMember
    found: Sequence[DeliveryDifference]
    start: int
    traced: Sequence[DeliveryDifference]
    refreshed: Sequence[str]
    traces: dict[int, dict[int, dict[str, Any]]] = {}


class _KnownCauses(Struct, frozen=True):
    """The cached configuration changes behind each differing delivery of a message and its copies.

    They are valid for as long as these messages have this `fingerprint`.
    """

    fingerprint: bytes
    causes: Sequence[Sequence[CausingChange]]


@asynccontextmanager
async def open_choice(control: ControlBus, request: Mapping[str, Any]) -> AsyncIterator[ChosenCauses]:
    """Yields the `ChosenCauses` that trace a request's differing deliveries to changes of the configuration.

    They use the store's history of changes. The configurations that they load are closed at the end.
    """
    changes = await control.query(read_history, MAX_CHANGES)
    changes = [item for item in reversed(changes) if item.plan.before != item.plan.after]
    async with AsyncExitStack() as stack:
        yield ChosenCauses(ChangeHistory(control, changes, stack), request)


class ChangeHistory:
    """Traces findings back through the `changes` of one store's configuration, which are ordered oldest first.

    A configuration is opened only when a finding needs it.
    """

    def __init__(self, control: ControlBus, changes: Sequence[RecordedChange], stack: AsyncExitStack) -> None:
        self._control = control
        self._bus = control.require_bus()
        self._changes = changes
        self._stack = stack
        self._positions = group_by(range(len(changes)), lambda at: changes[at].plan.after)
        self._tried = range(len(changes))[-MAX_VERSIONS:]
        self._versions: dict[int, _Version | None] = {}
        self.is_large = estimate_bytes(control.config) * len(self._tried) > MAX_OPEN_BYTES
        """Whether each batch is likely to load configurations again."""
        self._open_bytes = 0
        self._causes: dict[Span, CausingChange] = {}

    def make_case(self, family: Family, head: FamilyMember, found: Sequence[DeliveryDifference]) -> _Case:
        first = (*family.ancestors, head)[0].message
        positions = self._positions.get(first.config_hash, [-1])
        start = max((at for at in positions[1:] if self._changes[at].at <= first.accepted_at), default=positions[0])
        refreshed = _list_refreshed(self._control.config, family)
        has_one_change = not refreshed and not any(start < at < len(self._changes) - 1 for at in self._tried)
        traced = [item for item in found if _can_trace(item) and (item.kind == "left_out" or not has_one_change)]
        return _Case(family=family, head=head, found=found, start=start, traced=traced, refreshed=refreshed)

    async def trace(self, cases: Sequence[_Case]) -> None:
        """Processes the messages with each earlier configuration, to find the change that made them differ.

        The differences are recorded in the `traces` of each case. All cases pass one configuration before the next is
        loaded.
        """
        for at in self._tried:
            concerned = [case for case in cases if case.traced and at >= case.start]
            if concerned:
                await self._trace_with(at, concerned)

    async def explain(self, case: _Case) -> list[Explained]:
        """Returns each differing delivery of a message with the configuration changes that caused it. Call `trace`
        first.
        """
        start = case.start
        explained: list[Explained] = []
        for item in case.found:
            spans = _find_spans(case.traces.get(id(item), {}), start)
            if item.kind == "left_out":  # it may not differ at all, or only by a person's edit
                spans = [span for span in spans if span != (start, start)]
            elif _can_trace(item) and not spans:
                spans = [(start, len(self._changes) - 1)]
            self._causes |= {span: await self._describe(*span) for span in spans if span not in self._causes}
            explained.append((item, [self._find_cause(case, span) for span in spans]))
        return explained

    def _find_cause(self, case: _Case, span: Span) -> CausingChange:
        """Returns the cause of a difference within a span of the history.

        The cause is a configuration change, or new rows of SQL lookups. A message that differs by its own configuration
        has a span without changes.
        """
        if span != (case.start, case.start) or not case.refreshed:
            return self._causes[span]
        times = read_row_times(self._control.config)
        details = ", ".join(f"lookup {name}" for name in case.refreshed)
        at = max(times.get(name, 0.0) for name in case.refreshed)
        return CausingChange(_name_of(details), at, "new rows from a database", details)

    async def _trace_with(self, at: int, cases: Sequence[_Case]) -> None:
        version = await self._load(at)
        if version is None:
            return
        try:
            for routes, some in group_by(cases, lambda case: frozenset(case.family.routes)).items():
                inputs = await self._open(version, routes)
                if inputs is not None:
                    await asyncio.to_thread(_trace, at, inputs, some)
        finally:
            if at not in self._versions:
                await version.stack.aclose()

    async def _load(self, at: int) -> _Version | None:
        """Loads the configuration after a change, or returns None if that fails. It is cached if there is room."""
        if at < 0 or at in self._versions:
            return self._versions.get(at)
        version = await self._read_version(self._changes[at].plan.after)
        if version is None:
            self._versions[at] = None
            return None
        size = estimate_bytes(version.loaded.config)
        if self._open_bytes + size <= MAX_OPEN_BYTES:
            self._open_bytes += size
            self._versions[at] = version
            self._stack.push_async_callback(version.stack.aclose)
        return version

    async def _read_version(self, name: str) -> _Version | None:
        bus = self._bus
        stored = await self._control.query(definition, name)
        if stored is not None:
            with suppress(ConfigError, DecodeError):
                loaded = await asyncio.to_thread(LoadedConfig, name, bus.config.file, bus.registry, stored)
                return _Version(loaded, decode_companion_files(stored), AsyncExitStack())
        return None

    async def _open(self, version: _Version, routes: frozenset[str]) -> Inputs | None:
        if routes not in version.inputs:
            version.inputs[routes] = None
            bus = self._bus
            config = version.loaded.config
            opening = open_replanner(config, bus.registry, bus.clock, bus.watchdog, routes.intersection(config.routes))
            with suppress(ConfigError):  # its change then joins the next one
                version.inputs[routes] = Inputs(await version.stack.enter_async_context(opening))
        return version.inputs[routes]

    async def _describe(self, start: int, end: int) -> CausingChange:
        changes = self._changes[start + 1 : end + 1]
        if not changes:
            return CausingChange(
                "other", self._bus.clock.now(), "something outside the configuration, such as a plugin"
            )
        last = changes[-1]
        title = f"{'table edit' if last.what == TABLE_CHANGE else last.what} by {last.actor}"
        if len(changes) > 1:
            title = f"one or more of {len(changes)} changes, up to the {title}"
        old = await self._load(start) if start in self._tried else None
        new = await self._load(end)
        parts = await asyncio.to_thread(_list_parts, old, new) if old and new else ""
        name = _name_of(" ".join(version.loaded.config.shared_hash if version else "" for version in (old, new)))
        return CausingChange(name, last.at, title, "; ".join(filter(None, (parts, last.why))))


def _list_refreshed(config: Config, family: Family) -> list[str]:
    """The SQL lookups that have newer rows than the messages of a family have used."""
    if not read_row_times(config):
        return []
    members = (*family.ancestors, *family.head.with_children())
    used = join_times(decisions_to_show(member.message.trace).lookups for member in members)
    return sorted(list_refreshed(config, used))


def _name_of(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:8]


def _list_parts(old: _Version, new: _Version) -> str:
    changes = [*compare_files(old.files, new.files), *compare_configs(old.loaded.config, new.loaded.config)]
    parts = []
    for item in changes:
        field = item.text.partition(":")[0]  # the rest may have values that are hidden by now
        parts.append(f"map {item.name}: {field}" if item.kind == "map" else f"{item.kind} {item.name}")
    return one_line(", ".join(dict.fromkeys(parts)), MAX_TEXT_LENGTH)


def _can_trace(item: DeliveryDifference) -> bool:
    return (item.sent is not None or item.wanted is not None) and item.cause is not Cause.RANDOM and not item.parks


def _trace(at: int, inputs: Inputs, cases: Sequence[_Case]) -> None:
    """Plans each message with the earlier configuration at position `at`, and records in `traces` how its deliveries
    differ from the stored ones.
    """
    with planning_with(counts=False, logs=False):
        for case in cases:
            sides = Pairing(inputs, case.family, case.head, PROCESS_AGAIN)
            for item in case.traced:
                trace = case.traces.setdefault(id(item), {})
                planned = [one for one in sides.wanted if one.target == item.target]
                if item.sent is None or item.wanted is None:
                    stored = sum(one.target == item.target and not one.last.is_withdrawn for one in sides.stored)
                    trace[at] = {} if len(planned) == stored else {"deliveries": len(planned)}
                elif planned:
                    trace[at] = min((_compare(sides, item.sent, one) for one in planned), key=len)


def _compare(sides: Pairing, sent: Sent, wanted: Wanted) -> dict[str, Any]:
    body = sent.read_body() or b""
    placeholders = planned_values(wanted.delivery.values)
    old, new = (
        {
            "body": sides.inputs.replanner.fields(content, delivery.media) or content,
            "values": {key: delivery.values.get(key) for key in placeholders},
            "headers": {**(delivery.headers or {}), HOPS_HEADER: ""},
        }
        for content, delivery in ((body, sent.delivery), (wanted.body, wanted.delivery))
    )
    if old["body"] == new["body"] and body != wanted.body:
        new["layout"] = wanted.body
    request = sides.compare_requests(sent, replace(wanted, body=body))
    if request is not None:
        new["request"] = request.new.compared
    return {path: value for path, _, value in changed_values(old, new)}


def _find_spans(trace: Mapping[int, Mapping[str, Any]], start: int) -> list[Span]:
    """Returns the spans of the history in which the values that differ now were changed.

    Each value is followed back until it equals the stored one. So a mistake and its undoing are no causes.
    """
    steps: list[tuple[int, Mapping[str, Any]]] = [(start, {}), *trace.items()]
    paths = set(steps[-1][1])
    spans = []
    for (end, later), (begin, earlier) in pairwise(reversed(steps)):
        if any(path not in earlier or earlier[path] != later[path] for path in paths):
            spans.append((begin, end))
        paths.intersection_update(earlier)
    return spans


class ChosenCauses:
    """Finds the causes of findings, and limits the findings by the `causes` and `declined` of one request."""

    def __init__(self, history: ChangeHistory, request: Mapping[str, Any]) -> None:
        self._history = history
        self._chosen = set(request.get("causes") or ())
        self._declines = bool(request.get("declined"))
        self._known: dict[int, _KnownCauses] = {}
        self.needs_large_batches = history.is_large
        """Whether `explain` takes much time for a batch, however small that is."""

    async def explain(self, batch: Sequence[Compared]) -> list[list[Explained]]:
        """Finds the configuration changes that have caused each differing delivery of a batch.

        Returns a list for each message family, with each finding and its causes.
        """
        cases_by_family = list(map(self._list_cases, batch))
        await self._history.trace([case for cases in cases_by_family for case in cases])
        return [await self._explain_cases(cases) for cases in cases_by_family]

    async def _explain_cases(self, cases: Sequence[_Case]) -> list[Explained]:
        return [item for case in cases for item in _join_moves(await self._history.explain(case))]

    def _list_cases(self, compared: Compared) -> list[_Case]:
        family = compared.family
        groups = groupby(compared.differences, lambda item: family.head_of(item.member))
        return [self._history.make_case(family, head, list(group)) for head, group in groups]

    def includes(self, item: DeliveryDifference, causes: Sequence[CausingChange]) -> bool:
        if self._chosen:
            return not causes or any(cause.name in self._chosen for cause in causes)
        return not (self._declines and item.is_doubling)

    async def narrow(self, batch: Sequence[Compared]) -> list[Compared]:
        """Reduces a batch to the differing deliveries that the chosen configuration changes have caused.

        The causes are cached, because a run asks twice for a message: to count it, and just before it is sent.
        """
        explained = await self._explain_once(batch) if self._chosen else without_causes(batch)
        return [
            Compared(one.family, [item for item, causes in found if self.includes(item, causes)])
            for one, found in zip(batch, explained, strict=True)
        ]

    async def _explain_once(self, batch: Sequence[Compared]) -> list[list[Explained]]:
        recalled = list(map(self._recall, batch))
        new = [one for one, found in zip(batch, recalled, strict=True) if found is None]
        explained = await self.explain(new)
        for one, found in zip(new, explained, strict=True):
            if one.is_ready:
                causes = [causes for _, causes in found]
                self._known[one.family.head.message.row] = _KnownCauses(_fingerprint_of(one), causes)
        remaining = iter(explained)
        return [next(remaining) if found is None else found for found in recalled]

    def _recall(self, compared: Compared) -> list[Explained] | None:
        known = self._known.pop(compared.family.head.message.row, None)
        if known is None or known.fingerprint != _fingerprint_of(compared):
            return None
        return list(zip(compared.differences, known.causes, strict=True))


def _fingerprint_of(compared: Compared) -> bytes:
    """Returns a hash of a family's stored messages, deliveries and findings, which validates cached causes."""
    findings = [(item.member.message.uid, item.kind, item.target, item.cause) for item in compared.differences]
    digest = hashlib.sha256(ascii((compared.family.version, findings)).encode())
    for item in compared.differences:
        digest.update(item.wanted.body if item.wanted else b"")
    return digest.digest()


def without_causes(batch: Sequence[Compared]) -> list[list[Explained]]:
    return [[(item, ()) for item in one.differences] for one in batch]


def _join_moves(found: list[Explained]) -> list[Explained]:
    """Gives the missing and withdrawn deliveries of one message the same causes, so that they are chosen together.

    Only a message that gets another delivery may lose one, and the bus plans a message for all its targets.
    """
    starts = [item.wanted.start for item, _ in found if item.wanted and item.wanted.start]
    if not any(start.is_planned_later for start in starts) and all(item.kind != "withdrawn" for item, _ in found):
        return found
    moves = ("missing", "withdrawn")
    joined = [cause for item, causes in found if item.kind in moves for cause in causes]
    return [(item, joined if item.kind in moves else causes) for item, causes in found]
