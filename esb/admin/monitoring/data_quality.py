"""Endpoints for data quality: accepted, refused and quarantined messages of each route by day, and drift."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final

from esb.admin.control_bus import ControlBus
from esb.admin.request_parsing import BadRequest, parse_action, parse_integer
from esb.admin.serializers import format_time
from esb.config.model import RouteSpec
from esb.message.source_names import source_name
from esb.store.operator import dead_letters
from esb.store.outbox.transaction import Transaction
from esb.store.quality import daily_figures, field_profile
from esb.store.quality.daily_figures import DayFigures

DEFAULT_DAYS: Final = 7
_RULE_PREFIX: Final = "/"
_FIGURE_NAMES: Final = ("accepted", "refused", "quarantined", "repaired", "duplicates", "items")


async def score_routes(control: ControlBus, request: Mapping[str, Any]) -> Any:
    """The figures of each route, the route with the most bad messages first. A route with several sources has the
    figures of each."""
    count = parse_integer(request.get("days")) or DEFAULT_DAYS
    if not 1 <= count <= 90:
        raise BadRequest("days must be 1 to 90")
    found: Sequence[DayFigures] = await control.query(
        daily_figures.read_days, control.current_time - (count - 1) * 86_400
    )
    days_of_route: dict[str, list[DayFigures]] = {}
    for day in found:
        days_of_route.setdefault(day.route, []).append(day)
    scores = {name: _score_route(days) for name, days in days_of_route.items()}
    specs = control.config.routes
    extra_names = {
        source_name(name, number) for name, route in specs.items() for number in range(1, len(route.sources))
    }
    routes = [
        {**scores[name], "sources": _score_sources(scores, specs.get(name))}
        for name in scores
        if name not in extra_names
    ]
    routes.sort(key=lambda item: (-item["refused"] - item["quarantined"], item["name"]))
    news = await list_drift(control)
    command = f"esb quality agree {news[0]['name']}" if news else "esb quarantine list"
    return {"routes": routes, "drift": news, "next": command}


async def list_drift(control: ControlBus) -> list[dict[str, Any]]:
    """The drift of each route: changes in its messages that no person has accepted yet."""
    return [
        {"name": route, "news": [{"name": text, "first": format_time(at)} for text, at in item.news.items()]}
        for route, item in (await control.query(field_profile.read_baselines)).items()
        if item.news
    ]


async def accept_drift(control: ControlBus, request: Mapping[str, Any]) -> Any:
    """Accepts the drift of a route, so that it is no longer reported."""
    route, action = str(request["route"]), parse_action(request, "agree")

    def accept(transaction: Transaction) -> int:
        dead_letters.log_action(transaction, action, f"route {route}")
        return field_profile.accept_news(transaction, route)

    return {"agreed": await control.access.commit(accept), "next": "esb quality"}


def _score_sources(scores: Mapping[str, Mapping[str, Any]], route: RouteSpec | None) -> list[dict[str, Any]]:
    """The figures of each source of a route with several. Only the route's total is stored under its name, so that the
    first source has what the others leave of it."""
    if route is None or len(route.sources) < 2:
        return []
    names = [source_name(route.name, number) for number in range(len(route.sources))]
    others = [_count_figures(scores[name]) if name in scores else Counter[str]() for name in names[1:]]
    first = _count_figures(scores[route.name])
    for other in others:
        first -= other
    return [
        {
            "name": name,
            "sender": spec.sender,
            **{entry: figures[entry] for entry in _FIGURE_NAMES},
            "rules": [
                {"name": key[1:], "count": n} for key, n in figures.most_common() if key.startswith(_RULE_PREFIX)
            ],
        }
        for name, spec, figures in zip(names, route.sources, [first, *others], strict=True)
    ]


def _count_figures(item: Mapping[str, Any]) -> Counter[str]:
    """The figures and the count of each rule, whose name gets a prefix."""
    rules = {_RULE_PREFIX + rule["name"]: rule["count"] for rule in item["rules"]}
    return Counter({name: item[name] for name in _FIGURE_NAMES} | rules)


def _score_route(days: Sequence[DayFigures]) -> dict[str, Any]:
    """The figures of one route over several days."""
    rules: Counter[str] = Counter()
    for day in days:
        rules.update(day.rules)
    ordered = sorted(rules, key=lambda rule: (-rules[rule], rule))
    return {
        "name": days[0].route,
        **{name: sum(getattr(day, name) for day in days) for name in _FIGURE_NAMES},
        "rules": [{"name": rule or "other reasons", "count": rules[rule]} for rule in ordered],
        "days": [_day_row(day) for day in days],
    }


def _day_row(day: DayFigures) -> dict[str, Any]:
    date = datetime.fromtimestamp(day.day * 86_400, UTC).date().isoformat()
    return {"name": date, **{name: getattr(day, name) for name in _FIGURE_NAMES}}
