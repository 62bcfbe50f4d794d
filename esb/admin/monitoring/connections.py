"""The `[connection.*]` sections and the pools in the status."""

import asyncio
from typing import Annotated, Final, Literal, NotRequired, TypedDict

from esb.admin.api.merge_rules import Earliest, Identity, Latest
from esb.admin.api.name_fields import PartName
from esb.admin.control_bus import ControlBus
from esb.admin.plain_values import format_time
from esb.config.model import Config
from esb.config.specs.components import ComponentSpec
from esb.config.tools.affected_routes import used_places
from esb.config.tools.row_changes import find_address, list_calling_parts
from esb.engine.bus import Bus
from esb.engine.ingress.source_runner import sources_of
from esb.engine.store.pause_table import read_pause_starts, read_pauses

IDLE_AFTER_S: Final = 300.0
"""An older success says nothing about the system now."""

PauseScope = Literal["connection", "target", "route"]


class ConnectionStatus(TypedDict):
    """The state of one `[connection.NAME]`.

    `parts` are the components that use it: `target.erp`, `lookup.prices`, or a source such as `route.orders`.
    """

    name: Identity[str]
    kind: str
    about: str
    address: str
    table: str
    """The table that has its row, or ""."""
    pause_scopes: list[PauseScope]
    """The parts with its name whose pauses together stop all calls to the system."""
    parts: list[PartName]
    off_parts: NotRequired[list[PartName]]
    """The routes and targets that would use it, but are off."""
    routes: list[str]
    notifies: NotRequired[bool]
    """A `[notify.NAME]` uses it."""
    is_row: NotRequired[bool]
    """A row of a lookup makes it, and perhaps a route and a target with its name."""
    is_only_row: NotRequired[bool]
    """It is a row whose template makes no connection. It has no `parts`."""
    paused: NotRequired[str]
    paused_by: NotRequired[str]
    paused_since: NotRequired[Earliest[str | None]]
    paused_until: NotRequired[Latest[str | None]]
    last_success: NotRequired[Latest[str | None]]
    is_in_use: NotRequired[Annotated[bool, any]]
    """It has had a success within the last minutes, or a call is running."""


class PoolStatus(TypedDict):
    """The use of one pool of connections. The numbers are sums over the workers and nodes."""

    title: Identity[str]
    limit: int
    open: int
    in_use: int
    waiting: int
    last_success: Latest[str | None]
    uses: list[PartName]
    waiting_uses: list[PartName]


def list_pools(bus: Bus | None) -> list[PoolStatus]:
    pools = [] if bus is None else bus.services.pools.figures()
    return [
        {
            "title": pool.title,
            "limit": pool.limit,
            "open": pool.open,
            "in_use": pool.in_use,
            "waiting": pool.waiting,
            "last_success": format_time(pool.last_success) if pool.last_success else None,
            "uses": list(pool.uses),
            "waiting_uses": list(pool.waiting_uses),
        }
        for pool in pools
    ]


async def read_connection_states(control: ControlBus) -> list[ConnectionStatus]:
    """All connections and the rows without one, each with its pause and its last success."""
    connections = [item.copy() for item in await _read_with_rows(control)]
    if not connections:
        return []
    pauses = {item.name: item for item in await control.query(read_pauses) if item.scope == "connection"}
    pause_starts = await control.query(read_pause_starts, "connection")
    successes = _list_successes(control)
    recent = format_time(control.current_time - IDLE_AFTER_S)
    in_use = {part for part, at in successes if at > recent}
    in_use |= {part for pool in list_pools(control.bus) if pool["in_use"] for part in pool["uses"]}
    for item in connections:
        parts = parts_of_row(item["name"]) if item.get("is_only_row") else set(item["parts"])
        item["last_success"] = max((at for part, at in successes if part in parts), default=None)
        item["is_in_use"] = not in_use.isdisjoint(parts)
        item["paused"] = ""
        item["paused_by"] = ""
        item["paused_since"] = None
        item["paused_until"] = None
        pause = pauses.get(item["name"])
        if pause is not None and (pause.until is None or pause.until > control.current_time):
            item["paused"] = pause.reason
            item["paused_by"] = pause.by
            item["paused_since"] = format_time(pause_starts[pause.name]) if pause.name in pause_starts else None
            item["paused_until"] = None if pause.until is None else format_time(pause.until)
    return connections


def parts_of_row(name: str) -> set[str]:
    """The components that a row may make."""
    return {f"route.{name}", f"target.{name}"}


def _list_successes(control: ControlBus) -> list[tuple[str, str]]:
    """Lists pairs of a component and a time at which its system has responded or sent a message."""
    bus = control.bus
    if bus is None:
        return []
    times: list[tuple[str, float | None]] = [*bus.services.last_reads.items()]
    times += [(use, pool.last_success) for pool in bus.services.pools.figures() for use in pool.uses]
    times += [(f"target.{name}", lane.outcomes.outage.answered_at) for name, lane in bus.outbound.lanes.items()]
    return [(part, format_time(at)) for part, at in times if at]


async def read_connections(control: ControlBus) -> list[ConnectionStatus]:
    """Describes all `[connection.NAME]` sections for the status, also unused ones."""
    return [item for item in await _read_with_rows(control) if not item.get("is_only_row")]


async def _read_with_rows(control: ControlBus) -> list[ConnectionStatus]:
    config = control.config
    if not config.connections and not config.rows:
        return []
    return await control.remember("named connections", lambda: asyncio.to_thread(_describe_connections, config))


async def find_connection(control: ControlBus, name: str) -> ConnectionStatus | None:
    """The connection or row `NAME` or `connection.NAME`. A target with this name comes first.

    The `parts` of a row include its route and target if they call the partner without a connection.
    """
    own_name = name.removeprefix("connection.")
    found = next((item for item in await _read_with_rows(control) if item["name"] == own_name), None)
    if found is None or name in control.config.targets:
        return None
    stored = control.config.names.stored
    direct = [f"{kind}.{stored(kind, own_name)}" for kind in found["pause_scopes"] if kind != "connection"]
    return {**found, "parts": [*found["parts"], *direct]}


def list_adapters(config: Config) -> dict[str, ComponentSpec]:
    """The targets and sources that are not off, by the names of their components."""
    return {
        **{f"target.{name}": spec for name, spec in config.targets.items() if spec.off is None},
        **{name: spec for name, route, spec in sources_of(config) if not route.off},
    }


def _describe_connections(config: Config) -> list[ConnectionStatus]:
    parts = {spec.place: name for name, spec in list_adapters(config).items()}
    parts |= {("lookup", name): f"lookup.{name}" for name in config.raw_values.get("lookup", ())}
    off_parts = {spec.place: f"target.{name}" for name, spec in config.targets.items() if spec.off is not None}
    off_parts |= {spec.place: name for name, route, spec in sources_of(config) if route.off}
    written = config.written
    used = {
        config.names.stored("route", name): {("route", name), *used_places(written, route)}
        for name, route in written.routes.items()
    }
    connections: list[ConnectionStatus] = [
        {
            "name": name,
            "kind": spec.adapter,
            "about": spec.about,
            "parts": [part for place, part in parts.items() if place in spec.uses],
            "off_parts": [part for place, part in off_parts.items() if place in spec.uses],
            "routes": [route for route, places in used.items() if any(use[:2] in places for use in spec.uses)],
            "notifies": any(use[0] == "notify" for use in spec.uses),
            "is_row": name in config.rows,
            "address": find_address(config, name),
            "table": _table_of(config, name),
            "pause_scopes": _list_pause_scopes(config, name),
        }
        for name, spec in config.connections.items()
    ]
    rows: list[ConnectionStatus] = [
        {
            "name": name,
            "kind": row.template,
            "about": f"a row of {row.lookup}",
            "parts": [],
            "routes": [route for route, places in used.items() if {("route", name), ("target", name)} & places],
            "is_row": True,
            "is_only_row": True,
            "address": find_address(config, name),
            "table": _table_of(config, name),
            "pause_scopes": _list_pause_scopes(config, name),
        }
        for name, row in config.rows.items()
        if name not in config.connections
    ]
    return connections + rows


def _table_of(config: Config, name: str) -> str:
    row = config.rows.get(name)
    return "" if row is None else str(config.raw_values["lookup"][row.lookup]["csv"])


def _list_pause_scopes(config: Config, name: str) -> list[PauseScope]:
    row = config.rows.get(name)
    connection = config.connections.get(name)
    scopes: list[PauseScope] = [] if connection is None else ["connection"]
    if row is not None:
        covered = set() if connection is None else {use[0] for use in connection.uses if use[1] == name}
        scopes += [kind for kind in list_calling_parts(config, name) if kind not in covered]
    return scopes or ["route"]
