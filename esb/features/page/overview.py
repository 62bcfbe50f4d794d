"""The first page: problems, then all routes and targets. Each of the two lists has a page too."""

import asyncio
import math
import re
from collections.abc import Sequence
from typing import Final

from aiohttp import web
from msgspec import Struct
from msgspec.structs import replace

from esb.admin.held.dead_letter_commands import list_held
from esb.admin.monitoring.bus_status import BusStatus
from esb.admin.monitoring.incidents import SEVERITIES
from esb.admin.monitoring.status import read_status
from esb.admin.monitoring.traffic import read_traffic
from esb.admin.request_parsing import KINDS
from esb.admin.request_types import HeldListRequest
from esb.admin.serializers import GroupJson
from esb.features.page.answers import with_answers
from esb.features.page.figures import FigureRow, Overview, build_overview, filter_rows, has_held
from esb.features.page.page_request import PageRequest
from esb.features.page.problems import PageProblem, list_problems

ROWS_OF_PAGE: Final = 50
FOLDED_ROWS: Final = 5
"""The most rows that the first page shows of a list that has several pages."""


async def list_routes(page_request: PageRequest) -> web.Response:
    overview = await read_overview(page_request)
    return _render_rows(page_request, overview, "routes", overview.routes)


async def list_targets(page_request: PageRequest) -> web.Response:
    overview = await read_overview(page_request)
    return _render_rows(page_request, overview, "targets", overview.targets)


def _render_rows(page_request: PageRequest, overview: Overview, kind: str, rows: Sequence[FigureRow]) -> web.Response:
    text = page_request.request.query.get("filter", "")
    rows = filter_rows(rows, text)
    paging = parse_paging(page_request.request.query.get(kind, ""), len(rows), ROWS_OF_PAGE)
    return page_request.render("part_list.html", status=overview.status, kind=kind, rows=rows, text=text, paging=paging)


class Paging(Struct, frozen=True):
    """One of several pages of a list; `number` begins with 1."""

    number: int
    pages: int
    size: int

    @property
    def start(self) -> int:
        return (self.number - 1) * self.size

    @property
    def end(self) -> int:
        return self.number * self.size


def parse_paging(text: str, count: int, size: int) -> Paging:
    """Returns the page of a list with this number, or the nearest one that exists."""
    pages = max(1, math.ceil(count / size))
    wanted = int(text) if re.fullmatch(r"[0-9]{1,9}", text) else 1
    return Paging(max(1, min(wanted, pages)), pages, size)


async def read_overview(page_request: PageRequest) -> Overview:
    """The problems and figures of the whole bus. Raises Refused."""
    status, traffic = await asyncio.gather(page_request.get(read_status), page_request.get(read_traffic))
    held: dict[str, list[GroupJson]] = {
        kind: (await page_request.get(list_held, HeldListRequest(kind=kind, limit=1)))["groups"]
        for kind in KINDS
        if has_held(status, kind)
    }
    return build_overview(status, traffic, held, page_request.site.now())


async def read_problems_of(page_request: PageRequest, address: str) -> list[PageProblem]:
    """The problems that link to the page with this address, which must not be a page of held items. Raises Refused."""
    status: BusStatus = {**await page_request.get(read_status), "held": []}
    return [item for item in list_problems(status, {}) if item.page[1] == address]


async def redirect_to_overview(page_request: PageRequest) -> web.Response:
    return page_request.redirect("/")


async def show_overview(page_request: PageRequest) -> web.Response:
    """Shows the first page. A user who may see no route is led to the first entry of the menu."""
    if not page_request.principal.sees_routes:
        return page_request.redirect(page_request.list_menu()[""][0][0].address)
    overview = await read_overview(page_request)
    query = page_request.request.query
    overview = replace(overview, problems=await with_answers(page_request, overview.problems))
    text = query.get("filter", "")
    routes = filter_rows(overview.routes, text)
    targets = filter_rows(overview.targets, text)
    lags = overview.status.get("lags", [])
    if len(lags) > ROWS_OF_PAGE:
        lags = [item for item in lags if item["lag"] or item["error"]][:FOLDED_ROWS]
    return page_request.render(
        "overview.html",
        overview=overview,
        text=text,
        routes=routes,
        targets=targets,
        shown_routes=_fold(routes),
        shown_targets=_fold(targets),
        lags=lags,
    )


def _fold(rows: Sequence[FigureRow]) -> Sequence[FigureRow]:
    """Returns all rows of a short list, and of a long one the first that need attention."""
    if len(rows) <= ROWS_OF_PAGE:
        return rows
    return [row for row in rows if row.state.tone in SEVERITIES][:FOLDED_ROWS]
