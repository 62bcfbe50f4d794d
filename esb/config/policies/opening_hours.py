"""The opening hours of a target or a source: days and times in the time zone of the bus, without the closed days."""

import re
from collections.abc import Sequence
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from typing import Final

from msgspec import Struct

WEEKDAYS: Final = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")
DAY_MINUTES = 1440
WEEK_MINUTES = 7 * 1440
MAX_DAYS_AHEAD: Final = 400
"""Days in which the next change is searched. Without a change in them the state counts as permanent."""
RECHECK_S: Final = 366 * 86_400.0
"""Seconds until hours that never open are checked again."""
_SPAN: Final = re.compile(
    r"(?:(?P<first>[A-Z][a-z]{2})(?:-(?P<last>[A-Z][a-z]{2}))?)?\s*"
    r"(?:(?P<from>\d{1,2}:\d{2})-(?P<to>\d{1,2}:\d{2}))?"
)

_DATE: Final = r"\d{4}-\d{2}-\d{2}"
_DATE_RANGE: Final = re.compile(rf"({_DATE})(?:\s*(?:-|–|\.{{2,3}}|to|until)\s*({_DATE}))?")
_CLOSED_DAYS: Final = re.compile(
    rf"(?P<days>{_DATE_RANGE.pattern}(?:\s*[,;]\s*{_DATE_RANGE.pattern})*)(?P<remark>\b.*)?", re.DOTALL
)
_MORE_DAYS: Final = re.compile(rf"{_DATE}|^\s*[-–.,;/+&]+\s*\d{{1,2}}(?![\w.])")
"""A remark that seems to name more days."""
MAX_RANGE_DAYS: Final = 366


class OpeningHours(Struct, frozen=True):
    """The times of the week in which a target or a source may work.

    `text` is the value in the configuration. `spans` are open times in minutes of the week, sorted and without overlap.
    `out` are the days on which it is closed.
    """

    text: str
    spans: tuple[tuple[int, int], ...]
    out: frozenset[date] = frozenset()

    def is_open(self, now: float, zone: tzinfo) -> bool:
        """Whether work is allowed at this second."""
        moment = datetime.fromtimestamp(now, UTC).astimezone(zone)
        if moment.date() in self.out:
            return False
        minute = moment.weekday() * DAY_MINUTES + moment.hour * 60 + moment.minute
        return any(start <= minute < end for start, end in self.spans)

    @property
    def closed_reason(self) -> str:
        """The reason that is shown while it is closed."""
        return f"outside its window {self.text}"

    def closed_until(self, now: float, zone: tzinfo) -> float | None:
        """The time at which it opens (seconds since the epoch); None while it is open."""
        return None if self.is_open(now, zone) else self.next_change(now, zone) or now + RECHECK_S

    def next_change(self, now: float, zone: tzinfo) -> float | None:
        """The next time at which it opens or closes (seconds since the epoch); None when it never does."""
        today = datetime.fromtimestamp(now, UTC).astimezone(zone).date()
        edges = {edge % DAY_MINUTES for span in self.spans for edge in span}
        minutes = sorted(edges | set(range(0, DAY_MINUTES, 60)))  # each full hour too: a clock change can skip an edge
        is_open = self.is_open(now, zone)
        for ahead in range(MAX_DAYS_AHEAD):
            day = today + timedelta(days=ahead)
            for minute in minutes:
                at = datetime.combine(day, time(*divmod(minute, 60)), zone).timestamp()
                if at > now and self.is_open(at, zone) != is_open:
                    return at
        return None


def parse_hours(text: str) -> OpeningHours:
    """Reads `"Mon-Fri 06:00-12:00, 13:00-17:00, Sat 08:00-12:00"`. A time applies to all days listed before it, and a
    time without days to the days of the time before it. A time that ends before it begins lasts past midnight. Raises
    ValueError, with a hint after a semicolon."""
    minutes: list[tuple[int, int]] = []
    days = list(range(7))
    listed = list[int]()
    for part in text.split(","):
        match = _SPAN.fullmatch(part.strip())
        if match is None or not part.strip():
            raise ValueError(f'"{part.strip()}" is not a time window; write "Mon-Fri 06:00-22:00"')
        if match["first"] is not None:
            listed += _parse_days(match["first"], match["last"])
        if match["from"] is None:
            continue
        days, listed = listed or days, []
        start = _parse_minute(match["from"])
        end = _parse_minute(match["to"])
        if start == end:
            raise ValueError(f'"{part.strip()}" begins and ends at the same time; leave the time out for the whole day')
        minutes += _week_spans(days, start, end)
    return OpeningHours(text, _merge_spans(sorted(minutes + _week_spans(listed, 0, DAY_MINUTES))))


class HolidayOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The long form of `except`."""

    table: str
    editors: tuple[str, ...] = ()
    approvers: tuple[str, ...] = ()


def split_closed_days(line: str) -> tuple[str, str]:
    """The days and the remark in a line of a file with closed days."""
    text = line.strip()
    match = _CLOSED_DAYS.fullmatch(text)
    if match is None:
        return ("", text) if text.startswith("#") else (text, "")
    return match["days"], (match["remark"] or "").strip()


def parse_closed_days(line: str) -> frozenset[date]:
    """Reads a line of a file with closed days: `2026-12-25 Christmas`, `2026-12-24, 2026-12-31` or
    `2026-12-24..2026-12-31 stocktaking`. The text after `#` does not count. Raises ValueError."""
    text = line.partition("#")[0].strip()
    if not text:
        return frozenset()
    match = _CLOSED_DAYS.fullmatch(text)
    if match is None or _MORE_DAYS.search(match["remark"] or ""):
        raise ValueError(f"{line!r:.60} is not a date")
    days: set[date] = set()
    for first, last in _DATE_RANGE.findall(match["days"]):
        begins = date.fromisoformat(first)
        count = (date.fromisoformat(last or first) - begins).days + 1
        if not 1 <= count <= MAX_RANGE_DAYS:
            raise ValueError(f"{first}..{last} does not end within a year after its beginning")
        days |= {begins + timedelta(days=number) for number in range(count)}
    return frozenset(days)


def _week_spans(days: Sequence[int], start: int, end: int) -> list[tuple[int, int]]:
    """The same time of several days, in minutes of the week. A time past the end of Sunday continues on Monday."""
    spans: list[tuple[int, int]] = []
    for day in days:
        begins = day * DAY_MINUTES + start
        ends = day * DAY_MINUTES + end + (DAY_MINUTES if end < start else 0)
        spans += [(begins, min(ends, WEEK_MINUTES))] + ([(0, ends - WEEK_MINUTES)] if ends > WEEK_MINUTES else [])
    return spans


def _parse_days(first: str, last: str | None) -> list[int]:
    """Days of the week as numbers from 0."""
    for name in (first, last or first):
        if name not in WEEKDAYS:
            raise ValueError(f'"{name}" is not a day; days are {" ".join(WEEKDAYS)}')
    start = WEEKDAYS.index(first)
    end = WEEKDAYS.index(last or first)
    return [(start + count) % 7 for count in range((end - start) % 7 + 1)]


def _parse_minute(text: str) -> int:
    hour, minute = (int(part) for part in text.split(":"))
    if minute > 59 or hour * 60 + minute > DAY_MINUTES:
        raise ValueError(f'"{text}" is not a time of day; write 00:00 to 24:00')
    return hour * 60 + minute


def _merge_spans(spans: list[tuple[int, int]]) -> tuple[tuple[int, int], ...]:
    """Joins spans that touch or overlap."""
    joined: list[tuple[int, int]] = []
    for start, end in spans:
        if joined and start <= joined[-1][1]:
            joined[-1] = (joined[-1][0], max(end, joined[-1][1]))
        else:
            joined.append((start, end))
    return tuple(joined)
