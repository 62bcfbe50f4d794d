"""Endpoints that act on one target: retry now, reclaim from the broker, and probe."""

from __future__ import annotations

from typing import TypedDict

from esb.admin.changes.target_probe import diagnose_target
from esb.admin.control_bus import ControlBus
from esb.admin.messages.waiting_reasons import HaltJson, halt_json, last_error_text
from esb.admin.request_parsing import BadRequest, check_name, parse_action
from esb.admin.request_types import TargetAction, TargetRequest
from esb.admin.serializers import WithNext
from esb.admin.store import dead_letters, waiting_queries


class Retried(WithNext):
    now: int
    halt: HaltJson | None


class Reclaimed(WithNext):
    reclaimed: int


class Probed(TypedDict):
    target: str
    ok: bool | None
    said: str


async def retry_now(control: ControlBus, request: TargetAction) -> Retried:
    """Makes every delivery of a target due that waits for its next attempt."""
    target = request["target"]
    check_name("target", target, control.config.targets)
    count = await control.access.commit(
        lambda transaction: dead_letters.retry_now(transaction, target, 1_000_000, parse_action(request, "now"))
    )
    control.wake_lanes([target])
    halt = halt_json(target, (await control.backlog.read_halts()).get(target))
    command = f"esb waiting --target {target}" if halt is None else halt["type"]
    return {"now": count, "halt": halt, "next": command}


async def reclaim_deliveries(control: ControlBus, request: TargetAction) -> Reclaimed:
    """Makes deliveries due again that the broker had for a target, with the same ids. The target may have left the
    configuration."""
    bus = control.require_bus()
    if not bus.cluster.node.is_clustered:
        raise BadRequest("this bus runs without a broker: no deliveries are in one")
    target = check_name("target", request["target"], {*control.config.targets, *bus.cluster.node.removed_targets})
    count = await bus.cluster.node.reclaim(target)
    await control.record_action(parse_action(request, "reclaim"), f"target {target}")
    return {"reclaimed": count, "next": f"esb waiting --target {target}"}


async def probe_target(control: ControlBus, request: TargetRequest) -> Probed:
    """Connects to a target and logs in; sends no message."""
    bus, name = control.require_bus(), check_name("target", request["target"], control.config.targets)
    spec = control.config.targets[name]
    _, last = (await control.query(waiting_queries.retrying)).get(name, (0, None))
    last_error = "" if last is None else f"{last.code} {last_error_text(last)}"
    reachable, text = await diagnose_target(spec, bus.services, last_error)
    return {"target": name, "ok": reachable, "said": text}
