"""`nodes reclaim`: list the nodes of the group, remove one, and send deliveries again that the broker has lost."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from esb.cli.client import call_api
from esb.cli.local_time import with_local_times
from esb.cli.options import config_option, json_option, table_options
from esb.cli.output import print_next, print_response, print_table
from esb.cli.terminal import print_line
from esb.errors import counted

if TYPE_CHECKING:
    from esb.admin.serializers import Forgotten
    from esb.features.cluster.endpoints import NodeList, Reclaimed


@click.group(invoke_without_command=True, epilog="Example: esb nodes")
@config_option
@table_options
@click.pass_context
def nodes(context: click.Context, file: Path | None, as_json: bool) -> None:
    """List the nodes of the group, as this node knows them: whether each is up, silent (it died or hangs) or stopped,
    since when, and its configuration."""
    context.obj = file
    if context.invoked_subcommand is not None:
        return
    response: NodeList = call_api(file, "GET", "/nodes", local=False)
    rows = [
        [item["name"], item["why"] or item["state"], item["heard"], item["table"][:12], item["id"]]
        for item in with_local_times(response)["nodes"]
    ]
    print_response(
        response, as_json, lambda result: print_table(rows, ["node", "state", "last seen", "configuration", "id"])
    )
    print_next(response)


@nodes.command("forget", epilog="Example: esb nodes forget mq-3")
@click.argument("name", metavar="NODE")
@click.option("--reason", "--why", "reason", help="The reason; stored in the journal of actions.")
@click.option(
    "--though-it-may-live", "may_be_alive", is_flag=True, help="Remove the node even if it may still be running."
)
@config_option
@json_option
@click.pass_context
def forget(
    context: click.Context, name: str, reason: str | None, may_be_alive: bool, file: Path | None, as_json: bool
) -> None:
    """Remove a node from the group that will never come back. Deliveries that are only in its store are lost."""
    request = {"name": name, "reason": reason, "unheard": may_be_alive or None}
    response: Forgotten = call_api(file or context.obj, "POST", "/nodes/forget", request, local=False)
    print_response(response, as_json, lambda result: print_line(f"removed {result['forgotten']}"))
    print_next(response)


@click.command(epilog="Example: esb reclaim erp")
@click.argument("target")
@config_option
@json_option
def reclaim(target: str, file: Path | None, as_json: bool) -> None:
    """Send all deliveries again that the broker had for a target, with the same IDs. Use it when the broker has lost
    them. A target that recognizes duplicates ignores repeated deliveries; another one may process them twice."""
    response: Reclaimed = call_api(file, "POST", "/reclaim", {"target": target}, local=False)
    due = counted(response["reclaimed"], "delivery is", "deliveries are")
    print_response(response, as_json, lambda result: print_line(f"{due} due again"))
    print_next(response)
