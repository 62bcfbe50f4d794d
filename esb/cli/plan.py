"""`esb plan`: shows what the configuration on disk would change."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import click

from esb.admin.changes.config_plan import (
    DEFAULT_LAST,
    EFFECT_WORDS,
    BadMove,
    PlanJson,
    build_plan,
    describe_warnings,
    parse_moves,
)
from esb.cli.client import record_view
from esb.cli.config_files import load_config
from esb.cli.message_names import print_impact
from esb.cli.offline_store import read_other_nodes
from esb.cli.options import config_option, table_options
from esb.cli.output import CommandError, print_next, print_other_nodes, print_outdated, print_response, print_table
from esb.cli.running_config import open_running_config
from esb.cli.terminal import print_line
from esb.errors import ConfigError, StoreError


class ShownPlan(PlanJson):
    others: list[str]


@click.command(epilog="Example: esb plan; esb plan --last 500 --json")
@click.option(
    "--last",
    type=click.IntRange(0),
    default=DEFAULT_LAST,
    help="The number of newest messages to test the change with.",
)
@click.option(
    "--move",
    "moves",
    multiple=True,
    metavar="OLD=NEW",
    help="Send deliveries that wait for the removed target OLD to NEW.",
)
@config_option
@table_options
def plan(last: int, moves: tuple[str, ...], file: Path | None, as_json: bool) -> None:
    """Show what the configuration on disk would change: every difference to the running one, whether a restart is
    needed, and the effect on the last messages. Nothing is stored or sent."""
    response = make_plan(file, moves, last)
    print_response(response, as_json, print_plan)
    print_next(response)


def make_plan(file: Path | None, moves: tuple[str, ...], last: int = DEFAULT_LAST) -> ShownPlan:
    """The plan of the configuration on disk."""
    config, registry = load_config(file)
    try:
        with open_running_config(file, config, registry) as running, silence_logging():
            response = build_plan(running, config, registry, last, parse_moves(moves, running.config, config))
    except ConfigError as error:
        raise CommandError(str(error), 2) from error
    except (BadMove, StoreError) as error:
        raise CommandError(f"{error.code} {error}", 2 if isinstance(error, BadMove) else 3) from error
    if shown := [name for group in response["impact"]["groups"] if group["details"] for name in group["examples"]]:
        record_view(config, "esb plan", shown)
    return {**response, "others": read_other_nodes(config.data_folder)}


@contextmanager
def silence_logging() -> Iterator[None]:
    """Disables logging during the block. Errors of replayed messages are part of the response and were logged when the
    messages arrived."""
    before = logging.root.manager.disable
    logging.disable(logging.CRITICAL)
    try:
        yield
    finally:
        logging.disable(before)


def print_plan(response: ShownPlan) -> None:
    """Prints the changes, the warnings and the effect on messages."""
    if response["hash"] is None:
        print_line("nothing changes: this configuration is running", err=True)
        return
    if not response["changes"]:
        print_line("only the text of the configuration changes, not its effect", err=True)
    print_table(
        [
            [EFFECT_WORDS.get(item["how"], item["how"]), item["kind"], item["name"], item["said"]]
            for item in response["changes"]
        ],
        ["how", "what", "name", "change"],
    )
    for line in describe_warnings(response):
        print_line(line)
    print_impact(response["impact"])
    print_outdated(response["as_planned"], when=" after esb apply")
    print_other_nodes(response["others"], "esb plan")
