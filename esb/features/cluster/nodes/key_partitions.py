"""Distributes the state that steps keep between messages: each partition of the order keys belongs to one node.

All routes with state use the same partitions. A partition belongs to the first node that locks it, also while that node
is away, because its store has the aggregation groups. It becomes free when an operator removes the node from the group.
"""

import asyncio
import hashlib
import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Protocol
from weakref import WeakSet

from esb.engine.store.staged import aggregates
from esb.engine.store.staged.aggregates import GroupKey
from esb.engine.store.store import Store
from esb.errors import StoreError, describe
from esb.features.cluster.nodes.member_list import GroupMember
from esb.features.cluster.nodes.membership import Membership
from esb.features.cluster.owner_targets import LOCK_POLL_S, PARTITION_COUNT, order_key
from esb.features.cluster.rabbitmq.broker import RabbitMQBroker
from esb.features.cluster.rabbitmq.connect import CONNECTION_ERRORS, raise_if_cancelled
from esb.features.cluster.rabbitmq.topology import Topology, partition_of
from esb.groups import group_by
from esb.remedies import FORGET_NODE, Remedy

log = logging.getLogger("esb.cluster")

START_DELAY_S = 0.9
"""Seconds in which nodes that start together learn of each other, so that each takes its share."""
CHECK_INTERVAL_S = 1.0
"""Seconds between two checks of the owners."""
UNOWNED_TIMEOUT_S = 10.0
"""Seconds after which any node may take a partition without an owner."""
REBALANCE_INTERVAL_S = 10.0
"""Seconds between two checks for partitions to hand to a new node, and for partitions that other nodes have
released."""


class ReportHealth(Protocol):
    """Records the health of a component, as `BusServices.health` does."""

    def __call__(self, component: str, state: str, reason: str, /, *, remedies: Sequence[Remedy]) -> None: ...


class PartitionConsumer(Protocol):
    """A consumer of the partitions that this node owns."""

    async def release_partition(self, number: int) -> bool:
        """Stops consuming a partition. Returns whether everything received from it has ended."""
        ...


class KeyPartitions:
    """Acquires, releases and tracks the key partitions, which say which node keeps which aggregation groups.

    `owners` has the node of each partition. `on_ended` is called when aggregation groups have ended because another
    node owns their keys now.
    """

    def __init__(
        self,
        store: Store,
        broker: RabbitMQBroker,
        topology: Topology,
        membership: Membership,
        health: ReportHealth,
        on_ended: Callable[[], None],
    ) -> None:
        self.owners: dict[int, str] = {}
        self.needed = asyncio.Event()
        """Set when a route keeps state."""
        self.consumers: WeakSet[PartitionConsumer] = WeakSet()
        self._has_homes = False
        self._releasing: int | None = None
        self._released: set[tuple[int, str]] = set()
        self._rebalanced_at = 0.0
        self._store = store
        self._broker = broker
        self._topology = topology
        self._membership = membership
        self._health = health
        self._on_ended = on_ended
        self._steps = dict.fromkeys(range(PARTITION_COUNT), 0)
        self._connection_count = 0
        self._started_at = 0.0
        self._groups: Mapping[int, Sequence[GroupKey]] = {}
        self._unowned_since: dict[int, float] = {}

    def apply_homes(self, has_homes: bool) -> None:
        """Notes whether the configuration binds routes to home nodes, which replace the key partitions.

        The partitions then only carry messages from the time before, and own no aggregation group.
        """
        if has_homes != self._has_homes:
            self._has_homes = has_homes
            self._connection_count = 0

    def owns(self, queue: str) -> bool:
        """Whether this node owns the partition of a queue."""
        return self.owners.get(int(queue.rpartition(".")[2])) == self._membership.member_list.local.id

    def may_consume(self, queue: str) -> bool:
        """Whether this node may receive messages of a queue: it owns the partition and is not releasing it."""
        return self.owns(queue) and int(queue.rpartition(".")[2]) != self._releasing

    def is_known(self, queue: str) -> bool:
        """Whether the owner of a queue's partition is known."""
        return int(queue.rpartition(".")[2]) in self.owners

    def may_own(self, name: GroupKey) -> bool:
        """Whether this node may continue an aggregation group: no other node is known to own its key."""
        return self._has_homes or self.owners.get(partition_of(order_key(name), PARTITION_COUNT)) in (
            None,
            self._membership.member_list.local.id,
        )

    async def confirm_owned(self, queue: str) -> bool:
        """Whether this node owns the partition of a queue, checked on the current connection: it may have been removed
        from the group while it was disconnected."""
        while self._connection_count != self._broker.permanent_locks.connection_count:  # noqa: ASYNC110 (`run` asks the broker)
            await asyncio.sleep(LOCK_POLL_S)
        return self.owns(queue)

    async def run(self) -> None:
        """Acquires this node's share of the partitions, and the partitions of removed nodes, until cancelled."""
        await self.needed.wait()
        await self._broker.wait_until_ready()
        self._started_at = asyncio.get_running_loop().time()
        while True:
            await self._broker.wait_until_ready()
            try:
                await self._update()
            except (*CONNECTION_ERRORS, TimeoutError, StoreError) as error:
                log.info("the owners of the keys cannot be requested now: %s", describe(error))
            raise_if_cancelled()
            await asyncio.sleep(CHECK_INTERVAL_S)

    async def _update(self) -> None:
        connection_count = self._broker.permanent_locks.connection_count
        if connection_count != self._connection_count:
            # The broker may have lost its locks.
            self.owners = {}
            self._steps = dict.fromkeys(range(PARTITION_COUNT), 0)
            self._groups = await asyncio.to_thread(
                _group_by_partition, await self._store.query(aggregates.read_group_keys)
            )
        is_rebalancing = asyncio.get_running_loop().time() - self._rebalanced_at > REBALANCE_INTERVAL_S
        for number in range(PARTITION_COUNT):
            owner = self.owners.get(number)
            if (
                owner is None
                or self._membership.member_list.is_forgotten(owner)
                or (is_rebalancing and owner != self._membership.member_list.local.id)
            ):
                await self._resolve_owner(number)
        await self._end_lost_groups()
        self._connection_count = connection_count
        self._report_health()
        if is_rebalancing:
            await self._rebalance()
            self._rebalanced_at = asyncio.get_running_loop().time()

    async def _end_lost_groups(self) -> None:
        """Ends the aggregation groups of this node whose keys another node owns now, with the messages that they
        have."""
        own_id = self._membership.member_list.local.id
        lost = {number for number in self._groups if self.owners.get(number, own_id) != own_id}
        ended = [name for number in lost for name in self._groups[number]]
        if ended and not self._has_homes:
            log.error(
                "%d groups are finished incomplete: another node has their keys, because this node was removed"
                " from the group or started without a broker",
                len(ended),
            )
            await self._store.write(lambda transaction: aggregates.end_groups(transaction, ended))
            self._on_ended()
        self._groups = {number: names for number, names in self._groups.items() if number not in lost}

    async def _resolve_owner(self, number: int) -> None:
        """Finds the owner of a partition, which is the last node that locked it. If that node was removed from the
        group, or there is none, this node may lock it."""
        step = self._steps[number]
        owner = ""
        while await self._broker.permanent_locks.is_held(self._lock_name(number, step)):
            owner = await self._lock(number, step)
            step += 1
        if not owner or self._membership.member_list.is_forgotten(owner):
            if not self._may_lock(number):
                return
            owner = await self._lock(number, step)
            step += 1
            log.info("the keys of partition %d are at node %s", number, self._membership.member_list.name_of(owner))
        self._unowned_since.pop(number, None)
        self._steps[number] = step - 1
        self.owners[number] = owner
        self._membership.member_list.add_missing(owner)

    async def _lock(self, number: int, step: int) -> str:
        """Tries to take a partition's lock at the broker, and returns the node that holds it. `step` is the number of
        the lock in the partition's chain. This node becomes the holder if the lock was free.
        """
        prefix = self._topology.receipt_queue("")
        own_id = self._membership.member_list.local.id
        return (
            await self._broker.permanent_locks.acquire(self._lock_name(number, step), f"{prefix}{own_id}")
        ).removeprefix(prefix)

    def _lock_name(self, number: int, step: int) -> str:
        return self._topology.partition_lock_name(f"{number}.{step}")

    def _may_lock(self, number: int) -> bool:
        """Whether this node may lock a free partition: always when it has aggregation groups of it. Otherwise each
        connected node takes its share, and any node may take a partition that stays free for long."""
        now = asyncio.get_running_loop().time()
        if number in self._groups:
            return True
        if now - self._started_at < START_DELAY_S:
            return False
        return (
            self._preferred_node(number) == self._membership.member_list.local.id
            or now - self._unowned_since.setdefault(number, now) > UNOWNED_TIMEOUT_S
        )

    def _preferred_node(self, number: int) -> str:
        """The connected node that should own this partition (rendezvous hashing)."""
        connected = [
            item.id for item in self._membership.member_list.members.values() if self._membership.state_of(item) == "up"
        ]
        nodes = [self._membership.member_list.local.id, *connected]
        return max(nodes, key=lambda node: hashlib.sha256(f"{node} {number}".encode()).digest())

    async def _rebalance(self) -> None:
        """Releases partitions to nodes that joined later, if this node has no aggregation groups of them."""
        own_id = self._membership.member_list.local.id
        parts = [(number, self._preferred_node(number)) for number, owner in self.owners.items() if owner == own_id]
        for number, preferred in parts:
            if preferred == own_id or (number, preferred) in self._released:
                continue
            self._releasing = number
            try:
                if await self._is_empty(number):
                    self._released.add((number, preferred))
                    await self._release(number)
            finally:
                self._releasing = None

    async def _is_empty(self, number: int) -> bool:
        """Whether this node has no aggregation group of a partition, and no message for one is under way."""
        if await self._has_groups(number):
            return False
        are_idle = [await consumer.release_partition(number) for consumer in list(self.consumers)]
        if not all(are_idle) or await self._store.query(aggregates.has_awaited):
            return False
        return not await self._has_groups(number)

    async def _has_groups(self, number: int) -> bool:
        self._groups = await asyncio.to_thread(_group_by_partition, await self._store.query(aggregates.read_group_keys))
        return number in self._groups

    async def _release(self, number: int) -> None:
        """Makes a partition free until a node locks it."""
        self._steps[number] += 1
        await self._broker.permanent_locks.acquire(
            self._lock_name(number, self._steps[number]), self._topology.receipt_queue("")
        )
        del self.owners[number]

    def _report_health(self) -> None:
        """Reports absent nodes that own partitions: the messages of these partitions wait."""
        absent = [
            item
            for item in self._membership.member_list.members.values()
            if self._membership.state_of(item) in ("silent", "stopped")
        ]
        waiting = {item.id: item for item in absent if item.id in self.owners.values() and not self._has_homes}
        reason = "; ".join(self._describe_absent(item) for item in waiting.values())
        names = map(self._membership.member_list.display_name, waiting.values())
        remedies = [FORGET_NODE.of(name=name) for name in names]
        self._health("keys", "degraded" if reason else "up", reason, remedies=remedies)

    def _describe_absent(self, member: GroupMember) -> str:
        count = list(self.owners.values()).count(member.id)
        name = self._membership.member_list.display_name(member)
        return (
            f"{count} of {PARTITION_COUNT} key partitions wait for node {name}, whose store has their groups."
            " Start it or its standby, or forget the node if it will never come back"
        )


def _group_by_partition(keys: Sequence[GroupKey]) -> Mapping[int, Sequence[GroupKey]]:
    return group_by(keys, lambda key: partition_of(order_key(key), PARTITION_COUNT))
