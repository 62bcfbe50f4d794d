"""The node that owns the counters of a group: the first that needs one, by a permanent lock.

Requests and replies are broadcasts. Another node takes the next lock only after an operator has removed the owner from
the group; it has no numbers then, and waits until an operator sets them.
"""

import asyncio
import logging
from functools import partial
from typing import Final
from uuid import uuid4

import msgspec
from msgspec import Struct

from esb.engine.bus import Bus
from esb.engine.peers import Disconnected
from esb.engine.store.counter_guards import read_owner
from esb.engine.store.store import Store
from esb.errors import Busy, DecodeError, EsbError, describe
from esb.features.cluster.nodes.group_node import GroupNode
from esb.features.cluster.nodes.membership import Membership
from esb.features.cluster.rabbitmq.broker import RabbitMQBroker
from esb.features.cluster.rabbitmq.connect import CONNECTION_ERRORS, raise_if_cancelled
from esb.features.cluster.rabbitmq.topology import Topology
from esb.features.counters import numbers
from esb.features.counters.requests import CounterReply, CounterRequest, Merge, serve
from esb.remedies import FORGET_NODE

log = logging.getLogger("esb.cluster")

CHECK_INTERVAL_S: Final = 0.5
"""Seconds between two checks that a store with counters has the lock: the broker may have lost it."""
CLAIM_DELAY_S: Final = 1.5
"""Seconds for which a node without counters leaves the first lock to a node that has some."""
REPLY_TIMEOUT_S: Final = 5.0


class OwnerCall(Struct, frozen=True):
    """A broadcast request to the node that owns the counters, which is `owner`."""

    id: str
    owner: str
    request: CounterRequest


class OwnerReply(Struct, frozen=True):
    """The reply of the node that owns the counters (`owner`) to the `OwnerCall` with this id."""

    id: str
    owner: str
    reply: CounterReply


class NodeOwner:
    """Finds the node that owns the counters, and sends it requests.

    It implements `CounterOwner` for a node of a group.
    """

    def __init__(self, store: Store, broker: RabbitMQBroker, topology: Topology, membership: Membership) -> None:
        self._store = store
        self._broker = broker
        self._topology = topology
        self._membership = membership
        self._members = membership.member_list
        self._owner = ("", 0)
        """The holder of the lock, and the connection on which that was read."""
        self._saved_owner: str | None = None
        self._resolving = asyncio.Lock()
        self._pending: dict[str, asyncio.Future[CounterReply]] = {}
        membership.message_handlers |= {"count": self._on_call, "counted": self._on_result}

    async def is_here(self) -> bool:
        return await self._find_owner() == self._store.node

    async def request(self, request: CounterRequest) -> CounterReply:
        owner = await self._find_owner()
        if owner == self._store.node:
            return await self._store.write(partial(serve, request=request))
        call = OwnerCall(uuid4().hex, owner, request)
        name = self._members.name_of(owner)
        future: asyncio.Future[CounterReply] = asyncio.get_running_loop().create_future()
        self._pending[call.id] = future
        try:
            await self._membership.broadcast("count", msgspec.msgpack.encode(call))
            async with asyncio.timeout(REPLY_TIMEOUT_S):
                return await future
        except Disconnected as error:
            raise Busy("the broker is not available") from error
        except TimeoutError:
            hint = "Start it or its standby, or forget the node if it will never come back"
            raise Busy(f"node {name} has them and does not respond. {hint}").with_remedies(
                FORGET_NODE.of(name=name)
            ) from None
        finally:
            del self._pending[call.id]

    async def run(self) -> None:
        """Checks regularly that this node still owns the counters that its store has, until cancelled. It keeps their
        lock, or sends its last numbers to the node that has the lock now.
        """
        while True:
            await self._broker.wait_until_ready()
            try:
                if await self._known_owner() == self._store.node:
                    owner = await self._find_owner()
                    if owner != self._store.node:
                        await self._pass_on(owner)
            except EsbError as error:
                log.info("the owner of the counters cannot be confirmed now: %s", describe(error))
            raise_if_cancelled()
            await asyncio.sleep(CHECK_INTERVAL_S)

    async def _pass_on(self, owner: str) -> None:
        counters = {item.name: item.last for item in await self._store.query(numbers.read_counters)}
        if not (await self.request(Merge(self._members.local.name, counters))).refusal:
            await self._save_owner(owner)
            log.error("node %s has the counters now. Check them with esb counters", self._members.name_of(owner))

    async def _known_owner(self) -> str:
        if self._saved_owner is None:
            self._saved_owner = await self._store.query(read_owner)
        return self._saved_owner

    async def _save_owner(self, owner: str) -> None:
        await self._store.write(partial(numbers.save_owner, node=owner))
        self._saved_owner = owner

    async def _find_owner(self) -> str:
        """Returns the node that owns the counters. It is read anew on each connection, because a node may be removed
        while it is disconnected.
        """
        async with self._resolving:
            if not self._broker.connected:
                raise Busy("the broker is not available")
            owner, read_on = self._owner
            connection = self._broker.permanent_locks.connection_count
            if not owner or read_on != connection or self._members.is_forgotten(owner):
                try:
                    self._owner = (await self._resolve(), connection)
                except (*CONNECTION_ERRORS, TimeoutError) as error:
                    raise Busy(f"the broker does not name their owner: {describe(error)}") from error
            return self._owner[0]

    async def _resolve(self) -> str:
        """Finds the node that owns the counters: the holder of the last of their numbered locks at the broker. This
        node takes the next lock if there is none, or if its holder was removed.
        """
        me = self._store.node
        known = await self._known_owner()
        holders: list[str] = []
        while await self._broker.permanent_locks.is_held(self._lock_name(len(holders))):
            holders.append(await self._lock(len(holders)))
        if not holders and known != me:
            if known and not self._members.is_forgotten(known):
                self._members.add_missing(known)
                raise Busy(f"node {self._members.name_of(known)} has them and is not connected")
            await asyncio.sleep(CLAIM_DELAY_S)
        if not holders or self._members.is_forgotten(holders[-1]):
            holders.append(await self._lock(len(holders)))
        if holders[-1] == me:
            await self._store.write(partial(numbers.take_over, had_owner=len(holders) > 1))
            self._saved_owner = me
        elif known not in (me, holders[-1]):
            await self._save_owner(holders[-1])
        self._members.add_missing(holders[-1])
        return holders[-1]

    async def _lock(self, step: int) -> str:
        """Tries to take the counters' lock with the number `step`, and returns its holder: this node if it was free."""
        prefix = self._topology.receipt_queue("")
        holder = await self._broker.permanent_locks.acquire(self._lock_name(step), prefix + self._store.node)
        return holder.removeprefix(prefix)

    def _lock_name(self, step: int) -> str:
        return self._topology.partition_lock_name(f"counters.{step}")

    async def _on_call(self, body: bytes) -> None:
        call = _decode(OwnerCall, body)
        if call.owner != self._owner[0]:
            self._owner = ("", 0)
        if call.owner != self._store.node:
            return
        try:
            is_here = await self.is_here()
            reply = await self.request(call.request) if is_here else CounterReply(refusal="the counters have moved")
        except EsbError as error:
            reply = CounterReply(refusal=f"node {self._members.local.name} has the counters, but: {error}")
        await self._membership.broadcast("counted", msgspec.msgpack.encode(OwnerReply(call.id, call.owner, reply)))

    async def _on_result(self, body: bytes) -> None:
        """Passes the owner's reply to the call that waits for it. Every node records the owner, so that it does not
        begin at 1 if it runs alone one day.
        """
        result = _decode(OwnerReply, body)
        future = self._pending.get(result.id)
        if future is not None and result.reply.refusal:
            self._owner = ("", 0)
        if future is not None and not future.done():
            future.set_result(result.reply)
        if self._saved_owner == "" and result.owner != self._store.node:
            await self._save_owner(result.owner)


def join_nodes(bus: Bus) -> NodeOwner:
    """Returns the connection to the owner of the counters for a bus on a broker."""
    node = bus.cluster.node
    membership = bus.cluster.membership
    assert isinstance(node, GroupNode)
    assert isinstance(membership, Membership)
    return NodeOwner(bus.store, node.broker, node.topology, membership)


def _decode[S: (OwnerCall, OwnerReply)](kind: type[S], body: bytes) -> S:
    try:
        return msgspec.msgpack.decode(body, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise DecodeError(f"not a message about counters: {error}", code="M297") from error
