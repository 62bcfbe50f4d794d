"""Finds the tables of the running configuration, and the routes that use them."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Collection, Mapping
from typing import Final
from weakref import WeakKeyDictionary

from esb.admin.control_bus import ControlBus
from esb.config.locations import decode_companion_files
from esb.config.model import Config, Place, RouteSpec
from esb.config.route_graph import DETACHED_EDGES, RouteGraph
from esb.config.sections.csv_file import LOOKUPS_FOLDER
from esb.config.sections.table_uses import find_table_uses
from esb.config.tools.affected_routes import used_places
from esb.config.ways import steps_of, with_inner_steps
from esb.engine.bus import Bus
from esb.features.tables.changes import read_definition
from esb.features.tables.table import Table
from esb.groups import group_by

_LOOKUP_CALL: Final = re.compile(r"""lookup\((?:\s|\\[nt]?)*(?:["']([\w-]+))?""")
_CATALOGS: Final[WeakKeyDictionary[Bus, tuple[Config, dict[str, Table]]]] = WeakKeyDictionary()


async def read_catalog(control: ControlBus) -> dict[str, Table]:
    """The tables by name. They are read once for each configuration."""
    bus = control.require_bus()
    while bus not in _CATALOGS or _CATALOGS[bus][0] is not bus.config:
        config = bus.config
        _CATALOGS[bus] = config, await asyncio.to_thread(_read_tables, config, await read_definition(bus, config.hash))
    return _CATALOGS[bus][1]


def _read_tables(config: Config, definition: bytes) -> dict[str, Table]:
    files = decode_companion_files(definition)
    uses = group_by(find_table_uses(config), lambda use: use.name)
    sections = {name: _used_sections(config, route, files) for name, route in config.routes.items()}
    tables = {}
    for name, own in sorted(uses.items()):
        routes = [route for route, used in sections.items() if any(use.place[:2] in used for use in own)]
        tables[name] = Table(config, own, files.get(f"{LOOKUPS_FOLDER}/{name}", b""), routes)
    return tables


def _used_sections(config: Config, route: RouteSpec, files: Mapping[str, bytes]) -> set[Place]:
    """The sections that a route needs. A lookup whose name is computed may be any lookup."""
    places = set(used_places(config, route))
    of_targets = [step for name, item in config.targets.items() if ("target", name) in places for step in item.do]
    steps = *steps_of(route, config.targets), *with_inner_steps(of_targets)
    decisions = {step.effect.decision for step in steps}
    places |= {("decision", name) for name in decisions if name}
    text = str([config.raw_values.get(str(place[0]), {}).get(place[1]) for place in places])
    templates = [name for name in files if name.startswith("maps/") and name.removeprefix("maps/") in text]
    names = set(_LOOKUP_CALL.findall(text + "".join(files[name].decode("utf-8", "replace") for name in templates)))
    return places | {("lookup", name) for name in (config.lookups if "" in names else names)}


def with_feeding_routes(config: Config, routes: Collection[str]) -> set[str]:
    """These routes, and the routes whose messages may enter them.

    The messages of a subscriber are compared without those of its publishers."""
    return RouteGraph(config.routes, without=DETACHED_EDGES).feeding(routes)
