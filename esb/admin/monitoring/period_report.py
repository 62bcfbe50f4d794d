"""The endpoint for the report of a period. Each number is a sum, so that the responses of workers and nodes add up."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from msgspec.structs import asdict

from esb.admin.control_bus import ControlBus
from esb.admin.request_parsing import BadRequest, parse_time
from esb.admin.serializers import format_time
from esb.cluster.nodes.key_routing import is_owner_target
from esb.plugin.option_types import Duration
from esb.store.operator.period_figures import DELAY_BOUNDS_S, PeriodFigures, period_start, read_period
from esb.store.outbox.accounting import CLOSED_STATES, ENDED_STATES, ORIGIN_ENTRIES, PLANNED_ENTRIES

DEFAULT_PERIOD: Final = "7d"
BUCKET_NAMES: Final = (*map(str, DELAY_BOUNDS_S), "inf")
"""The keys of `delays`: the upper bound in seconds of the deliveries that each one counts."""


async def report_period(control: ControlBus, request: Mapping[str, Any]) -> Any:
    """Volume, failures, causes, delays and cases of the messages that were accepted since a time."""
    now, config = control.current_time, control.config
    since = period_start(_parse_since(str(request.get("since") or DEFAULT_PERIOD), now), now)
    found: PeriodFigures = await control.query(read_period, since, now)
    targets = [name for name in {**config.targets, **found.targets} if not is_owner_target(name)]
    return {
        "bus": config.bus.name,
        "since": format_time(since),
        "until": format_time(now),
        "first": None if found.first is None else format_time(found.first),
        "routes": [_route_json(name, found.routes.get(name, Counter())) for name in {**config.routes, **found.routes}],
        "targets": [_target_json(name, found) for name in targets],
        "causes": [{"name": f"{item.place} {item.cause}", **asdict(item)} for item in found.causes],
        "cases": [
            {"name": f"{name} {case.name}", "route": name, "case": case.name, "hits": found.cases[name, case.name]}
            for name, route in config.routes.items()
            for case in route.cases
        ],
    }


def _parse_since(text: str, now: float) -> float:
    """A time, or a duration before now. Raises BadRequest."""
    with suppress(ValueError):
        return max(0.0, now - Duration.parse(text))
    try:
        since = parse_time(text) or 0.0
    except BadRequest as error:
        raise BadRequest(f"{error}; or a duration such as 24h or 7d") from None
    if since > now:
        raise BadRequest("since is in the future")
    return max(0.0, since)


def _route_json(name: str, entries: Counter[str]) -> dict[str, Any]:
    came = sum(entries[entry] for entry in ORIGIN_ENTRIES.values())
    return {
        "name": name,
        "made": came - entries["accepted"],
        "open": came - sum(entries[state] for state in CLOSED_STATES),
        "parked": entries["unmatched"],
        **{key: entries[key] for key in ("accepted", "refused", "quarantined", "dead", "expired", "dropped", "pruned")},
    }


def _target_json(name: str, found: PeriodFigures) -> dict[str, Any]:
    entries, delays = found.targets.get(name, Counter()), found.delays.get(name, {})
    return {
        "name": name,
        "waiting": sum(entries[entry] for entry in PLANNED_ENTRIES) - sum(entries[state] for state in ENDED_STATES),
        **{key: entries[key] for key in ("planned", "delivered", "dead", "expired", "dropped", "pruned")},
        "delays": {BUCKET_NAMES[number]: count for number, (count, _) in delays.items()},
        "seconds": sum(seconds for _, seconds in delays.values()),
    }
