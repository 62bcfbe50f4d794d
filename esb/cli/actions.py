"""`esb actions`: lists the journal of actions."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from esb.cli.client import call_api
from esb.cli.options import config_option, table_options
from esb.cli.output import print_response, print_table


@click.command(epilog="Example: esb actions --limit 10")
@click.option("--limit", type=click.IntRange(1, 10_000), default=50, help="The maximum number; the newest come first.")
@config_option
@table_options
def actions(limit: int, file: Path | None, as_json: bool) -> None:
    """List the journal of actions: who paused, released, discarded, edited or applied what, when and why."""
    print_response(call_api(file, "GET", "/actions", {"limit": limit}), as_json, _print_actions)


def _print_actions(response: Any) -> None:
    rows = [[item[name] for name in ("at", "actor", "what", "object", "why")] for item in response["actions"]]
    print_table(rows, ["time", "who", "action", "object", "why"])
