"""`esb replays`: shows the progress of replays, and stops one."""

import secrets
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, cast

import click

from esb.admin.api.merge_rules import gaps_of
from esb.admin.held.outcome_words import describe_counts, describe_resumed, describe_targets
from esb.cli.client import call_api
from esb.cli.connection import BusConfig
from esb.cli.message_names import read_names, typed_file
from esb.cli.options import config_option, json_option, table_options
from esb.cli.output import CommandError, print_response, print_table, print_with_next
from esb.cli.terminal import print_line, print_lines
from esb.features.replay.defaults import describe_replaced
from esb.redaction import printable
lazy from esb.admin.request_types import Named
lazy from esb.features.replay import handlers
lazy from esb.features.replay.handlers import ReplayJson, ReplayList, ReplayStopped, start_replay
lazy from esb.features.replay.requests import StartReplayRequest, StopReplayRequest

POLL_S = 0.2
REPORT_S = 2.0
"""Seconds between two lines about a replay that runs."""


@click.group(epilog="Example: esb replays list")
@config_option
def replays(file: Path | None) -> None:
    """List, show or stop replays, whether a command or the page has started them."""


@replays.command("list", epilog="Example: esb replays list")
@config_option
@table_options
def list_replays(file: Path | None, as_json: bool) -> None:
    """List the replays with their progress, the newest first."""
    response = call_api(file, handlers.list_replays)
    print_response(response, as_json, _print_list)


@replays.command("show", epilog="Example: esb replays show NAME")
@click.argument("name")
@config_option
@json_option
def show_replay(name: str, file: Path | None, as_json: bool) -> None:
    """Show the progress of one replay, and why it ended."""
    response = call_api(file, handlers.show_replay, Named(name=name))
    print_response(response, as_json, _print_replay)


@replays.command("stop", epilog="Example: esb replays stop NAME")
@click.argument("name")
@config_option
@json_option
def stop_replay(name: str, file: Path | None, as_json: bool) -> None:
    """Stop a running or interrupted replay. Items that were sent are still delivered. The others stay as they are."""
    response = _stop(file, name)
    print_with_next(
        response, as_json, lambda found: print_line("stopped" if found["stopped"] else "it had ended before")
    )


def has_interrupted(config: BusConfig | Path | None) -> bool:
    """Whether the status names an interrupted replay. It is false if the user cannot read the replays."""
    with suppress(CommandError):
        listed = call_api(config, handlers.list_replays, local=False)
        return any(run.get("unfinished") for run in listed["replays"])
    return False


def make_start_request(selection: Mapping[str, object], ids: Sequence[str]) -> StartReplayRequest:
    """The request for a new replay of these items, which the options of a command have selected."""
    request = cast(StartReplayRequest, {name: value for name, value in selection.items() if name != "first_time"})
    return {**request, "name": secrets.token_hex(6), "ids": list(ids), "all": not request.get("ids")}


def close_interrupted(file: Path | None, request: StartReplayRequest) -> None:
    """Clears an interrupted replay from the status, by starting a replay without items in its place."""
    if has_interrupted(file):
        with suppress(CommandError):
            call_api(file, start_replay, request, local=False)


def follow_replay(config: BusConfig, name: str) -> ReplayJson:
    """Reports the progress until the replay ends. Ctrl-C stops it."""
    next_report = time.monotonic() + REPORT_S
    try:
        while (run := _read(config, name))["phase"] == "running":
            if time.monotonic() >= next_report:
                next_report = time.monotonic() + REPORT_S
                print_line(
                    f"{run['replayed']} of {run['selected']} sent. To stop: Ctrl-C or esb replays stop {name}", err=True
                )
            time.sleep(POLL_S)
    except KeyboardInterrupt:
        _stop(config, name)
        return _read(config, name)
    return run


def _read(config: BusConfig, name: str) -> ReplayJson:
    run = call_api(config, handlers.show_replay, Named(name=name))
    if any(item["name"].startswith("worker") for item in gaps_of(run).get("absent", ())) and run["phase"] != "running":
        raise CommandError(f"the progress of a worker is not known: esb replays show {name}", 1)
    return run


def _stop(file: Path | BusConfig | None, name: str) -> ReplayStopped:
    return call_api(file, handlers.stop_replay, StopReplayRequest(name=name))


def _print_list(response: ReplayList) -> None:
    runs = sorted(response["replays"], key=lambda run: run["started"], reverse=True)
    names: Final = ("name", "started", "actor", "kind", "phase", "selected", "replayed", "left", "rate")
    heads = ["name", "started", "who", "kind", "state", "selected", "sent", "left", "rate"]
    print_table([[run[name] for name in names] for run in runs], heads)


def _print_replay(run: ReplayJson) -> None:
    rate = "" if "lookup" in run["selection"] else f" --rate {run['rate']}"
    print_line(f"{run['name']}  {run['phase']}  {printable(run['command'])}{rate}")
    print_line(f"{run['selected']} selected, {run['left']} left")
    print_progress(run)


def print_progress(run: ReplayJson) -> None:
    """Prints the progress of a replay and its failures."""
    print_line(f"{run['replayed']} replayed")
    print_lines(map(describe_resumed, run.get("resumed", ())))
    if run.get("arrived") or run.get("waiting") or run.get("held"):
        print_lines([describe_counts(run), *describe_targets(run)])
    if run["had"]:
        print_line(f"{run['had']} not sent: the target already has them, or they were released or discarded")
    if run.get("replaced"):
        print_line(describe_replaced(run["replaced"]))
    if run.get("overtaken"):
        print_line(f"! {run['overtaken']} sent after a later message with the same key")
    if run.get("too_late"):
        print_line(f"! {run['too_late']} left out because of a later message with the same key. --overwrite sends them")
    if run.get("skipped", 0) > run.get("replaced", 0) + run.get("too_late", 0):
        why = "they would fail in processing, need a choice, or cannot be reprocessed"
        print_line(
            f"{run['skipped']} not sent" + ("" if run.get("phase") == "done" and run.get("note") else f": {why}")
        )
    if run.get("note"):
        print_line(f"! {printable(run['note'])}")
    names = read_names(typed_file(), [item["id"] for item in (*run["failed"], *run["open"])])
    print_lines(f"! {names.label(item['id'])} failed again: {printable(item['reason'])}" for item in run["failed"])
    for late in run["open"]:
        why = f"{late['target'] or 'its route'} is slow or has a long backlog. Use a longer --wait"
        print_line(f"{names.label(late['id'])} has no outcome yet: {why}")
