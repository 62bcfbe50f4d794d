"""The time window of a poll: from the end of the last complete poll until now. Pure functions. Times are whole seconds
since the epoch."""

from datetime import UTC, datetime, tzinfo
from email.utils import parsedate_to_datetime
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from esb import Duration


class WindowOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The option `period`.

    The first window begins at `start`, a day or a time. A window ends `delay` before now, reaches `overlap` back into
    the one before, and adds `longest` at most."""

    start: Any = None
    overlap: Duration = Duration(0)
    delay: Duration = Duration(0)
    longest: Duration | None = None


class Window(Struct, frozen=True):
    """The span of time that a poll asks for. Everything before `start` is accepted. `end` is None between two polls."""

    start: int
    end: int | None = None
    api_time: int | None = None
    """The time of the API at the first page of the latest poll, if it has told it."""
    earliest: int = 0
    """No request reaches before this time."""
    before_run: int = 0
    """The value of `start` when the source was started. The clock of a running bus does not jump."""

    def closed(self, options: WindowOptions) -> Window:
        """Ends this time window after its last page, and returns the `Window` from whose start the next poll reads.

        If our clock is ahead, the next window begins at the time of the API, which could not know later items.
        """
        if self.end is None:
            return self
        known = self.end if self.api_time is None else min(self.end, self.api_time - int(options.delay))
        return replace(self, start=max(known, self.earliest), end=None)

    def variables(self, options: WindowOptions) -> dict[str, datetime]:
        """Returns the variable `period` for the templates of the request."""
        start = max(self.start - int(options.overlap), self.earliest)
        return {"start": as_time(start), "end": as_time(self.start if self.end is None else self.end)}


def first_window(start: Any, options: WindowOptions, zone: tzinfo, now: float) -> Window:
    """Returns the time window from whose start the very first poll reads: at `start`, or else now."""
    if start is None:
        return Window(int(now - options.delay))
    seconds = parse_time(start, zone)
    return Window(seconds, earliest=seconds)


def opened(window: Window, options: WindowOptions, now: float) -> Window:
    """Returns the time window that a new poll asks for.

    It has no end if no time has passed, or if the clock is behind.
    """
    end = int(now - options.delay)
    if options.longest is not None:
        end = min(end, window.start + int(options.longest))
    return replace(window, end=end) if end > window.start else window


def after_clock_change(window: Window, options: WindowOptions, now: float) -> Window:
    """Moves the start of the next time window back if the system clock was set back, and returns that window.

    A start in the future that no API has confirmed comes from a clock that was ahead: the windows of that run were
    requested before their time.
    """
    if window.end is not None or window.api_time is not None or window.start <= now:
        return window
    return replace(window, start=max(min(window.before_run, int(now - options.delay)), window.earliest))


def parse_time(value: Any, zone: tzinfo) -> int:
    """Reads a day or a time of ISO 8601. Without an offset it is in `zone`. Raises ValueError."""
    try:
        moment = datetime.fromisoformat(str(value))
        seconds = int(moment.replace(tzinfo=moment.tzinfo or zone).timestamp())
        as_time(seconds)
    except ValueError, OverflowError:
        raise ValueError(f'"{value!s:.40}" is no day or time such as 2026-03-01T08:00:00Z') from None
    return seconds


def time_of_header(date: str) -> int | None:
    """Reads the header Date. Returns None if it is absent or invalid."""
    try:
        moment = parsedate_to_datetime(date)
        return int(moment.replace(tzinfo=moment.tzinfo or UTC).timestamp())
    except ValueError, TypeError, OverflowError:
        return None


def as_time(seconds: int) -> datetime:
    return datetime.fromtimestamp(seconds, UTC)
