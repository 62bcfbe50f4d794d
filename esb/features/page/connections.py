"""The page of the connections and the pools."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Any, Final

from aiohttp import web

from esb.admin.monitoring.bus_status import BusStatus
from esb.admin.monitoring.connections import ConnectionStatus
from esb.features.page.figures import State
from esb.features.page.formats import format_moment
from esb.features.page.overview import read_overview
from esb.features.page.page_request import PageRequest
from esb.features.page.parts import pause_part, probe_part, resume_part
from esb.features.page.problems import PageProblem

IDLE_AFTER_S: Final = 300.0
"""An older success says nothing about the system now."""


async def list_connections(page_request: PageRequest, **shown: Any) -> web.Response:
    """Shows all connections with their states, and the pools.

    With a name in the address, the page also has the form that pauses this connection.
    """
    overview = await read_overview(page_request)
    rows = []
    for item in overview.status["named_connections"]:
        state = _find_trouble(item, overview.problems) or _find_use(item, overview.status, page_request)
        rows.append((item, state))
    rows.sort(key=lambda row: row[1].rank)
    chosen = page_request.request.match_info.get("name") or page_request.request.query.get("pause")
    return page_request.render("connections.html", overview=overview, connections=rows, chosen=chosen, **shown)


async def pause(page_request: PageRequest) -> web.Response:
    return await pause_part(page_request, "connection", list_connections)


async def probe(page_request: PageRequest) -> web.Response:
    return await probe_part(page_request, "connection")


async def resume(page_request: PageRequest) -> web.Response:
    return await resume_part(page_request, "connection")


def _find_trouble(connection: ConnectionStatus, problems: Sequence[PageProblem]) -> State | None:
    """Returns the state of a connection that is paused or fails, or None.

    Held items and the pauses of its uses say nothing about a connection.
    """
    if connection.get("paused"):
        return State("paused", "paused")
    if own := next((item for item in problems if item.component == f"connection.{connection['name']}"), None):
        return State(own.severity, "failing")
    if any(item.severity == "failing" and item.component in connection["parts"] for item in problems):
        return State("attention", "a route fails")
    return None


def _find_use(connection: ConnectionStatus, status: BusStatus, page_request: PageRequest) -> State:
    """Returns the state of a connection without a problem, by its last use."""
    last = connection.get("last_success")
    if last and page_request.site.now() - datetime.fromisoformat(last).timestamp() < IDLE_AFTER_S:
        return State("ok", "ok")
    if any(pool["in_use"] and set(pool["uses"]) & set(connection["parts"]) for pool in status.get("pools", ())):
        return State("waiting", "in use")
    if last:
        return State("idle", f"not used since {format_moment(last, page_request.site.zone())}")
    if connection.get("notifies") and not connection["routes"]:
        return State("idle", "for alerts")
    return State("idle", "not used since the start" if connection["routes"] else "unused")
