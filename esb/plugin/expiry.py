"""Reads the expiration that a message states."""

from contextlib import suppress
from datetime import datetime, timedelta
from typing import Final

from esb.errors import MessageError
from esb.message.message import Message
from esb.plugin.option_types import Duration
from esb.redaction import quoted

IMMEDIATE_S: Final = 1.0
"""The lifetime for an expiration of 0, by which brokers mean "now or never"."""


def expiry_of(value: object, message: Message) -> float | None:
    """The time at which a message with this expiration ends, or None for no value. An expiration is a time with a zone,
    a duration or an `int` of seconds. A duration includes `source.waited`. Raises MessageError."""
    if value is None or value == "":
        return None
    if isinstance(value, timedelta):
        value = Duration(value.total_seconds())
    with suppress(ValueError):
        lifetime_s = value if type(value) is int else Duration.parse(value)
        return message.accepted_at - float(message.source.get("waited", 0)) + (lifetime_s or IMMEDIATE_S)
    with suppress(ValueError):
        if (time := datetime.fromisoformat(str(value))).tzinfo is not None:
            return time.timestamp()
    fault = f'the expiration {quoted(str(value))} is neither a duration such as "30s" nor a time with a zone'
    raise MessageError(fault, code="M259")
