"""The first page: problems, then all routes and targets."""

from __future__ import annotations

from aiohttp import web

from esb.admin.page.visit import Page, Visit


async def show_overview(visit: Visit) -> web.Response:
    return visit.render("overview.html", status=await visit.get("/status"))


PAGES = (Page("GET", "/ui/overview", show_overview, is_live=True),)
