"""The problems of sources for the status: polls that hang, refused partners, and stored ones such as rejected files."""

from collections import Counter
from collections.abc import Mapping
from typing import Final, cast

from esb.admin.control_bus import ControlBus
from esb.admin.held.troubles import describe_code
from esb.admin.plain_values import format_time
from esb.admin.serializers import InformationJson, ProblemJson
from esb.config.pseudonyms import build_mask
from esb.engine.bus import Bus
from esb.engine.ingress.source_runner import sources_of
from esb.engine.ingress.stored_problems import StoredProblem, read_problems
from esb.network.callers.gate import RefusedCall
from esb.remedies import ACKNOWLEDGE, READ_MANUAL, RESET_SOURCE, Remedy

MAX_PER_SOURCE: Final = 10
TAKEOVER_S: Final = 60.0
"""Seconds after the start in which a process may still get its sources back."""
REFUSAL_SHOWN_S: Final = 86_400.0
_UNEXPECTED_PAGE: Final = "D543"


async def list_source_problems(control: ControlBus) -> list[ProblemJson]:
    """The first problems of each source. A source that is down now has a line with a newer reason."""
    healths = {} if control.bus is None else control.bus.services.healths
    down = {name for name, health in healths.items() if health.state == "down"}
    return [
        cast(ProblemJson, {**entry, "state": item.state, "cause": item.id})
        for item, entry in await _read_entries(control, needs_person=True)
        if item.state != "down" or item.source not in down
    ]


async def with_source_notices(control: ControlBus, problems: list[ProblemJson]) -> list[ProblemJson]:
    """Adds the remedy that dismisses a stored notice to the problem of its source, while that is down for it."""
    for notice in await control.query(read_problems):
        for problem in problems:
            is_its_health = problem["component"] == notice.source and "title" not in problem
            if is_its_health and notice.state == "down" and problem.get("code") == _UNEXPECTED_PAGE:
                problem["remedies"] = [*problem.get("remedies", ()), *_list_remedies(control, notice)]
    return problems


def _list_remedies(control: ControlBus, item: StoredProblem) -> list[Remedy]:
    """The remedy that ends a stored problem, if it has one."""
    if item.needs_reset:
        return [RESET_SOURCE.of(name=control.names.shown_part(item.source).removeprefix("route."), key="NAME")]
    return [ACKNOWLEDGE.of(name=item.notice)] if item.notice else []


def list_hanging_polls(control: ControlBus) -> list[ProblemJson]:
    """The sources whose poll makes no progress. The bus stays ready: its other sources work."""
    sources = [] if control.bus is None else control.bus.inbound.sources
    return [
        {
            "component": source.name,
            "state": "down",
            "title": f"Route {control.names.shown('route', source.route.name)} has a poll that hangs",
            "reason": source.watch.problem,
            "remedies": [READ_MANUAL.of(topic="troubleshooting")],
        }
        for source in sources
        if source.watch is not None and source.watch.problem
    ]


def list_refused_partners(control: ControlBus) -> list[ProblemJson]:
    """The sources that have refused a request which is known to be their partner's. The bus stays ready."""
    refusals = {} if control.bus is None else control.bus.services.gate.partner_refusals
    entries = _describe_refusals(control, refusals, "of its partner")
    return [cast(ProblemJson, {**entry, "state": "degraded"}) for entry in entries]


def list_refused_strangers(control: ControlBus) -> list[InformationJson]:
    """The sources that have refused a request in their partner's name. Anybody can send one, so it is no problem."""
    refusals = {} if control.bus is None else control.bus.services.gate.last_refusals
    entries = _describe_refusals(control, refusals, "in the name of its partner")
    red_sources = {problem["component"] for problem in list_refused_partners(control)}
    return [entry for entry in entries if entry["component"] not in red_sources]


def _describe_refusals(control: ControlBus, refusals: Mapping[str, RefusedCall], whose: str) -> list[InformationJson]:
    """Describes the refusals at the sources of single partners, unless a message has come since."""
    bus = control.bus
    if bus is None or not refusals:
        return []
    entries: list[InformationJson] = []
    for name, route, spec in sources_of(control.config):
        last = refusals.get(name)
        since = max(bus.services.last_reads.get(name, 0.0), control.current_time - REFUSAL_SHOWN_S)
        if last is None or last.at < since or route.off:
            continue
        shown = control.names.shown("route", route.name)
        if shown in control.config.rows or "evidence" in spec.traits:
            entry: InformationJson = {
                "component": name,
                "title": f"Route {shown} has refused a request {whose}",
                "reason": f"{last.code} {last.reason} (from {last.address}, at {format_time(last.at)})",
                "trouble": describe_code(last.code),
                "remedies": [READ_MANUAL.of(topic=last.code)],
            }
            entries.append(entry)
    return entries


async def list_source_information(control: ControlBus) -> list[InformationJson]:
    """The first entries of each source that need nobody, or that this process can no longer check."""
    return [entry for item, entry in await _read_entries(control, needs_person=False) if item.state != "down"]


async def _read_entries(control: ControlBus, *, needs_person: bool) -> list[tuple[StoredProblem, InformationJson]]:
    if not (stored := await control.query(read_problems)):
        return []
    sources = sources_of(control.config)
    routes = {(name, spec.component.name): route.name for name, route, spec in sources if not route.off}
    bus = control.bus
    mask = build_mask(control.config)
    own = {item.source for item in stored} if bus is None else await _own_sources(bus, control.current_time)
    found = [
        item
        for item in stored
        if (item.source, item.adapter) in routes and (item.state != "up" and item.source in own) == needs_person
    ]
    totals = Counter(item.source for item in found)
    shown = Counter[str]()
    entries = []
    for item in found:
        shown[item.source] += 1
        if shown[item.source] <= MAX_PER_SOURCE:
            more = totals[item.source] - MAX_PER_SOURCE if shown[item.source] == MAX_PER_SOURCE else 0
            entry: InformationJson = {
                "component": item.source,
                "title": f"Route {control.names.shown('route', routes[item.source, item.adapter])} {item.title}",
                "reason": mask.text(item.reason) + (f" (and {more} more)" if more else ""),
                "remedies": [READ_MANUAL.of(topic="troubleshooting"), *_list_remedies(control, item)],
            }
            entries.append((item, entry))
    return entries


async def _own_sources(bus: Bus, now: float) -> set[str]:
    """The sources that no other worker or node has taken over. Another node gets the problems with the position."""
    return {
        item.name
        for item in bus.inbound.sources
        if item.is_local
        or item.pause_reason is not None
        or item.closed_reason
        or (now < bus.started + TAKEOVER_S and await bus.services.checkpoint(f"elsewhere.{item.name}", "") != b"1")
    }
