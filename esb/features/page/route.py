"""The page of one route."""

from __future__ import annotations

import asyncio
from typing import Any, Final

from aiohttp import web

from esb.features.page.parts import pause_part, read_part, resume_part
from esb.features.page.visit import Visit
from esb.features.tables.pages import read_tables_of_route

RECENT_MESSAGES: Final = 10


async def show_route(visit: Visit, **more: Any) -> web.Response:
    name = visit.request.match_info["name"]
    visit.routes = [name]
    values, recent, tables = await asyncio.gather(
        read_part(visit, "route"),
        visit.get("/messages", route=name, limit=RECENT_MESSAGES),
        read_tables_of_route(visit, name),
    )
    return visit.render("route.html", messages=recent["messages"], tables=tables, **values, **more)


async def pause(visit: Visit) -> web.Response:
    return await pause_part(visit, "route", show_route)


async def resume(visit: Visit) -> web.Response:
    return await resume_part(visit, "route")
