"""The list of all pages, and how they are served."""

from __future__ import annotations

import importlib
import mimetypes
from typing import Final

from aiohttp import web
from aiohttp.typedefs import Handler

from esb.admin.access import is_from_other_site
from esb.admin.page.live import LivePages
from esb.admin.page.rendering import STATIC_PATH, read_static_files
from esb.admin.page.visit import Page, Refused, Site, Visit
from esb.admin.problem_responses import error_response
from esb.errors import EsbError

PAGE_MODULES: Final = (
    "overview",
    "bus_map",
    "search",
    "message",
    "playground",
    "held", "held_item", "replays",
    "route",
    "target",
    "configuration",
    "system",
    "audit",
)  # fmt: skip
"""The modules of this package that have `PAGES`."""
RETRY_S: Final = 2
_HEADINGS: Final = {403: "Not allowed", 404: "Not found", 503: "The bus is not ready"}


def add_pages(app: web.Application, site: Site) -> None:
    """Adds all pages and their static files to an application."""
    live = LivePages(site)
    app.on_shutdown.append(live.close)
    for name in PAGE_MODULES:
        for page in importlib.import_module(f"esb.admin.page.{name}").PAGES:
            app.router.add_route(page.method, page.path, _handler(site, page, live))
    app.router.add_get(STATIC_PATH + "{name}", _serve_static)
    app.router.add_get("/style.css", _serve_static)  # its address in earlier versions


def _handler(site: Site, page: Page, live: LivePages) -> Handler:
    async def handle(request: web.Request) -> web.StreamResponse:
        if page.method == "POST" and is_from_other_site(request):
            raise web.HTTPForbidden
        if page.is_live and request.headers.get("Accept") == "text/event-stream":
            return await live.stream(page, request)
        return await _respond(page, Visit(site, request, is_live=page.is_live))

    return handle


async def _respond(page: Page, visit: Visit) -> web.Response:
    """The response of a page, or a page that says why it was refused."""
    try:
        return await page.view(visit)
    except EsbError as error:
        refused = Refused(*error_response(error))
    except Refused as error:
        refused = error
    retry_s = RETRY_S if refused.status == 503 and page.method == "GET" else 0
    heading = _HEADINGS.get(refused.status, "Not done" if page.method == "POST" else "Not possible")
    visit.is_live = False
    response = visit.render("refused.html", http_status=refused.status, heading=heading, error=refused, retry_s=retry_s)
    if retry_s:
        response.headers["Retry-After"] = str(retry_s)
    return response


async def _serve_static(request: web.Request) -> web.Response:
    name = request.match_info.get("name", "style.css")
    if name not in read_static_files():
        raise web.HTTPNotFound
    headers = {"Cache-Control": "max-age=31536000, immutable"} if "v" in request.query else {}
    return web.Response(body=read_static_files()[name], content_type=mimetypes.guess_type(name)[0], headers=headers)
