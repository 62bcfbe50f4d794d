"""The configurations that stored messages refer to, and the routing decisions that were made by them."""

import asyncio
import shutil
import sqlite3
import tempfile
import weakref
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path

import msgspec
from msgspec import Struct, field
from msgspec.structs import replace

from esb.admin.access.redactor import Redactor, WithholdingRedactor
from esb.admin.changes.applying import load_config
from esb.admin.request_parsing import NotFound, NotStored
from esb.admin.store_access import StoreAccess
from esb.clock import SystemClock
from esb.config.hidden_rows import RoutingTable, field_mask, name_row
from esb.config.loader import load
from esb.config.model import Config
from esb.config.sections.expressions import build_environment
from esb.config.specs.routes import RouteSpec
from esb.config.with_plugins import load_config_plugins, load_definition
from esb.dry_run.replan import Replanner, open_watched_replanner
from esb.engine.bus import Bus
from esb.engine.register.naming import bind_offline
from esb.engine.routing.content_router import CaseDecision, Router, build_router
from esb.engine.routing.plan_context import decode_decisions
from esb.engine.store.config_changes import read_history
from esb.engine.store.journeys import Journey, read_journey
from esb.engine.store.outbox import engine_queries
from esb.engine.store.outbox.rows import DECODE_ERRORS
from esb.engine.store.staged.continuation import read_deciding_config
from esb.errors import ConfigError, EsbError
from esb.expressions.evaluation_trace import LeafResult
from esb.hooks import call_hook, hook_spec
from esb.message.caches import SizedCache
from esb.message.masking import Mask
from esb.message.temporary_files import temporary_folder
from esb.plugin.registry import Registry

MAX_ROUTERS = 64
"""Compiled case lists that are cached."""
MAX_ROUTER_CACHE_BYTES = 32_000_000
"""A case list of 5,000 rows with three conditions has 23 MB."""
KEEP_LOADED_S = 300.0
"""Seconds for which a loaded configuration or a case list is cached. An operator views several of its messages, and
loading 500 routes takes half a second."""

_WITHHELD_LEAF = LeafResult("its condition", True)


class PastCases(Struct, frozen=True, kw_only=True):
    """The cases of a route in a stored configuration. `router` is None if they are not available."""

    table: RoutingTable
    router: Router | None = None
    had_hidden_rows: bool = False
    any_case: str = ""
    """The name of the true case for a user without the right to see payloads."""


RouterCache = SizedCache[tuple[str, str], PastCases]


class ConfigUnavailable(EsbError):
    """The configuration cannot be loaded, or did not exist."""

    code = "C425"
    admin_status = 409


class LoadedConfig:
    """A stored configuration. Its companion files lie in a temporary folder as long as this object is in use."""

    def __init__(self, name: str, file: Path, registry: Registry, stored: bytes) -> None:
        folder = Path(tempfile.mkdtemp(prefix="esb-config-", dir=temporary_folder()))
        weakref.finalize(self, shutil.rmtree, folder, ignore_errors=True)
        self.registry = registry
        self.config = replace(load_definition(file, registry, stored, folder / "files"), hash=name)


def create_router_cache() -> RouterCache:
    return SizedCache(max_entries=MAX_ROUTERS, max_bytes=MAX_ROUTER_CACHE_BYTES)


@hook_spec
def esb_unstored() -> Callable[[sqlite3.Connection, str], str] | None:
    """A hook that lets a feature say where an accepted message is that no store has. The query that it returns gives ""
    for an unknown ID.
    """


class PastConfigs(Struct, frozen=True):
    """The configurations that one store knows. `config` is the running one, or the one on disk. `routers` caches
    compiled case lists by the configuration's hash and the route, `loaded` the configuration that was loaded last."""

    config: Config
    access: StoreAccess
    bus: Bus | None
    routers: RouterCache = field(default_factory=create_router_cache)
    loaded: dict[str, LoadedConfig] = {}

    @property
    def registry(self) -> Registry:
        """The plugins of the running bus, or the plugins beside the configuration."""
        if self.bus is not None:
            return self.bus.registry
        return load_config_plugins(self.config.file)

    async def read_journey(self, uid: str) -> Journey:
        """The rows of a message, by its id or the id of a delivery. Raises NotFound."""
        journey: Journey | None = await self.access.query(read_journey, uid)
        if journey is None:
            await self.raise_if_unstored(uid)
            raise NotFound(f"there is no message {uid!r:.60}")
        return journey

    async def raise_if_unstored(self, uid: str) -> None:
        """Raises NotStored, with the message's whereabouts, if this node has accepted it and left it at the broker for
        another node, which has not stored it.
        """
        for describe in call_hook(esb_unstored):
            whereabouts = await self.access.query(describe, uid)
            if whereabouts:
                raise NotStored(whereabouts)

    async def hash_at(self, moment: float) -> str:
        """The hash of the configuration that ran at a time. Raises ConfigUnavailable."""
        changes = await self.access.query(read_history, 1, moment)
        if not changes:
            raise ConfigUnavailable(
                f"no configuration was running here at {datetime.fromtimestamp(moment, UTC):%Y-%m-%d %H:%M:%S%z}"
            )
        return str(changes[0].plan.after)

    async def read_disk(self) -> tuple[Config, Registry]:
        """The configuration on disk and its plugins. Raises ConfigUnavailable."""
        try:
            if self.bus is not None:
                return await load_config(self.bus)
            on_disk = await asyncio.to_thread(load, self.config.file, self.registry)
            return await asyncio.to_thread(bind_offline, on_disk), self.registry
        except ConfigError as error:
            raise ConfigUnavailable(f"the configuration on disk is invalid: {error}") from error

    @asynccontextmanager
    async def open_config(self, name: str) -> AsyncIterator[Config]:
        """Loads a configuration by its hash, for the duration of the block. Raises ConfigUnavailable."""
        if name in ("", self.config.hash):
            yield self.config
            return
        loaded = self.loaded.get(name)
        if loaded is None or loaded.registry is not self.registry:
            loaded = await self._load(name)
        yield loaded.config

    async def _load(self, name: str) -> LoadedConfig:
        stored = await self.access.query(engine_queries.definition, name)
        if stored is None:
            raise ConfigUnavailable(f"configuration {name[:12]} is not stored here")
        try:
            loaded = await asyncio.to_thread(LoadedConfig, name, self.config.file, self.registry, stored)
        except (ConfigError, msgspec.DecodeError) as error:
            raise ConfigUnavailable(f"configuration {name[:12]} cannot be loaded any more: {error}") from error
        if self.bus is not None:
            self.loaded.clear()
            self.loaded[name] = loaded
            asyncio.get_running_loop().call_later(KEEP_LOADED_S, self.loaded.pop, name, None)
        return loaded

    @asynccontextmanager
    async def open_rerun(
        self, config: Config, route: str, registry: Registry | None = None, earlier: Sequence[str] = ()
    ) -> AsyncIterator[Replanner]:
        """Opens a replanner, which plans messages of a route again, for the duration of the block.

        It uses the planners of the running bus when that has the same configuration. The `earlier` routes are opened
        too, if they run. Raises ConfigUnavailable.
        """
        if route in config.stopped_routes or route not in config.routes:
            why = config.stopped_routes.get(route)
            text = (
                f"route {route} is stopped: {why}" if why else f"configuration {config.hash[:12]} has no route {route}"
            )
            raise ConfigUnavailable(text)
        if self.bus is not None and config is self.bus.config:
            yield running_replanner(self.bus)
            return
        routes = {route, *earlier} & (config.routes.keys() - config.stopped_routes)
        try:
            async with open_watched_replanner(config, registry or self.registry, SystemClock(), routes) as rerun:
                yield rerun
        except ConfigError as error:
            raise ConfigUnavailable(f"configuration {config.hash[:12]} cannot be loaded any more: {error}") from error

    async def recall_cases(self, journey: Journey, redactor: Redactor) -> Sequence[CaseDecision]:
        """The evaluated cases of a message with the results of their conditions, from the stored decisions, as the
        reader of `redactor` may see them. Empty when the configuration of that time is not available."""
        try:
            decisions = decode_decisions(journey.trace)
        except DECODE_ERRORS:
            return ()
        if not (decisions.cases or decisions.missing or decisions.step == "cases"):
            return ()
        key = read_deciding_config(journey.trace, journey.config_hash), journey.message.route
        past = await self._find_cases(key)
        if past.router is None:
            return ()
        if isinstance(redactor, WithholdingRedactor):  # a name, a position or a false case would tell a value
            return [CaseDecision(past.any_case, true=True, leaves=(_WITHHELD_LEAF,))] if decisions.cases else ()
        cases = past.router.restore(decisions.cases, decisions.missing, decisions.leaves)
        if redactor.unmasked:
            return cases
        mask = field_mask(self.config)
        if past.had_hidden_rows or past.table.find_hidden(mask) is not None:
            return [_hide_row(past.router.indexes[case.case], case) for case in cases]
        return [_hide_constants(case, mask) for case in cases]

    async def _find_cases(self, key: tuple[str, str]) -> PastCases:
        found = self.routers.get(key)
        if found is None:
            found = await self._compile_cases(*key)
            await asyncio.to_thread(self.routers.put, key, found)  # measuring a large table takes a second
            asyncio.get_running_loop().call_later(KEEP_LOADED_S, self.routers.discard, key)
        return found

    async def _compile_cases(self, name: str, route: str) -> PastCases:
        """Compiles the cases of a route in a stored configuration."""
        with suppress(ConfigUnavailable):
            async with self.open_config(name) as config:
                if (spec := config.routes.get(route)) is not None:
                    table = RoutingTable.of(config, route)
                    return PastCases(
                        table=table,
                        router=await asyncio.to_thread(build_router, spec, build_environment(config, self.registry)),
                        had_hidden_rows=table.find_hidden(field_mask(config)) is not None,
                        any_case=_name_any_case(spec, table),
                    )
        return PastCases(table=RoutingTable(route=route))


def _name_any_case(route: RouteSpec, table: RoutingTable) -> str:
    """Returns words that fit every case of a route."""
    if not table.file:
        return "one of the route's cases"
    has_otherwise = any(case.when is None for case in route.cases)
    return f"a row of {table.file}{', or otherwise' if has_otherwise else ''}"


def _hide_constants(case: CaseDecision, mask: Mask) -> CaseDecision:
    return replace(case, leaves=tuple(LeafResult(mask.condition(leaf.text), leaf.true) for leaf in case.leaves))


def _hide_row(index: int, case: CaseDecision) -> CaseDecision:
    """Returns the decision on a row of a routing table without the row's key, which is a hidden value. The case
    `otherwise` has no condition, and stays.
    """
    if not (case.leaves or case.missing):
        return case
    leaves = () if case.missing else (LeafResult(f"the key of {name_row(index)}", case.true),)
    return CaseDecision(name_row(index), case.true, leaves, case.missing)


def running_replanner(bus: Bus) -> Replanner:
    return Replanner(bus.config, bus.planners.all(), bus.services.codec, bus.watchdog, services=bus.services)
