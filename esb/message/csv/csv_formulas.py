"""Keeps a spreadsheet from running or shortening the cells of lists and rejected rows, in a way that can be undone.

An apostrophe is put before a formula, and before apostrophes that stand before a formula. Digits that a spreadsheet
would change (`00123`, 12 digits or more) are written as `="00123"`, which the reader also knows in any other file. The
text of a record is not parsed strictly, because its quotes can be wrong.
"""

import re
from collections.abc import Callable, Iterable, Sequence
from typing import Final

_DELIMITERS: Final = (",", ";", "\t", "|")
_NEEDS_QUOTES: Final = re.compile(r'[,;\t|"\r\n]|^ ')
"""A spreadsheet may split at any usual delimiter, and would run a formula behind it."""
_FORMULA: Final = re.compile(r"'*[ \n]*[=+\-@\t\r＝＋－＠]")
_FRAGILE_DIGITS: Final = re.compile(r"0[0-9]+|[0-9]{12,}")
_GUARDED_DIGITS: Final = re.compile(rf'=(""?)({_FRAGILE_DIGITS.pattern})\1')
_HARMLESS: Final = re.compile(
    r""" *[+-][-\d.,'()/ \xa0\u202f%$€£¥]*(?:(?<=\d)[eE][+-]?\d+|(?<=\d )[A-Z]{3})?|="[^"]*\""""
)
"""A number, an amount, a phone number, a sign alone, and a text in the form of a formula."""


def guard_formulas(text: str, delimiter: str) -> str:
    """Protects the text of a CSV record from a spreadsheet: each formula gets an apostrophe, and digits that it would
    change become `="00123"`.
    """
    return _change_cells(text, delimiter, _guard)


def unguard_formulas(text: str, delimiter: str) -> str:
    """The text of a record without the additions of `guard_formulas`."""
    return _change_cells(text, delimiter, _unguard)


def write_list(columns: Sequence[str], rows: Iterable[Sequence[str]], delimiter: str = ",") -> bytes:
    """Returns a CSV file for download, whose cells a spreadsheet neither runs as formulas nor turns into numbers.

    Reading it and applying `unguard_cell` gives the values again. A comma replaces a delimiter that spreadsheets do not
    know.
    """
    if delimiter not in _DELIMITERS:
        delimiter = ","
    lines = [delimiter.join(map(_write_cell, row)) + "\r\n" for row in (columns, *rows)]
    return "".join(lines).encode("utf-8-sig")  # Excel recognises UTF-8 only by the mark


def _write_cell(cell: str) -> str:
    guarded = f"'{cell}" if cell.startswith("=") else _guard(cell, '"')
    if _NEEDS_QUOTES.search(guarded):
        return '"' + guarded.replace('"', '""') + '"'
    return guarded


def unguard_cell(cell: str) -> str:
    """A cell that was read, without the apostrophe of `write_list`."""
    return cell.removeprefix("'") if _FORMULA.match(cell) else cell


def _guard(cell: str, quote: str) -> str:
    if _FRAGILE_DIGITS.fullmatch(cell):
        return f"={quote}{cell}{quote}"
    return f"'{cell}" if _FORMULA.match(cell) and not _HARMLESS.fullmatch(cell.strip("\r\n")) else cell


def _unguard(cell: str, quote: str) -> str:
    guarded = _GUARDED_DIGITS.fullmatch(cell)
    if guarded and guarded[1] == quote:
        return guarded[2]
    return unguard_cell(cell)


def _change_cells(text: str, delimiter: str, change: Callable[[str, str], str]) -> str:
    """Applies `change` to each cell. It gets the text of the cell, and the spelling of a quote in it."""

    def replace(found: re.Match[str]) -> str:
        before, cell, after = (found[1], found[2], '"') if found[1] else (found[3], found[4], "")
        return before + change(cell, '""' if before.endswith('"') else '"') + after

    mark = re.escape(delimiter)
    return re.sub(rf'(?<![^{mark}\r\n])(?:( *")((?>[^"]|"")*+)"|( *"?)([^{mark}\r\n]*))', replace, text)
