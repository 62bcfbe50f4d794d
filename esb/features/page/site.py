"""The pages of the core with their menu, and the addresses of all pages."""

import mimetypes
from datetime import UTC
from functools import partial
from typing import Final

from aiohttp import web
from msgspec.structs import asdict

from esb import remedies
from esb.admin.access.sign_in import KEEP_FORM, RENDER_FORM
from esb.admin.api.http_api import SHOW_REFUSAL, Site
from esb.admin.request_parsing import NotFound
from esb.features.page import (
    configuration,
    connections,
    decisions,
    flow,
    held,
    held_item,
    help,
    message,
    overview,
    parts,
    playground,
    system,
    target,
    timeline,
    waiting_update,
)
from esb.features.page.page_part import Page, list_pages
from esb.features.page.page_request import MenuCount, MenuEntry, PageRequest
from esb.features.page.rendering import STATIC_PATH, read_static_files, render
from esb.features.page.serving import PageServer

PAGES: Final = (
    Page("GET", "/", overview.show_overview, is_live=True),
    Page("GET", "/ui/", overview.redirect_to_overview),
    Page("GET", "/ui/routes", overview.list_routes, is_live=True),
    Page("GET", "/ui/targets", overview.list_targets, is_live=True),
    Page("GET", "/ui/connections", connections.list_connections, is_live=True),
    Page("GET", "/ui/connections/{name}", connections.show_connection, is_live=True),
    Page("POST", "/ui/connections/{name}/pause", connections.pause),
    Page("POST", "/ui/connections/{name}/resume", connections.resume),
    Page("POST", "/ui/connections/{name}/probe", connections.probe),
    Page("GET", "/ui/problems/{kind}", decisions.show_decision),
    Page("POST", "/ui/problems/{kind}", decisions.decide),
    Page("GET", "/ui/help", help.show_search),
    Page("GET", "/ui/help/{path:.*}", help.show_page),
    Page("GET", "/ui/map", flow.show_flow, is_live=True),
    Page("GET", "/ui/messages", message.show_search),
    Page("GET", "/ui/timeline", timeline.show_timeline),
    Page("GET", "/ui/messages/{id}", message.show_message),
    Page("POST", "/ui/messages/{id}", message.show_unmasked),
    Page("GET", "/ui/playground", playground.show_playground),
    Page("POST", "/ui/playground", playground.try_message),
    Page("GET", "/ui/held", held.show_held),
    Page("GET", "/ui/held/{kind}", held.show_held),
    Page("POST", "/ui/held/{kind}/release", held.release),
    Page("POST", "/ui/held/{kind}/discard", held.discard),
    Page("POST", "/ui/held/{kind}/send-anyway", held.send_anyway),
    Page("GET", "/ui/held/{kind}/item/{id}", held_item.show_item),
    Page("POST", "/ui/held/{kind}/item/{id}/unmask", held_item.unmask),
    Page("POST", "/ui/held/{kind}/item/{id}/fix", held_item.fix),
    Page("POST", "/ui/held/{kind}/item/{id}/download", held_item.download),
    Page("POST", "/ui/held/{kind}/item/{id}/upload", held_item.upload),
    Page("GET", "/ui/routes/{name}", parts.show_route, is_live=True),
    Page("POST", "/ui/routes/{name}/pause", parts.pause),
    Page("POST", "/ui/routes/{name}/resume", parts.resume),
    Page("POST", "/ui/routes/{name}/run", parts.run_now),
    Page("GET", "/ui/targets/{name}", target.show_target, is_live=True),
    Page("POST", "/ui/targets/{name}/pause", target.pause),
    Page("POST", "/ui/targets/{name}/resume", waiting_update.resume),
    Page("GET", "/ui/targets/{name}/outdated", waiting_update.show_outdated),
    Page("POST", "/ui/targets/{name}/update", waiting_update.update),
    Page("POST", "/ui/targets/{name}/now", target.retry_now),
    Page("POST", "/ui/targets/{name}/probe", target.probe),
    Page("GET", "/ui/config", configuration.show_running),
    Page("GET", "/ui/config/text", configuration.show_text),
    Page("GET", remedies.SETTING_PAGE, configuration.show_setting),
    Page("GET", "/ui/config/plan", configuration.show_plan),
    Page("POST", "/ui/config/apply", configuration.apply),
    Page("POST", "/ui/config/approve", configuration.approve),
    Page("GET", "/ui/config/rollback/{table}", configuration.show_rollback),
    Page("POST", "/ui/config/rollback/{table}", configuration.roll_back),
    Page("GET", "/ui/system", system.show_system),
    Page("GET", "/ui/system/log", system.show_log),
    Page("GET", "/ui/audit", system.show_audit, is_live=True),
)
ACTIONS: Final = (
    remedies.ACKNOWLEDGE,
    remedies.SEND_AGAIN,
    remedies.RESUME_BUS,
    remedies.ACCEPT_TIME,
    *remedies.ACCEPT_FOLDER.values(),
    remedies.ACCEPT_ROWS,
    remedies.ACCEPT_DRIFT,
    remedies.CLOSE_INTERCHANGE,
    remedies.CONFIRM_COUNTERS,
    remedies.SET_COUNTER,
    remedies.RESET_SOURCE,
    remedies.SEEK_SOURCE,
    remedies.REPLAY_EVENTS,
    remedies.FORGET_NODE,
    remedies.TEST_CHANNEL,
    remedies.RECLAIM,
)
MENU: Final = (
    MenuEntry("Overview", "/", "overview", rank=10),
    MenuEntry("Routes", "/ui/routes", "route", rank=20, count=MenuCount("routes")),
    MenuEntry("Targets", "/ui/targets", "target", rank=25, count=MenuCount("targets")),
    MenuEntry("Connections", "/ui/connections", "connection", rank=27, under="/ui/targets"),
    MenuEntry("Flow", "/ui/map", "map", rank=30, endpoint=("GET", "/graph")),
    MenuEntry("Messages", "/ui/messages", "message", rank=40),
    MenuEntry("Held", "/ui/held", "dead", rank=41, count=MenuCount("held", "attention")),
    MenuEntry("Configuration", "/ui/config", "config", "Change", rank=20, endpoint=("GET", "/config")),
    MenuEntry(
        "Playground", "/ui/playground", "play", "Change", rank=90, endpoint=("POST", "/playground"), under="/ui/config"
    ),
    MenuEntry("System", "/ui/system", "system", "Bus", rank=10, endpoint=("GET", "/system")),
    MenuEntry("Audit", "/ui/audit", "audit", "Bus", rank=20, endpoint=("GET", "/actions"), under="/ui/system"),
    MenuEntry("Help", "/ui/help", "help", "Bus", rank=90, is_for_editors=True),
)


def add_pages(app: web.Application, site: Site) -> None:
    """Adds all pages, their static files, the sign-in form and the page of a refusal to an application."""
    server = PageServer(site)
    app[RENDER_FORM] = lambda form: render(
        "sign_in.html", now=0, zone=UTC, environment=site.environment, **asdict(form)
    )
    app[KEEP_FORM] = server.keep_for_sign_in
    app[SHOW_REFUSAL] = server.show_refusal
    app.on_shutdown.append(server.live.close)
    for page in list_pages():
        app.router.add_route(page.method, page.path, partial(server.serve, page))
    app.router.add_get("/ui/{rest:.*}", partial(server.serve, Page("GET", "/ui/", _refuse_unknown)))
    app.router.add_get(STATIC_PATH + "{name}", serve_static)


async def _refuse_unknown(page_request: PageRequest) -> web.Response:
    raise NotFound("there is no page at this address")


async def serve_static(request: web.Request) -> web.Response:
    name = request.match_info["name"]
    if name not in read_static_files():
        raise web.HTTPNotFound
    headers = {"Cache-Control": "max-age=31536000, immutable"} if "v" in request.query else {}
    return web.Response(body=read_static_files()[name], content_type=mimetypes.guess_type(name)[0], headers=headers)
