"""Finds the numbers among the texts that a route has copied from its message, for writers of rows."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from decimal import Decimal
from functools import cache
from typing import Any, Final

from esb import Message, element_text

_NUMBER: Final = re.compile(r"-?(?:0|[1-9][0-9]*+)(?:([.,])[0-9]++)?")
"""A leading zero or plus belongs to a code: `007`, `+4930123`."""
_THOUSANDS: Final = re.compile(r"-?[1-9][0-9]{0,2}[.,][0-9]{3}")
_MAX_WHOLE_DIGITS: Final = 7
"""A longer whole number is mostly an identifier or a date, such as 20261231."""
_MAX_CELL_DIGITS: Final = 15
_WITHOUT_NUMBERS: Final = ("xml", "csv", "fixed", "form", "hl7", "astm", "edifact", "x12")
"""In any other format the sender has chosen to write a whole number as a text."""


class CopiedNumbers:
    """XML has no numbers, so `100.50` reaches a writer as a text, while from JSON it is a number.

    `mark` is the decimal mark of a text format. None stands for a workbook, whose cells have types. `texts` are the
    columns that stay as they are."""

    def __init__(self, mark: str | None, texts: Collection[str]) -> None:
        self._mark = mark
        self._texts = texts

    def convert(self, tree: Any, message: Message) -> Any:
        """The rows with numbers in place of such texts; the same object when they have none."""
        rows = tree.get("rows", tree) if isinstance(tree, Mapping) and len(tree) == 1 else tree
        listed = rows if isinstance(rows, (list, tuple)) else [tree]
        originals = cache(lambda: _original_texts(message))
        changes = [
            {name: Decimal(text.replace(",", ".")) for name, text in self._numbers(row, message) if text in originals()}
            for row in listed
        ]
        if not any(changes):
            return tree
        return {"rows": [{**row, **change} if change else row for row, change in zip(listed, changes, strict=True)]}

    def _numbers(self, row: Any, message: Message) -> Iterator[tuple[str, str]]:
        for name, value in row.items() if isinstance(row, Mapping) else ():
            text = value if type(value) is str else element_text(value)
            found = _NUMBER.fullmatch(text.strip()) if type(text) is str else None
            if found and name not in self._texts and self._is_number(found[0], found[1] or "", message):
                yield name, found[0]

    def _is_number(self, text: str, mark: str, message: Message) -> bool:
        """Whether a text with this decimal mark is a number, and is written differently as one."""
        digits, source = len(text.lstrip("-")) - len(mark), message.format or message.mapped_from
        if not mark:
            return self._mark is None and digits <= _MAX_WHOLE_DIGITS and source in _WITHOUT_NUMBERS
        if mark == self._mark or (self._mark is None and (digits > _MAX_CELL_DIGITS or source == "xlsx")):
            return False
        declared = message.mark_of_codec(message.decimal_mark) or "."
        return not _THOUSANDS.fullmatch(text) if declared == "?" else mark == declared


def _original_texts(message: Message) -> set[str]:
    """The texts of the message as it was read. A constant or a formatted number is meant as it is written."""
    texts, waiting = set(), [message.body if message.origin is None else message.origin.tree, message.parent]
    while waiting:
        value = waiting.pop()
        if isinstance(value, str):
            texts.add(value.strip())
        elif isinstance(value, (dict, list)):
            waiting += value.values() if isinstance(value, dict) else value
    return texts
