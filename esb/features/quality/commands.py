"""`esb quality`: shows the data quality of each route."""

from collections.abc import Sequence
from pathlib import Path

import click

from esb.cli.client import call_api
from esb.cli.options import config_option, json_option, table_options
from esb.cli.output import print_table, print_with_next
from esb.cli.repair.selection import check_later
from esb.cli.terminal import print_line, print_lines
from esb.errors import counted
lazy from esb.admin.serializers import NamedCount
lazy from esb.features.quality.endpoints import (
    AcceptDriftRequest,
    NamedFigures,
    Quality,
    QualityRequest,
    accept_drift,
    score_routes,
)


@click.group(invoke_without_command=True, epilog="Example: esb quality --days 30")
@click.option("--days", type=click.IntRange(1, 90), default=7, help="The number of days, including today.")
@config_option
@table_options
@click.pass_context
def quality(context: click.Context, days: int, file: Path | None, as_json: bool) -> None:
    """Show the data quality of each route and source: accepted, refused, quarantined (by rule), repaired and duplicate
    messages, and the trend."""
    if context.invoked_subcommand is None:
        response = call_api(file, score_routes, QualityRequest(days=days))
        print_with_next(response, as_json, _print_quality)


@quality.command(epilog="Example: esb quality agree orders")
@click.argument("route")
@click.option("--seen", metavar="MARK", help="Leave alone the changes after this `seen` of `status --json`.")
@config_option
@json_option
def agree(route: str, seen: str | None, file: Path | None, as_json: bool) -> None:
    """Accept the reported changes in the messages of a route as normal. They are not reported again."""
    response = call_api(file, accept_drift, AcceptDriftRequest(route=route, seen=seen))
    print_with_next(response, as_json, lambda result: print_line(f"{counted(result['agreed'], 'change')} accepted"))
    check_later(response, "esb quality")


def _print_quality(response: Quality) -> None:
    names = ("name", "accepted", "refused", "quarantined", "repaired", "duplicates")
    rows = []
    for item in response["routes"]:
        figures = map(item.get, names)
        rows.append([*figures, f"{bad_share([item]):.1%}", format_trend(item["days"]), _format_rules(item["rules"])])
        for source in item["sources"]:
            result = source["name"] + (f" ({source['sender']})" if source["sender"] else "")
            figures = map(source.get, names[1:])
            has_parts = item.get("items", item["accepted"]) != item["accepted"]  # they are not counted by source
            share = "" if has_parts else f"{bad_share([source]):.1%}"
            rows.append([f"  {result}", *figures, share, "", _format_rules(source["rules"])])
    print_table(rows, ["route", *names[1:], "bad", "trend", "by rule"])
    for item in response["routes"]:
        if item.get("items", item["accepted"]) != item["accepted"]:
            counts = f"{counted(item['accepted'], 'accepted message')} became {counted(item['items'], 'part')}"
            print_line(f"{item['name']}: {counts}. The columns quarantined, repaired and bad count rows", err=True)
    for route in response["drift"]:
        print_lines(f"! {route['name']}: {new['name']}, since {new['first']}" for new in route["news"])


def _format_rules(rules: Sequence[NamedCount]) -> str:
    return ", ".join(f"{item['name']}: {item['count']}" for item in rules)


def bad_share(days: Sequence[NamedFigures]) -> float:
    """The share of messages that were refused or quarantined. The parts of a split message count in its place."""
    came = sum(day.get("items", day["accepted"]) + day["refused"] for day in days)
    return sum(day["refused"] + day["quarantined"] for day in days) / came if came else 0.0


def format_trend(days: Sequence[NamedFigures]) -> str:
    """Compares the last day with the days before it."""
    if len(days) < 2:
        return ""
    before = bad_share(days[:-1])
    last = bad_share(days[-1:])
    if abs(last - before) < max(0.005, before / 10):
        return "steady"
    return f"{'worse' if last > before else 'better'} ({before:.1%} before, {last:.1%} on {days[-1]['name']})"
