"""Endpoints for the canary: its status, the decisions about it, and those about what it leaves behind."""

# ruff: noqa: UP037 - a class would load the lazy types of fields without quotes

import shlex
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Literal, TypedDict

from msgspec import to_builtins
from msgspec.structs import replace

from esb.admin.api.merge_rules import Identity, MemberResponse
from esb.admin.changes.approvals import ChangeState
from esb.admin.changes.impact_view import ImpactJson, hide_in_impact
from esb.admin.changes.seen_config import require_seen_config
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import NO_PREVIEW, get, post
from esb.admin.request_parsing import BadRequest, parse_action
from esb.admin.request_types import Action, ChangeRequest, SwitchRequest, Withholding
from esb.admin.serializers import WithNext, format_time
from esb.errors import EsbError
from esb.features.canary import queries
from esb.features.canary.control import start
from esb.features.canary.differences import CountedPeriod, acknowledge, continue_counting, count_periods
from esb.features.canary.evidence import State
from esb.features.canary.periods import count_messages
from esb.features.canary.promotion import is_promotion_unwritten, promote, promote_proven, running_trial
from esb.features.canary.queries import TargetMessages
from esb.features.canary.report import TargetDifference, TrialOutcomes, advise_repair
from esb.features.canary.slot import CanarySlot
from esb.features.canary.trial import CanaryTrial
lazy from esb.features.drafts.applying import write_running


class PromoteRequest(ChangeRequest, total=False):
    """A request to promote the canary. With `proven` it is promoted only if the bus may do that by itself.

    `configuration` is the hash of the tried configuration whose results the caller has seen.
    """

    configuration: str
    proven: bool


class AcknowledgeRequest(Action, total=False):
    """A request to leave the differences of ended trials as they are. `table` has the hashes of those that the caller
    has seen, separated by commas."""

    table: str


class WriteRequest(Action, total=False):
    """A request to write a promoted configuration to disk, if the one with the hash `running` still runs."""

    running: str


class WrittenFiles(WithNext):
    """The files that have got their running contents."""

    files: list[str]


class NoCanaryStatus(WithNext, TrialOutcomes):
    """The status of a bus without a canary trial. `file` and `share` are empty if the configuration names none."""

    state: Literal["none"]
    file: str
    share: str


class SentMessages(TypedDict):
    """The number of messages that the canary has planned for a target. `again` is the command that replays them."""

    route: Identity[str]
    target: Identity[str]
    messages: int
    again: Identity[str]


class CanaryStatus(WithNext, TrialOutcomes):
    """The state and the results of a canary trial. `table` is the hash of the tried configuration."""

    state: "State"
    why: str
    file: str
    table: str
    tables: list[str]
    plan: str
    signed: bool
    share: str
    since: str
    until: str
    proven: bool
    missed: int
    impact: ImpactJson
    sent: list[SentMessages]


class CanaryState(WithNext):
    """The state of the trial after a command.

    `disk` is a warning if the files differ from the running configuration.
    """

    state: str
    table: str
    disk: str


class Acknowledged(CanaryState):
    """The number of messages whose differences are no problem any more."""

    messages: int


def prefer_trials(responses: Sequence[MemberResponse]) -> Sequence[MemberResponse]:
    """Keeps only the outcomes of workers and nodes that have no canary trial, unless none of them has one."""
    idle = [item for item in responses if item.status == 200 and item.answer["state"] == "none"]
    others = [item for item in responses if item not in idle]
    if not any(item.status == 200 for item in others):
        return responses
    return [*others, *map(_without_state, idle)]


def _without_state(response: MemberResponse) -> MemberResponse:
    outcomes = {name: value for name, value in response.answer.items() if name in TrialOutcomes.__required_keys__}
    return replace(response, answer=outcomes)


@get("/canary", payloads="partly", payload_field="details", merge=prefer_trials, is_slow=True)
async def canary_status(control: ControlBus, request: Withholding) -> CanaryStatus | NoCanaryStatus:
    """The state of the trial: the compared messages, the differences, and the messages sent by the canary's
    configuration."""
    bus = control.require_bus()
    outcomes = await _read_outcomes(control)
    trial = bus.parts[CanarySlot].trial
    if trial is None:
        spec = bus.config.bus.canary
        command = advise_repair(outcomes, {"state": "none"}) or "esb plan"
        idle: NoCanaryStatus = {
            **outcomes,
            "state": "none",
            "next": command,
            "file": "" if spec is None else spec.config,
            "share": "" if spec is None else str(spec.share),
        }
        return idle
    sent = await control.query(queries.count_sent, trial.row, trial.config.hash)
    impact = trial.evidence.impact
    compared = impact.same + impact.changed
    shown: ImpactJson = to_builtins(impact)
    shown["looked"] = compared
    shown["left_out"] = trial.evidence.left_out
    status: CanaryStatus = {
        **outcomes,
        "state": trial.state,
        "why": trial.why,
        "file": trial.spec.config,
        "table": trial.config.hash,
        "tables": [trial.config.hash],
        "plan": trial.requested_plan.hash,
        "signed": trial.is_signed,
        "share": str(trial.spec.share),
        "since": format_time(trial.began),
        "until": format_time(trial.until),
        "proven": trial.is_proven,
        "missed": trial.evidence.missed,
        "impact": hide_in_impact(shown) if request.get("withhold") else shown,
        "sent": [_sent_row(item, trial) for item in sent],
        "next": _next_command(trial),
    }
    return {**status, "next": advise_repair(outcomes, status) or status["next"]}


async def _read_outcomes(control: ControlBus) -> TrialOutcomes:
    counted = await count_periods(control, with_running=True)
    owed = [item for item in counted if item.period.is_owed and count_messages([item.findings])]
    return {
        "differences": _list_differences(item for item in counted if not item.period.is_owed),
        "owed": _list_differences(owed),
        "owed_tables": sorted({item.period.tried for item in owed}),
        "owed_since": format_time(min(item.period.since for item in owed)) if owed else None,
        "counted": all(item.is_complete for item in counted),
        "promoted": await is_promotion_unwritten(control.require_bus()),
    }


def _list_differences(periods: Iterable[CountedPeriod]) -> list[TargetDifference]:
    counts = count_messages(item.findings for item in periods)
    return [{"target": target, "kind": kind, "messages": count} for (kind, target), count in sorted(counts.items())]


def _sent_row(item: TargetMessages, trial: CanaryTrial) -> SentMessages:
    """The number of messages that went to a target, and the command that sends them again as the running configuration
    plans them."""
    route = trial.config.names.shown("route", item.route)
    target = trial.config.names.shown("target", item.target)
    again = f"esb messages replay --route {route} --target {target} --config-hash {trial.config.hash[:12]}"
    return {"route": item.route, "target": item.target, "messages": item.messages, "again": again}


def _next_command(trial: CanaryTrial) -> str:
    if trial.state == "tried" and not trial.is_signed:
        return f"esb approve {trial.requested_plan.hash[:12]}"
    if trial.state == "tried":
        return "esb canary promote" if trial.is_proven else "esb canary status"
    return "esb canary start"


@post(
    "/canary/start",
    seen="table",
    role="admin",
    ask="all_or_none",
    after_dry_run=lambda tried: {"table": tried.get("table")},
)
async def start_canary(control: ControlBus, request: SwitchRequest) -> CanaryState:
    """Starts the test of the configuration that [bus] canary names."""
    action = parse_action(request, "canary start")
    file = request.get("table", "")
    trial = await start(control.require_bus(), action, file, dry=bool(request.get("dry")))
    return _state_response(trial.state, trial.config.hash)


@post("/canary/undo", seen=NO_PREVIEW, role="admin", ask="one")
async def undo_canary(control: ControlBus, request: Action) -> CanaryState:
    """Ends the test: the running configuration processes all new messages, on every node."""
    trial = running_trial(control.require_bus())
    await trial.undo(parse_action(request, "canary undo"))
    with suppress(EsbError):  # the maintenance counts too, and reports the error
        await continue_counting(control)
    return _state_response(trial.state, trial.config.hash)


@post("/canary/promote", seen="configuration", role="admin", ask="all_or_none")
async def promote_canary(control: ControlBus, request: PromoteRequest) -> CanaryState:
    """Applies the tested configuration; with proven only if esb may do that by itself and the test is complete.

    Makes the canary's configuration the running one: on request of a person, or because the trial has passed.
    """
    bus = control.require_bus()
    dry = bool(request.get("dry"))
    if seen := request.get("configuration"):
        require_seen_config(running_trial(bus).config.hash, seen)
    spec = running_trial(bus).spec
    if request.get("proven"):
        plan = await promote_proven(bus, dry=dry)
    else:
        plan = await promote(bus, parse_action(request, "promote"), dry=dry)
    return {
        **_state_response("promoted", plan.after),
        "disk": bus.parts[ChangeState].files_notice.text,
        "next": "esb plan" if spec.is_config_hash else shlex.join(["mv", spec.config, bus.config.file.name]),
    }


@post("/canary/write", seen="running", role="admin", ask="first")
async def write_promoted(control: ControlBus, request: WriteRequest) -> WrittenFiles:
    """Writes a promoted configuration to the files on disk, unless somebody has edited them."""
    bus = control.require_bus()
    require_seen_config(bus.config.hash, request.get("running"))
    if not await is_promotion_unwritten(bus):
        raise BadRequest("the files on disk lack no promotion")
    return {"files": await write_running(control, parse_action(request, "canary write")), "next": "esb status"}


@post("/canary/acknowledge", seen="table")
async def acknowledge_canary(control: ControlBus, request: AcknowledgeRequest) -> Acknowledged:
    """Ends the problems of ended trials: their alarm, and what they have kept from a target. Nothing is sent."""
    hashes = [name for name in request.get("table", "").split(",") if name]
    action = parse_action(request, "canary acknowledge")
    count = await acknowledge(control, hashes, action)
    bus = control.require_bus()
    seen = tuple(hashes) or ""
    trial = bus.parts[CanarySlot].trial
    if trial is not None and trial.alarm and (count or trial.config.hash.startswith(seen)):
        await trial.end_alarm(action)
    undone = bus.parts[ChangeState].undone_promotion
    if bus.config.hash in undone and bus.config.hash.startswith(seen):
        await control.record_action(action, f"configuration {bus.config.hash}")
        undone.clear()
    return {**_state_response("acknowledged", ",".join(hashes)), "messages": count}


def _state_response(state: str, config_hash: str) -> CanaryState:
    return {"state": state, "table": config_hash, "disk": "", "next": "esb canary status"}
