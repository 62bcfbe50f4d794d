"""`esb messages replay --process-again`: prints the preview, asks, and follows the run."""

import os
import secrets
import shlex
from collections.abc import Mapping, Sequence
from datetime import datetime
from pathlib import Path
from typing import Any, Final, cast

import click

from esb.admin.api.merge_rules import gaps_of
from esb.admin.endpoints.declarations import Handler
from esb.admin.repair.effect_words import describe_effects
from esb.cli.bus_config import find_bus
from esb.cli.client import call_api
from esb.cli.connection import BusConfig
from esb.cli.local_time import current_zone, format_age, read_typed_times
from esb.cli.output import CommandError, format_next, print_with_next
from esb.cli.terminal import print_line, print_lines
from esb.errors import counted, describe
from esb.features.replay.again.report import (
    KIND_WORDS,
    AgainPreview,
    CauseJson,
    Finding,
    add_preview,
    describe_cause,
    describe_declined,
    list_choices,
    list_examples,
    wrong_csv,
)
from esb.features.replay.commands import follow_replay, has_interrupted, print_progress
from esb.features.replay.defaults import ReplayOptions
from esb.redaction import printable
lazy from esb.admin.messages.message_view import list_messages
lazy from esb.admin.request_types import MessagesRequest
lazy from esb.features.replay.again.handlers import preview_again, process_again
lazy from esb.features.replay.handlers import ReplayJson
lazy from esb.features.replay.requests import ProcessAgainRequest, ResendChanged

MAX_SHOWN: Final = 20
MAX_IN_JSON: Final = 10_000
MAX_KEYED: Final = 150
"""The ids of so many messages fit into the address of a request."""


def run_again(
    file: Path | None, which: Mapping[str, Any], options: ReplayOptions, as_json: bool, command: str, wrong: Path | None
) -> None:
    """Runs `--process-again`: prints the preview, asks for confirmation, sends, and follows the replay.

    `which` may have an ID or a key as `name`. Ends with exit code 1 unless the run has sent all that it should.
    """
    config, _ = find_bus(file)
    selection = _read_selection(config, which)
    fields = {**selection, "overwrite": "1" if options.overwrite else None, "causes": list(options.causes)}
    limit = shown_limit(as_json)
    preview = read_preview(config, fields, limit, preview_again)
    if which["name"] and not preview["compared"]:
        raise CommandError(f"no selected message has the ID or the key {printable(which['name'])}", 1)
    choices = [] if which["name"] or options.causes else list_choices(preview)
    asks = bool(choices) and os.isatty(0) and not options.diff
    if asks or not as_json:
        _print_causes(preview, choices, command, err=as_json)
    chosen = _ask_for_causes(choices) if asks else list(options.causes)
    declines = "" if chosen or options.diff else describe_declined(choices)
    if chosen or declines:
        declined = [cause["name"] for cause in preview["causes"] if cause["name"] not in chosen]
        selection.update(causes=chosen, declined=declined)
        fields.update(selection)
    if asks or declines:
        preview = read_preview(config, {**fields, "last": preview["last"]}, limit, preview_again)
    for name in sorted(set(chosen) - {cause["name"] for cause in preview.get("causes", ())}):
        print_line(f"! no finding has the cause {name}", err=True)
    command = " ".join([command, *(f"--cause {shlex.quote(name)}" for name in chosen)])
    if not as_json:
        list_hint = "" if wrong else ". For a list, add --wrong-list FILE.csv"
        print_preview(preview, list_hint, has_examples=bool(choices) and not (asks or declines))
    hint = command if options.diff and preview["ready"] else "esb status"
    run = None if options.diff else _send(config, selection, preview, options)
    if wrong is not None:
        _write_list(wrong, read_preview(config, {**fields, "only": "wrong"}, None, preview_again))
    print_with_next({**preview, "next": hint, "replay": run}, as_json, lambda _: print_progress(run) if run else None)
    if run is not None and (run["phase"] != "done" or run["note"]):
        raise CommandError(f"not everything was sent. To continue: {command}", 1)
    if gaps_of(preview).get("absent") and not options.diff:
        raise CommandError("a worker or node has not answered. Repeat the command when it is back", 1)
    if declines:
        raise CommandError(declines, 1)


def _print_causes(preview: AgainPreview, choices: Sequence[CauseJson], command: str, err: bool) -> None:
    for number, cause in enumerate(choices, 1):
        moment = datetime.fromisoformat(cause["at"]).astimezone(current_zone())
        print_line(f"cause {number}: {moment:%Y-%m-%d %H:%M}, {cause['about']}", err=err)
        examples = [line for item in list_examples(preview, cause) for line in _format_finding(item)]
        advice = format_next(f"{command} --cause {cause['name']}", "to send these")
        print_lines([describe_cause(cause), *examples, advice], prefix="    ", err=err)


def _ask_for_causes(choices: Sequence[CauseJson]) -> list[str]:
    question = "Send the findings of cause {}, because the old result was wrong?"
    chosen = [cause["name"] for at, cause in enumerate(choices, 1) if click.confirm(question.format(at), err=True)]
    if not chosen:
        raise CommandError("nothing was sent", 1)
    return chosen


def _read_selection(config: BusConfig, which: Mapping[str, Any]) -> dict[str, Any]:
    """Turns the options into request fields. A `name` selects the messages with this business key, or this ID."""
    selection = dict(read_typed_times({key: value for key, value in which.items() if value}, config))
    name = selection.pop("name", None)
    if name is None:
        return selection
    fields = MessagesRequest(key=name, limit=MAX_KEYED + 1, since=selection.get("since"))
    found = call_api(config, list_messages, fields, local=False)
    ids = [message["id"] for message in found["messages"]]
    if len(ids) > MAX_KEYED:
        raise CommandError(f"more than {MAX_KEYED} messages have this key. Add --since, or select their route", 2)
    return {**selection, "ids": ids or [name], "row_key": name}


def shown_limit(as_json: bool) -> int:
    """The number of findings that a command prints."""
    return MAX_IN_JSON if as_json else MAX_SHOWN


def read_preview(
    config: BusConfig, fields: Mapping[str, Any], limit: int | None, handler: Handler[Any, AgainPreview]
) -> AgainPreview:
    """Reads all pages of a preview, and joins them."""
    fields = {**fields, "limit": limit, "replace_edits": "1" if fields.get("replace_edits") else None}
    preview = call_api(config, handler, fields, local=False)
    while preview["after"]:
        print_line(f"{preview['compared']} compared so far", err=True)
        more = call_api(config, handler, {**fields, "after": preview["after"]}, local=False)
        preview = add_preview(preview, more, limit)
    return preview


def is_start_needed(config: BusConfig, preview: AgainPreview) -> bool:
    """Whether a preview calls for a replay. Raises CommandError if one of its targets accepts nothing.

    With nothing to send, a run still starts if it can take the place of an interrupted one.
    """
    for halt in preview["halts"]:
        raise CommandError(f"{halt['name']} accepts nothing now, {printable(halt['why'])}: nothing was sent", 1)
    return bool(preview["ready"]) or (not gaps_of(preview).get("absent") and has_interrupted(config))


def bind_to_preview(request: ResendChanged, preview: AgainPreview) -> None:
    """Adds the fields by which a replay sends what this preview has listed, and nothing else."""
    request.update({"last": preview["last"], "configuration": preview["configuration"], "total": str(preview["ready"])})


def _send(
    config: BusConfig, selection: Mapping[str, Any], preview: AgainPreview, options: ReplayOptions
) -> ReplayJson | None:
    """Starts the replay of a preview after confirmation, and returns its final state, or None if nothing is to send."""
    if not is_start_needed(config, preview):
        return None
    is_doubling = any(item["needs_consent"] for item in preview["effects"])
    question = "Send what is different or missing" + (
        ", although what was sent before may stay?" if is_doubling else "?"
    )
    if preview["ready"] and os.isatty(0) and not click.confirm(question, err=True):
        raise CommandError("nothing was sent", 1)
    request = cast(ProcessAgainRequest, {**selection, "name": secrets.token_hex(6)})
    request |= {"rate": options.rate, "wait": options.wait, "reason": options.why, "keep_newer": not options.overwrite}
    bind_to_preview(request, preview)
    started = call_api(config, process_again, request, local=False)
    return follow_replay(config, started["name"]) if preview["ready"] else None


def _write_list(path: Path, preview: AgainPreview) -> None:
    try:
        path.write_bytes(wrong_csv(preview["findings"]))
    except OSError as error:
        raise CommandError(f"--wrong-list: {describe(error)}", 1) from error


def print_preview(preview: AgainPreview, list_hint: str = "", *, has_examples: bool = False) -> None:
    """Prints the first findings and the counts. `list_hint` says how to get a list of the wrong deliveries."""
    findings = [item for item in preview["findings"] if not (has_examples and item.get("causes"))]
    for item in findings:
        print_lines(_format_finding(item))
    if len(findings) == MAX_SHOWN:
        print_line(f"... these are the first {MAX_SHOWN}. --json shows more")
    print_line(f"{counted(preview['compared'], 'message')} compared")
    sums = [
        (preview["different"], "{} different at {}"),
        (preview["missing"], "{} missing at {}"),
        (preview["withdrawn"], "{} to withdraw from the wrong target {}"),
        (preview["outdated"], "{} skipped for a newer value at {}. --overwrite sends them"),
        (preview["overtaken"], "! {} would arrive at {} after a later message with the same key"),
        (preview["wrong"], "! {} wrongly at {}, which esb cannot take back" + list_hint),
        (preview["left_out"], "! {} left out: {}"),
    ]
    print_lines(text.format(count, name) for counts, text in sums for name, count in counts.items())
    if preview["edited"]:
        print_line("! to replace the corrections by hand with the new result, add --replace-edits")
    print_lines(describe_effects(preview["effects"]))
    if not preview["ready"]:
        print_line("nothing to send")
    elif preview["ready"] > 1:
        age = format_age(preview["findings"][0]["accepted"])
        print_line(f"the first of these arrived {age}. To leave out earlier messages that were right then, add --since")


def _format_finding(item: Finding) -> list[str]:
    keys = " ".join(f"{name}={value}" for name, value in item["keys"].items())
    verdict = ": ".join(filter(None, (KIND_WORDS[item["kind"]], item["target"])))
    note = f"({item['note']})" if item["note"] else ""
    title = "  ".join(filter(None, (item["message"], keys, item["row"], verdict, note)))
    return [title, *(f"    {line}" for line in (*item["details"], *map(printable, item["address"])))]
