"""Converts times and bodies to and from their form in responses. The bus and the commands both use it."""

import base64
from datetime import UTC, datetime
from typing import Any, NotRequired, TypedDict

import msgspec


class BodyJson(TypedDict):
    """The body of a message in a response.

    Either `text` or `base64`. `size` counts the whole body; `cut` marks a body with only its beginning.
    """

    text: NotRequired[str]
    base64: NotRequired[str]
    size: int
    media: NotRequired[str]
    cut: NotRequired[bool]
    masked: NotRequired[bool]
    withheld: NotRequired[bool]


def format_time(seconds: float) -> str:
    """Formats seconds since the epoch as RFC 3339 in UTC, with milliseconds."""
    return datetime.fromtimestamp(seconds, UTC).isoformat(timespec="milliseconds")


def body_bytes(body: BodyJson) -> bytes:
    """The bytes of a body in a response."""
    return str(body["text"]).encode() if "text" in body else base64.b64decode(body["base64"])


def to_plain(value: Any) -> Any:
    """The value as plain JSON types."""
    return msgspec.json.decode(msgspec.json.encode(value, enc_hook=str))
