"""Reads a PUBLISH of version 5 whose properties paho refuses, although its broker has passed them on.

The standard allows U+FEFF in a text (MQTT-1.5.4-3), and some brokers do not check texts at all. The broker sends an
unacknowledged message first in each connection, so no message behind it would arrive."""

from io import BytesIO
from typing import Final

from esb_plugins.adapters.mqtt.packets import Received

_PAYLOAD_FORMAT: Final = 0x01
_EXPIRY: Final = 0x02
_CONTENT_TYPE: Final = 0x03
_RESPONSE_TOPIC: Final = 0x08
_CORRELATION_DATA: Final = 0x09
_USER_PROPERTY: Final = 0x26


class _Fields:
    """Reads the fields of a packet, one after the other. Raises ValueError for a field that is cut off."""

    def __init__(self, packet: bytes) -> None:
        self._stream = BytesIO(packet)
        self._size = len(packet)

    @property
    def bytes_left(self) -> int:
        return self._size - self._stream.tell()

    def take(self, size: int) -> bytes:
        if size > self.bytes_left:
            raise ValueError("a field is longer than its packet")
        return self._stream.read(size)

    def take_number(self, size: int) -> int:
        return int.from_bytes(self.take(size), "big")

    def take_length(self) -> int:
        length = 0
        for shift in (0, 7, 14, 21):
            byte = self.take_number(1)
            length |= (byte & 0x7F) << shift
            if byte < 0x80:
                return length
        raise ValueError("a length has more than four bytes")

    def take_binary(self) -> bytes:
        return self.take(self.take_number(2))

    def take_text(self) -> str:
        return self.take_binary().decode(errors="backslashreplace")


def parse_publish(first_byte: int, packet: bytes) -> Received:
    """Returns the message of a packet, which begins behind its length. Raises ValueError."""
    qos = (first_byte >> 1) & 3
    if qos > 1:
        raise ValueError(f"a message has QoS {qos}")
    fields = _Fields(packet)
    topic = fields.take_text()
    packet_id = fields.take_number(2) if qos else 0
    properties = _Fields(fields.take(fields.take_length()))
    pairs: list[tuple[str, str]] = []
    texts: dict[int, str] = {}
    correlation_data = b""
    expiry_s = None
    while properties.bytes_left:
        kind = properties.take_number(1)
        if kind == _USER_PROPERTY:
            pairs.append((properties.take_text(), properties.take_text()))
        elif kind in (_CONTENT_TYPE, _RESPONSE_TOPIC):
            texts[kind] = properties.take_text()
        elif kind == _CORRELATION_DATA:
            correlation_data = properties.take_binary()
        elif kind == _EXPIRY:
            expiry_s = properties.take_number(4)
        elif kind == _PAYLOAD_FORMAT:
            properties.take(1)
        else:  # esb asks for neither topic aliases nor subscription identifiers
            raise ValueError(f"a message has the property {kind}")
    return Received(
        topic=topic,
        body=fields.take(fields.bytes_left),
        packet_id=packet_id,
        is_redelivered=bool(first_byte & 8),
        is_retained=bool(first_byte & 1),
        properties=pairs,
        content_type=texts.get(_CONTENT_TYPE, ""),
        response_topic=texts.get(_RESPONSE_TOPIC, ""),
        correlation_data=correlation_data,
        expiry_s=expiry_s,
    )
