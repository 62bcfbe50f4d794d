"""Messages and answers of the protocol as plain values, so that only client.py needs the library."""

from collections.abc import Sequence

from msgspec import Struct

from esb import Unavailable


class Received(Struct, frozen=True, kw_only=True):
    """A PUBLISH from the broker. `packet_id` is 0 with QoS 0, which has no acknowledgement."""

    topic: str
    body: bytes
    packet_id: int = 0
    is_redelivered: bool = False
    is_retained: bool = False
    properties: Sequence[tuple[str, str]] = ()
    content_type: str = ""
    response_topic: str = ""
    correlation_data: bytes = b""
    expiry_s: int | None = None


class Publication(Struct, frozen=True, kw_only=True):
    """A PUBLISH to the broker, with QoS 1. Version 3.1.1 sends only the first three fields."""

    topic: str
    body: bytes
    retain: bool = False
    properties: Sequence[tuple[str, str]] = ()
    content_type: str = ""
    expiration_s: int | None = None
    response_topic: str = ""
    correlation_data: bytes = b""

    def size(self) -> int:
        """Returns the size of the packet in bytes, as version 5 encodes it."""
        extra = sum(5 + len(name.encode()) + len(value.encode()) for name, value in self.properties)
        extra += 3 + len(self.content_type.encode()) if self.content_type else 0
        extra += 3 + len(self.response_topic.encode()) if self.response_topic else 0
        extra += 3 + len(self.correlation_data) if self.correlation_data else 0
        extra += 0 if self.expiration_s is None else 5
        rest = 4 + len(self.topic.encode()) + _length_bytes(extra) + extra + len(self.body)
        return 1 + _length_bytes(rest) + rest


def _length_bytes(length: int) -> int:
    return max(1, (length.bit_length() + 6) // 7)


class Reason(Struct, frozen=True):
    """A reason code of version 5 with its name, and the broker's own text."""

    code: int
    name: str
    words: str = ""

    @property
    def text(self) -> str:
        return f"{self.name} ({self.words})" if self.words else self.name

    @property
    def is_failure(self) -> bool:
        return self.code >= 0x80


class Welcome(Struct, frozen=True, kw_only=True):
    """A CONNACK: whether the broker has kept the session, and its limits."""

    has_session: bool = False
    window: int = 100
    max_packet_bytes: int = 268_435_455
    max_qos: int = 1
    can_retain: bool = True
    session_expiry_s: int | None = None
    keep_alive_s: int | None = None


class ClosedByBroker(Unavailable):
    """The broker has ended the connection. `reason` is 0 when it has named none."""

    def __init__(self, message: str, reason: int = 0) -> None:
        super().__init__(message, code="D481")
        self.reason = reason


class ConnectRequest(Struct, frozen=True, kw_only=True):
    """The session that a client asks for. Without `session_expiry_s` it ends with the connection."""

    client_id: str
    session_expiry_s: int = 0
    prefetch: int = 100
