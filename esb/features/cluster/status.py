"""The group's part of the status: silent nodes, the configuration of each node, and lost queues."""

import asyncio
import sqlite3
from collections import Counter

from esb.admin.control_bus import ControlBus
from esb.admin.serializers import HomeJson, InboxJson, LossJson, ProblemJson, format_time
from esb.admin.store.held_marks import format_seen
from esb.engine.bus import Bus
from esb.engine.store.notice_table import read_summary_mark
from esb.errors import counted
from esb.features.cluster.store import deposits
from esb.message.part_names import Names
from esb.remedies import ACKNOWLEDGE, FORGET_NODE, SHOW_NODES, change_setting
lazy from esb.admin.monitoring.bus_status import NodeStatus
lazy from esb.features.cluster.inbox.inboxes import Inboxes
lazy from esb.features.cluster.losses import read_losses
lazy from esb.features.cluster.nodes.group_node import GroupNode
lazy from esb.features.cluster.nodes.membership import Membership


def find_membership(bus: Bus | None) -> Membership | None:
    """The other workers or nodes; None for a bus that runs alone or is stopped."""
    if bus is None or not bus.cluster.membership.is_clustered:
        return None
    return bus.parts[Membership]


def find_node(bus: Bus | None) -> GroupNode | None:
    """This node; None for a bus that has no broker or is stopped."""
    if bus is None or not bus.cluster.node.is_clustered:
        return None
    return bus.parts[GroupNode]


def dead_node_problems(bus: Bus) -> list[ProblemJson]:
    """Other nodes that are too old, or are silent and were not stopped, as problems. All nodes use the same words, so
    that merged responses have one problem."""
    if (peers := find_membership(bus)) is None:
        return []
    reason = "the node does not respond and was not stopped. Start it or its standby"
    silent = [peers.member_list.display_name(item) for item in peers.silent_members]
    reasons = dict.fromkeys(silent, reason) | peers.refused_members
    return [
        {
            "component": f"node {name}",
            "state": "down",
            "reason": text,
            "remedies": [SHOW_NODES.of(), FORGET_NODE.of(name=name)] if name in silent else [SHOW_NODES.of()],
        }
        for name, text in reasons.items()
    ]


async def list_homes(bus: Bus | None, *, only_down: bool = False) -> list[HomeJson]:
    """Lists each group of routes that is bound to one node, with that node and the messages that wait for it."""
    node = find_node(bus)
    if bus is None or node is None:
        return []
    found: list[HomeJson] = []
    for routes in sorted(sorted(group.routes) for group in set(node.homes.groups.values())):
        home = node.homes.home_of(routes[0]) or ""
        member = node.membership.member_list.members.get(home)
        state = "here" if node.homes.is_here(routes[0]) else node.membership.state_of(member) if member else "unknown"
        if state in ("stopped", "silent") or not only_down:
            found.append({"routes": routes, "node": node.homes.name_of(home), "state": state, "waiting": None})
    counts = await asyncio.gather(*(bus.parts[Inboxes].count_waiting(item["routes"]) for item in found))
    return [{**item, "waiting": count} for item, count in zip(found, counts, strict=True)]


async def list_problems(control: ControlBus) -> list[ProblemJson]:
    """Lists the cluster's problems that leave this node ready.

    These are forwarded messages that are lost or stuck, missing version marks of stores, and absent nodes that own
    routes.
    """
    lost = await control.query(_list_lost_deposits, control.node_name(""), control.names)
    if control.bus is None or find_node(control.bus) is None:
        return lost
    return [
        *lost,
        *await mark_problems(control),
        *await _list_absent_homes(control.bus, control.names),
        *[
            ProblemJson(component=f"inbox.{name}", state="down", reason=f"its messages wait: {inbox.problem}")
            for name, inbox in control.bus.parts[Inboxes].by_name.items()
            if inbox.problem
        ],
    ]


def _list_lost_deposits(db: sqlite3.Connection, node: str, names: Names) -> list[ProblemJson]:
    """Lists the routes whose inbox has lost messages. The marks are read first, so that they cover no unshown loss."""
    routes = [loss.route for loss in deposits.read_losses(db)]
    marks = {route: read_summary_mark(db, deposits.name_notice(route)) for route in routes}
    return [
        _lost_deposits(loss, node, names, seen=format_seen(db, marks.get(loss.route) or 0))
        for loss in deposits.read_losses(db)
    ]


def _lost_deposits(loss: deposits.LostMessages, node: str, names: Names, seen: str) -> ProblemJson:
    route = names.shown("route", loss.route)
    period = f"from {format_time(loss.first_at)} to {format_time(loss.last_at)}"
    messages = f"{counted(loss.count, 'message')} of route {route}, which node {node} accepted {period}"
    return {
        "component": f"inbox.{loss.route}",
        "state": "degraded",
        "title": f"Route {route} has lost messages that waited for its home",
        "reason": f"the broker has lost {messages}. Ask the senders to send again",
        "remedies": [ACKNOWLEDGE.of(name=deposits.name_notice(loss.route))],
        "cause": str(loss.last_at),
        "seen": seen,
    }


async def count_unstored(control: ControlBus) -> dict[str, int]:
    """The accepted messages that no store has yet, by inbox. A stopped node knows only its own."""
    if control.bus is None or find_node(control.bus) is None:
        waiting = await control.query(deposits.read_waiting)
        return Counter(deposit.inbox for deposit in waiting.values())
    return await control.bus.parts[Inboxes].count_unstored()


async def list_inboxes(control: ControlBus) -> list[InboxJson]:
    """Counts, by route, the messages that this node has forwarded to other nodes and that wait or are lost.

    A loss counts until it is acknowledged.
    """
    saved = await control.query(deposits.read_waiting)
    waiting = Counter(deposit.route for deposit in saved.values())
    lost = Counter({loss.route: loss.count for loss in await control.query(deposits.read_losses)})
    return [{"route": route, "waiting": waiting[route], "lost": lost[route]} for route in sorted(waiting | lost)]


async def _list_absent_homes(bus: Bus, names: Names) -> list[ProblemJson]:
    """Returns a problem for each home that is down. The home of callers' keys counts once a caller has sent a key."""
    node = find_node(bus)
    assert node is not None
    problems = []
    for home in await list_homes(bus, only_down=True):
        route = home["routes"][0]
        inbox = bus.parts[Inboxes].by_route.get(route)
        problem = _absent_home(home, names)
        if node.homes.stores_all(route):
            problems.append(problem)
        elif inbox is not None and inbox.is_needed:
            cure = "Start it, or forget the node to free the home"
            problem["reason"] = f"requests with an Idempotency-Key need node {home['node']}. {cure}"
            problem["remedies"] = [SHOW_NODES.of(), FORGET_NODE.of(name=home["node"])]
            problems.append(problem)
    return problems


def _absent_home(home: HomeJson, names: Names) -> ProblemJson:
    waiting = counted(home["waiting"], "message waits", "messages wait") if home["waiting"] else "new messages wait"
    route = names.shown("route", home["routes"][0])
    return {
        "component": f"home.{home['routes'][0]}",
        "state": "down",
        "title": f"The home of {names.join_routes(home['routes'])} is down",
        "reason": f"{waiting} for node {home['node']}. Start it, or name another node in the source",
        "remedies": [SHOW_NODES.of(), change_setting("Move the home", "route", route, "from", "node")],
    }


async def mark_problems(control: ControlBus) -> list[ProblemJson]:
    """Returns the problem S722 if the broker is reachable, but lacks this store's version mark or a source's
    position.
    """
    node = find_node(control.bus)
    if node is None or not node.broker.connected:
        return []
    causes = {"an old snapshot of this node, or a standby beside it, would not be noticed": node.mark.problem}
    causes |= {f"another node would repeat messages of {name}": item.problem for name, item in node.positions.items()}
    reason = "; ".join(f"{effect}: {cause}" for effect, cause in causes.items() if cause)
    return [{"component": "broker.mark", "state": "degraded", "reason": f"S722 {reason}"}] if reason else []


async def list_losses(control: ControlBus) -> list[LossJson]:
    """Lists what was lost with the store of each node that was removed from the group."""
    return await control.query(read_losses)


def _list_node_states(bus: Bus | None) -> list[NodeStatus]:
    """Each node with the configuration that it runs ("" when it is not up) and whether it is silent; empty for a bus
    without a group."""
    if (peers := find_membership(bus)) is None:
        return []
    members = peers.member_list
    states = [(item, peers.state_of(item)) for item in (members.local, *members.members.values())]
    return [
        {
            "name": members.display_name(item),
            "table": item.config_hash if state in ("here", "up") else "",
            "shared": item.shared_hash,
            "silent": state == "silent",
        }
        for item, state in states
    ]


async def read_fields(control: ControlBus) -> dict[str, object]:
    """Returns the cluster's fields of the status: the nodes, and how many queues have disappeared since this start."""
    node = find_node(control.bus)
    return {"nodes": _list_node_states(control.bus), "queues_gone": 0 if node is None else node.broker.lost_queue_count}
