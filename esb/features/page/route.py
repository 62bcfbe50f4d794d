"""The page of one route."""

from __future__ import annotations

import asyncio
from typing import Any, Final

from aiohttp import web

from esb.admin.messages.message_view import MessageList
from esb.features.page.page_part import list_parts
from esb.features.page.parts import pause_part, read_part, resume_part
from esb.features.page.visit import Section, Visit

RECENT_MESSAGES: Final = 10


async def show_route(visit: Visit, **more: Any) -> web.Response:
    name = visit.request.match_info["name"]
    visit.routes = [name]
    values, recent, facts = await asyncio.gather(
        read_part(visit, "route"),
        visit.get(MessageList, "/messages", route=name, limit=RECENT_MESSAGES),
        _read_facts(visit, name),
    )
    return visit.render("route.html", messages=recent["messages"], facts=facts, **values, **more)


async def _read_facts(visit: Visit, route: str) -> list[tuple[str, Section]]:
    found = [await part.route_facts(visit, route) for part in list_parts() if part.route_facts]
    return [fact for facts in found for fact in facts.items()]


async def pause(visit: Visit) -> web.Response:
    return await pause_part(visit, "route", show_route)


async def resume(visit: Visit) -> web.Response:
    return await resume_part(visit, "route")
