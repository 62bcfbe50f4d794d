"""Numbers and times as text: every digit without an exponent, times by RFC 3339."""

import re
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from math import isfinite
from typing import Final

MAX_EXPONENT: Final = 10_000
"""Decimals are written without an exponent; one that would need more zeros than this is refused."""
_MISREAD_TIME: Final = re.compile(r"\d{4}-?\d\d-?\d\d(\d|[+-]\d\d:?\d\d$|.\d\d(:?\d\d)?[.,]|.(\d\d){0,2}\d(?!\d))")
"""Python reads `19.30` as 19:00:00.3, the offset of a date as its time, and a digit after the day as a separator. It
drops the last of an odd number of digits."""
_TIME_WITHOUT_T: Final = re.compile(r"\d{12}(\d\d)?(?!\d)")


def spell_number(value: int | float | Decimal) -> str:
    """The exact digits with trailing zeros: `1.50`, never `1.5E0`. Zero has no sign. Raises ValueError for NaN,
    infinity, and numbers that need too many zeros."""
    if isinstance(value, Decimal):
        if not value.is_finite():
            raise ValueError(f"{value} is no number")
        text = str(value)
        has_exponent = "E" in text or "e" in text
        if not has_exponent and len(text) <= MAX_EXPONENT:
            return text if value else text.removeprefix("-")
        if abs(int(value.as_tuple().exponent)) > MAX_EXPONENT:
            raise ValueError(f"{value} is too large, or too small, to be written out")
        return f"{value:zf}"
    if isinstance(value, float):
        if not isfinite(value):
            raise ValueError(f"{value} is no number")
        return f"{Decimal(repr(float(value))):zf}"
    return str(int(value))


def spell_moment(value: date | timedelta) -> str:
    """A time by RFC 3339, in UTC when it has no offset; a duration in seconds as CEL writes it: `90s`."""
    if isinstance(value, timedelta):
        nanoseconds = Decimal(value // timedelta(microseconds=1) * 1000 + getattr(value, "nanosecond", 0))
        seconds = f"{nanoseconds / 10**9:f}"
        return (seconds.rstrip("0").rstrip(".") if "." in seconds else seconds) + "s"
    if not isinstance(value, datetime):
        return value.isoformat()
    moment = value if value.tzinfo is not None else value.replace(tzinfo=UTC)
    text = moment.isoformat()
    if "." in text and getattr(moment.tzinfo, "is_written", False):  # a time of an expression is written as by string()
        text = text[:-6].rstrip("0") + text[-6:]
    return text.replace("+00:00", "Z")


def read_moment(text: str) -> datetime:
    """A date, or a date with a time, by ISO 8601. It has an offset only if the text has one. Raises ValueError."""
    written = f"{text[:8]}T{text[8:]}" if _TIME_WITHOUT_T.match(text) else text
    if _MISREAD_TIME.match(written):
        raise ValueError(f"{text!r:.40} is not a time. Write for example 2026-03-01T19:30:00+01:00")
    return datetime.fromisoformat(written)
