"""Converts times between the zone of the bus and that of a database."""

import re
from collections.abc import Sequence
from contextlib import suppress
from datetime import MAXYEAR, MINYEAR, UTC, datetime, tzinfo
from typing import Any, Final
from zoneinfo import ZoneInfo

from msgspec import Struct

from esb.errors import Problem
from esb.message.guesses import WORK, Guess, note_guess, noting_guesses
from esb.message.values.unchosen_zone import note_changed_day

_TIME_TEXT: Final = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d(?::\d\d(?:\.\d{1,6})?)?(Z|[+-]\d\d:\d\d)?").fullmatch
_SQLITE_CLOCK: Final = re.compile(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d").fullmatch
_RANGE: Final = re.compile(r"([\[(])({0})?,({0})?([\])])".format(r"\d{4}-\d\d-\d\dT[\d:.]{8,15}")).fullmatch
_NO_TIME: Final = (MINYEAR, MAXYEAR)
"""These years stand for "never" and "no end", in every zone."""


class DatabaseZones(Struct, frozen=True):
    """Converts times between a message and a database, each of which has its zone for times without an offset.

    Both zones are UTC unless `time_zone` names one. `has_time_texts` says that the database keeps times as texts.
    `assumed` is the zone of the bus where it stands in for a zone that the database does not name.
    """

    bus: tzinfo = UTC
    database: tzinfo = UTC
    has_time_texts: bool = False
    assumed: tzinfo | None = None

    @staticmethod
    def of(bus_zone: str, name: str | None, *, has_time_texts: bool) -> DatabaseZones:
        """Returns the zones for a bus in `bus_zone` and a database in the zone `name`, which is None if it is not
        configured.
        """
        if name is None:
            return DatabaseZones()
        return DatabaseZones(ZoneInfo(bus_zone), ZoneInfo(name), has_time_texts)

    @property
    def is_named(self) -> bool:
        """Whether the configuration names the zone of the database."""
        return self.database is not UTC

    def moment(self, time: datetime) -> datetime:
        """Returns a time of a message with an offset, which is that of the bus if it has none.

        Raises ValueError for a time that occurs twice or never because the clocks change.
        """
        if time.tzinfo is not None:
            return time
        moment = time.replace(tzinfo=UTC if time.year in _NO_TIME else self.bus)
        if self.bus is not UTC and is_ambiguous(moment):
            raise ValueError(f"it occurs twice or never in {self.bus}, because the clocks change. Give it its offset")
        return moment

    def clock(self, time: datetime) -> datetime:
        """A time of a message, as the clock of the database shows it. Raises ValueError and OverflowError."""
        if time.tzinfo is None and self.bus is self.database:
            return time
        note_changed_day(time, self.assumed)
        is_kept = self.is_named and time.year in _NO_TIME
        return (time if is_kept else self.moment(time).astimezone(self.database)).replace(tzinfo=None)

    def written(self, value: Any) -> Any:
        """Converts the text of a time to the database's zone, for a column without a known type. Other values stay.

        Raises ValueError as `clock` does.
        """
        is_time = isinstance(value, str) and _TIME_TEXT(value) and value[5:7] != "00" and value[8:10] != "00"
        return str(self.clock(datetime.fromisoformat(value))) if is_time else value

    def read(self, rows: Sequence[Sequence[Any]]) -> Sequence[Sequence[Any]]:
        """Returns rows from the database with an offset on each time, if the zones of the bus and the database
        differ.
        """
        return rows if self.bus is self.database else [list(map(self._with_offset, row)) for row in rows]

    def read_messages(self, rows: Sequence[Sequence[Any]]) -> tuple[Sequence[Sequence[Any]], list[Problem | None]]:
        """Converts rows like `read`, for a source. Also returns for each row the `Incoming.problem` that holds it."""
        guesses: list[Guess] = []
        with noting_guesses(guesses.append):
            converted = self.read(rows)
        if not guesses:
            return converted, [None] * len(rows)
        if len(rows) > 1:
            return converted, [self.read_messages([row])[1][0] for row in rows]
        return converted, [Problem("W481", f"{guesses[0].meaning}. If that is right, release it. Else correct it")]

    def _with_offset(self, value: Any) -> Any:
        if isinstance(value, list):
            return list(map(self._with_offset, value))
        if isinstance(value, dict):
            return {name: self._with_offset(field) for name, field in value.items()}
        span = _RANGE(value) if type(value) is str and not self.has_time_texts else None
        if span:
            ends = (end and self._with_offset(datetime.fromisoformat(end)).isoformat() for end in span.groups("")[1:3])
            with suppress(ValueError):  # a text that only looks like a range of PostgreSQL
                return span[1] + ",".join(ends) + span[4]
        found = _TIME_TEXT(value) if self.has_time_texts and type(value) is str else None
        if found and not found[1]:
            with suppress(ValueError):
                value = datetime.fromisoformat(value)
        if not isinstance(value, datetime) or value.tzinfo is not None or value.year in _NO_TIME:
            return value
        moment = value.replace(tzinfo=self.database)
        if is_ambiguous(moment):
            meaning = "a time of the hour in which the clocks change gets the offset from before the change"
            note_guess(meaning, "keep such times in a column with a time zone", is_notice=True)
        return moment


def note_unzoned_time(value: Any, bus_zone: tzinfo) -> None:
    """Holds the message if a time that is taken for one of the bus may be from a database whose zone is not named.

    Only the form counts in which SQLite's CURRENT_TIMESTAMP gives UTC.
    """
    is_in_doubt = WORK.get().has_unzoned_times and bus_zone.utcoffset(None) != UTC.utcoffset(None)
    if is_in_doubt and isinstance(value, str) and _SQLITE_CLOCK(value):
        meaning = "a time of the database is taken for one of the bus, though it may be in UTC"
        note_guess(meaning, 'write the zone of the database beside sql, such as time_zone = "UTC"', is_notice=True)


def is_ambiguous(moment: datetime) -> bool:
    """Whether a time occurs twice or never in its zone, because the clocks change."""
    return moment.utcoffset() != moment.replace(fold=1).utcoffset()
