"""Endpoints for the running configuration: its history, applying a plan, approvals, rollback, and new plans for waiting
deliveries."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Annotated, TypedDict

from esb.admin.api.merge_rules import Identity
from esb.admin.changes import applying as config_versions
from esb.admin.changes import approvals
from esb.admin.changes.approvals import BREAK_GLASS, ChangeState
from esb.admin.changes.config_view import mask_of
from esb.admin.changes.findings import list_warnings
from esb.admin.changes.seen_config import require_seen_config
from esb.admin.changes.stopped_approval import sign_stopped
from esb.admin.changes.target_probe import list_untested_logins
from esb.admin.changes.unplanned_messages import list_unplanned
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints import scopes
from esb.admin.endpoints.declarations import NO_PREVIEW, get, post
from esb.admin.held.planned_outputs import Resent, parse_outputs, write_outputs
from esb.admin.messages.message_words import release_command
from esb.admin.request_parsing import BadRequest, parse_action, parse_limit
from esb.admin.request_types import (
    ApplyRequest,
    ApproveRequest,
    Limited,
    OutputsRequest,
    ReloadRequest,
    RollbackRequest,
)
from esb.admin.serializers import TargetWaiting, WithNext, format_time
from esb.admin.store import dead_letter_queries, outdated_deliveries, replay
from esb.admin.store.message_queries import last_action_times
from esb.config.locations import decode_companion_files
from esb.config.model import Config
from esb.config.tools.affected_routes import affected_targets, targets_behind
from esb.config.tools.leftovers import describe_leftovers
from esb.engine.bus import Bus
from esb.engine.store.config_changes import PlannedChange, read_history
from esb.engine.store.journeys import DeliveryRow
from esb.engine.store.outbox import engine_queries
from esb.engine.store.outbox.newer_values import NewerValues
from esb.engine.store.outbox.reentry import Update
from esb.remedies import PLAN


class VersionJson(TypedDict):
    """One entry in the history of configuration changes. `before` is the hash of the old configuration, and `table`
    that of the new one.
    """

    at: str
    actor: str
    what: str
    why: str
    table: str
    before: str
    plan: str
    moved: dict[str, str]


class History(WithNext):
    """The response that lists the changes of the configuration, with the hash of the running one."""

    running: str | None
    changes: list[VersionJson]


class RestoredTarget(TypedDict):
    """A target that exists again. Of its `parked` deliveries, `homeless` were parked because it was removed.
    `held` includes its dead letters."""

    target: Identity[str]
    homeless: int
    parked: int
    held: int


class Applied(WithNext):
    """The response to a configuration change.

    `table` and `before` are the hashes of the new and the old configuration.
    """

    table: str
    before: str
    disk: str
    leftovers: Annotated[list[str], max]
    back: list[RestoredTarget]
    waiting: list[TargetWaiting]


class AppliedFiles(Applied):
    """The response to an apply, with the warnings that remain in the new configuration."""

    warnings: Annotated[list[str], max]
    untested_logins: Annotated[list[str], max]


class RolledBack(Applied):
    """The response to a rollback. `table` is the hash of the result: the configuration `earlier` with the present
    values of the settings in `kept`.
    """

    earlier: str
    kept: list[str]
    warnings: list[str]


class Approved(WithNext):
    """The response to the approval of a plan, with all who have signed it."""

    signed: list[str]


@get("/history", has_written_names=True, scope=scopes.SEE_HISTORY, ask="one")
async def list_versions(control: ControlBus, request: Limited) -> History:
    """The configurations that have run: who applied them, when and why."""
    changes = await control.query(read_history, parse_limit(request, 100))
    shown = partial(control.config.names.shown, "target")
    return {
        "running": control.config.hash if control.bus is not None else None,
        "changes": [
            {
                "at": format_time(item.at),
                "actor": item.actor,
                "what": item.what,
                "why": item.why,
                "table": item.plan.after,
                "before": item.plan.before,
                "plan": item.plan.name or item.plan.hash,
                "moved": {shown(old): shown(new) for old, new in item.plan.moved.items()},
            }
            for item in changes
        ],
        "next": "esb rollback" if any(item.plan.before for item in changes) else "esb plan",
    }


@post(
    "/apply",
    seen="plan",
    has_written_names=True,
    role="admin",
    scope=scopes.APPLY_CHANGE,
    ask="all_or_none",
    after_dry_run=lambda tried: {"probe": False},
)
async def apply_plan(control: ControlBus, request: ApplyRequest) -> AppliedFiles:
    """Applies the configuration on disk to the running bus, if it is the one that was planned."""
    bus = control.require_bus()
    moved = dict(request.get("moved") or {})
    action = parse_action(request, BREAK_GLASS if request.get("break_glass") else "apply")
    if action.what == BREAK_GLASS and not action.why:
        raise BadRequest("--break-glass needs a reason")
    before = bus.config
    dry = bool(request.get("dry"))
    probe = bool(request.get("probe"))
    plan = await config_versions.apply(bus, request["plan"], moved, action, dry=dry, probe=probe)
    mask = mask_of(bus)
    warnings = [mask.text(str(warning)) for warning in list_warnings(bus.config)]
    applied = await _describe_change(bus, before, plan)
    return {**applied, "warnings": warnings, "untested_logins": list_untested_logins(bus)}


@post("/approve", seen="plan", has_written_names=True, role="admin", scope=scopes.APPROVE_CHANGE, ask="workers")
async def approve_plan(control: ControlBus, request: ApproveRequest) -> Approved:
    """Signs a plan with a key of [bus] approvers."""
    bus = control.bus
    if bus is None:
        signed, needed = await sign_stopped(control, request["plan"], request["key"], request.get("reason", ""))
        command = "esb run" if len(signed) >= needed else f"esb approve {request['plan'][:12]}, another key"
        return {"signed": list(signed), "next": command}
    moved = dict(request.get("moved") or {})
    plan = PlannedChange(bus.config.hash, request.get("wanted") or "", moved)
    if plan.hash != request["plan"]:
        plan = await config_versions.find_plan(bus, request["plan"], moved)
    signed = await approvals.sign(bus, plan, request["key"], request.get("reason", ""))
    is_complete = len(signed) >= bus.config.bus.approve
    words = " ".join([plan.hash[:12], *(f"--move {old}={new}" for old, new in moved.items())])
    command = "esb canary status" if bus.parts[ChangeState].trials.requested_plan() == plan else f"esb apply {words}"
    return {"signed": list(signed), "next": command if is_complete else f"esb approve {words}, another key"}


@post("/reload", seen=NO_PREVIEW, has_written_names=True, role="admin", ask="all_or_none")
async def reload_config(control: ControlBus, request: ReloadRequest) -> Applied:
    """Applies the configuration on disk without a plan. Raises BadRequest unless `[bus] reload` is "watch"."""
    bus = control.require_bus()
    before = bus.config
    dry = bool(request.get("dry"))
    if bus.config.bus.reload != "watch":
        raise BadRequest(
            'a changed configuration needs a plan. Only with [bus] reload = "watch" is it applied when the file changes'
        ).with_remedies(PLAN.of())
    action = parse_action(request, "reload") if request.get("actor") else config_versions.RELOAD_BY_BUS
    return await _describe_change(bus, before, await config_versions.reload(bus, action, dry=dry))


@post(
    "/rollback",
    seen="running",
    has_written_names=True,
    role="admin",
    ask="all_or_none",
    after_dry_run=lambda tried: {"table": tried.get("earlier")},
)
async def roll_back_config(control: ControlBus, request: RollbackRequest) -> RolledBack:
    """Goes back to a previous configuration."""
    bus = control.require_bus()
    action = parse_action(request, "rollback")
    before = bus.config
    require_seen_config(before.hash, request.get("running"))
    dry = bool(request.get("dry"))
    restore = request.get("restore") or ()
    done = await config_versions.roll_back(bus, request.get("table", ""), action, dry=dry, restore=restore)
    applied = await _describe_change(bus, before, done.plan)
    return {**applied, "earlier": done.plan.rollback_to, "kept": done.kept, "warnings": done.warnings}


async def _describe_change(bus: Bus, before: Config, plan: PlannedChange) -> Applied:
    parked = await bus.store.query(dead_letter_queries.count_without_target)
    shown = partial(bus.config.names.shown, "target")
    outdated = await list_outdated_plans(bus, before)
    restored: list[RestoredTarget] = [
        {"target": shown(name), "homeless": orphaned, "parked": count, "held": held}
        for name, (orphaned, count, held) in parked.items()
        if name in bus.config.targets
    ]
    return {
        "table": plan.after,
        "before": plan.before,
        "disk": bus.parts[ChangeState].files_notice.text,
        "back": restored,
        "leftovers": describe_leftovers(before, bus.config),
        "waiting": [{**item, "target": shown(item["target"])} for item in outdated],
        "next": release_command(restored),
    }


@post("/replan", seen="deliveries", role="admin")
async def replan_deliveries(control: ControlBus, request: OutputsRequest) -> Resent:
    """Replaces the outputs of waiting deliveries, without a second delivery. The response has their current ids.
    Deliveries that are in progress, may have reached the target, were corrected by a person, or conflict with their
    outputs are left alone."""
    bus = control.require_bus()
    action = parse_action(request, "replan")
    outputs = {name: parse_outputs(text) for name, text in request["deliveries"].items()}
    if not all(outputs.values()):
        raise BadRequest("replan needs the new output of each delivery")
    conflicts = await control.query(outdated_deliveries.find_conflicts, NewerValues(bus.config), outputs)
    edits = await control.query(last_action_times, "edit")
    excluded = {name for name in outputs if name in conflicts or f"delivery {name}" in edits}
    rows = await control.query(replay.read_deliveries, [name for name in outputs if name not in excluded])
    with withdraw_rows(bus, rows) as names:
        wanted = {name: await write_outputs(control, outputs[name]) for name in names}
        new_ids = await control.access.commit(partial(replay.resend_outputs, wanted=wanted, act=action, kind=Update))
    bus.outbound.wake()
    return {"replayed": new_ids, "next": "esb waiting"}


@contextmanager
def withdraw_rows(bus: Bus, rows: Sequence[DeliveryRow]) -> Iterator[list[str]]:
    """Keeps these deliveries from being sent for the duration of the block. Yields the ids of those that could be held
    back, because they were not in progress.
    """
    withdrawn = []
    for row in rows:
        window = bus.outbound.relay.windows.get(row.target)
        if window is None or window.withdraw(row.row):
            withdrawn.append((row, window))
    try:
        yield [row.id for row, _ in withdrawn]
    finally:
        for row, window in withdrawn:
            if window is not None:
                window.put_back(row.row)


async def list_outdated_plans(bus: Bus, before: Config) -> list[TargetWaiting]:
    """Returns the targets whose waiting deliveries come from an earlier configuration and would differ under the
    current one, each with their number. That is 0 for a target whose old deliveries are still to be made.
    """
    definitions = [await bus.store.read(engine_queries.definition, name) for name in (before.hash, bus.config.hash)]
    files = [None if item is None else decode_companion_files(item) for item in definitions]
    others = affected_targets(before, bus.config, files_changed=files[0] != files[1])
    waiting = await bus.store.query(engine_queries.waiting_by_target)
    counts = {name: rows for name, (rows, _) in waiting.items() if rows}
    expecting = targets_behind(bus.config, [group.route for group in await list_unplanned(bus)])
    return [{"target": name, "waiting": counts.get(name, 0)} for name in sorted(others & {*counts, *expecting})]
