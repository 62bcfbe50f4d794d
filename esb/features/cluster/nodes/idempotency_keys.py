"""Idempotency keys of a group: the node that uses a key first owns it, and a repeat at another node is dropped.

A node requests a key at the key's partition, where one node at a time decides. All nodes receive the decision and store
it, so that any of them can decide next. A request without a reply is repeated.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import accumulate

import msgspec

from esb.clock import wait_for_event
from esb.engine.peers import Disconnected
from esb.engine.store.store import Store
from esb.errors import EsbError, describe
from esb.features.cluster.nodes.lost_keys import LostKeys
from esb.features.cluster.rabbitmq.encrypted_frames import FrameCipher
from esb.features.cluster.rabbitmq.interfaces import Broker, FrameRejected, ReceivedFrame, Unconfirmed
from esb.features.cluster.rabbitmq.topology import PartitionedQueue
from esb.features.cluster.rabbitmq.wire_format import MAX_ANSWER_BYTES, MAX_METADATA_BYTES
from esb.features.cluster.store import cluster_keys
from esb.features.cluster.store.cluster_keys import ClusterKey

log = logging.getLogger("esb.cluster")

MEDIA_TYPE = "application/vnd.esb.keys+msgpack"
MAX_REQUESTED_KEYS = 256
"""Keys that are requested at once."""
RETRY_DELAY_S = 5.0
"""Seconds without a reply after which a key is requested again."""

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[ClusterKey]).decode


def _first_fitting(keys: Mapping[int, ClusterKey]) -> dict[int, ClusterKey]:
    """Returns as many of the first idempotency keys as fit into one message to the broker."""
    offsets = accumulate((len(item.key.encode()) for item in keys.values()), initial=0)
    return {row: keys[row] for row, offset in zip(keys, offsets, strict=False) if offset < MAX_METADATA_BYTES}


@dataclass(eq=False, repr=False)
class IdempotencyKeys:
    """Requests and decides the owners of idempotency keys. `broadcast` sends a message to all nodes, `node_name`
    returns the name of a node, and `decided` is set when waiting messages may continue."""

    _store: Store
    _broker: Broker
    _queues: PartitionedQueue
    _broadcast: Callable[[bytes], Awaitable[None]]
    _node_name: Callable[[str], str]
    _decided: asyncio.Event
    _frames: FrameCipher
    _lost_keys: LostKeys
    _is_waiting: asyncio.Event = field(init=False, default_factory=asyncio.Event)
    _requested: dict[int, float] = field(init=False, default_factory=dict)

    def wake(self) -> None:
        """Wakes the task that asks the cluster about idempotency keys, because a message waits for the answer."""
        self._is_waiting.set()

    async def run(self) -> None:
        """Requests the keys of waiting messages until cancelled."""
        for queue in self._queues.names:
            self._broker.consume(queue, self.on_request, prefetch=2)
        while True:
            await self._wait_for_decider()
            self._is_waiting.clear()
            try:
                has_more = await self._request_owners()
            except EsbError as error:
                log.warning("idempotency keys cannot be requested now: %s", describe(error))
                has_more = False
            if not has_more:
                await wait_for_event(self._is_waiting, RETRY_DELAY_S if self._requested else None)

    async def _wait_for_decider(self) -> None:
        """Waits until it can be decided which node used an idempotency key first.

        That is when the broker is ready, or when this node is the last of its group and decides alone.
        """
        while not self._lost_keys.is_last_node:
            with suppress(TimeoutError):
                async with asyncio.timeout(RETRY_DELAY_S):
                    await self._broker.wait_until_ready()
                return

    async def _request_owners(self) -> bool:
        """Asks the cluster which node first used the idempotency key of each waiting message.

        Returns whether there may be more such keys.
        """
        if await self._store.query(cluster_keys.has_expired):
            await self._store.write(cluster_keys.release_expired)
            self._decided.set()
        now = asyncio.get_running_loop().time()
        self._requested = {row: at for row, at in self._requested.items() if now - at < RETRY_DELAY_S}
        pending = await self._store.query(
            cluster_keys.read_pending, self._store.node, MAX_REQUESTED_KEYS, self._requested
        )
        requested = _first_fitting(pending)
        if pending and self._lost_keys.is_last_node:
            await self.on_decision(_encode(list(pending.values())))
            return True
        frames: dict[str, list[ClusterKey]] = {}
        for item in requested.values():
            if len(item.key.encode()) > MAX_ANSWER_BYTES:
                log.warning("a key of %s is too large for the broker: other nodes do not know it", item.scope)
                await self.on_decision(_encode([item]))
            else:
                frames.setdefault(self._queues.queue_for(f"{item.scope} {item.key}"), []).append(item)
        for queue, keys in frames.items():
            try:
                await self._broker.publish(queue, self._frames.seal(_encode(keys)), MEDIA_TYPE)
            except (FrameRejected, Unconfirmed, Disconnected) as error:
                log.info("%d idempotency keys are requested again: %s", len(keys), error)
        self._requested |= dict.fromkeys(requested, now)
        return len(pending) == MAX_REQUESTED_KEYS or len(requested) < len(pending)

    async def on_request(self, frame: ReceivedFrame) -> None:
        """Decides which node first used each idempotency key of a request, and broadcasts the decision."""
        opened = self._frames.open(frame.body)
        if not opened.is_whole:
            await self._broker.acknowledge(frame)  # the request is repeated
            return
        try:
            keys = _decode(opened.data)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            log.error("a frame of keys cannot be read and is set aside: %s", error)
            await self._broker.discard(frame)
            return
        try:
            claim = partial(cluster_keys.claim_keys, keys=keys, is_lost=self._lost_keys.is_lost)
            await self._broadcast(_encode(await self._store.write(claim)))
        except (EsbError, Disconnected) as error:
            log.info("the request for %d idempotency keys reached no node and is repeated: %s", len(keys), error)
        await self._broker.acknowledge(frame)

    async def on_decision(self, body: bytes) -> None:
        """Stores which node first used each idempotency key, as another node or this one has decided."""
        try:
            keys: Sequence[ClusterKey] = _decode(body)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            log.info("an unreadable message came from another node: %s", error)
            return
        named = [(item, self._node_name(item.node)) for item in keys]
        save = partial(cluster_keys.save_owners, keys=named, node=self._store.node, is_lost=self._lost_keys.is_lost)
        if await self._store.write(save):
            self._decided.set()
