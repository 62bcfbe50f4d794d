"""Numbers, sizes and times as the page writes them. Pure functions."""

import re
from collections.abc import Sequence
from datetime import UTC, datetime, tzinfo
from itertools import batched, pairwise
from typing import Final

import msgspec

from esb.message.ids import UID_PATTERN

Moment = str | float
"""A time of the API (ISO 8601 with its offset), or seconds since 1970."""

_TIME_UNITS: Final = (("d", 86400), ("h", 3600), ("min", 60), ("s", 1))
_NAMED_ID: Final = re.compile(rf"(?<![^ ])((?:message )?({UID_PATTERN.pattern})(?:\.[\w.:@-]*\w)?)(?![\w-])")


def format_number(value: float) -> str:
    """Formats a number with groups of thousands. A fraction keeps two significant digits, so that a small rate is not
    shown as 0."""
    if value == int(value) or abs(value) >= 10:
        return f"{value:,.0f}"
    return f"{value:.2g}" if abs(value) >= 0.01 else "< 0.01"


def format_short_number(count: int) -> str:
    """A count in at most four characters, rounded down: "999", "1.2k", "12k", "3M"."""
    for unit, letter in ((10**9, "G"), (10**6, "M"), (10**3, "k")):
        if count >= 10 * unit:
            return f"{count // unit}{letter}"
        if count >= unit:
            return f"{count * 10 // unit / 10:g}{letter}"
    return str(count)


def wrap_address(text: str, width: int) -> list[str]:
    """Wraps an address into lines of at most `width` characters. A word or a number is broken only if it is longer than
    a line, and a port keeps its colon.
    """
    lines = [""]
    for piece in re.findall(rf":?[^\W_]{{1,{width - 2}}}[-./_]?|.", text):
        if len(lines[-1] + piece.rstrip()) > width:
            lines.append("")
        lines[-1] += piece
    return [line.strip() for line in lines]


def format_percent(share: float) -> str:
    """Formats a share between 0 and 1 as a percentage. Only exactly 0 gives 0 %, and only exactly 1 gives 100 %."""
    if 0 < share < 0.001:
        return "< 0.1 %"
    if 0.995 <= share < 1:
        return "> 99 %"
    return f"{format_number(share * 100)} %"


def format_size(size: float) -> str:
    """Formats a number of bytes in decimal units, such as "1.5 MB"."""
    for unit, factor in (("TB", 1e12), ("GB", 1e9), ("MB", 1e6), ("kB", 1e3)):
        if size >= factor:
            return f"{format_number(size / factor)} {unit}"
    return f"{size:.0f} B"


def format_duration(seconds: float) -> str:
    """Formats a duration in its largest unit; with the next unit for hours and days."""
    if 0 < seconds < 1:
        return f"{seconds * 1000:.0f} ms"
    for (unit, length), (smaller, part) in pairwise(_TIME_UNITS):
        if seconds >= length:
            rest = int(seconds % length // part) if length >= 3600 else 0
            return f"{int(seconds // length)} {unit}" + (f" {rest} {smaller}" if rest else "")
    return f"{max(0, int(seconds))} s"


def to_seconds(moment: Moment) -> float:
    return datetime.fromisoformat(moment).timestamp() if isinstance(moment, str) else moment


def format_age(moment: Moment, now: float) -> str:
    """Formats a time relative to now, such as "3 min ago" or "in 3 min"."""
    seconds = int(now - to_seconds(moment))
    if seconds == 0:
        return "just now"
    return f"{format_duration(seconds)} ago" if seconds > 0 else f"in {format_duration(-seconds)}"


def format_moment(moment: Moment, zone: tzinfo = UTC) -> str:
    """Day and time in a time zone."""
    return f"{datetime.fromtimestamp(to_seconds(moment), zone):%Y-%m-%d %H:%M:%S %Z}"


def format_curve(values: Sequence[float], height: int) -> str:
    """The points of a line in SVG, one unit apart. The largest value is near the top."""
    scale = (height - 3) / (max(values, default=0) or 1)
    heights = {value: f"{height - 1 - value * scale:.1f}" for value in set(values)}
    return " ".join([f"{x},{heights[value]}" for x, value in enumerate(values)])


def format_count(count: int, singular: str, plural: str = "") -> str:
    """Formats a count with its noun, such as "1 route" or "2 routes"."""
    return f"{count:,} {singular if count == 1 else plural or singular + 's'}"


def split_at_ids(sentence: str) -> list[tuple[str, ...]]:
    """Divides a sentence at the IDs of messages and deliveries. Each piece has a text, the ID behind it as it is
    written, and the ID of its message. The last piece has no ID.
    """
    return list(batched([*_NAMED_ID.split(sentence), "", ""], 3, strict=True))


def indent_json(text: str) -> str:
    """Indents JSON that is written on one line, and keeps the spelling of its values.

    Returns any other text unchanged.
    """
    if "\n" in text.strip() or text.lstrip()[:1] not in ("{", "["):
        return text
    try:
        return msgspec.json.format(text, indent=2)
    except ValueError, RecursionError, msgspec.DecodeError:
        return text
