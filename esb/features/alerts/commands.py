"""`esb alerts`: lists the incidents of `[alert.*]`, and sends a test notification."""

from pathlib import Path

import click

from esb.cli.client import call_api
from esb.cli.options import config_option, json_option, table_options
from esb.cli.output import CommandError, print_next, print_response, print_table
from esb.cli.terminal import print_line
lazy from esb.features.alerts import endpoints
lazy from esb.features.alerts.endpoints import AlertList, AlertsRequest, TestAlertRequest, list_alerts


@click.group(invoke_without_command=True, epilog="Example: esb alerts --all")
@click.option("--all", "everything", is_flag=True, help="List the last 100 resolved incidents too.")
@config_option
@table_options
@click.pass_context
def alerts(context: click.Context, everything: bool, file: Path | None, as_json: bool) -> None:
    """List the open incidents of the alerts, and who was notified."""
    if context.invoked_subcommand is None:
        response = call_api(file, list_alerts, AlertsRequest(all="1" if everything else None))
        print_response(response, as_json, _print_incidents)


def _print_incidents(response: AlertList) -> None:
    incidents = response["incidents"]
    if not incidents:
        print_line("no incident is open" if response["watched"] else "the configuration has no [alert.NAME]", err=True)
        return
    rows = [
        [
            item["name"],
            "resolved" if item["resolved"] else item["severity"],
            item["since"],
            ",".join(item["notified"]),
            ",".join(item["unsent"]),
            "; ".join([item["summary"], *item["also"]]),
        ]
        for item in incidents
    ]
    print_table(rows, ["incident", "state", "since", "notified", "unsent", "what"])
    if still_open := [item for item in incidents if not item["resolved"]]:
        print_next({"next": min(still_open, key=lambda item: bool(item["severity"] != "failing"))["command"]})


@alerts.command("test", epilog="Example: esb alerts test ops")
@click.argument("channel")
@config_option
@json_option
def send_test(channel: str, file: Path | None, as_json: bool) -> None:
    """Let the running bus send a test notification to one `[notify.NAME]`. Exits with 1 when it is not accepted."""
    response = call_api(file, endpoints.send_test, TestAlertRequest(channel=channel))
    print_response(response, as_json, lambda item: print_line(f"notify.{item['channel']}: {item['said']}"))
    if not response["ok"]:
        raise CommandError("S720 the notification was not sent", 1)
