"""The rule by which all readers of rows find a header: for messages, stored parts, tables, workbooks and samples."""

import csv
import io
import json
import re
from collections.abc import Collection, Sequence
from itertools import islice, pairwise
from typing import Final, NamedTuple

from esb.message.bodies.encoding import marked_encoding
from esb.message.csv.column_names import SetName
from esb.message.csv.csv_reader import CsvDialect, open_parser
from esb.message.csv.known_header import KnownHeader
from esb.message.guesses import note_guess

HEADER_LINES: Final = 10
"""A header below a title is among the first lines. Masking searches as many."""
_MAX_ADVISED_COLUMNS: Final = 1000
DELIMITERS: Final = ",;\t|"
_SEPARATOR_LINE: Final = re.compile(rf'"?sep=([{DELIMITERS}])"?[\r\n]', re.IGNORECASE)
_CODE: Final = re.compile(r"(?=\S*\d)\S+")
_NUMBER: Final = re.compile(r"[-+$€£]{0,2} ?\d+([., ']\d{3})*([.,]\d+)?-? ?[$€£%]?")
_YEAR: Final = re.compile(r"(19|20)\d\d")
_DIGITS: Final = re.compile(r"\d+")
_DAY_OR_NUMBER: Final = re.compile(r"9([\s.,:/+TZ-]+9)*Z?")
"""Matches the `_form_of` a number, a date or a time."""


class FoundHeader(NamedTuple):
    """The delimiter of a text, and the number of lines above its header if there is a title."""

    delimiter: str
    title_lines: int = 0


class HeaderRule:
    """Finds the header of a table: the first line with a `named` column, in any letter case. Only titles may stand
    above it. Without such a line the first one is the header, and the reader judges it."""

    def __init__(self, named: Collection[str] = ()) -> None:
        self._named = {name.strip().casefold() for name in named if name and type(name) is not SetName}

    @staticmethod
    def find_encoding(start: bytes, declared: str = "") -> str:
        """The encoding of the byte order mark, which wins over the declared one. Without a mark it is `declared`."""
        return marked_encoding(start, declared)

    def find_in_text(
        self,
        text: str,
        delimiter: str | None = None,
        *,
        dialect: CsvDialect = CsvDialect(),
        above: int | None = None,
        comment: str = "",
        by_width: bool = False,
    ) -> FoundHeader:
        """Finds the delimiter and the number of title lines of a CSV file that begins with this text.

        A given `delimiter` or number of lines `above` is kept. Where the column names do not decide, the comma is
        preferred; with `by_width` the delimiter that gives the most cells is.
        """
        lines = io.StringIO(text.lstrip("\ufeff"), newline="").readlines()
        start = above or 0
        stated = _SEPARATOR_LINE.match("".join(lines[:1]))
        if stated and not above and delimiter in (None, stated[1]):
            delimiter = stated[1]
            start = 1
        filled = (at for at in range(start, len(lines)) if _has_cells(lines[at], comment))
        places = list(islice(filled, HEADER_LINES if above is None else 1))
        dialects = [dialect._replace(delimiter=mark, skip_spaces=True) for mark in delimiter or DELIMITERS]
        dialects = [one for one in dialects if one.delimiter not in (dialect.quote, dialect.escape)]
        if not places or not dialects:
            return FoundHeader(delimiter or ",")
        best = max(dialects, key=lambda one: self._rank(_cells_at(lines, places[0], one), by_width))
        if self._named and not self.count_names(_cells_at(lines, places[0], best)):
            widths = [len(_cells_at(lines, at, best)) for at in places]
            for one in dialects:
                rows = [_cells_at(lines, at, one) or lines[at].split(one.delimiter) for at in places]
                count = self.count_titles(rows)
                is_within_cell = one != best and widths[0] > 1 and len(set(widths[: count + 1])) == 1
                if count and places[count] < HEADER_LINES and not is_within_cell:
                    return FoundHeader(one.delimiter, places[count])
        return FoundHeader(best.delimiter)

    def _rank(self, cells: Sequence[str], by_width: bool) -> tuple[int, int]:
        count = self.count_names(cells)
        has_all = 0 < count == len(self._named)
        return count, len(cells) if by_width and not has_all else 0

    def count_names(self, cells: Sequence[str]) -> int:
        """The number of named columns among these cells."""
        return len(self._named.intersection([cell.strip().casefold() for cell in cells]))

    def count_titles(self, rows: Sequence[Sequence[str]]) -> int:
        """Returns the number of title rows above the header; 0 if one of them may be data."""
        at = next((at for at, cells in enumerate(rows) if self.count_names(cells)), 0)
        if not at or self.count_names(rows[at]) < min(len(self._named), 2):
            return 0
        width = len(_filled(rows[at]))
        return at if all(self.is_title(cells, width) for cells in rows[:at]) else 0

    def count_unclear_titles(self, rows: Sequence[Sequence[str]]) -> int:
        """Returns how many lines stand above a later one that looks more like the header than the first; else 0.

        Such a title may be data, as `Plant;1000` may, so a reader refuses the file. It judges a single name itself.
        """
        title = _filled(rows[0])
        if len(title) < 2 or self.count_names(title):
            return 0
        has_digit = _DIGITS.search("".join(title)) is not None
        has_number = has_digit and any(_NUMBER.fullmatch(cell) and not _YEAR.fullmatch(cell) for cell in title)
        least_width = len(title) + (not has_number)
        for at, cells in enumerate(rows[1:HEADER_LINES], 1):
            if self._named and self.count_names(cells) >= min(len(self._named), 2):
                return at
            if len(cells) >= least_width and at + 1 < len(rows) and _is_header_of(cells, rows[at + 1], least_width):
                are_narrow = all(len(_filled(row)) < len(cells) for row in rows[:at])
                return at if at == 1 or (are_narrow and any(map(_is_value, title))) else 0
        return 0

    def is_row(self, first: Sequence[str], below: Sequence[Sequence[str]]) -> bool:
        """Whether a first line has numbers, dates or codes like the rows below it, and so is no header.

        Years, and three or more integers that rise in even steps, such as sizes, are usual names of columns.
        """
        if not _DIGITS.search("".join(first)) or self.count_names(first):
            return False
        alike = []
        for at, cell in enumerate(map(str.strip, first)):
            column = _filled([row[at] for row in below if at < len(row)])
            if not cell or not column or (_YEAR.fullmatch(cell) and not all(map(_YEAR.fullmatch, column))):
                continue
            if _DIGITS.search(cell) and _form_of(cell) in map(_form_of, column):
                alike.append(cell)
            elif all(map(_is_value, column)):
                return False
        sizes = [int(cell) for cell in alike if cell.isdecimal() and len(cell) < 4]
        steps = {larger - size for size, larger in pairwise(sizes)}
        are_sizes = len(sizes) == len(alike) > 2 and len(steps) == 1 and min(steps) > 0 and not _is_value(first[0])
        return bool(alike) and not are_sizes

    @staticmethod
    def advise_no_header(width: int) -> str:
        """Returns the advice for a file whose first line is a row."""
        columns = json.dumps(KnownHeader([""] * min(width, _MAX_ADVISED_COLUMNS)).distinct_names())
        return f"Write header = false, columns = {columns}. If it is the header, list its names in columns"

    @staticmethod
    def note_titles(rows: Sequence[Sequence[str]], width: int, setting: str) -> None:
        """Notes the guess that these rows above the header were skipped as titles. The hint suggests writing `setting`.

        A row that looks like data holds nothing either: `Customer`, `4711` is a usual title of a workbook.
        """
        remedy = f"write {setting} if each file has this title. If the line is data, move it below the header"
        if all(HeaderRule.is_title(_filled(cells), width) for cells in rows):
            note_guess("a title above the header is passed over", remedy)
        else:
            note_guess("a line above the header looks like a row, and is passed over", remedy)

    @staticmethod
    def is_title(cells: Sequence[str], width: int) -> bool:
        """Whether a line above a header of `width` columns looks like a title, and not like a row.

        A title has fewer values than the header, and either a label (`Date:`) or at most one sign of a row.
        """
        filled = _filled(cells)
        if len(filled) >= width:
            return False
        has_label = bool(filled) and filled[0].endswith(":")
        has_all_cells = len(cells) >= width
        has_most_values = 2 * len(filled) > width
        has_code = any(map(_CODE.fullmatch, filled))
        return has_label or has_all_cells + has_most_values + has_code <= 1


def _filled(cells: Sequence[str]) -> list[str]:
    return [cell.strip() for cell in cells if cell.strip()]


def _is_header_of(cells: Sequence[str], row: Sequence[str], least_width: int) -> bool:
    """Whether a line has a different word in each cell, and the row below it is as wide and has a number or a date."""
    are_words = not any(map(_is_value, cells)) and len(set(_filled(cells))) == len(cells)
    return are_words and len(_filled(row)) >= least_width and any(map(_is_value, row))


def _form_of(cell: str) -> str:
    """Returns a cell with a 9 for each run of digits, and only that for a number."""
    return "9" if _NUMBER.fullmatch(cell) else _DIGITS.sub("9", cell)


def _is_value(cell: str) -> bool:
    """Whether a cell is a number, a date or a time."""
    return _DAY_OR_NUMBER.fullmatch(_form_of(cell.strip())) is not None


def _has_cells(line: str, comment: str) -> bool:
    return bool(line.strip(f"{DELIMITERS} \xa0\r\n")) and not (comment and line.startswith(comment))


def _cells_at(lines: Sequence[str], at: int, dialect: CsvDialect) -> list[str]:
    """The cells of the record that begins in this line; none if its quotes are wrong."""
    try:
        return next(open_parser(islice(lines, at, None), dialect))
    except csv.Error:
        return []
