"""The map: sources, routes, cases and targets with their rates and states."""

from __future__ import annotations

from typing import Final

from aiohttp import web

from esb.features.page.figures import filter_rows
from esb.features.page.map_layout import COLUMNS, WIDTH, draw_map
from esb.features.page.overview import parse_paging, read_overview
from esb.features.page.visit import Visit

ROUTES_OF_PAGE: Final = 30


async def show_map(visit: Visit) -> web.Response:
    overview, query = await read_overview(visit), visit.request.query
    text = query.get("filter", "")
    routes = filter_rows(overview.routes, text)
    paging = parse_paging(query.get("routes", ""), len(routes), ROUTES_OF_PAGE)
    place = {item["name"]: number for number, item in enumerate(overview.status["routes"])}
    shown = sorted(routes[paging.start : paging.end], key=lambda row: place[row.name])  # a new state moves no box
    drawing = draw_map(await visit.get("/graph"), overview, shown)
    return visit.render(
        "map.html", drawing=drawing, width=WIDTH, columns=COLUMNS, text=text, paging=paging, count=len(routes),
        problems=[item for item in overview.problems if item.stops_bus], status=overview.status,
    )  # fmt: skip
