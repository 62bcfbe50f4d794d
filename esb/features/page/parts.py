"""The page of a route, and the parts that it shares with that of a target: figures, problems, pause and resume."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from datetime import datetime, tzinfo
from typing import Any, Final, Literal
from uuid import uuid4

from aiohttp import web

from esb.admin.api.merge_rules import gaps_of
from esb.admin.changes.config_view import RouteConfig, TargetConfig
from esb.admin.messages.search import SearchResult
from esb.admin.monitoring.part_activity import Activity
from esb.admin.operation.pauses import Paused, Resumed
from esb.admin.operation.sources import SourceRun
from esb.admin.operation.targets import Probed
from esb.admin.request_parsing import BadRequest, check_name
from esb.admin.typed_times import place_in_zone
from esb.errors import EsbError
from esb.features.page.answers import with_answers
from esb.features.page.formats import format_moment
from esb.features.page.overview import read_overview
from esb.features.page.page_part import list_parts
from esb.features.page.rendering import command, url
from esb.features.page.visit import Notice, Refused, Section, Visit

RECENT_MESSAGES: Final = 10

Scope = Literal["route", "target", "connection"]


async def show_route(visit: Visit, **more: Any) -> web.Response:
    name = visit.request.match_info["name"]
    visit.routes = [name]
    values, recent, facts = await asyncio.gather(
        read_part(visit, "route"),
        visit.get(SearchResult, "/search", route=name, limit=RECENT_MESSAGES),
        _read_facts(visit, name),
    )
    return visit.render("route.html", messages=recent["found"], facts=facts, **values, **more)


async def _read_facts(visit: Visit, route: str) -> list[tuple[str, Section]]:
    found = [await part.route_facts(visit, route) for part in list_parts() if part.route_facts]
    return [fact for facts in found for fact in facts.items()]


async def pause(visit: Visit) -> web.Response:
    return await pause_part(visit, "route", show_route)


async def resume(visit: Visit) -> web.Response:
    return await resume_part(visit, "route")


async def run_now(visit: Visit) -> web.Response:
    """Starts an export or a poll of the route, and goes back to its page."""
    name = visit.request.match_info["name"]
    source = (await visit.form()).get("source") or name
    try:
        response = await visit.post(SourceRun, "/sources/run", name=source, id=uuid4().hex)
    except Refused as error:
        if error.status != 400:
            raise
        return await show_route(visit, notice=Notice("failing", f"Not started: {error}."), http_status=400)
    text = f"Source {response['started']} runs now. Its messages appear under Recent messages."
    return visit.redirect(part_url("route", name), done(response, text, ""))


def part_url(scope: Scope, name: str) -> str:
    """The address of the page of a route or a target. All connections have one page."""
    return "/ui/connections" if scope == "connection" else url(f"/ui/{scope}s", name)


async def read_part(visit: Visit, scope: Scope) -> dict[str, Any]:
    """Reads the values for the page of a route or a target. `spec` is None for a target that does not run. Raises
    UnknownName and Refused.
    """
    name = visit.request.match_info["name"]
    overview = await read_overview(visit)
    rows = {row.name: row for row in (overview.routes if scope == "route" else overview.targets)}
    row = rows[check_name(scope, name, rows)]
    activity, spec = await asyncio.gather(
        visit.get(Activity, "/activity/{scope}", scope=scope, name=name), _read_spec(visit, scope, name)
    )
    problems = [
        item
        for item in overview.problems
        if item.stops_bus
        or f"{scope}.{name}" in (item.component, *item.parts)
        or (scope == "route" and any(route["name"] == name for route in item.routes))
    ]
    problems = await with_answers(visit, problems)
    return {
        "overview": overview,
        "row": row,
        "part": row.status,
        "problems": problems,
        "activity": activity,
        "spec": spec,
    }


async def _read_spec(visit: Visit, scope: Scope, name: str) -> RouteConfig | TargetConfig | None:
    try:
        if scope == "route":
            return await visit.get(RouteConfig, "/config/route", name=name)
        return await visit.get(TargetConfig, "/config/target", name=name)
    except Refused as error:
        if error.status == 404:
            return None
        raise


def parse_until(text: str, zone: tzinfo, now: float) -> datetime | None:
    """Parses the end of a pause, and returns None for an empty text. A time without an offset is one of the bus's zone.
    Raises BadRequest.
    """
    if not text.strip():
        return None
    try:
        moment = datetime.fromisoformat(text.strip())
        moment = moment if moment.tzinfo else place_in_zone(moment, zone)
        is_over = moment.timestamp() <= now
    except (ValueError, OverflowError):
        raise BadRequest(f"{text!r:.40} is not a time. Write it like 2026-03-01 06:00") from None
    if is_over:
        raise BadRequest(f"{moment:%Y-%m-%d %H:%M %Z} is over. Give a later time, or none")
    return moment


async def pause_part(visit: Visit, scope: Scope, show: Callable[..., Awaitable[web.Response]]) -> web.Response:
    """Pauses a route, target or connection with the reason and the end in the form, and goes back to its page. `show`
    draws that page after a refusal.
    """
    name = visit.request.match_info["name"]
    form = await visit.form()
    zone = visit.site.zone()
    reason = form.get("reason", "").strip()
    try:
        until = parse_until(form.get("until", ""), zone, visit.site.now())
        end = None if until is None else until.isoformat(timespec="seconds")
        response = await visit.post(Paused, "/pause", scope=scope, name=name, reason=reason, until=end)
    except (EsbError, Refused) as error:
        if isinstance(error, Refused) and error.status != 400:
            raise
        return await show(visit, notice=Notice("failing", f"Not paused: {error}."), typed=form, http_status=400)
    text = f"{scope.title()} {name} is paused until {'it is resumed' if end is None else format_moment(end, zone)}."
    notice = done(response, text, command("pause", scope, name, "--reason", reason, end and "--until", end))
    return visit.redirect(part_url(scope, name), notice)


async def resume_part(visit: Visit, scope: Scope) -> web.Response:
    """Resumes a route, target or connection, and goes back to its page."""
    name = visit.request.match_info["name"]
    response = await visit.post(Resumed, "/resume", scope=scope, name=name)
    remark = response["resumed"].removeprefix(f"{scope} {name}")
    notice = done(response, f"{scope.title()} {name} is resumed{remark}.", command("resume", scope, name))
    return visit.redirect(part_url(scope, name), notice)


async def probe_part(visit: Visit, scope: Scope) -> web.Response:
    """Tests a target or a connection, and goes back to its page."""
    name = visit.request.match_info["name"]
    subject = f"connection.{name}" if scope == "connection" else name
    response = await visit.post(Probed, "/probe", target=subject)
    line = command("probe", subject)
    if response["ok"] is None:
        notice = Notice("info", f"{scope.title()} {name} cannot be probed.", line, response["said"])
    elif response["ok"]:
        notice = Notice("ok", f"{scope.title()} {name} responds.", line, response["said"])
    else:
        notice = Notice("failing", f"The probe of {scope} {name} failed.", line, response["said"])
    return visit.redirect(part_url(scope, name), notice)


def done(response: Mapping[str, object], text: str, line: str) -> Notice:
    """Builds the notice for a successful action, with the command `line` that does the same. It names the workers and
    nodes that have not confirmed the action.
    """
    missing = [item["name"] for item in gaps_of(response).get("absent") or ()]
    if response.get("alone"):
        missing.append("the other nodes (the broker is not available)")
    if missing:
        return Notice("attention", f"{text} Not confirmed by {', '.join(missing)}.", line)
    return Notice("ok", text, line)
