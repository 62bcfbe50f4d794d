"""`held replay`, `messages replay` and `waiting replay`. Each command of these groups imports this module, so the
planning in `planned_commands.py` is imported late."""

import os
import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource
from msgspec.structs import replace

from esb.admin.held.outcome_words import describe_halts
from esb.admin.messages.message_words import summarize_dropped
from esb.admin.repair.effect_words import describe_effects
from esb.cli.bus_config import find_bus
from esb.cli.client import call_api
from esb.cli.connection import BusConfig
from esb.cli.local_time import with_local_times
from esb.cli.options import combine_options, config_option, json_option
from esb.cli.output import CommandError, print_with_next
from esb.cli.repair.release import (
    check_failed_items,
    choice_options,
    format_warnings,
    overwrite_option,
    print_outcomes,
    run_release,
    take_choice,
)
from esb.cli.repair.selection import (
    change_fields,
    kind_option,
    require_selection,
    seen_option,
    selection_fields,
    selection_options,
)
from esb.cli.terminal import print_line, print_lines
from esb.features.replay.consent import confirm_doubles
from esb.features.replay.defaults import DEFAULT_RATE, DEFAULT_WAIT, MISSING_HINT, ReplayOptions, list_repeatable
from esb.redaction import printable
lazy from esb.admin.messages.message_trace import trace_message
lazy from esb.admin.monitoring.status import read_status
lazy from esb.admin.request_parsing import selection_command
lazy from esb.admin.request_types import ReleaseRequest, TraceRequest
lazy from esb.admin.store.message_queries import HeldKind
lazy from esb.features.replay.again.command import run_again
lazy from esb.features.replay.planned_commands import confirm_repeats, preview_repeats, run_replay
lazy from esb.features.replay.requests import SendAgainRequest
lazy from esb.features.replay.send_again import SentAgain, send_message_again


def send_again(
    file: Path | None, name: str, which: Mapping[str, Any], options: ReplayOptions, *, seen: str | None, as_json: bool
) -> None:
    """Sends the one delivery that an id or a key names, with `route` and `target` of `which`.

    `seen` is the hash of the configuration that must still be running.
    """
    if any(value for option, value in which.items() if option not in ("route", "target")):
        raise CommandError("with an ID or a key, only --route and --target can narrow the selection", 2)
    config, _ = find_bus(file)
    chosen = _choose(config, name, which["route"], which["target"])
    request = SendAgainRequest(
        id=chosen, through=options.through, dry=options.diff, reason=options.why or "", configuration=seen or None
    )
    if options.overwrite:
        request["keep_newer"] = False
    if os.isatty(0) and not options.diff:
        trial: SendAgainRequest = {**request, "dry": True}
        preview = call_api(config, send_message_again, trial, local=False)
        confirm_doubles(preview["effects"])
        request["configuration"] = preview["configuration"]
    response = call_api(config, send_message_again, request, local=False)
    if options.diff and response["trial"]["sent"]:
        guard = f"--configuration {response['configuration'][:12]}"
        response["next"] = f"esb messages replay {chosen} --through {options.through} {guard}"
    print_with_next(response, as_json, _print_result)
    check_failed_items(response.get("held_again", ()), ())


def _choose(config: BusConfig, name: str, route: str | None, target: str | None) -> str:
    """Returns the ID of the one delivery or dropped message that an ID or a key names.

    Ends with exit code 1 if nothing can be sent again, and with 2 if there are several candidates.
    """
    trace = call_api(config, trace_message, TraceRequest(id=name), local=False)
    journeys = with_local_times(trace)["journeys"]
    if any(item["id"] == name and target in (None, item["target"]) for one in journeys for item in one["deliveries"]):
        return name
    found = {
        item: f"{f'to {to}' if to else 'dropped'}, route {message['route']}, accepted {message['accepted']}"
        for message in journeys
        for item, to in list_repeatable(message).items()
        if route in (None, message["route"]) and target in (None, to)
    }
    if not found:
        fault = f"nothing of it is delivered, or a repeat still waits: esb trace {shlex.quote(name)}"
        raise CommandError(f"{fault}; {MISSING_HINT}", 1)
    if len(found) > 1 and name not in found:
        lines = "".join(f"\n  {item}  {about}" for item, about in found.items())
        raise CommandError(f"nothing was sent: name one of these IDs, or add --target{lines}", 2)
    return name if name in found else next(iter(found))


def _print_result(response: SentAgain) -> None:
    print_line(f"{response['sent'][0]} is sent again" if response["sent"] else response["trial"]["id"])
    is_same = response["trial"]["verdict"] == "same"
    print_lines(["same content as before"] if is_same else response["trial"]["details"], prefix="    ")
    print_lines(map(printable, response["trial"]["address"]), prefix="    ")
    print_lines(describe_effects(response["effects"]))
    print_lines(format_warnings(response["warnings"]))
    print_outcomes(response)
    print_lines((f"{item['id']}: {item['reason']}" for item in response.get("held_again", ())), prefix="! ")
    print_lines(summarize_dropped(response.get("dropped", ())), prefix="! ")
    if not response["sent"]:
        print_lines(describe_halts(response), prefix="! ")


why_option = click.option("--why", "--reason", "why", default="", help="The reason, which the audit log records.")
replay_options = combine_options(
    click.option(
        "--through",
        metavar="plan:HASH|now|sent",
        help=(
            "Process the messages again with the running configuration (now) or with a planned one "
            "(plan:HASH), or send the stored content (sent). The first two replace corrections by hand, "
            "and now-or-edited keeps those of held items."
        ),
    ),
    click.option("--diff", is_flag=True, help="Only compare the old with the new output; nothing is sent."),
    click.option("--rate", default=DEFAULT_RATE, help="The highest rate. It starts with one and doubles each second."),
    click.option(
        "--wait",
        default=DEFAULT_WAIT,
        help="How long to wait for the outcomes of each step. Increase it for a slow target.",
    ),
)


@click.command("replay", epilog="Example: esb messages replay --route orders --since 2026-03-01 --target erp --diff")
@click.argument("name", metavar="[ID|KEY]", required=False)
@click.option("--route", help="Only messages of this route.")
@click.option("--target", help="Only deliveries to this target.")
@click.option("--group", metavar="NOTICE", help="Only the messages of a notice. `esb status` shows its name.")
@click.option("--since", help="Only messages accepted from this time on, such as 3d.")
@click.option("--until", help="Only messages accepted up to this time.")
@click.option(
    "--config-hash",
    "table",
    metavar="HASH",
    help="Only messages of these configurations, separated by commas. `esb history` lists the hashes.",
)
@click.option("--changed", is_flag=True, help="Only deliveries whose content would be different now.")
@click.option(
    "--process-again",
    is_flag=True,
    help="Send what would now be different or is missing, also to other targets, and name what went to a wrong one.",
)
@click.option(
    "--cause",
    "causes",
    metavar="NAME",
    multiple=True,
    help="With --process-again: only the findings of this change, as the preview names it. Can be repeated.",
)
@click.option(
    "--wrong-list",
    type=click.Path(dir_okay=False, path_type=Path),
    help="With --process-again: write the deliveries at wrong targets to this CSV file.",
)
@click.option("--replace-edits", is_flag=True, help="With --process-again: also replace what was corrected by hand.")
@click.option("--first-time", is_flag=True, help="Leave out messages that were already replayed.")
@click.option("--configuration", metavar="HASH", help="With an ID or a key: only if this configuration still runs.")
@why_option
@overwrite_option
@replay_options
@config_option
@json_option
def replay_messages(
    file: Path | None, as_json: bool, name: str | None, process_again: bool, wrong_list: Path | None, **which: Any
) -> None:
    """Send delivered messages to a target again, the oldest first, marked as a replay. They are reprocessed by the
    running configuration, or sent as before. The replay stops when three in a row are held again. Select them with
    --route and --target, or name one message by its ID or key; that may also be a message that its route has
    dropped."""
    options = ReplayOptions.take(which)
    configuration = which.pop("configuration")
    if configuration and (process_again or name is None):
        raise click.UsageError("--configuration needs an ID or a key, and does not go with --process-again")
    if process_again:
        if options.through != "now" or which["changed"] or which["first_time"]:
            raise click.UsageError("--process-again does not go with --through, --changed or --first-time")
        if not (name or any(value for option, value in which.items() if option != "replace_edits")):
            raise click.UsageError("name a message by its ID or key, or select many with --route, --target or --since")
        command = _format_command(name, {**which, "process_again": True, "overwrite": options.overwrite})
        run_again(file, {**which, "name": name}, options, as_json=as_json, command=command, wrong=wrong_list)
        return
    if which.pop("replace_edits"):
        raise click.UsageError("--replace-edits needs --process-again")
    if wrong_list is not None or options.causes:
        raise click.UsageError(f"{'--cause' if options.causes else '--wrong-list'} needs --process-again")
    if name is not None:
        send_again(file, name, which, options, seen=configuration, as_json=as_json)
        return
    if not (which["changed"] or which["group"] or (which["route"] and which["target"])):
        raise click.UsageError("name one message by its ID or key, or select many with --route and --target")
    run_replay(file, {**which, "kind": "delivered"}, options, as_json, _format_command(None, which))


def _format_command(name: str | None, which: Mapping[str, Any]) -> str:
    words = [] if name is None else [shlex.quote(name)]
    for key, value in which.items():
        if value:
            option = "--config-hash" if key == "table" else f"--{key.replace('_', '-')}"
            words.append(option if value is True else f"{option} {shlex.quote(value)}")
    return " ".join(["esb messages replay", *words])


@click.command("replay", epilog="Example: esb waiting replay erp --through now --diff")
@click.argument("target")
@click.option(
    "--through",
    metavar="plan:HASH|now",
    default="now",
    help="Plan with the running configuration (now) or with the one of a plan (plan:HASH).",
)
@click.option("--diff", is_flag=True, help="Only compare the waiting with the new output; nothing is changed.")
@why_option
@config_option
@json_option
def replan_waiting(target: str, through: str, diff: bool, why: str, file: Path | None, as_json: bool) -> None:
    """Process the waiting deliveries of a target again, for example after you have corrected a map. They keep their
    IDs and their order.

    A delivery stays unchanged if it may have reached the target, or if a person has edited it. It is parked if the
    running configuration would no longer produce it."""
    if through == "sent":
        raise CommandError("--through sent: waiting deliveries were not sent yet. Write now or plan:HASH", 2)
    request = {"kind": "waiting", "target": target}
    run_replay(file, request, ReplayOptions(through, diff, why), as_json, f"esb waiting replay {target}")


@click.command("replay", epilog="Example: esb held replay --all --diff")
@selection_options
@seen_option
@kind_option
@click.option("--delivered", is_flag=True, help="Also send delivered items again, with a new number added to the ID.")
@click.option("--rest-of", metavar="REPLAY", help="Leave out the items that this replay has tried already.")
@choice_options
@overwrite_option
@replay_options
@why_option
@config_option
@json_option
def replay_held(
    file: Path | None,
    as_json: bool,
    delivered: bool,
    kind: HeldKind,
    seen: str | None,
    rest_of: str | None,
    **selection: Any,
) -> None:
    """Try again, optionally with a preview and a corrected configuration.

    If you pass --through now, esb processes the messages again, and --diff shows the new results without sending
    them. With --through or --rate, it starts slowly and stops when three items in a row are held again. A target
    that already has the message does not receive it again, unless you pass --delivered."""
    plans_again = bool(selection["through"] or selection["diff"] or rest_of)
    is_only_diff = selection["diff"] and not (selection["through"] or rest_of)
    options = ReplayOptions.take(selection)
    has_rate = click.get_current_context().get_parameter_source("rate") is not ParameterSource.DEFAULT
    choice = take_choice(selection)
    if choice and (plans_again or has_rate):
        raise click.UsageError(f"--{choice} releases at once: leave out --through, --diff and --rate")
    if delivered and is_only_diff:
        require_selection(selection)
        preview_repeats(file, {"kind": kind, **selection_fields(**selection)}, as_json)
        return
    if delivered and (plans_again or has_rate):
        unused, used = ("--delivered", "--through") if plans_again else ("--rate", "--delivered")
        print_line(f"! {unused} has no effect with {used}. For delivered items, use esb messages replay", err=True)
    elif has_rate and not plans_again and not call_api(file, read_status)["running"]:
        print_line("! --rate has no effect while the bus is stopped: all are sent when it starts", err=True)
        has_rate = False
    if plans_again or (has_rate and not delivered):
        require_selection(selection)
        request = {"kind": kind, **selection_fields(**selection), "rest_of": rest_of}
        options = options if plans_again else replace(options, through="sent")
        command = selection_command(request, "replay")
        run_replay(file, {**request, "seen": seen}, options, as_json, command)
        return
    release = ReleaseRequest(kind=kind, **change_fields(seen, **selection), delivered=delivered, choice=choice)
    if delivered:
        require_selection(selection)
        confirm_repeats(file, {"kind": kind, **selection_fields(**selection)})
    run_release(file, as_json, {**release, "reason": options.why or ""}, options.overwrite)


def list_verbs(group: str) -> list[click.Command]:
    """Returns the subcommand `replay` for a command group such as `esb messages`, or [] if the group has none."""
    return {"held": [replay_held], "messages": [replay_messages], "waiting": [replan_waiting]}.get(group, [])
