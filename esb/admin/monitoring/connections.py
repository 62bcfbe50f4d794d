"""The `[connection.*]` sections in the status."""

from __future__ import annotations

import asyncio
from typing import NotRequired, TypedDict

from esb.admin.api.merge_rules import Identity
from esb.admin.control_bus import ControlBus
from esb.config.model import ComponentSpec, Config
from esb.config.tools.affected_routes import used_places
from esb.engine.ingress.source_runner import sources_of


class ConnectionStatus(TypedDict):
    """`parts` are the components that use it: `target.erp`, `lookup.prices`, or a source such as `route.orders`."""

    name: Identity[str]
    kind: str
    about: str
    parts: list[str]
    routes: list[str]
    notifies: NotRequired[bool]
    """A `[notify.NAME]` uses it."""


async def read_connections(control: ControlBus) -> list[ConnectionStatus]:
    """All connections, also unused ones."""
    config = control.config
    if not config.connections:
        return []
    return await control.remember("named connections", lambda: asyncio.to_thread(_describe_connections, config))


async def find_connection(control: ControlBus, name: str) -> ConnectionStatus | None:
    """The connection `NAME` or `connection.NAME`. A target with this name comes first."""
    named = (item for item in await read_connections(control) if item["name"] == name.removeprefix("connection."))
    return None if name in control.config.targets else next(named, None)


def list_adapters(config: Config) -> dict[str, ComponentSpec]:
    """The targets and sources that are not off, by the names of their components."""
    return {
        **{f"target.{name}": spec for name, spec in config.targets.items() if spec.off is None},
        **{name: spec for name, route, spec in sources_of(config) if not route.off},
    }


def _describe_connections(config: Config) -> list[ConnectionStatus]:
    parts = {spec.place: name for name, spec in list_adapters(config).items()}
    parts |= {("lookup", name): f"lookup.{name}" for name in config.raw_values.get("lookup", ())}
    used = {name: {("route", name), *used_places(config, route)} for name, route in config.routes.items()}
    return [
        {
            "name": name,
            "kind": spec.adapter,
            "about": spec.about,
            "parts": [part for place, part in parts.items() if place in spec.uses],
            "routes": [route for route, places in used.items() if any(use[:2] in places for use in spec.uses)],
            "notifies": any(use[0] == "notify" for use in spec.uses),
        }
        for name, spec in config.connections.items()
    ]
