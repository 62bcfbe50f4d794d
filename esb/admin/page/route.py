"""The page of one route."""

from __future__ import annotations

import asyncio
from typing import Any, Final

from aiohttp import web

from esb.admin.page.parts import pause_part, read_part, resume_part
from esb.admin.page.visit import Visit

RECENT_MESSAGES: Final = 10


async def show_route(visit: Visit, **more: Any) -> web.Response:
    name = visit.request.match_info["name"]
    values, recent = await asyncio.gather(
        read_part(visit, "route"), visit.get("/messages", route=name, limit=RECENT_MESSAGES)
    )
    return visit.render("route.html", messages=recent["messages"], **values, **more)


async def pause(visit: Visit) -> web.Response:
    return await pause_part(visit, "route", show_route)


async def resume(visit: Visit) -> web.Response:
    return await resume_part(visit, "route")
