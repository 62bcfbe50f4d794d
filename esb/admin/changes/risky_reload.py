"""Finds the reasons to hold back a change that `[bus] reload = "watch"` would apply without a person."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Mapping
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from esb.admin.dry_run.impact import impact_on
from esb.admin.dry_run.replan import load_definition
from esb.config.locations import decode_companion_files, read_companion_files
from esb.config.model import Config
from esb.config.sections.csv_file import LOOKUPS_FOLDER
from esb.config.sections.table_uses import find_table_uses
from esb.config.tools.affected_routes import affected_routes
from esb.engine.bus import Bus
from esb.engine.store.outbox import engine_queries
from esb.plugin.registry import Registry

TESTED_MESSAGES: Final = 500
_DATED_LINE: Final = re.compile(rb"^[^#\n\d]*\d", re.MULTILINE)


async def list_risks(bus: Bus, config: Config, registry: Registry) -> list[str]:
    """The tables that lose more than half of their rows, or else the recent messages that would fail."""
    running, definition = bus.config, await bus.store.read(engine_queries.definition, bus.config.hash)
    old = {} if definition is None else decode_companion_files(definition)
    new = await asyncio.to_thread(read_companion_files, config)
    before, after = _count_rows(running, old), _count_rows(config, new)
    shrunk = [
        f"{name} would lose {rows - after[name]} of {rows} rows"
        for name, rows in before.items()
        if after.get(name, rows) * 2 < rows
    ]
    if shrunk or definition is None:
        return shrunk
    return await _list_failures(bus, config, registry, definition, files_changed=old != new)


def _count_rows(config: Config, files: Mapping[str, bytes]) -> dict[str, int]:
    """Lookups from a database do not count: no person has saved their rows."""
    raw = config.raw_values
    holidays = {f"{LOOKUPS_FOLDER}/{use.file}" for use in find_table_uses(config) if use.kind == "holidays"}
    return {
        **{name: len(_DATED_LINE.findall(content)) for name, content in files.items() if name in holidays},
        **{f"lookup {name}": len(one.rows) for name, one in config.lookups.items() if "sql" not in raw["lookup"][name]},
        **{f"decision {name}": len(one.rules) for name, one in config.decisions.items()},
        **{
            f"the routing table of {name}": sum(case.when is not None for case in one.cases)
            for name, one in config.routes.items()
            if not isinstance(raw["route"][name].get("cases", []), list)
        },
    }


async def _list_failures(
    bus: Bus, config: Config, registry: Registry, definition: bytes, *, files_changed: bool
) -> list[str]:
    running = bus.config
    routes = affected_routes(running, config, files_changed=files_changed or registry is not bus.registry)
    with TemporaryDirectory(prefix="esb-reload-") as folder:
        # The running configuration would open the changed contracts and stylesheets.
        old = await asyncio.to_thread(load_definition, running.file, bus.registry, definition, Path(folder))
        impact = await impact_on(
            [running.data_folder], TESTED_MESSAGES, (old, bus.registry), (config, registry), routes
        )
    fails = impact.counts.get("fails", 0)
    return [f"{fails} of the last {impact.examined} messages would fail"] if fails else []
