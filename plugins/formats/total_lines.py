"""Notices the rows of a table that look like totals, a header, a title or a note. Each stays a row: it may be one."""

import json
import math
import re
from collections import deque
from collections.abc import Sequence
from decimal import Decimal
from itertools import accumulate, takewhile
from typing import Final, NamedTuple

from esb import GuessedRows, HeaderRule, Mark, cell_number, note_guess

KEPT_ROWS: Final = 100
"""The last rows that a reader keeps for this check, so that it need not add up each row."""
_SUM_ENDINGS: Final = ("tota+(l(e|es|s|t|i)?|ux)", "sum(me|men|a|ma)?", "gesamt(betrag|ergebnis)?", "razem", "celkem")
_SUM_WORDS: Final = rf"((grand|sub)\W?|end|gesamt|zwischen|ins)?({'|'.join(_SUM_ENDINGS)})"
_COUNTED: Final = "transactions?|rows?|records?|items?|lines?|amounts?|report|statement|batch|file|sales|overall|net"
_WORD: Final = re.compile(
    rf"\W*((({_COUNTED})\W+)?{_SUM_WORDS}|anzahl|count|ende?|eof|trailer|footer)"
    rf"(\W+(\d[\d.,]*|[a-z]{{3}}|general|{_COUNTED}))*\W*",
    re.IGNORECASE,
)
_LETTERS: Final = re.compile(r"[^\W\d]{4}")
"""More letters than a currency has."""
_NUMBERED: Final = re.compile(r"[0-8]")
"""A label has no digit, is a record type of nines, or has a word for totals."""
_TRAILER_TYPE: Final = re.compile(r"\D?9+|T|TRL?R?|Z+")
_NINES: Final = re.compile(r"99+")
_MIN_EXACTNESS: Final = 100
"""A sum of this `_exactness` is met by chance in less than one of a hundred tables."""
_ENDINGS: Final = {re.split(r"\W", ending)[0].encode(): re.compile(rf"{ending}\b".encode()) for ending in _SUM_ENDINGS}
"""Each pattern by its fixed beginning, which is found in a block of rows much faster than `_LABEL`."""
_LABEL: Final = re.compile(rf"\b({_SUM_WORDS})\b", re.IGNORECASE)
_MINUS: Final = re.compile(r"[-\u2212](?:(?<!\w.)|(?!\w))")
"""Finds the sign before or behind a number, but no hyphen within a day or a code."""
_MARKS: Final[tuple[Mark, ...]] = (".", ",")
_ROUNDING: Final = Decimal("0.01")
_LETTER: Final = re.compile(r"[^\W\d]")
_STAMP: Final = re.compile(r"(\w+ )?(downloaded|printed|exported|generated)( on| at| by|$| \d)", re.IGNORECASE)
_REMARK: Final = re.compile(rf"\*+\)? ?[^\W\d]|[^\W\d][^\d:]{{1,24}}:(\s|$)|(?i:{_STAMP.pattern})")
"""The beginning of a footnote, or a label such as `Source:` or `Date downloaded`."""
_PLAIN_WORD: Final = re.compile(r"(?<!\S)[^\W\d]{2,}(?=[\s.,;:!]|$)")
_CODE: Final = re.compile(r"\S*\d\S*( \d\S*)?")
"""A number, a code, or a date with its time."""


class FoundTitle(NamedTuple):
    """A title line that was detected above a table's header, and that no option declares.

    It has the `width` of its table, and in `cure` the option with the value that would skip it.
    """

    width: int
    cure: tuple[str, str | int]


class LineWatch:
    """Watches the rows of one table, and notes a doubt for those that look like totals, a header, a title or a note.

    It gets the rows with their lines in order, each before the reader yields it. `columns` are the declared names of a
    table without a header. With a `foot` of 0 no line is taken for totals or a note. Only a table with a found `title`
    is searched for more titles.
    """

    def __init__(self, columns: Sequence[str], foot: int | None, title: FoundTitle | None = None) -> None:
        self._names = [name.strip().lower() for name in columns]
        self._foot = foot
        self._count = 0
        self._tail: deque[Sequence[str]] = deque(maxlen=KEPT_ROWS)
        self._tail_lines: deque[int] = deque(maxlen=KEPT_ROWS)
        self._expects_notes = foot != 0 and title is None  # below a title, a note counts as another title
        self._has_announced_notes = False
        self._subtotals: deque[Sequence[str]] = deque(maxlen=KEPT_ROWS)
        self._subtotal_at = 0
        self._ends_with_totals = False
        self._title = title
        self._ends_with_title = False
        self.totals_numbers: list[int] = []
        """The numbers of the rows that were noted as totals."""

    def has_title(self, rows: Sequence[Sequence[str]]) -> bool:
        """Returns whether one of these rows looks like a title. False if no title was found above the header."""
        title = self._title
        return title is not None and any(HeaderRule.is_title(cells, title.width) for cells in rows)

    def is_plain(self, text: str) -> bool:
        """Whether the rows of this text are certainly neither totals nor a header."""
        if self._names and self._has_names(text.lower()):
            return False
        if self._foot == 0:
            return True
        lower = text.encode(errors="replace").lower()  # `str.lower` is slow beyond ASCII
        return not any(stem in lower and ending.search(lower) for stem, ending in _ENDINGS.items())

    def _has_names(self, text: str) -> bool:
        return all(name in text for name in self._names)

    def add_plain(self, rows: Sequence[Sequence[str]], lines: Sequence[int]) -> None:
        """Records rows that certainly are no totals, header or title, without checking each.

        The caller has made sure that none is a title, and that their text `is_plain`.
        """
        if rows:
            self._note_title()
            self._note_inner_totals()
            self._announce_notes(rows[-1])
        self._count += len(rows)
        self._tail.extend(rows)
        self._tail_lines.extend(lines[-KEPT_ROWS:])

    def add(self, cells: Sequence[str], line: int) -> None:
        """Checks whether the next row looks like totals, a header or a title. Totals and titles are noted with the row
        after it, because the last line needs other advice.
        """
        self._note_title()
        self._note_inner_totals()
        self._count += 1
        if not self.is_plain(" ".join(cells)):
            self._note_header(cells)
            self._ends_with_totals = self._foot != 0 and self._adds_up(cells)
        if self._ends_with_totals:
            self._subtotals.append(cells)
            self._subtotal_at = self._count
        else:
            self._ends_with_title = self.has_title([cells])
        self._announce_notes(cells)
        self._tail.append(cells)
        self._tail_lines.append(line)

    def finish(self, width: int | None = None) -> None:
        """Notes a doubt at the end of the table if its last rows look like totals, notes or a title. For these rows
        weaker signs are enough.

        The cells beyond `width` may be shifted, so the row above is not compared by them.
        """
        rows = list(self._tail)
        note_count = _count_notes(rows, self._tail_lines) if self._expects_notes else 0
        self._note_last_totals(rows[: len(rows) - note_count], note_count, width)
        if note_count:
            self._note_notes(note_count)
        if self._foot != 0:
            self._note_title(foot=(self._foot or 0) + 1)

    def has_sum_in(self, foot: Sequence[str]) -> bool:
        """Whether a line below the rows has the sum of a column."""
        return FootLine(foot, list(self._tail), self._count).has_sum()

    def note_row_in_foot(self, foot: Sequence[str], remedy: str) -> None:
        """Notes a doubt about the whole table if the first line that `foot` cuts off looks like one more row."""
        rows = list(self._tail)
        line = FootLine(foot, rows, self._count)
        if not line.fills_number_columns() or line.has_sum() or line.has_count():
            return
        has_label = any(cell.strip().endswith(":") or _WORD.fullmatch(cell) for cell in foot)
        if not (has_label or _has_new_word(foot, rows) or _has_label_of_totals(foot, rows, is_sparse=False)):
            meaning = "the line that foot leaves out has no sum or count, and may be a row"
            note_guess(meaning, remedy, "foot", is_notice=True)

    def _note_title(self, foot: int = 0) -> None:
        if self._title is None or not self._ends_with_title:
            return
        self._ends_with_title = False
        option, value = self._title.cure
        setting = f"{option} = {json.dumps(value)}"
        remedy = f"leave it out by a keep or by the foot of the read, or write {setting} if it is a row"
        meaning = "a line below the header looks like a title, and is read as a row"
        rows = GuessedRows((self._count,), cure=self._title.cure, foot=foot)
        note_guess(meaning, remedy, is_notice=True, rows=rows)

    def _announce_notes(self, cells: Sequence[str]) -> None:
        """Makes the bus read ahead at the first row that may be a note, because only the end of the table can tell."""
        if not self._expects_notes or self._has_announced_notes or all(map(str.strip, cells)):
            return
        if _may_be_note(cells):
            self._has_announced_notes = True
            note_guess("a row with a single text may be a note", "", rows=GuessedRows((self._count,)))

    def _note_notes(self, note_count: int) -> None:
        """Notes a doubt that the last rows of the table are notes, and not rows.

        Its remedy also leaves out the totals right above them.
        """
        numbers = range(self._count - note_count + 1, self._count + 1)
        foot = (self._foot or 0) + note_count
        whole_foot = foot + (numbers[0] - 1 in self.totals_numbers[-1:])
        remedy = f"write foot = {whole_foot} in the read to leave it out, or foot = 0 if it is a row"
        meaning = "the last line of a table looks like totals or a note, and is read as a row"
        note_guess(meaning, remedy, is_notice=True, rows=GuessedRows(tuple(numbers), cure=("foot", 0), foot=foot))

    def _note_last_totals(self, rows: Sequence[Sequence[str]], note_count: int, width: int | None) -> None:
        """Notes a doubt if the last of these rows, which `note_count` notes follow, looks like totals."""
        number = self._count - note_count
        if self._foot is not None or len(rows) < 2 or number in self.totals_numbers[-1:]:
            self._note_inner_totals()
            return
        *above, last = rows
        if width is not None and not "".join(last[width:]).strip():
            above[-1] = above[-1][:width]
        if self._ends_with_totals or _is_totals(last, above, number - 1):
            self._ends_with_title = False
            self.totals_numbers.append(number)
            foot = note_count + 1
            remedy = f"write foot = {foot} in the read to leave it out, or foot = 0 if it is a row"
            meaning = "the last line of a table looks like totals, and is read as a row"
            note_guess(meaning, remedy, is_notice=True, rows=GuessedRows((number,), cure=("foot", 0), foot=foot))

    def _note_inner_totals(self) -> None:
        if self._ends_with_totals:
            self._ends_with_totals = False
            self.totals_numbers.append(self._count)
            remedy = "leave it out by a keep or by the foot of the read, or write foot = 0 if it is a row"
            meaning = "a line within a table looks like totals, and is read as a row"
            note_guess(meaning, remedy, is_notice=True, rows=GuessedRows((self._count,), cure=("foot", 0)))

    def _note_header(self, cells: Sequence[str]) -> None:
        if [cell.strip().lower() for cell in cells] == self._names:
            remedy = "write header = true in the read, or leave the line out by a keep"
            meaning = "a line has the names of the declared columns, and is read as a row"
            note_guess(meaning, remedy, is_notice=True, rows=GuessedRows((self._count,)))

    def _adds_up(self, cells: Sequence[str]) -> bool:
        """Whether a row has a label such as "Total", and the sums of the rows or of the subtotals above it.

        The rows count from the last subtotal on.
        """
        labels = [cell.strip() for cell in cells if _LABEL.search(cell)]
        if not labels:
            return False
        size = self._count - 1 - self._subtotal_at
        group = list(self._tail)[-size:] if size else list(self._subtotals)
        is_subtotal = bool(self._subtotals) or labels[0].lower().startswith(("sub", "zwischen"))
        if len(group) < (1 if is_subtotal else 2):
            return False
        is_longer = size > KEPT_ROWS and _WORD.fullmatch(labels[0]) is not None
        return _has_only_sums(cells, group, is_longer=is_longer)


def _has_only_sums(cells: Sequence[str], group: Sequence[Sequence[str]], *, is_longer: bool) -> bool:
    """Whether a row totals the rows of `group`: it has a sum, and each other cell is empty, a label, or as above.

    The label alone is not enough: a firm can be called Total too. With `is_longer` the first rows of the group are
    unknown.
    """
    has_sum = False
    for at, cell in enumerate(cells):
        if not cell.strip() or _LABEL.search(cell):
            continue
        total = _number(cell)
        known = sum(_number(row[at]) for row in group if at < len(row)) if total else 0
        if known and (total == known or (is_longer and total > known > 0)):
            has_sum = True
        elif cell not in group[-1][at : at + 1]:
            return False
    return has_sum


def _is_totals(last: Sequence[str], above: Sequence[Sequence[str]], count: int) -> bool:
    """Returns whether the last row of a table looks like a line of totals.

    It does if it has only numbers beside a word for totals. Otherwise it must be unlike the row above, and have a
    count or a sum. Small numbers add up by chance, so these need a label that suggests totals.
    """
    filled = {at: cell.strip() for at, cell in enumerate(last) if cell.strip()}
    words = [at for at, cell in filled.items() if _WORD.fullmatch(cell)]
    if words and not any(_LETTERS.search(cell) for at, cell in filled.items() if at not in words):
        return not any(_WORD.fullmatch(cell) for row in above for cell in row[words[0] : words[0] + 1])
    if _is_code(filled.get(0, ""), above):
        return False
    rows = (*above, last)
    columns = ([row[at] for row in rows if at < len(row)] for at in filled if at)
    is_sparse = len(filled) < sum(bool(cell.strip()) for cell in above[-1])
    if not (is_sparse or _NUMBERED.search("".join(above[-1][:1]))):
        has_word = len(filled) == 2 and _has_new_word(last, above)
        return has_word and any(_number(column[-1]) == count > 1 for column in columns)
    if _has_new_word(last, above) or _has_label_of_totals(last, above, is_sparse=is_sparse):
        return any(_sums_up(column, count, may_count=len(filled) <= 2) for column in columns)
    sums = (column for column in columns if _sums_up(column, count, may_count=False))
    return any(_exactness(column[:-1]) >= _MIN_EXACTNESS for column in sums)


def _has_new_word(last: Sequence[str], above: Sequence[Sequence[str]]) -> bool:
    """Whether a row has a word for totals among other words, in a column that has none above."""
    columns = (at for at, cell in enumerate(last) if _LABEL.search(cell))
    return any(not any(_LABEL.search(row[at]) for row in above if at < len(row)) for at in columns)


def _has_label_of_totals(last: Sequence[str], above: Sequence[Sequence[str]], *, is_sparse: bool) -> bool:
    """Whether a row alone has an empty label, or has the record type of a trailer, such as `99`.

    The label is in the first column that the row above fills.
    """
    at = next((at for at, cell in enumerate(above[-1]) if cell.strip()), 0)
    *labels, label = ("".join(row[at : at + 1]).strip() for row in (*above, last))
    if not label:
        return all(labels)
    has_record_types = labels[-2:] == [labels[-1]] * 2 and label != labels[-1]
    if has_record_types:
        return _TRAILER_TYPE.fullmatch(label) is not None
    return is_sparse and _NINES.fullmatch(label) is not None


def _exactness(cells: Sequence[str]) -> int:
    """Returns how unlikely it is that a row has the sum of these cells by chance.

    It is the sum in the largest unit of all its numbers, so `100 + 250` counts as `2 + 5`. More different numbers
    multiply it.
    """
    numbers = [number.normalize() for number in map(_number, cells) if number]
    places = max(-int(number.as_tuple().exponent) for number in numbers)
    units = [int(abs(number).scaleb(places)) for number in numbers]
    return sum(units) // math.gcd(*units) * max(len(set(units)) - 1, 1)


def _is_code(label: str, above: Sequence[Sequence[str]]) -> bool:
    """Whether the first cell of a row is a record's code and no label of totals, as `A4` is, or `A99` below `A98`."""
    if _NUMBERED.search(label):
        return not any(map(_WORD.fullmatch, label.split()))
    return label.endswith("9") and f"{label[:-1]}8" in above[-1][:1]


def _sums_up(column: Sequence[str], count: int, *, may_count: bool) -> bool:
    """Whether the last number of a column looks like a total: the sum of the `count` rows above it, or their count.

    The count may include header and foot. Of a long table only the last rows are known, and a single row is seldom
    larger than their sum.
    """
    if not may_count and _is_no_sum(column[-1], column[:-1]):
        return False
    *above, total = map(_number, column)
    is_sum = sum(map(bool, above)) > 1 and (total == sum(above) or (count >= KEPT_ROWS and total > sum(above) > 0))
    is_count = may_count and count > 1 and total - count in (0, 1, 2)
    return (is_sum or is_count) and above[-1:] != [total - 1]  # else the column numbers the rows


def _is_no_sum(cell: str, above: Sequence[str]) -> bool:
    """Whether a cell is certainly too small to be the sum of the cells above it.

    Without negative numbers, the first rows mostly show that.
    """
    if _MINUS.search(" ".join(above)):
        return False
    total = _number(cell)
    sums = accumulate(map(_number, above), initial=Decimal(0))
    return total <= 0 or any(so_far > total for so_far in sums)


def _number(cell: str) -> Decimal:
    """The number of a cell, whose last comma or point is its decimal mark; 0 for any other text."""
    mark: Mark = "," if cell.rfind(",") > cell.rfind(".") else "."
    return cell_number(cell.strip(), mark) or Decimal(0)


class FootLine:
    """The first line that `foot` cuts off. `above` has the last rows of its table, which has `count` rows in all."""

    def __init__(self, cells: Sequence[str], above: Sequence[Sequence[str]], count: int) -> None:
        self._cells = [cell.strip() for cell in cells]
        self._above = above
        self._count = count

    def fills_number_columns(self) -> bool:
        """Whether the table has columns of numbers, and the line has a number in each that the rows always fill."""
        if not self._above or any(self._cells[len(self._above[-1]) :]):
            return False
        columns = {at: self._column(at) for at in range(len(self._above[-1]))}
        has_number = {at: _is_number("".join(self._cells[at : at + 1])) for at in columns}
        of_numbers = [at for at, column in columns.items() if column and all(map(_is_number, column))]
        always_filled = [at for at in of_numbers if len(columns[at]) == len(self._above)]
        return any(has_number[at] for at in of_numbers) and all(has_number[at] for at in always_filled)

    def has_sum(self) -> bool:
        """Whether a cell is the sum of its column, with either decimal mark."""
        return any(self._is_sum(at, mark) for at in self._list_unnumbered() for mark in _MARKS)

    def has_count(self) -> bool:
        """Whether a cell is the number of rows, which may include the header and the foot."""
        counts = {self._count + extra for extra in (0, 1, 2)}
        return any(_read_number(self._cells[at], ".") in counts for at in self._list_unnumbered())

    def _list_unnumbered(self) -> list[int]:
        """Returns the places of the filled cells, without those that only continue a numbering of the rows."""
        return [at for at, cell in enumerate(self._cells) if cell and not _continues(self._column(at)[-2:], cell)]

    def _is_sum(self, at: int, mark: Mark) -> bool:
        total = _read_number(self._cells[at], mark)
        numbers = [_read_number(cell, mark) for cell in self._column(at)]
        known = [number for number in numbers if number is not None]
        if total is None or not any(known):
            return False
        if self._count > len(self._above):  # the first rows are unknown, and a single row is seldom so large
            return min(known) < 0 or total > sum(known)
        return abs(total - sum(known)) < _ROUNDING

    def _column(self, at: int) -> list[str]:
        return [row[at].strip() for row in self._above if at < len(row) and row[at].strip()]


def _continues(above: Sequence[str], cell: str) -> bool:
    numbers = [_read_number(text, ".") for text in (*above, cell)]
    first = numbers[0]
    return len(numbers) == 3 and first is not None and numbers[1:] == [first + 1, first + 2]


def _is_number(cell: str) -> bool:
    return any(_read_number(cell, mark) is not None for mark in _MARKS)


def _read_number(cell: str, mark: Mark) -> Decimal | None:
    return cell_number(cell, mark) if cell else None


def _may_be_note(cells: Sequence[str]) -> bool:
    """Whether a row has nothing but one text, or a label such as `Printed:` with its value."""
    filled = _filled(cells)
    if not filled or len(filled) >= min(len(cells), 3):
        return False
    if len(filled) == 2:
        return filled[0].endswith(":") or _STAMP.match(filled[0]) is not None
    return _LETTER.search(filled[0]) is not None


def is_remark(cells: Sequence[str]) -> bool:
    """Whether an invalid row looks like a note, such as `Date downloaded: 2027-01-15`."""
    filled = _filled(cells)
    return 0 < len(filled) <= 2 and _REMARK.match(filled[0]) is not None


def _count_notes(rows: Sequence[Sequence[str]], lines: Sequence[int]) -> int:
    """Returns how many of the last rows of a table look like notes. `lines` has the line of each row in its file.

    A row with only a name can be a record, so the first note needs another sign. A table with such rows further up has
    no notes.
    """
    narrow_count = len(list(takewhile(_may_be_note, reversed(rows))))
    above = rows[: len(rows) - narrow_count]
    if not narrow_count or not above or any(map(_may_be_note, above)):
        return 0
    for at in range(len(above), len(rows)):
        line_count = 1 + sum(cell.count("\n") for cell in rows[at - 1])
        if _is_note(rows[at], above, follows_blank=lines[at] - lines[at - 1] > line_count):
            return len(rows) - at
    return 0


def _is_note(cells: Sequence[str], above: Sequence[Sequence[str]], *, follows_blank: bool) -> bool:
    """Whether a text is a remark or a sentence, or has several words below a blank line or a column of codes."""
    at, text = next((at, cell.strip()) for at, cell in enumerate(cells) if cell.strip())
    column = _filled([row[at] for row in above if at < len(row)])
    if _REMARK.match(text):
        return not any(map(_REMARK.match, column))
    if _is_sentence(text):
        return not any(map(_is_sentence, column))
    code_count = sum(_CODE.fullmatch(cell) is not None for cell in column)
    is_below_codes = code_count >= max(len(column) - 1, 2)  # one cell may be the label of the totals
    return len(_PLAIN_WORD.findall(text)) >= 2 and (follows_blank or is_below_codes)


def _is_sentence(text: str) -> bool:
    """Whether a text ends with a full stop, and is no name such as `Miller and Sons Ltd.`"""
    return text.endswith(".") and sum(word.islower() for word in _PLAIN_WORD.findall(text)) >= 2


def _filled(cells: Sequence[str]) -> list[str]:
    return [cell.strip() for cell in cells if cell.strip()]
