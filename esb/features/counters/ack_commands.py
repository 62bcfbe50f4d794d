"""`esb acks`: lists and closes the interchanges that are refused or not acknowledged."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from esb.cli.client import call_api
from esb.cli.options import config_option, json_option, table_options
from esb.cli.output import print_next, print_response, print_table
from esb.cli.terminal import print_line


@click.group(invoke_without_command=True, epilog="Example: esb acks")
@click.option("--limit", type=click.IntRange(min=1), default=100, show_default=True, help="The most rows.")
@config_option
@table_options
@click.pass_context
def acks(context: click.Context, limit: int, file: Path | None, as_json: bool) -> None:
    """List the interchanges that a partner has refused, and those that wait for their acknowledgement."""
    context.obj = file
    if context.invoked_subcommand is not None:
        return
    response = call_api(file, "GET", "/acks", {"limit": limit})
    print_response(response, as_json, _print_acks)
    print_next(response)


def _print_acks(response: Any) -> None:
    rows = [
        [item["id"], item["state"], item["title"], item["target"], _messages(item), item["due"], item["reason"]]
        for item in response["acks"]
    ]
    print_table(rows, ["id", "state", "what", "target", "message", "due", "reason"])


def _messages(item: Any) -> str:
    first, *others = item["messages"]
    return f"{first} and {len(others)} more" if others else str(first)


@acks.command("close", epilog='Example: esb acks close --target shop --reason "confirmed by phone"')
@click.argument("ids", metavar="[ID]...", nargs=-1)
@click.option("--target", metavar="NAME", help="All refused and overdue interchanges of this target.")
@click.option("--reason", "--why", "reason", required=True, help="The reason; stored in the journal of actions.")
@config_option
@json_option
@click.pass_context
def close_acks(
    context: click.Context, ids: tuple[str, ...], target: str | None, reason: str, file: Path | None, as_json: bool
) -> None:
    """End the problem of interchanges, or the wait for their acknowledgements. Nothing is sent again."""
    response = call_api(file or context.obj, "POST", "/acks/close", {"ids": ids, "target": target, "reason": reason})
    print_response(response, as_json, lambda result: print_line(f"closed: {result['closed']}"))
    print_next(response)
