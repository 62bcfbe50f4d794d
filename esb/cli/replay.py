"""`dead replay --through`, `messages replay` and `waiting replay`: plans deliveries again, shows the result, and sends
it at a growing rate."""

from __future__ import annotations

import asyncio
import base64
import math
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click
import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.cli.client import call_api
from esb.cli.config_files import load_config
from esb.cli.options import config_option, json_option
from esb.cli.output import CommandError, format_next, print_next, print_other_nodes, print_response
from esb.cli.terminal import print_line
from esb.config.model import Config, TargetSpec
from esb.plugin.option_types import Duration, Rate
from esb.plugin.registry import Registry
from esb.redaction import printable

if TYPE_CHECKING:
    from esb.routing.dry_run.failed_deliveries import DeliveryTrial
    from esb.store.reader import Reader

U = TypeVar("U", Duration, Rate)
BATCH_SIZE = 50
"""Deliveries in one request."""
MAX_DELIVERIES = 10_000
"""Deliveries in one replay."""
MAX_SHOWN = 20
"""Deliveries that are printed."""
SENT_VERDICTS = {
    "delivered": ("changes", "same"), "dead": ("changes", "same", "elsewhere"), "waiting": ("changes", "elsewhere")
}  # fmt: skip
"""For each kind the verdicts whose deliveries are sent or replaced."""


class ReplayOptions(Struct, frozen=True):
    """The options of a replay. `through` is the configuration that plans the deliveries, `rate` the highest rate,
    `wait` how long to wait for the outcomes of one step."""

    through: str
    diff: bool
    rate: str
    wait: str
    why: str


_REPLAY_OPTIONS = (
    click.option(
        "--through",
        metavar="plan:HASH|now|sent",
        help="Plan the messages again: with the configuration of a plan (plan:HASH) or the running "
        "one (now), or send them as before (sent).",
    ),
    click.option("--diff", is_flag=True, help="Only compare the old with the new output; nothing is sent."),
    click.option("--rate", default="50/s", help="The highest rate. It starts with one and doubles each second."),
    click.option(
        "--wait", default="30s", help="How long to wait for the outcomes of each step. Increase it for a slow target."
    ),
)


def replay_options(command: Any) -> Any:
    """Adds `--through --diff --rate --wait` to a command."""
    for option in reversed(_REPLAY_OPTIONS):
        command = option(command)
    return command


@click.command("replay", epilog="Example: esb messages replay --route orders --since 2026-03-01 --target erp --diff")
@click.option("--route", required=True, help="Only messages of this route.")
@click.option("--target", required=True, help="Only deliveries to this target.")
@click.option("--since", help="Only messages accepted from this time on.")
@click.option("--until", help="Only messages accepted up to this time.")
@click.option(
    "--table",
    metavar="HASH",
    help="Only messages planned by this configuration; the hash as in esb history and esb canary status.",
)
@click.option("--first-time", is_flag=True, help="Leave out messages that were already replayed.")
@click.option("--why", "--reason", "why", default="", help="The reason; stored in the journal of actions.")
@replay_options
@config_option
@json_option
@click.pass_context
def replay_messages(
    context: click.Context, /, file: Path | None, as_json: bool, through: str | None, diff: bool, rate: str, wait: str,
    why: str, **which: Any,
) -> None:  # fmt: skip
    """Send delivered messages to a target again, the oldest first, marked as a replay. They are planned again by the
    running configuration, or sent as before. The replay stops at the first failure."""
    options = ReplayOptions(through or "now", diff, rate, wait, why)
    words = " ".join(f"--{name} {value}" for name, value in which.items() if value and name != "first_time")
    run_replay(file or context.obj, {**which, "kind": "delivered"}, options, as_json, f"esb messages replay {words}")


@click.command("replay", epilog="Example: esb waiting replay erp --through now --diff")
@click.argument("target")
@click.option(
    "--through",
    metavar="plan:HASH|now",
    default="now",
    help="Plan with the running configuration (now) or with that of a plan (plan:HASH).",
)
@click.option("--diff", is_flag=True, help="Only compare the waiting with the new output; nothing is changed.")
@click.option("--why", "--reason", "why", default="", help="The reason; stored in the journal of actions.")
@config_option
@json_option
@click.pass_context
def replan_waiting(
    context: click.Context, target: str, through: str, diff: bool, why: str, file: Path | None, as_json: bool
) -> None:
    """Plan the waiting deliveries of a target again. They keep their position and their ID. Deliveries that are being
    sent, are in the broker, or may have reached the target are not changed; parked ones stay parked."""
    if through == "sent":
        raise CommandError("--through sent: waiting deliveries were not sent yet; write now or plan:HASH", 2)
    request = {"kind": "waiting", "target": target}
    run_replay(
        file or context.obj, request, ReplayOptions(through, diff, "", "", why), as_json, f"esb waiting replay {target}"
    )


def run_replay(
    file: Path | None, request: Mapping[str, Any], options: ReplayOptions, as_json: bool, command: str
) -> None:
    """Shows or sends the replay. Ends with 1 when a delivery fails again."""
    trials, others = _try_deliveries(file, request, options.through)
    if not trials:
        hint = (
            f" on this node; other nodes of the group: {', '.join(others)}: run the same command there"
            if others
            else ""
        )
        raise CommandError(f"there is nothing to replay{hint}", 1)
    if options.through == "sent":
        trials = [item if item.verdict == "untried" else replace(item, verdict="same", details=()) for item in trials]
    sent_verdicts = SENT_VERDICTS[request["kind"]]
    ready = [item for item in trials if item.verdict in sent_verdicts and (item.outputs or options.through == "sent")]
    response: dict[str, Any] = {
        "deliveries": [_trial_json(item) for item in trials],
        "counts": {verdict: n for verdict in VERDICT_WORDS if (n := sum(item.verdict == verdict for item in trials))},
        "others": others,
    }
    if options.diff:
        response["next"] = f"{command} --through {options.through}" if ready else "esb status"
        if request["kind"] == "dead" and all(item.verdict == "same" for item in ready):
            response["next"] = f"esb dead show {trials[0].id}"  # the same content would meet the same error
    elif request["kind"] == "waiting":
        response |= _replan(file, ready, options)
        response["next"] = f"esb waiting --target {request['target']}"
    else:
        _check_halts(file, ready)
        response |= _send_in_steps(file, ready, options)
        more = " --first-time" if request["kind"] == "delivered" else ""
        response["next"] = f"{command} --through {options.through}{more}" if response["left"] else "esb status"
        if response["open"]:
            response["next"] = f"esb waiting --target {response['open'][0]['target']}"
    print_response(response, as_json, _print_trials if options.diff else _print_outcome)
    print_next(response)
    if response.get("failed"):
        raise CommandError("the replay stopped at the first delivery that failed again", 1)
    if response.get("open"):
        raise CommandError("the replay stopped because outcomes are missing: deliveries already sent continue", 1)


def _check_halts(file: Path | None, items: Sequence[DeliveryTrial]) -> None:
    """Ends with 1 before anything is sent when a target is halted, because its deliveries would never have an
    outcome."""
    selection = {output.target for item in items for output in item.outputs if output.target}
    selection |= {item.target for item in items if not any(output.target for output in item.outputs)}
    for row in call_api(file, "GET", "/status", local=False)["targets"] if items else ():
        if row["name"] in selection and row["halt"] is not None:
            text = f"{row['name']} accepts nothing now, {printable(row['halt']['why'])}: nothing was sent"
            raise CommandError(f"{text}\n{format_next(_resume_command(row))}", 1)


def _resume_command(target: Any) -> str:
    """The next command for somebody who has a fix. Deliveries that wait need it too, before the target is resumed."""
    name, halt = target["name"], target["halt"]
    if halt["kind"] != "bus":
        return str(halt["type"])
    resume = f"esb resume target {name}"
    return f"esb waiting replay {name} --through now, then {resume}" if target["waiting"] else resume


VERDICT_WORDS = {
    "changes": "have new content", "same": "have the same content as before",
    "fails": "would fail in planning: not changed",
    "elsewhere": "have other targets now: sent there, but not where they were already delivered",
    "untried": "cannot be planned again: not changed",
}  # fmt: skip
"""The verdicts of a trial, in words."""


def _trial_json(item: DeliveryTrial) -> dict[str, Any]:
    from esb.admin.serializers import format_time

    return {
        "id": item.id, "route": item.route, "target": item.target, "accepted": format_time(item.accepted_at),
        "failure": item.failure, "verdict": item.verdict, "details": list(item.details),
    }  # fmt: skip


def _try_deliveries(
    file: Path | None, request: Mapping[str, Any], through: str
) -> tuple[list[DeliveryTrial], list[str]]:
    """The selected deliveries of all stores on this machine, planned again, the oldest first; and the other nodes of
    the group."""
    from esb.admin.request_parsing import BadRequest, parse_selection
    from esb.cli.offline_store import read_other_nodes
    from esb.cli.plan import silence_logging
    from esb.errors import ConfigError, StoreError
    from esb.store import open_reader
    from esb.store.sqlite.locations import find_stores

    try:
        parse_selection(request)
        with _open_config(file, through) as (config, registry, running), silence_logging():
            trials = []
            for store in find_stores(config.data_folder).values():
                with open_reader(store, seconds=600.0) as reader:
                    trials += [
                        _check_target_runs(item, running)
                        for item in asyncio.run(_read_trials(reader, store, config, registry, request))
                    ]
            others = read_other_nodes(config.data_folder)
    except (BadRequest, ConfigError) as error:
        raise CommandError(str(error), 2) from error
    except StoreError as error:
        raise CommandError(f"{error.code} {error}", 3) from error
    return sorted(trials, key=lambda item: (item.accepted_at, item.id))[:MAX_DELIVERIES], others


def _check_target_runs(trial: DeliveryTrial, running: Mapping[str, TargetSpec]) -> DeliveryTrial:
    """Marks a trial as untried when the running configuration lacks its new target."""
    missing = next((item.target for item in trial.outputs if item.target and item.target not in running), None)
    if missing is None:
        return trial
    return replace(
        trial, verdict="untried", details=(*trial.details, f"{missing} is not running yet: esb apply"), outputs=()
    )


async def _read_trials(
    reader: Reader, store: Path, config: Config, registry: Registry, request: Mapping[str, Any]
) -> list[DeliveryTrial]:
    from esb.admin.request_parsing import parse_selection
    from esb.clock import SystemClock
    from esb.plugin.watchdog import Watchdog
    from esb.routing.dry_run.failed_deliveries import try_deliveries
    from esb.routing.dry_run.replan import open_replanner
    from esb.store.operator import dead_letter_queries
    from esb.store.operator.replay import read_delivered, read_unsent

    selection = replace(parse_selection(request), route=request.get("route"))
    if request["kind"] == "delivered":
        rows = reader.query(
            read_delivered, selection, MAX_DELIVERIES, first_time=request["first_time"], table=request["table"]
        )
    elif request["kind"] == "waiting":
        rows = reader.query(read_unsent, request["target"], MAX_DELIVERIES)
    else:
        letters = reader.query(dead_letter_queries.read_dead_letters, request["kind"], selection, limit=MAX_DELIVERIES)
        rows = [item.row for item in letters if item.kind == "delivery"]
    watchdog = Watchdog(float(config.bus.step_timeout))
    with watchdog.watching():
        async with open_replanner(config, registry, SystemClock(), watchdog) as rerun:
            return await asyncio.to_thread(lambda: list(try_deliveries(reader, store, rerun, rows)))


@contextmanager
def _open_config(file: Path | None, through: str) -> Iterator[tuple[Config, Registry, Mapping[str, TargetSpec]]]:
    """The configuration that `--through` names, with its plugins, and the targets of the running one."""
    from esb.cli.running_config import open_planned_config, open_running_config

    if through not in ("now", "sent") and not through.startswith("plan:"):
        raise CommandError(f"--through {through}: write plan:HASH, now or sent", 2)
    config, registry = load_config(file)
    with open_running_config(file, config, registry) as running:
        if through.startswith("plan:"):
            with open_planned_config(through.removeprefix("plan:"), running, config, registry) as planned:
                yield *planned, running.config.targets
        else:
            yield running.config, running.registry, running.config.targets


def _send_in_steps(file: Path | None, items: Sequence[DeliveryTrial], options: ReplayOptions) -> dict[str, Any]:
    """Sends one delivery, then two, four and so on in a second, up to the rate. Each step waits for the outcomes of the
    one before."""
    max_step = max(1, math.floor(_parse_option(Rate, "--rate", options.rate).per_second))
    timeout_s = float(_parse_option(Duration, "--wait", options.wait))
    step, position, count, unchanged = 1, 0, 0, 0
    failed: list[dict[str, Any]] = []
    open_deliveries: list[dict[str, Any]] = []
    while position < len(items) and not failed and not open_deliveries:
        began = time.monotonic()
        batch = items[position : position + step]
        position += len(batch)
        names = [
            name
            for start in range(0, len(batch), BATCH_SIZE)
            for name in _send_batch(file, batch[start : start + BATCH_SIZE], options)
        ]
        count += len(names)
        unchanged += len(batch) - len(names)
        failed, open_deliveries = _await_outcomes(file, " ".join(names).split(), timeout_s)
        step = min(step * 2, max_step)
        if position < len(items) and not failed and not open_deliveries:
            time.sleep(max(0.0, 1.0 - (time.monotonic() - began)))
    return {
        "replayed": count,
        "had": unchanged,
        "failed": failed,
        "open": open_deliveries,
        "left": len(items) - position,
    }


def _parse_option(kind: type[U], option: str, text: str) -> U:
    try:
        return kind.parse(text)
    except ValueError as error:
        raise CommandError(f"{option}: {error}", 2) from error


def _replan(file: Path | None, items: Sequence[DeliveryTrial], options: ReplayOptions) -> dict[str, Any]:
    """Replaces the outputs of waiting deliveries; they are sent in their usual order."""
    count = 0
    for start in range(0, len(items), BATCH_SIZE):
        batch = items[start : start + BATCH_SIZE]
        request = {
            "deliveries": {item.id: _encode_outputs(item.outputs) for item in batch},
            "reason": options.why or _default_reason(options),
        }
        count += len(call_api(file, "POST", "/replan", request, local=False)["replayed"])
    return {"replanned": count, "had": len(items) - count}


def _default_reason(options: ReplayOptions) -> str:
    return f"through {options.through}"


def _send_batch(file: Path | None, batch: Sequence[DeliveryTrial], options: ReplayOptions) -> list[str]:
    """Sends the deliveries and gives their new ids."""
    outputs = {item.id: "" if options.through == "sent" else _encode_outputs(item.outputs) for item in batch}
    request = {"deliveries": outputs, "reason": options.why or _default_reason(options)}
    return list(call_api(file, "POST", "/replay", request, local=False)["replayed"].values())


def _encode_outputs(outputs: Any) -> str:
    return base64.b64encode(msgspec.msgpack.encode(outputs)).decode()


def _await_outcomes(file: Path | None, names: Sequence[str], timeout_s: float) -> tuple[list[Any], list[Any]]:
    """The deliveries that have failed, and those without an outcome after `patience` seconds. Returns as soon as one
    has failed or all have ended."""
    deadline = time.monotonic() + timeout_s
    remaining = list(names)
    while remaining:
        is_late = time.monotonic() > deadline
        rows = [
            row
            for at in range(0, len(remaining), BATCH_SIZE)
            for row in _read_states(file, remaining[at : at + BATCH_SIZE])
        ]
        rows = [row for row in rows if row["state"] != "delivered"]
        failed = [row for row in rows if row["attempts"] or row["state"] not in ("due", "forwarded")]
        if failed:
            return [
                {"id": row["id"], "reason": row["reason"] or _last_error(row) or row["state"]} for row in failed
            ], []
        if is_late:
            return [], [{"id": row["id"], "target": row["target"]} for row in rows]
        remaining = [row["id"] for row in rows]
        if remaining:
            time.sleep(0.1)
    return [], []


def _last_error(row: Mapping[str, Any]) -> str:
    """The error of the last attempt."""
    return next((str(attempt["said"].get("text") or attempt["code"]) for attempt in reversed(row["history"])), "")


def _read_states(file: Path | None, names: Sequence[str]) -> list[dict[str, Any]]:
    states: list[dict[str, Any]] = call_api(file, "GET", "/deliveries", {"ids": list(names)}, local=False)["deliveries"]
    return states


def _print_trials(response: Any) -> None:
    for item in response["deliveries"][:MAX_SHOWN]:
        print_line(f"{item['id']}  {item['failure'] and 'failed: ' + printable(item['failure'])}".rstrip())
        for line in item["details"] or ["same content as before"]:
            print_line(f"    {line}")
    if len(response["deliveries"]) > MAX_SHOWN:
        print_line(f"... and {len(response['deliveries']) - MAX_SHOWN} more; --json shows all")
    _print_counts(response)


def _print_counts(response: Any) -> None:
    may_fail_again = any(item["verdict"] == "same" and item["failure"] for item in response["deliveries"])
    for verdict, n in response["counts"].items():
        warning = ", and may fail again" if verdict == "same" and may_fail_again else ""
        print_line(f"{n} {VERDICT_WORDS[verdict]}{warning}")
    print_other_nodes(response["others"], "the same command")


def _print_outcome(response: Any) -> None:
    _print_counts(response)
    if "replanned" in response:
        print_line(f"{response['replanned']} planned again")
        if response["had"]:
            print_line(f"{response['had']} not changed: they are being sent, or were sent in the meantime")
        return
    print_line(f"{response['replayed']} replayed")
    if response["had"]:
        print_line(f"{response['had']} not sent: the target already has them, or they were released or discarded")
    for item in response["failed"]:
        print_line(f"! {item['id']} failed again: {item['reason']}")
    for item in response["open"]:
        why = f"{item['target']} is slow or has a long backlog; use a longer --wait"
        print_line(f"{item['id']} has no outcome yet: {why}")
