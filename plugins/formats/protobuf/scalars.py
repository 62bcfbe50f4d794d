"""The names of Protobuf's well-known types, and the conversion of timestamps and durations from and to texts."""

import re
from datetime import UTC, datetime, timedelta
from typing import Final

from esb import read_moment, spell_moment

TIMESTAMP = "google.protobuf.Timestamp"
DURATION = "google.protobuf.Duration"
STRUCT = "google.protobuf.Struct"
LIST = "google.protobuf.ListValue"
VALUE = "google.protobuf.Value"
WRAPPERS: Final = frozenset(
    f"google.protobuf.{name}Value"
    for name in ("Double", "Float", "Int64", "UInt64", "Int32", "UInt32", "Bool", "String", "Bytes")
)
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MAX_DURATION_S: Final = 315_576_000_000
_FRACTION: Final = re.compile(r"[.,](\d+)")
_SECONDS: Final = re.compile(r"(-?)([0-9]{1,12})(?:\.([0-9]{1,9}))?s")


def spell_timestamp(seconds: int, nanos: int) -> str:
    """Formats seconds and nanoseconds since 1970 by RFC 3339. Raises ValueError and OverflowError."""
    if not 0 <= nanos < 10**9:
        raise ValueError("its nanos are out of range")
    whole = (_EPOCH + timedelta(seconds=seconds)).replace(tzinfo=None).isoformat()
    return f"{whole}.{nanos:09}".removesuffix("000") + "Z" if nanos else f"{whole}Z"


def read_timestamp(value: object) -> tuple[int, int]:
    """The seconds and nanoseconds of a time with an offset. Raises ValueError."""
    text = spell_moment(value) if isinstance(value, datetime) and value.tzinfo is not None else value
    if not isinstance(text, str):
        raise ValueError
    moment = read_moment(text)
    if moment.tzinfo is None:
        raise ValueError
    digits = found[1] if (found := _FRACTION.search(text)) else ""
    seconds = (moment.replace(microsecond=0) - _EPOCH) // timedelta(seconds=1)
    if digits[9:].strip("0") or not -62_135_596_800 <= seconds <= 253_402_300_799:
        raise ValueError
    return seconds, int(digits[:9].ljust(9, "0"))


def spell_duration(seconds: int, nanos: int) -> str:
    """Formats a duration in seconds, such as `1.5s`. Raises ValueError."""
    if abs(nanos) >= 10**9 or seconds * nanos < 0 or abs(seconds) > _MAX_DURATION_S:
        raise ValueError("its seconds or nanos are out of range")
    fraction = f".{abs(nanos):09}".rstrip("0") if nanos else ""
    return f"{'-' if seconds < 0 or nanos < 0 else ''}{abs(seconds)}{fraction}s"


def read_duration(value: object) -> tuple[int, int]:
    """The seconds and nanoseconds of a duration. Raises ValueError."""
    text = spell_moment(value) if isinstance(value, timedelta) else value
    found = _SECONDS.fullmatch(text) if isinstance(text, str) else None
    if found is None or int(found[2]) > _MAX_DURATION_S:
        raise ValueError
    sign = -1 if found[1] else 1
    return sign * int(found[2]), sign * int((found[3] or "").ljust(9, "0"))
