"""Endpoints that plan, apply or roll back a configuration on one node, for a command with `--all-nodes`.

Each node plans and changes as if the command were typed there. The first worker answers for its node, and the
supervisor changes all workers or none.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Literal, Required, TypedDict, cast

from esb.admin.api.members import ask_supervisor
from esb.admin.api.problem_responses import error_response
from esb.admin.changes.applying import roll_back
from esb.admin.changes.approvals import NotApproved
from esb.admin.changes.node_changes import NodeChange, NodeChanges, without_worker
from esb.admin.changes.plan_process import SignedPlan, show_plan
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints import find_endpoint
from esb.admin.endpoints.declarations import get, post
from esb.admin.request_parsing import parse_action
from esb.admin.request_types import ChangeRequest, PlanRequest
from esb.engine.bus import Bus
from esb.errors import EsbError
from esb.remedies import with_commands


class EarlierOfNodesRequest(TypedDict, total=False):
    """The parameters for planning a rollback on each node."""

    table: str
    restore: list[str]


class ChangeNodesRequest(ChangeRequest, total=False):
    """A request to apply or roll back on several nodes.

    Only the nodes in `hashes` change, each by the hash that it has planned. Other fields belong to `command`.
    """

    command: Required[Literal["apply", "rollback"]]
    hashes: Required[dict[str, str]]
    moved: dict[str, str]
    break_glass: bool
    probe: bool
    restore: list[str]


@get("/nodes/plan", has_written_names=True, role="admin", payloads="partly", payload_field="details", is_slow=True)
async def plan_nodes(control: ControlBus, request: PlanRequest) -> NodeChanges:
    """What the configuration on the disk of each node would change there."""
    return await _respond(control.require_bus(), partial(_plan, control, request))


@get("/nodes/earlier", has_written_names=True, role="admin", is_slow=True)
async def plan_rollbacks(control: ControlBus, request: EarlierOfNodesRequest) -> NodeChanges:
    """The configuration that a rollback would return to on each node."""
    return await _respond(control.require_bus(), partial(_plan_rollback, control.require_bus(), request))


@post("/nodes/change", seen="hashes", has_written_names=True, role="admin", is_slow=True)
async def change_nodes(control: ControlBus, request: ChangeNodesRequest) -> NodeChanges:
    """Applies or rolls back a configuration on this node, if the request for several nodes names it.

    A change goes on when the connection to the broker is lost.
    """
    bus = control.require_bus()
    if (planned := request["hashes"].get(_node_name(bus))) is None:
        return {"nodes": []}
    return await asyncio.shield(_respond(bus, partial(_change, control, request, planned)))


def _node_name(bus: Bus) -> str:
    name = bus.cluster.membership.name_of(bus.cluster.membership.local_id)
    return name if bus.cluster.workers.own_folder is None else without_worker(name)


async def _respond(bus: Bus, work: Callable[[], Awaitable[NodeChange]]) -> NodeChanges:
    """Builds this node's part of the response to an `--all-nodes` command: the result of `work`, or its refusal.

    Only the first worker runs `work`. Other workers return no entry.
    """
    if bus.cluster.workers.number != 1:
        return {"nodes": []}
    node = NodeChange(name=_node_name(bus))
    try:
        node |= await work()
    except EsbError as error:
        node |= {"state": "refused", "reason": str(error), "code": error_response(error)[1]["code"]}
    return {"nodes": [node]}


async def _plan(control: ControlBus, request: PlanRequest) -> NodeChange:
    response = await show_plan(control, request)
    if "hash" not in response:
        return {"state": "refused", "reason": "\n".join(response["errors"])}
    if response["hash"] is None:
        return {"state": "unchanged", "wanted": control.config.shared_hash}
    plan = cast(SignedPlan, response)
    node = NodeChange(state="ready", wanted=plan["shared"], hash=response["hash"], plan=plan)
    return node | {"state": "refused", "reason": "this change needs a restart"} if plan["refused"] else node


async def _plan_rollback(bus: Bus, request: EarlierOfNodesRequest) -> NodeChange:
    action = parse_action({}, "rollback")
    tried = await roll_back(bus, request.get("table", ""), action, dry=True, restore=request.get("restore", ()))
    if tried.plan.after == tried.plan.before:
        return {"state": "unchanged", "wanted": tried.shared_hash}
    return {"state": "ready", "wanted": tried.shared_hash, "hash": tried.plan.rollback_to}


async def _change(control: ControlBus, request: ChangeNodesRequest, planned: str) -> NodeChange:
    """Applies or rolls back the change with the hash `planned` on this node. With workers, the supervisor does it."""
    bus = control.require_bus()
    endpoint = find_endpoint("POST", f"/{request['command']}")
    fields = endpoint.parse({"body": {**request, "plan": planned, "table": planned}})
    if bus.config.bus.approve and (request["command"] == "rollback" or request.get("break_glass")):
        # Every user of the broker can send this request.
        raise NotApproved("with [bus] approve, a rollback or --break-glass must be typed on the node itself")
    is_alone = bus.cluster.workers.own_folder is None
    result: Any = await (endpoint.run(control, fields) if is_alone else ask_supervisor(bus, endpoint, fields))
    if "title" in result:
        may_have_changed = result["status"] == 503 and not request.get("dry")
        reason = with_commands(result.get("detail", result["title"]), result.get("remedies", ()))
        return {"state": "unknown" if may_have_changed else "refused", "reason": reason, "code": result["code"]}
    return {"state": "ready"} if request.get("dry") else {"state": "applied", "result": result}
