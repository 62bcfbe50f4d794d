"""The time zone of a bus without `[bus] time_zone`, and the rule that this zone never changes a day."""

from datetime import date, datetime, timedelta, tzinfo
from functools import lru_cache
from typing import Any, Final
from zoneinfo import ZoneInfo

from esb.message.guesses import note_guess

_NO_OFFSET: Final = timedelta(0)


class UnchosenZone(ZoneInfo):
    """UTC as the zone of a bus that names none. A timestamp in it remembers the offset with which it was sent."""

    sent_offset: timedelta

    def __reduce__(self) -> tuple[Any, ...]:
        return unchosen_zone, (self.sent_offset,)


@lru_cache(maxsize=200)
def unchosen_zone(sent_offset: timedelta = _NO_OFFSET) -> UnchosenZone:
    zone = UnchosenZone.no_cache("UTC")
    zone.sent_offset = sent_offset
    return zone


def zone_keeping_offset(zone: tzinfo, sent_offset: timedelta) -> tzinfo:
    """Returns the zone for the timestamp of a time that was sent with this offset. Only an unchosen zone keeps it."""
    return unchosen_zone(sent_offset) if isinstance(zone, UnchosenZone) else zone


def sent_offset_of(moment: datetime) -> timedelta:
    """The offset that a time had before it was converted to an unchosen zone."""
    return getattr(moment.tzinfo, "sent_offset", None) or moment.utcoffset() or _NO_OFFSET


def day_as_sent(moment: datetime) -> date:
    """The day of a time, as its sender has written it."""
    try:
        return (moment + (sent_offset_of(moment) - (moment.utcoffset() or _NO_OFFSET))).date()
    except OverflowError:
        return moment.date()


def note_changed_day(moment: datetime, zone: tzinfo | None) -> None:
    """Holds the message if nobody has chosen `zone`, and the time has another day in it than its sender has written.

    Call it wherever a day is made of a time. The `tzinfo` of a timestamp can be the zone.
    """
    if getattr(zone, "sent_offset", None) is None or not sent_offset_of(moment):
        return
    try:
        is_changed = moment.astimezone(zone).date() != day_as_sent(moment)
    except OverflowError:  # the first and the last day of the calendar are not converted
        return
    if is_changed:
        meaning = "a time with an offset gets another day in UTC, and the bus has no time zone"
        remedy = 'write your zone in [bus], such as time_zone = "Europe/Berlin" or time_zone = "UTC", and restart esb'
        note_guess(meaning, remedy, is_notice=True)
