"""Finds the routes whose events and replies may differ from those under an earlier configuration."""

import asyncio
from collections.abc import Collection
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec

from esb.admin.control_bus import ControlBus
from esb.config.locations import decode_companion_files
from esb.config.route_graph import RouteGraph
from esb.config.tools.affected_routes import affected_routes
from esb.config.with_plugins import load_definition
from esb.engine.bus import Bus
from esb.engine.store.outbox import engine_queries
from esb.errors import ConfigError
from esb.message.temporary_files import temporary_folder
from esb.plugin.registry import Registry


async def find_changed_since(control: ControlBus, config_hash: str) -> Collection[str] | None:
    """Returns the routes that have changed since the configuration with this hash, and all routes downstream of them.
    None if that cannot be known.
    """
    return await control.remember(f"changed since {config_hash}", partial(_read, control.require_bus(), config_hash))


async def _read(bus: Bus, config_hash: str) -> Collection[str] | None:
    config = bus.config
    old = await bus.store.read(engine_queries.definition, config_hash)
    new = await bus.store.read(engine_queries.definition, config.hash)
    if old is None or new is None:
        return None
    try:
        return await asyncio.to_thread(_compare, config.file, bus.registry, old=old, new=new, old_hash=config_hash)
    except ConfigError, OSError, msgspec.DecodeError:
        return None


def _compare(file: Path, registry: Registry, *, old: bytes, new: bytes, old_hash: str) -> set[str] | None:
    """Compares two stored definitions. Blocks."""
    with TemporaryDirectory(prefix="esb-config-", dir=temporary_folder()) as folder:
        before = load_definition(file, registry, old, Path(folder, "old"))
        if before.hash != old_hash or before.errors:  # it ran with other plugins, or by other rules
            return None
        after = load_definition(file, registry, new, Path(folder, "new"))
        files_changed = decode_companion_files(old) != decode_companion_files(new)
        changed = affected_routes(before, after, files_changed=files_changed)
    return set(RouteGraph(before.routes).paths(changed))
