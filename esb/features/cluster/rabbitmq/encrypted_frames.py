"""Frames and control messages with `[bus] encrypt`: a mark, then the MessagePack array `[outline, sealed]`.

`sealed` is the whole frame, encrypted. `outline` is the same frame without anything of a message's content. A node that
lacks the key uses the outline to return deliveries to their accepting node, to record outcomes and to see heartbeats.
"""

import time
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.errors import StoreCorrupt
from esb.features.cluster.rabbitmq import control_messages, wire_format
from esb.features.cluster.rabbitmq.control_messages import NodeHeartbeat
from esb.features.cluster.rabbitmq.wire_format import DeliveryFrame, DeliveryReceipt, ReceiptFrame, WireDelivery
from esb.keys import Key, Keys
from esb.message.cipher import BYTES_MARK, BYTES_PREFIX, NO_CIPHER, Cipher, KeyedCipher
from esb.message.csv.joined_rows import DeliveryRows

MARK: Final = b"\xc1"
"""No MessagePack begins with this byte."""
HEALTH_COMPONENT: Final = "broker.encryption"
CODE: Final = "S670"
RECOVERY_S: Final = 30.0
"""Seconds without an unreadable frame after which health is up again. Every node sends a heartbeat more often."""
UNREADABLE_REASON: Final = "another node has encrypted the reason with a key that this node lacks"


class EncryptedFrame(Struct, frozen=True, array_like=True):
    """A frame for the broker, encrypted (`sealed`), and a plain copy without any content of messages (`outline`)."""

    outline: bytes
    sealed: bytes


class OpenedFrame(Struct, frozen=True):
    """A received frame after decryption. Without the key, `data` is only its outline, which has no message content.

    `key_id` is empty for a frame that was not encrypted.
    """

    data: bytes
    is_whole: bool = True
    key_id: str = ""


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(EncryptedFrame).decode


class FrameCipher:
    """Encodes and decodes all that a node exchanges with others. It reads plain frames too, so that the nodes of a
    group can get their key one after the other. `health` receives a component, its state and the reason."""

    def __init__(self, cipher: Cipher = NO_CIPHER, health: Callable[[str, str, str], None] = lambda *_: None) -> None:
        self._cipher = cipher
        self._health = health
        self._key_of_node: dict[str, str] = {}
        self._failed_at: float | None = None

    def encode_deliveries(self, node: str, target: str, deliveries: Sequence[WireDelivery]) -> bytes:
        frame = wire_format.encode_deliveries(node, target, deliveries)
        if not self._cipher.is_on:
            return frame
        outline = wire_format.encode_deliveries(node, target, [_delivery_outline(item) for item in deliveries])
        return _seal(self._cipher, frame, outline)

    def decode_deliveries(self, data: bytes) -> tuple[DeliveryFrame, bool]:
        """The frame, and whether its deliveries have their content. Raises DecodeError."""
        opened = self.open(data)
        frame = wire_format.decode_deliveries(opened.data)
        # A frame without deliveries only tests its queue. An old plain frame must not switch encryption off again.
        if opened.is_whole and frame.deliveries and (opened.key_id or frame.node not in self._key_of_node):
            self._key_of_node[frame.node] = opened.key_id
        return frame, opened.is_whole

    def encode_receipts(self, node: str, accepting_node: str, receipts: Sequence[DeliveryReceipt]) -> bytes:
        """Encodes a frame of receipts for `accepting_node`. It is encrypted with the key of the deliveries that came
        from there, because that node may not have this node's first key yet.
        """
        frame = wire_format.encode_receipts(node, receipts)
        cipher = self._cipher_for(accepting_node)
        if not cipher.is_on:
            return frame
        return _seal(cipher, frame, wire_format.encode_receipts(node, [_receipt_outline(item) for item in receipts]))

    def _cipher_for(self, node: str) -> Cipher:
        if (key_id := self._key_of_node.get(node)) == "":
            return NO_CIPHER
        key = self._cipher.keys.find(key_id or "")  # None also after the key has left the secret
        return self._cipher if key is None else _cipher_with(key)

    def decode_receipts(self, data: bytes) -> ReceiptFrame:
        """Decrypts and decodes a frame of receipts. Without the key they have only the outcomes. Raises DecodeError."""
        return wire_format.decode_receipts(self.open(data).data)

    def seal(self, data: bytes, kind: str = "") -> bytes:
        """Encrypts a request for idempotency keys, or a control message of this kind.

        Only heartbeats also get a plain part (the outline) for nodes without the key: a node that saw no others would
        decide alone what the group has to decide.
        """
        if not self._cipher.is_on or not data:
            return data
        if kind != "news":
            return _seal(self._cipher, data, b"")
        news = control_messages.decode(NodeHeartbeat, data)
        return _seal(self._cipher, data, control_messages.encode(replace(news, notices=(), group_key=b"")))

    def seal_with(self, data: bytes, outline: bytes) -> bytes:
        """Encrypts a record, and attaches `outline` as the plain part that a node without the key can read."""
        return _seal(self._cipher, data, outline) if self._cipher.is_on else data

    def open(self, data: bytes) -> OpenedFrame:
        """Decrypts a frame. If that fails, it reports this to health, and returns only the frame's plain part (its
        outline).
        """
        if not data.startswith(MARK):
            return OpenedFrame(data)
        try:
            envelope = _decode(data[len(MARK) :])
        except msgspec.DecodeError:
            return OpenedFrame(data)  # the caller's decoder refuses it
        key_id = envelope.sealed[len(BYTES_MARK) : BYTES_PREFIX].hex()
        if not envelope.sealed.startswith(BYTES_MARK) or self._cipher.keys.find(key_id) is None:
            self._report(f"another node encrypts with the key {key_id}, which [bus] encrypt of this node lacks")
            return OpenedFrame(envelope.outline, is_whole=False)
        try:
            whole = self._cipher.open(envelope.sealed)
        except StoreCorrupt:
            self._report("an encrypted frame was changed on its way")
            return OpenedFrame(envelope.outline, is_whole=False)
        if self._failed_at is not None and time.monotonic() - self._failed_at > RECOVERY_S:
            self._failed_at = None
            self._health(HEALTH_COMPONENT, "up", "")
        return OpenedFrame(whole, key_id=key_id)

    def _report(self, problem: str) -> None:
        self._failed_at = time.monotonic()
        self._health(HEALTH_COMPONENT, "degraded", f"{CODE} {problem}: its deliveries are returned to their node")


@lru_cache(maxsize=8)
def _cipher_with(key: Key) -> Cipher:
    return KeyedCipher(Keys((key,)))


def _seal(cipher: Cipher, frame: bytes, outline: bytes) -> bytes:
    return MARK + _encode(EncryptedFrame(outline, cipher.seal(frame)))


def _delivery_outline(item: WireDelivery) -> WireDelivery:
    return WireDelivery(
        row=item.row,
        uid=item.uid,
        nr=item.nr,
        round=item.round,
        route=item.route,
        made=item.made,
        accepted_at=item.accepted_at,
        since=item.since,
        attempts=item.attempts,
        maybe_sent=item.maybe_sent,
        expires=None,
        headers={},
        values={},
        media="",
        head=0,
        body=b"",
        due=item.due,
    )


def _receipt_outline(item: DeliveryReceipt) -> DeliveryReceipt:
    return DeliveryReceipt(
        row=item.row,
        uid=item.uid,
        attempts=item.attempts,
        state=item.state,
        after=item.after,
        reason=item.reason and UNREADABLE_REASON,
        counts=item.counts,
        maybe_sent=item.maybe_sent,
        decides=item.decides,
        since=item.since,
        leaves_batch=item.leaves_batch,
        due=item.due,
        stated_cause=item.stated_cause,
        left_rows=item.left_rows,
        part=_rows_outline(item.part),
    )


def _rows_outline(rows: DeliveryRows | None) -> DeliveryRows | None:
    """Returns which rows a part has, without anything that comes from their content."""
    if rows is None or rows.layout is None:
        return None
    return replace(rows, layout=replace(rows.layout, checksum=0), order_keys=(), notes=())
