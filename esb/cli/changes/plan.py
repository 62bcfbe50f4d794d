"""`esb plan`: shows what the configuration on disk would change."""

import asyncio
import logging
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import groupby
from pathlib import Path
from typing import Final, TypedDict, cast

import click

from esb.admin.changes.config_plan import (
    DEFAULT_LAST,
    BadMove,
    PlanJson,
    build_plan,
    impact_json,
    parse_moves,
)
from esb.admin.changes.findings import require_answers
from esb.admin.changes.impact_view import ImpactJson
from esb.admin.changes.new_routes import RouteNote
from esb.admin.changes.plan_basis import NothingToCompare, PlanBasis
from esb.admin.changes.secret_trial import list_changed_secrets, try_as_command
from esb.admin.changes.stranded_work import StrandedWork, count_stranded_work
from esb.admin.changes.upgrade_plan import (
    compare_with_stored,
    describe_finding,
    describe_hold,
    find_last_hash,
    read_upgrade_notes,
)
from esb.admin.store.data_folder import check_bus_keys
from esb.cli.authoring.check import check_config
from esb.cli.changes.plan_output import print_changes
from esb.cli.changes.running_config import open_running_config
from esb.cli.client import call_http, record_view
from esb.cli.config_files import load_config
from esb.cli.message_names import print_impact
from esb.cli.offline_store import read_other_nodes
from esb.cli.options import config_option, nodes_options, table_options
from esb.cli.output import (
    CommandError,
    print_next,
    print_other_nodes,
    print_warnings,
    print_with_next,
)
from esb.cli.terminal import print_line, print_lines, print_text
from esb.config.durable_write import LEAVES_NO_FILES
from esb.config.model import Config
from esb.engine.register.naming import bind_offline
from esb.errors import ConfigError, EsbError, StoreError, counted
from esb.manual.upgrade_notes import UpgradeNote
lazy from esb.admin.changes.plan_process import SignedPlan, show_plan
lazy from esb.admin.request_types import PlanRequest
lazy from esb.cli.changes.all_nodes import GroupChange

_CORRECT: Final = "write the lines above, then: esb plan --upgrade"
_START: Final = "make a backup with the earlier version, and stop its bus, then: esb run"


class ShownPlan(PlanJson):
    """The output of `esb plan`. `others` names the nodes whose messages were not compared."""

    others: list[str]
    warnings: list[str]


class UpgradePlan(TypedDict):
    """The output of `esb plan --upgrade`.

    `running` and `wanted` are the hashes of the configuration that ran last, and of the one on disk. `parked` is the
    open work that this version cannot continue without a release. `findings` keep it from starting, and `notices` are
    the doubts for which it would hold messages.
    """

    running: str
    wanted: str
    findings: list[str]
    warnings: list[str]
    notices: list[str]
    notes: list[UpgradeNote]
    impact: ImpactJson
    parked: list[StrandedWork]
    others: list[str]
    next: str


@click.command(epilog="Example: esb plan; esb plan --last 500 --json; esb plan --upgrade")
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
@click.option(
    "--upgrade",
    is_flag=True,
    help="Compare the results of this version of esb with what the previous version has sent. Exits with 1 if a "
    "finding blocks the start, or a message would be held.",
)
@nodes_options
@config_option
@table_options
def plan(
    last: int,
    moves: tuple[str, ...],
    upgrade: bool,
    all_nodes: bool,
    without: tuple[str, ...],
    file: Path | None,
    as_json: bool,
) -> None:
    """Show what your changed files would do, before you apply them. The plan lists each difference from the running
    configuration, and the recent messages whose results would change. Nothing is stored or sent."""
    if upgrade:
        if moves or all_nodes:
            option = "--move" if moves else "--all-nodes"
            raise click.UsageError(f"{option} belongs to a change of the configuration. Leave it out with --upgrade")
        response = make_upgrade_plan(file, last)
        print_with_next(response, as_json, print_upgrade_plan)
        if _needs_lines(response["findings"], response["impact"]):
            raise SystemExit(1)
    elif all_nodes:
        group = GroupChange("apply", file, without, as_json)
        group.plan(moves, max(last, 1))
        group.print_plans()
        group.print_nodes()
        print_next({"next": group.next_command})
    else:
        print_with_next(make_plan(file, moves, last), as_json, print_plan)


def make_plan(file: Path | None, moves: tuple[str, ...], last: int = DEFAULT_LAST) -> ShownPlan:
    """Compares the configuration on disk with the running one, and tests the change with the `last` newest messages."""
    config, registry = load_config(file)
    try:
        with open_running_config(file, config, registry) as running, silence_logging():
            warnings = [] if running.config.hash == config.hash else asyncio.run(require_answers(config, registry))
            response = build_plan(running, config, registry, last, parse_moves(moves, running.config, config))
            response["notes"] += try_changed_secrets(running, config)
    except ConfigError as error:
        raise CommandError(str(error), 2) from error
    except (BadMove, StoreError) as error:
        raise CommandError(error.format_for_terminal(), 2 if isinstance(error, BadMove) else 3) from error
    if shown := [name for group in response["impact"]["groups"] if group["details"] for name in group["examples"]]:
        record_view(config, "esb plan", shown)
    return {**response, "others": read_other_nodes(config.data_folder), "warnings": list(map(str, warnings))}


def make_upgrade_plan(file: Path | None, last: int) -> UpgradePlan:
    """Compares the results of this version of esb with the stored results of the `last` newest messages.

    It changes nothing in the data folder, so the audit log does not record it.
    """
    token = LEAVES_NO_FILES.set(True)
    try:
        config, registry = load_config(file)
        check_bus_keys(config.data_folder, config.data_folder)
        with silence_logging():
            _, problems, _ = check_config(config.file, registry)
            if errors := [problem for problem in problems if problem.severity == "error" and not problem.is_blocking]:
                raise ConfigError(errors)
            running = find_last_hash(config)
            bound = bind_offline(config)
            impact, holds, ended_holds = asyncio.run(compare_with_stored(bound, registry, running, last))
            parked = count_stranded_work(bound, registry)
        findings = [describe_finding(problem) for problem in problems if problem.severity == "error"]
        shown = impact_json(impact, bound.names)
        return {
            "running": running,
            "wanted": config.hash,
            "findings": findings,
            "warnings": [str(problem) for problem in problems if problem.severity != "error"] + ended_holds,
            "notices": list(map(describe_hold, holds)),
            "notes": read_upgrade_notes(config, registry, running),
            "impact": shown,
            "parked": parked,
            "others": read_other_nodes(config.data_folder),
            "next": _CORRECT if _needs_lines(findings, shown) else _START,
        }
    except ConfigError as error:
        raise CommandError(str(error), 2) from error
    except (NothingToCompare, StoreError) as error:
        raise CommandError(error.format_for_terminal(), 3 if isinstance(error, StoreError) else 1) from error
    finally:
        LEAVES_NO_FILES.reset(token)


def _needs_lines(findings: list[str], impact: ImpactJson) -> bool:
    """Whether the configuration must be edited before the upgrade.

    That is so if this version would not start, or would stop a message that the earlier one has passed.
    """
    return bool(findings or impact["counts"]["fails"])


def print_upgrade_plan(response: UpgradePlan) -> None:
    """Prints the upgrade notes and warnings of this version, its effect on messages, and the lines to write."""
    for section, notes in groupby(response["notes"], lambda note: note["section"]):
        print_line(f"{section}, these notes may apply (esb docs upgrade):")
        print_lines(f"  - {note['text']}" + (f" ({', '.join(note['keys'])})" if note["keys"] else "") for note in notes)
    for warning in response["warnings"]:
        print_text(f"{warning} (warning)")
    if response["running"] != response["wanted"]:
        print_line("! the configuration on disk is not the one that ran last: a difference may come from that change")
    print_impact(response["impact"], with_names=False)
    _print_parked(response["parked"])
    print_other_nodes(response["others"], "esb plan --upgrade")
    _print_questions("this version does not start until you answer these findings", response["findings"])
    _print_questions("this version holds messages until you decide these doubts", response["notices"])


def _print_questions(heading: str, texts: list[str]) -> None:
    if texts:
        print_line(f"! {heading}:")
        print_text("\n".join(texts))


def _print_parked(parked: list[StrandedWork]) -> None:
    if not parked:
        return
    print_line("! this version cannot run the configuration that has accepted some open work. It will park up to:")
    for item in parked:
        groups = counted(item["groups"], "open group")
        print_line(f"    route {item['route']}: {groups} and {counted(item['messages'], 'waiting message')}")
    print_line("  After the start, esb held lists them, and esb held release continues them with your files.")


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
    """Prints the plan of this node, and names the nodes that it leaves out."""
    print_warnings(response["warnings"])
    print_changes(response)
    if response["hash"] is not None:
        print_other_nodes(response["others"], "esb plan")


def try_changed_secrets(running: PlanBasis, config: Config) -> list[RouteNote]:
    """Returns a warning for each new or changed secret that cannot be read.

    The running bus tries the secrets, because a command often has another user, other variables, and none of its
    credentials. The command tries them itself if the bus is stopped, reads other files, or refuses the request.
    """
    names = list_changed_secrets(running.config, config)
    if names and running.running:
        with suppress(OSError, EsbError):
            response = asyncio.run(call_http(config, show_plan, PlanRequest(last=1, withhold="1")))
            if response.get("wanted") == config.hash and "notes" in response:
                return [note for note in cast("SignedPlan", response)["notes"] if note.get("secret")]
    return try_as_command(config, names)
