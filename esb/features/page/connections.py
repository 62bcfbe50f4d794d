"""The list of the connections and the pools, and the page of one connection, such as that of a trading partner."""

from typing import Any, Final

from aiohttp import web

from esb.admin.monitoring.adapter_certificates import NamedCertificate, list_certificates
from esb.admin.monitoring.connections import parts_of_row
from esb.admin.request_parsing import check_name
from esb.admin.request_types import ConnectionRequest
from esb.features.counters.acknowledgements import AcksRequest, AwaitedJson, list_acknowledgements
from esb.features.page.overview import read_overview
from esb.features.page.page_request import PageRequest
from esb.features.page.parts import pause_part, probe_part, resume_part
from esb.message.source_names import route_of_source

SHOWN_ACKS: Final = 20


async def list_connections(page_request: PageRequest, **shown: Any) -> web.Response:
    """Shows all connections with their states, and the pools.

    With a name in the address, the page also has the form that pauses this connection.
    """
    overview = await read_overview(page_request)
    rows = [(item, overview.states[f"connection.{item['name']}"]) for item in overview.status["named_connections"]]
    rows.sort(key=lambda row: row[1].rank)
    chosen = page_request.request.match_info.get("name") or page_request.request.query.get("pause")
    return page_request.render("connections.html", overview=overview, connections=rows, chosen=chosen, **shown)


async def show_connection(page_request: PageRequest) -> web.Response:
    """Shows the traffic of one connection in both directions, its open acknowledgements and its certificates."""
    overview = await read_overview(page_request)
    connections = {item["name"]: item for item in overview.status["named_connections"]}
    connection = connections[check_name("connection", page_request.request.match_info["name"], connections)]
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
    )


async def _read_acks(page_request: PageRequest, target: str) -> list[AwaitedJson]:
    if page_request.refusal("GET", "/acks"):
        return []
    return (await page_request.get(list_acknowledgements, AcksRequest(target=target, limit=SHOWN_ACKS)))["acks"]


async def _read_certificates(page_request: PageRequest, connection: str) -> list[NamedCertificate]:
    if page_request.refusal("GET", "/certificates"):
        return []
    return (await page_request.get(list_certificates, ConnectionRequest(connection=connection)))["certificates"]


async def pause(page_request: PageRequest) -> web.Response:
    return await pause_part(page_request, "connection", list_connections)


async def probe(page_request: PageRequest) -> web.Response:
    return await probe_part(page_request, "connection")


async def resume(page_request: PageRequest) -> web.Response:
    return await resume_part(page_request, "connection")
