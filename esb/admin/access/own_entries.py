"""Removes the entries of other routes from responses."""

from __future__ import annotations

from collections import Counter
from typing import Any, Final

from esb.admin.access.named_routes import covers_replay, read_routes
from esb.admin.access.route_scope import Fields, Limit
from esb.store.operator import dead_letter_queries, part_activity, replay_runs

_OF_ROUTE: Final = frozenset({"route", "source", "drift", "review", "subscription"})
"""Kinds of components whose name begins with a route's name."""


def _shows_component(limit: Limit, component: str) -> bool:
    """The store and the bus are shown too, because they stop every route."""
    kind, name, *_ = *component.split("."), ""
    if kind in _OF_ROUTE:
        return name in limit.routes
    return limit.shows_target(name) if kind == "target" else component in ("bus", "store")


def _shows_incident(limit: Limit, incident: Fields) -> bool:
    """The text of an incident at a shared target may name the other routes."""
    kind, _, name = incident["subject"].partition(".")
    return _shows_component(limit, incident["subject"]) and (
        kind != "target" or limit.covers(limit.senders.get(name, ()))
    )


def _of_routes(limit: Limit, entries: list[Fields], field: str = "name") -> list[Fields]:
    return [item for item in entries if item[field] in limit.routes]


def _of_targets(limit: Limit, entries: list[Fields], field: str = "name") -> list[Fields]:
    return [item for item in entries if limit.shows_target(item[field])]


def _of_components(limit: Limit, entries: list[Fields], field: str) -> list[Fields]:
    return [item for item in entries if _shows_component(limit, item[field])]


async def in_status(limit: Limit, request: Fields, response: Fields) -> Fields:
    """A list that is not named here is emptied."""
    return {
        **{name: [] if isinstance(value, list) else value for name, value in response.items()},
        **{name: _of_routes(limit, response[name]) for name in ("routes", "held")},
        **{name: _of_routes(limit, response[name], "route") for name in ("rounds", "subscriptions", "lags")},
        "targets": _of_targets(limit, response["targets"]),
        "problems": _of_components(limit, response["problems"], "component"),
        "alerts": [{**item, "also": []} for item in response["alerts"] if _shows_incident(limit, item)],
        "nodes": response["nodes"],
        "canary": None,
    }


async def in_traffic(limit: Limit, request: Fields, response: Fields) -> Fields:
    routes = _of_routes(limit, response["routes"])
    minutes: Counter[str] = Counter()
    for route in routes:
        minutes.update(route.get("minutes", {}))
    return {
        "routes": routes,
        "targets": _of_targets(limit, response["targets"]),
        "links": [item for item in response["links"] if item["name"].partition(" ")[0] in limit.routes],
        "minutes": dict(minutes),
        "failing": _of_components(limit, response["failing"], "name"),
    }


async def in_summary(limit: Limit, request: Fields, response: Fields) -> Fields:
    held: Counter[str] = Counter(dict.fromkeys(response["held"], 0))
    for route, _, state, count in await limit.control.query(dead_letter_queries.count_held_deliveries):
        held[state] += count if route in limit.routes else 0
    for route, counts in (await limit.control.query(dead_letter_queries.count_held_messages)).items():
        held.update(counts if route in limit.routes else {})
    named = {
        "routes": [name for name in response["named"]["routes"] if name in limit.routes],
        "targets": [name for name in response["named"]["targets"] if limit.shows_target(name)],
    }
    return {"named": named, "held": dict(held)}


async def in_alerts(limit: Limit, request: Fields, response: Fields) -> Fields:
    incidents = [{**item, "also": []} for item in response["incidents"] if _shows_incident(limit, item)]
    return {"incidents": incidents, "watched": response["watched"]}


async def in_quality(limit: Limit, request: Fields, response: Fields) -> Fields:
    return {**{name: _of_routes(limit, response[name]) for name in ("routes", "drift")}, "next": "esb quarantine list"}


async def in_activity(limit: Limit, request: Fields, response: Fields) -> Fields:
    if "failed_attempts" not in response:
        return response
    return {**response, "failed_attempts": await _of_messages(limit, response["failed_attempts"])}


async def in_last_answer(limit: Limit, request: Fields, response: Fields) -> Fields:
    """The attempt may be one of a route that no longer sends to the target."""
    attempts = await limit.control.query(part_activity.read_failed_attempts, request["target"], 1)
    routes = await read_routes(limit, [delivery for delivery, _ in attempts])
    return response if limit.covers(routes.values()) else {"failed_attempts": []}


async def in_target(limit: Limit, request: Fields, response: Fields) -> Fields:
    return {**response, "routes": [name for name in response["routes"] if name in limit.routes]}


async def in_message(limit: Limit, request: Fields, response: Fields) -> Fields:
    handed = [item for item in response["handed"] if limit.covers([item["route"]])]
    return {**await in_explanation(limit, request, response), "handed": handed}


async def in_explanation(limit: Limit, request: Fields, response: Fields) -> Fields:
    """Checks the message that the handler has found, however it has read the id."""
    if not limit.covers([response["route"]]):
        raise limit.refuse("the route of this message")
    return response


async def in_trace(limit: Limit, request: Fields, response: Fields) -> Fields:
    return {**response, "journeys": [await in_message(limit, request, item) for item in response["journeys"]]}


async def in_names(limit: Limit, request: Fields, response: Fields) -> Fields:
    routes = await read_routes(limit, response["names"])
    return {"names": {item: name for item, name in response["names"].items() if routes.get(item) in limit.routes}}


async def in_waiting(limit: Limit, request: Fields, response: Fields) -> Fields:
    """The reason of a target's backlog is that of its oldest delivery, which may be of another route."""
    groups = [
        item if limit.covers(limit.senders.get(item["target"], ())) else _only(item, "target", "waiting", "next")
        for item in _of_targets(limit, response["groups"], "target")
    ]
    rounds = _of_routes(limit, response["rounds"], "route")
    return {**response, "groups": groups, "rounds": rounds, "next": "esb status"}


async def in_replays(limit: Limit, request: Fields, response: Fields) -> Fields:
    own = {run.name for run in await limit.control.query(replay_runs.read_runs) if covers_replay(limit, run.selection)}
    return {"replays": [item for item in response["replays"] if item["name"] in own]}


async def in_plan(limit: Limit, request: Fields, response: Fields) -> Fields:
    """The changes are those of own routes. `targets` are the choices for a move, which needs an admin."""
    return {**response, "targets": []} if "targets" in response else response


async def in_applied(limit: Limit, request: Fields, response: Fields) -> Fields:
    return {**response, "back": [], "next": "esb status"}


async def _of_messages(limit: Limit, entries: list[Fields]) -> list[Fields]:
    routes = await read_routes(limit, [item["id"] for item in entries])
    return [item for item in entries if routes.get(item["id"]) in limit.routes]


def _only(entry: Fields, *names: str) -> dict[str, Any]:
    return {name: entry[name] for name in names}
