"""Finds the incidents in a status, and so decides whether a person is needed. `esb status`, its exit code, the metrics,
the page and the alerts all read `find_incidents`. Pure functions."""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final, Literal, cast

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.api.merge_rules import gaps_of
from esb.admin.api.name_fields import ROUTE_COMPONENTS
from esb.admin.monitoring.code_remedies import list_code_remedies
from esb.errors import counted, join_first
from esb.groups import group_pairs
from esb.remedies import (
    CHECK,
    PROBE_CONNECTION,
    RESUME,
    RESUME_BUS,
    SHOW_ACCOUNT,
    SHOW_HELD,
    SHOW_NODES,
    SHOW_WAITING,
    START_BUS,
    Remedy,
    first_command,
    with_commands,
)
lazy from esb.admin.messages.waiting_reasons import HaltJson, switch_on
lazy from esb.admin.monitoring.bus_status import BusStatus, HeldCounts
lazy from esb.admin.monitoring.connections import ConnectionStatus
lazy from esb.admin.monitoring.part_status import TargetStatus
lazy from esb.admin.serializers import ProblemJson
lazy from esb.engine.store.restored_copy import UNTIL_RESUMED

Severity = Literal["failing", "attention", "paused"]
"""The severity of an incident. "failing" holds up messages, "attention" waits for a person, "paused" is on purpose."""
SEVERITIES: Final = ("failing", "attention", "paused")
_INTENDED_HALTS: Final = frozenset({"off", "table", "person", "connection", "window"})
UNSHOWN_PROBLEMS: Final = "notices.problems"
UNSHOWN_INFORMATION: Final = "notices.information"
"""The components of the information that the status has more notices than it shows."""
STATE_OF_QUEUE: Final = frozendict({"dead": "dead", "parked": "parked", "quarantine": "quarantined"})
_UNREACHABLE_CODES: Final = frozenset({"D411", "D412", "D413", "D415", "D481"})
"""Codes of failures that hold for a whole server."""
_SYSTEM_CODES: Final = frozenset({"D414", "D430", "D431", "D432", "D433", "D474", "D475", "D480", "D487"})
"""Codes that name one cause. Two parts with any other code may lack different tables or folders."""
_UNREACHABLE_WORDS: Final = re.compile(r"\bD4(?:1[1235]|81)\b|connection refused|connect call failed", re.IGNORECASE)
"""Replaces the code where a plugin gives none."""
_NAMED_PARTS: Final = 3
_NAMED_MESSAGES: Final = 5


class Incident(Struct, frozen=True):
    """One thing that is wrong with a component such as `target.erp`, and its remedies.

    `line` is its text in the terminal. It is empty where another line of `esb status` names the cause. `held` is the
    kind of the items, for an incident about held items. `cause` tells apart incidents with one title. `is_repeat`
    means that another incident stands for it. The incident of a connection stands for those of its `parts`."""

    severity: Severity
    component: str
    title: str
    reason: str = ""
    remedies: Sequence[Remedy] = ()
    since: str | None = None
    line: str = ""
    held: str = ""
    cause: str = ""
    is_repeat: bool = False
    parts: tuple[str, ...] = ()
    code: str = ""
    summary: str = ""
    """A shorter reason for the page, or ""."""

    @property
    def command(self) -> str:
        """The command that helps first, or ""."""
        return first_command(self.remedies, "")


def find_incidents(status: BusStatus) -> list[Incident]:
    """All incidents of a status, also the pauses. One cause may have several."""
    of_parts = list(_mark_further_failures(_of_targets_and_routes(status)))
    reported = [replace(item, is_repeat=_is_repeated(item, of_parts)) for item in _of_problems(status)]
    starts = {item["name"]: item["first"] for item in status.get("failing", ())}
    found = [_with_start(item, starts) for item in (*list_bus_incidents(status), *reported, *of_parts)]
    shown = {(item.component, item.severity) for item in found if not item.is_repeat}
    for connection in status.get("named_connections", ()):
        if connection.get("paused"):
            found = _with_connection_pause(connection, found)
        elif shared := _find_shared_failures(connection, found, status):
            outage = _of_connection(connection, shared, status)
            shown.add((outage.component, outage.severity))
            found = [outage, *(_fold_into(outage, item) for item in found)]
    return [*found, *_of_alerts(status, shown)]


def _with_start(incident: Incident, starts: Mapping[str, str]) -> Incident:
    """Dates an incident back to the first failure of its component. Pauses and held items have their own times."""
    if incident.severity == "paused" or incident.held or incident.component not in starts:
        return incident
    return replace(incident, since=min(filter(None, [incident.since, starts[incident.component]])))


def _with_connection_pause(connection: ConnectionStatus, found: Sequence[Incident]) -> list[Incident]:
    """Adds an incident for a paused connection, and marks the pauses of its targets and routes as repeats."""
    name = connection["name"]
    pause = Incident(
        "paused",
        f"connection.{name}",
        f"Connection {name} is paused",
        connection["paused"],
        [RESUME.of(scope="connection", name=name)],
        since=connection.get("paused_since"),
        parts=tuple(connection["parts"]),
    )
    covered = [item for item in found if item.severity == "paused" and item.component in pause.parts]
    return [pause, *(replace(item, is_repeat=True) if item in covered else item for item in found)]


def find_problems(status: BusStatus) -> list[Incident]:
    """The incidents that need a person."""
    return [item for item in find_incidents(status) if item.severity != "paused"]


def list_bus_incidents(status: BusStatus) -> list[Incident]:
    """The incidents of the whole bus and of its cluster."""
    return [*_of_bus(status), *_of_group(status)]


def list_incidents(status: BusStatus) -> list[Incident]:
    """The incidents for the page and the alerts: the worst first, and without repeats."""
    found = (item for item in find_incidents(status) if not item.is_repeat)
    return sorted(found, key=lambda item: SEVERITIES.index(item.severity))


def route_of(component: str) -> str:
    """The route of a component such as `route.orders.1` or `drift.orders`; "" for other components."""
    kind, _, name = component.partition(".")
    return name.partition(".")[0] if kind in ROUTE_COMPONENTS else ""


def restore_reasons(status: BusStatus) -> set[str]:
    """The reasons with which a restore has paused routes and targets. Each worker has its own."""
    reasons = {item["reason"] for item in status["problems"] if item["component"] == "restore"}
    reasons |= {item["paused"] for item in status["targets"] if halt_kind(item) == "restore"}
    return {reason.removesuffix(UNTIL_RESUMED) for reason in reasons}


def _is_paused_by_bus(target: TargetStatus) -> bool:
    """Whether the bus itself has paused the target."""
    return halt_kind(target) in ("bus", "probed")


def component_name(component: str) -> str:
    """The displayed name of a health component. The API calls the configuration "table"."""
    return "configuration" if component == "table" else component


def describe_members(problem: ProblemJson) -> str:
    """The workers or nodes that have a problem; "" for a single bus. A count in its reason is not their total."""
    members = problem.get("at", "")
    return f"at {'each of ' if ', ' in members else ''}{members}" if members else ""


def count_needing_person(counts: HeldCounts | TargetStatus, queue: str) -> int:
    """The held items of a route or a target in this queue, without the outdated ones."""
    return max(cast(int, counts.get(queue, 0)) - counts.get("outdated", {}).get(queue, 0), 0)


def halt_kind(target: TargetStatus) -> str:
    """The kind of a target's halt; "" while it gets deliveries."""
    return halt["kind"] if (halt := target.get("halt")) else ""


def _mark_further_failures(incidents: Sequence[Incident]) -> Iterator[Incident]:
    """Marks each failure of a component after its first one as a repeat."""
    first = {item.component: item for item in reversed(incidents) if item.severity == "failing"}
    for item in incidents:
        yield replace(item, is_repeat=item.severity == "failing" and item is not first[item.component])


def _is_repeated(problem: Incident, incidents: Sequence[Incident]) -> bool:
    """Whether another incident of a problem's component already gives the same reason."""
    reason = problem.reason.removeprefix("paused: ").removeprefix("stopped: ")
    shown = (item for item in incidents if item.severity != "paused" and not item.is_repeat and not item.held)
    return any(item.component == problem.component and reason in item.reason for item in shown)


def _is_failure_of(parts: Collection[str], item: Incident) -> bool:
    """Whether an incident reports that one of these components fails. That includes an unreadable lookup, although its
    severity is only "attention" because it keeps its rows.
    """
    return item.component in parts and (item.severity == "failing" or item.component.startswith("lookup."))


def _find_shared_failures(connection: ConnectionStatus, found: Sequence[Incident], status: BusStatus) -> list[Incident]:
    """Returns the failures of a connection's parts that have a common cause.

    These are all failures if a part does not reach the server, or else the largest group of similar ones. A part that
    would stay halted when the server is back keeps its own incident.
    """
    halted = {f"target.{item['name']}" for item in status["targets"] if halt_kind(item) not in ("", "down", "probed")}
    stopped = {item["name"] for item in status["routes"] if item["stopped"] or item.get("paused_by_bus")}
    parts = {part for part in connection["parts"] if part not in halted and route_of(part) not in stopped}
    failures = [item for item in found if _is_failure_of(parts, item) and not item.is_repeat]
    if unreachable := [item for item in failures if _is_unreachable(item)]:
        return [*unreachable, *failures]
    by_code = group_pairs((item.code, item) for item in failures if item.code in _SYSTEM_CODES)
    by_reason = group_pairs((_root_cause(item), item) for item in failures)
    groups = [*by_code.values(), *by_reason.values()]
    alike = [group for group in groups if len({item.component for item in group}) > 1]
    return max(alike, key=len, default=[])


def _is_unreachable(item: Incident) -> bool:
    if item.code:
        return item.code in _UNREACHABLE_CODES
    return _UNREACHABLE_WORDS.search(item.reason) is not None


def _root_cause(item: Incident) -> str:
    """The end of a chain of reasons, without the code, the advice and the remarks in brackets."""
    first_part = item.reason.partition("; ")[0]
    fault = re.split(r"\. (?=[A-Z]|esb )", first_part)[0]
    return re.sub(r"^D\d{3} | \(.*", "", fault.rpartition(": ")[2])


def _of_connection(connection: ConnectionStatus, failures: Sequence[Incident], status: BusStatus) -> Incident:
    name = connection["name"]
    reason = failures[0].reason
    parts = tuple(dict.fromkeys(item.component for item in failures))
    is_down = len(parts) == len(connection["parts"]) or _is_unreachable(failures[0])
    component = f"connection.{name}"
    is_also_target = any(item["name"] == name for item in status["targets"])
    title = f"Connection {name} {'is down' if is_down else 'fails'}"
    return Incident(
        "failing",
        component,
        title,
        reason,
        [
            PROBE_CONNECTION.of(name=name, subject=component if is_also_target else name),
            *list_code_remedies(component, failures[0].code),
        ],
        min((item.since for item in failures if item.since), default=None),
        f"{title}: {reason}. It affects {join_first(parts, _NAMED_PARTS)}",
        parts=parts,
        code=failures[0].code,
    )


def _fold_into(outage: Incident, item: Incident) -> Incident:
    return replace(item, line="", is_repeat=True) if _is_failure_of(outage.parts, item) else item


def _of_problems(status: BusStatus) -> Iterator[Incident]:
    paused = {f"target.{item['name']}" for item in status["targets"] if _is_paused_by_bus(item)}
    restored = {f"paused: {reason}" for reason in restore_reasons(status)}
    by_bus = {item["name"] for item in status["routes"] if item.get("paused_by_bus")}
    for problem in status["problems"]:
        if problem.get("paused") and route_of(problem["component"]) not in by_bus:
            continue
        summary = problem.get("summary", "")
        remedies = problem.get("remedies", ())
        if "title" in problem:
            title = _count_in_title(problem)
            reason = problem["reason"]
            severity = _severity_of(problem["state"])
            reason += _name_messages(problem)
            line = with_commands(f"{title}: {reason}", _select_acting(remedies))
            cause = problem.get("cause", "")
            yield Incident(
                severity,
                problem["component"],
                title,
                reason,
                remedies=remedies,
                line=line,
                cause=cause,
                summary=summary and summary + _name_messages(problem),
            )
            continue
        component = problem["component"]
        state = problem.get("state", "down")
        reason = problem.get("reason", "")
        name = component_name(component)
        what = f"is {state} {describe_members(problem)}".rstrip()
        title = f"{name[:1].upper()}{name[1:].replace('.', ' ', 1)} {what.replace('is degraded', 'needs attention')}"
        line = (
            ""
            if component in paused or reason in restored
            else with_commands(f"{name} {what}: {reason}", _select_acting(remedies))
        )
        yield Incident(
            _severity_of(state),
            component,
            title,
            reason,
            line=line,
            code=problem.get("code", ""),
            summary=summary,
            remedies=remedies,
        )


def _select_acting(remedies: Sequence[Remedy]) -> list[Remedy]:
    """The remedies for a line of the status. Those that only open a page to read would repeat in each line."""
    return [item for item in remedies if item["endpoint"] or not item["page"]]


def _count_in_title(problem: ProblemJson) -> str:
    if not problem.get("predicate"):
        return problem["title"]
    return f"{counted(problem['message_count'], 'message')} {problem['predicate']}"


def _name_messages(problem: ProblemJson) -> str:
    """Names the messages that a problem affects, as a suffix for its reason.

    The suffix is ". It affects 3 messages: ...", or "" if the problem affects fewer than two.
    """
    count = problem.get("message_count", 0)
    if count < 2 or not problem.get("messages"):
        return ""
    more = ", ..." if count > _NAMED_MESSAGES else ""
    return f". It affects {count} messages: {', '.join(problem['messages'][:_NAMED_MESSAGES])}{more}"


def _severity_of(state: str) -> Severity:
    return "failing" if state == "down" else "attention"


def _of_alerts(status: BusStatus, shown: Collection[tuple[str, str]]) -> Iterator[Incident]:
    """Yields an incident for each open alert of `[alert.*]`. It is marked as a repeat if its component and severity are
    among those already `shown`.
    """
    working = {(f"target.{item['name']}", "down") for item in status["targets"] if item.get("works")}
    for item in status.get("alerts", ()):
        severity = item["severity"]
        summary = item["summary"]
        # An alert stays open for `resolve_after`, although messages flow again.
        if item.get("over") or (item["subject"], item["condition"]) in working:
            severity, summary = "attention", f"Recovered, but its alert is still open: {summary}"
        component = item["subject"].replace("source.", "route.", 1) if severity == "failing" else item["subject"]
        if item["condition"] != "draft":  # the status lists drafts
            notified = f"; notified: {', '.join(item['notified'])}" if item["notified"] else ""
            reason = "; ".join([f"Alert {', '.join(item['alerts'])}{notified}", *item["also"]])
            line = f"incident {item['name']} since {item['since']}: {summary}{notified}"
            yield Incident(
                cast(Severity, severity),
                item["subject"],
                summary,
                reason,
                [_open_alert(item["command"], item["page"])],
                item["since"],
                line,
                is_repeat=(component, severity) in shown,
            )


def _open_alert(command: str, page: str) -> Remedy:
    """The remedy of an alert, which has stored its command and its page."""
    return {
        "label": "Show the cause",
        "command": command,
        "page": page or "/",
        "endpoint": "",
        "fields": {},
        "setting": "",
    }


def _of_bus(status: BusStatus) -> Iterator[Incident]:
    if not status.get("running", True):
        yield Incident("failing", "bus", "The bus is stopped", "These figures are from its store.", [START_BUS.of()])
    elif not status.get("accepting", True):
        line = "the bus was drained and accepts no messages. Restart it"
        yield Incident("failing", "bus", "The bus accepts no messages", "It was drained. Restart it.", line=line)
    if not status.get("totals_balance", True):
        line = "the accounting does not balance"
        yield Incident(
            "failing", "accounting", "The accounting does NOT balance", remedies=[SHOW_ACCOUNT.of()], line=line
        )
    if lost := status["log_lines_lost"]:
        line = f"{lost} log lines were lost: the program that reads the log has ended, or its disk is full"
        yield Incident("attention", "log", f"{lost} log lines could not be written", line=line)


def _of_group(status: BusStatus) -> Iterator[Incident]:
    """Yields the incidents of the cluster: a missing broker or member, and nodes with different configurations. The
    first two have no `line`, because every command names them.
    """
    nodes_page = [SHOW_NODES.of()]
    if status.get("alone"):
        yield Incident("failing", "broker", "The broker is not available", "Other nodes are not shown.", nodes_page)
    for item in gaps_of(status).get("absent") or ():
        what = {"stopped": "was stopped", "refused": "could not reply"}.get(item["state"], "does not respond")
        yield Incident(
            "paused" if item["state"] == "stopped" else "failing",
            "nodes",
            f"{item['name']} {what}",
            "Its messages and targets are not shown here.",
            nodes_page,
            item["since"],
        )
    nodes = [node for node in status["nodes"] if node.get("table")]
    nodes_of_config = group_pairs((node["table"][:12], node["name"]) for node in nodes)
    without_addresses = {node["shared"] for node in nodes}
    if len(nodes_of_config) > 1 and len(without_addresses) > 1:
        text = "; ".join(f"{hash} on {', '.join(sorted(names))}" for hash, names in sorted(nodes_of_config.items()))
        line = f"the nodes run different configurations: {text}"
        yield Incident("attention", "nodes", "The nodes run different configurations", remedies=nodes_page, line=line)


def _of_targets_and_routes(status: BusStatus) -> list[Incident]:
    of_targets = [item for target in status["targets"] for item in _of_target(target, status["problems"])]
    return [*of_targets, *_of_routes(status)]


def _of_target(target: TargetStatus, problems: Sequence[ProblemJson]) -> Iterator[Incident]:
    """The incidents of a target's halt, failures and held items. A halt that `problems` report gets no line."""
    name = target["name"]
    halt = target.get("halt")
    component = f"target.{name}"
    code = target.get("code", "")
    if halt is not None and halt["kind"] in _INTENDED_HALTS:
        reason = halt["why"].removeprefix("paused: ").removeprefix("paused ")  # the title says that
        title = f"Target {name} is {'off' if halt['kind'] == 'off' else 'paused'}"
        yield Incident("paused", component, title, reason, halt["remedies"], halt["since"])
    elif halt is not None and halt["kind"] != "stopped":
        title = f"Target {name} gets nothing"
        line = _halt_line(target, halt, problems)
        remedies = [*halt["remedies"], *list_code_remedies(component, code)]
        yield Incident("failing", component, title, halt["why"], remedies, halt["since"], line, code=code)
    if error := target.get("failing"):
        retrying = f". Deliveries that wait for a retry: {target['retrying']}" if target.get("retrying") else ""
        severity: Severity = "attention" if target.get("works") else "failing"
        what = "works, but earlier deliveries have failed" if target.get("works") else "fails"
        line = f"{component} {what}: {error}{retrying}"
        remedies = [SHOW_WAITING.of(name=name), *list_code_remedies(component, code)]
        yield Incident(severity, component, f"Target {name} {what}", error, remedies, line=line, code=code)
    yield from list_held_incidents("target", target)


def list_held_incidents(scope: str, counts: HeldCounts | TargetStatus) -> Iterator[Incident]:
    """An incident for each kind of held items of a route or a target."""
    name = counts["name"]
    noun = "deliveries" if scope == "target" else "messages"
    for queue, state in STATE_OF_QUEUE.items():
        if count := count_needing_person(counts, queue):
            what = f"has held {noun} ({state}): {count}"
            yield Incident(
                "attention",
                f"{scope}.{name}",
                f"{scope.capitalize()} {name} {what}",
                remedies=[SHOW_HELD.of(scope=scope, name=name)],
                line=f"{scope}.{name} {what}",
                held=queue,
            )


def _halt_line(target: TargetStatus, halt: HaltJson, problems: Sequence[ProblemJson]) -> str:
    if _is_paused_by_bus(target):
        times = [f"since {halt['since']}"] if halt["since"] else []
        times += [f"next attempt at {halt['until']}"] if halt["until"] else []
        when = f" ({', '.join(times)})" if times else ""
        return f"target.{target['name']} is {halt['why']}{when}. To do: {halt['do']}"
    if halt["kind"] == "restore":
        is_reported = any(item["component"] == "restore" for item in problems)
        line = f"restore is degraded: {target['paused']}{UNTIL_RESUMED}"
        return "" if is_reported else with_commands(line, [RESUME_BUS.of()])
    is_reported = any(item.get("reason") and halt["why"].endswith(item["reason"]) for item in problems)
    return "" if is_reported else f"target.{target['name']} gets nothing: {halt['why']}"


def _of_routes(status: BusStatus) -> Iterator[Incident]:
    for held in status.get("held", ()):
        yield from list_held_incidents("route", held)
    reported = {item["component"] for item in status["problems"]}
    for route in status["routes"]:
        name = route["name"]
        component = f"route.{route['name']}"
        resume = [RESUME.of(scope="route", name=name)]
        if route.get("stopped"):
            line = "" if component in reported else f"{component} is down: stopped: {route['stopped']}"
            yield Incident("failing", component, f"Route {name} is stopped", route["stopped"], [CHECK.of()], line=line)
        elif route.get("paused_by_bus"):
            line = "" if component in reported else f"{component} is down: paused: {route['paused']}"
            title = f"Route {name} was paused by esb"
            yield Incident("failing", component, title, route["paused"], resume, route.get("paused_since"), line)
        elif route.get("off"):
            yield Incident("paused", component, f"Route {name} is off", route["paused"], [switch_on("route", name)])
        elif route.get("paused"):
            title = f"Route {name} is paused"
            yield Incident("paused", component, title, route["paused"], resume, route.get("paused_since"))
