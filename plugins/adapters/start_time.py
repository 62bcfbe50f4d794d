"""A time in the option `start` of a source that reads a log: a topic, Kafka or a stream."""

from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any
from zoneinfo import ZoneInfo

from esb import OptionError, read_moment


def read_start_time(text: str) -> datetime:
    """Parses the time in the option `start`. A time without an offset is in UTC. Raises ValueError."""
    moment = read_moment(text)
    return moment.replace(tzinfo=moment.tzinfo or UTC)


def start_warnings(options: Any, zone: ZoneInfo) -> Iterator[OptionError]:
    """Warns when `start` is a time without an offset, which is read in UTC and not in the zone of the bus."""
    with suppress(ValueError):  # a word such as "earliest"
        if (moment := read_moment(options.start or "")).tzinfo is None:
            text = f"start is read in UTC, but the bus is in {zone}"
            answers = [
                (f'start = "{moment.replace(tzinfo=zone).isoformat()}"', "if you mean local time"),
                (f'start = "{moment.isoformat()}Z"', "if you mean UTC"),
            ]
            yield OptionError("start", text, "write one of these in its place", code="W452", answers=answers)
