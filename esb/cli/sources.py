"""`esb sources`: shows and resets the positions of sources that poll."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from uuid import uuid4

import click

from esb.cli.client import call_api
from esb.cli.options import config_option, json_option, table_options
from esb.cli.output import print_next, print_response, print_table
from esb.cli.terminal import print_line


@click.group(invoke_without_command=True, epilog="Example: esb sources")
@config_option
@table_options
@click.pass_context
def sources(context: click.Context, file: Path | None, as_json: bool) -> None:
    """Show the saved position of each source that polls an API."""
    context.obj = file
    if context.invoked_subcommand is None:
        print_response(call_api(file, "GET", "/sources"), as_json, _print_sources)


def _print_sources(response: Any) -> None:
    rows = [[item["name"], item["kind"], item["running_at"] or item["position"]] for item in response["sources"]]
    if rows:
        print_table(rows, ["source", "kind", "position"])
    else:
        print_line("no source polls an API")


@sources.command("reset", epilog="Example: esb sources reset orders --set since=2026-03-01")
@click.argument("name", metavar="SOURCE")
@click.option("--set", "pairs", multiple=True, metavar="NAME=VALUE", help="A value instead of the one in `start`.")
@click.option("--reason", "--why", "reason", help="The reason; stored in the journal of actions.")
@config_option
@json_option
@click.pass_context
def reset_source(
    context: click.Context, name: str, pairs: tuple[str, ...], reason: str | None, file: Path | None, as_json: bool
) -> None:
    """Let a source poll now, from its first page and with the values of `start`. If its `state` uses `item`, it
    recognizes the items that it has taken before. Otherwise they are delivered again, as are the rows of `sql`."""
    if any("=" not in pair for pair in pairs):
        raise click.BadParameter("write NAME=VALUE", param_hint="--set")
    values = {key.strip(): value.strip() for key, _, value in (pair.partition("=") for pair in pairs)}
    request = {"name": name, "values": values, "id": uuid4().hex, "reason": reason}
    response = call_api(file or context.obj, "POST", "/sources/reset", request)
    print_response(response, as_json, lambda result: print_line(f"{result['reset']} is at {result['position']}"))
    print_next(response)
