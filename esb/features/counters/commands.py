"""`esb counters` shows and sets the counters. `esb acks` lists and closes the interchanges that are refused or not
acknowledged."""

import os
from pathlib import Path

import click

from esb.cli.client import call_api
from esb.cli.options import config_option, json_option, table_options
from esb.cli.output import CommandError, print_response, print_table, print_with_next
from esb.cli.terminal import print_line
lazy from esb.admin.request_types import ActionWithReason
lazy from esb.admin.serializers import CounterList
lazy from esb.features.counters import endpoints
lazy from esb.features.counters.acknowledgements import (
    AcksRequest,
    AwaitedJson,
    AwaitedList,
    CloseAcksRequest,
    close_acknowledgements,
    list_acknowledgements,
)
lazy from esb.features.counters.endpoints import SetCounterRequest, list_counters

MAX_CONFIRMED = 10_000
"""The longest list that the admin API returns."""
_REASON_HELP = "The reason, which the audit log records."


@click.group(invoke_without_command=True, epilog="Example: esb acks")
@click.option("--limit", type=click.IntRange(min=1), default=100, show_default=True, help="The most rows.")
@config_option
@table_options
@click.pass_context
def acks(context: click.Context, limit: int, file: Path | None, as_json: bool) -> None:
    """List the interchanges that a partner has refused, and those that wait for their acknowledgement."""
    if context.invoked_subcommand is None:
        response = call_api(file, list_acknowledgements, AcksRequest(limit=limit))
        print_with_next(response, as_json, _print_acks)


def _print_acks(response: AwaitedList) -> None:
    rows = [
        [item["id"], item["state"], item["title"], item["target"], _messages(item), item["due"], item["reason"]]
        for item in response["acks"]
    ]
    print_table(rows, ["id", "state", "what", "target", "message", "due", "reason"])


def _messages(item: AwaitedJson) -> str:
    first, *others = item["messages"]
    return f"{first} and {len(others)} more" if others else str(first)


@acks.command("close", epilog='Example: esb acks close --target shop --reason "confirmed by phone"')
@click.argument("ids", metavar="[ID]...", nargs=-1)
@click.option("--target", metavar="NAME", help="All refused and overdue interchanges of this target.")
@click.option("--reason", "--why", "reason", required=True, help="The reason, which the audit log records.")
@config_option
@json_option
def close_acks(ids: tuple[str, ...], target: str | None, reason: str, file: Path | None, as_json: bool) -> None:
    """Close interchanges: esb no longer reports them, or waits for their acknowledgements. Nothing is sent again."""
    if target is not None and os.isatty(0) and not as_json:
        ids += _confirm_problems(file, target)
        target = None
    response = call_api(file, close_acknowledgements, CloseAcksRequest(ids=list(ids), target=target, reason=reason))
    print_with_next(response, as_json, lambda result: print_line(f"closed: {result['closed']}"))


def _confirm_problems(file: Path | None, target: str) -> tuple[str, ...]:
    """Shows the refused and overdue interchanges of a target, asks whether to close them, and returns their ids.

    Raises CommandError if there are none, or the person declines.
    """
    found = call_api(file, list_acknowledgements, AcksRequest(target=target, limit=MAX_CONFIRMED))
    problems = [item for item in found["acks"] if item["state"] != "waiting"]
    if not problems:
        raise CommandError("no interchange of this target is refused or overdue. See esb acks", 1)
    _print_acks({**found, "acks": problems})
    if not click.confirm("Close these interchanges?", err=True):
        raise CommandError("nothing was closed", 1)
    return tuple(item["id"] for item in problems)


@click.group(invoke_without_command=True, epilog="Example: esb counters")
@config_option
@table_options
@click.pass_context
def counters(context: click.Context, file: Path | None, as_json: bool) -> None:
    """List the counters with the number that each gives next."""
    if context.invoked_subcommand is None:
        response = call_api(file, list_counters)
        print_response(response, as_json, _print_counters)


def _print_counters(response: CounterList) -> None:
    rows = [
        [item["id"], item["number"], item["changed"], "stopped" if item["stopped"] else "counts"]
        for item in response["counters"]
    ]
    print_table(rows, ["counter", "next", "changed", "state"])
    if response["uncertain"]:
        print_line(f"! stopped counters, and new ones, give no number: {response['uncertain']}")
        print_line("next: esb counters set NAME NUMBER for each that was used since, then esb counters confirm")


@counters.command(
    "set", epilog='Example: esb counters set x12/ZZ:MILL/ZZ:SHOP 5001 --reason "the old system ended at 5000"'
)
@click.argument("name")
@click.argument("number", type=int)
@click.option("--reason", "--why", "reason", required=True, help=_REASON_HELP)
@click.option("--lower", is_flag=True, help="Allow a lower number, although numbers may then be given twice.")
@config_option
@json_option
def set_counter(name: str, number: int, reason: str, lower: bool, file: Path | None, as_json: bool) -> None:
    """Set the number that a counter gives next. An unknown name makes a new counter."""
    request = SetCounterRequest(name=name, number=number, reason=reason, lower=lower)
    response = call_api(file, endpoints.set_counter, request)
    before = "it is new" if response["before"] is None else f"not {response['before']}"
    print_with_next(response, as_json, lambda result: print_line(f"{name} gives {number} next; {before}"))


@counters.command("confirm", epilog='Example: esb counters confirm --reason "nothing was sent after the backup"')
@click.option("--reason", "--why", "reason", required=True, help=_REASON_HELP)
@config_option
@json_option
def confirm_counters(reason: str, file: Path | None, as_json: bool) -> None:
    """Let all counters continue from their present numbers. They stop after a restore, or the loss of their node."""
    response = call_api(file, endpoints.confirm_counters, ActionWithReason(reason=reason))
    print_with_next(
        response, as_json, lambda result: print_line(f"stopped counters that continue: {result['confirmed']}")
    )
