"""Plans the deliveries of a replay again in the command, shows the result, and lets the bus send it at a growing
rate."""

import asyncio
import base64
import os
import shlex
import sqlite3
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from itertools import batched
from pathlib import Path
from typing import Any, TypedDict, cast

import click
import msgspec
from msgspec.structs import astuple, replace

from esb.admin.access.redactor import Redactor
from esb.admin.api.name_fields import translate_names
from esb.admin.changes.waiting_report import REPLACED, UpdateReport, count_findings
from esb.admin.held.failed_deliveries import DeliveryTrial, Planning, list_effects
from esb.admin.held.outdated_items import read_warnings
from esb.admin.held.seen_items import count_later
from esb.admin.held.stored_items import read_stored
from esb.admin.messages.message_words import name_content
from esb.admin.repair.commands import command_of
from esb.admin.repair.effect_words import EffectJson, describe_effects
from esb.admin.repair.effects import count_effects
from esb.admin.repair.kinds import UNPAIRED, Cause
from esb.admin.request_parsing import BadRequest, parse_selection, selection_command
from esb.admin.request_types import Selecting
from esb.admin.store.replay import EncodedOutput, Selected
from esb.admin.store_access import query_on_rows
from esb.cli.bus_config import load_reachable_config
from esb.cli.changes.waiting_update import print_report, request_report
from esb.cli.client import call_api, record_view
from esb.cli.config_files import load_config
from esb.cli.local_time import read_typed_times
from esb.cli.message_names import read_names
from esb.cli.output import CommandError, format_next, print_other_nodes, print_with_next
from esb.cli.repair.release import format_warnings
from esb.cli.repair.selection import check_later
from esb.cli.terminal import print_line, print_lines
from esb.clock import SystemClock
from esb.config.model import Config
from esb.dry_run.replan import open_watched_replanner
from esb.engine.store.parts.registry import read_uids
from esb.engine.store.reader import StoreReader, open_reader
from esb.engine.store.sqlite.locations import find_stores
from esb.errors import ConfigError, StoreError
from esb.features.replay.commands import close_interrupted, follow_replay, make_start_request, print_progress
from esb.features.replay.consent import confirm_doubles
from esb.features.replay.defaults import DEFAULT_RATE, MISSING_HINT, NO_IDS, ReplayOptions
from esb.features.replay.trials import (
    VERDICT_WORDS,
    Remarks,
    RepeatFilter,
    TrialJson,
    count_replaced_edits,
    count_unstored,
    count_verdicts,
    parse_through,
    select_items,
    targets_of,
    trial_json,
    warn_of_kept_ids,
)
from esb.redaction import printable
lazy from esb.admin.changes.config_versions import replan_deliveries
lazy from esb.admin.held.dead_letter_commands import list_held
lazy from esb.admin.monitoring.part_status import TargetStatus
lazy from esb.admin.monitoring.status import read_status
lazy from esb.admin.request_types import HeldListRequest, OutputsRequest
lazy from esb.admin.serializers import WithLater
lazy from esb.cli.changes.plan import silence_logging
lazy from esb.cli.changes.running_config import open_planned_config, open_running_config
lazy from esb.cli.offline_store import read_other_nodes
lazy from esb.features.replay.handlers import ReplayJson, ReplayPreview, ReplayStarted, preview_replay, start_replay
lazy from esb.features.replay.requests import PreviewRequest

BATCH_SIZE = 50
"""Deliveries in one request."""
MAX_DELIVERIES = 10_000
"""Deliveries in one replay."""
MAX_SHOWN = 20
"""Deliveries that are printed."""
_LEFT_OUT_WORDS = {"same": "have the same content as before: left out", "elsewhere": "have other targets now: left out"}
"""The verdicts that read otherwise with `--changed`."""


class _Trials(TypedDict):
    """The JSON fields that the commands for a preview, an update and a replay share: the deliveries as planned again,
    with counts.
    """

    deliveries: list[TrialJson]
    counts: dict[str, int]
    effects: list[EffectJson]
    partly_compared: int
    only_changed: bool
    others: list[str]
    has_more: bool
    not_kept: int
    warnings: list[str]


class _BusUpdate(TypedDict, total=False):
    """The additional JSON fields of a command's output when the running bus has updated the waiting deliveries
    itself.
    """

    has_more: bool
    update: UpdateReport


def run_replay(
    file: Path | None, request: Mapping[str, Any], options: ReplayOptions, as_json: bool, command: str
) -> None:
    """Shows or sends the replay. Ends with 1 when a delivery fails again."""
    if request.get("since") or request.get("until"):
        request = read_typed_times(request, load_config(file)[0])
    if "seen" in request and not request["seen"]:
        request = {**request, "seen": _read_seen(file)}
    if options.overwrite:
        request = {**request, "keep_newer": False}
        command += " --overwrite"
    trials, unstored, others, warnings, config = _try_deliveries(file, request, options.through)
    names = config.names
    only_changed = bool(request.get("changed"))
    if only_changed and not (options.diff or others) and all(item.verdict == "same" for item in trials):
        close_interrupted(file, make_start_request(request, NO_IDS))
    if not trials:
        nodes = ", ".join(others)
        hint: str = f" on this node. Run the same command on the other nodes of the group: {nodes}" if others else ""
        hint += f". {_describe_unstored(unstored)}" if unstored else ""
        hint += f". {MISSING_HINT}" if request["kind"] == "delivered" else ""
        raise CommandError(f"there is nothing to replay{hint}", 1)
    counts = count_verdicts(trials)
    partly = sum(item.is_partial or bool(item.stale_routes) for item in trials if item.verdict == "same")
    trials = [item for item in trials if item.verdict == "changes"] if only_changed else trials
    trials, has_more = trials[:MAX_DELIVERIES], len(trials) > MAX_DELIVERIES
    ready = [item for item in trials if item.is_sent]
    response: _Trials = {
        "deliveries": [translate_names(trial_json(item), TrialJson, names) for item in trials],
        "counts": counts if only_changed else count_verdicts(trials),
        "effects": translate_names(count_effects(config, list_effects(ready)), list[EffectJson], names),
        "partly_compared": partly,
        "only_changed": only_changed,
        "others": others,
        "has_more": has_more,
        "not_kept": unstored,
        "warnings": warnings + warn_of_kept_ids(ready),
    }
    if options.diff:
        rest = f" --rest-of {request['rest_of']}" if request.get("rest_of") else ""
        record_view(load_reachable_config(file)[0], f"{command} --diff", [item.id for item in trials])
        response["warnings"] = list(dict.fromkeys([*response["warnings"], *_ask_for_risks(file, request)]))
        edits = count_replaced_edits(ready)
        outcome = {
            "replaces_edits": edits,
            "next": _next_after_diff(command + rest, options.through, request, trials, ready),
        }
        print_with_next({**response, **outcome}, as_json, lambda _: _print_trials(file, response, edits))
    elif request["kind"] == "waiting":
        _update(file, request["target"], trials, response, options, as_json)
    else:
        _check_halts(file, request, {names.shown("target", name) for name in targets_of(ready)})
        if ready and request["kind"] != "delivered" and not (as_json or options.overwrite):
            options = replace(options, overwrite=_confirm_overwriting(warnings))
        confirm_doubles(response["effects"])
        run, later = _send(file, request, ready, options)
        more = " --first-time" if request["kind"] == "delivered" and not (only_changed or request["first_time"]) else ""
        more += "" if options.rate == DEFAULT_RATE else f" --rate {shlex.quote(options.rate)}"
        if request["kind"] != "delivered" and run["failed"]:
            more += f" --rest-of {run['name']}"
        hint = f"{command} --through {options.through}{more}" if run["left"] or has_more else "esb status"
        if run["open"] and run["open"][0]["target"]:
            hint = f"esb waiting --target {run['open'][0]['target']}"
        if not as_json:
            _print_counts(response)
        print_with_next({**response, **run, **later, "next": hint}, as_json, lambda _: print_progress(run))
        _check_outcome(run)
        check_later(later)


def _read_seen(file: Path | None) -> str:
    """Returns the present mark of the held items."""
    found = call_api(file, list_held, HeldListRequest(kind="held", limit=1), quiet=True)
    return found["seen"]


def _ask_for_risks(file: Path | None, request: Mapping[str, Any]) -> list[str]:
    """Asks the running bus for the warnings about held items that a command cannot compute itself.

    The start of the replay gives them too.
    """
    if request["kind"] in ("waiting", "delivered"):
        return []
    try:
        preview = _ask_for_preview(file, request)
    except CommandError as error:
        print_line(f"! not checked for corrected files and all newer values: {error}", err=True)
        return []
    return _list_risks(preview)


def preview_repeats(file: Path | None, request: Mapping[str, Any], as_json: bool) -> None:
    """Prints what a release that includes the delivered items would send, and the command that does it."""
    preview = _ask_for_preview(file, {**request, "delivered": True, "through": "sent"})
    command = selection_command({**request, "seen": preview["seen"]}, "replay")
    lines = describe_effects(preview["effects"]) or ["nothing would be sent"]
    print_with_next({**preview, "next": f"{command} --delivered"}, as_json, lambda _: print_lines(lines))


def confirm_repeats(file: Path | None, request: Mapping[str, Any]) -> None:
    """Prints what a release that includes the delivered items will send, and asks at a terminal before it adds."""
    try:
        effects = _ask_for_preview(file, {**request, "delivered": True, "through": "sent"})["effects"]
    except CommandError as error:
        print_line(f"! not checked whether a target gets something twice: {error}", err=True)
        return
    shown = [item for item in effects if not (item["needs_consent"] and os.isatty(0))]  # the question has the others
    print_lines(describe_effects(shown), err=True)
    confirm_doubles(effects)


def _ask_for_preview(file: Path | None, request: Mapping[str, Any]) -> ReplayPreview:
    given = {name: value for name, value in request.items() if value and name not in ("all", "seen")}
    fields = {name: "1" if value is True else value for name, value in given.items()}
    fields |= {"limit": 1, "withhold": "1"}
    return call_api(file, preview_replay, cast(PreviewRequest, fields), local=False)


def _list_risks(response: ReplayPreview | ReplayStarted) -> list[str]:
    return [*response.get("repeats", ()), *response.get("unguarded", ())]


def _confirm_overwriting(warnings: Sequence[str]) -> bool:
    """Asks at a terminal whether newer values are overwritten. Ends with 1 after a no."""
    if not (warnings and os.isatty(0)):
        return False
    print_lines(warnings, prefix="! ")
    if not click.confirm("Replay, and overwrite the newer values?", err=True):
        raise CommandError(
            "nothing was sent. Check the target, and discard each outdated item with esb held discard ID --why REASON. "
            "Then replay the others",
            1,
        )
    return True


def _next_after_diff(
    typed: str,
    through: str,
    request: Mapping[str, Any],
    trials: Sequence[DeliveryTrial],
    ready: Sequence[DeliveryTrial],
) -> str:
    command = f"{typed} --through {through}"
    is_same = all(item.verdict == "same" for item in ready)
    if request["kind"] not in ("delivered", "waiting") and is_same:
        return f"esb held show {trials[0].id}"  # the same content would fail again
    if request["kind"] == "delivered" and not is_same and not request["changed"]:
        can_process = through == "now" and not request["first_time"]
        return f"{typed} --process-again" if can_process else f"{command} --changed"
    if request.get("seen"):
        command += f" --seen {shlex.quote(request['seen'])}"
    return command if ready else "esb status"


def _check_outcome(response: ReplayJson) -> None:
    if response.get("failed"):
        rest = f", and the replay stopped with {response['left']} left" if response["left"] else ""
        raise CommandError(f"not everything has arrived{rest}", 1)
    if response.get("open"):
        raise CommandError("the replay stopped because outcomes are missing. What was sent is still delivered", 1)
    if response.get("phase", "done") != "done":
        raise CommandError(f"the replay is {response['phase']}: {response['left']} were not sent", 1)
    if response.get("note"):
        raise CommandError("the replay has left outdated items alone", 1)


def _check_halts(file: Path | None, request: Mapping[str, Any], selection: set[str]) -> None:
    """Ends with 1 before anything is sent when a target is halted, because its deliveries would never have an outcome.
    That does not apply to a target which the replay resumes."""
    if not selection:
        return
    targets = call_api(file, read_status, local=False)["targets"]
    halted = [row for row in targets if row["name"] in selection and row["halt"] is not None]
    resumable = _ask_for_preview(file, request)["resumable"] if halted and request["kind"] != "delivered" else []
    for row in halted:
        if row["name"] not in resumable and row["halt"] is not None:
            text = f"{row['name']} accepts nothing now, {printable(row['halt']['why'])}: nothing was sent"
            raise CommandError(f"{text}\n{format_next(_resume_command(row))}", 1)


def _resume_command(target: TargetStatus) -> str:
    """Returns the command that resumes a halted target. It has `--update` if deliveries are waiting."""
    name = target["name"]
    halt = target["halt"]
    resume = f"esb resume target {name}"
    if halt and halt["kind"] != "bus" and halt["type"] != resume:
        return halt["type"]
    return f"{resume} --update" if target["waiting"] else resume


def _try_deliveries(
    file: Path | None, request: Mapping[str, Any], through: str
) -> tuple[list[DeliveryTrial], int, list[str], list[str], Config]:
    """Plans the selected deliveries of all stores on this machine again, without sending them.

    Returns the results, the oldest first, the number of deliveries that were not kept, the other nodes of the group,
    the warnings, and the running configuration.
    """
    try:
        parse_selection(request)
        parse_through({**request, "through": through})
        config, registry = load_config(file)
        with open_running_config(file, config, registry) as running, ExitStack() as stack:
            names = running.config.names
            request = translate_names(request, Selecting, names.inverse)
            planned = (running.config, running.registry)
            if through.startswith("plan:"):
                plan = through.removeprefix("plan:")
                planned = stack.enter_context(open_planned_config(plan, running, config, registry))
            planning = Planning(*planned, through == "sent", command_of({**request, "through": through}))
            with silence_logging():
                trials, unstored, warnings = asyncio.run(_try_stores(file, planning, running.config, request))
            others = read_other_nodes(planning.config.data_folder)
    except (BadRequest, ConfigError) as error:
        raise CommandError(str(error), 2) from error
    except StoreError as error:
        raise CommandError(error.format_for_terminal(), 3) from error
    return sorted(trials, key=lambda item: (item.accepted_at, item.id)), unstored, others, warnings, running.config


async def _try_stores(
    file: Path | None, planning: Planning, running: Config, request: Mapping[str, Any]
) -> tuple[list[DeliveryTrial], int, list[str]]:
    config = planning.config
    trials = list[DeliveryTrial]()
    unstored = 0
    warnings = list[str]()
    only_changed = bool(request.get("changed"))
    remarks = Remarks(running.names)
    async with open_watched_replanner(config, planning.registry, SystemClock()) as replanner:
        services = replanner.requests.services
        redactor = Redactor(config)
        for store in find_stores(config.data_folder).values():
            with open_reader(store, seconds=600.0) as reader:
                unstored += reader.query(count_unstored, request)
                items = await _select_rows(file, reader, request, sys.maxsize if only_changed else MAX_DELIVERIES + 1)
                repeats = reader.query(RepeatFilter, running, request, items)
                first = len(trials)
                unsent: set[int] = set()
                for batch in batched(items, BATCH_SIZE, strict=False):
                    stored = reader.query(read_stored, batch, config)
                    found = await asyncio.to_thread(planning.try_all, stored, replanner, running)
                    checked = reader.query(repeats.check, found)
                    remarks.add(checked)
                    if request["kind"] == "delivered":  # an item or a row that is not sent overwrites nothing
                        unsent.update(trial.row for trial in checked if not trial.rows)
                        unsent.update(trial.row for trial in checked for row in trial.rows if row.kind == "outdated")
                    trials += [
                        replace(trial.with_address(services, redactor), repeat=None, effects=list_effects([marked]))
                        for trial, marked in zip(found, checked, strict=True)
                    ]
                sent = [item for item in items if item.row not in unsent]
                warnings += reader.query(read_warnings, running, sent, trials[first:])
    return trials, unstored, warnings + remarks.list_warnings()


async def _select_rows(
    file: Path | None, reader: StoreReader, request: Mapping[str, Any], limit: int
) -> list[Selected]:
    """Selects the items of a replay. Only the bus can divide the parts of many rows among them, and it does so when it
    is asked about a part.
    """

    async def run(call: Callable[[sqlite3.Connection], Any]) -> Any:
        return reader.query(call)

    async def divide(part: int) -> None:
        uids = reader.query(read_uids, part)
        await asyncio.to_thread(read_names, file, uids, always=True)
        reader.reopen()

    return await query_on_rows(run, divide)(select_items, request, limit)


def _send(
    file: Path | None, request: Mapping[str, Any], items: Sequence[DeliveryTrial], options: ReplayOptions
) -> tuple[ReplayJson, WithLater]:
    """Lets the bus replay exactly the items that were planned here, and waits for the end. Also returns the count of
    those that have changed since.
    """
    fields = make_start_request(request, [item.id for item in items])
    fields |= {"total": str(len(items)), "through": options.through, "keep_newer": not options.overwrite}
    fields |= {"rate": options.rate, "wait": options.wait, "reason": options.why}
    config, _ = load_reachable_config(file)
    selected = 0
    later: WithLater = {}
    if items:
        started = call_api(config, start_replay, fields, local=False)
        selected = started["selected"]
        later = count_later(started.get("later", 0))
        print_lines(format_warnings(_list_risks(started)), err=True)
    had = len(items) - selected - later.get("later", 0)
    if not selected:
        return cast("ReplayJson", {"replayed": 0, "had": had, "failed": [], "open": [], "left": 0}), later
    run = follow_replay(config, fields["name"])
    return {**run, "had": run["had"] + had}, later


def _update(
    file: Path | None,
    target: str,
    trials: Sequence[DeliveryTrial],
    found: _Trials,
    options: ReplayOptions,
    as_json: bool,
) -> None:
    """Replaces the outputs of waiting deliveries; they are sent in their usual order. The bus does this by itself for
    the running configuration, on all nodes and without a limit."""
    ready = [item for item in trials if item.is_sent]
    response = {**found, "next": f"esb waiting --target {target}"}
    by_bus: _BusUpdate = {}
    if options.through == "now":
        report = request_report(load_reachable_config(file)[0], target, True, options.why or None)
        print_report(report)  # it names the deliveries that were parked or left
        count: int = count_findings(report, REPLACED)
        by_bus = {"has_more": False, "update": report}
        counts = {verdict: n for verdict, n in found["counts"].items() if verdict in ("changes", "same")}
        found = {**found, "counts": counts, "others": [], "has_more": False}
    else:
        count = sum(_replan(file, batch, options) for batch in batched(ready, BATCH_SIZE, strict=False))
    had: int = max(len(ready) - count, 0)
    had += sum(
        item.cause in (Cause.EDITED, *UNPAIRED) or (item.is_unclear and item.verdict != "same") for item in trials
    )
    lines = [f"{count} reprocessed"]
    if had and options.through != "now":
        lines.append(f"{had} not changed: they are edited or sent, or could arrive twice or out of order")
    if not as_json:
        _print_counts(found)
    print_with_next({**response, **by_bus, "replanned": count, "had": had}, as_json, lambda _: print_lines(lines))


def _replan(file: Path | None, items: Sequence[DeliveryTrial], options: ReplayOptions) -> int:
    outputs = {}
    for item in items:
        encoded = [EncodedOutput(one.content, one.body.media, *astuple(one)[1:]) for one in item.outputs]
        outputs[item.id] = base64.b64encode(msgspec.msgpack.encode(encoded)).decode()
    request = OutputsRequest(deliveries=outputs, reason=options.why or name_content(options.through))
    return len(call_api(file, replan_deliveries, request, local=False)["replayed"])


def _print_trials(file: Path | None, response: _Trials, edits: int) -> None:
    names = read_names(file, [item["id"] for item in response["deliveries"][:MAX_SHOWN]])
    for item in response["deliveries"][:MAX_SHOWN]:
        print_line(f"{names.label(item['id'])}  {item['failure'] and 'failed: ' + printable(item['failure'])}".rstrip())
        print_lines(item["details"] or ["same content as before"], prefix="    ")
        print_lines(map(printable, item["address"]), prefix="    ")
    if len(response["deliveries"]) > MAX_SHOWN:
        print_line(f"... and {len(response['deliveries']) - MAX_SHOWN} more; --json shows all")
    _print_counts(response)
    if edits:
        print_line(f"! edited bodies that would be replaced: {edits}. The replay starts from the message as it came in")


def _print_counts(response: _Trials) -> None:
    may_fail_again = any(item["verdict"] == "same" and item["failure"] for item in response["deliveries"])
    for verdict, n in response["counts"].items():
        warning = ", and may fail again" if verdict == "same" and may_fail_again else ""
        words = _LEFT_OUT_WORDS.get(verdict) if response["only_changed"] else None
        print_line(f"{n} {words or VERDICT_WORDS[verdict]}{warning}")
    print_lines(describe_effects(response["effects"]))
    if count := response["partly_compared"]:
        print_line(f"! {count} with the same content were made of another message, whose steps could not run again")
    print_lines(format_warnings(response["warnings"]))
    if response["counts"].get("elsewhere") and not any(item["failure"] for item in response["deliveries"]):
        print_line("! to bring delivered messages to their present targets: esb messages replay --process-again")
    if response["has_more"]:
        print_line(f"! only the oldest {MAX_DELIVERIES:,} are taken by one command. The selection has more")
    if response["not_kept"]:
        print_line(f"! {_describe_unstored(response['not_kept'])}")
    print_other_nodes(response["others"], "the same command")


def _describe_unstored(count: int) -> str:
    return f'{count} deliveries of these hours were not kept (keep = "undelivered"): only their sender can repeat them'
