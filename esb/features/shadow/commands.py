"""`esb compare`: shows where the responses of a new target differ from the responses of the old one."""

from pathlib import Path

import click

from esb.cli.client import call_api
from esb.cli.message_names import print_with_names, typed_file
from esb.cli.options import config_option, table_options
from esb.cli.output import print_with_next
from esb.cli.terminal import print_line
from esb.redaction import printable
lazy from esb.admin.request_types import TargetAction
lazy from esb.features.shadow.endpoints import ComparedRequest, Comparisons, list_comparisons, reset_comparison


@click.command(epilog="Example: esb compare; esb compare erp --anew")
@click.argument("target", required=False)
@config_option
@table_options
@click.option("--anew", is_flag=True, help="Reset the counters of this target, for example after a correction.")
def compare(target: str | None, file: Path | None, as_json: bool, anew: bool) -> None:
    """Show the differences between the responses of an old and a new target, the most frequent first.

    TARGET is an any_of target with compare = true. Without TARGET all of them are shown.
    """
    if anew:
        if target is None:
            raise click.UsageError("the target is missing: write esb compare TARGET --anew")
        forgotten = call_api(file, reset_comparison, TargetAction(target=target))
        print_with_next(
            forgotten, as_json, lambda result: print_line(f"the counters of {result['forgotten']} were reset")
        )
    else:
        response = call_api(file, list_comparisons, ComparedRequest(target=target or None))
        print_with_next(response, as_json, _print_comparisons)


def _print_comparisons(response: Comparisons) -> None:
    if not response["targets"]:
        print_line("nothing is compared: no any_of target has compare = true")
    for item in response["targets"]:
        since = f" since {item['first']}" if item["first"] else ""
        missed = f", {item['missed']} were not compared" if item["missed"] else ""
        print_line(f"{item['name']}: {item['alike']} equal responses, {item['differ']} different ones{missed}{since}")
        rows = [[row["n"], row["name"], printable(row["example"]), row["message"]] for row in item["differences"]]
        if rows:
            heads = ["responses", "difference in", "last difference", "message"]
            print_with_names(typed_file(), rows, heads, "message")
