"""Converts the value of a field for its column. A value that the database would round, cut, shift or take for another
is refused. Pure functions."""

import re
from base64 import b64decode
from collections.abc import Callable, Sequence
from decimal import Decimal
from types import NoneType
from typing import Any, Final, Literal

import msgspec
from esb_plugins.adapters.sql import moments, numbers
from esb_plugins.adapters.sql.literals import join_fields, map_elements, map_ranges, split_fields
from msgspec import Struct
from msgspec.structs import replace

from esb import DatabaseZones, spell_number

Kind = Literal[
    "any", "text", "enum", "set", "binary", "raw", "json", "bits", "flags", "boolean",
    "exact", "double", "float32", "float64", "finite", "money", "year",
    "loose", "loose json", "loose date", "loose time",
    "date", "compared date", "time", "zoned time", "local", "instant", "zoned", "interval",
    "range", "multirange", "record",
]  # fmt: skip
"""`any` is a type that refuses a value rather than changes it. `bits` takes a text of 0 and 1, `flags` a whole number.
`exact` is a whole or decimal number. `double` is a number that is stored as a float though it is declared as exact.
`raw` is a binary column that a statement fills with a text as it is, and not with its Base64.
`finite` is a float without NaN and infinity.
`loose` is a column of SQLite that is not declared for numbers, but makes one of each text that looks like one.
`loose json`, `loose date` and `loose time` are such columns that are declared as JSON, as a date or as a time of day.
`compared date` is a parameter that is compared with a date, and so stands for the day of a time.
`local` is a date with a time and without an offset, `instant` one with an offset, `zoned` one that keeps its offset."""

TIME_KINDS: Final = frozenset(("date", "compared date", "time", "zoned time", "local", "instant", "zoned"))
_BEYOND_16_BITS: Final = re.compile("[\U00010000-\U0010ffff]")
_ORACLE_CHARSET: Final = re.compile(r"MSWIN(\d+)|ISO8859P(\d+)|US7ASCII")
_INFINITE: Final = ("infinity", "-infinity")
_NOT_FINITE: Final = re.compile(r"nan|[-+]?inf(?:inity)?", re.IGNORECASE)
_FOR_TEXT: Final = ("any", "text", "set", "loose")
_WITH_EMPTY_VALUE: Final = ("binary", "raw", "json")
"""The kinds that are not for text, but have a value that JSON writes as an empty string."""
_encode: Final = msgspec.json.Encoder(decimal_format="number").encode


class Column(Struct, frozen=True):
    """The type and the limits of a column, of a parameter, or of a part of one, by which values are checked.

    With `is_array` the other fields describe the elements.
    """

    name: str
    kind: Kind = "any"
    scale: int | None = None
    """The digits after the point, of a number or of the seconds; None if they are not limited."""
    is_array: bool = False
    is_unique: bool = False
    """The column is known to have a unique index of its own."""
    is_required: bool = False
    """The column is known to refuse a new row that has no value for it."""
    length: int | None = None
    """The most characters of a text; the exact number of bytes of a binary value."""
    max_bytes: int | None = None
    """The most bytes of a binary value, or of a text in `encoding` or else in UTF-8."""
    encoding: str | None = None
    """Python's name of a character set in which the database would replace the letters that it lacks."""
    bounds: range | None = None
    step_s: float | None = None
    members: Sequence[str] = ()
    """The values of `enum` and `set`. For `money` the number 1234567 as the database writes it."""
    parts: Sequence[Column] = ()
    """The bounds of a range, the range of a multirange, or the fields of a record."""
    replaces: Sequence[tuple[Any, str]] = ()
    """Values in whose place the database stores another, each with the reason for its refusal."""
    check: str | None = None
    """A query that takes a list of texts, and has a row if the column would change one of them."""
    compared_as: str = "{}"
    """The SQL for a parameter that is compared with the column."""
    has_narrow_cast: bool = False
    """`compared_as` may change a value that does not fit the column."""
    zones: DatabaseZones = DatabaseZones()
    takes_time_texts: bool = False
    """No type says whether a value is a time, so its letters do."""
    lacks_empty: bool = False
    """The column takes strings, but has no empty one, as a UUID or a text of Oracle."""
    output_type: str | None = None
    """For an OUTPUT parameter of a procedure, the type with which a variable for its value is declared."""
    is_compared_in_steps: bool = False
    """The parameter is compared with a `datetime` of SQL Server, which shows .003 for .00333."""
    is_padded: bool = False
    """The column fills a text with spaces, and ignores them in a comparison."""

    def in_zones(self, zones: DatabaseZones) -> Column:
        """Returns a copy of the column, and of its parts, that uses these time zones."""
        parts = [part.in_zones(zones) for part in self.parts]
        return replace(self, zones=zones, parts=parts, takes_time_texts=zones.has_time_texts)

    def for_values_of(self, other: Column) -> Column:
        """Returns the column to use for a comparison with values that were read from the column `other`.

        Such values have not passed `fit`, so a cast that might change them is left out.
        """
        may_change = self.has_narrow_cast and other.compared_as != self.compared_as
        return replace(self, compared_as="{}", has_narrow_cast=False) if may_change else self

    def for_cells(self) -> Column:
        """Returns the column for the cells of a file, where an empty string is NULL unless the column is for text."""
        return replace(self, lacks_empty=True) if self.kind in _WITH_EMPTY_VALUE else self

    @property
    def keeps_empty(self) -> bool:
        """Whether the empty string is a value of the column. In any other column it stands for NULL."""
        has_empty = self.kind in _FOR_TEXT or self.kind in _WITH_EMPTY_VALUE or "" in self.members
        return has_empty and not (self.is_array or self.lacks_empty)

    @property
    def is_plain(self) -> bool:
        """Whether `kind` and `scale` are all that a value is checked by."""
        return not (self.is_array or self.length or self.max_bytes or self.encoding or self.bounds or self.replaces)


def encoding_of(charset: object) -> str | None:
    """Python's name for a code page of SQL Server or a character set of Oracle; None for Unicode and unknown ones."""
    if isinstance(charset, int):
        return f"cp{charset}" if 0 < charset < 1300 else None
    found = _ORACLE_CHARSET.search(str(charset))
    return found and (f"cp{found[1]}" if found[1] else f"iso8859-{found[2]}" if found[2] else "ascii")


def without_empty(columns: Sequence[Column], named: Sequence[Sequence[Any]]) -> list[Column]:
    """Returns the columns, with `lacks_empty` set for each that has no empty string.

    The rows `named` of a catalogue have the names of these columns.
    """
    names = {row[0] for row in named}
    return [replace(column, lacks_empty=True) if column.name in names else column for column in columns]


def fit_all(values: Sequence[Any], column: Column) -> Sequence[Any]:
    """Converts many values for a column, as `fit` does, with fast paths for the most frequent types.

    An `int` of a JSON body has 64 bits.
    """
    types = set(map(type, values)) - {NoneType}
    if str in types and not column.keeps_empty and "" in values:
        return fit_all([None if value == "" else value for value in values], column)
    kind = column.kind
    if types <= {str} and kind in ("text", "any"):
        is_short = column.length is None or max(map(len, filter(None, values)), default=0) <= column.length
        if is_short and replace(column, length=None).is_plain:
            return values
    elif column.is_plain:
        if types <= {int} and (kind in ("double", "loose", "any") or (kind == "exact" and (column.scale or 0) >= 0)):
            return values
        if kind == "exact":
            return numbers.all_exact(values, column.scale)
        convert = _CONVERTERS[kind]
        if types <= {str}:  # days and codes repeat
            fitted = {text: convert(text, column) for text in dict.fromkeys(values) if text is not None}
            return list(map(fitted.get, values))
        return [None if value is None else convert(value, column) for value in values]
    return [fit(value, column) for value in values]


def fit(value: Any, column: Column) -> Any:
    """Converts a value of a JSON body to the parameter for a column. An empty string is NULL if the column has none.

    Raises ValueError if the column would change the value. The reason never repeats the value.
    """
    if value == "" and not column.keeps_empty:
        value = None
    if column.is_array and isinstance(value, list | str):
        return _array(value, replace(column, is_array=False))
    fitted = None
    if value is not None:
        fitted = _CONVERTERS[column.kind](value, column)
        _check_limits(fitted, column)
    for replaced, reason in column.replaces:
        if fitted == replaced:
            raise ValueError(reason)
    return fitted


def _check_limits(value: Any, column: Column) -> None:
    """Raises ValueError if a value is outside of the column's range, length or character set."""
    if column.bounds is not None and not column.bounds.start <= value < column.bounds.stop:
        raise ValueError(f"the column takes numbers from {column.bounds.start} to {column.bounds.stop - 1}")
    if isinstance(value, bytes) and column.length not in (None, len(value)):
        raise ValueError(f"the column keeps exactly {column.length} bytes")
    if isinstance(value, str):
        if column.length is not None and len(value) > column.length:  # a database cuts spaces without an error
            raise ValueError(f"it is too long: the column keeps {column.length} characters")
        if column.encoding and value.encode(column.encoding, "replace").decode(column.encoding) != value:
            raise ValueError(f"it has a character that the character set of the column lacks, {column.encoding}")
    if isinstance(value, str | bytes) and column.max_bytes is not None:
        data = value.encode(column.encoding or "utf-8") if isinstance(value, str) else value
        if len(data) > column.max_bytes:
            raise ValueError(f"it is too long: the column keeps {column.max_bytes} bytes")


def _array(value: list[Any] | str, element: Column) -> Any:
    """Converts each element of a list, or of a PostgreSQL array literal, for the column `element`."""
    if isinstance(value, list):
        return [_array(item, element) if isinstance(item, list) else fit(item, element) for item in value]
    is_free = element.kind == "any" and element.is_plain
    return value if is_free else map_elements(value, lambda text: _fit_literal(text, element))


def _any(value: Any, column: Column) -> Any:
    """Converts a value for a column that checks values itself: a list or a map becomes JSON text, others stay."""
    if isinstance(value, Decimal):
        spell_number(value)  # refuses an exponent that would become thousands of zeros
    return _encode(value).decode() if isinstance(value, dict | list) else value


def _text(value: Any, column: Column) -> str:
    return value if isinstance(value, str) else _encode(value).decode()


def _members(value: Any, column: Column) -> str:
    """Returns the text for an ENUM or SET column, and raises ValueError if it names a value that the column lacks.

    MariaDB would take a number that is no member for the position of one. Its catalogue has `?` for a letter beyond 16
    bits.
    """
    text = _text(value, column)
    known = {member.lower() for member in column.members}
    parts = [text] if column.kind == "enum" else text.split(",") if text else []
    if not all(_BEYOND_16_BITS.sub("?", part).rstrip(" ").lower() in known for part in parts):
        raise ValueError(f"it is not among the values of the column: {', '.join(column.members):.200}")
    return text


def _binary(value: Any) -> bytes:
    try:
        letters = "".join(map(str.strip, value.splitlines())) if isinstance(value, str) else value
        return b64decode(letters, validate=True)
    except TypeError, ValueError:
        raise ValueError("a binary column takes a Base64 string") from None


def _bits(value: Any, column: Column) -> str:
    """Converts a value for a column that takes its bits as a text of 0 and 1."""
    if not isinstance(value, str) and value not in (0, 1):
        raise ValueError('the column takes its bits as a string such as "101"')
    return value if isinstance(value, str) else str(int(value))


def _flags(value: Any, column: Column) -> int:
    """Converts a value for a column that takes its bits as a whole number."""
    if isinstance(value, str) and value not in ("0", "1"):  # "10" may be two or ten
        raise ValueError("the column takes its bits as an integer, not as a string")
    return int(numbers.exact(value, 0))


def _boolean(value: Any, column: Column) -> bool:
    text = _text(value, column).lower()
    if text not in ("true", "false", "1", "0"):
        raise ValueError("the column takes true, false, 1 or 0")
    return text in ("true", "1")


def _double(value: Any, column: Column) -> int | float:
    """Converts a value for an SQLite column that is declared as exact, but stores a fraction as a float.

    SQLite itself would store any text there, and a fraction in a column for whole numbers.
    """
    if not numbers.is_number(value):
        raise ValueError(numbers.NO_NUMBER)
    number = numbers.exact_float(value)
    if column.scale == 0 and number != int(number):
        raise ValueError("the column is for whole numbers")
    return number


def _loose(value: Any, column: Column) -> Any:
    """Converts a value for an SQLite column that turns numeric text into a number, and refuses text that would
    change.
    """
    fitted = numbers.exact_float(value) if numbers.is_number(value) else _any(value, column)
    if isinstance(value, str) and str(fitted) != value:
        raise ValueError("SQLite would make a number of this string. Declare the column as TEXT")
    return fitted


def _loose_moment(value: Any, column: Column) -> Any:
    """Converts a value for an SQLite column of dates or times, which keeps ISO 8601 as text, or a number of seconds or
    days.
    """
    if not numbers.is_number(value) or moments.is_day_without_hyphens(value):
        moments.require_sortable(value, is_time_of_day=column.kind == "loose time")
    return _loose(value, column)


def _float(value: Any, column: Column) -> Any:
    if column.kind != "finite" and column.scale is None and _NOT_FINITE.fullmatch(str(value)):
        return value
    return numbers.nearest_float(value, column.scale, is_single=column.kind == "float32")


def _year(value: Any, column: Column) -> int:
    year = int(numbers.exact(value, 0))
    if 0 < year < 100:
        raise ValueError("the column would add a century. Write the year with four digits")
    return year


def _range(value: Any, column: Column) -> str:
    """Checks both bounds of a range such as "[1,5)", and returns its PostgreSQL literal."""
    text = value.strip() if isinstance(value, str) else ""
    if text.lower() == "empty":
        return text
    has_brackets = text.startswith(("[", "(")) and text.endswith(("]", ")"))
    ends = split_fields(text[1:-1]) if has_brackets else []
    if len(ends) != 2:
        raise ValueError('the column takes a range as a string such as "[1,5)"')
    return text[0] + join_fields(_fit_literal(end, column.parts[0]) for end in ends) + text[-1]


def _multirange(value: Any, column: Column) -> str:
    if isinstance(value, list):
        return "{" + ",".join(_range(item, column.parts[0]) for item in value) + "}"
    return map_ranges(_text(value, column), lambda text: _range(text, column.parts[0]))


def _record(value: Any, column: Column) -> str:
    """Converts an object, or a text in brackets, to the PostgreSQL literal of a composite type."""
    names = [part.name for part in column.parts]
    if isinstance(value, dict) and set(value) <= set(names):
        return f"({join_fields(fit(value.get(part.name), part) for part in column.parts)})"
    text = value.strip() if isinstance(value, str) else ""
    fields = split_fields(text[1:-1]) if text[:1] + text[-1:] == "()" else None
    if fields is None or len(fields) != len(names):
        raise ValueError(f"the column takes an object with the fields {', '.join(names):.200}")
    return f"({join_fields(map(_fit_literal, fields, column.parts))})"


def _fit_literal(text: str | None, column: Column) -> Any:
    """Converts one part of a PostgreSQL array, range or record literal for its column, as `fit` does."""
    if text is None or column.kind in ("binary", "json") or (text.strip().lower() in _INFINITE and column.is_plain):
        return text
    return fit(text.strip() if column.kind in ("date", "time", "zoned time", "local", "instant") else text, column)


_CONVERTERS: Final[dict[Kind, Callable[[Any, Column], Any]]] = {
    "any": _any,
    "raw": _any,
    "text": _text,
    "enum": _members,
    "set": _members,
    "binary": lambda value, column: _binary(value),
    "json": lambda value, column: _encode(value).decode(),
    "bits": _bits,
    "flags": _flags,
    "boolean": _boolean,
    "exact": lambda value, column: numbers.exact(value, column.scale),
    "double": _double,
    "loose": _loose,
    "loose json": lambda value, column: _text(value, column) if isinstance(value, bool) else _loose(value, column),
    "loose date": _loose_moment,
    "loose time": _loose_moment,
    "finite": _float,
    "float32": _float,
    "float64": _float,
    "money": lambda value, column: numbers.money(value, column.members[0]),
    "year": _year,
    "date": lambda value, column: moments.day(value),
    "compared date": lambda value, column: moments.day_of(value, column.zones),
    "time": lambda value, column: moments.time_of_day(value, column.scale, column.zones, has_offset=False),
    "zoned time": lambda value, column: moments.time_of_day(value, column.scale, column.zones, has_offset=True),
    "local": lambda value, column: moments.instant(value, column.scale, column.step_s, column.zones, is_local=True),
    "instant": lambda value, column: moments.instant(value, column.scale, column.step_s, column.zones),
    "zoned": lambda value, column: moments.with_offset(value, column.scale, column.zones),
    "interval": lambda value, column: moments.interval(_text(value, column), column.scale),
    "range": _range,
    "multirange": _multirange,
    "record": _record,
}
