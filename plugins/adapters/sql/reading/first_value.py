"""Converts the time at which a source begins to the type and the zone of its growing column. Pure functions."""

from contextlib import suppress
from datetime import date, datetime
from typing import Any, Final

from esb_plugins.adapters.sql.database import Values

from esb import DatabaseZones, read_moment

_DAY_CHARS: Final = len("2026-03-01")
_MINUTE_CHARS: Final = len("2026-03-01 19:30")


def first_value(text: str, samples: Values, zones: DatabaseZones, *, is_clock_column: bool) -> Any:
    """Returns the value to compare with a column that has the values `samples`, for a day or a time by ISO 8601.

    Without an offset the time is in `zones.bus`. `is_clock_column` says that the column keeps times without an offset,
    even if the driver gives them as texts. Raises ValueError for a time that occurs twice or never.
    """
    moment = _as_time(text)
    sample = next((value for value in samples if isinstance(value, date)), None)
    if moment is None:
        return text
    if isinstance(sample, datetime) and sample.tzinfo is not None:
        return zones.moment(moment)
    if isinstance(sample, datetime) or is_clock_column:
        return zones.clock(moment)
    if sample is not None:
        return (zones.clock(moment) if len(text) > _DAY_CHARS else moment).date()
    return _like_text(moment, str(samples[0]), zones) or text


def _like_text(moment: datetime, sample: str, zones: DatabaseZones) -> str | None:
    """Spells a time so that it sorts among texts such as `sample`. Returns None unless their zone is known."""
    known = _as_time(sample) if sample[_DAY_CHARS : _DAY_CHARS + 1] in (" ", "T") else None
    if known is None or (known.tzinfo is None and not zones.has_time_texts):
        return None
    clock = zones.clock(moment) if known.tzinfo is None else zones.moment(moment).astimezone(known.tzinfo)
    spelled = clock.replace(tzinfo=None).isoformat(sample[_DAY_CHARS])
    if clock.microsecond:
        return spelled.rstrip("0")
    return spelled if sample[_MINUTE_CHARS:].startswith(":") else spelled.removesuffix(":00")


def _as_time(text: str) -> datetime | None:
    with suppress(ValueError):
        return read_moment(text)
    return None
