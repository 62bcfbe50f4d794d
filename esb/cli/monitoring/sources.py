"""`esb sources`: shows the positions and the lag of sources, starts a source, and resets a position."""

from pathlib import Path
from typing import Any, Unpack
from uuid import uuid4

import click

from esb.cli.client import call_api
from esb.cli.local_time import format_span
from esb.cli.options import config_option, json_option, table_options
from esb.cli.output import print_response, print_table, print_with_next
from esb.cli.terminal import print_line
from esb.errors import counted
from esb.redaction import printable
lazy from esb.admin.monitoring.source_lag import SourceLag
lazy from esb.admin.operation.source_seek import SourceSought, seek_source
lazy from esb.admin.operation.sources import SourceList, SourcePosition, list_sources
lazy from esb.admin.operation.sources import reset_source as reset_source_handler
lazy from esb.admin.operation.sources import run_source as run_source_handler
lazy from esb.admin.request_types import ResetSourceRequest, RunSourceRequest, SeekSourceRequest


@click.group(invoke_without_command=True, epilog="Example: esb sources")
@config_option
@table_options
@click.pass_context
def sources(context: click.Context, file: Path | None, as_json: bool) -> None:
    """Show the saved position of each source that has one, by partition for a broker, and its lag."""
    if context.invoked_subcommand is None:
        response = call_api(file, list_sources)
        print_response(response, as_json, _print_sources)


def describe_lag(item: SourceLag) -> str:
    """The lag of a source with the time until it is caught up."""
    if item["lag"] is None:
        return f"unknown ({printable(item['error'])})" if item["error"] else "unknown"
    if not item["lag"]:
        return "0"
    outlook = "not shrinking" if item["catch_up_s"] is None else f"caught up in {format_span(item['catch_up_s'])}"
    return f"{counted(item['lag'], 'message')}, {outlook}"


def _print_sources(response: SourceList) -> None:
    if not response["sources"]:
        print_line("no source has a position or a lag")
        return
    lags = {item["name"]: item for item in response.get("lags", ())}
    rows = [[item["name"], item["kind"], item["running_at"] or item["position"]] for item in response["sources"]]
    if lags:
        rows = [[*row, describe_lag(lags[row[0]]) if row[0] in lags else ""] for row in rows]
    print_table(rows, ["source", "kind", "position", *(["lag"] if lags else [])])
    if partitions := [row for item in response["sources"] for row in _list_partitions(item, lags.get(item["name"]))]:
        print_line()
        print_table(partitions, ["source", "partition", "stored", "next", "lag"])


def _list_partitions(source: SourcePosition, lag: SourceLag | None) -> list[list[Any]]:
    """For each partition the last stored offset, the next offset at the broker, and the lag."""
    columns = (
        source.get("stored_offsets", {}),
        lag.get("offsets", {}) if lag else {},
        lag.get("partitions", {}) if lag else {},
    )
    names = sorted({name for column in columns for name in column}, key=lambda name: (len(name), name))
    return [[source["name"], name, *(column.get(name) for column in columns)] for name in names]


@sources.command("run", epilog="Example: esb sources run stock")
@click.argument("name", metavar="SOURCE")
@click.option("--reason", "--why", "reason", help="The reason, which the audit log records.")
@config_option
@json_option
def run_source(name: str, reason: str | None, file: Path | None, as_json: bool) -> None:
    """Start an export or a poll now, outside its schedule. A poll goes on from its position."""
    response = call_api(file, run_source_handler, RunSourceRequest(name=name, id=uuid4().hex, reason=reason or ""))
    print_with_next(response, as_json, lambda result: print_line(f"{result['started']} is started"))


@sources.command("reset", epilog="Example: esb sources reset orders --set since=2026-03-01")
@click.argument("name", metavar="SOURCE")
@click.option("--set", "pairs", multiple=True, metavar="NAME=VALUE", help="A value instead of the one in `start`.")
@click.option("--offset", metavar="OFFSET", help='For a broker: the next offset to read, "earliest" or "latest".')
@click.option("--time", "at", metavar="TIME", help="For a broker: go on with the first message from this time on.")
@click.option("--partition", metavar="NAME", help="With --offset or --time: only this partition.")
@click.option("--reason", "--why", "reason", help="The reason, which the audit log records.")
@config_option
@json_option
def reset_source(pairs: tuple[str, ...], file: Path | None, as_json: bool, **seek: Unpack[SeekSourceRequest]) -> None:
    """Let a source poll now, from its first page and with the values of `start`. If its `state` uses `item`, it
    recognizes the items that it has taken before. Otherwise they are delivered again, as are the rows of `sql`.
    A RabbitMQ stream takes --set start=VALUE: an offset, a time, "earliest" or "latest".

    With --offset or --time, set the position of a source at its broker. Pause its route first, or stop the bus.
    Messages that are read again are delivered again, and messages that are skipped are never read."""
    if any("=" not in pair for pair in pairs):
        raise click.BadParameter("write NAME=VALUE", param_hint="--set")
    if any(seek.get(name) is not None for name in ("offset", "at", "partition")):
        if pairs:
            raise click.BadParameter("it does not go with --offset, --time or --partition", param_hint="--set")
        sought = call_api(file, seek_source, seek)
        print_with_next(sought, as_json, _print_offsets)
    else:
        values = {key.strip(): value.strip() for key, _, value in (pair.partition("=") for pair in pairs)}
        request = ResetSourceRequest(name=seek["name"], values=values, id=uuid4().hex, reason=seek["reason"] or "")
        response = call_api(file, reset_source_handler, request)
        print_with_next(response, as_json, lambda result: print_line(f"{result['reset']} is at {result['position']}"))


def _print_offsets(response: SourceSought) -> None:
    rows = [[response["reset"], partition, offset] for partition, offset in response["offsets"].items()]
    print_table(rows, ["source", "partition", "next"])
