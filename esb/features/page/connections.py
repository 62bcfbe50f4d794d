"""The list of the connections and the pools, and the page of one connection, such as that of a trading partner."""

from typing import Any, Final

from aiohttp import web

from esb.admin.access.route_scope import ALL_ROUTES
from esb.admin.monitoring.adapter_certificates import NamedCertificate, list_certificates
from esb.admin.monitoring.bus_status import BusStatus
from esb.admin.monitoring.connections import ConnectionStatus, PauseScope, parts_of_row
from esb.admin.request_parsing import check_name
from esb.admin.request_types import ConnectionRequest
from esb.features.counters.acknowledgements import AcksRequest, AwaitedJson, list_acknowledgements
from esb.features.page.overview import read_overview
from esb.features.page.page_part import list_parts
from esb.features.page.page_request import PageRequest, RenderedSection
from esb.features.page.parts import pause_part, probe_part, resume_part
from esb.features.page.problems import list_pausers
from esb.message.source_names import route_of_source

SHOWN_ACKS: Final = 20


async def list_connections(page_request: PageRequest) -> web.Response:
    """Shows all connections with their states, and the pools."""
    overview = await read_overview(page_request)
    rows = [(item, overview.states[f"connection.{item['name']}"]) for item in overview.status["named_connections"]]
    rows.sort(key=lambda row: row[1].rank)
    return page_request.render("connections.html", overview=overview, connections=rows)


async def show_connection(page_request: PageRequest, **shown: Any) -> web.Response:
    """Shows one connection or partner: its address, row and controls, its traffic in both directions, its open
    acknowledgements and its certificates."""
    overview = await read_overview(page_request)
    connection = _find_connection(page_request, overview.status)
    page_request.routes = connection["routes"] or [ALL_ROUTES]
    parts = set(connection["parts"])
    if connection.get("is_row"):  # its parts may be off, and its route may listen for the partner's requests
        parts |= parts_of_row(connection["name"])
    route_names = {row.name for row in overview.routes}
    readers = {route_of_source(part, route_names) for part in parts if part.startswith("route.")}
    targets = [row for row in overview.targets if f"target.{row.name}" in parts]
    own = {f"connection.{connection['name']}", *parts}
    return page_request.render(
        "connection.html",
        overview=overview,
        connection=connection,
        state=overview.states[f"connection.{connection['name']}"],
        problems=[item for item in overview.problems if item.stops_bus or own & {item.component, *item.parts}],
        routes=[row for row in overview.routes if row.name in readers],
        targets=targets,
        acks=[item for row in targets for item in await _read_acks(page_request, row.name)],
        certificates=await _read_certificates(page_request, connection["name"]),
        pauses=_list_pauses(connection, overview.status),
        paused_by=_name_pausers(connection, overview.status),
        row_sections=await _read_row(page_request, connection),
        **shown,
    )


def _find_connection(page_request: PageRequest, status: BusStatus) -> ConnectionStatus:
    connections = {item["name"]: item for item in status["named_connections"]}
    return connections[check_name("connection", page_request.request.match_info["name"], connections)]


def _name_pausers(connection: ConnectionStatus, status: BusStatus) -> str:
    pausers = list_pausers(status)
    names = (pausers.get(f"{scope}.{connection['name']}") for scope in _list_pauses(connection, status))
    return ", ".join(dict.fromkeys(filter(None, names)))


def _list_pauses(connection: ConnectionStatus, status: BusStatus) -> dict[PauseScope, str]:
    """Returns the reason of each pause that Resume would end, by its scope."""
    name = connection["name"]
    reasons: dict[PauseScope, str] = {
        "connection": connection.get("paused", ""),
        "target": next((item["paused"] for item in status["targets"] if item["name"] == name), ""),
        "route": next((item["paused"] for item in status["routes"] if item["name"] == name), ""),
    }
    return {scope: reason for scope, reason in reasons.items() if reason and scope in connection["pause_scopes"]}


async def _read_row(page_request: PageRequest, connection: ConnectionStatus) -> list[RenderedSection]:
    table = connection["table"]
    views = [part.partner_row for part in list_parts() if part.partner_row]
    return [await view(page_request, table, connection["name"]) for view in views if table]


async def _read_acks(page_request: PageRequest, target: str) -> list[AwaitedJson]:
    if page_request.refusal("GET", "/acks"):
        return []
    return (await page_request.get(list_acknowledgements, AcksRequest(target=target, limit=SHOWN_ACKS)))["acks"]


async def _read_certificates(page_request: PageRequest, connection: str) -> list[NamedCertificate]:
    if page_request.refusal("GET", "/certificates"):
        return []
    return (await page_request.get(list_certificates, ConnectionRequest(connection=connection)))["certificates"]


async def pause(page_request: PageRequest) -> web.Response:
    overview = await read_overview(page_request)
    scopes = _find_connection(page_request, overview.status)["pause_scopes"]
    return await pause_part(page_request, "connection", show_connection, scopes)


async def probe(page_request: PageRequest) -> web.Response:
    return await probe_part(page_request, "connection")


async def resume(page_request: PageRequest) -> web.Response:
    overview = await read_overview(page_request)
    connection = _find_connection(page_request, overview.status)
    paused = list(_list_pauses(connection, overview.status))
    return await resume_part(page_request, "connection", paused or connection["pause_scopes"])
