"""Logs the stored state that a start or a change leaves unused, and pauses routes that would read everything again.

Neither makes a start or a change fail.
"""

import asyncio
import logging
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from msgspec import DecodeError

from esb.clock import Clock
from esb.config.model import Config
from esb.config.with_plugins import load_definition
from esb.engine.cluster import Workers
from esb.engine.pauses import Pauses
from esb.engine.register.left_behind import LeftBehind, count_losses, find_left_behind
from esb.engine.register.losses import list_losses, list_unused
from esb.engine.register.matching import Register
from esb.engine.register.rereading import forecast_sources
from esb.engine.register.rereading_texts import explain_forecast
from esb.engine.register.saved_positions import LEFT_BEHIND, read_paused
from esb.engine.register.source_marks import number_both
from esb.engine.running_config import RunningConfig
from esb.engine.store.config_changes import read_history
from esb.engine.store.outbox import engine_queries
from esb.engine.store.pause_table import delete_route_pauses
from esb.engine.store.reader import open_any_format
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.store import Store
from esb.errors import EsbError, StoreError
from esb.message.temporary_files import temporary_folder
from esb.plugin.registry import Registry

log = logging.getLogger("esb.config")


def log_left_behind(found: Iterable[LeftBehind]) -> None:
    for item in found:
        log.warning("%s", item)


class _Run(NamedTuple):
    """The last change of the configuration in one store: its time, the saved configuration, and the routes that it has
    paused.
    """

    at: float
    definition: bytes | None
    paused: dict[str, str]


class ChangeReview:
    """Reviews a start or a change of the configuration: logs the stored state that it leaves unused, and pauses the
    routes that would read their input again.

    Each worker and node pauses for itself. Only the first worker counts that state, in all stores of its machine.
    """

    def __init__(self, running: RunningConfig, store: Store, pauses: Pauses, workers: Workers, clock: Clock) -> None:
        self._store = store
        self._running = running
        self._pauses = pauses
        self._workers = workers
        self._clock = clock
        self._last: Config | None = None
        """The configuration before this start, until the sources open; None if it is unknown."""

    async def log_start(self, register: Register, config: Config) -> None:
        """Logs the stored state that this start leaves unused, compared with the configuration that ran last. Call it
        before the groups and deliveries of removed routes and targets are ended.
        """
        last = await self._load_last(config)
        if last is None:
            log_left_behind(await self._count_unused(register, config))
            return
        self._last = last
        if last is not config:
            before, after, _ = number_both(register, last, config)
            log_left_behind(await self.count(before, after))

    async def _load_last(self, config: Config) -> Config | None:
        """Returns the configuration that ran last in this store. Returns None for a new store, or if that configuration
        needs a plugin or a file that is gone.
        """
        with suppress(EsbError, OSError, DecodeError):
            changes = await self._store.query(read_history, 1)
            last_hash = changes[0].plan.after if changes else ""
            if last_hash == config.hash:
                return config
            stored = await self._store.read(engine_queries.definition, last_hash)
            if stored is not None:
                return await asyncio.to_thread(self._load, config.file, stored)
        return None

    def _load(self, file: Path, definition: bytes) -> Config:
        with TemporaryDirectory(prefix="esb-start-", dir=temporary_folder()) as folder:
            return load_definition(file, self._running.registry, definition, Path(folder))

    async def _count_unused(self, register: Register, config: Config) -> list[LeftBehind]:
        losses = list_unused(register, config)
        if self._workers.number > 1 or not losses:
            return []
        return await asyncio.to_thread(count_losses, losses, self._find_folders(), self._clock.now())

    async def count(self, before: Config, after: Config, moved: Mapping[str, str] = {}) -> list[LeftBehind]:
        """Counts the stored state that a change from `before` to `after` leaves unused. Only the first worker counts
        it.
        """
        if self._workers.number > 1 or not (moved or list_losses(before, after)):
            return []
        return await asyncio.to_thread(find_left_behind, before, after, self._find_folders(), self._clock.now(), moved)

    def _find_folders(self) -> list[Path]:
        return list(find_stores(self._workers.folder).values())

    async def pause_at_start(self, register: Register, config: Config) -> None:
        """Pauses the routes that would read their input again because the configuration has changed since the
        last run. Call it after `log_start`, when the sources have their numbers.
        """
        last = self._last
        self._last = None
        if last is None or last.hash != config.hash:
            await self._pause_changed(register, last, config)
        await self.end_unused_pauses(register, config)

    async def _pause_changed(self, register: Register, own_last: Config | None, config: Config) -> None:
        """Pauses the routes that would read their input again after a change of the configuration.

        It compares with the worker's store that has changed last, and also takes over its pauses. A new worker has no
        history of its own, and one that has not run for a while has an old one.
        """
        last = own_last
        if own_last is None or len(self._find_folders()) > 1:
            latest, paused = await asyncio.to_thread(self._read_latest_run, config)
            last = latest or own_last
            if own_last is None or (latest is not None and latest.hash == config.hash):
                for route in paused.keys() & config.routes.keys():
                    await self._pause(config, route, paused[route])
        await self.pause_rereading(register, last, config, self._running.registry, trusts_stores=own_last is None)

    def _read_latest_run(self, config: Config) -> tuple[Config | None, dict[str, str]]:
        """Returns the configuration of the store that has changed last, and the reasons of the routes that its change
        has paused.

        A worker that starts at the same time saves its pauses before its history, so the history is read first.
        """
        runs = []
        for folder in self._find_folders():
            with suppress(EsbError, OSError, DecodeError), open_any_format(folder) as db:
                changes = read_history(db, 1)
                if changes:
                    definition = engine_queries.definition(db, changes[0].plan.after)
                    runs.append(_Run(changes[0].at, definition, read_paused(db)))
        latest = max(runs, key=lambda run: run.at, default=None)
        if latest is None or latest.definition is None:
            return None, {}
        try:
            return self._load(config.file, latest.definition), latest.paused
        except EsbError, OSError, DecodeError:
            return None, latest.paused

    async def pause_rereading(
        self, register: Register, before: Config | None, after: Config, registry: Registry, *, trusts_stores: bool
    ) -> None:
        """Pauses each route of `after` that has a source which would read its input again. Call it before these
        sources open. `forecast_sources` explains the arguments.
        """
        running = set() if before is None else set(before.routes)
        accepted = self._find_accepted(register, after) - running  # a running route may have been resumed long ago
        unpaused = set(after.routes) - accepted
        if not unpaused:
            return
        ask = partial(forecast_sources, register, before, after, registry, trusts_stores=trusts_stores)
        for forecast in await asyncio.to_thread(ask):
            route = forecast.source.route
            if forecast.reads_again and route in unpaused:
                unpaused.remove(route)
                reason = self._pauses.with_replaced_pause(route, explain_forecast(after, forecast))
                await self._pause(after, route, reason)

    async def _pause(self, config: Config, route: str, reason: str) -> None:
        shown = config.names.shown("route", route)  # the log knows only the names of the running configuration
        log.warning("%s starts paused: %s", f"route {shown}", reason)
        await self._pauses.pause_changed_route(route, reason, LEFT_BEHIND)

    def _find_accepted(self, register: Register, config: Config) -> set[str]:
        """Returns the routes that need no pause for this change, because an operator has already resumed them at a node
        that applied it earlier.

        A route whose rename was declared late with `was` is left out, because its resume may be older.
        """
        with_late_was = {naming.displaced_by for naming in register.routes.values()}
        return {name for name in config.routes if self._pauses.peers.is_resumed("route", name)} - with_late_was

    async def end_unused_pauses(self, register: Register, config: Config) -> None:
        """Deletes the saved pauses of routes that no longer run, for example after a rename.

        These are the pauses that esb has set itself, to keep a changed route from reading its whole input a second
        time. If the store fails, the next change tries again.
        """
        removed = register.sources.keys() - config.routes.keys() - config.stopped_routes.keys()
        if not removed:
            return
        with suppress(StoreError):
            unused = removed.intersection(await self._store.read(read_paused))
            if unused:
                await self._store.write(partial(delete_route_pauses, routes=unused))
