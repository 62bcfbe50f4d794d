"""`esb waiting`: lists the backlog, makes it due now, or plans it again."""

from pathlib import Path

import click

from esb.cli.cli_part import add_verbs
from esb.cli.client import call_api
from esb.cli.message_names import print_with_names, typed_file
from esb.cli.monitoring.status import print_forecast, print_open_groups
from esb.cli.operate import print_due
from esb.cli.options import config_option, json_option, table_options
from esb.cli.output import CommandError, print_table, print_with_next
from esb.cli.terminal import print_line
lazy from esb.admin.messages.backlog import WaitingList
lazy from esb.admin.messages.message_view import list_waiting
lazy from esb.admin.operation.targets import retry_now
lazy from esb.admin.request_types import TargetAction, WaitingRequest


@click.group(invoke_without_command=True, epilog="Example: esb waiting --target erp")
@config_option
@table_options
@click.option("--target", help="Only this target.")
@click.option("--limit", type=int, default=50, help="List at most this many items.")
@click.option("--fail-if-any", is_flag=True, help="Exit with 1 when anything waits.")
@click.pass_context
def waiting(
    context: click.Context, file: Path | None, as_json: bool, target: str | None, limit: int, fail_if_any: bool
) -> None:
    """List the deliveries and messages that are waiting, with the reason and what you can do. To retry them at once,
    type `esb waiting now TARGET`."""
    if context.invoked_subcommand is None:
        response = call_api(file, list_waiting, WaitingRequest(target=target, limit=limit))
        print_with_next(response, as_json, _print_waiting)
        if fail_if_any and (response["groups"] or response["messages"]):
            raise CommandError("there are waiting deliveries or messages", 1)


def _print_waiting(response: WaitingList) -> None:
    if not (response["groups"] or response["messages"] or response["deliveries"]):
        print_line("nothing waits")
        print_open_groups(response)
        return
    print_table(
        [
            [item["waiting"], item["target"], item["next"], item.get("since"), item.get("why"), item.get("do")]
            for item in response["groups"]
        ],
        ["waiting", "target", "next try", "since", "why", "what to do"],
    )
    for group in response["groups"]:
        print_forecast(group["target"], group["waiting"], group.get("pace"))
    print_line()
    rows = [
        [
            item["id"],
            item.get("attempts", 0),
            *(item["waits"] and item["waits"][name] for name in ("until", "since", "why", "do")),
        ]
        for item in [*response["messages"], *response["deliveries"]]
    ]
    print_with_names(typed_file(), rows, ["id", "attempts", "next try", "since", "why", "what to do"], "id")
    print_open_groups(response)


add_verbs(waiting)


@waiting.command("now", epilog="Example: esb waiting now erp")
@click.argument("target")
@config_option
@json_option
def waiting_now(target: str, file: Path | None, as_json: bool) -> None:
    """Retry all waiting deliveries of a target now, for example when the target works again."""
    response = call_api(file, retry_now, TargetAction(target=target))
    print_with_next(response, as_json, print_due)
