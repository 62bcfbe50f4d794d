"""The page of one target."""

import asyncio
from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final

from aiohttp import web
from msgspec import Struct

from esb.admin.access.route_scope import ALL_ROUTES
from esb.admin.messages.message_view import list_waiting
from esb.admin.messages.message_words import describe_halt, describe_left
from esb.admin.monitoring.backlog_forecast import forecast_end
from esb.admin.monitoring.part_status import TargetStatus
from esb.admin.operation import targets
from esb.admin.request_types import TargetAction, WaitingRequest
from esb.features.page.formats import format_count, format_duration
from esb.features.page.page_part import list_parts
from esb.features.page.page_request import ActionNotice, PageRequest
from esb.features.page.parts import done, part_url, pause_part, probe_part, read_part
from esb.features.page.rendering import command
from esb.features.page.waiting_update import read_outdated

RANGES: Final = {"20m": ("20 minutes", 20), "1h": ("1 hour", 60), "6h": ("6 hours", 360), "24h": ("24 hours", 1440)}
"""The label and the minutes of each time range."""

SHOWN_ROWS: Final = 10


class BacklogChart(Struct, frozen=True):
    """The chart of a target's waiting deliveries over time.

    `points` lie in a square of 100, from `left` on. `levels` label the value axis from its top, `times` the time axis.
    """

    range: str
    points: str
    left: float
    peak: int
    levels: tuple[int, int, int]
    times: list[int]


def draw_backlog(minutes: Mapping[str, int], started: float, waiting: int, now: float, wanted: str) -> BacklogChart:
    """Builds the chart of a target's backlog, from the start of the bus or of the `wanted` range to the present
    number.
    """
    name = wanted if wanted in RANGES else "1h"
    span = RANGES[name][1]
    last = int(now // 60)
    known = range(min(max(last - span, int(started // 60)), last - 1), last)
    values = [(minute, minutes.get(str(minute), 0)) for minute in known]
    if minutes.get(str(last), 0) > waiting:
        values.append((last, minutes[str(last)]))
    values.append((last, waiting))
    peak = max(count for _, count in values)
    top = next(step * 10**power for power in range(19) for step in (2, 4, 6, 10) if step * 10**power >= peak)
    points = [(round(100 - 100 * (last - at) / span, 2), round(100 - 100 * n / top, 1)) for at, n in values]
    times = [60 * minute for minute in range(last - span, last + 1, span // 4)]
    return BacklogChart(name, " ".join(f"{x},{y}" for x, y in points), points[0][0], peak, (top, top // 2, 0), times)


def estimate_end(target: TargetStatus) -> tuple[str, str]:
    """Estimates when the backlog will be empty, and names the basis of the estimate."""
    if target.get("in_turn"):
        return "Unknown", "messages wait for their turn"
    if not target["waiting"]:
        return "Now", "nothing waits"
    pace = target.get("pace")
    if not pace:
        return "Unknown", "its rate is not measured"
    end = forecast_end(target["waiting"], pace)
    if end.seconds is None:
        return "Unknown", end.basis
    return f"in {format_duration(end.seconds)}", "at the earliest: " * end.is_earliest + end.basis


async def show_target(page_request: PageRequest, **more: Any) -> web.Response:
    name = page_request.request.match_info["name"]
    values, waiting = await asyncio.gather(
        read_part(page_request, "target"), page_request.get(list_waiting, WaitingRequest(target=name, limit=SHOWN_ROWS))
    )
    part = values["part"]
    activity = values["activity"]
    page_request.routes = (values["spec"] and values["spec"]["senders"]) or [ALL_ROUTES]
    started = datetime.fromisoformat(activity["started"]).timestamp()
    wanted = page_request.request.query.get("range", "")
    return page_request.render(
        "target.html",
        chart=draw_backlog(activity["backlog"], started, part["waiting"], page_request.site.now(), wanted),
        ranges=RANGES,
        sections=[await item.target_section(page_request, name) for item in list_parts() if item.target_section],
        deliveries=waiting["deliveries"],
        next_try=next((item["next"] for item in waiting["groups"]), None),
        estimate=estimate_end(part),
        attempts=values["activity"]["failed_attempts"][:SHOWN_ROWS],
        outdated=await read_outdated(page_request, name) if values["part"]["waiting"] else None,
        **values,
        **more,
    )


async def pause(page_request: PageRequest) -> web.Response:
    return await pause_part(page_request, "target", show_target)


async def retry_now(page_request: PageRequest) -> web.Response:
    """Makes all waiting deliveries of a target due at once, and goes back to its page."""
    name = page_request.request.match_info["name"]
    response = await page_request.post(targets.retry_now, TargetAction(target=name))
    text = f"{format_count(response['due'], 'delivery is', 'deliveries are')} due now."
    if response["left"]:
        text += f" {describe_left(response['left'])}."
    notice = done(response, text, command("now", name))
    if halt := response["halt"]:
        notice = ActionNotice("attention", f"{text} But {describe_halt(halt)}.", remedies=halt["remedies"])
    return page_request.redirect(part_url("target", name), notice)


async def probe(page_request: PageRequest) -> web.Response:
    return await probe_part(page_request, "target")
