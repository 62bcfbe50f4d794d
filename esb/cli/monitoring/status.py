"""`esb status` and `esb account`: show the state of the bus, and check the accounting."""

import io
import os
import shutil
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import redirect_stdout
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any, Final

import click

from esb.admin.monitoring.backlog_forecast import PaceJson, forecast_end
from esb.admin.monitoring.incidents import restore_reasons
from esb.admin.monitoring.part_states import complete_status, find_states
from esb.cli.bus_config import describe_wrong_environment, find_bus
from esb.cli.cli_part import esb_cli
from esb.cli.client import call_api
from esb.cli.local_time import format_age, format_span, with_local_times
from esb.cli.monitoring.sources import describe_lag
from esb.cli.monitoring.status_problems import (
    format_contacts,
    list_information,
    list_problems,
    list_troubled_routes,
    needs_attention,
    next_command,
)
from esb.cli.options import config_option, table_options
from esb.cli.output import CommandError, is_interactive, print_next, print_response, print_table
from esb.cli.terminal import print_line, print_lines, print_text
from esb.errors import counted
from esb.hooks import call_hook
lazy from esb.admin.messages.backlog import WaitingList
lazy from esb.admin.monitoring.bus_status import BusStatus
lazy from esb.admin.monitoring.part_status import RouteStatus, TargetStatus
lazy from esb.admin.monitoring.status import Accounting, check_accounting, read_status

HEALTH_CHECK_WAIT_S: Final = 1.0
"""How long `--running` waits while the bus checks changed files. A health check has a time limit."""
CLOSING_ROWS: Final = 3
"""Rows of the screen for the next command, the remark on a stopped bus, and the prompt."""


@click.command(epilog="Example: esb status --json")
@config_option
@table_options
@click.option(
    "--all", "is_unfolded", is_flag=True, help="List every route and target, and the notes that need no action."
)
@click.option("--html", is_flag=True, help="Print the status page as one HTML file.")
@click.option("--running", is_flag=True, help="Exit with 3 when the bus is not running, for a health check.")
@click.option(
    "--fail-if-any", is_flag=True, help="Exit with 1 when there is a problem (a line with !) or the bus is stopped."
)
def status(file: Path | None, as_json: bool, is_unfolded: bool, html: bool, running: bool, fail_if_any: bool) -> None:
    """Show routes, targets, waiting deliveries and problems. If they do not fit on the screen, idle routes and
    targets are left out, and the problems come last."""
    config = find_bus(file, wait_s=HEALTH_CHECK_WAIT_S)[0] if running else file
    response = call_api(config, read_status, local=not running)
    if html:
        print_text(_render_html(file, response))
    else:
        print_response(complete_status(response), as_json, partial(_print_status, is_unfolded=is_unfolded))
        if not response["running"]:
            print_line("the bus is stopped. These figures are from its store", err=True)
        elif other := describe_wrong_environment(response):
            print_line(f"! {other}", err=True)
    if fail_if_any and needs_attention(response):
        raise CommandError("the bus needs attention", 1)


def _render_html(file: Path | None, response: BusStatus) -> str:
    for part in call_hook(esb_cli):
        if part.render_status is not None:
            return part.render_status(file, response)
    raise CommandError("--html needs the web page, which this installation lacks", 2)


def _print_status(response: BusStatus, is_unfolded: bool) -> None:
    state = "running" if response["running"] else "stopped"
    head = f"{response['bus']}: {state}, {Path(response['table']).name} {response['hash'][:12]}"
    environment = response["environment"]
    if environment and os.isatty(1):
        head += f", environment {environment}"
    elif environment:
        print_line(f"environment {environment}", err=True)
    problems = list_problems(response)
    remarks = [
        *_list_canary(response),
        *format_contacts(list_troubled_routes(response)),
        *(f"{draft['title']}: {draft['command']}" for draft in response.get("drafts", ())),
        *_list_paused_connections(response),
        *(_list_states(response) if is_unfolded else ()),
        *list_information(response, is_unfolded),
    ]
    lines = [head, *problems, *remarks]
    if not os.isatty(1) or _fits_screen([*lines, *_format_figures(response)]):
        print_lines(lines)
        _print_figures(response)
    elif is_unfolded:
        print_lines([*_format_figures(response), *remarks, head, *problems])
    else:
        details = [*remarks, *_format_figures(_without_idle_parts(response))]
        totals = _format_totals(response, len(problems))
        end = _cut_to_screen([head, "..."], problems, totals)
        print_lines([head, *_cut_to_screen([head], details, end)])
    print_next({"next": next_command(response)})


def _fits_screen(lines: Sequence[str]) -> bool:
    width, height = shutil.get_terminal_size()
    return sum(1 + max(len(line) - 1, 0) // width for line in lines) <= height - CLOSING_ROWS


def _cut_to_screen(above: Sequence[str], lines: Sequence[str], end: Sequence[str]) -> list[str]:
    """Returns as many `lines` as fit on the screen below the lines `above`, and then the `end`, which always stays."""
    for count in range(len(lines)):
        if not _fits_screen([*above, *lines[: count + 1], "...", *end]):
            return [*lines[:count], "...", *end]
    return [*lines, *end]


def _list_canary(response: BusStatus) -> list[str]:
    canary = response.get("canary")
    return [f"{canary['title']}: esb canary status"] if canary and canary.get("title") else []


def _list_paused_connections(response: BusStatus) -> list[str]:
    lines = []
    for item in response.get("named_connections", ()):
        if item.get("paused"):
            end = item["paused_until"] or f"esb resume connection {item['name']}"
            lines.append(f"connection {item['name']} is paused until {end}: {item['paused']}")
    return lines


def _list_states(response: BusStatus) -> Iterator[str]:
    """A line for each route, target and connection that is in trouble, paused or off."""
    for component, state in find_states(response).items():
        if state.cause is not None:
            since = f" since {state.since}" if state.since else ""
            owner = f", owner {state.owner}" if state.owner else ""
            yield f"{component.replace('.', ' ', 1)}: {state.word}{since}{owner}"


def _without_idle_parts(response: BusStatus) -> BusStatus:
    """Returns the status with only the routes, targets and sources that are paused, fail, or have waiting or held
    items.
    """
    signs = ("paused", "stopped", "open", "waiting", "in_turn", "parked", "dead", "review_overdue")
    held = {item["name"] for item in response.get("held", ())}
    return {
        **response,
        "routes": [item for item in response["routes"] if item["name"] in held or any(map(item.get, signs))],
        "targets": [item for item in response["targets"] if any(map(item.get, signs))],
        "lags": [item for item in response.get("lags", ()) if item["lag"] or item["error"]],
        "probes": [item for item in response["probes"] if not item["ok"]],
        "connections": [],
    }


def _format_totals(response: BusStatus, problems: int) -> list[str]:
    held = sum(_count_held(item) for item in response["targets"])
    return [
        _format_sums("route", response["routes"], "accepted", "open"),
        _format_sums("target", response["targets"], "delivered", "waiting") + f", {held} held",
        f"{counted(problems, 'problem') + '; ' if problems else ''}esb status --all lists every route and target",
    ]


def _format_sums(noun: str, parts: Sequence[Mapping[str, Any]], *fields: str) -> str:
    paused = sum(bool(item["paused"]) for item in parts)
    sums = (f"{sum(item[field] for item in parts)} {field}" for field in fields)
    return f"{counted(len(parts), noun)}{f' ({paused} paused)' if paused else ''}: {', '.join(sums)}"


def _format_figures(response: BusStatus) -> list[str]:
    with redirect_stdout(io.StringIO()) as output:
        _print_figures(response)
    return output.getvalue().strip().splitlines()


def _count_held(target: TargetStatus) -> int:
    return target["parked"] + target["dead"]


def _format_states(states: Mapping[str, int]) -> str:
    shown: Counter[str] = Counter()
    for state, count in states.items():
        is_held = state in ("quarantined", "unmatched", "dead")
        shown["held" if is_held and is_interactive() else state] += count
    return " ".join(f"{state}={count}" for state, count in shown.items())


def _print_figures(response: BusStatus) -> None:
    """Prints the tables of routes and targets, then backlogs, lags, probes and recent activity.

    A terminal gets one figure for held items. A pipe gets a figure for each kind, because scripts read them.
    """
    restored = restore_reasons(response)
    routes = [
        [
            item["name"],
            item["accepted"],
            item["open"],
            _format_states(item["states"]),
            _pause_reason(item, restored),
        ]
        for item in response["routes"]
    ]
    print_table(
        routes, ["route", "accepted", "open", "states", "paused"], with_headers=bool(routes) or not os.isatty(1)
    )
    print_line()
    targets = [
        [
            item["name"],
            item["delivered"],
            item["waiting"],
            *([_count_held(item)] if is_interactive() else [item["parked"], item["dead"]]),
            format_age(item["oldest"]) if item["oldest"] and is_interactive() else item["oldest"],
            _pause_reason(item, restored),
        ]
        for item in response["targets"]
    ]
    print_table(
        targets,
        ["target", "delivered", "waiting", "held", "oldest", "paused"],
        with_headers=bool(targets) or not os.isatty(1),
    )
    for item in response["targets"]:
        if in_turn := item.get("in_turn"):
            waiting = counted(in_turn, "more message waits for its turn", "more messages wait for their turn")
            print_line(f"backlog of {item['name']}: {waiting} (order_by of a route)")
        else:
            print_forecast(item["name"], item["waiting"], item.get("pace"))
        if item["in_broker"]:
            verb = "is" if item["in_broker"] == 1 else "are"
            print_line(f"{counted(item['in_broker'], 'delivery', 'deliveries')} to {item['name']} {verb} in the broker")
    print_open_groups(response)
    _print_lags(response)
    if connections := response.get("connections"):
        print_line("open connections: " + ", ".join(f"{item['name']} {item['open']}" for item in connections))
    _print_comparisons(response)
    for route in response["routes"]:
        if route["polled_by"]:
            print_line(f"the sources of {route['name']} are polled by {', '.join(route['polled_by'])}")
    for probe in response["probes"]:
        print_line(f"probe {probe['name']} {'passed' if probe['ok'] else 'FAILED'} at {probe['last']}")
    _print_activity(response)


def print_forecast(target: str, waiting: int, pace: PaceJson | None) -> None:
    """Prints when a backlog will be empty, or why that is unknown."""
    if not waiting or not pace:
        return
    end = forecast_end(waiting, pace)
    if end.seconds is None:
        print_line(f"backlog of {target}: no end is known ({end.basis})")
    else:
        when = f"in {format_span(end.seconds)} at the earliest" if end.is_earliest else f"in {format_span(end.seconds)}"
        print_line(f"backlog of {target}: empty {when} ({end.basis})")


def _print_lags(response: BusStatus) -> None:
    """Prints the messages that wait in topics and at brokers. A stopped bus asks no broker."""
    for item in response.get("subscriptions", ()):
        if item["lag"]:
            oldest = f", the oldest from {item['oldest']}" if item["oldest"] else ""
            print_line(f"{item['name']} has {counted(item['lag'], 'unread event')}{oldest}")
    if not response["running"]:
        return
    for source in response.get("lags", ()):
        print_line(f"lag of {source['name']}: {describe_lag(source)}")


def _print_comparisons(response: BusStatus) -> None:
    """Prints how many responses of new targets differ from the old ones."""
    for item in response["compared"]:
        if item["differ"]:
            count = sum(item[key] for key in ("alike", "differ"))
            print_line(
                f"{item['differ']} of {count} responses differ between the targets of {item['name']}: "
                f"esb compare {item['name']}"
            )


def print_open_groups(response: BusStatus | WaitingList) -> None:
    """Prints the messages that wait for other messages."""
    for item in response["rounds"]:
        groups = counted(item["open"], "group")
        print_line(
            f"{item['step']} of {item['route']} has {groups} open since {item['oldest']}, messages in it: "
            f"{item['held']}"
        )


def _print_activity(response: BusStatus) -> None:
    """Prints the start of the bus, and a line with the times of each route that has any."""
    if started := response.get("started"):
        print_line(f"started {_with_age(started)}")
    for item in response["routes"]:
        if times := list(_list_route_times(item)):
            print_line(f"route {item['name']}: {', '.join(times)}")


def _list_route_times(route: RouteStatus) -> Iterator[str]:
    if known := [time for time in (route.get("last"), route.get("last_hour")) if time]:
        last = max(known, key=datetime.fromisoformat)  # workers and nodes may give both
        yield f"last message {'' if last == route['last'] else 'at or after '}{_with_age(last)}"
    if next_run := route.get("next_run"):
        yield f"next run {_with_age(next_run)}"
    if route.get("review_overdue"):
        yield f"its review was due on {route['review_by']}"


def _with_age(moment: str) -> str:
    return f"{moment} ({format_age(moment)})"


def _pause_reason(item: RouteStatus | TargetStatus, restored: set[str]) -> str:
    """Why a route or a target is paused. The long reason of a restore is in the lines above."""
    if item["stopped"]:
        return f"stopped: {item['stopped']}"
    return "after the restore" if item["paused"] in restored else str(item["paused"])


@click.command(epilog="Example: esb account --json")
@config_option
@table_options
def account(file: Path | None, as_json: bool) -> None:
    """Check the accounting: every accepted message has an outcome or waits. Exits with 1 when the figures do not
    balance."""
    response = call_api(file, check_accounting)
    print_response(response, as_json, _print_accounting)
    if not response["balanced"]:
        raise CommandError("the accounting does not balance", 1)


def _print_accounting(response: Accounting) -> None:
    rows = [
        [
            item["book"],
            item["name"],
            item["came"],
            item["closed"],
            item["left"],
            " ".join(f"{name}={n}" for name, n in sorted(item["entries"].items())),
        ]
        for item in response["books"]
    ]
    print_table(rows, ["counter", "of", "accepted", "finished", "open", "entries"])
    print_lines(response["differences"], prefix="! ")
    lost = with_local_times(response["lost"])
    for loss in lost:
        at = f", as of {loss['at']}" if loss["at"] else ""
        print_line(f"! lost with node {loss['node']}{at}: {loss['summary']}")
    inboxes = response["inboxes"]
    for inbox in inboxes:
        where = f"in the inbox of route {inbox['route']}"
        if inbox["waiting"]:
            print_line(f"waiting {where}, and not counted above: {counted(inbox['waiting'], 'message')}")
        if inbox["lost"]:
            print_line(f"! lost {where}: {counted(inbox['lost'], 'message')}. See esb status")
    has_losses = bool(lost) or any(inbox["lost"] for inbox in inboxes)
    verdict = "balanced" if response["balanced"] else "NOT balanced"
    print_line(f"{verdict}, without what was lost" if has_losses else verdict, err=True)
