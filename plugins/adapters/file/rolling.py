"""The option `roll`: decides when a new file begins, and names it."""

import re
from datetime import date, datetime, timedelta
from typing import Final
from zoneinfo import ZoneInfo

from msgspec import Struct

from esb import Duration, OptionError

_DAY_S: Final = 86_400


class Roll(Struct, frozen=True, forbid_unknown_fields=True):
    """The option `roll`, which says when a new file begins.

    A file ends with each period `every`, and before it would have more than `rows` lines. Periods count from midnight
    in the bus's time zone, and weeks from Monday."""

    every: Duration | None = None
    rows: int | None = None


class RolledNames:
    """Builds and parses the names of rolled files. `orders.csv` becomes `orders-20261124-0001.csv`: the day, or day and
    time, at which the period began, and a number that restarts with each period."""

    def __init__(self, name: str, roll: Roll, zone: ZoneInfo) -> None:
        self._roll = roll
        self._zone = zone
        self._stem, dot, ending = name.partition(".")
        self._ending = dot + ending
        front = re.escape(self._stem)
        back = re.escape(self._ending)
        self._pattern = re.compile(rf"{front}-(?:(\d{{8}}(?:T\d{{4}})?)-)?(\d{{4,}}){back}", re.DOTALL)

    def period(self, now: float) -> str:
        """Returns the period that contains `now` (seconds since the epoch) as it is written in names; "" without
        `every`."""
        if self._roll.every is None:
            return ""
        moment = datetime.fromtimestamp(now, self._zone)
        every_s = int(self._roll.every)
        if every_s >= _DAY_S:
            days = every_s // _DAY_S
            return f"{date.fromordinal((moment.toordinal() - 1) // days * days + 1):%Y%m%d}"
        start_s = (moment.hour * 3600 + moment.minute * 60 + moment.second) // every_s * every_s
        return f"{datetime(moment.year, moment.month, moment.day) + timedelta(seconds=start_s):%Y%m%dT%H%M}"

    def name(self, period: str, number: int) -> str:
        """Returns the name of the file with this number in this period."""
        return "-".join(filter(None, (self._stem, period, f"{number:04}"))) + self._ending

    def number(self, name: str, period: str) -> int | None:
        """Returns the number in a rolled name, or None if the name is from another period or not a rolled one."""
        match = self._pattern.fullmatch(name)
        return int(match[2]) if match is not None and (match[1] or "") == period else None

    def is_full(self, lines: int, added: int) -> bool:
        """Whether `added` more lines would exceed the row limit."""
        return self._roll.rows is not None and lines + added > self._roll.rows


def check_roll(roll: Roll) -> None:
    """Raises OptionError for a roll without a limit, or with periods that do not begin at the same time each day."""
    if roll.every is None and roll.rows is None:
        raise OptionError("roll", "roll needs every or rows", 'write { every = "1d" } or { rows = 100000 }')
    if roll.rows is not None and roll.rows < 1:
        raise OptionError("roll.rows", "rows must be 1 or more")
    if roll.every is not None and not _is_regular(roll.every):
        hint = 'write "1h", "6h", "1d" or "7d": whole days, or minutes that divide a day'
        raise OptionError(
            "roll.every", "with this value of every, the periods do not begin at the same time each day", hint
        )


def _is_regular(every: float) -> bool:
    """Whether a period of so many seconds is whole days, or whole minutes that divide a day."""
    return every >= 60 and every % 60 == 0 and (every % _DAY_S == 0 or _DAY_S % every == 0)
