"""Plans stored messages with the running table, and with another version of it."""

import asyncio
import shutil
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from esb.config.route_graph import RouteGraph
from esb.dry_run.replan import Replanner, open_replanner
from esb.engine.bus import Bus
from esb.errors import Problem
from esb.features.tables.catalog import with_feeding_routes
from esb.features.tables.changes import load_changed, require_rules
from esb.features.tables.table import Table
from esb.features.tables.template_rows import require_safe_rows
from esb.message.temporary_files import temporary_folder


@asynccontextmanager
async def open_version(
    bus: Bus, table: Table, content: bytes, *, is_draft: bool = False
) -> AsyncIterator[tuple[Replanner, list[Problem]]]:
    """Opens planners for the table's routes with other content of its file. Yields them with the warnings.

    A draft must pass the house rules too. Raises ConfigError.
    """
    folder = Path(tempfile.mkdtemp(prefix="esb-table-", dir=temporary_folder()))
    try:
        config, warnings = await load_changed(bus, table.name, content, folder / "files")
        if is_draft:
            warnings = [*await require_rules(bus, table.name, config), *warnings]
            await require_safe_rows(bus, config)
        routes = await asyncio.to_thread(with_feeding_routes, config, table.routes)
        if is_draft:  # its review looks for subscribers that would fail
            routes = set(RouteGraph(config.routes).paths(routes))
        async with open_replanner(config, bus.registry, bus.clock, bus.watchdog, routes) as replanner:
            yield replanner, warnings
    finally:
        await asyncio.to_thread(shutil.rmtree, folder, ignore_errors=True)
