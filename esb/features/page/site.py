"""The list of all pages, and how they are served."""

from __future__ import annotations

import mimetypes
from functools import partial
from typing import Final

from aiohttp import web
from aiohttp.typedefs import Handler

from esb.admin.access.rights import is_from_other_site
from esb.admin.api.problem_responses import error_response
from esb.admin.request_parsing import NotFound
from esb.errors import EsbError
from esb.features.drafts.pages import DRAFT_PAGES
from esb.features.page import (
    audit,
    bus_map,
    configuration,
    held,
    held_item,
    help,
    lists,
    message,
    overview,
    playground,
    route,
    search,
    send_again,
    system,
    target,
    waiting_update,
)
from esb.features.page.completion import show_complete
from esb.features.page.live import LivePages
from esb.features.page.rendering import STATIC_PATH, read_static_files
from esb.features.page.visit import Page, Refused, Site, Visit
from esb.features.replay import pages as replays
from esb.features.tables import grid_pages as table_grid
from esb.features.tables import pages as tables
from esb.features.tables import review_pages as table_review

PAGES: Final = (
    Page("GET", "/", overview.show_overview, is_live=True),
    Page("GET", "/ui/routes", lists.list_routes, is_live=True),
    Page("GET", "/ui/targets", lists.list_targets, is_live=True),
    Page("GET", "/ui/alerts", lists.list_alerts, is_live=True),
    Page("GET", "/ui/help", help.show_search),
    Page("GET", "/ui/help/{path:.*}", help.show_page),
    Page("GET", "/ui/map", bus_map.show_map, is_live=True),
    Page("GET", "/ui/messages", search.show_search),
    Page("GET", "/ui/messages/{id}", message.show_message),
    Page("POST", "/ui/messages/{id}", message.show_unmasked),
    Page("POST", "/ui/messages/{id}/again", send_again.send_again),
    Page("GET", "/ui/playground", playground.show_playground),
    Page("POST", "/ui/playground", playground.try_message),
    Page("GET", "/ui/held/{kind}", held.show_held),
    Page("POST", "/ui/held/{kind}/release", held.release),
    Page("POST", "/ui/held/{kind}/discard", held.discard),
    Page("POST", "/ui/held/{kind}/waive", held.waive),
    Page("GET", "/ui/held/{kind}/item/{id}", held_item.show_item),
    Page("POST", "/ui/held/{kind}/item/{id}/unmask", held_item.unmask),
    Page("POST", "/ui/held/{kind}/item/{id}/fix", held_item.fix),
    Page("GET", "/ui/held/{kind}/replay", replays.show_dry_run),
    Page("POST", "/ui/held/{kind}/replay", replays.start),
    Page("GET", "/ui/replays", replays.list_replays, is_live=True),
    Page("GET", "/ui/replays/{name}", replays.show_replay, is_live=True),
    Page("POST", "/ui/replays/{name}/stop", replays.stop),
    Page("GET", "/ui/routes/{name}", route.show_route, is_live=True),
    Page("POST", "/ui/routes/{name}/pause", route.pause),
    Page("POST", "/ui/routes/{name}/resume", route.resume),
    Page("GET", "/ui/targets/{name}", target.show_target, is_live=True),
    Page("POST", "/ui/targets/{name}/pause", target.pause),
    Page("POST", "/ui/targets/{name}/resume", waiting_update.resume),
    Page("GET", "/ui/targets/{name}/outdated", waiting_update.show_outdated),
    Page("POST", "/ui/targets/{name}/update", waiting_update.update),
    Page("POST", "/ui/targets/{name}/now", target.retry_now),
    Page("POST", "/ui/targets/{name}/probe", target.probe),
    *tables.PAGES,
    *table_grid.PAGES,
    *table_review.PAGES,
    Page("GET", "/ui/config", configuration.show_running),
    *DRAFT_PAGES,
    Page("GET", "/ui/config/text", configuration.show_text),
    Page("GET", "/ui/config/plan", configuration.show_plan),
    Page("POST", "/ui/config/apply", configuration.apply),
    Page("POST", "/ui/config/approve", configuration.approve),
    Page("GET", "/ui/config/rollback/{table}", configuration.show_rollback),
    Page("POST", "/ui/config/rollback/{table}", configuration.roll_back),
    Page("GET", "/ui/system", system.show_system),
    Page("GET", "/ui/system/log", system.show_log),
    Page("GET", "/ui/audit", audit.show_audit, is_live=True),
)
RETRY_S: Final = 2
_HEADINGS: Final = {403: "Not allowed", 404: "Not found", 503: "The bus is not ready"}


def add_pages(app: web.Application, site: Site) -> None:
    """Adds all pages and their static files to an application."""
    live = LivePages(site)
    app.on_shutdown.append(live.close)
    for page in PAGES:
        app.router.add_route(page.method, page.path, _handler(site, page, live))
    app.router.add_get("/ui/{rest:.*}", _handler(site, Page("GET", "/ui/", _refuse_unknown), live))
    app.router.add_get(STATIC_PATH + "{name}", _serve_static)
    app.router.add_get("/style.css", _serve_static)  # its address in earlier versions


def _handler(site: Site, page: Page, live: LivePages) -> Handler:
    async def handle(request: web.Request) -> web.StreamResponse:
        if page.method == "POST" and is_from_other_site(request):
            raise web.HTTPForbidden
        if page.is_live and request.headers.get("Accept") == "text/event-stream":
            return await live.stream(page, request)
        return await show_complete(partial(_respond, page), Visit(site, request, is_live=page.is_live))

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


async def _refuse_unknown(visit: Visit) -> web.Response:
    raise NotFound("there is no page at this address")


async def _serve_static(request: web.Request) -> web.Response:
    name = request.match_info.get("name", "style.css")
    if name not in read_static_files():
        raise web.HTTPNotFound
    headers = {"Cache-Control": "max-age=31536000, immutable"} if "v" in request.query else {}
    return web.Response(body=read_static_files()[name], content_type=mimetypes.guess_type(name)[0], headers=headers)
