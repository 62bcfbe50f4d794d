"""The value types of a field list: how a value is read, and the range in which it must be."""

import re
from collections.abc import Callable, Mapping
from datetime import date, datetime
from decimal import Decimal
from typing import Any, Final, Literal, NamedTuple

from msgspec import Struct

from esb.errors import ExpressionError
from esb.expressions.file_numbers import cell_number, decimal_of_file
from esb.expressions.library.cleansing import decimal
from esb.expressions.library.date_functions import DateFunctions
from esb.message.trees.item_scope import FileScope
from esb.message.values.scalar_format import read_moment
from esb.message.values.unchosen_zone import note_changed_day

Kind = Literal["text", "int", "decimal", "boolean", "date", "timestamp", "list", "map"]
Reader = Callable[[Any], Any]
"""Returns a value in the form in which this type is compared. Raises ValueError for a value of another type."""

NUMBER_PATTERN: Final = re.compile(r"[+-]?\d+(\.\d+)?")
"""A number in CSV and XML."""
_BOOLEANS: Final = frozendict({"true": True, "1": True, "false": False, "0": False})


def _decimal(value: Any) -> Any:
    if not isinstance(value, (int, float, Decimal)) or type(value) is bool:
        raise ValueError
    return value


def _int(value: Any) -> Any:
    """Returns a number unchanged if it is whole, and raises ValueError otherwise. It does not use `int()`: 1e999999999
    would fill the memory.
    """
    if type(value) is int:
        return value
    whole = Decimal(_decimal(value))
    if not whole.is_finite() or whole != whole.to_integral_value():
        raise ValueError
    return value


def _date(value: Any) -> Any:
    if isinstance(value, datetime):
        note_changed_day(value, value.tzinfo)
        return value.date()
    return value if isinstance(value, date) else date.fromisoformat(_text(value))


def _timestamp(value: Any) -> Any:
    timestamp = value if isinstance(value, datetime) else read_moment(_text(value))
    if timestamp.tzinfo is None:
        raise ValueError
    return timestamp


def _reader_of(kind: type) -> Reader:
    """Returns the reader that takes a value of this class as it is."""

    def read(value: Any) -> Any:
        if not isinstance(value, kind):
            raise ValueError
        return value

    return read


_text: Final = _reader_of(str)


READERS: Final[Mapping[Kind, Reader]] = {
    "text": _text,
    "int": _int,
    "decimal": _decimal,
    "boolean": _reader_of(bool),
    "date": _date,
    "timestamp": _timestamp,
    "list": _reader_of(list),
    "map": _reader_of(Mapping),
}


def from_text(kind: Kind, text: str) -> Any:
    """Reads a text of CSV or XML, which have only texts, as a value of this type. Raises ValueError."""
    if kind in ("int", "decimal"):
        if not NUMBER_PATTERN.fullmatch(text):
            raise ValueError
        return READERS[kind](Decimal(text))
    return _BOOLEANS[text] if kind == "boolean" and text in _BOOLEANS else READERS[kind](text)


class TypedReading(NamedTuple):
    """Converts the values of a body to the types of a field list, according to the body's format.

    `typed` says that the format tells numbers from texts. `decimal_mark` is that of its codec, "?" when it is unclear.
    `is_changed` says that a step may have given a text a decimal point. `read_number` is that of the format's
    `TreeRules`.
    """

    typed: bool
    decimal_mark: str
    dates: DateFunctions
    is_changed: bool = False
    read_number: Callable[[str], Decimal | None] | None = None

    def value(self, kind: Kind, value: Any, forms: str | tuple[str, ...] = "") -> Any:
        """The value as this type, with the date formats `forms`. Raises ValueError."""
        if not isinstance(value, str):
            return READERS[kind](value.isoformat() if kind == "text" and type(value) is date else value)
        try:
            if forms and kind == "date":
                return self.dates.parse_day(value, forms)
            if forms:
                return self.dates.parse_timestamp(value, forms)
            if self.read_number is not None and kind in ("int", "decimal"):
                return READERS[kind](self.read_number(value))
            if self.decimal_mark and not self.typed and kind in ("int", "decimal"):
                return READERS[kind](self._number(value))
        except ExpressionError:
            raise ValueError from None
        return READERS[kind](value) if self.typed else from_text(kind, value)

    def _number(self, text: str) -> Decimal:
        """Parses a text as a number, like `decimal()`. It refuses an exponent: a spreadsheet has then cut the digits of
        a long number.
        """
        if "e" in text.lower():
            raise ValueError
        if self.decimal_mark == "," and not self.is_changed:
            return decimal(text.replace("\u2212", "-"), ",")
        return decimal_of_file(FileScope(self.decimal_mark), text)

    def is_unclear(self, value: Any) -> bool:
        """Whether a text such as 1.234 can have thousands or a fraction."""
        if self.decimal_mark != "?" or not isinstance(value, str):
            return False
        try:
            cell_number(value.strip(), "", ";")
        except ValueError:
            return True
        return False


class Range(Struct, frozen=True):
    """A range that includes its limits. None stands for no limit."""

    low: Any
    high: Any

    def explain_outside(self, value: Any) -> str:
        """Explains why a value is outside of the range; "" when it is inside."""
        if self.low is not None and value < self.low:
            return f"is less than {self.low}"
        return f"is more than {self.high}" if self.high is not None and value > self.high else ""


def _parse_end(kind: Kind, text: str) -> Any:
    return from_text(kind, text) if text else None


def parse_range(text: str, kind: Kind) -> Range:
    """Reads `"1..100"`, `"1.."`, `"..100"` or `"5"`. Raises ValueError."""
    start, dots, end = text.partition("..")
    try:
        low, high = (_parse_end(kind, side.strip()) for side in (start, end if dots else start))
    except ValueError:
        raise ValueError(f'"{text}" is not a range of {kind}') from None
    if (low is None and high is None) or (low is not None and high is not None and low > high):
        raise ValueError(f'"{text}" is an empty range')
    return Range(low, high)
