"""Finds the changes that cause a finding, by planning its message with each configuration that has run since.

A preview or a run is then limited to the causes that an operator has chosen.
"""

from __future__ import annotations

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
from esb.admin.repair.families import Family, Member, Sent
from esb.admin.repair.inputs import Inputs
from esb.admin.repair.kinds import Cause
from esb.admin.repair.pairing import Pairing, Wanted
from esb.config.locations import decode_companion_files
from esb.config.model import Config
from esb.config.tools.diff import MAX_TEXT_LENGTH, compare_configs, compare_files
from esb.dry_run.replan import open_replanner
from esb.engine.routing.purpose import planning_with
from esb.engine.store.config_changes import LOOKUP_CHANGE, MAX_CHANGES, TABLE_CHANGE, RecordedChange, read_history
from esb.engine.store.outbox.engine_queries import definition
from esb.engine.store.outbox.newer_values import NewerValues
from esb.errors import ConfigError
from esb.groups import group_by
from esb.message.bodies.diff import changed_values
from esb.message.delivery_marks import planned_values
from esb.message.message import HOPS_HEADER
from esb.redaction import one_line

MAX_VERSIONS: Final = 30
"""The configurations that are tried. Several changes between two of them count as one cause."""

Span = tuple[int, int]
"""The changes after one position in the history, up to another."""


class CausingChange(Struct, frozen=True):
    """All workers and nodes give a change the same `name`. The `details` may be about any route."""

    name: str
    at: float
    title: str
    details: str = ""


Explained = tuple[DeliveryDifference, Sequence[CausingChange]]


class _Version(Struct, frozen=True):
    loaded: LoadedConfig
    files: Mapping[str, bytes]


@asynccontextmanager
async def open_choice(control: ControlBus, request: Mapping[str, Any]) -> AsyncIterator[Choice]:
    changes = await control.query(read_history, MAX_CHANGES)
    changes = [item for item in reversed(changes) if item.plan.before != item.plan.after]
    async with AsyncExitStack() as stack:
        yield Choice(History(control, changes, stack), control.config, request)


class History:
    """The `changes` of one store, the oldest first. A configuration is opened when a finding needs it."""

    def __init__(self, control: ControlBus, changes: Sequence[RecordedChange], stack: AsyncExitStack) -> None:
        self._control = control
        self._bus = control.require_bus()
        self._changes = changes
        self._stack = stack
        self._positions = group_by(range(len(changes)), lambda at: changes[at].plan.after)
        self._tried = _choose_versions(changes)
        self._versions: dict[int, _Version | None] = {}
        self._inputs: dict[tuple[int, frozenset[str]], Inputs | None] = {}
        self._causes: dict[Span, CausingChange] = {}

    async def explain(
        self, family: Family, head: Member, found: Sequence[DeliveryDifference]
    ) -> list[list[CausingChange]]:
        """The causes of each finding of one message or row."""
        first = (*family.origins, head)[0].message
        positions = self._positions.get(first.config_hash, [-1])
        start = max((at for at in positions[1:] if self._changes[at].at <= first.accepted_at), default=positions[0])
        last = len(self._changes) - 1
        has_one_change = not any(start < at < last for at in self._tried)
        traced = [item for item in found if _can_trace(item) and (item.kind == "left_out" or not has_one_change)]
        versions = {at: await self._open(at, frozenset(family.routes)) for at in self._tried if traced and at >= start}
        traces = await asyncio.to_thread(_trace, versions, family, head, traced) if traced else {}
        causes = []
        for item in found:
            spans = _find_spans(traces.get(id(item), {}), start)
            if item.kind == "left_out":  # it may not differ at all, or only by a person's edit
                spans = [span for span in spans if span != (start, start)]
            elif _can_trace(item) and not spans:
                spans = [(start, last)]
            self._causes |= {span: await self._describe(*span) for span in spans if span not in self._causes}
            causes.append([self._causes[span] for span in spans])
        return causes

    async def _load(self, at: int) -> _Version | None:
        if at >= 0 and at not in self._versions:
            self._versions[at] = None
            bus = self._bus
            name = self._changes[at].plan.after
            stored = await self._control.query(definition, name)
            if stored is not None:
                with suppress(ConfigError, DecodeError):
                    loaded = await asyncio.to_thread(LoadedConfig, name, bus.config.file, bus.registry, stored)
                    self._versions[at] = _Version(loaded, decode_companion_files(stored))
        return self._versions.get(at)

    async def _open(self, at: int, routes: frozenset[str]) -> Inputs | None:
        version = await self._load(at)
        if version is not None and (at, routes) not in self._inputs:
            self._inputs[at, routes] = None
            bus = self._bus
            config = version.loaded.config
            opening = open_replanner(config, bus.registry, bus.clock, bus.watchdog, routes.intersection(config.routes))
            with suppress(ConfigError):  # its change then joins the next one
                self._inputs[at, routes] = Inputs(await self._stack.enter_async_context(opening))
        return self._inputs.get((at, routes))

    async def _describe(self, start: int, end: int) -> CausingChange:
        changes = self._changes[start + 1 : end + 1]
        if not changes:
            return CausingChange(
                "other", self._bus.clock.now(), "something outside the configuration, such as a plugin"
            )
        last = changes[-1]
        if all(item.what == LOOKUP_CHANGE for item in changes):
            reads = ", ".join(sorted({item.why for item in changes}))
            return CausingChange(_name_of(reads), last.at, "new rows from a database", reads)
        title = f"{'table edit' if last.what == TABLE_CHANGE else last.what} by {last.actor}"
        if len(changes) > 1:
            title = f"one or more of {len(changes)} changes, up to the {title}"
        old = await self._load(start) if start in self._tried else None
        new = await self._load(end)
        parts = await asyncio.to_thread(_list_parts, old, new) if old and new else ""
        name = _name_of(" ".join(version.loaded.config.shared_hash if version else "" for version in (old, new)))
        return CausingChange(name, last.at, title, "; ".join(filter(None, (parts, last.why))))


def _name_of(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:8]


def _list_parts(old: _Version, new: _Version) -> str:
    changes = [*compare_files(old.files, new.files), *compare_configs(old.loaded.config, new.loaded.config)]
    parts = []
    for item in changes:
        field = item.text.partition(":")[0]  # the rest may have values that are hidden by now
        parts.append(f"map {item.name}: {field}" if item.kind == "map" else f"{item.kind} {item.name}")
    return one_line(", ".join(dict.fromkeys(parts)), MAX_TEXT_LENGTH)


def _choose_versions(changes: Sequence[RecordedChange]) -> list[int]:
    """A lookup may be read every minute, so the positions beside other changes come first."""
    beside_edits = []
    between_lookups = []
    for at, (change, following) in enumerate(pairwise(changes)):
        if {change.what, following.what} != {LOOKUP_CHANGE}:
            beside_edits.append(at)
        elif change.why != following.why:
            between_lookups.append(at)
    return sorted([*between_lookups, *beside_edits, len(changes) - 1][-MAX_VERSIONS:])


def _can_trace(item: DeliveryDifference) -> bool:
    return (item.sent is not None or item.wanted is not None) and item.cause is not Cause.RANDOM


def _trace(
    versions: Mapping[int, Inputs | None], family: Family, head: Member, found: Sequence[DeliveryDifference]
) -> dict[int, dict[int, dict[str, Any]]]:
    """For the `id` of each finding and for each configuration, the values that differ from the stored ones."""
    traces: dict[int, dict[int, dict[str, Any]]] = {id(item): {} for item in found}
    with planning_with(counts=False, logs=False):
        for at, inputs in versions.items():
            if inputs is None:
                continue
            sides = Pairing(inputs, family, head, PROCESS_AGAIN)
            for item, trace in zip(found, traces.values(), strict=True):
                planned = [one for one in sides.wanted if one.target == item.target]
                if item.sent is None or item.wanted is None:
                    stored = sum(one.target == item.target and not one.last.is_withdrawn for one in sides.stored)
                    trace[at] = {} if len(planned) == stored else {"deliveries": len(planned)}
                elif planned:
                    trace[at] = min((_compare(sides, item.sent, one) for one in planned), key=len)
    return traces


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
    """Follows each value back until it equals the stored one. So a mistake and its undoing are no causes."""
    steps: list[tuple[int, Mapping[str, Any]]] = [(start, {}), *trace.items()]
    paths = set(steps[-1][1])
    spans = []
    for (end, later), (begin, earlier) in pairwise(reversed(steps)):
        if any(path not in earlier or earlier[path] != later[path] for path in paths):
            spans.append((begin, end))
        paths.intersection_update(earlier)
    return spans


class Choice:
    """The `causes` and `declined` of one request."""

    def __init__(self, history: History, config: Config, request: Mapping[str, Any]) -> None:
        self._history = history
        self._config = config
        self._chosen = set(request.get("causes") or ())
        self._declines = bool(request.get("declined"))
        self._overwriting = set(NewerValues(config).exact_targets)

    async def explain(self, compared: Compared) -> list[Explained]:
        """Each finding with its causes."""
        explained: list[Explained] = []
        for head, group in groupby(compared.differences, lambda item: compared.family.head_of(item.member)):
            found = list(group)
            causes = await self._history.explain(compared.family, head, found)
            explained += _join_moves(list(zip(found, causes, strict=True)))
        return explained

    def is_repeat(self, item: DeliveryDifference) -> bool:
        """Whether a target that does not overwrite would get the message a second time."""
        if not item.is_sent or item.sent is None or item.target in self._overwriting:
            return False
        delivered = [(sent.delivery.target, sent.delivery.nr) for sent in item.member.sent if sent.state == "delivered"]
        return (item.target, item.sent.delivery.nr) in delivered

    def includes(self, item: DeliveryDifference, causes: Sequence[CausingChange]) -> bool:
        if self._chosen:
            return not causes or any(cause.name in self._chosen for cause in causes)
        return not (self._declines and self.is_strict_repeat(item))

    def is_strict_repeat(self, item: DeliveryDifference) -> bool:
        return self.is_repeat(item) and any(map(self._config.is_strict, item.routes))

    async def narrow(self, batch: Sequence[Compared]) -> list[Compared]:
        narrowed = []
        for one in batch:
            found = await self.explain(one) if self._chosen else [(item, ()) for item in one.differences]
            narrowed.append(Compared(one.family, [item for item, causes in found if self.includes(item, causes)]))
        return narrowed


def _join_moves(found: list[Explained]) -> list[Explained]:
    """Only a message that gets another delivery may lose one, and the bus plans a message for all its targets."""
    starts = [item.wanted.start for item, _ in found if item.wanted and item.wanted.start]
    if not any(start.is_planned_later for start in starts) and all(item.kind != "withdrawn" for item, _ in found):
        return found
    moves = ("missing", "withdrawn")
    joined = [cause for item, causes in found if item.kind in moves for cause in causes]
    return [(item, joined if item.kind in moves else causes) for item, causes in found]
