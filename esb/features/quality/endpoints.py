"""Endpoints for data quality: accepted, refused and quarantined messages of each route by day, and drift."""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Final, TypedDict

from msgspec.structs import replace

from esb import remedies
from esb.admin.access.own_entries import of_routes
from esb.admin.access.path_keys import hide_unknown_keys, read_known_names
from esb.admin.access.route_scope import Fields, Limit, RouteScope
from esb.admin.api.merge_rules import Identity
from esb.admin.api.name_fields import PartName, RouteName
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints import scopes
from esb.admin.endpoints.declarations import get, post
from esb.admin.held.seen_items import count_later
from esb.admin.request_parsing import BadRequest, parse_action
from esb.admin.request_types import Action, Count, Seeing
from esb.admin.serializers import InformationJson, NamedCount, NamedTime, ProblemJson, WithLater, WithNext, format_time
from esb.admin.store.held_marks import find_mark, format_seen
from esb.config.model import Config
from esb.engine.store.journal_chain import log_action
from esb.engine.store.outbox.transaction import Transaction
from esb.features.quality import daily_figures, field_profile
from esb.features.quality.daily_figures import DayFigures
from esb.groups import group_by
from esb.message.source_names import source_name, source_number

DEFAULT_DAYS: Final = 7
_RULE_PREFIX: Final = "/"

_SHOW_QUALITY: Final = remedies.RemedyKind("Open the route", "quality", "/ui/routes/{name}")


class QualityRequest(TypedDict, total=False):
    """A request for the data quality of the last `days` days."""

    days: Count


class AcceptDriftRequest(Action, Seeing):
    """A request to accept the changes in a route's messages as normal. `seen` is that of the drift in the status."""

    route: str


class Figures(TypedDict):
    """The counts of data quality.

    `items` are all that could have been quarantined, with parts in place of their whole.
    """

    accepted: int
    refused: int
    quarantined: int
    repaired: int
    duplicates: int
    items: int


class NamedFigures(Figures):
    """The counts of one day, whose date is `name`."""

    name: Identity[str]


class SourceScore(Figures):
    """The data quality of one source, with the quarantined messages by rule."""

    name: Identity[PartName]
    sender: str
    rules: list[NamedCount]


class Score(Figures):
    """The data quality of a route or source: its totals, the quarantined messages by rule, and each day."""

    name: Identity[RouteName]
    rules: list[NamedCount]
    days: list[NamedFigures]


class RouteScore(Score):
    """The data quality of a route, and of each source if it has several."""

    sources: list[SourceScore]


class RouteDrift(TypedDict):
    """The changes in a route's messages that nobody has accepted yet."""

    name: Identity[RouteName]
    news: list[NamedTime]


class Quality(WithNext):
    """The data quality and the drift of all routes."""

    routes: list[RouteScore]
    drift: list[RouteDrift]


class DriftAccepted(WithNext, WithLater):
    """The number of changes that were accepted as normal."""

    agreed: int


async def _keep_own(limit: Limit, request: Fields, response: Fields) -> Fields:
    """Reduces a response to the routes that the user may see."""
    return {**{name: of_routes(limit, response[name]) for name in ("routes", "drift")}, "next": "esb held list"}


@get("/quality", scope=RouteScope(("see",), keep=_keep_own))
async def score_routes(control: ControlBus, request: QualityRequest) -> Quality:
    """The figures of each route, the route with the most bad messages first. A route with several sources has the
    figures of each."""
    count = request.get("days") or DEFAULT_DAYS
    if not 1 <= count <= 90:
        raise BadRequest("days must be 1 to 90")
    found: Sequence[DayFigures] = await control.query(
        daily_figures.read_days, control.current_time - (count - 1) * 86_400
    )
    names = await read_known_names(control.config)
    days_of_route = group_by((_without_keys(day, names) for day in found), lambda day: day.route)
    scores = {name: _score_route(days) for name, days in days_of_route.items()}
    routes: list[RouteScore] = [
        {**scores[name], "sources": _score_sources(scores, control.config, name)}
        for name in scores
        if not name.startswith("route.")  # the figures of a single source
    ]
    routes.sort(key=lambda item: (-item["refused"] - item["quarantined"], item["name"]))
    news = await list_drift(control)
    command = f"esb quality agree {control.names.shown('route', news[0]['name'])}" if news else "esb held list"
    return {"routes": routes, "drift": news, "next": command}


def _without_keys(day: DayFigures, names: frozenset[str]) -> DayFigures:
    """Counts the fields that differ only in keys of their messages as one, because each user may see the figures."""
    rules: Counter[str] = Counter()
    for rule, count in day.rules.items():
        rules[hide_unknown_keys(rule, names)] += count
    return replace(day, rules=rules)


async def list_drift(control: ControlBus) -> list[RouteDrift]:
    """The drift of each route: changes in its messages that no person has accepted yet."""
    return [
        {"name": route, "news": [{"name": text, "first": format_time(at)} for text, at in item.news.items()]}
        for route, item in (await control.query(field_profile.read_baselines)).items()
        if item.news
    ]


def _list_remedies(control: ControlBus, route: str) -> list[remedies.Remedy]:
    name = control.names.shown("route", route)
    return [_SHOW_QUALITY.of(name=name), remedies.ACCEPT_DRIFT.of(name=name)]


async def drift_problems(control: ControlBus) -> list[ProblemJson]:
    """Routes whose messages differ from the usual ones in their volume or a used field. The bus stays ready."""
    drift = await control.query(field_profile.read_news)
    return [
        {
            "component": f"drift.{route}",
            "state": "degraded",
            "reason": news,
            "summary": news,
            "remedies": _list_remedies(control, route),
            "seen": await _read_seen(control, baseline),
        }
        for route, baseline in drift.items()
        if (news := "; ".join(text for text in baseline.news if text not in baseline.unused))
    ]


async def drift_information(control: ControlBus) -> list[InformationJson]:
    """Routes whose messages have changed in fields that nothing uses."""
    return [
        {
            "component": f"drift.{route}",
            "title": f"Fields that route {control.names.shown('route', route)} does not use have changed",
            "reason": "; ".join(news),
            "remedies": _list_remedies(control, route),
            "seen": await _read_seen(control, baseline),
        }
        for route, baseline in (await control.query(field_profile.read_news)).items()
        if (news := [text for text in baseline.news if text in baseline.unused])
    ]


async def _read_seen(control: ControlBus, baseline: field_profile.Baseline) -> str:
    return await control.query(format_seen, field_profile.mark_of(max(baseline.news.values())))


@post("/quality/agree", seen="seen", scope=scopes.EDIT_ROUTE)
async def accept_drift(control: ControlBus, request: AcceptDriftRequest) -> DriftAccepted:
    """Accepts the drift of a route, so that it is no longer reported."""
    route = request["route"]
    action = parse_action(request, "agree")
    mark = await control.query(find_mark, request["seen"]) if request.get("seen") else None

    def accept(transaction: Transaction) -> tuple[int, int]:
        log_action(transaction, action, f"route {route}")
        return field_profile.accept_news(transaction, route, mark)

    agreed, later = await control.access.commit(accept)
    return {"agreed": agreed, **count_later(later), "next": "esb quality"}


def _score_sources(scores: Mapping[str, Score], config: Config, route: str) -> list[SourceScore]:
    """The figures of each source of a route with several. The store has no figures for the first source: they are the
    route's total minus the other sources."""
    sources = config.named_sources(route) if route in config.routes else {}
    if len(sources) < 2:
        return []
    by_source = {name: _count_figures(score) for name, score in scores.items() if source_number(name, route)}
    by_source[source_name(route, 0)] = _count_figures(scores[route]) - sum(by_source.values(), Counter[str]())
    in_order = [by_source.get(name, Counter[str]()) for name in sources]
    return [
        {
            "name": name,
            "sender": spec.sender,
            **_figures(figures.__getitem__),
            "rules": [
                {"name": key[1:], "count": n} for key, n in figures.most_common() if key.startswith(_RULE_PREFIX)
            ],
        }
        for (name, spec), figures in zip(sources.items(), in_order, strict=True)
    ]


def _count_figures(item: Score) -> Counter[str]:
    """Flattens a data quality score into a Counter, so that scores can be added and subtracted.

    It has the totals, and the count of each rule under its name with a prefix.
    """
    rules = {_RULE_PREFIX + rule["name"]: rule["count"] for rule in item["rules"]}
    return Counter({name: count for name, count in item.items() if isinstance(count, int)} | rules)


def _score_route(days: Sequence[DayFigures]) -> Score:
    """The figures of one route over several days."""
    rules: Counter[str] = Counter()
    for day in days:
        rules.update(day.rules)
    ordered = sorted(rules, key=lambda rule: (-rules[rule], rule))
    return {
        "name": days[0].route,
        **_figures(lambda name: sum(getattr(day, name) for day in days)),
        "rules": [{"name": rule or "other reasons", "count": rules[rule]} for rule in ordered],
        "days": [_day_row(day) for day in days],
    }


def _day_row(day: DayFigures) -> NamedFigures:
    date = datetime.fromtimestamp(day.day * 86_400, UTC).date().isoformat()
    return {"name": date, **_figures(lambda name: getattr(day, name))}


def _figures(count: Callable[[str], int]) -> Figures:
    return {
        "accepted": count("accepted"),
        "refused": count("refused"),
        "quarantined": count("quarantined"),
        "repaired": count("repaired"),
        "duplicates": count("duplicates"),
        "items": count("items"),
    }
