"""The wire format between nodes, version 1: MessagePack arrays, many deliveries (or receipts) of one queue in a frame.

A frame of deliveries is `[version, node, target, [delivery, ...]]`, one of receipts `[version, node, [receipt, ...]]`.
A later version adds fields at the end of an array. An older frame is read with the defaults of those fields, a newer
one is refused.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Protocol

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.engine.store.records import AttemptRecord, DeliveryState, MessageKind, ShadowAnswer, StoredDelivery
from esb.errors import DecodeError
from esb.message.causes import Cause, derive_facts, received_cause
from esb.message.csv.joined_rows import DeliveryRows

VERSION = 1
DELIVERIES = "application/vnd.esb.deliveries+msgpack"
RECEIPTS = "application/vnd.esb.receipts+msgpack"
MAX_FRAME_DELIVERIES = 256
"""Deliveries of one frame."""
MAX_METADATA_BYTES = 2 << 20
"""Approximate size of all headers, values and keys of one frame."""
MAX_ANSWER_BYTES = 8 << 20
"""Largest response of a target that is sent to another node. RabbitMQ 4 refuses messages over 16 MiB and closes the
channel."""


class WireDelivery(Struct, frozen=True, array_like=True):
    """One delivery on the wire: its row at the accepting node, and everything that a lane needs. Times are seconds
    since the epoch."""

    row: int
    uid: str
    nr: int
    round: int
    route: str
    made: MessageKind
    accepted_at: float
    since: float
    attempts: int
    maybe_sent: bool
    expires: float | None
    headers: Mapping[str, str]
    values: Mapping[str, str]
    media: str
    head: int
    body: bytes
    order_key: str | None = None
    batch: str = ""
    is_released: bool = False
    due: float = 0.0
    question: str = ""


class DeliveryFrame(Struct, frozen=True, array_like=True):
    """Deliveries for one target from one accepting node, whose outbox keeps them until the receipts arrive."""

    version: int
    node: str
    target: str
    deliveries: Sequence[WireDelivery]


class DeliveryReceipt(Struct, frozen=True, array_like=True):
    """The outcome of one delivery. Its state "due" asks for another sending. An outcome of an older sending
    is ignored."""

    row: int
    uid: str
    attempts: int
    """Identifies the sending that the outcome belongs to."""
    state: DeliveryState
    after: float = 0.0
    """With the state "due": the seconds until the next sending."""
    reason: str = ""
    counts: bool = True
    """False when nothing was attempted."""
    maybe_sent: bool = False
    note: str = ""
    reply: bytes | None = None
    decides: bool = True
    attempt: AttemptRecord | None = None
    since: float = 0.0
    """The time at which an operator released the delivery; attempts count from then."""
    shadow_answer: ShadowAnswer | None = None
    leaves_batch: bool = False
    due: float = 0.0
    """Identifies which of several sendings without an attempt this was; 0 when unknown."""
    sent: bytes | None = None
    response: bytes | None = None
    stated_cause: str | None = None
    """None from an older node, whose facts are only in its texts."""
    left_rows: Mapping[int, bool] | None = None
    deletion: tuple[int, Sequence[bytes]] | None = None
    row_notes: tuple[str, ...] = ()
    part: DeliveryRows | None = None
    """The rows that were sent, for a part of many rows. Its accepting node may have divided it meanwhile."""

    @property
    def cause(self) -> Cause:
        return received_cause(self.stated_cause, "delivery", self.state, self.reason)

    def attempt_at(self, node: str) -> AttemptRecord | None:
        """The failed attempt, as the accepting node stores it."""
        attempt = self.attempt
        if attempt is not None and self.stated_cause is None:
            attempt = replace(attempt, batch=derive_facts("attempt", attempt.code, attempt.params.get("text", "")).link)
        return None if attempt is None else replace(attempt, node=node)


class ReceiptFrame(Struct, frozen=True, array_like=True):
    """Receipts for one node, from the node that delivered."""

    version: int
    node: str
    receipts: Sequence[DeliveryReceipt]


class Versioned(Protocol):
    """A decoded frame or control message that states the version of its format."""

    @property
    def version(self) -> int: ...


_encode = msgspec.msgpack.Encoder(enc_hook=str).encode
_decode_deliveries = msgspec.msgpack.Decoder(DeliveryFrame).decode
_decode_receipts = msgspec.msgpack.Decoder(ReceiptFrame).decode


def metadata_bytes(delivery: StoredDelivery) -> int:
    """The size of a delivery's fields whose length depends on the sender, without the body."""
    return len(_encode((delivery.headers, delivery.values, delivery.order_key, delivery.media)))


def to_wire(delivery: StoredDelivery, body: bytes) -> WireDelivery:
    """The delivery as it is sent to the broker."""
    return WireDelivery(
        row=delivery.row,
        uid=delivery.uid,
        nr=delivery.nr,
        round=delivery.round,
        route=delivery.route,
        made=delivery.made,
        accepted_at=delivery.accepted_at,
        since=delivery.since,
        attempts=delivery.attempts,
        maybe_sent=delivery.maybe_sent,
        expires=delivery.expires,
        headers=delivery.headers,
        values=delivery.values,
        media=delivery.media,
        head=delivery.head,
        body=body,
        order_key=delivery.order_key,
        batch=delivery.batch,
        is_released=delivery.is_released,
        due=delivery.due,
        question=delivery.question,
    )


def from_wire(item: WireDelivery, target: str, number: int) -> StoredDelivery:
    """The delivery as a lane of the receiving node gets it. `number` takes the place of its row."""
    return StoredDelivery(
        row=number,
        message=0,
        uid=item.uid,
        route=item.route,
        target=target,
        nr=item.nr,
        round=item.round,
        made=item.made,
        accepted_at=item.accepted_at,
        due=0.0,
        order_key=item.order_key,
        attempts=item.attempts,
        crashes=0,
        maybe_sent=item.maybe_sent,
        expires=item.expires,
        headers=item.headers,
        values=item.values,
        media=item.media,
        size=len(item.body),
        head=item.head,
        content=item.body,
        since=item.since,
        batch=item.batch,
        is_released=item.is_released,
        question=item.question,
    )


def encode_deliveries(node: str, target: str, deliveries: Sequence[WireDelivery]) -> bytes:
    """A frame of deliveries as bytes."""
    return _encode(DeliveryFrame(VERSION, node, target, deliveries))


def decode_deliveries(data: bytes) -> DeliveryFrame:
    """Decodes a frame of deliveries. Raises DecodeError for other content and for a newer version."""
    return decode_versioned(_decode_deliveries, data, "frame of deliveries")


def encode_receipts(node: str, receipts: Sequence[DeliveryReceipt]) -> bytes:
    """A frame of receipts as bytes."""
    return _encode(ReceiptFrame(VERSION, node, receipts))


def decode_receipts(data: bytes) -> ReceiptFrame:
    """Decodes a frame of receipts. Raises DecodeError for other content and for a newer version."""
    return decode_versioned(_decode_receipts, data, "frame of receipts")


def decode_versioned[F: Versioned](decode: Callable[[bytes], F], data: bytes, name: str, version: int = VERSION) -> F:
    """Decodes `data`, and checks its version. Raises DecodeError for other bytes, and for a version newer than
    `version`.
    """
    try:
        found = decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise DecodeError(f"not a {name}: {error}", code="M297") from error
    if found.version > version:
        raise DecodeError(
            f"a {name} of version {found.version} came from a newer esb: this esb reads {version}. Upgrade this node",
            code="M297",
        )
    return found
