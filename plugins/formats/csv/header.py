"""Checks the header of a CSV file, and the lines that options cut off.

Each check raises DecodeError. The argument `first` always has the first records below the header, as a sample.
"""

import json
import re
from collections import Counter
from collections.abc import Sequence
from typing import Final

from esb_plugins.formats.csv.read_options import ReadOptions

from esb import CsvRecord, DecodeError, HeaderRule, KnownHeader

MAX_SHOWN_CHARS: Final = 40
"""Characters of a cell that an error message shows."""
ROW_NAMES_HINT: Final = 'If the first cell is the name of the row, write row_names = "row"'
_MAX_ADVISED_COLUMNS: Final = 1000
_MAX_RECORD_TYPE_CHARS: Final = 3
_VALUE: Final = re.compile(r"\s*[+-]?\d[\d\s.,:/'+TZ-]*")
"""A number, a date or a time. Columns seldom have such names."""
_DECIMAL_COMMA: Final = re.compile(r"\s*[-+]?[\d.]*\d,\d+-? ?[€%]?\s*")
_OTHER_DELIMITERS: Final = ";\t|"
_MARKUP: Final = re.compile(r"\s*<(\?xml|!doctype|html|table)\b", re.IGNORECASE)


def name_columns(names: list[str], header: CsvRecord, first: Sequence[CsvRecord], options: ReadOptions) -> list[str]:
    """Returns a distinct name for each column.

    A column whose name is empty or repeated must be declared in `columns`, or be unused by the route.
    """
    is_clear = all(map(str.strip, names)) and len(set(names)) == len(names)
    lacking = [""] * (len(options.columns) - len(names))
    has_nameless_end = bool(lacking) and len(header.cells) >= len(options.columns)
    if (has_nameless_end or not is_clear) and KnownHeader(names + lacking).is_declared_by(options.columns):
        return list(options.columns)
    if is_clear:
        _check_declared(names, header.line, options)
        return names
    known_header = KnownHeader(names)
    if not known_header.has_all_used(options.of_route) or _lacks_one_name(len(header.cells), first):
        raise _unclear_error(names, header.line, first, options)
    unclear = set(known_header.unclear_places())
    _check_declared([name for index, name in enumerate(names) if index not in unclear], header.line, options)
    return known_header.distinct_names()


def _unclear_error(names: Sequence[str], line: int, first: Sequence[CsvRecord], options: ReadOptions) -> DecodeError:
    """Returns the error for a header with an empty or repeated name, with the advice that fits the file best."""
    nameless = [index for index, name in enumerate(names, 1) if not name.strip()]
    duplicates = [name for name, times in Counter(names).items() if times > 1]
    message = f"the header names {_quote_names(duplicates)} twice (line {line})"
    is_short = _lacks_one_name(len(names), first)
    columns = KnownHeader([*names, ""] if is_short else names).distinct_names()[:_MAX_ADVISED_COLUMNS]
    advice = f"Write columns = {json.dumps(columns, ensure_ascii=False)}"
    if options.columns:
        advice = (
            f"The option columns has other names or another order. Check what each numbered name means now. {advice}"
        )
    if nameless:
        message = f"column {nameless[0]} has no name in the header (line {line})"
    if missing := KnownHeader(names).missing_names(options.of_route):
        message += f". The header lacks {_quote_names(missing)}, which the route reads"
    if is_short:
        message += ". The rows have one more cell"
    if is_short or nameless == [1]:
        advice = f"{ROW_NAMES_HINT}. Otherwise {advice[0].lower()}{advice[1:]}"
    if nameless != [1] and len(names) - len(nameless) == 1:
        advice = f"If that line is a title, write skip_first = {line}"
    return DecodeError(f"{message}. {advice}", code="M218" if nameless else "M211", line=line)


def _check_declared(names: Sequence[str], line: int, options: ReadOptions) -> None:
    """Refuses a header that differs from the option `columns`, or lacks a column of the option `types`."""
    if options.columns and set(options.columns) != set(names):
        missing = [name for name in options.columns if name not in names]
        unexpected = [name for name in names if name not in options.columns]
        faults = [f"lacks {_quote_names(missing)}"] if missing else []
        faults += [f"has {_quote_names(unexpected)} besides"] if unexpected else []
        raise _header_error(f"the header (line {line}) is not as declared in columns: it {' and '.join(faults)}", line)
    if missing := [name for name in options.types if name not in names]:
        raise _header_error(f"the header (line {line}) lacks {_quote_names(missing)}, which types names", line)


def check_markup(header: CsvRecord) -> None:
    """Refuses a web page, which some programs save as a spreadsheet."""
    if _MARKUP.match(header.text):
        raise _header_error("this is HTML or XML. Save it as CSV", header.line)


def check_title(name: str, first: Sequence[CsvRecord]) -> None:
    """Refuses a header of one column when most of the first records have more cells: it is a title."""
    wide = [record for record in first if len(record.cells) > 1]
    if 2 * len(wide) > len(first):
        line = wide[0].line
        cells = len(wide[0].cells)
        message = f"the header is one column, {name[:MAX_SHOWN_CHARS]!r}, and line {line} has {cells}"
        raise _header_error(
            f"{message}. If that line has the names of the columns, write skip_first = {line - 1}", line
        )


def check_first_line(header: CsvRecord, first: Sequence[CsvRecord], options: ReadOptions) -> None:
    """Refuses a supposed header without any expected name, if it is a title or a row, or has another delimiter."""
    rule = options.rule
    records = [header, *first]
    own = options.dialect.delimiter
    others = [mark for mark in _OTHER_DELIMITERS if options.finds_delimiter and mark in header.text and mark != own]
    marks = [*others, own] if options.finds_title else []
    for mark in marks:
        rows = [record.cells if mark == own else _split(record, mark, options) for record in records]
        if count := rule.count_unclear_titles(rows):
            line = records[count].line
            setting = f"skip_first = {line - 1}" + ("" if mark == own else f", delimiter = {json.dumps(mark)}")
            message = f"line {line} looks like the header. If line {header.line} is a title, write {setting}"
            raise _header_error(message, line)
    if len(header.cells) > 1:  # a single name shows the other delimiter itself
        check_decimal_commas(records, options)
    if rule.is_row(header.cells, [record.cells for record in first]):
        message = f"line {header.line} looks like the rows below it: is the header missing?"
        raise _header_error(f"{message} {rule.advise_no_header(len(header.cells))}", header.line)


def may_have_other_delimiter(record: CsvRecord, options: ReadOptions) -> bool:
    """Whether a record is cut at commas only by default, and has another usual delimiter."""
    is_assumed = options.assumes_comma and options.dialect.delimiter == ","
    return is_assumed and any(map(record.text.__contains__, _OTHER_DELIMITERS))


def check_decimal_commas(records: Sequence[CsvRecord], options: ReadOptions) -> None:
    """Refuses to cut lines at their decimal commas, if another delimiter divides them evenly."""
    if not may_have_other_delimiter(records[0], options):
        return
    for mark in _OTHER_DELIMITERS:
        rows = [_split(record, mark, options) for record in records]
        is_even = {len(cells) for cells in rows} == {len(rows[0])} != {1}
        if is_even and any(_DECIMAL_COMMA.fullmatch(cell) for cells in rows for cell in cells):
            shown = json.dumps(mark)
            message = f"{shown} divides each line evenly, and the commas look like decimal marks"
            raise _header_error(f'{message}. Write delimiter = {shown}, or "," if it is the comma', records[0].line)


def _split(record: CsvRecord, delimiter: str, options: ReadOptions) -> list[str]:
    """Returns the cells that a record has with another delimiter."""
    dialect = options.dialect._replace(delimiter=delimiter)
    return [cell.strip(dialect.quote) for cell in dialect.split_raw(record.text)]


def check_header_is_no_row(header: CsvRecord, above: Sequence[CsvRecord], first: Sequence[CsvRecord]) -> None:
    """Refuses a header that is really a row, because the file lacks its title or its header. The row would be lost."""
    if first and not above:
        return
    has_value = any(_value_flags(header))
    hint = "If it is the header, list its names in columns"
    for record in above:
        names = [cell.strip() for cell in record.cells[: record.named_width()]]
        fits = header.named_width() <= len(names) <= len(header.cells)
        if not fits or not all(names) or len(set(names)) < len(names) or any(_value_flags(record)):
            continue
        is_above_values = header.named_width() == len(names) and any(any(_value_flags(row)) for row in first[:1])
        if has_value or (len(names) > 1 and not is_above_values):
            message = (
                f"line {record.line} looks like the header, but skip_first or head cuts it off: is the title missing?"
            )
            raise _header_error(f"{message} Line {header.line} would be lost as a row. {hint}", record.line)
    if has_value and not first:
        message = f"there are no rows, and line {header.line} looks like one: is the header missing?"
        raise _header_error(f"{message} {HeaderRule.advise_no_header(len(header.cells))}", header.line)


def check_skipped_is_no_row(skipped: CsvRecord, width: int, first: Sequence[CsvRecord]) -> None:
    """Refuses a file without a header whose last skipped line has numbers in the same columns as the first row."""
    flags = _value_flags(skipped)
    if len(flags) == width and any(flags) and (not first or flags == _value_flags(first[0])):
        message = f"line {skipped.line} looks like a row, but skip_first cuts it off: is a line missing above it?"
        raise _header_error(f"{message} If it is no row, write head instead of skip_first", skipped.line)


def check_foot_is_no_row(foot: CsvRecord, width: int) -> None:
    """Refuses a file without rows whose foot is really its only row. A true foot has empty cells, or totals of zero."""
    is_empty = [not cell.strip(" 0.,") for cell in foot.cells]
    if len(foot.cells) == width and not any(is_empty) and any(_value_flags(foot)):
        message = f"there are no rows, and line {foot.line} looks like one, but foot cuts it off: is the foot missing?"
        raise _header_error(f"{message} If it is the foot, check it with count", foot.line)


def check_foot_is_unlike_row(foot: CsvRecord, row: CsvRecord) -> None:
    """Refuses a CSV file whose supposed trailer line looks like a data row, and begins with a number as the rows do.

    A short number, or one of all nines, is allowed: it is the record type of a trailer.
    """
    if len(foot.cells) != len(row.cells) or _value_flags(foot) != _value_flags(row):
        return
    foot_shape, row_shape = (re.sub(r"\d", "9", record.cells[0]) for record in (foot, row))
    if foot_shape == row_shape != foot.cells[0] and len(foot_shape) > _MAX_RECORD_TYPE_CHARS:
        message = f"line {foot.line} looks like a row, but foot cuts it off: is the foot missing?"
        raise _header_error(f"{message} If it is the foot, check it with count", foot.line)


def has_row_names(width: int, first: Sequence[CsvRecord]) -> bool:
    """Returns whether each of the first records has one cell more than the header, and most of them a value in it."""
    is_wider = all(len(record.cells) == width + 1 for record in first)
    return is_wider and 2 * sum(bool(record.cells[-1].strip()) for record in first) > len(first)


def _lacks_one_name(width: int, first: Sequence[CsvRecord]) -> bool:
    """Returns whether the CSV header seems to lack the name of one last column.

    It does if each of the first records has a cell behind the last name, and one of them a value in it.
    """
    rows = [record for record in first if not record.fault]
    return all(len(row.cells) > width for row in rows) and any(row.named_width() == width + 1 for row in rows)


def _value_flags(record: CsvRecord) -> list[bool]:
    """Returns for each cell whether it looks like a number, a date or a time."""
    return [_VALUE.fullmatch(cell) is not None for cell in record.cells]


def _quote_names(names: Sequence[str]) -> str:
    """Lists the first five names in quotes, for an error message."""
    return ", ".join(f'"{name[:MAX_SHOWN_CHARS]}"' for name in names[:5]) + (" ..." if len(names) > 5 else "")


def _header_error(message: str, line: int) -> DecodeError:
    return DecodeError(message, code="M218", line=line)
