"""Plans stored messages with the running table, and with another version of it."""

from __future__ import annotations

import asyncio
import shutil
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from esb.dry_run.replan import Replanner, open_replanner
from esb.engine.bus import Bus
from esb.errors import Problem
from esb.features.tables.catalog import with_feeding_routes
from esb.features.tables.changes import load_changed
from esb.features.tables.table import Table


def running_replanner(bus: Bus) -> Replanner:
    return Replanner(bus.config, bus.planners.all(), bus.services.codec, bus.watchdog)


@asynccontextmanager
async def open_version(bus: Bus, table: Table, content: bytes) -> AsyncIterator[tuple[Replanner, list[Problem]]]:
    """The table's routes with this content of its file, and the loader's warnings. Raises ConfigError."""
    folder = Path(tempfile.mkdtemp(prefix="esb-table-"))
    try:
        config, warnings = await load_changed(bus, table.name, content, folder / "files")
        routes = await asyncio.to_thread(with_feeding_routes, config, table.routes)
        async with open_replanner(config, bus.registry, bus.clock, bus.watchdog, routes) as replanner:
            yield replanner, warnings
    finally:
        await asyncio.to_thread(shutil.rmtree, folder, ignore_errors=True)
