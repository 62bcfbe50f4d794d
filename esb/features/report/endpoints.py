"""The endpoint for the report of a period. Each number is a sum, so that the responses of workers and nodes add up."""

from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from typing import Annotated, TypedDict

from esb.admin.access.path_keys import hide_unknown_keys, read_known_names
from esb.admin.api.merge_rules import Earliest, Identity, Latest
from esb.admin.api.name_fields import PartAndMore, PartName, RouteAndMore, RouteName, TargetName
from esb.admin.api.payload_fields import NO_RIGHT, Entry, PayloadMark
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import get
from esb.admin.request_parsing import BadRequest, parse_past_time
from esb.admin.serializers import format_time
from esb.config.contracts.versions import version_sunsets
from esb.config.hidden_rows import name_rows
from esb.engine.ingress.source_runner import sources_of
from esb.engine.store.outbox.accounting import CLOSED_STATES, ENDED_STATES, KIND_ENTRIES, PLANNED_ENTRIES
from esb.engine.store.staged.key_owners import is_owner_target
from esb.errors import StoreError
from esb.features.alerts.records import MAX_RESOLVED, AlertIncident, read_incidents
from esb.features.caller_limits.counts import CallerCounts, Calls, read_calls
from esb.features.report.buckets import BUCKET_NAMES, DEFAULT_PERIOD
from esb.features.report.period_figures import Cause, PeriodFigures, period_start, read_counts, read_period


class ReportRequest(TypedDict, total=False):
    """A request for the report since a time, or for a duration such as 24h."""

    since: str


class RouteReport(TypedDict):
    """The counts of one route's messages in a period. `made` were made inside the bus, such as parts."""

    name: Identity[RouteName]
    made: int
    split: int
    open: int
    parked: int
    accepted: int
    refused: int
    quarantined: int
    dead: int
    expired: int
    dropped: int
    pruned: int


class TargetReport(TypedDict):
    """The counts of one target's deliveries in a period. `delays` counts them by the time that they took."""

    name: Identity[TargetName]
    waiting: int
    planned: int
    delivered: int
    dead: int
    expired: int
    dropped: int
    pruned: int
    delays: dict[str, int]
    seconds: float


class CauseJson(TypedDict):
    """One kind of failure at a route or a target, with the items and the time that it has cost."""

    name: Identity[PartAndMore]
    place: PartName
    cause: str
    affected: int
    attempts: int
    held: int
    seconds: float


class CaseHits(TypedDict):
    """The number of messages that one case of a route has matched."""

    name: Identity[RouteAndMore]
    route: str
    case: str
    hits: int


def _sum_by_route(cases: list[CaseHits], _: Entry) -> list[CaseHits]:
    """Joins the cases of each route, because two reports would tell the case of a message that came between them."""
    hits = Counter[str]()
    for item in cases:
        hits[item["route"]] += item["hits"]
    return [{"name": route, "route": route, "case": NO_RIGHT, "hits": count} for route, count in hits.items()]


class PreviousPeriod(TypedDict):
    """The counts of the period before the report's own."""

    since: str
    until: str
    routes: list[RouteReport]
    targets: list[TargetReport]


class ReportedIncident(TypedDict):
    """An incident of the alerts in a report.

    It has no numbers: each worker and node has a copy, and they would be added up.
    """

    name: Identity[str]
    subject: str
    summary: str
    opened: str
    resolved: str | None


class CallerJson(TypedDict):
    """The calls of one caller to one version of a source."""

    name: Identity[PartAndMore]
    source: PartName
    address: str
    version: str
    sunset: str | None
    caller: str
    accepted: int
    refused: int
    last: Latest[str]


class Report(TypedDict):
    """The report on a period. `first` is the hour of the oldest message that the store has ever had."""

    bus: str
    since: str
    until: str
    first: Earliest[str | None]
    routes: list[RouteReport]
    targets: list[TargetReport]
    causes: list[CauseJson]
    cases: Annotated[list[CaseHits], PayloadMark(_sum_by_route)]
    previous: PreviousPeriod
    incidents: list[ReportedIncident]
    """The incidents that were open at some time of either period."""
    incidents_since: str | None
    """Set when older incidents may have been deleted."""
    alerts: list[str]
    callers: list[CallerJson]


@get("/report")
async def report_period(control: ControlBus, request: ReportRequest) -> Report:
    """Volume, failures, causes, delays and cases of the messages that were accepted since a time, with the
    incidents, the callers, and the counts of the period before."""
    now = control.current_time
    config = control.config
    since = period_start(_parse_since(request.get("since") or DEFAULT_PERIOD, now), now)
    found: PeriodFigures = await control.query(read_period, since, now)
    names = await read_known_names(config)
    targets = [name for name in {**config.targets, **found.targets} if not is_owner_target(name)]
    before = period_start(max(0, since - max(1, round((now - since) / 3600)) * 3600), now)
    incidents = await read_incidents(control.query)
    ends = [item.resolved for item in incidents if item.resolved is not None]
    return {
        "bus": config.bus.name,
        "since": format_time(since),
        "until": format_time(now),
        "first": None if found.first is None else format_time(found.first),
        "routes": [_route_json(name, found.routes.get(name, Counter())) for name in {**config.routes, **found.routes}],
        "targets": [_target_json(name, found) for name in targets],
        "causes": [_cause_json(item, names) for item in found.causes],
        "cases": [
            {"name": f"{name} {shown}", "route": name, "case": shown, "hits": found.cases[name, case]}
            for name, route in config.routes.items()
            for case, shown in zip(route.row_names, name_rows(config, route), strict=True)
        ],
        "previous": await _report_previous(control, before, since),
        "incidents": [_incident_json(item) for item in incidents if (item.resolved or now) >= before],
        "incidents_since": format_time(min(ends)) if len(ends) >= MAX_RESOLVED and min(ends) > before else None,
        "alerts": sorted(config.alerts),
        "callers": await _report_callers(control, since),
    }


async def _report_previous(control: ControlBus, since: int, until: int) -> PreviousPeriod:
    routes, targets = await control.query(read_counts, since, until)
    found = PeriodFigures(first=None, routes=routes, targets=targets, causes=(), delays={}, cases=Counter())
    return {
        "since": format_time(since),
        "until": format_time(until),
        "routes": [_route_json(name, entries) for name, entries in routes.items()],
        "targets": [_target_json(name, found) for name in targets if not is_owner_target(name)],
    }


def _incident_json(item: AlertIncident) -> ReportedIncident:
    return {
        "name": item.id,
        "subject": item.subject,
        "summary": item.worst.title,
        "opened": format_time(item.opened),
        "resolved": None if item.resolved is None else format_time(item.resolved),
    }


async def _report_callers(control: ControlBus, since: int) -> list[CallerJson]:
    if control.bus is not None:
        with suppress(StoreError):  # a report is wanted on a full disk too
            await control.bus.parts[CallerCounts].save()
    sources = {name: spec for name, _, spec in sources_of(control.config)}
    calls: Mapping[tuple[str, str, str], Calls] = await control.query(read_calls, since)
    sunsets = version_sunsets(control.config.folder / "contracts") if calls else {}
    rows: list[CallerJson] = []
    for (source, version, caller), item in calls.items():
        spec = sources.get(source)
        days = [day for day in (spec and spec.sunset, sunsets.get(version)) if day]
        rows.append(
            {
                "name": f"{source} {version} {caller}",
                "source": source,
                "version": version,
                "caller": caller,
                "address": str(spec.main_value) if spec and spec.option("listener") else "",
                "sunset": str(min(days)) if days else None,
                "accepted": item.accepted,
                "refused": item.refused,
                "last": format_time(item.last),
            }
        )
    return rows


def _parse_since(text: str, now: float) -> float:
    """A time, or a duration before now. Raises BadRequest."""
    since = parse_past_time(text, now) or 0.0
    if since > now:
        raise BadRequest("since is in the future")
    return max(0.0, since)


def _cause_json(item: Cause, names: frozenset[str]) -> CauseJson:
    cause = hide_unknown_keys(item.cause, names)
    return {
        "name": f"{item.place} {cause}",
        "place": item.place,
        "cause": cause,
        "affected": item.affected,
        "attempts": item.attempts,
        "held": item.held,
        "seconds": item.seconds,
    }


def _route_json(name: str, entries: Counter[str]) -> RouteReport:
    came = sum(entries[entry] for entry in KIND_ENTRIES.values())
    return {
        "name": name,
        "made": came - entries["accepted"],
        "split": entries["split"],
        "open": came - sum(entries[state] for state in CLOSED_STATES),
        "parked": entries["unmatched"],
        "accepted": entries["accepted"],
        "refused": entries["refused"],
        "quarantined": entries["quarantined"],
        "dead": entries["dead"],
        "expired": entries["expired"],
        "dropped": entries["dropped"],
        "pruned": entries["pruned"],
    }


def _target_json(name: str, found: PeriodFigures) -> TargetReport:
    entries = found.targets.get(name, Counter())
    delays = found.delays.get(name, {})
    return {
        "name": name,
        "waiting": sum(entries[entry] for entry in PLANNED_ENTRIES) - sum(entries[state] for state in ENDED_STATES),
        "planned": entries["planned"],
        "delivered": entries["delivered"],
        "dead": entries["dead"],
        "expired": entries["expired"],
        "dropped": entries["dropped"],
        "pruned": entries["pruned"],
        "delays": {BUCKET_NAMES[number]: count for number, (count, _) in delays.items()},
        "seconds": sum(seconds for _, seconds in delays.values()),
    }
