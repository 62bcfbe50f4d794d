"""The page of a route, and the parts that it shares with that of a target: figures, problems, pause and resume."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from datetime import datetime, tzinfo
from typing import Any, Final, Literal
from uuid import uuid4

from aiohttp import web
from msgspec.structs import replace

from esb.admin.api.merge_rules import gaps_of
from esb.admin.changes import config_view
from esb.admin.changes.config_view import RouteConfig, TargetConfig, show_target
from esb.admin.messages.search import search_messages
from esb.admin.monitoring.part_activity import show_activity
from esb.admin.operation import pauses
from esb.admin.operation.pauses import Resumed
from esb.admin.operation.sources import run_source
from esb.admin.operation.targets import probe_target
from esb.admin.request_parsing import BadRequest, check_name
from esb.admin.request_types import (
    ActivityRequest,
    Named,
    PauseRequest,
    ResumeRequest,
    RunSourceRequest,
    SearchRequest,
    TargetRequest,
)
from esb.admin.typed_times import place_in_zone
from esb.errors import EsbError
from esb.features.page.answers import with_answers
from esb.features.page.formats import format_count, format_moment
from esb.features.page.overview import read_overview
from esb.features.page.page_part import list_parts
from esb.features.page.page_request import ActionNotice, PageRequest, Refused, RenderedSection
from esb.features.page.rendering import command, url

RECENT_MESSAGES: Final = 10

Scope = Literal["route", "target", "connection"]


async def show_route(page_request: PageRequest, **more: Any) -> web.Response:
    name = page_request.request.match_info["name"]
    page_request.routes = [name]
    values, recent, facts = await asyncio.gather(
        read_part(page_request, "route"),
        page_request.get(search_messages, SearchRequest(route=name, limit=RECENT_MESSAGES)),
        _read_facts(page_request, name),
    )
    return page_request.render("route.html", messages=recent["found"], facts=facts, **values, **more)


async def _read_facts(page_request: PageRequest, route: str) -> list[tuple[str, RenderedSection]]:
    found = [await part.route_facts(page_request, route) for part in list_parts() if part.route_facts]
    return [fact for facts in found for fact in facts.items()]


async def pause(page_request: PageRequest) -> web.Response:
    return await pause_part(page_request, "route", show_route)


async def resume(page_request: PageRequest) -> web.Response:
    return await resume_part(page_request, "route")


async def run_now(page_request: PageRequest) -> web.Response:
    """Starts an export or a poll of the route, and goes back to its page."""
    name = page_request.request.match_info["name"]
    source = (await page_request.form()).get("source") or name
    try:
        response = await page_request.post(run_source, RunSourceRequest(name=source, id=uuid4().hex))
    except Refused as error:
        if error.status != 400:
            raise
        return await show_route(page_request, notice=ActionNotice("failing", f"Not started: {error}."), http_status=400)
    text = f"Source {response['started']} runs now. Its messages appear under Recent messages."
    return page_request.redirect(part_url("route", name), done(response, text, ""))


def part_url(scope: Scope, name: str) -> str:
    """The address of the page of a route, a target or a connection."""
    return url(f"/ui/{scope}s", name)


async def read_part(page_request: PageRequest, scope: Literal["route", "target"]) -> dict[str, Any]:
    """Reads the values for the page of a route or a target. `spec` is None for a target that does not run. Raises
    UnknownName and Refused.
    """
    name = page_request.request.match_info["name"]
    overview = await read_overview(page_request)
    rows = {row.name: row for row in (overview.routes if scope == "route" else overview.targets)}
    row = rows[check_name(scope, name, rows)]
    activity, spec = await asyncio.gather(
        page_request.get(show_activity, ActivityRequest(scope=scope, name=name)), _read_spec(page_request, scope, name)
    )
    problems = [
        item
        for item in overview.problems
        if item.stops_bus
        or f"{scope}.{name}" in (item.component, *item.parts)
        or (scope == "route" and any(route["name"] == name for route in item.routes))
    ]
    problems = await with_answers(page_request, problems)
    return {
        "overview": overview,
        "row": row,
        "part": row.status,
        "problems": problems,
        "activity": activity,
        "spec": spec,
    }


async def _read_spec(page_request: PageRequest, scope: Scope, name: str) -> RouteConfig | TargetConfig | None:
    try:
        if scope == "route":
            return await page_request.get(config_view.show_route, Named(name=name))
        return await page_request.get(show_target, Named(name=name))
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
    except ValueError, OverflowError:
        raise BadRequest(f"{text!r:.40} is not a time. Write it like 2026-03-01 06:00") from None
    if is_over:
        raise BadRequest(f"{moment:%Y-%m-%d %H:%M %Z} is over. Give a later time, or none")
    return moment


async def pause_part(
    page_request: PageRequest, scope: Scope, show: Callable[..., Awaitable[web.Response]], parts: Sequence[Scope] = ()
) -> web.Response:
    """Pauses a route, target or connection with the reason and the end in the form, and goes back to its page. `show`
    draws that page after a refusal. `parts` are the scopes that are paused in its place.
    """
    name = page_request.request.match_info["name"]
    form = await page_request.form()
    zone = page_request.site.zone()
    reason = form.get("reason", "").strip()
    parts = parts or [scope]
    try:
        until = parse_until(form.get("until", ""), zone, page_request.site.now())
        end = None if until is None else until.isoformat(timespec="seconds")
        for part in parts:
            request = PauseRequest(scope=part, name=name, reason=reason, until=end)
            response = await page_request.post(pauses.pause, request)
    except (EsbError, Refused) as error:
        if isinstance(error, Refused) and error.status != 400:
            raise
        return await show(
            page_request, notice=ActionNotice("failing", f"Not paused: {error}."), typed=form, http_status=400
        )
    text = f"{_name_parts(parts, name)} paused until {'it is resumed' if end is None else format_moment(end, zone)}."
    lines = [command("pause", part, name, "--reason", reason, end and "--until", end) for part in parts]
    notice = done(response, text, " && ".join(lines))
    return page_request.redirect(part_url(scope, name), notice)


def _name_parts(parts: Sequence[Scope], name: str) -> str:
    return f"{' and '.join(parts).capitalize()} {name} {'are' if parts[1:] else 'is'}"


async def resume_part(page_request: PageRequest, scope: Scope, parts: Sequence[Scope] = ()) -> web.Response:
    """Resumes a route, target or connection, or the `parts` in its place, and goes back to its page."""
    name = page_request.request.match_info["name"]
    parts = parts or [scope]
    responses = [await page_request.post(pauses.resume, ResumeRequest(scope=part, name=name)) for part in parts]
    response = responses[0]
    remark = response["resumed"].removeprefix(f"{parts[0]} {name}")
    line = " && ".join(command("resume", part, name) for part in parts)
    notice = done(response, f"{_name_parts(parts, name)} resumed{remark}.", line)
    return page_request.redirect(part_url(scope, name), with_dead_letters(notice, response))


def with_dead_letters(notice: ActionNotice, response: Resumed) -> ActionNotice:
    """Adds to the notice of a resume the offer to send the dead letters too, because it sends only what waits."""
    dead = response.get("dead")
    if not dead:
        return notice
    count = format_count(sum(dead.values()), "item stays", "items stay")
    address = url("/ui/held/dead/replay", target=next(iter(dead))) if len(dead) == 1 else "/ui/held/dead"
    return replace(notice, text=f"{notice.text} {count} held.", link=("Try again", address))


async def probe_part(page_request: PageRequest, scope: Scope) -> web.Response:
    """Tests a target or a connection, and goes back to its page."""
    name = page_request.request.match_info["name"]
    subject = f"connection.{name}" if scope == "connection" else name
    response = await page_request.post(probe_target, TargetRequest(target=subject))
    line = command("probe", subject)
    if response["ok"] is None:
        notice = ActionNotice("info", f"{scope.title()} {name} cannot be probed.", line, response["said"])
    elif response["is_proven"]:
        notice = ActionNotice("ok", f"{scope.title()} {name} responds.", line, response["said"])
    elif response["ok"]:
        text = f"{scope.title()} {name} responds, but the login is untested."
        notice = ActionNotice("attention", text, line, response["said"])
    else:
        notice = ActionNotice("failing", f"The probe of {scope} {name} failed.", line, response["said"])
    return page_request.redirect(part_url(scope, name), notice)


def done(response: Mapping[str, object], text: str, line: str) -> ActionNotice:
    """Builds the notice for a successful action, with the command `line` that does the same. It names the workers and
    nodes that have not confirmed the action.
    """
    missing = [item["name"] for item in gaps_of(response).get("absent") or ()]
    if response.get("alone"):
        missing.append("the other nodes (the broker is not available)")
    if missing:
        return ActionNotice("attention", f"{text} Not confirmed by {', '.join(missing)}.", line)
    return ActionNotice("ok", text, line)
