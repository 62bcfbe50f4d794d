"""The context of every handler of the admin API: the configuration, the store, and the bus where it runs."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from time import time
from typing import Any

from esb.admin.access.redactor import Redactor, open_redactor
from esb.admin.messages.backlog import Backlog
from esb.admin.messages.past_configs import LoadedConfig, PastConfigs, create_router_cache
from esb.admin.request_parsing import BusNotRunning, check_name
from esb.admin.request_types import Unmasking
from esb.admin.store import message_queries
from esb.admin.store.route_figures import AcceptedCounter
from esb.admin.store_access import StoreAccess, writable_access
from esb.config.model import Config
from esb.engine.bus import Bus
from esb.engine.store.journal_chain import OperatorAction, log_action
from esb.message.part_names import Names


class ControlBus:
    """Gives the handlers of the admin API the configuration, the store and the running bus.

    `bus` is None when the bus is stopped. Changes raise BusNotRunning where `access` is read-only.
    """

    def __init__(self, config: Config, access: StoreAccess, bus: Bus | None) -> None:
        self._offline_config = config
        self.bus = bus
        self.access = access
        self.query = access.query
        self.accepted = AcceptedCounter()
        self.edit_lock = asyncio.Lock()
        self._routers = create_router_cache()
        self._loaded: dict[str, LoadedConfig] = {}
        self._remembered: tuple[Config, dict[str, Any]] = (config, {})

    @property
    def config(self) -> Config:
        """The running configuration, or the one on disk for a stopped bus."""
        return self._offline_config if self.bus is None else self.bus.config

    @property
    def names(self) -> Names:
        """Translates the names that renamed routes and targets have in the store to those in the configuration, for
        sentences and commands.
        """
        return self.config.names

    @property
    def current_time(self) -> float:
        """The time by the clock of the bus, where it runs."""
        return time() if self.bus is None else self.bus.clock.now()

    @property
    def backlog(self) -> Backlog:
        """The backlog by the current configuration."""
        return Backlog(self.config, self.access, self.bus)

    async def remember[T](self, name: str, build: Callable[[], Awaitable[T]]) -> T:
        """The result of `build`, cached until the configuration changes. Callers must not change it."""
        if self._remembered[0] is not self.config:
            self._remembered = (self.config, {})
        known = self._remembered[1]
        if name not in known:
            known[name] = await build()
        result: T = known[name]
        return result

    async def redactor(self, request: Unmasking, object: str) -> Redactor:
        """The redactor for a response about this object."""
        redactor = await open_redactor(self.config, self.access, request, object)
        return redactor if self.bus is None else redactor.with_secrets(self.bus.services.secrets)

    def wake_lanes(self, targets: Iterable[str] | None) -> None:
        """Notifies a running bus that deliveries of these targets are due; None means any target."""
        if self.bus is not None:
            self.bus.outbound.wake(targets)

    async def check_known(self, kind: str, name: str | None) -> None:
        """Raises UnknownName for a route or target that is neither in the configuration nor in the store."""
        if not name or name in (self.config.routes if kind == "route" else self.config.targets):
            return
        if kind == "route":
            stored = {item.route for item in await self.query(message_queries.routes)}
            check_name(kind, name, {*self.config.routes, *stored}, self.names)
        else:
            stored = {item.target for item in await self.query(message_queries.targets)}
            check_name(kind, name, {*self.config.targets, *self.config.absent_targets, *stored}, self.names)

    @property
    def past_configs(self) -> PastConfigs:
        """The configurations that stored messages refer to."""
        return PastConfigs(self.config, self.access, self.bus, self._routers, self._loaded)

    def node_name(self, node: str) -> str:
        """The display name of a node by the id of its store; "" is this node."""
        name = node or self.access.node
        if self.bus is None:
            return name
        return self.bus.cluster.membership.name_of(name)

    async def record_action(self, action: OperatorAction, object: str) -> None:
        """Writes the action of an operator to the journal."""
        await self.access.commit(lambda transaction: log_action(transaction, action, object))

    def find_part[T](self, kind: type[T]) -> T | None:
        """A part of the bus; None where the bus is stopped or has no such part."""
        return None if self.bus is None else self.bus.parts.find(kind)

    def require_bus(self) -> Bus:
        """The running bus. Raises BusNotRunning."""
        if self.bus is None:
            raise BusNotRunning("the bus is not running")
        return self.bus


def create_control_bus(bus: Bus) -> ControlBus:
    """The control bus of a running bus."""
    return ControlBus(bus.config, writable_access(bus.store), bus)
