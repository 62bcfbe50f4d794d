"""Finds the home of each route with state: the one node whose store has its order, its keys and its newest values.

Each resource of such a route has a chain of permanent locks at the broker, and the holder of the last lock is its home.
A move adds a lock. Every node saves the chains, so it works without the broker, and restores them at an empty broker.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from esb.admin.store.source_positions import read_store_ids
from esb.config.lint.homes import find_second_readers
from esb.config.model import Config
from esb.config.route_groups import RouteGroup, find_home_groups
from esb.engine.peers import Disconnected
from esb.engine.slots import Setup
from esb.engine.store.outbox import transitions
from esb.engine.store.outbox.home_records import Departure, HomeClaim, read_claims, read_key_nodes, save_homes
from esb.engine.store.outbox.newer_values import NewerValues
from esb.engine.store.outbox.other_values import HOME_MOVED
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.parts.dividing import UNDIVIDABLE, divide
from esb.engine.store.parts.registry import find_of_deliveries
from esb.engine.store.records import StoredDelivery
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.staged.step_requests import last_message_row
from esb.errors import StoreError, describe, with_hint
from esb.features.cluster.nodes.caller_keys import CallerKeys
from esb.features.cluster.nodes.home_upgrade import require_unmoved_homes
from esb.features.cluster.nodes.lost_keys import list_restored
from esb.features.cluster.nodes.membership import Membership
from esb.features.cluster.rabbitmq.broker import RabbitMQBroker
from esb.features.cluster.rabbitmq.connect import CONNECTION_ERRORS, raise_if_cancelled
from esb.features.cluster.rabbitmq.topology import Topology
from esb.groups import group_by

log = logging.getLogger("esb.cluster")

CHECK_INTERVAL_S = 0.25
"""Seconds between two checks whether a home is free or must move."""
READ_INTERVAL_S = 30.0
"""Seconds between two readings of the locks, for the case that the news of a move was lost."""
REPORT_AFTER_S = 10.0
"""Seconds for which a home may differ from the configuration, as at a start or during a change on all nodes."""
FROZEN_AFTER_S = 4.0
"""Seconds without a check after which this process may have missed such news."""


class Homes:
    """Assigns each route with state to the one node that stores all its messages, which is called its home.

    It finds, takes and moves these homes. `groups` has the group of each route that needs a home, even if only for
    its `caller_keys`. With workers a home is a machine, which has the id of its first worker.
    """

    def __init__(self, setup: Setup, broker: RabbitMQBroker, topology: Topology, membership: Membership) -> None:
        self._regroup(setup.running.config)
        self._store = setup.store
        self._workers = setup.workers
        self._running = setup.running
        self._broker = broker
        self._topology = topology
        self._membership = membership
        self._members = membership.member_list
        self._claims: dict[str, HomeClaim] = {}
        self._own_stores = {setup.store.node}
        self._key_nodes: list[str] = []
        self._seen: object = None
        self._read_at = self._checked_at = 0.0
        self._faulty_since: float | None = None
        self._updating = asyncio.Lock()
        self._changed = asyncio.Event()
        membership.message_handlers["homes"] = self._on_news

    def stores_all(self, route: str) -> bool:
        """Whether a home stores all messages of a route, and not only those with a caller's key."""
        return route in self.groups and route not in self.caller_keys.groups

    def home_of(self, route: str) -> str | None:
        """The id of the node that stores all messages of a route. None if the route needs none, or has none yet."""
        return next(iter(self.find_homes(self.groups[route])), None) if route in self.groups else None

    def find_homes(self, group: RouteGroup) -> dict[str, list[str]]:
        """Returns the resources of a group of routes, such as `target erp`, by the id of the node that owns them.

        Nodes that were removed from the cluster are left out.
        """
        by_home = group_by(group.resources, lambda resource: self._claims.get(resource, HomeClaim()).home)
        return {
            home: resources
            for home, resources in by_home.items()
            if home is not None and not self._members.is_forgotten(home)
        }

    def is_here(self, route: str) -> bool:
        """Whether this machine is the home of a route: the one node that stores all its messages."""
        return self._is_own(self.home_of(route))

    def is_up(self, route: str) -> bool:
        """Whether the node that stores all messages of a route is another node, and sends heartbeats."""
        member = self._members.members.get(self.home_of(route) or "")
        return member is not None and self._membership.state_of(member) == "up"

    def name_of(self, home: str) -> str:
        """The name of a home, without the number of a worker."""
        member = self._members.local if self._is_own(home) else self._members.members.get(home)
        return home if member is None else member.name.partition("/")[0]

    async def wait_until(self, condition: Callable[[], bool]) -> None:
        """Returns when a condition on the homes holds."""
        while not condition():
            await self._changed.wait()

    def apply_config(self, config: Config) -> None:
        """Regroups the routes that need a home node for a new configuration. The next update assigns their homes, and
        obeys the key `node`.
        """
        self._regroup(config)
        self._seen = None
        self._notify()

    def _regroup(self, config: Config) -> None:
        self._is_on = config.bus.has_homes
        self.caller_keys = CallerKeys(config)
        self.groups = {**find_home_groups(config), **self.caller_keys.groups}

    async def load(self) -> None:
        """Reads from the store which node was the home of each resource, such as `target erp`, in the last run.

        Raises ConfigError if an upgrade would move a home.
        """
        claims = await self._store.query(read_claims)
        await require_unmoved_homes(self._store, self._running.config, claims)
        self._key_nodes = await self._store.query(read_key_nodes)
        self._claims = claims
        if self.groups or self._claims:
            await self._read_own_stores()
        if self._workers.number == 1:  # `esb check` does not know a broker of `--broker`
            for risk in find_second_readers(self._running.config):
                log.warning("%s %s", risk.code, with_hint(risk.message, risk.hint))

    async def run(self) -> None:
        """Keeps the assignment of routes to home nodes up to date, until cancelled. It reads the locks at the broker,
        takes free homes and moves homes.
        """
        await self._membership.is_loaded.wait()
        while True:
            try:
                if self._broker.connected:
                    await self.update()
            except ConnectionError as error:
                log.info("%s", error)
            raise_if_cancelled()
            self._report_health()
            if self._is_on or self._key_nodes:
                await asyncio.sleep(CHECK_INTERVAL_S)
            else:
                await self.wait_until(lambda: self._is_on)

    async def update(self) -> None:
        """Updates which node owns each route with state, from the locks at the broker. Raises ConnectionError.

        A new connection awaits this first, so that a former owner neither accepts nor publishes anything.
        """
        await self._membership.is_loaded.wait()
        async with self._updating:
            try:
                await self._update()
            except (*CONNECTION_ERRORS, TimeoutError, StoreError) as error:
                self._seen = None
                raise ConnectionError(f"the homes cannot be requested now: {describe(error)}") from error

    async def hold_left_behind(self, rows: Sequence[StoredDelivery]) -> set[int]:
        """Holds outdated deliveries that stayed in this store when their target moved to another home node.

        Makes dead letters of those deliveries of one target that may overwrite a value of its new home, and returns
        their rows. One that an operator has released since the move goes on. Raises ConnectionError, StoreError.
        """
        if not rows:
            return set()
        resource = f"target {rows[0].target}"
        if resource not in self._claims:
            return set()
        if self._broker.connected and self._may_be_outdated() and not await self._broker.is_away():
            await self.update()
        if (departure := self._claims[resource].departure) is None:
            return set()
        unasked = [row.row for row in rows if not _is_resent_since(row, departure.at)]
        if left := set(await self._store.query(NewerValues(self._running.config).find_left_behind, unasked)):
            numbers = {number for row in rows if row.row in left for number in row.numbers}
            await self._store.write(partial(_hold_back, rows=numbers))
            shown = self._running.config.names.in_text(resource)
            log.warning("%s: %d deliveries are held as dead letters: %s", shown, len(numbers), HOME_MOVED)
        return left

    async def _read_own_stores(self) -> None:
        self._own_stores.update(await asyncio.to_thread(read_store_ids, self._workers.folder))

    async def _on_news(self, body: bytes) -> None:
        self._seen = None

    def _notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    def _is_own(self, node: str | None) -> bool:
        member = self._members.members.get(node or "")
        machine = self._members.local.machine_id
        return node in self._own_stores or (member is not None and machine != "" and member.machine_id == machine)

    def _may_be_outdated(self) -> bool:
        return self._seen is None or asyncio.get_running_loop().time() > self._checked_at + FROZEN_AFTER_S

    async def _update(self) -> None:
        loop = asyncio.get_running_loop()
        hashes = {it.id: it.config_hash for it in self._members.members.values()}
        seen = self.groups and (self._broker.permanent_locks.connection_count, self._membership.connected, hashes)
        must_read = self._may_be_outdated() or seen != self._seen or loop.time() > self._read_at + READ_INTERVAL_S
        if must_read:
            self._seen = seen
            self._read_at = loop.time()
            self._checked_at = 0.0
        for group in dict.fromkeys(self.groups.values()):
            if must_read:
                await self._save({resource: await self._read_claim(resource) for resource in group.resources})
            for resource in group.resources:
                await self._settle(group, resource)
        await self._save({})
        self._checked_at = loop.time()
        self._notify()

    async def _read_claim(self, resource: str) -> HomeClaim:
        """Reads which nodes have been the home of a resource, such as `target erp`, from its numbered locks at the
        broker.

        The saved locks are declared again, because the broker may have lost them.
        """
        claim = self._claims.get(resource, HomeClaim())
        lock_name = partial(self._topology.home_lock_name, resource)
        holders = [await self._lock(resource, step, holder) for step, holder in enumerate(claim.holders)]
        while await self._broker.permanent_locks.is_held(lock_name(len(holders))):
            holders.append(await self._lock(resource, len(holders), self._store.node))
        return replace(claim, holders=tuple(holders))

    async def _settle(self, group: RouteGroup, resource: str) -> None:
        """Assigns a resource of routes with state, such as `target erp`, to the node that should own it.

        If another node is faster, its choice stands.
        """
        claim = self._claims.get(resource, HomeClaim())
        if (wanted := self._choose(group, claim)) not in (None, claim.home):
            holder = await self._lock(resource, len(claim.holders), wanted or "")
            claim = replace(claim, holders=(*claim.holders, holder))
            log.info("the home of %s is node %s", self._running.config.names.in_text(resource), self.name_of(holder))
            with suppress(Disconnected):
                await self._membership.broadcast("homes", b"")
        if claim.home is not None:
            name = self.name_of(claim.home) if not self._members.is_forgotten(claim.home) else ""
            claim = replace(claim, name=name, obeyed=group.node or "" if group.node in (None, name) else claim.obeyed)
        await self._save({resource: claim})

    def _choose(self, group: RouteGroup, claim: HomeClaim) -> str | None:
        """Chooses the home node for a resource such as `target erp`; None while this node cannot tell."""
        first_worker = self._store.node if self._workers.number == 1 else None
        homes = self.find_homes(group)
        named = self._find_node(group.node)
        if claim.home not in homes:
            return next(iter(homes), first_worker if group.node is None else named)
        # A new node may have old files, so it moves a home only to itself.
        is_asked = claim.obeyed != group.node and (claim.obeyed is not None or named == first_worker)
        if named is not None and is_asked:
            return named
        return first_worker if self._is_own(claim.home) else claim.home

    def _find_node(self, name: str | None) -> str | None:
        """The id of the node with this name, or of its first worker. Of several it is the one that was heard last."""
        others = sorted(self._members.members.values(), key=lambda member: -member.last_seen_at)
        return next((it.id for it in (self._members.local, *others) if it.name.removesuffix("/1") == name), None)

    async def _lock(self, resource: str, step: int, node: str) -> str:
        """Tries to make `node` the owner of a resource by a lock at the broker, and returns the node that holds it.

        Each change of the owner has its own lock; `step` is the number of earlier ones. The result is `node` if the
        lock was free.
        """
        prefix = self._topology.receipt_queue("")
        name = self._topology.home_lock_name(resource, step)
        return (await self._broker.permanent_locks.acquire(name, prefix + node)).removeprefix(prefix)

    async def _save(self, claims: dict[str, HomeClaim]) -> None:
        """Commits the changed records of which node is each resource's home, and then lets them take effect."""
        if any(claim.holders != self._claims.get(resource, claim).holders for resource, claim in claims.items()):
            # The new home may be a worker of this machine that has just made its store, and has sent no heartbeat yet.
            await self._read_own_stores()
        # A restored node may have lost the message of a key, so a repeat must not be answered as a duplicate.
        key_nodes = sorted(self._members.members.keys() - list_restored(self._members)) if self._is_on else []
        claims = {resource: replace(it, is_elsewhere=self._is_elsewhere(it)) for resource, it in claims.items()}
        if claims.items() <= self._claims.items() and key_nodes == self._key_nodes:
            return
        left = [resource for resource, claim in claims.items() if self._has_left(resource, claim)]
        arrived = [resource for resource, claim in claims.items() if self._has_arrived(resource, claim)]

        def save(transaction: Transaction) -> dict[str, HomeClaim]:
            departure = Departure(transaction.now, last_message_row(transaction.db))
            saved = self._claims | claims | {it: replace(claims[it], departure=departure) for it in left}
            saved |= {it: replace(saved[it], arrival=departure.last_message) for it in arrived}
            save_homes(transaction.db, saved, key_nodes)
            return saved

        self._claims = await self._store.write(save)
        self._key_nodes = key_nodes
        for home in {claim.home for claim in claims.values() if claim.home} - self._own_stores:
            self._members.add_missing(home)

    def _is_elsewhere(self, claim: HomeClaim) -> bool:
        return claim.home is not None and not self._is_own(claim.home)

    def _has_arrived(self, resource: str, claim: HomeClaim) -> bool:
        return self._is_elsewhere(self._claims.get(resource, HomeClaim())) and not claim.is_elsewhere

    def _has_left(self, resource: str, claim: HomeClaim) -> bool:
        """Whether a resource such as `target erp` has moved from this machine to another home node, even if it is
        back.
        """
        before = self._claims.get(resource, HomeClaim())
        return self._is_own(before.home) and not all(map(self._is_own, claim.holders[len(before.holders) - 1 :]))

    def _report_health(self) -> None:
        reason = "; ".join(fault for group in dict.fromkeys(self.groups.values()) for fault in self._list_faults(group))
        now = asyncio.get_running_loop().time()
        services = self._running.services
        self._faulty_since = (self._faulty_since or now) if reason else None
        if self._faulty_since is not None and now - self._faulty_since >= REPORT_AFTER_S:
            services.health("homes", "degraded", reason)
        elif "homes" in services.healths:
            services.health("homes", "up", "")

    def _list_faults(self, group: RouteGroup) -> Iterator[str]:
        names = list(dict.fromkeys(map(self.name_of, self.find_homes(group))))
        routes = self._running.config.names.join_routes(group.routes)
        if group.node is not None and names != [group.node] and (names or self._broker.connected):
            found = f"it is {' and '.join(names)}" if names else "that node is not in the group"
            yield f'node = "{group.node}" names the home of {routes}, but {found}. Start that node, or correct the file'
        elif len(names) > 1:
            yield (
                f"the order, keys or newest values of {routes} are split between the nodes {' and '.join(names)}. "
                f'Choose one home with node = "{names[0]}"'
            )


def _is_resent_since(delivery: StoredDelivery, at: float) -> bool:
    """Whether an operator has released or replayed a delivery after the time `at`.

    A delay sets `since` too, before the first attempt.
    """
    return delivery.since > at and (delivery.is_released or delivery.attempts > 0 or delivery.round > 0)


def _hold_back(transaction: Transaction, rows: set[int]) -> None:
    for part in find_of_deliveries(transaction.db, rows):
        with suppress(*UNDIVIDABLE):
            divide(transaction, part)
    for row in sorted(rows):
        if select_value(transaction.db, "SELECT state FROM delivery WHERE id = ?", (row,)) == "due":
            transitions.hold_back(transaction, row, f"outdated: it may overwrite a newer value: {HOME_MOVED}")
