"""A CloudEvent, and the rules for its attributes."""

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import datetime
from typing import Final

from msgspec import Struct

from esb import MessageError, quoted

VERSION: Final = "1.0"
REQUIRED: Final = ("specversion", "id", "source", "type")
CONTENT_TYPE: Final = "datacontenttype"

_NAME: Final = re.compile(r"[a-z0-9]+")
_FORBIDDEN: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]")
_TIME: Final = re.compile(r"(\d{4}-\d\d-\d\d)T(\d\d:\d\d):([0-5]\d|60)(\.\d+)?(Z|[+-]\d\d:\d\d)", re.ASCII | re.I)


class Event(Struct, frozen=True):
    """A CloudEvent with its attributes and data.

    All attributes are texts, as in the binary mode. `data` is empty for an event without data.
    """

    attributes: Mapping[str, str]
    data: bytes

    @property
    def media_type(self) -> str:
        return self.attributes.get(CONTENT_TYPE, "")


def invalid_event(reason: str, attribute: str = "") -> MessageError:
    return MessageError(f"not a valid CloudEvent: {reason}", code="M970", place=attribute or "body")


def is_attribute_name(name: str) -> bool:
    return name != "data" and _NAME.fullmatch(name) is not None


def checked_attributes(pairs: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Validates the attributes of an event, and returns them by their names in lower case. Raises MessageError."""
    attributes: dict[str, str] = {}
    for name, value in pairs:
        if attributes.setdefault(name.lower(), value) != value:
            raise invalid_event(f"the attribute {quoted(name)} has two values")
    if missing := [name for name in REQUIRED if not attributes.get(name)]:
        raise invalid_event(f"it lacks {', '.join(missing)}", missing[0])
    if attributes["specversion"] != VERSION:
        raise invalid_event(f"specversion is {quoted(attributes['specversion'])}, not {VERSION}", "specversion")
    for name, value in attributes.items():
        if not is_attribute_name(name):
            raise invalid_event(f"{quoted(name)} is no name of an attribute. A name has only a to z and digits")
        if _FORBIDDEN.search(value):
            raise invalid_event(f"{name} has a control character or is not UTF-8", name)
    if "time" in attributes and not _is_time(attributes["time"]):
        raise invalid_event(f"time is {quoted(attributes['time'])}, not like 2026-03-01T08:30:00Z", "time")
    if not attributes.get(CONTENT_TYPE, "").isascii():
        raise invalid_event(f"{CONTENT_TYPE} is not ASCII", CONTENT_TYPE)
    return attributes


def time_text(time: datetime) -> str:
    return time.isoformat().replace("+00:00", "Z")


def _is_time(text: str) -> bool:
    """Whether the text is a time of RFC 3339. The seconds are not parsed: they may have nine decimals, or be a leap
    second.
    """
    if found := _TIME.fullmatch(text):
        with suppress(ValueError):
            datetime.fromisoformat(f"{found[1]}T{found[2]}{found[5].upper()}")
            return True
    return False
