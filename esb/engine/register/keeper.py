"""Reads and saves the register of a running bus."""

import asyncio
import logging
import sqlite3
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec
from msgspec.structs import replace

from esb.config.model import Config
from esb.config.specs.fingerprints import Marks
from esb.engine.cluster import Cluster
from esb.engine.register.matching import (
    REGISTER_OWNER,
    Register,
    RouteSources,
    decode_register,
    find_reassigned,
    merge,
)
from esb.engine.register.name_matching import Namings
from esb.engine.register.naming import match_parts, read_known, with_names
from esb.engine.register.source_marks import match_config, with_numbers
from esb.engine.routing.plan_registry import PlanRegistry
from esb.engine.running_config import RunningConfig
from esb.engine.store.config_changes import read_history
from esb.engine.store.outbox.idempotency.source_digests import find_digests
from esb.engine.store.outbox.idempotency.source_ids import find_uids_of_later_sources
from esb.engine.store.reader import query_store
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.store import Store
from esb.errors import StoreError
from esb.message.ids import uid_of_source_id
from esb.message.source_names import source_name

log = logging.getLogger("esb.sources")
config_log = logging.getLogger("esb.config")


async def name_parts(config: Config, read_group: Callable[[], Awaitable[Register]], rollback_to: str = "") -> Register:
    """Decides the stored names of a configuration's routes and targets, and returns their record without saving it.
    Raises StoreError.

    A node asks its group only when its own names change. So a node with an old file does not undo a rename.
    """
    known = await asyncio.to_thread(read_known, config)
    named = await asyncio.to_thread(match_parts, known, config, rollback_to)
    if named == known:
        return named
    shared = merge(known, await read_group())
    shared = replace(shared, sources=known.sources)
    return named if shared == known else await asyncio.to_thread(match_parts, shared, config, rollback_to)


class RegisterKeeper:
    """Keeps the identity of routes, targets and sources stable when a running bus changes its configuration.

    It matches each configuration with the register, the saved record of their permanent names and numbers, and saves
    the result. Each worker matches for itself. They agree, because a second match of one configuration changes nothing.
    """

    def __init__(self, running: RunningConfig, store: Store, planners: PlanRegistry, cluster: Cluster) -> None:
        self.is_clustered = cluster.node.is_clustered
        self._running = running
        self._store = store
        self._planners = planners
        self._cluster = cluster
        self._group = cluster.group_register
        self._is_retired = not 1 <= cluster.workers.number <= cluster.workers.count
        self._current = Register()

    @property
    def current(self) -> Register:
        """The register that was saved last."""
        return self._current

    async def start(self, named: Register) -> None:
        """Gives the sources their permanent numbers at the start of the bus, and saves them. Raises StoreError.

        They are saved together with `named`, the permanent names of routes and targets from `name_parts`.
        """
        running = self._running
        register = await self._match_sources(running.config, named)
        running.config = running.services.config = with_numbers(running.config, register)
        try:
            await self.save(register)
        except StoreError, OSError:
            # A bus with a full disk must start. Numbers that are only the places follow from its history again.
            if running.config.source_numbers:
                raise
            self._current = register

    async def bind(self, config: Config, rollback_to: str = "") -> Config:
        """Returns the configuration with renamed routes and targets under the permanent names that the store uses.

        It saves nothing. `match_parts` explains `rollback_to`.
        """
        return with_names(config, await self._name(config, rollback_to))

    async def match(self, config: Config, rollback_to: str = "") -> Register:
        """Returns the stored names and source numbers that a configuration would get, and saves nothing."""
        named = await self._name(config, rollback_to)
        return await self._match_sources(with_names(config, named), named)

    async def _name(self, config: Config, rollback_to: str) -> Register:
        current = self._current
        if not current.has_renames and match_parts(current, config) == current:
            return current
        return await name_parts(config, self._group.read, rollback_to)

    async def _match_sources(self, config: Config, named: Register) -> Register:
        if match_config(self._current, config) == self._current:
            return replace(named, sources=self._current.sources or named.sources)
        known = await self._read()
        if not known.sources:
            known = await self._derive_from_history(config)
        shared = match_config(merge(known, await self._group.read()), config)
        routes = dict(shared.sources)
        for route, own in match_config(known, config).sources.items():
            if own != routes[route] and await self._would_cross(route, known, shared):
                log.warning("S722 this node keeps other names than its group for the sources of route %s", route)
                routes[route] = own
        return replace(named, sources=routes)

    async def _would_cross(self, route: str, known: Register, shared: Register) -> bool:
        """Whether taking over the other nodes' source numbers would give a source the read position that another source
        has saved at this node.
        """
        for number in find_reassigned(known.sources.get(route, RouteSources()), shared.sources[route]):
            if await self._running.services.has_position(source_name(route, number)):
                return True
        return False

    async def save(self, register: Register) -> None:
        """Saves the permanent names and numbers of routes, targets and sources, and shares them with the other nodes.

        Call it with the result of `match`, before its sources run. Raises StoreError.
        """
        if register != self._current and not self._is_retired:
            before = await self._read()
            if register != before:
                await self._running.services.save_checkpoint(REGISTER_OWNER, msgspec.json.encode(register))
                _log_changes(before, register)
            self._group.publish(register)
        self._current = register

    def had_common_ids(self, route: str) -> bool:
        """Whether the route had several sources before 0.9, when equal source message ids of two sources gave the same
        message id.
        """
        return route in self._current.sources and self._current.sources[route].had_common_ids

    def removed_sources(self, route: str) -> dict[str, Marks]:
        """The sources that a route no longer has, by name. The store still knows their source message ids."""
        entries = self._current.sources.get(route, RouteSources()).left_behind
        return {source_name(route, entry.number): entry.marks for entry in entries}

    async def find_taken_ids(self, route: str, source_ids: Sequence[str]) -> set[str]:
        """Finds the source message ids of a route's first source whose message ids another source may have used.

        Before 0.9, equal source message ids of two sources gave the same message id: a second SQL source may have been
        at row 900 then, and the first at row 500. Raises StoreError.
        """
        if not self.had_common_ids(route):
            return set()
        if self.is_clustered:
            return set(source_ids)  # the stores of other nodes cannot be asked
        by_uid = {uid_of_source_id(route, source_id): source_id for source_id in source_ids}
        query = partial(find_uids_of_later_sources, route=route, uids=list(by_uid))
        return {by_uid[uid] for uid in await self._read_all_stores(query)}

    async def find_digests(
        self, route: str, sources: Sequence[str], source_ids: Sequence[str]
    ) -> set[tuple[str, bytes]]:
        """Returns the source message ids that these sources have brought to this machine, each with the start of its
        body's SHA-256. Raises StoreError."""
        return await self._read_all_stores(partial(find_digests, route=route, sources=sources, source_ids=source_ids))

    async def _read_all_stores[T](self, query: Callable[[sqlite3.Connection], Iterable[T]]) -> set[T]:
        """Joins the results of a query in all stores of this machine."""
        found = set(await self._store.read(query))
        for folder in self._find_other_stores():
            found.update(await asyncio.to_thread(query_store, folder, query))
        return found

    def _find_other_stores(self) -> list[Path]:
        """The stores of the other workers, and that of an earlier run without workers."""
        workers = self._cluster.workers
        if workers.own_folder is None:
            return []
        return [folder for number, folder in find_stores(workers.folder).items() if number != workers.number]

    async def _read(self) -> Register:
        return decode_register(await self._running.services.checkpoint(REGISTER_OWNER, ""))

    async def _derive_from_history(self, config: Config) -> Register:
        """Reconstructs the permanent numbers of the sources for a store from before 0.9, which has not saved them.

        Each source gets the number of its position in the configuration that ran last.
        """
        changes = await self._store.query(read_history, 1)
        for folder in self._find_other_stores():  # a new worker has no history of its own
            with suppress(StoreError):  # that worker is still creating its store
                changes = changes or await asyncio.to_thread(query_store, folder, read_history, 1)
        if not changes:
            return Register()
        last_hash = changes[0].plan.after
        last = config if last_hash == config.hash else await self._planners.load_stored(last_hash)
        routes = match_config(Register(), last or config).sources
        return Register({name: replace(item, had_common_ids=len(item.present) > 1) for name, item in routes.items()})


def _log_renames(kind: str, before: Namings, after: Namings) -> None:
    for stored, earlier in before.items():
        name = after.get(stored, earlier).name
        if name != earlier.name:
            config_log.info("%s %s is now called %s", kind, earlier.name, name)


def _log_changes(before: Register, after: Register) -> None:
    _log_renames("route", before.routes, after.routes)
    _log_renames("target", before.targets, after.targets)
    for route, earlier in before.sources.items():
        numbers = after.sources.get(route, earlier).numbers
        if numbers != earlier.numbers:
            names = ", ".join(source_name(route, number) for number in numbers)
            log.info("the sources of route %s are now, in their order: %s", route, names)
        for number in set(earlier.numbers).difference(numbers):
            log.info("%s is removed. No other source gets its position", source_name(route, number))
