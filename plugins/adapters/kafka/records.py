"""Converts between the records of Kafka and messages. Keys and headers are bytes there, and texts here."""

import re
from base64 import b64decode, b64encode
from collections import Counter
from collections.abc import Sequence
from datetime import UTC, datetime
from operator import methodcaller
from typing import Any, Final

import msgspec
from esb_plugins.adapters.broker_headers import source_properties, valid_media_type
lazy from confluent_kafka import Message

from esb import HeaderType, Incoming, PassedHeader, Position, Problem

TOMBSTONE: Final = "application/x-kafka-tombstone"
"""The media type of the empty message that stands for a record without a value."""
BINARY: Final = "base64:"
"""Begins the text of bytes that are no text. Alone it stands for an empty key, and for a header without a value."""
KEY: Final = 'has(source.tombstone) ? source.?key.orValue("") : ""'
"""The expression for the key of a record. Other sources mean something else by `source.key`."""
NAMES_HEADER: Final = "kafka-header-names"
"""A JSON object with the names in the record of those headers that have another name in the message."""
MAX_TIME_MS: Final = 253_402_300_800_000
"""The end of the year 9999."""

RecordHeaders = list[tuple[str, str | bytes | None]]

_PROPERTIES: Final = source_properties("timestamp")
_UNREADABLE: Final[RecordHeaders] = []
"""Stands for the headers of a record that the library could not read."""
_NO_TYPES: Final[dict[str, HeaderType]] = {}
_CONTROL: Final = re.compile(r"[\0-\x08\n-\x1f]")
_read_headers = methodcaller("headers")
"""The library returns a broken list with an error set. A direct call misses that error once Python has optimised it."""
_BYTES: Final = HeaderType("bytes", "kafka")


def to_text(data: bytes) -> str:
    """Converts the bytes of a key or a header to a text that `to_bytes` reverses: plain UTF-8, or else `base64:...`."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return BINARY + b64encode(data).decode()
    is_plain = (text.isprintable() or not _CONTROL.search(text)) and not text.startswith(BINARY)
    return text if is_plain else BINARY + b64encode(data).decode()


def to_bytes(text: str) -> bytes:
    """Converts the text of a key or a header to bytes. `base64:...` is decoded only if `to_text` could have made it."""
    if text.startswith(BINARY):
        try:
            data = b64decode(text[len(BINARY) :], validate=True)
        except ValueError:
            return text.encode()
        if to_text(data) == text:
            return data
    return text.encode()


def key_bytes(text: str) -> bytes | None:
    """Converts a text to a record's key: None for "", and an empty key for `base64:` alone."""
    return None if not text else b"" if text == BINARY else to_bytes(text)


def header_bytes(text: str) -> bytes | None:
    """Converts a text to a header's value, which is None for `base64:` alone."""
    return None if text == BINARY else to_bytes(text)


def passed_bytes(header: PassedHeader) -> bytes | None:
    """Returns the value of a passed header for a record: its raw bytes if another protocol gave bytes, else by its
    text.
    """
    return header.data if "bytes" in header.kind and header.native != _BYTES.native else header_bytes(header.text)


def to_incoming(record: Message, topic: str, partition: str, id_prefix: str) -> Incoming:
    value = record.value()
    key = record.key()
    offset = record.offset() or 0
    time_ms = record.timestamp()[1]
    try:
        pairs: Any = _read_headers(record)
    except UnicodeDecodeError, SystemError:
        pairs = _UNREADABLE
        record.set_headers(pairs)  # the library keeps a broken list, whose next use ends the process
    problem = Problem("M910", "the name of a header is not UTF-8") if pairs is _UNREADABLE else None
    headers = message_headers(pairs) if pairs else {}
    media_type = headers.get("content-type", "")
    if media_type and (media_type == TOMBSTONE or not valid_media_type(media_type)):
        media_type = ""
    return Incoming(
        body=value or b"",
        headers=headers,
        header_types={name: _BYTES for name, text in headers.items() if text.startswith(BINARY)}
        if pairs
        else _NO_TYPES,
        properties=_PROPERTIES,
        about={
            "topic": topic,
            "partition": record.partition(),
            "offset": offset,
            "key": "" if key is None else to_text(key) or BINARY,
            "tombstone": value is None,
            "timestamp": datetime.fromtimestamp(time_ms / 1000, UTC) if 0 <= time_ms < MAX_TIME_MS else None,
        },
        source_id=f"{id_prefix}{offset}",
        position=Position(partition, offset),
        in_order=True,
        can_reject=False,
        media_type=TOMBSTONE if value is None else media_type,
        problem=problem,
    )


def message_headers(pairs: Sequence[tuple[str, bytes | None]]) -> dict[str, str]:
    """Converts the headers of a record to those of a message, with names in lower case and values as texts.

    The last one of a name wins, as in Kafka's clients; the earlier ones become `NAME#1`, `NAME#2`.
    """
    headers = {name.lower(): BINARY if value is None else to_text(value) for name, value in pairs}
    if len(headers) == len(pairs) and all(name in headers and name.isprintable() for name, _ in pairs):
        return headers
    totals = Counter(name.lower() for name, _ in pairs)
    seen = Counter[str]()
    headers = {}
    names = {}
    for name, value in pairs:
        own = name.lower()
        seen[own] += 1
        own = _CONTROL.sub("?", own if seen[own] == totals[own] else f"{own}#{seen[own]}")
        while own in headers:
            own += "#"
        headers[own] = BINARY if value is None else to_text(value)
        if own != name:
            names[own] = name
    return {**headers, NAMES_HEADER: msgspec.json.encode(names).decode()}
