"""`esb actions`: lists the journal of actions."""

from pathlib import Path

import click

from esb.cli.client import call_api
from esb.cli.options import config_option, table_options
from esb.cli.output import print_response, print_table
lazy from esb.admin.monitoring.journal import Journal, list_actions
lazy from esb.admin.request_types import JournalRequest


@click.command(epilog="Example: esb actions --limit 10")
@click.option("--limit", type=click.IntRange(1, 10_000), default=50, help="The maximum number; the newest come first.")
@click.option("--who", help="Only actions of this person.")
@click.option("--what", help="Only actions of this kind, such as pause.")
@click.option("--text", help="Only actions with this text in their object or reason.")
@click.option("--since", help="Only actions from this time on, such as 3d or 2026-03-01T02:10:00+01:00.")
@click.option("--until", help="Only actions before this time.")
@config_option
@table_options
def actions(
    limit: int,
    who: str | None,
    what: str | None,
    text: str | None,
    since: str | None,
    until: str | None,
    file: Path | None,
    as_json: bool,
) -> None:
    """List the audit log: who paused, released, discarded, edited or applied what, when and why."""
    request = JournalRequest(limit=limit, who=who, what=what, q=text, since=since, until=until)
    response = call_api(file, list_actions, request)
    print_response(response, as_json, _print_actions)


def _print_actions(response: Journal) -> None:
    rows = [[item[name] for name in ("at", "actor", "what", "object", "why")] for item in response["actions"]]
    print_table(rows, ["time", "who", "action", "object", "why"])
