"""Everything in a status that needs attention, for the page and the metrics. Pure functions."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, Literal

from msgspec import Struct

Severity = Literal["failing", "attention", "paused"]
"""Messages are held up now; something waits for a person; somebody has stopped it on purpose."""
_ORDER: Final = ("failing", "attention", "paused")
_INTENDED_HALTS: Final = frozenset({"off", "table", "person", "window"})
_HELD_WORDS: Final = {"dead": "dead letters", "parked": "parked messages", "quarantine": "quarantined messages"}

Status = Mapping[str, Any]


class Incident(Struct, frozen=True):
    """One thing that is wrong with a component such as `target.erp`, and the command that helps first."""

    severity: Severity
    component: str
    title: str
    reason: str = ""
    command: str = ""
    since: str | None = None

    def concerns(self, route: Status) -> bool:
        """Whether it is about this route, one of its sources, or a target that it sends to."""
        kind, _, name = self.component.partition(".")
        return name in route.get("to", ()) if kind == "target" else bool(name.partition(".")[0] == route["name"])


def list_incidents(status: Status) -> list[Incident]:
    """The incidents of a status, the worst first."""
    found = [item for target in status["targets"] for item in _of_target(target)]
    found += _of_routes(status)
    reported = [_of_problem(item) for item in status["problems"] if not _is_repeated(item, found)]
    everything = [*_of_bus(status), *_of_group(status), *reported, *found]
    return sorted(everything, key=lambda item: _ORDER.index(item.severity))


def _is_repeated(problem: Status, incidents: Sequence[Incident]) -> bool:
    """Whether an incident has the reason of this problem already."""
    reason = problem.get("reason", "").removeprefix("paused: ").removeprefix("stopped: ")
    return any(item.component == problem["component"] and reason in item.reason for item in incidents)


def _of_problem(problem: Status) -> Incident:
    component, state = problem["component"], problem.get("state", "down")
    name = "configuration" if component == "table" else component.replace(".", " ", 1)
    title = f"{name[:1].upper()}{name[1:]} is {state}" + (f" at {problem['at']}" if problem.get("at") else "")
    return Incident("failing" if state == "down" else "attention", component, title, problem.get("reason", ""))


def _of_bus(status: Status) -> Iterator[Incident]:
    if not status.get("running", True):
        yield Incident("failing", "bus", "The bus is stopped", "These figures are from its store.", "esb run")
    elif not status.get("accepting", True):
        yield Incident("failing", "bus", "The bus accepts no messages", "It was drained; restart it.")
    if not status.get("totals_balance", True):
        yield Incident("failing", "accounting", "The accounting does NOT balance", command="esb account")
    if status["log_lines_lost"]:
        yield Incident("attention", "log", f"{status['log_lines_lost']} log lines could not be written")


def _of_group(status: Status) -> Iterator[Incident]:
    if status.get("alone"):
        yield Incident("failing", "broker", "The broker is not available", "Other nodes are not shown.", "esb nodes")
    for item in status.get("absent") or ():
        what = {"stopped": "was stopped", "refused": "could not reply"}.get(item["state"], "does not respond")
        yield Incident(
            "paused" if item["state"] == "stopped" else "failing", "nodes", f"{item['name']} {what}",
            "Its messages and targets are not shown here.", "esb nodes", item["since"],
        )  # fmt: skip
    if len({item["table"] for item in status["nodes"] if item.get("table")}) > 1:
        yield Incident("attention", "nodes", "The nodes run different configurations", command="esb nodes")


def _of_target(target: Status) -> Iterator[Incident]:
    name, halt = target["name"], target.get("halt")
    component = f"target.{name}"
    if halt is not None and halt["kind"] in _INTENDED_HALTS:
        yield Incident("paused", component, f"Target {name} is paused", halt["why"], halt["type"], halt["since"])
    elif halt is not None and halt["kind"] != "stopped":
        yield Incident("failing", component, f"Target {name} gets nothing", halt["why"], halt["type"], halt["since"])
    elif target.get("failing"):
        yield Incident("failing", component, f"Target {name} fails", target["failing"], f"esb waiting --target {name}")
    for kind, words in (("dead", "dead letters"), ("parked", "parked deliveries")):
        if target[kind]:
            title = f"Target {name} has {words}: {target[kind]}"
            yield Incident("attention", component, title, command=f"esb {kind} list --target {name}")


def _of_routes(status: Status) -> Iterator[Incident]:
    for held in status.get("held", ()):
        name = held["name"]
        for kind, words in _HELD_WORDS.items():
            if held.get(kind):
                title = f"Route {name} has {words}: {held[kind]}"
                yield Incident("attention", f"route.{name}", title, command=f"esb {kind} list --route {name}")
    for route in status["routes"]:
        name = route["name"]
        if route.get("stopped"):
            yield Incident("failing", f"route.{name}", f"Route {name} is stopped", route["stopped"], "esb check")
        elif route.get("paused"):
            yield Incident("paused", f"route.{name}", f"Route {name} is paused", route["paused"])
