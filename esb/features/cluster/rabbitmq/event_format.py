"""An event as an AMQP message. Values that are too long for their usual place travel in headers of esb."""

from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime

import aio_pika
import msgspec
from aio_pika.abc import AbstractIncomingMessage
from msgspec import Struct

MAX_PROPERTY_BYTES = 255
"""Size of a property such as the content type (AMQP 0-9-1, 4.2.5.3)."""
MAX_NAME_BYTES = 128
"""Size of the name of a header (AMQP 0-9-1, 4.2.5.5). aio-pika cuts a longer one."""
FIELD_BYTES = 6
"""Bytes of a header beside its name and its value."""
KEY_HEADER = "esb-key"
"""The header with the key that orders the events."""
MEDIA_HEADER = "esb-content-type"
"""The header with a content type that is too long for the property."""
LONG_NAMES_HEADER = "esb-headers"
"""The header with a JSON object of the headers whose names are too long."""


class BrokerEvent(Struct, frozen=True, kw_only=True):
    """An event at the broker: one ordinary AMQP message, with its topic as routing key and its id as message id."""

    id: str
    topic: str
    body: bytes
    media: str
    headers: Mapping[str, str]
    published: float
    key: str | None = None


def to_message(event: BrokerEvent) -> aio_pika.Message:
    """Converts an event into the AMQP message that is published."""
    long_names = {name: value for name, value in event.headers.items() if len(name.encode()) > MAX_NAME_BYTES}
    headers = {name: value for name, value in event.headers.items() if name not in long_names}
    if long_names:
        headers[LONG_NAMES_HEADER] = msgspec.json.encode(long_names).decode()
    if event.key is not None:
        headers[KEY_HEADER] = event.key
    candidates = (event.media, event.media.partition(";")[0], "")
    media = next(text for text in candidates if len(text.encode()) <= MAX_PROPERTY_BYTES)
    if media != event.media:
        headers[MEDIA_HEADER] = event.media
    return aio_pika.Message(
        event.body,
        headers=headers,  # type: ignore[arg-type]  # str is one of the allowed header types
        content_type=media or None,
        delivery_mode=aio_pika.DeliveryMode.PERSISTENT,
        message_id=event.id,
        timestamp=datetime.fromtimestamp(event.published, UTC),
    )


def header_bytes(message: aio_pika.Message) -> int:
    """The size of the encoded headers."""
    return sum(len(f"{name}{value!s}".encode()) + FIELD_BYTES for name, value in message.headers.items())


def to_event(message: AbstractIncomingMessage) -> BrokerEvent:
    """Converts a received AMQP message into an event."""
    headers = {name: str(value) for name, value in message.headers.items()}
    with suppress(msgspec.DecodeError):  # another program may publish to the exchange
        headers |= msgspec.json.decode(headers.pop(LONG_NAMES_HEADER, "{}"), type=dict[str, str])
    return BrokerEvent(
        id=message.message_id or "",
        topic=message.routing_key or "",
        body=message.body,
        media=headers.pop(MEDIA_HEADER, message.content_type or ""),
        key=headers.pop(KEY_HEADER, None),
        headers=headers,
        published=0.0 if message.timestamp is None else message.timestamp.timestamp(),
    )
