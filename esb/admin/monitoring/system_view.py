"""The endpoint for the processes of a bus: their stores, plugins and disks, with the samples for the forecast."""

import asyncio
from functools import partial
from importlib.metadata import version
from pathlib import Path
from typing import Final, TypedDict

from esb.admin.api.merge_rules import Identity
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import get
from esb.admin.request_types import NoParameters
from esb.admin.serializers import format_time
from esb.admin.store import disk_usage
from esb.clock import Clock
from esb.config.locations import bus_data_folder
from esb.config.model import Config
from esb.config.tools.plugin_usage import PluginDetails, describe_plugin, find_plugin_usage
from esb.engine.store.retention import default_space_bytes
from esb.engine.store.store import Store
from esb.plugin.registry import Registry

FIRST_SAMPLE_S: Final = 600.0
"""Delay after the start: the backlog of the senders comes in first, and is no trend."""
SAMPLE_INTERVAL_S: Final = 3600.0

_VERSION: Final = version("esb")


class DiskSampler:
    """Records the size of the store and the free disk space each hour, as a job of the maintenance."""

    def __init__(self, store: Store, clock: Clock, folder: Path) -> None:
        self._store = store
        self._clock = clock
        self._folder = folder
        self._due = clock.now() + FIRST_SAMPLE_S

    async def sample(self) -> None:
        """Adds a sample to the history when one is due."""
        now = self._clock.now()
        if now >= self._due:
            samples = await self._store.query(disk_usage.read_samples, self._folder, now)
            await self._store.write(partial(disk_usage.save_samples, samples=samples))
            self._due = now + SAMPLE_INTERVAL_S


class StoreJson(TypedDict):
    id: str
    name: str
    folder: str
    version: str
    started: str
    used: int
    free: int
    total: int
    space: int
    growth: float | None
    shrinkage: float | None
    full_in_days: float | None
    sizes: list[int]


class PluginJson(PluginDetails):
    name: Identity[str]
    api: str


class SystemJson(TypedDict):
    stores: list[StoreJson]
    plugins: list[PluginJson]


def process_name(control: ControlBus) -> str:
    """The displayed name of this process: its node in a group, its number among workers, else the name of the bus."""
    folder = control.config.data_folder
    bus = control.bus
    node = [control.node_name("")] if bus is not None and bus.cluster.node.is_clustered else []
    worker = [f"worker {folder.name}"] if bus_data_folder(folder) != folder else []
    return ", ".join([*node, *worker]) or control.config.bus.name


@get("/system")
async def show_system(control: ControlBus, request: NoParameters) -> SystemJson:
    """Returns this process's store with its size and disk forecast, and the plugins.

    Sizes are bytes, and `growth` and `shrinkage` are bytes a day. Above `space` the oldest closed bodies are pruned.
    """
    bus = control.require_bus()
    folder = bus.config.data_folder
    found = await control.query(disk_usage.read_forecast, folder, control.current_time)
    now = found.samples[-1]
    store: StoreJson = {
        "id": control.access.node,
        "name": process_name(control),
        "folder": str(folder),
        "version": _VERSION,
        "started": format_time(bus.started),
        "used": now.used,
        "free": now.free,
        "total": now.total,
        "space": int(bus.config.defaults.retain.space or default_space_bytes(folder)),
        "growth": found.growth,
        "shrinkage": found.shrinkage,
        "full_in_days": found.full_in_days,
        "sizes": [item.used for item in found.samples],
    }
    plugins = await control.remember("plugins", lambda: asyncio.to_thread(_list_plugins, bus.config, bus.registry))
    return {"stores": [store], "plugins": plugins}


def _list_plugins(config: Config, registry: Registry) -> list[PluginJson]:
    """Describes the loaded plugins.

    The version of the API is a text here, because numbers are added when responses are merged.
    """
    usage = find_plugin_usage(config, registry)
    return [{**describe_plugin(item, usage[item.name]), "api": str(item.api or "")} for item in registry.plugins]
