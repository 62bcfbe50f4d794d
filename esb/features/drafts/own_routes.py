"""The state of the routes that a person has asked for or approved. That person may have no right to the status."""

from __future__ import annotations

from typing import Final, Literal, TypedDict

import msgspec
from msgspec.structs import replace

from esb.admin.api.members import Members
from esb.admin.control_bus import ControlBus
from esb.admin.monitoring.bus_status import BusStatus
from esb.admin.monitoring.incidents import list_incidents
from esb.admin.request_types import ActingUser
from esb.admin.serializers import format_time
from esb.config.model import Config
from esb.features.drafts import queries
from esb.features.drafts.draft import ApprovedRoute, actor_of

RouteState = Literal["running", "failing", "paused", "off", "removed"]
_OF_ALL: Final = ("bus", "store")


class OwnRoute(TypedDict):
    """The state of a route that the caller has requested or approved through a form.

    `problems` are titles only, because a reason may contain a path of the server or a part of a message.
    """

    name: str
    state: RouteState
    problems: list[str]
    accepted: int
    owner: str
    author: str
    approver: str
    at: str


class OwnRoutes(TypedDict):
    """The response of `/drafts/routes`."""

    routes: list[OwnRoute]


async def list_own_routes(control: ControlBus, request: ActingUser) -> OwnRoutes:
    """Lists the routes that the caller has requested or approved, the newest first. Raises Busy."""
    rows = await control.query(queries.read_drafts, "route")
    routes = [msgspec.json.decode(row.about, type=ApprovedRoute) for row in reversed(rows)]
    if not (own := [item for item in routes if actor_of(request) in (item.author, item.approver)]):
        return {"routes": []}
    status: BusStatus = await Members(control).read("/status")
    shown = [replace(item, name=control.config.names.shown("route", item.name)) for item in own]
    return {"routes": [_describe(item, status, control.config.written) for item in shown]}


def _describe(route: ApprovedRoute, status: BusStatus, config: Config) -> OwnRoute:
    described: OwnRoute = {
        "name": route.name,
        "state": "removed",
        "problems": [],
        "accepted": 0,
        "owner": "",
        "author": route.author,
        "approver": route.approver,
        "at": format_time(route.at),
    }
    figures = next((item for item in status["routes"] if item["name"] == route.name), None)
    if figures is None or route.name not in config.routes:
        return described
    of_parts = list_incidents({**status, "named_connections": []})
    incidents = [item for item in of_parts if item.concerns(figures) or item.component in _OF_ALL]
    severities = {item.severity for item in incidents}
    state: RouteState = "failing" if "failing" in severities else "paused" if "paused" in severities else "running"
    return {
        **described,
        "state": state if config.routes[route.name].off is None else "off",
        "problems": list(dict.fromkeys(item.title for item in incidents)),
        "accepted": figures["accepted"],
        "owner": figures["owner"],
    }
