"""Routes messages to the node that owns the state of their order key.

Any node accepts a message. In front of a step with state, the message ends at that node with a delivery to its own
route. This delivery passes through the partition queue of the key like any other, and becomes a message of the owner.
"""

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.engine.delivery.delivery_builder import NeedsAttention
from esb.engine.routing.planner import Planner
from esb.engine.staged.aggregation_state import Arrival
from esb.engine.store.outbox.facts import Stage
from esb.engine.store.outbox.rows import MESSAGE_CELLS, PendingWrite, add_messages, pack
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import MessageKind, NewDelivery, NewMessage, StoredDelivery
from esb.engine.store.sqlite.uid_index import ROW_OF_UID
from esb.engine.store.staged.key_owners import KEY_OWNER_PREFIX, forwarded_id
from esb.engine.store.store import Store
from esb.errors import Unavailable
from esb.features.cluster.nodes.consumer import DeliveryConsumer
from esb.features.cluster.owner_targets import LOCK_POLL_S, order_key
from esb.features.cluster.rabbitmq.interfaces import ReceivedFrame
from esb.features.cluster.rabbitmq.topology import PartitionedQueue
from esb.plugin.remote_steps import Answer
from esb.plugin.targets import Receipt
lazy from esb.features.cluster.nodes.key_partitions import KeyPartitions

_ANSWER = "INSERT INTO answer (message, step, target, about, data) VALUES (?, ?, ?, ?, ?)"
_KNOWN = f"SELECT b.sha256 FROM message m LEFT JOIN body b ON b.id = m.body WHERE m.id = {ROW_OF_UID}"


MAX_RELEASE_CHECKS = 40
"""Checks of whether received deliveries have ended, before releasing a partition is given up."""
_MESSAGE_VALUE = "message"


def accept_message(transaction: Transaction, new: NewMessage, answers: Mapping[int, Mapping[str, Answer]]) -> bool:
    """Stores a message with the answers that its steps have had, unless it is here already. False when the stored one
    has another body."""
    stored = transaction.db.execute(_KNOWN, (new.uid,)).fetchone()
    if stored is not None:
        (sha256,) = stored
        return sha256 in (None, new.body.sha256)
    chunk = PendingWrite(None, None)
    add_messages(chunk, [new], transaction.numbers, transaction.now)
    row = MESSAGE_CELLS.read(chunk.messages[0]).id
    transaction.insert([chunk])
    stored = [
        (row, step, target, item.about, pack(item))
        for step, step_answers in answers.items()
        for target, item in step_answers.items()
    ]
    transaction.db.executemany(_ANSWER, stored)
    return True


class ForwardedState(Struct, frozen=True, kw_only=True):
    """How far a message was processed before it is forwarded to the node that owns its key.

    It travels with the message's body and headers. `step` is the next step to run.
    """

    step: str
    made: MessageKind
    caller: str
    source: dict[str, Any]
    trace: bytes
    answers: dict[int, dict[str, Answer]]


_encode = msgspec.json.Encoder(enc_hook=str).encode
_decode = msgspec.json.Decoder(ForwardedState).decode


def delivery_to_key_owner(arrival: Arrival) -> NewDelivery | None:
    """The delivery that forwards a message to the node that owns its key. None when the message is there already or
    needs no forwarding. A message whose key has a former spelling goes to the owner of that spelling first."""
    row = arrival.row
    is_forwarded = Stage.parse(arrival.row.stage).kind == "fold-here"
    name = arrival.name if is_forwarded else arrival.former or arrival.name
    if (is_forwarded and arrival.former is None) or arrival.planner.route.steps[arrival.stop].step.of_parts:
        return None
    sent = ForwardedState(
        step=name.step,
        made=row.made,
        caller=row.caller,
        source=dict(row.source),
        trace=row.trace,
        answers={step: dict(by_target) for step, by_target in row.answers.items()},
    )
    values = {_MESSAGE_VALUE: _encode(sent).decode()}
    return NewDelivery(target=f"{KEY_OWNER_PREFIX}{row.route}", order_key=order_key(name), values=values)


class PartitionedConsumer(DeliveryConsumer):
    """Consumes those queues of a route whose partitions this node owns."""

    def __init__(self, *arguments: Any, partitions: KeyPartitions) -> None:
        super().__init__(*arguments)
        self._partitions = partitions
        partitions.consumers.add(self)

    def _may_consume(self, queue: str) -> bool:
        return self._is_draining or self._partitions.may_consume(queue)

    async def release_partition(self, number: int) -> bool:
        """Stops consuming a partition. Returns whether everything received from it has ended."""
        if self._is_draining:
            return False
        for queue in [queue for queue in self._consumed if queue.endswith(f".{number}")]:
            self._consumed.discard(queue)
            await self._broker.stop(queue)
        for _ in range(MAX_RELEASE_CHECKS):
            if not self._unpacking_count and self._frames.idle:
                return True
            await asyncio.sleep(LOCK_POLL_S)
        return False

    def owns(self, key: str) -> bool | None:
        """Whether this node owns a key; None while that is not known."""
        queue = PartitionedQueue(self.queues).queue_for(key)
        return self._partitions.owns(queue) if self._partitions.is_known(queue) else None

    async def on_frame(self, frame: ReceivedFrame) -> None:
        """Processes a frame if this node still owns its partition, and otherwise leaves it to the new owner. This node
        may have been removed from the group while it was disconnected.
        """
        if self._is_draining or await self._partitions.confirm_owned(frame.queue):
            await super().on_frame(frame)
        else:
            self._consumed.discard(frame.queue)
            await self._broker.cancel(frame.queue)


@dataclass(eq=False, repr=False)
class KeyOwnerSender:
    """Sends the messages of a route to the nodes that own their keys. It runs at one of them: a delivery succeeds when
    its message is in this node's store."""

    _store: Store
    _current_planner: Callable[[str], Planner | None]
    _staged: asyncio.Event
    _owns_key: Callable[[str], bool | None]

    async def send(self, row: StoredDelivery, task: asyncio.Task[Any]) -> Receipt | None:
        """Accepts the message at this node. The same message is accepted once, however often it arrives."""
        if row.row > 0:
            self._refuse_large(row)
        await self._accept(row, self._store)
        self._staged.set()
        return None

    def _refuse_large(self, row: StoredDelivery) -> None:
        """Refuses a delivery that is too large for the broker, unless this node owns its key."""
        owns = self._owns_key(row.order_key or "")
        if owns is None:
            raise Unavailable("it is not known now which node gathers the messages with this key")
        if not owns:
            raise NeedsAttention(
                f"{row.size} bytes are too many for the broker, so the message cannot reach the node that gathers the "
                "messages with its key"
            )

    async def _accept(self, row: StoredDelivery, store: Store) -> None:
        sent = _decode(row.values[_MESSAGE_VALUE])
        planner = self._current_planner(row.route)
        stops: Mapping[str, int] = (
            {} if planner is None else {planner.route.step_name(stop): stop for stop in planner.route.stops}
        )
        if planner is None or sent.step not in stops:
            raise Unavailable(
                f"the node that has its key runs no route {row.route} with {sent.step}. "
                "Apply the same configuration on all nodes"
            )
        data = await store.body_rows.read(row.body_id) if row.content is None else row.content
        body = replace(await store.bodies.write(data), media=row.media)
        new = NewMessage(
            uid=forwarded_id(row.id),
            made=sent.made if sent.made in ("part", "gathered") else "route",
            route=row.route,
            accepted_at=row.accepted_at,
            body=body,
            headers=row.headers,
            source=sent.source,
            caller=sent.caller,
            stage=str(Stage("fold-here", str(stops[sent.step]))),
            trace=sent.trace,
            config_hash=planner.route.config_hash,
        )
        if not await store.write(lambda transaction: accept_message(transaction, new, sent.answers)):
            raise NeedsAttention("conflict: an earlier message has the same idempotency key and another body")
