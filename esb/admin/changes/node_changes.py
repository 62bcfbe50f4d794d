"""One change for all nodes: the response of each node, and the state of the group after each step. Pure functions."""

import hashlib
import re
from collections.abc import Collection, Sequence
from typing import Annotated, Literal, TypedDict

from esb.admin.api.merge_rules import AbsentJson, SortedBy, gaps_of
from esb.admin.changes.config_plan import PlanJson
from esb.admin.changes.config_versions import RolledBack

NodeState = Literal["ready", "unchanged", "left out", "absent", "refused", "applied", "unknown"]
"""An "absent" node has changed nothing. An "unknown" node was asked to change, and may have done so."""


class NodeChange(TypedDict, total=False):
    """The state of a change at one node, with all its workers. Each entry has `name` and `state`."""

    name: str
    state: NodeState
    reason: str
    code: str
    wanted: str
    """The `shared_hash` of the configuration after the change."""
    hash: str
    """The argument of the command at this node: a plan, or for a rollback an earlier configuration."""
    plan: PlanJson
    result: RolledBack
    """After an apply it has only the fields of `Applied`."""


class NodeChanges(TypedDict):
    nodes: Annotated[list[NodeChange], SortedBy(("name",), is_limited=False)]


def without_worker(name: str) -> str:
    """Returns the name of the node in a worker's name: `HOST` for `HOST/2`."""
    return re.sub(r"/\d+$", "", name)


def list_planned(response: NodeChanges, left_out: Collection[str]) -> list[NodeChange]:
    """Every node of the group by name. A node that has responded speaks for all its workers."""
    absent = map(_describe_absent, gaps_of(response).get("absent", ()))
    nodes = {node["name"]: node for node in (*absent, *response["nodes"])}
    return [{"name": name, "state": "left out"} if name in left_out else nodes[name] for name in sorted(nodes)]


def _describe_absent(member: AbsentJson) -> NodeChange:
    reasons = {"stopped": "it is stopped", "silent": "no reply"}
    reason = reasons.get(member["state"], member["reason"])
    return {"name": without_worker(member["name"].removeprefix("node ")), "state": "absent", "reason": reason}


def with_responses(nodes: Sequence[NodeChange], response: NodeChanges, silent: NodeState) -> list[NodeChange]:
    """Updates the state of each ready node from its response to a configuration change. A node without a response gets
    the state `silent`.
    """
    found = {node["name"]: node for node in response["nodes"]}
    missing = NodeChange(state=silent, reason="no reply")
    return [node | found.get(node["name"], missing) if node["state"] == "ready" else node for node in nodes]


def names_in(nodes: Sequence[NodeChange], *states: NodeState) -> str:
    return ", ".join(node["name"] for node in nodes if node["state"] in states)


def find_obstacle(nodes: Sequence[NodeChange], *, is_rollback: bool) -> str:
    """The reason why no node may change; "" if all may."""
    if refused := names_in(nodes, "refused"):
        return f"the check failed on {refused}"
    if absent := names_in(nodes, "absent"):
        return f"{absent} cannot take part. To leave a node out, add --without NODE"
    if len({node["wanted"] for node in nodes if "wanted" in node}) < 2:
        return ""
    if is_rollback:
        return "the nodes would return to different configurations. Name a hash from esb history"
    return "the nodes have different files. Only http, admin and data in [bus] may differ"


def group_hash(nodes: Sequence[NodeChange]) -> str | None:
    """Returns the hash that names a change of all nodes, or None if no node changes.

    Nodes that run one configuration have one plan, and the result is the hash of that plan. So the same command
    completes a change that has reached only some of them.
    """
    hashes = sorted({node["hash"] for node in nodes if "hash" in node})
    return hashlib.sha256("".join(hashes).encode()).hexdigest() if len(hashes) > 1 else next(iter(hashes), None)
