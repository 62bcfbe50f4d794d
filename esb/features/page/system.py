"""The pages of the system: nodes, stores, counters and plugins, and the log."""

from __future__ import annotations

import asyncio

from aiohttp import web

from esb.admin.monitoring.recent_log import MAX_LINES
from esb.features.page.overview import read_problems_of
from esb.features.page.visit import Visit
from esb.plugin.registry import is_shipped_file


async def show_system(visit: Visit) -> web.Response:
    system, nodes, config, counters = await asyncio.gather(
        visit.get("/system"), visit.get("/nodes"), visit.get("/history", limit=1), visit.get("/counters")
    )
    plugins = system["plugins"]
    return visit.render(
        "system.html",
        system=system,
        problems=await read_problems_of(visit, "/ui/system"),
        nodes=nodes["nodes"],
        counters=counters["counters"],
        running=config["running"],
        own=[item for item in plugins if not is_shipped_file(item["file"])],
        shipped=[item for item in plugins if is_shipped_file(item["file"])],
    )


async def show_log(visit: Visit) -> web.Response:
    level, text = visit.request.query.get("level", ""), visit.request.query.get("q", "").strip()
    found = await visit.get("/log", level=level, limit=MAX_LINES)
    lines = [item for item in found["log"] if text.casefold() in f"{item['logger']} {item['text']}".casefold()]
    return visit.render("log.html", found=found, lines=lines, level=level, text=text)
