"""What needs attention in a status, who is responsible, and the command that helps first. Pure functions."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from esb.cli.output import component_name

STATE_OF_KIND = {"dead": "dead", "parked": "parked", "quarantine": "quarantined"}
"""The state of an item for each kind of dead letters."""


def list_problems(response: Any) -> Iterator[str]:
    """A line for each problem."""
    paused = {f"target.{item['name']}": item["halt"] for item in response["targets"] if _is_paused_by_bus(item)}
    for item in response["problems"]:
        if item["component"] not in paused:
            where = f" at {item['at']}" if item.get("at") else ""
            name = component_name(item["component"])
            yield f"! {name} is {item['state']}{where}: {item['reason']}"
    for name, halt in paused.items():
        yield f"! {name} is {halt['why']}; {_format_halt_times(halt)}{halt['do']}"
    yield from _list_config_mismatch(response["nodes"])
    yield from _list_failures(response)
    if response["running"] and not response["accepting"]:
        yield "! the bus was drained and accepts no messages; restart it"
    if response["log_lines_lost"]:
        yield (
            f"! {response['log_lines_lost']} log lines were lost: the program that reads the log has ended, or "
            f"its disk is full"
        )


def _format_halt_times(halt: Any) -> str:
    """Since when a target is halted, and when it is tried next."""
    times = [f"since {halt['since']}"] if halt["since"] else []
    times += [f"next attempt at {halt['until']}"] if halt["until"] else []
    return f"{', '.join(times)}; " if times else ""


def _is_paused_by_bus(target: Any) -> bool:
    """Whether the bus itself has paused the target."""
    return target["halt"] is not None and target["halt"]["kind"] in ("bus", "probed")


def _list_failures(response: Any) -> Iterator[str]:
    """Deliveries that keep failing, and items that need attention."""
    for item in response["targets"]:
        if item["failing"]:
            retrying = f"; deliveries that wait for a retry: {item['retrying']}" if item["retrying"] else ""
            yield f"! target.{item['name']} fails: {item['failing']}{retrying}"
        if item["dead"]:
            yield f"! target.{item['name']} has dead letters: {item['dead']}"
        if item["parked"]:
            yield f"! target.{item['name']} has parked deliveries: {item['parked']}"
    for item in response["held"]:
        for kind, state in STATE_OF_KIND.items():
            if item.get(kind):
                state_name = "parked (unmatched)" if kind == "parked" else state
                yield f"! route.{item['name']} has {state_name} messages: {item[kind]}"


def _list_config_mismatch(nodes: Any) -> Iterator[str]:
    """Which nodes run which configuration, when they differ."""
    nodes_of_config: dict[str, list[str]] = {}
    for item in nodes:
        if item["table"]:
            nodes_of_config.setdefault(item["table"][:12], []).append(item["name"])
    if len(nodes_of_config) > 1:
        text = "; ".join(f"{hash} on {', '.join(sorted(names))}" for hash, names in sorted(nodes_of_config.items()))
        yield f"! the nodes run different configurations: {text}"


def needs_attention(response: Any) -> bool:
    """Whether the bus is stopped, a worker or node does not respond, or there is a problem."""
    is_incomplete = response.get("alone") or any(item["state"] != "stopped" for item in response.get("absent", ()))
    return bool(not response["running"] or is_incomplete or any(list_problems(response)))


def list_troubled_routes(response: Any) -> list[Any]:
    """The routes that have a problem, or send to a target that has one."""
    components = {tuple(item["component"].split(".")[:2]) for item in response["problems"]}
    targets = {
        item["name"]
        for item in response["targets"]
        if item["failing"]
        or item["dead"]
        or item["parked"]
        or _is_paused_by_bus(item)
        or ("target", item["name"]) in components
    }
    names = {item["name"] for item in response["held"]} | {parts[-1] for parts in components if parts[0] != "target"}
    return [item for item in response["routes"] if item["name"] in names or targets & set(item.get("to", ()))]


def format_contacts(routes: Iterable[Any]) -> Iterator[str]:
    """A line for each route that has a contact or a runbook."""
    for item in routes:
        if item.get("contact") or item.get("runbook"):
            known = [f"{key} {item[key]}" for key in ("owner", "contact", "runbook") if item[key]]
            yield f"route {item['name']}: {', '.join(known)}"


def next_command(response: Any) -> str:
    """The command that helps first. What holds up deliveries now comes before what has failed in the past."""
    targets = response["targets"]
    halted = [
        _halt_command(item)
        for kind in ("restore", "broker", "bus", "absent", "probed", "down")
        for item in targets
        if item["halt"] is not None and item["halt"]["kind"] == kind
    ]
    failing = ["esb waiting"] if any(item["failing"] for item in targets) else []
    held = [
        f"esb {kind} list" for kind in STATE_OF_KIND if any(item.get(kind) for item in [*targets, *response["held"]])
    ]
    return next(iter([*halted, *failing, *held]), "esb messages") if response["running"] else "esb run"


def _halt_command(target: Any) -> str:
    """A retry policy may park rejected deliveries, and an operator may have dealt with all of them."""
    command, name = str(target["halt"]["type"]), target["name"]
    if not command.startswith("esb dead list") or target["dead"]:
        return command
    return f"esb parked list --target {name}" if target["parked"] else f"esb resume target {name}"
