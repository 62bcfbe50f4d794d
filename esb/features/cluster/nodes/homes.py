"""Knows the home of each route that remembers: the one node whose store has its order, its keys and its newest values.

Each resource of such a route has a chain of permanent locks at the broker, and the holder of the last lock is its home.
A move adds a lock. Every node saves the chains, so it works without the broker, and restores them at an empty broker.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.clock import wait_for_event
from esb.config.model import Config
from esb.config.route_groups import RouteGroup, find_home_groups
from esb.engine.peers import Disconnected
from esb.engine.slots import Setup
from esb.engine.store.reader import open_reader
from esb.engine.store.sqlite import cursor_table
from esb.engine.store.sqlite.locations import find_stores
from esb.errors import EsbError, StoreError, describe
from esb.features.cluster.nodes.membership import Membership
from esb.features.cluster.rabbitmq.broker import RabbitMQBroker
from esb.features.cluster.rabbitmq.connect import CONNECTION_ERRORS, raise_if_cancelled
from esb.features.cluster.rabbitmq.topology import Topology

log = logging.getLogger("esb.cluster")

CHECK_INTERVAL_S = 0.5
"""Seconds between two checks whether a home is free or must move."""
READ_INTERVAL_S = 30.0
"""Seconds between two readings of the locks, for the case that the news of a move was lost."""
_SAVED: Final = ("group", "homes")


class Claim(Struct, frozen=True):
    """The homes of one resource, the present one last. `obeyed` is the `node` of the configuration that this node has
    seen fulfilled. Only another value moves the home, so a node with old files does not take it back."""

    holders: tuple[str, ...] = ()
    obeyed: str | None = None

    @property
    def home(self) -> str | None:
        return self.holders[-1] if self.holders else None


class Homes:
    """The homes as this node knows them. `groups` has the group of each route that needs one. With workers a home is a
    machine, which has the id of its first worker."""

    def __init__(self, setup: Setup, broker: RabbitMQBroker, topology: Topology, membership: Membership) -> None:
        self.groups = find_home_groups(setup.running.config)
        self._store = setup.store
        self._workers = setup.workers
        self._health = setup.running.services.health
        self._broker = broker
        self._topology = topology
        self._membership = membership
        self._members = membership.member_list
        self._claims: dict[str, Claim] = {}
        self._own_stores = {setup.store.node}
        self._connection_count = 0
        self._read_at = 0.0
        self._has_news = asyncio.Event()
        self._changed = asyncio.Event()
        membership.message_handlers["homes"] = self._on_news

    def home_of(self, route: str) -> str | None:
        """The id of a route's home. None if the route needs none, or has none yet."""
        return next(iter(self.find_homes(self.groups[route])), None) if route in self.groups else None

    def find_homes(self, group: RouteGroup) -> dict[str, list[str]]:
        """The resources of a group by the id of their home. Forgotten nodes are left out."""
        found: dict[str, list[str]] = {}
        for resource in group.resources:
            home = self._claims.get(resource, Claim()).home
            if home is not None and not self._members.is_forgotten(home):
                found.setdefault(home, []).append(resource)
        return found

    def is_here(self, route: str) -> bool:
        """Whether this machine is the home of a route."""
        return self._is_own(self.home_of(route))

    def name_of(self, home: str) -> str:
        """The name of a home, without the number of a worker."""
        return self._members.name_of(self._store.node if self._is_own(home) else home).partition("/")[0]

    async def wait_until(self, condition: Callable[[], bool]) -> None:
        """Returns when a condition on the homes holds."""
        while not condition():
            await self._changed.wait()

    def apply_config(self, config: Config) -> None:
        """Finds homes for the groups of a new configuration, and obeys its `node`."""
        self.groups = find_home_groups(config)
        self._has_news.set()
        self._notify()

    async def load(self) -> None:
        """Reads the homes that an earlier run has saved."""
        saved = await self._store.query(cursor_table.read, *_SAVED)
        self._claims = {} if saved is None else msgspec.json.decode(saved, type=dict[str, Claim])
        if self.groups:
            self._own_stores |= await asyncio.to_thread(_read_store_ids, self._workers.folder)

    async def run(self) -> None:
        """Follows the locks, takes free homes and moves homes, until cancelled."""
        await self._membership.is_loaded.wait()
        while True:
            await self.wait_until(lambda: bool(self.groups))
            await self._broker.wait_until_ready()
            try:
                await self._update()
            except (*CONNECTION_ERRORS, TimeoutError, StoreError) as error:
                self._connection_count = 0
                log.info("the homes cannot be requested now: %s", describe(error))
            raise_if_cancelled()
            await wait_for_event(self._has_news, CHECK_INTERVAL_S)

    async def _on_news(self, body: bytes) -> None:
        self._has_news.set()

    def _notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    def _is_own(self, node: str | None) -> bool:
        member, machine = self._members.members.get(node or ""), self._members.local.machine_id
        return node in self._own_stores or (member is not None and machine != "" and member.machine_id == machine)

    async def _update(self) -> None:
        count, now = self._broker.permanent_locks.connection_count, asyncio.get_running_loop().time()
        must_read = self._has_news.is_set() or count != self._connection_count or now > self._read_at + READ_INTERVAL_S
        self._has_news.clear()
        for group in dict.fromkeys(self.groups.values()):
            if must_read:
                await self._save({resource: await self._read_claim(resource) for resource in group.resources})
            for resource in group.resources:
                await self._settle(group, resource)
        self._connection_count, self._read_at = count, now if must_read else self._read_at
        self._notify()

    async def _read_claim(self, resource: str) -> Claim:
        """Reads the chain of a resource. The saved locks are declared again, because the broker may have lost them."""
        claim, lock_name = self._claims.get(resource, Claim()), partial(self._topology.home_lock_name, resource)
        holders = [await self._lock(resource, step, holder) for step, holder in enumerate(claim.holders)]
        while await self._broker.permanent_locks.is_held(lock_name(len(holders))):
            holders.append(await self._lock(resource, len(holders), self._store.node))
        return replace(claim, holders=tuple(holders))

    async def _settle(self, group: RouteGroup, resource: str) -> None:
        """Gives a resource the home that it should have. If another node is faster, its choice stands."""
        claim = self._claims.get(resource, Claim())
        if (wanted := self._choose(group, claim)) not in (None, claim.home):
            holder = await self._lock(resource, len(claim.holders), wanted or "")
            claim = replace(claim, holders=(*claim.holders, holder))
            log.info("the home of %s is node %s", resource, self.name_of(holder))
            with suppress(Disconnected):
                await self._membership.broadcast("homes", b"")
        if claim.home is not None and group.node in (None, self.name_of(claim.home)):
            claim = replace(claim, obeyed=group.node or "")
        await self._save({resource: claim})

    def _choose(self, group: RouteGroup, claim: Claim) -> str | None:
        """The node that should be the home of a resource; None while this node cannot tell."""
        first_worker = self._store.node if self._workers.number <= 1 else None
        homes, named = self.find_homes(group), self._find_node(group.node)
        if claim.home not in homes:
            return next(iter(homes), first_worker if group.node is None else named)
        # A new node may have old files, so it moves a home only to itself.
        is_asked = claim.obeyed != group.node and (claim.obeyed is not None or self._is_own(named))
        if named is not None and is_asked:
            return named
        return first_worker if self._is_own(claim.home) else claim.home

    def _find_node(self, name: str | None) -> str | None:
        """The id of the node with this name, or of its first worker. Of several it is the one that was heard last."""
        others = sorted(self._members.members.values(), key=lambda member: -member.last_seen_at)
        return next((it.id for it in (self._members.local, *others) if it.name.removesuffix("/1") == name), None)

    async def _lock(self, resource: str, step: int, node: str) -> str:
        """Returns the holder of a lock in a chain, which is `node` if the lock was free."""
        prefix, name = self._topology.receipt_queue(""), self._topology.home_lock_name(resource, step)
        return (await self._broker.permanent_locks.acquire(name, prefix + node)).removeprefix(prefix)

    async def _save(self, claims: dict[str, Claim]) -> None:
        """Commits changed claims, and then lets them take effect."""
        if claims.items() <= self._claims.items():
            return
        encoded = msgspec.json.encode(self._claims | claims)
        await self._store.write(lambda transaction: cursor_table.save(transaction.db, *_SAVED, encoded))
        self._claims |= claims
        for home in {claim.home for claim in claims.values() if claim.home} - self._own_stores:
            self._members.add_missing(home)


def _read_store_ids(data: Path) -> set[str]:
    """The ids of the stores of this machine, which include those of a run with another number of workers."""
    found = set()
    for folder in find_stores(data).values():
        with suppress(EsbError), open_reader(folder) as reader:  # another worker may be creating its store
            found.add(reader.node())
    return found
