"""Finds the routes that a request names, and refuses those for which the caller lacks the right. A refusal does not say
whether a name exists."""

import asyncio
from collections.abc import Collection, Iterable

from esb.admin.access.route_scope import ALL_ROUTES, Fields, Limit, read_limit
from esb.admin.changes import applying as config_versions
from esb.admin.changes.memory_notes import gives_more_rights
from esb.admin.changes.rule_check import require_no_new_breach
from esb.admin.monitoring.connections import ConnectionStatus, find_connection
from esb.admin.request_parsing import Forbidden
from esb.admin.store import dead_letter_queries, message_keys, message_queries, waiting_queries
from esb.config.file_paths import plugins_folder
from esb.config.locations import decode_companion_files, read_companion_files
from esb.config.model import Config
from esb.config.names.renames import find_renames
from esb.config.rules import RulesBroken, find_rules
from esb.config.tools.affected_routes import changed_routes, changed_targets, list_connections, routes_by_target
from esb.engine.bus import Bus
from esb.engine.store.outbox import engine_queries
from esb.errors import ConfigError
from esb.plugin.registry import is_unchanged
from esb.remedies import CHECK


def _check_route(limit: Limit, name: str) -> set[str]:
    if name not in limit.routes and limit.patterns != ALL_ROUTES:
        raise limit.refuse(f"the route {limit.names.shown('route', name)!r:.60}")
    return {name}


def _check_own_target(limit: Limit, name: str) -> Collection[str]:
    routes = limit.senders.get(name, frozenset())
    if not (limit.shows_target(name) and limit.covers(routes)):
        raise limit.refuse(f"every route that sends to the target {limit.names.shown('target', name)!r:.60}")
    return routes


def _check_shown_target(limit: Limit, name: str) -> None:
    if not limit.shows_target(name):
        raise limit.refuse(f"a route that sends to the target {limit.names.shown('target', name)!r:.60}")


async def read_routes(limit: Limit, ids: Iterable[str]) -> dict[str, str]:
    """The route for each id of a message or a delivery that this store has."""
    wanted = list(ids)
    rows = await limit.control.query(message_keys.read_messages, [item[:36] for item in wanted])
    routes = {row.uid: row.route for row in rows}
    return {item: routes[item[:36]] for item in wanted if item[:36] in routes}


async def check_ids(limit: Limit, ids: Iterable[str]) -> set[str]:
    routes = await read_routes(limit, ids)
    for name, route in routes.items():
        if not limit.covers([route]):
            raise limit.refuse(f"the route of {name!r:.80}")
    return set(routes.values())


async def of_route(limit: Limit, request: Fields) -> Collection[str]:
    """Returns the route that the request names. Raises Forbidden if the caller lacks the right for it."""
    return _check_route(limit, request.get("route", request.get("name", "")))


async def of_message(limit: Limit, request: Fields) -> Collection[str]:
    """Returns the route of the requested message. Raises Forbidden if the caller lacks the right for it."""
    return await check_ids(limit, [request["id"]])


async def of_own_target(limit: Limit, request: Fields) -> Collection[str]:
    """Returns all routes that send to the requested target, because an action on the target affects them all. Raises
    Forbidden unless the caller has the right for each.
    """
    return _check_own_target(limit, request["target"])


async def of_probed(limit: Limit, request: Fields) -> Collection[str]:
    """Returns the routes that use the target or connection to be probed, and requires the right for each.

    The probe of a connection may use any of its sources and targets. It is refused like an unknown target.
    """
    found = await find_connection(limit.control, request["target"])
    if found and _covers_connection(limit, found):
        return found["routes"]
    return await of_own_target(limit, request)


def _covers_connection(limit: Limit, connection: ConnectionStatus) -> bool:
    if not (connection["routes"] and limit.covers(connection["routes"])):
        return False
    targets = (part.removeprefix("target.") for part in connection["parts"] if part.startswith("target."))
    return all(limit.shows_target(name) and limit.covers(limit.senders.get(name, ())) for name in targets)


async def has_other_backlog(limit: Limit, target: str) -> bool:
    """Whether deliveries of other routes wait for a target. They stay when their route no longer sends to it."""
    others = [
        item.route for item in await limit.control.query(message_queries.routes) if item.route not in limit.routes
    ]
    return bool(
        others and await limit.control.query(waiting_queries.open_deliveries, target=target, routes=others, limit=1)
    )


async def of_own_backlog(limit: Limit, request: Fields) -> Collection[str]:
    """Like `of_own_target`, but also refuses a target for which deliveries of other routes wait."""
    name = request["target"]
    routes = _check_own_target(limit, name)
    if await has_other_backlog(limit, name):
        raise limit.refuse(
            f"every route whose deliveries wait for the target {limit.names.shown('target', name)!r:.60}"
        )
    return routes


async def of_shown_target(limit: Limit, request: Fields) -> None:
    """Checks that the caller may see the requested target.

    Raises Forbidden unless one of the caller's routes sends to the requested target.
    """
    _check_shown_target(limit, request["name"])


async def of_own_part(limit: Limit, request: Fields) -> Collection[str]:
    """Checks that the caller has the right for every route that uses the requested route, target or connection, and
    returns these routes.
    """
    scope = request["scope"]
    name = request.get("name", "")
    if scope == "connection":
        found = await find_connection(limit.control, f"connection.{name}")
        if found is None or found.get("is_only_row") or not _covers_connection(limit, found):
            raise limit.refuse(f"every route that uses the connection {name!r:.60}")
        return found["routes"]
    if scope not in ("route", "target"):
        raise Forbidden("this concerns the whole bus, and needs the role operator")
    return _check_route(limit, name) if scope == "route" else _check_own_target(limit, name)


async def of_shown_part(limit: Limit, request: Fields) -> Collection[str] | None:
    """Checks that the caller may see the requested route or target. Returns the route, or None for a target."""
    if request["scope"] == "route":
        return _check_route(limit, request["name"])
    _check_shown_target(limit, request["name"])
    return None


async def of_selection(limit: Limit, request: Fields) -> Collection[str] | None:
    """The routes of the selected ids, or the selected route."""
    if request.get("target"):
        _check_shown_target(limit, request["target"])
    route = _check_route(limit, request["route"]) if request.get("route") else None
    return await check_ids(limit, request["ids"]) if request.get("ids") else route


async def of_change(limit: Limit, request: Fields) -> Collection[str]:
    """Returns the routes that the configuration on disk changes. Raises Forbidden if the change affects anything but
    the caller's routes, because that needs an admin.
    """
    bus = limit.control.require_bus()
    if any(request.get(name) for name in ("moved", "move", "break_glass")):
        raise Forbidden("only an admin applies without signatures, or moves deliveries")
    if bus.config.bus.canary is not None:
        raise Forbidden("each change restarts the canary from its file. This needs the role admin")
    config = await _load_change(bus, request)
    _check_renamed_routes(bus, config)
    before = bus.config.written
    after = config.written
    routes = await asyncio.to_thread(changed_routes, before, after)
    if routes is None or await _differs_in_files(bus, config):
        raise Forbidden("the change on disk concerns more than routes and their targets. It needs the role admin")
    for old in find_renames("target", bus.config, config).values():
        routes.update(limit.senders.get(old, ()))  # they lose its memory, even if a new target has its name
    if not limit.covers(routes):
        raise limit.refuse("every route that the change on disk affects")
    if await asyncio.to_thread(_connects_to_others, limit, before, after):
        raise Forbidden("the change on disk connects to another route, its target or a topic. It needs the role admin")
    await _check_changed_targets(limit, changed_targets(bus.config, config))
    try:
        if config.hash != bus.config.hash:
            await require_no_new_breach(bus, config)
    except RulesBroken:  # its texts may be about any route
        files = ", ".join(rules.file_name for rules in find_rules(config))
        raise Forbidden(f"the configuration on disk does not pass {files}").with_remedies(CHECK.of()) from None
    return routes


def _check_renamed_routes(bus: Bus, config: Config) -> None:
    """Raises Forbidden if the change renames a route so that somebody gains rights.

    A rename hands the earlier messages of a route, even of a removed one, to the users of its new name.
    """
    for stored in bus.inbound.register.current.routes:
        old = bus.config.names.shown("route", stored)
        new = config.names.shown("route", stored)
        if old != new and gives_more_rights(config, old, new):
            raise Forbidden("the change on disk renames a route so that somebody gains rights. It needs the role admin")


def _connects_to_others(limit: Limit, before: Config, after: Config) -> bool:
    """Whether the caller's routes begin to use a topic, another route, or a target of another route."""
    old, new = (
        list_connections(config, [name for name in config.routes if limit.covers([name])]) for config in (before, after)
    )
    senders = routes_by_target(after)
    return not all(
        kind in ("route", "target") and limit.covers([name] if kind == "route" else senders[name])
        for kind, name in new - old
    )


async def _check_changed_targets(limit: Limit, targets: Collection[str]) -> None:
    """Raises Forbidden if a changed target has waiting or held deliveries of other routes. They would go to its new
    address.
    """
    limit = await read_limit(limit.control, limit.right, limit.patterns, is_written=False)
    held = await limit.control.query(dead_letter_queries.count_held_deliveries)
    mixed = {target for route, target, _, count in held if count and route not in limit.routes}
    for name in targets:
        if name in mixed or await has_other_backlog(limit, name):
            raise limit.refuse(
                f"every route that has deliveries for the target {limit.names.shown('target', name)!r:.60}"
            )


async def _load_change(bus: Bus, request: Fields) -> Config:
    """Loads the configuration on disk for the check of rights. With a `plan` in the request it must be the
    configuration of that plan, so that the handler cannot load another one.
    """
    if not await asyncio.to_thread(is_unchanged, bus.registry, plugins_folder(bus.config.file)):
        raise Forbidden("the plugins on disk have changed. This needs the role admin")
    try:
        if "plan" in request:
            return (await config_versions.load_planned(bus, request["plan"], {}))[0]
        return (await config_versions.load_config(bus))[0]
    except ConfigError:
        raise Forbidden("the configuration on disk has errors").with_remedies(CHECK.of()) from None


async def _differs_in_files(bus: Bus, config: Config) -> bool:
    """Whether a companion file on disk differs from the running one.

    Any route may use a contract, a stylesheet or a table.
    """
    definition = await bus.store.read(engine_queries.definition, bus.config.hash)
    on_disk = await asyncio.to_thread(read_companion_files, config)
    return definition is None or decode_companion_files(definition) != on_disk
