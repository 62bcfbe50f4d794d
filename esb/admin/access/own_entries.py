"""Filters responses for a caller whose rights are limited to routes.

Each `in_...` function removes the entries of other routes from the response of one endpoint. Of a response about the
whole bus, or about a shared target, only the fields that are named here remain.
"""

from collections import Counter
from typing import Any, Final

from msgspec import convert

from esb.admin.access.named_routes import has_other_backlog, read_routes
from esb.admin.access.route_scope import ALL_ROUTES, Fields, Limit
from esb.admin.monitoring.incidents import route_of
from esb.admin.serializers import to_plain
from esb.admin.store import dead_letter_queries, part_activity
from esb.config.tools.systems import SystemMap, limit_systems
from esb.dry_run.subscribers import NAMED_SUBSCRIBER

_STATUS_FIELDS: Final = (
    "bus",
    "running",
    "started",
    "accepting",
    "table",
    "hash",
    "environment",
    "totals_balance",
    "nodes",
    "queues_gone",
    "log_lines_lost",
    "disk_free",
)
_CONFIG_FIELDS: Final = (
    "hash",
    "file",
    "environment",
    "reload",
    "approve",
    "approvers",
    "routes",
    "targets",
    "changed",
    "alarm",
)
_PLAN_FIELDS: Final = (
    "running",
    "wanted",
    "hash",
    "changes",
    "next",
    "exact",
    "waiting",
    "begins",
    "events",
    "as_planned",
    "impact",
    "refused",
    "moved",
    "signed",
    "leftovers",
)


def _shows_component(limit: Limit, component: str) -> bool:
    """Whether a user with this limit may see an entry about the component.

    The store and the bus are shown because they stop every route. Notices that the status cuts off may be of any route.
    """
    kind, _, rest = component.partition(".")
    name = rest.partition(".")[0]
    if route_of(component):
        return name in limit.routes
    return limit.shows_target(name) if kind == "target" else component in ("bus", "store") or kind == "notices"


def shows_incident(limit: Limit, incident: Fields) -> bool:
    """Whether the caller may see an incident. At a shared target that needs the right for all its routes, because the
    text may name them.
    """
    kind, _, name = incident["subject"].partition(".")
    return _shows_component(limit, incident["subject"]) and (
        kind != "target" or limit.covers(limit.senders.get(name, ()))
    )


def of_routes(limit: Limit, entries: list[Fields], field: str = "name") -> list[Fields]:
    """Keeps the entries whose `field` names one of the caller's routes."""
    return [item for item in entries if item[field] in limit.routes]


def _of_targets(limit: Limit, entries: list[Fields], field: str = "name") -> list[Fields]:
    return [item for item in entries if limit.shows_target(item[field])]


def _of_components(limit: Limit, entries: list[Fields], field: str) -> list[Fields]:
    return [item for item in entries if _shows_component(limit, item[field])]


async def in_health(limit: Limit, request: Fields, response: Fields) -> Fields:
    """Keeps only the state and the name of the bus in a health response."""
    return _only(response, "state", "bus")


async def in_status(limit: Limit, request: Fields, response: Fields) -> Fields:
    """Limits the status to the caller's routes, their targets and their problems."""
    return {
        **_only(response, *_STATUS_FIELDS),
        **{name: [] for name in ("probes", "connections", "pools", "compared", "drafts")},
        "routes": [
            {**item, "next_routes": [name for name in item.get("next_routes", ()) if name in limit.routes]}
            for item in of_routes(limit, response["routes"])
        ],
        "held": of_routes(limit, response["held"]),
        "failing": _of_components(limit, response.get("failing", []), "name"),
        **{name: of_routes(limit, response[name], "route") for name in ("rounds", "subscriptions", "lags")},
        "targets": _of_targets(limit, response["targets"]),
        **{name: _of_components(limit, response[name], "component") for name in ("problems", "information")},
        "alerts": [{**item, "also": []} for item in response["alerts"] if shows_incident(limit, item)],
        "named_connections": [
            {
                **item,
                "routes": routes,
                "parts": [part for part in item["parts"] if _shows_component(limit, part)],
                "off_parts": [part for part in item.get("off_parts", ()) if _shows_component(limit, part)],
            }
            for item in response["named_connections"]
            if (routes := [name for name in item["routes"] if name in limit.routes])
        ],
        "canary": None,
    }


async def in_traffic(limit: Limit, request: Fields, response: Fields) -> Fields:
    """Limits the traffic figures to the caller's routes and their targets."""
    routes = of_routes(limit, response["routes"])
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


async def in_graph(limit: Limit, request: Fields, response: Fields) -> Fields:
    """Limits the graph to the caller's routes and their systems. A handover to another route is left out."""
    others = {f"route:{route['name']}" for route in response["routes"] if route["name"] not in limit.routes}
    routes = [
        {**route, "to": {name: labels for name, labels in route["to"].items() if name not in others}}
        for route in of_routes(limit, response["routes"])
    ]
    ends = {name for route in routes for name in (*route["sources"], *route["to"])}
    system_map = limit_systems(convert(response["system_map"], SystemMap), limit.routes)
    ends.update(use.target for route in system_map.routes for use in route.uses)
    return {
        "systems": [end for end in response["systems"] if end["name"] in ends],
        "routes": routes,
        "endings": of_routes(limit, response["endings"], "route"),
        "sources": {name: sources for name, sources in response["sources"].items() if name in limit.routes},
        "system_map": to_plain(system_map),
    }


async def in_summary(limit: Limit, request: Fields, response: Fields) -> Fields:
    """Limits the summary to the caller's routes, and counts only their held items."""
    stored = {limit.control.names.stored("route", name) for name in limit.routes}
    held: Counter[str] = Counter(dict.fromkeys(response["held"], 0))
    for route, _, state, count in await limit.control.query(dead_letter_queries.count_held_deliveries):
        held[state] += count if route in stored else 0
    for route, counts in (await limit.control.query(dead_letter_queries.count_held_messages)).items():
        held.update(counts if route in stored else {})
    named = {
        "routes": [name for name in response["named"]["routes"] if name in limit.routes],
        "targets": [name for name in response["named"]["targets"] if limit.shows_target(name)],
    }
    return {"named": named, "held": dict(held)}


async def in_activity(limit: Limit, request: Fields, response: Fields) -> Fields:
    """Removes the failed attempts of other routes from the activity of a route or target."""
    figures = _only(response, "hours", "pause", "open_circuits", "shrinkage_per_s", "backlog", "started")
    if "failed_attempts" not in response:
        return figures
    return {**figures, "failed_attempts": await _of_messages(limit, response["failed_attempts"])}


async def in_last_answer(limit: Limit, request: Fields, response: Fields) -> Fields:
    """Removes a target's last response if the attempt belongs to another route. That route may no longer send to the
    target.
    """
    attempts = await limit.control.query(part_activity.read_failed_attempts, request["target"], 1, "retried" in request)
    routes = await read_routes(limit, [delivery for delivery, _ in attempts])
    return {"failed_attempts": response["failed_attempts"] if limit.covers(routes.values()) else []}


async def in_route(limit: Limit, request: Fields, response: Fields) -> Fields:
    """Removes the names of other routes that send to a route from its description. The route's own settings may still
    name other routes.
    """
    senders = [name for name in response["from_routes"] if name in limit.routes]
    own = _only(response, "why", "sources", "steps", "cases", "table", "unlisted_rows", "to", "settings")
    return {**own, "from_routes": senders}


async def in_target(limit: Limit, request: Fields, response: Fields) -> Fields:
    """Removes other routes from the description of a target. Among the `senders`, `*` stands for them."""
    return {
        **_only(response, "kind", "main", "options", "has_probe", "members", "steps", "settings"),
        "groups": [name for name in response["groups"] if limit.shows_target(name)],
        "routes": [name for name in response["routes"] if name in limit.routes],
        "senders": sorted({name if name in limit.routes else ALL_ROUTES for name in response["senders"]}),
    }


async def in_resumed(limit: Limit, request: Fields, response: Fields) -> Fields:
    """Removes the report on outdated deliveries from the response to a resume, if deliveries of other routes wait
    too.
    """
    is_mixed = response["outdated"] and await has_other_backlog(limit, request["name"])
    return {**_only(response, "resumed", "dead", "next"), "outdated": None if is_mixed else response["outdated"]}


async def in_message(limit: Limit, request: Fields, response: Fields) -> Fields:
    """Checks the right for the route of a message, and removes its handovers to other routes."""
    handed = [item for item in response["handed"] if limit.covers([item["route"]])]
    return {**await in_explanation(limit, request, response), "handed": handed}


async def in_explanation(limit: Limit, request: Fields, response: Fields) -> Fields:
    """Checks the caller's right for the route of an explained message, and returns the response unchanged.

    Raises Forbidden if the response is about a message of another route. This checks the message that the handler has
    found, however it has read the ID.
    """
    if not limit.covers([response["route"]]):
        raise limit.refuse("the route of this message")
    return response


async def in_trace(limit: Limit, request: Fields, response: Fields) -> Fields:
    """Applies `in_message` to each message of a trace."""
    return {**response, "journeys": [await in_message(limit, request, item) for item in response["journeys"]]}


async def in_names(limit: Limit, request: Fields, response: Fields) -> Fields:
    """Keeps only the names of messages of the caller's routes."""
    routes = await read_routes(limit, response["names"])
    return {"names": {item: name for item, name in response["names"].items() if routes.get(item) in limit.routes}}


async def in_waiting(limit: Limit, request: Fields, response: Fields) -> Fields:
    """Limits the waiting deliveries to the caller's targets, and removes the reason at a shared target.

    The reason of a target's backlog is that of its oldest delivery, which may be of another route.
    """
    groups = [
        item
        if limit.covers(limit.senders.get(item["target"], ()))
        else _only(item, "target", "waiting", "next", "pace")
        for item in _of_targets(limit, response["groups"], "target")
    ]
    rounds = of_routes(limit, response["rounds"], "route")
    return {**_only(response, "deliveries", "messages"), "groups": groups, "rounds": rounds, "next": "esb status"}


async def in_config(limit: Limit, request: Fields, response: Fields) -> Fields:
    """Removes the list of files and the remark on them from the description of the configuration.

    The remark on the files may quote any of their sections.
    """
    return {
        **_only(response, *_CONFIG_FIELDS),
        "files": [],
        "notice": response["notice"] and "the check of the configuration has a remark",
    }


async def in_history(limit: Limit, request: Fields, response: Fields) -> Fields:
    """Removes the reasons and the moved targets from the history of the configuration."""
    fields = ("at", "actor", "what", "table", "before", "plan")
    changes = [{**_only(item, *fields), "why": "", "moved": {}} for item in response["changes"]]
    return {"running": response["running"], "changes": changes, "next": "esb plan"}


async def in_nodes(limit: Limit, request: Fields, response: Fields) -> Fields:
    """Filters the response about the cluster for a caller with rights for some routes only. Keeps the list of nodes,
    and removes which node owns each route (its home).
    """
    return _only(response, "nodes", "next")


async def in_plan(limit: Limit, request: Fields, response: Fields) -> Fields:
    """Removes everything about other routes from a plan.

    The changes themselves are those of the caller's routes. `targets` is emptied, because a move needs an admin. Errors
    are replaced, because an error, such as a broken house rule, may be about any route.
    """
    if "errors" in response:
        return {"errors": ["the configuration on disk has errors. Ask somebody who may see all routes"]}
    notes = [
        item
        if "target" not in item or limit.shows_target(item["target"])
        else {**_only(item, "route", "is_serious"), "text": "reads where the target of another route writes"}
        for item in response.get("notes", ())
    ]
    plan = _only(response, *_PLAN_FIELDS)
    if "targets" in response:
        plan |= {"targets": [], "notes": notes}
    if "as_planned" in plan:
        plan["as_planned"] = _without_other_subscribers(limit, plan["as_planned"])
    if plan.get("impact"):
        plan["impact"] = _hide_subscribers(limit, plan["impact"])
    return plan


def _hide_subscribers(limit: Limit, impact: Fields) -> Fields:
    """Returns the impact of a configuration change with "another route" in place of each topic subscriber that the
    caller has no right for.
    """

    def hide(text: str) -> str:
        return NAMED_SUBSCRIBER.sub(lambda match: match[0] if limit.covers([match[1]]) else "another route", text)

    texts = ("what", "effect", "trouble")
    groups = [{**group, **{name: hide(group[name]) for name in texts}} for group in impact["groups"]]
    return {**impact, "groups": groups, "left_out": [hide(part) for part in impact["left_out"]]}


def _without_other_subscribers(limit: Limit, waiting: list[Fields]) -> list[Fields]:
    """Keeps the backlog entries of the targets that the caller's routes send to. A right for a route does not extend to
    the subscribers of its topics.
    """
    return [item for item in waiting if limit.shows_target(item["target"])]


async def in_applied(limit: Limit, request: Fields, response: Fields) -> Fields:
    """Removes the targets of other routes from the response to an apply."""
    applied = _only(response, "table", "before", "disk", "waiting", "leftovers")
    if "waiting" in applied:
        applied["waiting"] = _without_other_subscribers(limit, applied["waiting"])
    return {**applied, "back": [], "next": "esb status"}


async def _of_messages(limit: Limit, entries: list[Fields]) -> list[Fields]:
    """Keeps the entries whose message belongs to one of the caller's routes."""
    routes = await read_routes(limit, [item["id"] for item in entries])
    return [item for item in entries if routes.get(item["id"]) in limit.routes]


def _only(entry: Fields, *names: str) -> dict[str, Any]:
    return {name: entry[name] for name in names if name in entry}
