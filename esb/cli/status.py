"""`status account`: shows the state of the bus, and checks the accounting."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from esb.cli.client import call_api
from esb.cli.options import config_option, table_options
from esb.cli.output import CommandError, component_name, print_next, print_response, print_table
from esb.cli.terminal import print_line, print_text

STATE_OF_KIND = {"dead": "dead", "parked": "parked", "quarantine": "quarantined"}
"""The state of an item for each kind of dead letters."""


@click.command(epilog="Example: esb status --json")
@config_option
@table_options
@click.option("--html", is_flag=True, help="Print the status page as one HTML file.")
@click.option("--running", is_flag=True, help="Exit with 3 when the bus is not running, for a health check.")
def status(file: Path | None, as_json: bool, html: bool, running: bool) -> None:
    """Show routes, targets, waiting deliveries and problems."""
    response = call_api(file, "GET", "/status", local=not running)
    if html:
        from esb.admin.status_page import render_status_page

        dead_letters = {
            kind: call_api(file, "GET", "/held/{kind}", {"kind": kind}) for kind in ("dead", "parked", "quarantine")
        }
        print_text(render_status_page(response, call_api(file, "GET", "/account"), dead_letters, inline=True))
        return
    print_response(response, as_json, _print_status)
    if not response["running"]:
        print_line("the bus is stopped; these figures are from its store", err=True)


def _print_status(response: Any) -> None:
    state = "running" if response["running"] else "stopped"
    print_line(f"{response['bus']}: {state}, {Path(response['table']).name} {response['hash'][:12]}")
    _print_problems(response)
    routes = [
        [
            item["name"],
            item["accepted"],
            item["open"],
            " ".join(f"{k}={n}" for k, n in item["states"].items()),
            _pause_reason(item),
        ]
        for item in response["routes"]
    ]
    print_table(routes, ["route", "accepted", "open", "states", "paused"])
    print_line()
    targets = [
        [
            item["name"],
            item["delivered"],
            item["waiting"],
            item["parked"],
            item["dead"],
            item["oldest"],
            _pause_reason(item),
        ]
        for item in response["targets"]
    ]
    print_table(targets, ["target", "delivered", "waiting", "parked", "dead", "oldest", "paused"])
    for item in response["targets"]:
        if item["in_broker"]:
            print_line(f"{item['in_broker']} deliveries to {item['name']} are in the broker")
    print_open_groups(response)
    for item in response.get("subscriptions", ()):
        if item["lag"]:
            oldest = f", the oldest from {item['oldest']}" if item["oldest"] else ""
            print_line(f"{item['name']} has {item['lag']} unread events{oldest}")
    _print_comparisons(response)
    for item in response["routes"]:
        if item["polled_by"]:
            print_line(f"the sources of {item['name']} are polled by {', '.join(item['polled_by'])}")
    for item in response["probes"]:
        print_line(f"probe {item['name']} {'passed' if item['ok'] else 'FAILED'} at {item['last']}")
    print_next({"next": _next_command(response)})


def _print_comparisons(response: Any) -> None:
    """Prints how many responses of new targets differ from the old ones."""
    for item in response["compared"]:
        if item["differ"]:
            count = sum(item[key] for key in ("alike", "differ"))
            print_line(
                f"{item['differ']} of {count} responses differ between the targets of {item['name']}: "
                f"esb compare {item['name']}"
            )


def print_open_groups(response: Any) -> None:
    """Prints the messages that wait for other messages."""
    for item in response["rounds"]:
        groups = "1 group" if item["open"] == 1 else f"{item['open']} groups"
        print_line(
            f"{item['step']} of {item['route']} has {groups} open since {item['oldest']}, messages in it: "
            f"{item['held']}"
        )


def _print_problems(response: Any) -> None:
    """Prints a line for each problem."""
    paused = {f"target.{item['name']}": item["halt"] for item in response["targets"] if _is_paused_by_bus(item)}
    for item in response["problems"]:
        if item["component"] not in paused:
            where = f" at {item['at']}" if item.get("at") else ""
            name = component_name(item["component"])
            print_line(f"! {name} is {item['state']}{where}: {item['reason']}")
    for name, halt in paused.items():
        print_line(f"! {name} is {halt['why']}; {_format_halt_times(halt)}{halt['do']}")
    _print_config_mismatch(response["nodes"])
    _print_failures(response)
    if response["running"] and not response["accepting"]:
        print_line("! the bus was drained and accepts no messages; restart it")
    if response["log_lines_lost"]:
        print_line(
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


def _print_failures(response: Any) -> None:
    """Prints deliveries that keep failing, and items that need attention."""
    for item in response["targets"]:
        if item["failing"]:
            retrying = f"; deliveries that wait for a retry: {item['retrying']}" if item["retrying"] else ""
            print_line(f"! target.{item['name']} fails: {item['failing']}{retrying}")
        if item["dead"]:
            print_line(f"! target.{item['name']} has dead letters: {item['dead']}")
        if item["parked"]:
            print_line(f"! target.{item['name']} has parked deliveries: {item['parked']}")
    for item in response["held"]:
        for kind, state in STATE_OF_KIND.items():
            if item.get(kind):
                state_name = "parked (unmatched)" if kind == "parked" else state
                print_line(f"! route.{item['name']} has {state_name} messages: {item[kind]}")


def _next_command(response: Any) -> str:
    """The next command: for a halt that only a person can end, else for dead letters, else for failing deliveries."""
    halts = [item["halt"] for item in response["targets"] if item["halt"] is not None]
    resume = [halt["type"] for kind in ("restore", "bus") for halt in halts if halt["kind"] == kind]
    kinds = [
        kind for kind in STATE_OF_KIND if any(item.get(kind) for item in [*response["targets"], *response["held"]])
    ]
    failing = ["esb waiting"] if any(item["failing"] for item in response["targets"]) else []
    return next(iter([*resume, *(f"esb {kind} list" for kind in kinds), *failing]), "esb messages")


def _print_config_mismatch(nodes: Any) -> None:
    """Prints which nodes run which configuration, when they differ."""
    nodes_of_config: dict[str, list[str]] = {}
    for item in nodes:
        if item["table"]:
            nodes_of_config.setdefault(item["table"][:12], []).append(item["name"])
    if len(nodes_of_config) > 1:
        text = "; ".join(f"{hash} on {', '.join(sorted(names))}" for hash, names in sorted(nodes_of_config.items()))
        print_line(f"! the nodes run different configurations: {text}")


def _pause_reason(item: Any) -> str:
    """Why a route or a target is paused."""
    return f"stopped: {item['stopped']}" if item["stopped"] else str(item["paused"])


@click.command(epilog="Example: esb account --json")
@config_option
@table_options
def account(file: Path | None, as_json: bool) -> None:
    """Check the accounting: every accepted message has an outcome or waits. Exits with 1 when the figures do not
    balance."""
    response = call_api(file, "GET", "/account")
    print_response(response, as_json, _print_accounting)
    if not response["balanced"]:
        raise CommandError("the accounting does not balance", 1)


def _print_accounting(response: Any) -> None:
    rows = [
        [
            item["book"], item["name"], item["came"], item["closed"], item["left"],
            " ".join(f"{name}={n}" for name, n in sorted(item["entries"].items())),
        ]
        for item in response["books"]
    ]  # fmt: skip
    print_table(rows, ["counter", "of", "accepted", "finished", "open", "entries"])
    for difference in response["differences"]:
        print_line(f"! {difference}")
    print_line("balanced" if response["balanced"] else "NOT balanced", err=True)
