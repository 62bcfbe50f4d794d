"""Endpoints that list the nodes of a group with their states, remove a node, and reclaim deliveries."""

from contextlib import suppress

import msgspec

from esb.admin.api.name_fields import RouteName, SourceName
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints import scopes
from esb.admin.endpoints.declarations import NO_PREVIEW, get, post
from esb.admin.request_parsing import BadRequest, NodeStateUnknown, UnknownName, check_name, parse_action
from esb.admin.request_types import Action, Named, NoParameters, TargetAction
from esb.admin.serializers import Forgotten, LossJson, NodeJson, NodeList, WithNext, format_time
from esb.config.toml.diagnostics import suggest_word
from esb.engine.ingress.source_runner import sources_of
from esb.errors import with_hint
from esb.features.cluster.status import find_membership, find_node, list_homes
from esb.remedies import FORGET_NODE
lazy from esb.features.cluster.losses import describe_loss
lazy from esb.features.cluster.nodes.member_list import GroupMember
lazy from esb.features.cluster.nodes.membership import Membership
lazy from esb.features.cluster.rabbitmq.interfaces import MarkUnavailable

_BROKER_AWAY = "unknown: the broker is not available"
_NOT_CONNECTED_YET = "not known yet: the broker was not available, or this node has just started"
_FORGET_UNHEARD = msgspec.structs.replace(
    FORGET_NODE, label="Forget it anyway", command=f"{FORGET_NODE.command} --though-it-may-live"
)


class ForgetNodeRequest(Named, Action, total=False):
    """A request to remove a node. `unheard` removes it even if its state is unknown, and `dry` only previews."""

    unheard: bool
    dry: bool


class ForgottenNode(Forgotten):
    """The result of removing a node, with what is lost.

    `sources` has the sources that continue behind the lost messages, and whether each can be reset. `homes` has
    the routes that lose their home.
    """

    lost: LossJson
    sources: dict[SourceName, bool]
    homes: list[RouteName]


@get("/nodes", scope=scopes.SEE_NODES, ask="one")
async def list_nodes(control: ControlBus, request: NoParameters) -> NodeList:
    """Lists the nodes of the group with their states: this node first, then the others by name."""
    bus = control.require_bus()
    nodes = [
        NodeJson(
            id=bus.store.node,
            name=bus.cluster.membership.local_name,
            heard=None,
            table=bus.config.hash,
            shared=bus.config.shared_hash,
            state="here",
            why="",
        )
    ]
    if (peers := find_membership(bus)) is not None:
        others = sorted(peers.member_list.members.values(), key=lambda item: (item.name, item.id))
        nodes += [_peer_row(peers, item) for item in others]
    if homes := await list_homes(bus):
        return {"nodes": nodes, "homes": homes, "next": "esb status"}
    return {"nodes": nodes, "next": "esb status"}


def _peer_row(peers: Membership, item: GroupMember) -> NodeJson:
    state = peers.state_of(item)
    return {
        "id": item.id,
        "name": peers.member_list.display_name(item),
        "heard": format_time(item.last_seen_at) if item.last_seen_at else None,
        "table": item.config_hash,
        "shared": item.shared_hash,
        "state": state,
        "why": _unknown_reason(peers) if state == "unknown" else "",
    }


def _unknown_reason(peers: Membership) -> str:
    """The reason why the state of a node is unknown."""
    return _NOT_CONNECTED_YET if peers.connected else _BROKER_AWAY


@post("/nodes/forget", seen=NO_PREVIEW, role="admin", ask="one")
async def forget_node(control: ControlBus, request: ForgetNodeRequest) -> ForgottenNode:
    """Removes a node from the member list, and records what is lost with it; it is back as soon as it sends a sign of
    life. `dry` only says what would be lost."""
    peers = find_membership(control.require_bus())
    name = request["name"]
    if peers is None:
        raise BadRequest("this bus runs without a broker and has no other nodes")
    member = _find_absent(peers, request)
    loss = await _read_loss(control, member)
    sources = _continuing_sources(control)
    node = find_node(control.bus)
    homes = [] if node is None else sorted(it for it in node.homes.groups if node.homes.home_of(it) == member.id)
    if request.get("dry"):
        command = f"esb nodes forget {member.id} --yes"
        return {"forgotten": "", "lost": loss, "sources": sources, "homes": homes, "next": command}
    _find_absent(peers, request)  # it may have come back while its mark was read
    action = parse_action(request, "forget")
    at = f" as of {loss['at']}" if loss["at"] else ""
    await control.record_action(action, f"node {member.id}")
    await control.record_action(parse_action(request, "lost"), f"with node {member.name}{at}: {loss['summary']}")
    await peers.forget(member, action.actor, msgspec.json.encode(loss).decode())
    return {"forgotten": name, "lost": loss, "sources": sources, "homes": homes, "next": "esb nodes"}


def _continuing_sources(control: ControlBus) -> dict[str, bool]:
    """Returns the sources that will not read a removed node's messages again, and whether each can be reset."""
    return {
        name.removeprefix("route."): spec.component.position is not None
        for name, _, spec in sources_of(control.config)
        if find_node(control.bus) and spec.has_shared_position and spec.may_reread
    }


async def _read_loss(control: ControlBus, member: GroupMember) -> LossJson:
    node = find_node(control.bus)
    mark = None
    if node is not None and node.broker.connected:
        with suppress(MarkUnavailable):
            mark = await node.mark.read(member.id)
    return describe_loss(member.id, member.name, mark, control.names)


def _find_absent(peers: Membership, request: ForgetNodeRequest) -> GroupMember:
    """The node that a request may remove. Raises NodeStateUnknown when its state is unknown, unless the request has
    `unheard`."""
    name = request["name"]
    named = peers.member_list.find_members(name)
    absent = [item for item in named if peers.state_of(item) != "up"]
    if len(absent) > 1:
        raise BadRequest(f"several nodes have the name {name!r:.60}: write {' or '.join(item.id for item in absent)}")
    if not named:
        names = [peers.member_list.display_name(item) for item in peers.member_list.members.values()]
        raise UnknownName(with_hint(f"there is no other node {name!r:.60}", suggest_word(name, names) if names else ""))
    if not absent:
        raise BadRequest(f"node {name} is running: stop it first")
    if peers.state_of(absent[0]) == "unknown" and not request.get("unheard"):
        reason = f"the state of node {name} is {_unknown_reason(peers)}. It may still be running"
        raise NodeStateUnknown(reason).with_remedies(_FORGET_UNHEARD.of(name=name))
    return absent[0]


class Reclaimed(WithNext):
    """The number of deliveries that were taken back from the broker and are due again."""

    reclaimed: int


@post("/reclaim", seen=NO_PREVIEW)
async def reclaim_deliveries(control: ControlBus, request: TargetAction) -> Reclaimed:
    """Makes deliveries due again that the broker had for a target, with the same ids. The target may have left the
    configuration."""
    if (node := find_node(control.require_bus())) is None:
        raise BadRequest("this bus runs without a broker, so there are no deliveries to reclaim")
    target = check_name("target", request["target"], {*control.config.targets, *node.removed_targets}, control.names)
    count = await node.sent_deliveries.reclaim([target], confirmed=True)
    await control.record_action(parse_action(request, "reclaim"), f"target {target}")
    return {"reclaimed": count, "next": f"esb waiting --target {control.names.shown('target', target)}"}
