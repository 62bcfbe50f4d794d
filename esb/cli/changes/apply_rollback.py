"""Commands that change the running configuration: `apply approve history rollback`."""

import os
import sys
from contextlib import redirect_stdout
from pathlib import Path

import click

from esb.admin.messages.message_words import release_command
from esb.cli.bus_config import describe_other_environment
from esb.cli.changes.waiting_update import can_ask, offer_update, update_option
from esb.cli.client import call_api
from esb.cli.local_time import with_local_times
from esb.cli.options import config_option, json_option, nodes_options, table_options
from esb.cli.output import (
    CommandError,
    format_next,
    print_next,
    print_response,
    print_table,
    print_warnings,
    print_with_next,
)
from esb.cli.terminal import print_line, print_lines
from esb.errors import EsbError, counted
lazy from esb.admin.changes.config_versions import (
    Applied,
    AppliedFiles,
    RolledBack,
    apply_plan,
    approve_plan,
    list_versions,
    roll_back_config,
)
lazy from esb.admin.monitoring.status import read_status
lazy from esb.admin.request_types import ApplyRequest, ApproveRequest, Limited, RollbackRequest
lazy from esb.cli.changes.all_nodes import GroupChange
lazy from esb.cli.changes.plan import ShownPlan, make_plan, print_plan
lazy from esb.cli.config_files import load_config, load_last_good
lazy from esb.cli.connection import BusConfig


@click.command(epilog='Example: esb apply; esb apply --yes; esb apply 3f9c1a7e --why "new partner"')
@click.argument("plan", metavar="[HASH]", default="")
@click.option("--yes", "-y", is_flag=True, help="Do not ask; for scripts.")
@click.option("--move", "moves", multiple=True, metavar="OLD=NEW", help="The same --move options as for esb plan.")
@click.option("--why", "--reason", "why", help="The reason, which `esb history` shows.")
@click.option(
    "--probe",
    is_flag=True,
    help="Apply only if every new or changed target, and the source of each new route, responds.",
)
@click.option("--break-glass", metavar="REASON", help="Apply without the required signatures; this raises an alarm.")
@update_option
@nodes_options
@config_option
@json_option
def apply(
    plan: str,
    moves: tuple[str, ...],
    why: str | None,
    probe: bool,
    break_glass: str | None,
    file: Path | None,
    as_json: bool,
    yes: bool,
    update: bool | None,
    all_nodes: bool,
    without: tuple[str, ...],
) -> None:
    """Apply your changed files to the running bus, without a restart. The command first shows the plan and asks for
    confirmation.

    If you pass the hash that `esb plan` has printed, it applies that plan without asking, unless something has
    changed since then."""
    why, update = break_glass or why, bool(update) if yes else update
    request = ApplyRequest(plan="", reason=why or "", break_glass=break_glass is not None, probe=probe)
    if all_nodes:
        group = GroupChange("apply", file, without, as_json)
        moved = _parse_moves(moves)
        _agree_on_plan(group, plan, moves, yes)
        if applied := group.carry_out({**request, "plan": None, "moved": moved}):
            _finish_change(file, applied, update, why)
        return
    shows_plan = not plan
    if shows_plan:
        shown = _show_plan(file, moves, as_json)
        if shown["hash"] is None:
            print_response({"table": shown["running"], "before": shown["running"]}, as_json, lambda _: None)
            return
        _confirm(shown["next"], yes)
        plan = shown["hash"]
    response = _request_apply(file, {**request, "plan": plan, "moved": _parse_moves(moves)})
    if not shows_plan:
        print_warnings(response.get("warnings", ()))
    print_lines(response.get("untested_logins", ()), prefix="! ", err=True)
    print_response(response, as_json, _print_config)
    _finish_change(file, response, update, why)


def _request_apply(file: Path | None, request: ApplyRequest) -> AppliedFiles:
    """Asks the bus to apply a plan. If the bus refuses the hash, checks whether another environment is the cause.

    A matching hash covers the environment too, so `--env` matters only after a refusal.
    """
    try:
        response = call_api(file, apply_plan, request, local=False)
    except CommandError as error:
        if isinstance(error.__cause__, EsbError) and error.__cause__.code == "S570":
            _require_same_environment(file)
        raise
    return response


def _require_same_environment(file: Path | BusConfig | None) -> None:
    status = call_api(file, read_status, local=False)
    if other := describe_other_environment(status):
        raise CommandError(f"S570 nothing was applied: {other}, also for esb plan", 1)


def _agree_on_plan(group: GroupChange, plan: str, moves: tuple[str, ...], yes: bool) -> None:
    """Confirms the plan of all nodes, by the typed hash or else by asking the user. Ends the command otherwise."""
    if plan:
        group.find_plan(plan, moves)
        return
    group.plan(moves)
    group.print_plans()
    if group.hash is not None:
        _confirm(group.next_command, yes)


def _show_plan(file: Path | None, moves: tuple[str, ...], as_json: bool) -> ShownPlan:
    """Prints the plan, and returns it. Ends with 3 when the bus is stopped."""
    _require_same_environment(load_config(file)[0])
    plan = make_plan(file, moves)
    with redirect_stdout(sys.stderr if as_json else sys.stdout):
        print_response(plan, False, print_plan)
    return plan


def _confirm(next_command: str, yes: bool) -> None:
    """Asks the user to confirm the plan, unless `yes` is set. Ends the command if the plan cannot be applied or the
    user declines.
    """
    if not next_command.startswith("esb apply"):
        raise CommandError(f"nothing was applied\n{format_next(next_command)}", 1)
    if yes:
        return
    if not can_ask():
        text = "nothing was applied: there is no terminal to ask on. To apply without a question, add --yes"
        raise CommandError(f"{text}\n{format_next(next_command)}", 2)
    if not click.confirm("Apply this change?", err=True):
        raise CommandError("nothing was applied", 1)


def _parse_moves(moves: tuple[str, ...]) -> dict[str, str]:
    if any("=" not in move for move in moves):
        raise CommandError("--move needs OLD=NEW, as in esb plan", 2)
    return dict(move.split("=", 1) for move in moves)


@click.command(epilog="Example: esb approve 3f9c1a7e")
@click.argument("plan", metavar="HASH")
@click.option("--move", "moves", multiple=True, metavar="OLD=NEW", help="The same --move options as for esb plan.")
@click.option("--why", "--reason", "why", help="The reason, which the audit log records.")
@config_option
@json_option
def approve(plan: str, moves: tuple[str, ...], why: str | None, file: Path | None, as_json: bool) -> None:
    """Sign a plan with your key, from ESB_KEY or typed in. `[bus] approve` is the number of signatures that a plan
    needs before it is applied."""
    key = os.environ.get("ESB_KEY") or (click.prompt("key", hide_input=True) if os.isatty(0) else "")
    if not key:
        raise CommandError("the key is missing. To sign the plan, set ESB_KEY to your key", 2)
    request = ApproveRequest(plan=plan, moved=_parse_moves(moves), key=key, reason=why or "")
    try:
        response = call_api(file, approve_plan, request, local=False, with_actor=False)
    except CommandError as error:
        if not isinstance(error.__cause__, OSError) or not _needs_signatures_to_start(file):
            raise
        response = call_api(file, approve_plan, request, with_actor=False)
    print_with_next(response, as_json, lambda result: print_line(f"signed by {', '.join(result['signed'])}"))


def _needs_signatures_to_start(file: Path | None) -> bool:
    last_good = load_last_good(file)
    return last_good is not None and last_good[0].needs_signatures_to_start


@click.command(epilog="Example: esb rollback")
@click.argument("config_hash", metavar="[HASH]", default="")
@click.option("--why", "--reason", "why", help="The reason, which `esb history` shows.")
@click.option("--restore", multiple=True, metavar="NAME", help="Restore this access setting as well, such as user.ann.")
@click.option("--running", metavar="HASH", help="Roll back only if this configuration is still running.")
@update_option
@nodes_options
@config_option
@json_option
def rollback(
    config_hash: str,
    why: str | None,
    restore: tuple[str, ...],
    running: str | None,
    update: bool | None,
    all_nodes: bool,
    without: tuple[str, ...],
    file: Path | None,
    as_json: bool,
) -> None:
    """Return to the previous configuration at once, or to a hash from `esb history`. Users, keys and access limits
    keep their current values.

    Your files stay as they are. esb ignores them until you change them again, even after a restart, and the status
    reports that."""
    request = RollbackRequest(reason=why or "", restore=list(restore))
    if all_nodes and running:
        raise click.UsageError("--running does not go with --all-nodes, which shows what each node runs")
    if all_nodes:
        group = GroupChange("rollback", file, without, as_json)
        group.plan_rollback(config_hash, restore)
        if applied := group.carry_out(request):
            _warn_of_rollback(applied, " --all-nodes")
            _finish_change(file, applied, update, why)
        return
    request |= {"table": config_hash or "", "running": running}
    response = call_api(file, roll_back_config, request, local=False)
    _warn_of_rollback(response)
    print_response(response, as_json, _print_config)
    _finish_change(file, response, update, why)


def _warn_of_rollback(response: RolledBack, options: str = "") -> None:
    if kept := response["kept"]:
        print_line(f"! access is not rolled back, and what was removed stays removed: {', '.join(kept)}", err=True)
        print_line(
            f"! to restore one of these settings: esb rollback {response['earlier'][:12]} --restore NAME{options}",
            err=True,
        )
    print_lines(response.get("warnings", ()), prefix="! ", err=True)


def _finish_change(file: Path | None, response: Applied, update: bool | None, why: str | None) -> None:
    """Prints the consequences of a change, and offers to update the deliveries that wait."""
    if response["disk"]:
        print_line(f"! {response['disk']}", err=True)
        print_line("! until then esb status reminds you. Messages are processed as usual", err=True)
    print_lines(response["leftovers"], prefix="! ", err=True)
    for item in response["back"]:
        homeless = counted(item["homeless"], "delivery is", "deliveries are")
        result = f"{homeless} held for {item['target']}, which exists again"
        print_line(f"! {result}: {release_command([item])}", err=True)
    offer_update(file, [item["target"] for item in response["waiting"]], update, why)
    print_next({"next": release_command(response["back"])})


def _print_config(response: Applied) -> None:
    print_line(f"configuration {response['table'][:12]} is running; the one before: {response['before'][:12]}")


@click.command(epilog="Example: esb history")
@click.option("--limit", type=click.IntRange(1, 10_000), default=20, help="The maximum number; the newest come first.")
@config_option
@table_options
def history(limit: int, file: Path | None, as_json: bool) -> None:
    """List the configurations that have run: since when, who applied them and why, and the hash of the plan."""
    response = call_api(file, list_versions, Limited(limit=limit))
    rows = [
        [item["at"], item["what"], item["table"][:12], item["actor"], item["why"], item["plan"][:12]]
        for item in with_local_times(response)["changes"]
    ]
    print_with_next(
        response, as_json, lambda result: print_table(rows, ["since", "by", "configuration", "who", "why", "plan"])
    )
