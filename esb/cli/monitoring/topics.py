"""`esb topics`: lists topics and subscriptions, and replays events."""

from pathlib import Path

import click

from esb.cli.client import call_api
from esb.cli.options import config_option, json_option, table_options
from esb.cli.output import print_table, print_with_next
from esb.cli.terminal import print_line
from esb.errors import counted
lazy from esb.admin.operation.topics import TopicList, list_topics
lazy from esb.admin.operation.topics import replay_subscription as replay_subscription_handler
lazy from esb.admin.request_types import ReplayEventsRequest


@click.group(invoke_without_command=True, epilog="Example: esb topics")
@config_option
@table_options
@click.pass_context
def topics(context: click.Context, file: Path | None, as_json: bool) -> None:
    """List topics with their stored events, and subscriptions with their unread events."""
    if context.invoked_subcommand is None:
        response = call_api(file, list_topics)
        print_with_next(response, as_json, _print_topics)


def _print_topics(response: TopicList) -> None:
    topics = [[item["name"], item["events"], item["oldest"], item["about"]] for item in response["topics"]]
    print_table(topics, ["topic", "events", "oldest", "about"])
    print_line()
    subscriptions = [
        [item["name"], item["topic"], item["route"], item["lag"], item["oldest"]] for item in response["subscriptions"]
    ]
    print_table(subscriptions, ["subscription", "topic", "route", "lag", "oldest"])


@topics.command("replay", epilog="Example: esb topics replay billing --from 2026-03-01T02:10:00+01:00")
@click.argument("name", metavar="SUBSCRIPTION")
@click.option("--from", "since", required=True, metavar="TIME", help='The start: a time, or "earliest".')
@click.option("--reason", "--why", "reason", help="The reason, which the audit log records.")
@config_option
@json_option
def replay_subscription(name: str, since: str, reason: str | None, file: Path | None, as_json: bool) -> None:
    """Send the events since a given time to one subscription again. They become new messages of its route, so its
    targets get them again. A route with `once` recognizes them as duplicates.
    """
    request = ReplayEventsRequest(name=name, since=since, reason=reason or "")
    response = call_api(file, replay_subscription_handler, request)
    events = counted(response["events"], "event")
    print_with_next(response, as_json, lambda result: print_line(f"{result['replayed']} gets {events} again"))
