"""The signatures of the functions of days and times, which depend on the time zone and the format of a bus."""

from __future__ import annotations

from collections.abc import Callable
from datetime import tzinfo
from typing import Any, Final

from esb.expressions.calendar_functions import CalendarFunctions, Holidays
from esb.expressions.date_functions import DateFunctions
from esb.expressions.functions import Function
from esb.expressions.time_functions import GETTERS
from esb.message.config_format import ConfigFormat

_DAY: Final = "day|timestamp|string"
_COUNT: Final = "int|decimal|double|string"
"""A whole number in any spelling."""


def time_functions(zone: tzinfo, format: ConfigFormat, holidays: Holidays) -> dict[str, Function]:
    """The functions by name. The check of an expression finds the result types of `date` and of those that add."""
    dates = DateFunctions(zone, format)
    calendar = CalendarFunctions(dates, holidays)
    day = "day" if format.applies("day") else "string"

    def noting(name: str, method: Callable[[DateFunctions], Any], types: str, result: str, least: int) -> Function:
        def at_place(place: str) -> Any:
            return method(DateFunctions(zone, format, place))

        return Function(name, method(dates), tuple(types.split()), result, least, call_at_place=at_place)

    def getter(name: str) -> Function:
        return noting(name, lambda of: of.getter(name), "timestamp|day|duration|string string", "int", 1)

    functions = [
        noting("date", lambda of: of.parse_date, "string string|list string string", "timestamp", 2),
        noting("plainDate", lambda of: of.plain_date, f"{_DAY} string|list string string", day, 1),
        noting("formatDate", lambda of: of.format_date, f"{_DAY} string string string", "string", 2),
        noting("timestamp", lambda of: of.timestamp, "string|int|decimal|timestamp|day string", "timestamp", 1),
        *map(getter, GETTERS),
        Function("addDays", calendar.add_days, (_DAY, _COUNT), day),
        Function("addMonths", calendar.add_months, (_DAY, _COUNT), day),
        Function("addWorkdays", calendar.add_workdays, (_DAY, _COUNT, "string"), day, 2, wants_meter=True),
        Function("daysBetween", calendar.days_between, (_DAY, _DAY), "int"),
        Function("startOfMonth", calendar.start_of_month, (_DAY,), day),
        Function("endOfMonth", calendar.end_of_month, (_DAY,), day),
        Function("toMillis", calendar.to_millis, (_DAY,), "int"),
        Function("fromMillis", calendar.from_millis, (_COUNT,), "timestamp"),
    ]
    return {function.name: function for function in functions}
