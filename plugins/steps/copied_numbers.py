"""Finds numbers that were copied as strings, and writes them as numbers into a workbook or a CSV with `decimal`."""

import re
from collections.abc import Collection, Mapping
from decimal import Decimal
from typing import Any, Final

from esb import (
    ComposedText,
    DeclaredText,
    Message,
    SchemaText,
    decimal_mark_of,
    flat_value,
    misread_number,
    note_guess,
)

_NUMBER: Final = re.compile(r"-?(?:0|[1-9][0-9]*+)(?:\.[0-9]++)?")
"""A leading zero or plus belongs to a code: `007`, `01.10`, `+4930123`."""
_AMOUNT: Final = re.compile(r"(?:[+-][0-9]++|[0-9]{4,}+|[0-9]++(?=.*-))\.[0-9]{1,6}-?")
"""An amount with a sign or a fixed width: `+1.250`, `12.50-`, `000100.00`."""
_GROUPED: Final = re.compile(r"[+-]?[1-9][0-9]{0,2}(?:,[0-9]{3})+\.[0-9]+-?")
"""Groups without a fraction can be a code, such as an account or an IP address."""
_UNCLEAR: Final = re.compile(r"[+-]?[1-9][0-9]{0,2}[.,][0-9]{3}-?")
_FRACTION: Final = re.compile(r"-?(?:0|[1-9][0-9]*+)\.[0-9]++").fullmatch
_DECLARE: Final = (
    'give the field of column {0:.80} the type "decimal" in types of the read, by its whole path from the root, '
    'or add text_columns = ["{0:.80}"] to the write'
)
_OTHER_MARKS: Final = str.maketrans(".,", ",.")
_MAX_WHOLE_DIGITS: Final = 7
"""A longer whole number is mostly an identifier or a date, such as 20261231."""
_MAX_CELL_DIGITS: Final = 15
_WITHOUT_NUMBERS: Final = ("xml", "csv", "fixed", "form", "hl7", "astm", "edifact", "x12")
"""In any other format the sender has chosen to write a whole number as a text."""
_REMEDY: Final = "give it a type with types or shape at the read, or with decimal() or string() in the map"


def _was_text(text: str, source: str) -> bool:
    """Whether the sender of a numeric string probably meant it as a string.

    That holds for a text cell of a workbook, and for a string that ends with a zero in a format that has numbers. Many
    senders of JSON write amounts as strings, so other strings are taken for the number that they spell.
    """
    return source == "xlsx" or (source not in ("", *_WITHOUT_NUMBERS) and text.endswith("0"))


class CopiedNumbers:
    """Converts the strings in rows that look like numbers, before the rows are written as CSV or a workbook.

    XML has no numbers, so `100.50` reaches a writer as a text, while from JSON it is a number.

    `mark` is the decimal mark of a text format. None stands for a workbook, whose cells have types. `texts` are the
    columns that stay as they are.
    """

    def __init__(self, mark: str | None, texts: Collection[str]) -> None:
        self._mark = mark
        self._texts = texts

    def convert(self, tree: Any, message: Message) -> Any:
        """Returns the rows with numbers in place of numeric strings, or the same tree if it has no such string."""
        rows = tree.get("rows", tree) if isinstance(tree, Mapping) and len(tree) == 1 else tree
        listed = rows if isinstance(rows, (list, tuple)) else [tree]
        source = message.format or message.mapped_from
        changes = [self._changes(row, source) if isinstance(row, Mapping) else {} for row in listed]
        for name in {name: None for change in changes for name in change}:
            note_guess("a copied string that looks like a number is written as one", _REMEDY, f"column {name}")
        if not any(changes):
            return tree
        return {"rows": [{**row, **change} if change else row for row, change in zip(listed, changes, strict=True)]}

    def _changes(self, row: Mapping[str, Any], source: str) -> dict[str, Any]:
        """Converts the numeric strings of one row, and returns the new values by column.

        Reports doubtful ones as guesses.
        """
        changes = {}
        for name, value in row.items():
            text = value if type(value) is str else flat_value(value, f"body.{name}")
            is_copy = isinstance(text, str) and not isinstance(text, (DeclaredText, ComposedText))
            number = self._number(text, name, source) if is_copy and name not in self._texts else None
            if number is not None:
                changes[name] = number
                if _was_text(text, source):
                    meaning = "a value that its sender calls a string is written as a number, such as 1.10"
                    note_guess(meaning, f"for column {name:.80}, {_REMEDY}")
            elif type(text) is SchemaText and name not in self._texts and self._mark != "." and _FRACTION(text):
                meaning = "a string of a schema that looks like an amount is written as a string"
                note_guess(meaning, _DECLARE.format(name), is_notice=True)
        return changes

    def _number(self, value: str, name: str, source: str) -> Decimal | str | None:
        """The number of a text, or an amount with the other mark; None for a text that stays as it is. Raises
        EncodeError for a text such as 100.200, which can be a code, and whose thousands would be a fraction."""
        text = value.strip()
        mark = decimal_mark_of(value) or "."
        if text.isdigit() or text[:1].isalpha() or ("." not in text and "," not in text):
            is_cell = self._mark is None and source in _WITHOUT_NUMBERS and _NUMBER.fullmatch(text)
            return Decimal(text) if is_cell and len(text.lstrip("-")) <= _MAX_WHOLE_DIGITS else None
        if mark == "?":
            if _UNCLEAR.fullmatch(text):
                remedy = 'write decimal = "," or "." at the read'
                note_guess(
                    "a string that can have thousands or a fraction is written as it is", remedy, f"column {name}"
                )
                return None
            mark = max(",.", key=text.rfind)
        if mark == self._mark or (self._mark is None and source == "xlsx"):
            return None
        is_marked = decimal_mark_of(value) == mark
        if is_marked and mark != (self._mark or ".") and mark not in text and _UNCLEAR.fullmatch(text):
            raise misread_number(f"body.{name}", mark)
        text = text.translate(_OTHER_MARKS) if mark == "," else text
        is_grouped = is_marked and _GROUPED.fullmatch(text) is not None
        text = text.replace(",", "") if is_grouped else text
        if _NUMBER.fullmatch(text):
            is_too_long = self._mark is None and sum(map(str.isdigit, text)) > _MAX_CELL_DIGITS
            return None if is_too_long else Decimal(text)
        if not self._mark or not (is_grouped or _AMOUNT.fullmatch(text)):
            return None
        if not is_marked:
            meaning = "a copied string such as +1.25 or 0001.10 is taken for an amount, and gets the decimal mark"
            note_guess(meaning, f"for column {name:.80}, {_REMEDY}")
        return text.replace(".", self._mark)
