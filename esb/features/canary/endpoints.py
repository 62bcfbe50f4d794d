"""Endpoints for the canary: its status, and the commands that start, undo and promote it."""

# ruff: noqa: UP037 - a class would load the lazy types of fields without quotes

from collections.abc import Sequence
from typing import Literal, TypedDict

from msgspec import to_builtins

from esb.admin.api.merge_rules import Identity, MemberResponse
from esb.admin.changes.approvals import ChangeState
from esb.admin.changes.impact_view import ImpactJson, hide_in_impact
from esb.admin.changes.seen_config import require_seen_config
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import NO_PREVIEW, get, post
from esb.admin.monitoring.bus_status import CanaryFigures
from esb.admin.request_parsing import parse_action
from esb.admin.request_types import Action, ChangeRequest, SwitchRequest, Withholding
from esb.admin.serializers import ProblemJson, WithNext, format_time
from esb.engine.bus import Bus
from esb.features.canary import queries
from esb.features.canary.control import start
from esb.features.canary.evidence import State
from esb.features.canary.promotion import promote, promote_proven, running_trial
from esb.features.canary.queries import TargetMessages
from esb.features.canary.slot import CanarySlot
from esb.features.canary.trial import CanaryTrial


class PromoteRequest(ChangeRequest, total=False):
    """A request to promote the canary. With `proven` it is promoted only if the bus may do that by itself.

    `configuration` is the hash of the tried configuration whose results the caller has seen.
    """

    configuration: str
    proven: bool


class NoCanaryStatus(WithNext):
    """The status of a bus without a canary trial."""

    state: Literal["none"]


class SentMessages(TypedDict):
    """The number of messages that the canary has planned for a target. `again` is the command that replays them."""

    route: Identity[str]
    target: Identity[str]
    messages: int
    again: Identity[str]


class CanaryStatus(WithNext):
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


def prefer_trials(responses: Sequence[MemberResponse]) -> Sequence[MemberResponse]:
    """Drops the responses of workers and nodes that have no canary trial, unless none of them has one."""
    others = [item for item in responses if item.status != 200 or item.answer["state"] != "none"]
    return others if any(item.status == 200 for item in others) else responses


@get("/canary", payloads="partly", payload_field="details", merge=prefer_trials)
async def canary_status(control: ControlBus, request: Withholding) -> CanaryStatus | NoCanaryStatus:
    """The state of the trial: the compared messages, the differences, and the messages sent by the canary's
    configuration."""
    bus = control.require_bus()
    trial = bus.parts[CanarySlot].trial
    if trial is None:
        return {"state": "none", "next": "esb plan"}
    sent = await control.query(queries.count_sent, trial.row, trial.config.hash)
    impact = trial.evidence.impact
    compared = impact.same + impact.changed
    shown: ImpactJson = to_builtins(impact)
    shown["looked"] = compared
    shown["left_out"] = trial.evidence.left_out
    return {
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
        "next": _next_command(bus, trial, sent),
    }


def _sent_row(item: TargetMessages, trial: CanaryTrial) -> SentMessages:
    """The number of messages that went to a target, and the command that sends them again as the running configuration
    plans them."""
    route = trial.config.names.shown("route", item.route)
    target = trial.config.names.shown("target", item.target)
    again = f"esb messages replay --route {route} --target {target} --config-hash {trial.config.hash[:12]}"
    return {"route": item.route, "target": item.target, "messages": item.messages, "again": again}


def _next_command(bus: Bus, trial: CanaryTrial, sent: list[TargetMessages]) -> str:
    if trial.state == "tried" and not trial.is_signed:
        return f"esb approve {trial.requested_plan.hash[:12]}"
    if trial.state == "tried":
        return "esb canary promote" if trial.is_proven else "esb canary status"
    if sent:
        return f"{_sent_row(sent[0], trial)['again']} --diff"
    return (
        f"esb messages --config-hash {trial.config.hash[:12]}"
        if bus.cluster.membership.is_clustered
        else "esb canary start"
    )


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
    if request.get("proven"):
        plan = await promote_proven(bus, dry=dry)
    else:
        plan = await promote(bus, parse_action(request, "promote"), dry=dry)
    return {
        **_state_response("promoted", plan.after),
        "disk": bus.parts[ChangeState].files_notice.text,
        "next": "esb history",
    }


def _state_response(state: str, config_hash: str) -> CanaryState:
    return {"state": state, "table": config_hash, "disk": "", "next": "esb canary status"}


async def read_figures(control: ControlBus) -> dict[str, object]:
    """The state and the figures of the canary; `esb canary status` has the details."""
    trial = None if control.bus is None else control.bus.parts[CanarySlot].trial
    if trial is None:
        return {}
    counts = trial.evidence.counts
    figures: CanaryFigures = {
        "table": trial.config.hash,
        "state": trial.state,
        "title": _describe_running(trial),
        "same": counts["same"],
        "fails": counts["fails"],
        "differ": counts["differ"],
        "missed": counts["missed"],
    }
    return {"canary": figures}


def _describe_running(trial: CanaryTrial) -> str:
    """Says which messages the canary gets, or returns "" if it has ended."""
    if trial.state != "tried":
        return ""
    if not trial.is_signed or not trial.spec.share:
        return f"The canary {trial.spec.config} compares its results, and sends nothing"
    return f"The canary {trial.spec.config} handles {trial.spec.share} of the messages, so their results may differ"


def list_alarms(bus: Bus) -> list[ProblemJson]:
    """The alarm of a trial that has exceeded a limit."""
    trial = bus.parts[CanarySlot].trial
    if trial is None or not trial.alarm:
        return []
    title = "A new configuration has failed its trial"
    command = "esb canary status"
    return [{"component": "canary", "state": "degraded", "title": title, "reason": trial.alarm, "command": command}]
