"""The page Flow. It opens with the picture of systems, which leads to the detailed diagram of routes."""

import asyncio
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec
from aiohttp import web

from esb.admin.changes.config_view import show_route
from esb.admin.monitoring.traffic import GraphJson, read_graph
from esb.admin.request_types import Named
from esb.config.tools.graph import RouteLinks
from esb.config.tools.systems import SystemMap
from esb.features.page import bus_map, ring_layout
from esb.features.page.figures import FigureRow, Overview, filter_rows
from esb.features.page.overview import parse_paging, read_overview
from esb.features.page.page_request import PageRequest, Refused
from esb.features.page.system_picture import bundle_arrows, draw_picture, label_systems, list_routes_at

ROUTES_OF_PAGE: Final = 30
_CHOICE_KEYS: Final = ("system", "from", "to")
_DETAIL_KEYS: Final = ("view", "filter", "routes", "save", *_CHOICE_KEYS)
"""An address with one of these shows the routes, unless it has `view=systems`."""
_UNNAMED_CASE: Final = re.compile(r"case-[0-9]+")


async def show_flow(page_request: PageRequest) -> web.Response:
    """Shows the picture of systems, or the diagram of routes. With `save` in the address it returns the drawing as an
    SVG file.
    """
    query = page_request.request.query
    overview = await read_overview(page_request)
    graph = await page_request.get(read_graph)
    systems = msgspec.convert(graph["system_map"], SystemMap)
    wants_picture = query.get("view") == "systems" or not any(key in query for key in _DETAIL_KEYS)
    if wants_picture and systems.arrows:
        picture = await asyncio.to_thread(draw_picture, graph, systems, overview)  # a first layout takes long
        return _render(page_request, "map_systems", overview, systems=systems, drawing=picture, width=ring_layout.WIDTH)
    return await _show_routes(page_request, overview, graph, systems)


async def _show_routes(
    page_request: PageRequest, overview: Overview, graph: GraphJson, systems: SystemMap
) -> web.Response:
    query = page_request.request.query
    text = query.get("filter", "")
    choice = {key: query[key] for key in _CHOICE_KEYS if query.get(key)}
    routes = filter_rows(overview.routes, text)
    if choice:
        chosen = _choose_routes(systems, choice)
        routes = [row for row in routes if row.name in chosen]
    paging = parse_paging(query.get("routes", ""), len(routes), ROUTES_OF_PAGE)
    positions = {route["name"]: number for number, route in enumerate(overview.status["routes"])}
    shown = sorted(routes[paging.start : paging.end], key=lambda row: positions[row.name])  # a new state moves no box
    conditions = await _read_conditions(page_request, graph, shown)
    return _render(
        page_request,
        "map",
        overview,
        systems=systems,
        drawing=bus_map.draw_map(graph, systems, overview, routes=shown, conditions=conditions),
        width=bus_map.WIDTH,
        columns=bus_map.COLUMNS,
        text=text,
        choice=choice,
        paging=paging,
        count=len(routes),
    )


def _choose_routes(systems: SystemMap, choice: Mapping[str, str]) -> set[str]:
    """Returns the routes behind the box or arrow that the user has chosen in the picture of systems."""
    if "system" in choice:
        return list_routes_at(systems, choice["system"])
    arrows = bundle_arrows(systems).get((choice.get("from", ""), choice.get("to", "")), [])
    return {route for arrow in arrows for route in arrow.routes}


async def _read_conditions(
    page_request: PageRequest, graph: GraphJson, shown: Sequence[FigureRow]
) -> bus_map.Conditions:
    """The conditions of the cases without a name, as far as the route's own page shows them to this user."""
    cases = [(ending["route"], ending["case"]) for ending in graph["endings"]]
    for links in msgspec.convert(graph["routes"], list[RouteLinks]):
        cases += [(links.name, name) for names in links.to.values() for name in names]
    with_unnamed = {route for route, name in cases if _UNNAMED_CASE.fullmatch(name)}
    conditions = {}
    for route in with_unnamed.intersection(row.name for row in shown):
        with suppress(Refused):  # the cases keep their numbers
            described = await page_request.get(show_route, Named(name=route))
            for case in described["cases"]:
                if _UNNAMED_CASE.fullmatch(case["name"]):
                    conditions[route, case["name"]] = " ".join(case["when"].split()) or "otherwise"
    return conditions


def _render(page_request: PageRequest, view: str, overview: Overview, **values: Any) -> web.Response:
    if "save" not in page_request.request.query:
        problems = [problem for problem in overview.problems if problem.stops_bus]
        labels = label_systems(values["systems"])
        return page_request.render(f"{view}.html", problems=problems, status=overview.status, labels=labels, **values)
    response = page_request.render("map.svg", view=view, **values)
    response.content_type = "image/svg+xml"
    response.headers["Content-Disposition"] = 'attachment; filename="flow.svg"'
    return response
