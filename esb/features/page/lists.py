"""The lists of all routes and of all targets."""

from __future__ import annotations

from collections.abc import Sequence

from aiohttp import web

from esb.features.page.figures import Overview, Row, filter_rows
from esb.features.page.overview import ROWS_OF_PAGE, parse_paging, read_overview
from esb.features.page.visit import Visit


async def list_routes(visit: Visit) -> web.Response:
    overview = await read_overview(visit)
    return _render_rows(visit, overview, "routes", overview.routes)


async def list_targets(visit: Visit) -> web.Response:
    overview = await read_overview(visit)
    return _render_rows(visit, overview, "targets", overview.targets)


def _render_rows(visit: Visit, overview: Overview, kind: str, rows: Sequence[Row]) -> web.Response:
    text = visit.request.query.get("filter", "")
    rows = filter_rows(rows, text)
    paging = parse_paging(visit.request.query.get(kind, ""), len(rows), ROWS_OF_PAGE)
    return visit.render("part_list.html", status=overview.status, kind=kind, rows=rows, text=text, paging=paging)
