"""The page that finds messages."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Final

from aiohttp import web

from esb.admin.messages.search import SEARCH_STATES, single_hit
from esb.features.page.rendering import command, url
from esb.features.page.time_fields import as_local, with_offset
from esb.features.page.visit import Notice, Refused, Visit

_CRITERIA: Final = ("q", "route", "target", "state", "since", "until", "bodies")
BODY_SEARCH_S: Final = 86400
"""The time range of a search in bodies for which none was typed."""


async def show_search(visit: Visit) -> web.Response:
    """The messages that meet the criteria in the address. One exact hit leads to its message."""
    query, zone = visit.request.query, visit.site.zone()
    typed = {name: query.get(name, "").strip() for name in _CRITERIA}
    if typed["bodies"] and not (typed["since"] or typed["until"]):
        typed["since"] = f"{datetime.fromtimestamp(visit.site.now() - BODY_SEARCH_S, zone):%Y-%m-%dT%H:%M}"
    criteria = typed | {name: with_offset(typed[name], zone) for name in ("since", "until")}
    before, result, problem, status = query.get("before", ""), None, {}, 200
    try:
        result = await visit.get("/search", **criteria, before=before)
    except Refused as error:
        if error.status not in (400, 403, 404):
            raise
        problem, status = {"notice": Notice("failing", str(error))}, error.status
    if result is not None and not before and (uid := single_hit(result)) is not None:
        return visit.redirect(url("/ui/messages", uid))
    known = await visit.get("/status")
    return visit.render(
        "search.html",
        http_status=status,
        result=result,
        typed=typed | {name: as_local(criteria[name], zone) for name in ("since", "until")},
        criteria=criteria,
        is_first_page=not before,
        routes=_choices([item["name"] for item in known["routes"]], typed["route"]),
        targets=_choices([item["name"] for item in known["targets"]], typed["target"]),
        states=_choices(list(SEARCH_STATES), typed["state"]),
        same_command=_search_command(criteria),
        **problem,
    )


def _choices(names: list[str], chosen: str) -> list[str | tuple[str, str]]:
    """The options of a list. The chosen name stays, though only old messages may have it."""
    return [("", "Any"), *sorted({*names, chosen} - {""})]


def _search_command(criteria: Mapping[str, str]) -> str:
    options = [word for name in _CRITERIA[1:-1] if criteria[name] for word in (f"--{name}", criteria[name])]
    options += ["--bodies"] if criteria["bodies"] else []
    text = criteria["q"]
    return command("messages", "search", *([*options, "--", text] if text.startswith("-") else [text, *options]))
