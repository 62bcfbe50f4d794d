"""Receipts with the outcomes of other nodes' deliveries: stored here before the frame is acknowledged, then sent to the
accepting node."""

import asyncio
import itertools
import logging
from collections import OrderedDict, deque
from collections.abc import Callable, Collection, Sequence
from operator import ne

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.engine.peers import Disconnected
from esb.engine.store.outbox.handed_over import MAX_FRAME_BYTES
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import SettlementResult
from esb.engine.store.store import Store
from esb.errors import EsbError, describe
from esb.features.cluster.rabbitmq.encrypted_frames import FrameCipher
from esb.features.cluster.rabbitmq.interfaces import Broker, FrameRejected, Unconfirmed
from esb.features.cluster.rabbitmq.topology import Topology
from esb.features.cluster.rabbitmq.wire_format import (
    MAX_ANSWER_BYTES,
    MAX_FRAME_DELIVERIES,
    RECEIPTS,
    DeliveryReceipt,
    WireDelivery,
)
from esb.features.cluster.store import broker_sent
from esb.groups import group_by

log = logging.getLogger("esb.cluster")

RETRY_DELAY_S = 1.0
"""Seconds before receipts that could not be stored or sent are tried again."""
MAX_CONTENT_BYTES = 14 << 20
"""Size of the request and the response in a receipt. With the other receipts of its frame it stays below 16 MiB."""
MAX_REMEMBERED = 20_000
"""Outcomes that are recognised when their frame is received again."""

_encode = msgspec.msgpack.Encoder(enc_hook=str).encode
_decode = msgspec.msgpack.Decoder(list[DeliveryReceipt]).decode

SendingKey = tuple[str, str, int, int, float]
"""One sending of a delivery: its accepting node, message and row, the number of earlier attempts, and the time at which
an operator released it."""


class PendingReceipt(Struct, frozen=True):
    """A receipt to be stored. `written` is resolved when it is on disk, `on_sent` is called when the accepting node's
    queue has it."""

    node: str
    receipt: DeliveryReceipt
    written: asyncio.Future[SettlementResult]
    on_sent: Callable[[], None]


class ReceiptBundle(Struct, frozen=True):
    """Receipts for one node that were committed together. `on_sent` are called when they are in its queue."""

    number: int
    node: str
    receipts: Sequence[DeliveryReceipt]
    size: int
    on_sent: Sequence[Callable[[], None]] = ()


class Receipts:
    """Stores the outcomes of deliveries that this node has made for other nodes, and sends them to those nodes as
    receipts.

    Its two tasks, `write_pending` and `send_stored`, run until cancelled.
    """

    def __init__(self, store: Store, broker: Broker, topology: Topology, frames: FrameCipher | None = None) -> None:
        self.frames = frames or FrameCipher()
        self._store = store
        self._broker = broker
        self._topology = topology
        self._pending: list[PendingReceipt] = []
        self._unsent: deque[ReceiptBundle] = deque()
        self._sent_numbers: list[int] = []
        self._known: OrderedDict[SendingKey, DeliveryReceipt] = OrderedDict()
        self._arrived = asyncio.Event()
        self._stored = asyncio.Event()

    async def load(self) -> None:
        """Reads the stored receipts of earlier runs, and queues those that were not sent."""
        for number, node, data, sent in await self._store.query(broker_sent.read_receipts):
            bundle = ReceiptBundle(number, node, _decode(data), len(data))
            self._remember(bundle)
            if not sent:
                self._unsent.append(bundle)
        self._stored.set()

    def find(self, node: str, item: WireDelivery) -> DeliveryReceipt | None:
        """Returns the receipt, without the target's response, if this node has already handled this copy of a delivery
        from the broker.
        """
        return self._known.get(sending_key(node, item))

    def add(self, node: str, receipt: DeliveryReceipt, on_sent: Callable[[], None]) -> asyncio.Future[SettlementResult]:
        """Queues a receipt. The future is resolved when it is on disk; `on_sent` is called when the accepting node's
        queue has it. A response that is too large for the broker is left out: the sender learns the outcome only."""
        if receipt.reply is not None and len(receipt.reply) > MAX_ANSWER_BYTES:
            receipt = replace(receipt, reply=None)
        if len(receipt.response or b"") + len(receipt.reply or b"") > MAX_ANSWER_BYTES:
            receipt = replace(receipt, response=None)
        if sum(len(part or b"") for part in (receipt.sent, receipt.response, receipt.reply)) > MAX_CONTENT_BYTES:
            receipt = replace(receipt, sent=None)
        future: asyncio.Future[SettlementResult] = asyncio.get_running_loop().create_future()
        self._pending.append(PendingReceipt(node, receipt, future, on_sent))
        self._arrived.set()
        return future

    async def write_pending(self) -> None:
        """Stores receipts. Receipts that arrive during a transaction are written in the next one."""
        while True:
            await self._arrived.wait()
            self._arrived.clear()
            pending, self._pending = self._pending, []
            sent, self._sent_numbers = self._sent_numbers, []
            if pending:
                await self._commit(pending, sent)

    async def _commit(self, pending: list[PendingReceipt], sent: list[int]) -> None:
        groups = _group_by_node(pending)
        packed = [(items[0].node, _encode([item.receipt for item in items])) for items in groups]
        try:
            numbers = await self._store.write(lambda transaction: broker_sent.add_receipts(transaction, packed, sent))
        except EsbError as error:
            log.warning("receipts could not be saved: %s", describe(error))
            self._sent_numbers += sent
            for item in pending:
                if not item.written.done():
                    item.written.set_exception(error)
            return
        for number, (node, data), items in zip(numbers, packed, groups, strict=True):
            bundle = ReceiptBundle(
                number, node, [item.receipt for item in items], len(data), [item.on_sent for item in items]
            )
            self._remember(bundle)
            self._unsent.append(bundle)
        for item in pending:
            if not item.written.done():
                item.written.set_result(SettlementResult(state="open"))
        self._stored.set()

    def _remember(self, bundle: ReceiptBundle) -> None:
        """Caches receipts, so that a delivery which the broker repeats is recognised. One that was not attempted may
        come again.
        """
        for item in bundle.receipts:
            if item.counts or item.state != "due":
                self._known[sending_key(bundle.node, item)] = replace(
                    item, reply=None, attempt=None, sent=None, response=None
                )
        while len(self._known) > MAX_REMEMBERED:
            self._known.popitem(last=False)

    async def send_stored(self) -> None:
        """Sends the receipts for each node in frames. A node that cannot be reached does not delay the others."""
        while True:
            await self._stored.wait()
            await self._broker.wait_until_ready()
            self._stored.clear()
            waiting, self._unsent = list(self._unsent), deque()
            left: list[ReceiptBundle] = []
            for node, bundles in group_by(waiting, lambda bundle: bundle.node).items():
                left += await self._send_to(node, bundles)
            if left:
                self._unsent.extendleft(reversed(left))
                self._stored.set()
                await asyncio.sleep(RETRY_DELAY_S)

    async def _send_to(self, node: str, bundles: Sequence[ReceiptBundle]) -> Sequence[ReceiptBundle]:
        """Sends receipts to one node. Returns the receipts that were not sent."""
        queue = self._topology.receipt_queue(node)
        while bundles:
            some = _count_fitting(bundles)
            receipts = [item for bundle in bundles[:some] for item in bundle.receipts]
            frame = self.frames.encode_receipts(self._store.node, node, receipts)
            try:
                await self._broker.publish(queue, frame, RECEIPTS)
            except (FrameRejected, Unconfirmed, Disconnected) as error:
                log.info("receipts for node %s are sent again: %s", node, error)
                if isinstance(error, FrameRejected):
                    # A node that never comes back must not delay the frames of others.
                    return [_notify_sent(bundle) for bundle in bundles]
                return bundles
            for bundle in bundles[:some]:
                self._sent_numbers.append(bundle.number)
                _notify_sent(bundle)
            bundles = bundles[some:]
        return bundles


def erase_receipts(transaction: Transaction, uids: Collection[str]) -> int:
    """Removes requests, responses and reasons from the stored receipts of these messages. Returns how many had any.
    The outcomes stay, so that a repeated frame is still recognised."""
    if not uids:
        return 0
    changed: dict[int, bytes] = {}
    count = 0
    for number, _, data, _ in broker_sent.read_receipts(transaction.db):
        before = _decode(data)
        after = [_without_content(item) if item.uid in uids else item for item in before]
        if after != before:
            changed[number] = _encode(after)
            count += sum(map(ne, before, after))
    broker_sent.replace_receipts(transaction, changed)
    return count


def _without_content(item: DeliveryReceipt) -> DeliveryReceipt:
    return replace(item, reason="", note="", reply=None, attempt=None, shadow_answer=None, sent=None, response=None)


def _group_by_node(pending: Sequence[PendingReceipt]) -> Sequence[Sequence[PendingReceipt]]:
    """The receipts by node, in groups that fit into a frame: the responses of targets may be large."""
    groups: list[list[PendingReceipt]] = []
    last: dict[str, tuple[list[PendingReceipt], int]] = {}
    for item in pending:
        group, size = last.get(item.node, ([], 0))
        if not group or len(group) >= MAX_FRAME_DELIVERIES or size >= MAX_FRAME_BYTES:
            group = []
            size = 0
            groups.append(group)
        group.append(item)
        last[item.node] = group, size + len(_encode(item.receipt))
    return groups


def _count_fitting(bundles: Sequence[ReceiptBundle]) -> int:
    """How many bundles fit into one frame: at least the first one."""
    counts = itertools.accumulate(len(bundle.receipts) for bundle in bundles)
    sizes = itertools.accumulate(bundle.size for bundle in bundles)
    fits = [
        count <= MAX_FRAME_DELIVERIES and size <= MAX_FRAME_BYTES for count, size in zip(counts, sizes, strict=True)
    ]
    return max(1, sum(fits))


def sending_key(node: str, item: WireDelivery | DeliveryReceipt) -> SendingKey:
    return node, item.uid, item.row, item.attempts, item.since


def _notify_sent(bundle: ReceiptBundle) -> ReceiptBundle:
    """Calls the `on_sent` callbacks of a bundle."""
    for sent in bundle.on_sent:
        sent()
    return replace(bundle, on_sent=())
