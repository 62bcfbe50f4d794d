"""The value of a cell. A cell stores a date or a postcode as a number; its number format says which it is."""

import re
from collections.abc import Callable, Sequence
from datetime import datetime, time, timedelta
from decimal import Decimal
from functools import partial
from operator import eq, ge, gt, le, lt, ne
from typing import Any, Final

from esb_plugins.formats.xlsx.options import MAX_DIGITS, Options
from msgspec import Struct
from openpyxl.styles.numbers import builtin_format_code, is_date_format, is_timedelta_format
from openpyxl.utils.datetime import WINDOWS_EPOCH, from_excel, from_ISO8601, to_excel

from esb import FieldType, Mark, TimeText, cell_value, spell_moment, spell_number, typed_value

_LITERAL: Final = re.compile(r'"[^"]*"|[\\_*].|\[[^\]]*\]')
_MASK_TOKEN: Final = re.compile(r'([0#])|"([^"]*)"|\\(.)|([-+ /()])|[_*].|\[[^\]]*\]')
_NUMBER_SIGNS: Final = re.compile(r"#|^[^.,:ymdhs]*0(?!0?:)|(?<![:0])0+[.,]0|general|standard")
_CONDITION: Final = re.compile(r"\[(<=|>=|<>|<|>|=)(-?\d+(?:\.\d+)?)]")
_COMPARISONS: Final = frozendict({"<=": le, ">=": ge, "<>": ne, "<": lt, ">": gt, "=": eq})
_ASIAN_TIMES: Final = (32, 33)
_ASIAN_DATES: Final = (*range(27, 37), *range(50, 59), *range(71, 82))
"""Built-in formats whose code depends on the language."""
_MISSING_DAY: Final = 60
"""The number of 29 February 1900, which only spreadsheets have."""
_ISO_DAY: Final = re.compile(r"\d{4}-\d\d-\d\d")
_OFFSET: Final = re.compile(r":.*[-+Z]")
_MAX_FORMAT_CHARS: Final = 255


class Fault(Struct, frozen=True, forbid_unknown_fields=True):
    """A cell without a usable value. `cell` is its content, and `fault` ends a sentence about it."""

    cell: Any
    fault: str


NOT_CALCULATED: Final = Fault("#N/A", "has a formula without a saved value. Open the file in a spreadsheet and save it")
NumberReader = Callable[[str], Any]


def read_number(text: str) -> int | Decimal | Fault:
    """Reads the number of a cell with the 15 digits that a spreadsheet shows. Further digits are the noise of binary
    fractions. A number with more digits before its point is a Fault.
    """
    if len(text) <= MAX_DIGITS and text.isdecimal():
        return int(text)
    number = float(text)
    if not abs(number) < 10**MAX_DIGITS:
        fault = f"has a number of over {MAX_DIGITS} digits, whose last ones a spreadsheet loses. Enter it as a text"
        return Fault(Decimal(text) if abs(number) < 1e300 else "#NUM!", fault)
    shown = Decimal(f"{number:.15g}")
    return int(shown) if shown == shown.to_integral_value() else shown


def number_reader(format_id: int, code: str | None, epoch: datetime) -> NumberReader:
    """The function that reads numbers with this format. `code` is None for a built-in format."""
    if code is None:
        asian = "h:mm" if format_id in _ASIAN_TIMES else "yyyy-mm-dd" if format_id in _ASIAN_DATES else ""
        code = builtin_format_code(format_id) or asian
    code = code[:_MAX_FORMAT_CHARS]
    first, _, rest = code.partition(";")
    if rest:
        condition = _CONDITION.match(first)
        if condition:
            holds = _COMPARISONS[condition[1]]
            limit = float(condition[2])
            then = _section_reader(first, epoch)
            otherwise = number_reader(format_id, rest, epoch)
            return lambda text: (then if holds(float(text), limit) else otherwise)(text)
    return _section_reader(code, epoch)


def _section_reader(code: str, epoch: datetime) -> NumberReader:
    """Returns the reader for one section of a number format: of durations, dates, padded codes or plain numbers.

    Programs leave out the quotes around a unit: `0.00 USD` has the letters of seconds and days, but is a number.
    """
    signs = _LITERAL.sub("", code).partition(";")[0].lower()
    if not _NUMBER_SIGNS.search(signs):
        if is_timedelta_format(code):
            return _read_duration
        if is_date_format(code):
            has_time = bool(set(signs) & set("hs"))
            return partial(_read_date, epoch, bool(set(signs) & set("dy")) or not has_time, has_time)
    mask = _digit_mask(code.partition(";")[0])
    return read_number if mask is None else partial(_read_digits, mask)


def _digit_mask(code: str) -> list[str | None] | None:
    """The pieces of a format that shows leading zeros, such as `00000-0000`; None stands for a digit."""
    tokens = list(_MASK_TOKEN.finditer(code))
    digits = [token[1] for token in tokens if token[1]]
    if sum(len(token[0]) for token in tokens) < len(code) or len(digits) < 2 or digits[0] != "0":
        return None
    return [None if token[1] else token[2] or token[3] or token[4] or "" for token in tokens]


def _read_digits(mask: list[str | None], text: str) -> Any:
    """Formats a whole number by a mask with leading zeros, as the sheet shows it. Other numbers stay numbers."""
    number = read_number(text)
    if type(number) is not int or number < 0:
        return number
    places = mask.count(None)
    digits = str(number).zfill(places)
    pieces = iter([digits[: 1 - places], *digits[1 - places :]])
    return "".join([next(pieces) if piece is None else piece for piece in mask])


def _read_duration(text: str) -> TimeText | Fault:
    try:
        return TimeText(spell_moment(timedelta(milliseconds=round(float(text) * 86_400_000))))
    except OverflowError:
        return Fault("#NUM!", "has the format of a duration, but its number is too large")


def _read_date(epoch: datetime, has_date: bool, has_time: bool, text: str) -> TimeText | Fault:
    """Converts a cell's number to a date or time in ISO 8601. A time that the format hides is kept."""
    number = float(text)
    if not has_date and (number < 0 or 1 <= number <= _MISSING_DAY + 1):
        return _read_duration(text)
    if not has_date and number < 1:
        return TimeText(spell_date((datetime.min + timedelta(milliseconds=round(number * 86_400_000))).time()))
    is_missing = epoch == WINDOWS_EPOCH and (number < 1 or number // 1 == _MISSING_DAY)
    try:
        moment = None if is_missing else from_excel(number, epoch)
    except OverflowError:
        moment = None
    if moment is None:
        return Fault("#NUM!", "has the format of a date, but its number is no day between 1900 and 9999")
    moment = datetime.combine(epoch, moment) if isinstance(moment, time) else moment
    return TimeText(spell_date(moment) if has_time or moment.time() != time.min else moment.date().isoformat())


def respell_date(text: str, reader: NumberReader | None, epoch: datetime) -> str:
    """Gives the ISO text of a date cell (type `d`) the spelling that `reader` gives the same date as a number."""
    try:
        value = None if _OFFSET.search(text) else from_ISO8601(text)
    except ValueError, OverflowError:
        value = None
    if value is None:
        return text
    if reader is not None:
        shown = reader(repr(to_excel(value, epoch)))
        if type(shown) is TimeText:
            return shown
    return spell_date(value) if isinstance(value, (datetime, time)) else text


def spell_date(moment: datetime | time) -> str:
    """A time by ISO 8601. A cell has no time zone, and at most milliseconds."""
    return moment.isoformat(timespec="milliseconds" if moment.microsecond else "seconds")


def cell_text(value: Any) -> str:
    """Any value of a cell as a text."""
    if value is None or isinstance(value, str):
        return str(value or "")
    if isinstance(value, Fault):
        return cell_text(value.cell)
    return ("true" if value else "false") if isinstance(value, bool) else spell_number(value)


def read_cell(value: Any, kind: FieldType, options: Options) -> Any:
    """Converts a cell to the type `kind`, by the options `dates` and `decimal` of a read. Date cells and stored rows
    have ISO 8601, whatever `dates` says.
    """
    if kind == "date" and options.dates is not None and not _ISO_DAY.match(cell_text(value)):
        return typed_value(cell_text(value), kind, dates=[options.dates])
    return convert(value, kind, options.decimal)


def convert(value: Any, kind: FieldType, mark: Mark, dates: Sequence[str] = ()) -> Any:
    """Converts a cell to the type of its column. An empty cell is null, except for the type text. Raises ValueError."""
    text = cell_text(value)
    if kind == "text":
        return typed_value(text if isinstance(value, str) or not mark else text.replace(".", mark), kind)
    if kind != "date":
        # Nothing shows the country of a workbook, so the text 1.234 is as unclear as in a file with semicolons.
        return cell_value(text, kind, mark, ";") if isinstance(value, str) else cell_value(text, kind, ".")
    try:
        text = typed_value(text, kind, dates=dates)
    except ValueError:
        raise ValueError(f'"{text[:40]}" is not a date. Enter it as a date, or as a text such as 2026-12-31') from None
    return text and TimeText(text)
