"""The times of each route in the status: its last message, the next run of its timers, and its review."""

from __future__ import annotations

from datetime import datetime
from typing import TypedDict

from esb.admin.api.merge_rules import (
    Earliest,
    Latest,
)
from esb.admin.serializers import format_time
from esb.admin.store.last_messages import read_last_messages
from esb.admin.store_access import Query
from esb.config.lint.review_days import is_review_overdue
from esb.config.model import Config
from esb.config.sections.expressions import bus_time_zone
from esb.config.tools.graph import list_recipients
from esb.engine.bus import Bus


class RouteActivity(TypedDict):
    last: Latest[str | None]
    last_hour: Latest[str | None]
    next_run: Earliest[str | None]
    review_overdue: bool


async def read_activity(config: Config, query: Query, bus: Bus | None, now: float) -> dict[str, RouteActivity]:
    """The fields of each route. `last_hour` replaces `last` where only the accounting knows the last message."""
    last = await query(read_last_messages, config.routes)
    exact = {name: format_time(item.at) for name, item in last.items() if item.is_exact}
    rough = {name: format_time(item.at) for name, item in last.items() if not item.is_exact}
    sources = () if bus is None else bus.inbound.sources
    runs = [(state.schedule.next_instant(now), state.route.name) for state in sources if state.schedule is not None]
    next_runs = {name: format_time(at) for at, name in sorted(runs, reverse=True)}
    today = datetime.fromtimestamp(now, bus_time_zone(config)).date()
    return {
        name: {
            "last": exact.get(name),
            "last_hour": rough.get(name),
            "next_run": next_runs.get(name),
            "review_overdue": is_review_overdue(route, today),
        }
        for name, route in config.routes.items()
    }


def list_route_recipients(config: Config) -> dict[str, list[str]]:
    """The names of all that each route sends to."""
    return {name: sorted(list_recipients(route, config)) for name, route in config.routes.items()}
