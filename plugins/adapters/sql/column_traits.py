"""Reads and compares exactly the columns whose values a driver rounds, drops or sorts differently from the database.

`Trait` in database.py lists these kinds of columns.
"""

import re
from collections import defaultdict, deque
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Any, Final, Literal

from esb_plugins.adapters.sql.database import ConnectionLost, Database, Rows, Trait, Values
from esb_plugins.adapters.sql.moments import ClockText
from esb_plugins.adapters.sql.statements import PARAMETER
from msgspec import Struct

from esb import Rejected, Unavailable

Condition = tuple[str, Values]
"""The text of a condition, and its parameters."""
Comparison = Literal["<", "<=", ">", ">="]

_DATES: Final = ("date", "required date")
_AS_TEXT: Final[Mapping[Trait, str]] = {
    "date": "CAST({} AS CHAR)",
    "required date": "CAST({} AS CHAR)",
    "seven digits": "CAST({} AS varchar(27))",
}
_AS_NUMBER: Final[Mapping[Trait, str]] = frozendict({"numbered": "{} + 0", "single": "{} + 0e0"})
_SEVEN_DIGITS: Final = re.compile(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{6}[1-9]")
_NO_FRACTION: Final = re.compile(r"\.0+$")
_HALF_MILLISECOND: Final = timedelta(microseconds=500)


class OrderColumn(Struct, frozen=True):
    """A column by which rows are sorted. `name` is quoted. `zone` is that of a time without an offset, if the session
    would give it the offset of today."""

    name: str
    trait: Trait | None = None
    zone: tzinfo | None = None

    def compare(self, comparison: Comparison, value: Any) -> Condition:
        """Builds the SQL condition that compares the column with a value, and returns it with its parameters.

        The condition agrees with ORDER BY, and a value that was read from the column compares as equal to itself.
        """
        if self.trait == "numbered" and not isinstance(value, str):
            return f"{self.name} + 0 {comparison} {PARAMETER}", [value]
        if self.zone is not None and (isinstance(value, str) or getattr(value, "tzinfo", UTC) is None):
            with suppress(ValueError):  # the date 0000-00-00
                moment = datetime.fromisoformat(str(value))
                value = moment.replace(tzinfo=moment.tzinfo or self.zone)
        if self.trait == "milliseconds" and isinstance(value, datetime) and datetime.min < value < datetime.max:
            # SQL Server gives .007 for .0066667. A cast to datetime would be wrong for datetime2(3), which looks alike.
            value += _HALF_MILLISECOND if comparison in (">", "<=") else -_HALF_MILLISECOND
        if self.trait == "seven digits" and isinstance(value, str):
            value = ClockText(value.replace("T", " "))
        return f"{self.name} {comparison} {PARAMETER}", [value]


def beyond(columns: Sequence[OrderColumn], values: Values, comparison: Literal[">", "<="]) -> Condition:
    """Builds the keyset pagination condition for the rows after the row with `values` (">"), or up to it ("<=").

    The columns are compared one by one, because not every database compares lists of values.
    """
    if len(columns) == 1:
        return columns[0].compare(comparison, values[0])
    wide = columns[0].compare(">=" if comparison == ">" else "<=", values[0])
    strict = columns[0].compare(">" if comparison == ">" else "<", values[0])
    rest = beyond(columns[1:], values[1:], comparison)
    return f"{wide[0]} AND ({strict[0]} OR ({rest[0]}))", [*wide[1], *strict[1], *rest[1]]


def same_row(columns: Sequence[OrderColumn], values: Values) -> Condition:
    """The condition for the row that has these values."""
    pairs = list(zip(columns, values, strict=True))
    lower = [column.compare(">=", value) for column, value in pairs]
    upper = [column.compare("<=", value) for column, value in pairs]
    return " AND ".join(text for text, _ in lower + upper), [bound[0] for _, bound in lower + upper]


def extra_columns(traits: Mapping[int, Trait], sorted_by: Sequence[int]) -> dict[int, str]:
    """Returns the extra SELECT expressions that give the exact values of inexactly read columns, by column index.

    `{}` stands for the name of the column.
    """
    texts = {index: _AS_TEXT[trait] for index, trait in traits.items() if trait in _AS_TEXT}
    return texts | {index: _AS_NUMBER[traits[index]] for index in sorted_by if traits.get(index) in _AS_NUMBER}


def with_exact_values(row: Values, traits: Mapping[int, Trait], extras: Sequence[int]) -> tuple[Values, Values]:
    """Corrects a row by the extra columns at its end, which hold the exact values of inexactly read columns.

    Returns the values of the row for a message, and those for a comparison.
    """
    shown = list(row[: -len(extras)])
    compared = shown.copy()
    for index, exact in zip(extras, row[len(shown) :], strict=True):
        if traits[index] in _AS_NUMBER:
            compared[index] = exact
        elif traits[index] in _DATES and shown[index] is None and exact is not None:
            shown[index] = compared[index] = _NO_FRACTION.sub("", exact)
        elif traits[index] == "seven digits" and _SEVEN_DIGITS.fullmatch(str(exact)):
            shown[index] = compared[index] = exact.replace(" ", "T")
    return tuple(shown), compared


async def with_partial_dates(database: Database, found: Rows, query: str | None, values: Values) -> Rows:
    """Returns the result with the text of each date that the driver gave as None, such as 1971-06-00.

    Such a date is not in the calendar. To get its text, `query` is run again. `query` is None for a statement that must
    run only once. Raises Rejected when such a date stays unknown.
    """
    dates = [index for index, trait in found.traits.items() if trait in _DATES]
    doubtful = [index for index in dates if any(row[index] is None for row in found.values)]
    if not doubtful:
        return found
    exact = defaultdict[str, deque[Values]](deque)
    if query is not None:
        for row in await _with_texts(database, query, values, found, doubtful):
            read = row[: len(found.names)]
            shown = with_exact_values(row, found.traits, doubtful)[0]
            if any(shown[index] != read[index] for index in doubtful):
                exact[repr(read)].append(shown)
    rows = [same.popleft() if (same := exact.get(repr(row))) else row for row in found.values]
    required = [index for index in doubtful if found.traits[index] == "required date"]
    if any(exact.values()) or any(row[index] is None for row in rows for index in required):
        names = " or ".join(found.names[index] for index in doubtful)
        raise Rejected(f"{names} has a date that is not in the calendar. Select it with CAST(... AS CHAR)")
    return Rows(found.names, rows)


async def _with_texts(
    database: Database, query: str, values: Values, found: Rows, indexes: Sequence[int]
) -> Sequence[Values]:
    """Runs a query again, with the date columns at `indexes` appended to each row as text.

    The rows come in any order. There are none if the database refuses the query as part of another.
    """
    names = ", ".join(f"c{index}" for index in range(len(found.names)))
    texts = ", ".join(_AS_TEXT["date"].format(f"c{index}") for index in indexes)
    sql = f"WITH esb_rows ({names}) AS ({query}\n) SELECT *, {texts} FROM esb_rows"
    count = len(found.values)
    try:
        return (await database.fetch(database.dialect.limited.format(query=sql, count=count), values, count)).values
    except ConnectionLost:
        raise
    except Unavailable:  # not every query can be part of another
        return []
