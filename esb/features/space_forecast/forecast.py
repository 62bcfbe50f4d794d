"""Estimates the space that each route needs for its retention times, from its messages of the last week."""

import sqlite3
from collections.abc import Mapping, Sequence
from itertools import pairwise
from math import ceil
from typing import Final

from esb.config.model import Config
from esb.config.sections.topics import retention_by_name
from esb.config.specs.routes import Retention
from esb.engine.bus import Bus
from esb.engine.store.outbox.accounting import hour_of
from esb.engine.store.retention import count_used_bytes, default_space_bytes
from esb.engine.store.space_limit import STORED_SINCE, RouteSize, estimate_size
from esb.engine.store.sqlite.selects import select_value
from esb.remedies import READ_MANUAL, change_setting
lazy from esb.admin.control_bus import ControlBus
lazy from esb.admin.serializers import ProblemJson

DAY_S: Final = 86400
OBSERVED_DAYS: Final = 7
REGULAR_DAYS: Final = 3
"""A volume counts when this many days had it. A single load can fall into two."""
MIN_USED_SHARE: Final = 0.1
"""A store that has used less of its space gets no forecast."""


class SpaceForecast:
    """Predicts whether the routes will fill `retain.space` before their retention times end.

    `problems` is renewed each hour, and after a change of the configuration.
    """

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._valid_for = ("", 0)
        self.problems: list[ProblemJson] = []

    async def update(self) -> None:
        config = self._bus.config
        hour = hour_of(self._bus.clock.now())
        if self._valid_for != (config.hash, hour):
            self.problems = await self._find_problems(config, hour)
            self._valid_for = (config.hash, hour)

    async def _find_problems(self, config: Config, hour: int) -> list[ProblemJson]:
        store = self._bus.store
        retains = retention_by_name(config)
        space = config.defaults.retain.space or default_space_bytes(store.folder)
        used = await store.read(count_used_bytes)
        if used < MIN_USED_SHARE * space:
            return []
        sizes = {name: await store.read(estimate_size, name) for name in retains}
        # The newest messages may be unusually large. All routes together cannot take more than the store does.
        scale = used / max(used, sum(size.total for size in sizes.values()))
        needs = {}
        for name, size in sizes.items():
            daily = regular_count(await store.read(_count_by_day, name, hour))
            needs[name] = needed_bytes(daily * scale, size, retains[name], space)
        return [_describe(config, needs, space)] if sum(needs.values()) > space else []


async def list_problems(control: ControlBus) -> Sequence[ProblemJson]:
    forecast = control.find_part(SpaceForecast)
    return () if forecast is None else forecast.problems


def _count_by_day(db: sqlite3.Connection, route: str, hour: int) -> list[float]:
    """The stored messages of each 24 hours up to this one, the newest first."""
    sums = [select_value(db, STORED_SINCE, (route, hour + 1 - 24 * days)) for days in range(OBSERVED_DAYS + 1)]
    return [longer - shorter for shorter, longer in pairwise(sums)]


def regular_count(counts: Sequence[float]) -> float:
    """Estimates a route's usual number of messages per day from its daily counts, the newest first.

    That is the mean of the days since the route has its regular volume, without peaks.
    """
    regular = sorted(counts)[-REGULAR_DAYS]
    days = max(age for age, count in enumerate(counts, 1) if count >= regular)
    return sum(min(count, regular) for count in counts[:days]) / days


def needed_bytes(daily: float, size: RouteSize, retain: Retention, space: int) -> float:
    """Estimates the disk space of a route in the steady state, when as many messages expire as arrive."""
    bodies = daily * (size.message - size.journey) * retain.body / DAY_S
    if retain.space is not None and retain.space < space:
        bodies = min(bodies, retain.space)
    return bodies + daily * size.journey * max(retain.journey, retain.body) / DAY_S


def _describe(config: Config, needs: Mapping[str, float], space: int) -> ProblemJson:
    name = max(needs, key=needs.__getitem__)
    route = config.routes.get(name)
    owner, key = (name, "keep") if route is None else (f'route "{name}"', "retain")
    remedy = f"Shorten its `{key}`, or raise `retain.space` in [defaults]"
    return {
        "component": "retain.space",
        "state": "degraded",
        "title": f"The store is too small for {owner}",
        "reason": f"{owner} will fill `retain.space` ({_rounded(space)}) before `{key}` ends. It needs about"
        f" {_rounded(needs[name])}, and all routes together {_rounded(sum(needs.values()))}. {remedy}",
        "remedies": [
            READ_MANUAL.of(topic="retention"),
            change_setting("Raise the space", "defaults", "retain", "space"),
        ],
    }


def _rounded(size: float) -> str:
    return f"{size / 1e9:,.1f} GB" if size >= 1e9 else f"{ceil(size / 1e6)} MB"
