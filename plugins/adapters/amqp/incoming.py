"""Converts a message from an external queue to an Incoming of the bus."""

import hashlib
import logging
import re
from datetime import UTC, datetime
from functools import lru_cache
from typing import Final, Literal

import msgspec
from esb_plugins.adapters.amqp.client import ReceivedMessage
from esb_plugins.adapters.amqp.header_fields import type_of
from esb_plugins.adapters.amqp.properties import Properties
from esb_plugins.adapters.broker_headers import ENCODING_HEADER, PROPERTY, as_bytes, source_properties, valid_media_type
from msgspec.structs import astuple, replace

from esb import ContentType, Decompressor, HeaderType, Incoming, Problem, one_line

MAX_UNPACKED_BYTES: Final = 128 * 1024 * 1024
"""The limit for an unpacked body. It is the largest message that RabbitMQ 3 takes by default."""
MEDIA_TYPES: Final = {
    "zip": "application/zip",
    "zstd": "application/zstd",
    "bzip2": "application/x-bzip2",
    "xz": "application/x-xz",
    **dict.fromkeys(("br", "brotli", "lz4", "lzma", "snappy", "compress"), "application/octet-stream"),
}
"""The compressions that stay packed, each with the media type of such a body."""

log = logging.getLogger("esb.amqp")

MAX_HEADER_CHARS: Final = 16_384
"""Longer headers are dropped."""

COUNT_HEADERS: Final = ("x-delivery-count", "x-acquired-count")
"""The headers that a quorum queue changes at each delivery."""

_PROPERTIES: Final = {
    name.replace("_", "-"): name for name in ("correlation_id", "reply_to", "type", "priority", "expiration")
} | source_properties("timestamp", "message_id", "user_id", "app_id")
_NO_HEADERS: Final[tuple[dict[str, str], dict[str, HeaderType]]] = ({}, {})
_encode_json = msgspec.json.Encoder().encode
_LINE_BREAKS: Final = re.compile(r"[\r\n\0]")


@lru_cache(256)
def split_encoding(content_encoding: str) -> tuple[str, str]:
    """Splits a content encoding into its compression, which may be "", and the rest.

    Spring writes a charset after the compression: `gzip:UTF-8` or `gzip, UTF-8`."""
    first, *rest = re.split(r"[:,]", content_encoding, maxsplit=1)
    coding = first.strip().lower().replace("zlib", "deflate")
    if coding in Decompressor.CODINGS or coding in MEDIA_TYPES:
        return coding, "".join(rest).strip()
    return "", content_encoding


def unpack(body: bytes, coding: str) -> bytes:
    """Unpacks a body in gzip or deflate.

    A body that is declared as gzip but is not packed stays as it is. Raises ValueError."""
    if coding != "deflate" and not b"\x1f\x8b".startswith(body[:2]):
        return body
    pieces = []
    size = 0
    for piece in Decompressor(coding).unpack([body]):
        pieces.append(piece)
        size += len(piece)
        if size > MAX_UNPACKED_BYTES:
            raise ValueError(f"it has more than {MAX_UNPACKED_BYTES} bytes")
    return b"".join(pieces)


def to_incoming(
    queue: str,
    message: ReceivedMessage,
    *,
    can_reject: bool = True,
    keep: Literal["all", "undelivered"] = "all",
    is_repeat: bool = False,
    unpacks: bool = True,
) -> Incoming:
    """Converts a received message to the `Incoming` that the source submits.

    A message with an id gets a source message id, made of queue, id and body, so that a redelivery is recognised as a
    duplicate. Any other message gets a label. `is_repeat` says that the message was submitted before."""
    properties = message.properties
    source_id = None
    digest = b""
    if properties.message_id:
        digest = hashlib.sha256(message.body).digest()
        source_id = f"{queue}/{properties.message_id}/{digest.hex()}"
    headers, types = _convert_headers(queue, properties) if properties.headers or properties.unreadable else _NO_HEADERS
    incoming = Incoming(
        body=message.body,
        headers=headers,
        header_types=types,
        properties=_PROPERTIES,
        about={
            "queue": queue,
            "exchange": message.exchange,
            "routing_key": message.routing_key,
            "redelivered": message.redelivered,
            "message_id": properties.message_id,
            "correlation_id": properties.correlation_id,
            "reply_to": properties.reply_to,
            "type": properties.type,
            "user_id": properties.user_id,
            "app_id": properties.app_id,
            "priority": properties.priority or 0,
            "expiration": properties.expiration and f"{properties.expiration}ms",
            "content_type": properties.content_type,
            "content_encoding": properties.content_encoding,
            "timestamp": None if properties.timestamp is None else parse_timestamp(properties.timestamp),
        },
        source_id=source_id,
        redelivered=message.redelivered,
        label=None if source_id else _label(message),
        can_reject=can_reject,
        media_type=media_type_of(properties.content_type, properties.content_encoding),
        sha256=digest,
        keep=keep,
        maybe_sent=keep != "all" and (is_repeat or message.redelivered),
    )
    if properties.correlation_data:
        incoming = replace(incoming, about={**incoming.about, "correlation_data": properties.correlation_data.hex()})
    if not properties.content_encoding:
        return incoming
    return _unpacked(incoming, message) if unpacks else _still_packed(incoming, properties.content_encoding)


def _label(message: ReceivedMessage) -> str:
    """Returns the address, the properties and the headers of a message, in a form that is equal at each delivery."""
    properties = message.properties
    if properties.headers:
        names = sorted(properties.headers.keys() - COUNT_HEADERS)  # the broker sorts them when it adds a count
        properties = replace(properties, headers={name: properties.headers[name] for name in names}, fields={})
    return repr((message.exchange, message.routing_key, astuple(properties)))


def _still_packed(incoming: Incoming, content_encoding: str) -> Incoming:
    """Returns the message with the name of its compression in a header, where a target finds it."""
    if not (coding := split_encoding(content_encoding)[0]):
        return incoming
    headers = {**incoming.headers, ENCODING_HEADER: coding}
    types = {**incoming.header_types, ENCODING_HEADER: PROPERTY}
    return replace(incoming, headers=headers, header_types=types)


def _unpacked(incoming: Incoming, message: ReceivedMessage) -> Incoming:
    """Returns the message with its body unpacked, or with a problem if the body is damaged.

    A body whose compression esb does not unpack gets the media type of that compression."""
    coding, charset = split_encoding(message.properties.content_encoding)
    if not coding:
        return incoming
    if coding in MEDIA_TYPES:
        return replace(incoming, media_type=MEDIA_TYPES[coding])
    try:
        body = unpack(message.body, coding)
    except ValueError as error:
        return replace(incoming, problem=Problem("M880", f"the body cannot be unpacked as {coding}: {error}"))
    media_type = media_type_of(message.properties.content_type, charset)
    about = {**incoming.about, "content_encoding": charset}
    return replace(incoming, body=body, sha256=b"", media_type=media_type, about=about)


@lru_cache(256)
def media_type_of(content_type: str, content_encoding: str) -> str:
    """Returns the media type with its charset, which libraries such as Spring put into `content_encoding`."""
    media = valid_media_type(content_type)
    with_charset = f"{media}; charset={content_encoding}"
    if ContentType.parse(media).charset or ContentType.parse(with_charset).encoding in ("", "utf-8"):
        return media
    return valid_media_type(with_charset) or media


def _convert_headers(queue: str, properties: Properties) -> tuple[dict[str, str], dict[str, HeaderType]]:
    """Returns the headers and their types: strings unchanged, other values as JSON. Headers that are too long or
    contain a line break or NUL are only there for `pass_headers`, because other protocols could not carry them."""
    headers: dict[str, str] = {}
    types: dict[str, HeaderType] = {}
    dropped = list(properties.unreadable)
    fields = properties.fields
    for name, value in properties.headers.items():
        text = value if isinstance(value, str) else _encode_json(value).decode()
        if len(text) <= MAX_HEADER_CHARS and not _LINE_BREAKS.search(name) and not _LINE_BREAKS.search(text):
            headers[name] = text
            if name in fields:
                types[name] = type_of(fields[name], text, is_header=True)
            continue
        dropped.append(name)
        if not _LINE_BREAKS.search(name):
            field = fields.get(name)
            types[name] = as_bytes(text.encode(), "amqp:S") if field is None else type_of(field, text, is_header=False)
    if dropped:
        types |= {name: HeaderType("lost") for name in dropped if name not in types}
        log.info("queue %s: headers are left behind: %s", queue, one_line(", ".join(dropped)))
    return headers, types


def parse_timestamp(number: int) -> datetime:
    """Converts a timestamp. AMQP uses seconds; a value beyond the year 2106 is read as milli-, micro- or
    nanoseconds."""
    seconds = float(number)
    while seconds > 0xFFFFFFFF:
        seconds /= 1000
    return datetime.fromtimestamp(seconds, UTC)
