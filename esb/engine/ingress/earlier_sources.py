"""Finds the options that a source had before the bus started, for `Context.earlier_options`."""

import asyncio
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from msgspec import DecodeError

from esb.config.model import Config
from esb.config.specs.components import SourceSpec
from esb.config.with_plugins import load_definition
from esb.engine.running_config import RunningConfig
from esb.engine.store.config_changes import read_history
from esb.engine.store.outbox import engine_queries
from esb.engine.store.store import Store
from esb.errors import ConfigError
from esb.message.temporary_files import temporary_folder

MAX_CONFIGS: Final = 3
"""Each one must be loaded, which takes seconds for a large configuration."""

SourcesByRoute = dict[str, list[SourceSpec]]


class EarlierSources:
    """Gives a source the options that it had in earlier configurations, which are loaded on first use."""

    def __init__(self, store: Store, running: RunningConfig, started_at: float) -> None:
        self._store = store
        self._running = running
        self._started_at = started_at
        self._loading = asyncio.Lock()
        self._configs: list[SourcesByRoute] | None = None

    async def options_of(self, route: str, source: SourceSpec) -> list[object]:
        """Returns the options of the route's sources of this kind, the newest first. Where a configuration had this
        very source, its other sources are left out. Raises StoreError."""
        async with self._loading:
            if self._configs is None:
                self._configs = await self._load_history()
        found: list[object] = []
        for sources in self._configs:
            options = [old.options for old in sources.get(route, ()) if old.component.name == source.component.name]
            found += [source.options] if source.options in options else options
        return found

    async def _load_history(self) -> list[SourcesByRoute]:
        """Loads the sources of the last configurations that ran before this start.

        A configuration is left out if it needs a plugin or a file that is gone.
        """
        configs = []
        for change in await self._store.query(read_history, MAX_CONFIGS, self._started_at):
            if change.plan.after == self._running.config.hash:
                configs.append(_sources_of(self._running.config))
                continue
            definition = await self._store.read(engine_queries.definition, change.plan.after)
            if definition is not None:
                with suppress(ConfigError, OSError, DecodeError):
                    configs.append(await asyncio.to_thread(self._load, definition))
        return configs

    def _load(self, definition: bytes) -> SourcesByRoute:
        running = self._running
        with TemporaryDirectory(prefix="esb-earlier-", dir=temporary_folder()) as folder:
            return _sources_of(load_definition(running.config.file, running.registry, definition, Path(folder)))


def _sources_of(config: Config) -> SourcesByRoute:
    return {name: list(route.sources) for name, route in config.routes.items()}
