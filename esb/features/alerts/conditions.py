"""The conditions of `[alert.*]`, checked against the figures of one moment. Pure functions."""

import re
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from functools import cached_property
from math import inf
from statistics import median
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.monitoring.bus_status import BusStatus, HeldCounts
from esb.admin.monitoring.incidents import (
    Incident,
    count_needing_person,
    halt_kind,
    list_held_incidents,
    list_incidents,
    route_of,
)
from esb.admin.monitoring.part_states import PartState, find_states
from esb.admin.monitoring.part_status import RouteStatus, TargetStatus
from esb.admin.monitoring.route_links import RouteLinks
from esb.config.head import bus_time_zone
from esb.config.model import Config
from esb.config.policies.alerts import Alert, AlertSpec
from esb.config.policies.opening_hours import OpeningHours
from esb.config.route_graph import RouteGraph
from esb.config.tools.error_pages import code_title
from esb.config.ways import targets_of
from esb.config.writes import ONWARD_EDGES
from esb.engine.store.outbox.accounting import HOUR_S
from esb.features.alerts.figures import compared_hours
from esb.features.alerts.records import HELD_QUEUES, AlertFinding, FindingKey, Kind
from esb.features.alerts.trends import Trends, is_silent
from esb.groups import group_pairs
from esb.redaction import printable

MIN_WEEKS: Final = 2
"""Earlier weeks that are needed to know the usual volume of an hour."""
_ERROR_CODE: Final = re.compile(r"\bD\d{3}\b")
_CLOSED_HALTS: Final = frozenset({"off", "window"})
_OF_OUTAGE: Final = frozenset({"down", "problem", "errors", "age", "silent", "lag"})
"""The kinds of findings that the outage of a connection explains."""


class Observation(Struct, frozen=True, dict=True):
    """The bus at one moment, over all workers and nodes that respond."""

    config: Config
    status: BusStatus
    figures: Mapping[str, Any]
    trends: Trends
    now: float

    @property
    def is_partial(self) -> bool:
        """Whether the store of a worker or node is missing in the figures."""
        return any(item.get("absent") or item.get("alone") for item in (self.status, self.figures))

    @cached_property
    def states(self) -> Mapping[str, PartState]:
        """The state of each part. Open alerts are left out, because each would keep itself open."""
        return find_states({**self.status, "alerts": []})


class Undecided(Struct, frozen=True):
    """A condition of an alert that can be neither confirmed nor cleared now."""

    subject: str
    kind: Kind


class Symptom(Struct, frozen=True):
    """A condition of an alert that holds now for a subject, with its title and the command that shows more."""

    subject: str
    kind: Kind
    title: str
    command: str
    page: str = "/"
    routes: Sequence[str] = ()
    """The affected routes, where the subject does not name them."""
    approvers: Sequence[str] = ()
    causes: frozenset[str] = frozenset()


Result = Symptom | Undecided


def check_conditions(seen: Observation) -> tuple[list[AlertFinding], set[FindingKey]]:
    """The findings of the alerts, and the keys of the findings that can be neither confirmed nor cleared."""
    members = {name: target.members for name, target in seen.config.targets.items()}
    links = [
        (target, route["name"])
        for route in seen.status["routes"]
        for name in route.get("to", ())
        for target in (name, *members.get(name, ()))
    ]
    graph = RouteLinks(seen.status["routes"])
    findings: dict[FindingKey, AlertFinding] = {}
    undecided: set[FindingKey] = set()
    for alert in seen.config.alerts.values():
        senders = group_pairs(dict.fromkeys([*links, *_list_watched_targets(alert.spec, seen.config)]))
        for item in _check_alert(alert, seen, senders):
            key = (alert.name, item.subject, item.kind)
            if isinstance(item, Undecided):
                undecided.add(key)
            elif key in findings:
                findings[key] = replace(findings[key], causes=findings[key].causes | item.causes)
            else:
                routes = _affected_routes(item.subject, alert.spec, seen.config, senders)
                earlier = graph.list_feeding(routes) if item.kind in _OF_OUTAGE and _target_of(item.subject) else []
                routes += tuple(route["name"] for route in earlier if alert.spec.covers_route(route["name"]))
                findings[key] = AlertFinding(
                    alert=alert.name,
                    subject=printable(item.subject),
                    kind=item.kind,
                    title=printable(item.title),
                    command=item.command,
                    page=item.page,
                    approvers=tuple(item.approvers),
                    causes=item.causes,
                    routes=tuple(item.routes or dict.fromkeys(routes)),
                )
    outages = {_subject_of_failure(part): item for item in _list_incidents(seen.status) for part in item.parts}
    for key, finding in list(findings.items()):
        if finding.subject in outages and (finding.kind in _OF_OUTAGE or finding.subject.startswith("lookup.")):
            undecided.add(key)  # an earlier incident of the part is not over
            _move_to_connection(findings, key, outages[finding.subject])
    return list(findings.values()), {*undecided, *_list_undecided_connections(seen)}


def _list_watched_targets(spec: AlertSpec, config: Config) -> Iterator[tuple[str, str]]:
    """Each target that the work of an alert's `routes` needs, with the route.

    A route does not depend on its subscribers, or on the route that gets copies of a target's dead letters."""
    graph = RouteGraph(config.routes, ONWARD_EDGES)
    for route in spec.routes:
        yield from ((target.name, route) for target in targets_of(config, graph.reached([route])))


def _move_to_connection(findings: dict[FindingKey, AlertFinding], key: FindingKey, outage: Incident) -> None:
    """Moves the finding of one user of a failed connection to that connection, so that people get one notification for
    the whole outage.
    """
    moved = replace(
        findings.pop(key),
        subject=outage.component,
        kind="down",
        title=outage.title,
        command=outage.command,
        page=f"/ui/connections/{outage.component.removeprefix('connection.')}",
    )
    routes = (*findings.get(moved.key, moved).routes, *moved.routes)
    findings[moved.key] = replace(moved, routes=tuple(dict.fromkeys(routes)))


def _list_undecided_connections(seen: Observation) -> Iterator[FindingKey]:
    """Yields the keys of the connections whose outage can be neither confirmed nor cleared now.

    Neither a missing member nor a pause of it, or of a target that has failed, shows that a connection works.
    """
    retried = (f"target.{one['name']}" for one in seen.status["targets"] if one["retrying"])
    paused = {target for target in retried if seen.states[target].is_intended}
    for item in seen.status.get("named_connections", ()):
        if seen.is_partial or item.get("paused") or paused.intersection(item["parts"]):
            yield from ((alert, f"connection.{item['name']}", "down") for alert in seen.config.alerts)


def _list_incidents(status: BusStatus) -> list[Incident]:
    return list_incidents({**status, "alerts": []})


def _affected_routes(
    subject: str, spec: AlertSpec, config: Config, senders: Mapping[str, Sequence[str]]
) -> tuple[str, ...]:
    kind, _, name = subject.partition(".")
    if (target := _target_of(subject)) is not None:
        return tuple(item for item in senders.get(target, ()) if target in spec.targets or spec.covers_route(item))
    route = name if kind == "login" else route_of(subject)
    return (route,) if route in config.routes else ()


def _target_of(subject: str) -> str | None:
    """The target of a subject such as `target.erp` or `ack.erp.ID`; None for other subjects."""
    kind, _, name = subject.partition(".")
    return name if kind == "target" else name.partition(".")[0] if kind == "ack" else None


def _check_alert(alert: Alert, seen: Observation, senders: Mapping[str, Sequence[str]]) -> Iterator[Result]:
    spec = alert.spec
    status = seen.status

    def covers_target(name: str) -> bool:
        is_fed = any(route in spec.routes for route in senders.get(name, ()))
        return is_fed or name in spec.targets or not (spec.routes or spec.targets)

    for target in status["targets"]:
        if covers_target(target["name"]):
            yield from _check_down(spec, target, seen)
            yield from _check_errors(spec, target["name"], seen)
            yield from _check_age(spec, target, seen)
            yield from _check_held(spec, "target", target, seen)
    held = {item["name"]: item for item in status["held"]}
    volumes = {item["name"]: item["hours"] for item in seen.figures["volumes"]}
    for route in status["routes"]:
        name = route["name"]
        if spec.covers_route(name) and name in seen.config.routes:
            yield from _check_held(spec, "route", held.get(name, {"name": name}), seen)
            yield from _check_silence(alert, route, seen)
            yield from _check_lag(spec, name, seen)
            yield from _check_volume(alert, route, volumes.get(name, {}), seen)
            yield from _check_refused_logins(spec, name, seen)
            yield from _check_review(spec, route)
    yield from _check_certificates(spec, seen)
    yield from _check_disk(spec, seen)
    yield from _check_drafts(spec, status)
    for item in _check_problems(spec, seen):
        target_name = _target_of(item.subject)
        routes = _affected_routes(item.subject, spec, seen.config, senders)
        if covers_target(target_name) if target_name is not None else spec.covers_route(routes[0] if routes else ""):
            yield item


def _check_down(spec: AlertSpec, target: TargetStatus, seen: Observation) -> Iterator[Result]:
    """Reports a target that fails or gets no deliveries, or the missing broker behind it.

    A pause hides whether the target works, so that it resolves nothing. So does a missing member, which may have the
    deliveries that fail.
    """
    name = target["name"]
    subject = f"target.{name}"
    state = seen.states[subject]
    page = f"/ui/targets/{name}"
    if not spec.down or state.name == "off":
        return
    if state.name == "paused":
        yield Undecided(subject, "down")
    elif halt_kind(target) == "broker":
        yield Undecided(subject, "down")
        yield Symptom("broker", "down", "The broker is not available", "esb nodes", "/ui/system")
    elif state.name == "failing" and state.cause is not None:
        title = state.cause.title + _name_error(state.cause.reason)
        yield Symptom(subject, "down", title, state.cause.command or f"esb waiting --target {name}", page)
    elif seen.is_partial and not seen.trends.attempts(name, spec.resolve_after + spec.every, seen.now).delivered:
        yield Undecided(subject, "down")


def _name_error(reason: str) -> str:
    """The code in a reason with its title. The reason itself may repeat a part of a message."""
    found = _ERROR_CODE.search(reason)
    return "" if found is None or code_title(found[0]) == found[0] else f" ({found[0]} {code_title(found[0])})"


def _check_errors(spec: AlertSpec, name: str, seen: Observation) -> Iterator[Result]:
    """Reports a target whose share of failed attempts is above `errors`."""
    if spec.errors is None:
        return
    attempts = seen.trends.attempts(name, spec.over, seen.now)
    count = attempts.failed + attempts.delivered
    if count >= spec.minimum and attempts.failed / count > spec.errors:
        title = f"Target {name}: {attempts.failed} of {count} attempts failed within {spec.over}"
        yield Symptom(f"target.{name}", "errors", title, f"esb waiting --target {name}", f"/ui/targets/{name}")
    elif not seen.trends.covers(spec.over, seen.now):
        yield Undecided(f"target.{name}", "errors")


def _check_age(spec: AlertSpec, target: TargetStatus, seen: Observation) -> Iterator[Result]:
    """Reports a target whose oldest delivery has waited for longer than `age`.

    Deliveries wait on purpose for a window, but a pause by a person may have been forgotten.
    """
    name = target["name"]
    oldest = target["oldest"]
    if spec.age is None:
        return
    is_old = oldest is not None and seen.now - datetime.fromisoformat(oldest).timestamp() > spec.age
    if is_old and halt_kind(target) not in _CLOSED_HALTS:
        title = f"A delivery to {name} has waited for more than {spec.age}"
        yield Symptom(f"target.{name}", "age", title, f"esb waiting --target {name}", f"/ui/targets/{name}")
    elif is_old or seen.is_partial:
        yield Undecided(f"target.{name}", "age")


def _check_held(spec: AlertSpec, scope: str, counts: HeldCounts | TargetStatus, seen: Observation) -> Iterator[Result]:
    """Reports a route or target with at least as many held items as the alert allows."""
    name = counts["name"]
    subject = f"{scope}.{counts['name']}"
    held = {word: count_needing_person(counts, word) for _, word in HELD_QUEUES}
    total = sum(held.values())
    incidents = {item.held: item for item in list_held_incidents(scope, counts)}
    for kind, word in HELD_QUEUES:
        limit = getattr(spec, kind)
        count = held[word]
        if count and (count >= (limit or inf) or total >= (spec.held or inf)):
            item = incidents[word]
            page = f"/ui/held/{word}?{scope}={name}"
            yield Symptom(subject, kind, item.title, item.command, page, causes=_held_causes(subject, kind, seen))
        elif (limit or spec.held or spec.problems) and seen.is_partial:
            yield Undecided(subject, kind)


def _held_causes(subject: str, kind: Kind, seen: Observation) -> frozenset[str]:
    own = (item for item in seen.figures["causes"] if (item["subject"], item["condition"]) == (subject, kind))
    return frozenset(item["id"] for item in own)


def _hours_of(alert: Alert, route: str, config: Config) -> OpeningHours | None:
    """The window of the alert, or else the one that all sources of the route have."""
    windows = {source.window for source in config.routes[route].sources}
    return alert.hours or (windows.pop() if len(windows) == 1 else None)


def _check_silence(alert: Alert, route: RouteStatus, seen: Observation) -> Iterator[Result]:
    """Reports a route that has had no message for longer than `silent`, within its open hours."""
    name = route["name"]
    limit = alert.spec.silent
    if limit is None or seen.config.routes[name].off:
        return
    if not seen.trends.has_exact_time(name):
        yield Undecided(f"source.{name}", "silent")  # only a message ends a silence, and a restart does not
    hours = _hours_of(alert, name, seen.config)
    zone = bus_time_zone(seen.config)
    if route["paused"] or (hours is not None and not hours.is_open(seen.now, zone)):
        if seen.now - seen.trends.last_message(name) > limit:
            yield Undecided(f"source.{name}", "silent")
    elif is_silent(seen.trends.last_message(name), seen.now, limit, hours, zone):
        title = f"Route {name} has had no message for {limit}" + (f" within {hours.text}" if hours else "")
        yield Symptom(f"source.{name}", "silent", title, f"esb messages --route {name}", f"/ui/routes/{name}")


def _check_lag(spec: AlertSpec, route: str, seen: Observation) -> Iterator[Result]:
    """Reports a route with at least `lag` messages waiting at its source.

    Messages wait on purpose outside the hours of their source, but a pause may have been forgotten. A broker that does
    not give the lag is a finding too: the alert would be blind.
    """
    config = seen.config.routes[route]
    subject = f"source.{route}"
    page = f"/ui/routes/{route}"
    if spec.lag is None or config.off:
        return
    zone = bus_time_zone(seen.config)
    is_closed = all(item.window is not None and not item.window.is_open(seen.now, zone) for item in config.sources)
    lags = seen.status.get("lags", [])
    subscriptions = seen.status.get("subscriptions", [])
    for items, command in ((lags, "esb sources"), (subscriptions, "esb topics")):
        for item in (item for item in items if item["route"] == route):
            is_behind = item["lag"] is not None and item["lag"] >= spec.lag
            if (is_behind or item.get("error")) and not is_closed:
                lag = f"has a lag of {item['lag']} messages" if is_behind else "cannot read its lag"
                yield Symptom(subject, "lag", f"Route {route} {lag}", command, page)
            elif is_behind or item["lag"] is None or (seen.is_partial and items is subscriptions):
                yield Undecided(subject, "lag")


def _check_volume(alert: Alert, route: RouteStatus, counts: Mapping[str, int], seen: Observation) -> Iterator[Result]:
    """Compares the last full hour with the median of the same hour in earlier weeks. Closed hours are not compared. A
    quiet hour does not show that a feed is back."""
    name = route["name"]
    spec = alert.spec
    zone = bus_time_zone(seen.config)
    if spec.volume is None or seen.config.routes[name].off:
        return
    subject = f"source.{name}"
    window = _hours_of(alert, name, seen.config)
    last, *earlier = hours = compared_hours(seen.now, zone)
    known = {
        hour: counts[str(hour)]
        for hour in hours
        if str(hour) in counts and (window is None or window.is_open((hour + 0.5) * HOUR_S, zone))
    }
    usual_counts = [known[hour] for hour in earlier if hour in known]
    if last not in known or len(usual_counts) < MIN_WEEKS or seen.is_partial or route["paused"]:
        yield Undecided(subject, "few")
        return
    count = known[last]
    usual = median(usual_counts)
    if max(count, usual) < spec.minimum:
        yield from () if count > usual else (Undecided(subject, "few"),)
    elif abs(count - usual) > usual * spec.volume:
        begin = datetime.fromtimestamp(last * HOUR_S, zone)
        title = f"Route {name} had {count} messages in the hour from {begin:%H:%M}; other weeks had {usual:.0f}"
        kind: Kind = "few" if count < usual else "many"
        yield Symptom(subject, kind, title, f"esb messages --route {name}", f"/ui/routes/{name}")


def _check_refused_logins(spec: AlertSpec, route: str, seen: Observation) -> Iterator[Result]:
    """Reports a route that has refused too many logins. The finding has a subject of its own, so that an incident of
    the source cannot hide that somebody guesses passwords.
    """
    if spec.refused_logins is None:
        return
    if (count := seen.trends.refused_logins(route, spec.over, seen.now)) >= spec.refused_logins:
        title = f"Route {route} has refused {count} logins within {spec.over}"
        yield Symptom(f"login.{route}", "refused_logins", title, "esb check --explain A312", f"/ui/routes/{route}")
    elif seen.is_partial or not seen.trends.covers(spec.over, seen.now):
        yield Undecided(f"login.{route}", "refused_logins")


def _check_review(spec: AlertSpec, route: RouteStatus) -> Iterator[Result]:
    name = route["name"]
    if spec.review and route.get("review_overdue"):
        title = f"The review of route {name} was due on {route['review_by']}"
        yield Symptom(f"review.{name}", "review", title, "esb check", f"/ui/routes/{name}")


def _check_drafts(spec: AlertSpec, status: BusStatus) -> Iterator[Result]:
    if not (spec.drafts or spec.problems):
        return
    for item in status.get("drafts", ()):
        if any(map(spec.covers_route, item["routes"] or [""])):
            subject = f"draft.{item['name']}"
            routes = item["routes"]
            yield Symptom(subject, "draft", item["title"], item["command"], item["page"], routes, item["approvers"])


def _check_certificates(spec: AlertSpec, seen: Observation) -> Iterator[Result]:
    """Reports the certificates and keys that have expired or expire soon.

    Nodes may have different files of one name; the one that ends first wins.
    """
    for item in sorted(seen.figures["certificates"], key=lambda item: item["ends"]):
        ends = datetime.fromisoformat(item["ends"])
        if spec.certificate is not None and ends.timestamp() - seen.now < spec.certificate:
            is_over = ends.timestamp() <= seen.now
            noun = "key" if item["file"].startswith("secret:") else "certificate"
            title = f"The {noun} {item['file']} {'ended' if is_over else 'ends'} on {ends:%Y-%m-%d}"
            kind: Kind = "problem" if is_over else "certificate"
            yield Symptom(f"certificate.{item['file']}", kind, title, "esb doctor", "/ui/system")


def _check_disk(spec: AlertSpec, seen: Observation) -> Iterator[Result]:
    """Reports a disk that has too little free space, or will be full soon. The finding has the same subject as a store
    that refuses messages, because the cause is the same.
    """
    full = min((datetime.fromisoformat(text).timestamp() for text in seen.figures["disk_full"]), default=None)
    if spec.disk_free is not None and seen.status["disk_free"] < spec.disk_free:
        title = f"The disk of the store has less than {spec.disk_free} free"
    elif spec.disk is not None and full is not None and full - seen.now < spec.disk:
        title = f"The disk of the store will be full in {max(full - seen.now, 0) / (24 * HOUR_S):.1f} days"
    else:
        return
    yield Symptom("store", "disk", title, "esb doctor", "/ui/system")


def _check_problems(spec: AlertSpec, seen: Observation) -> Iterator[Symptom]:
    """Reports all problems of the status if the alert has `problems`, and only the failing sources if it has `down`."""
    if not (spec.problems or spec.down):
        return
    for item in _list_problems(seen):
        if spec.problems:
            yield item
        elif item.subject.startswith("source."):
            yield replace(item, kind="down")


def _list_problems(seen: Observation) -> Iterator[Symptom]:
    """The problems of the status, without their reasons: a reason may repeat a part of a message. Held items get the
    same finding as from `held`, so that an alert with both keys tells of them once."""
    status = seen.status
    without_broker = {f"target.{item['name']}" for item in status["targets"] if halt_kind(item) == "broker"}
    for item in _list_incidents({**status, "named_connections": []}):
        command = item.command or "esb status"
        page = f"/ui/routes/{route}" if (route := route_of(item.component)) else "/"
        if item.held:
            kind = next(kind for kind, queue in HELD_QUEUES if queue == item.held)
            page = f"/ui/held/{item.held}?{item.component.replace('.', '=', 1)}"
            causes = _held_causes(item.component, kind, seen)
            yield Symptom(item.component, kind, item.title, command, page, causes=causes)
        elif item.severity == "attention":
            # Without a cause, the incident of a route's held items would hide the trouble of its source.
            causes = frozenset([item.cause or "source"] if item.component.startswith("route.") else [])
            yield Symptom(item.component, "notice", item.title, command, page, causes=causes)
        elif item.severity == "failing":
            subject = "broker" if item.component in without_broker else _subject_of_failure(item.component)
            yield Symptom(subject, "problem", item.title, command, page)


def _subject_of_failure(component: str) -> str:
    """Returns the subject under which the failure of a component is reported.

    Components with one cause get one subject: a route that is down is silent too, and a dead node is missing.
    """
    if component.startswith("route."):
        return f"source.{component.split('.')[1]}"
    return "nodes" if component.startswith("node ") else component
