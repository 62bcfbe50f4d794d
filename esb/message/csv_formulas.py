"""Keeps a spreadsheet from running or shortening the cells of rejected rows, in a way that can be undone.

An apostrophe is put before a formula, before digits that a spreadsheet would change (`00123`, 12 digits or more), and
before apostrophes that stand before either. The text of a record is not parsed strictly, because its quotes can be
wrong.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

_FORMULA: Final = re.compile(r"'*(?:[ \n]*[=+\-@\t\r＝＋－＠]|(?:0[0-9]+|[0-9]{12,})\Z)")
_HARMLESS: Final = re.compile(
    r""" *[+-][-\d.,'()/ \xa0\u202f%$€£¥]*(?:(?<=\d)[eE][+-]?\d+|(?<=\d )[A-Z]{3})?|="[^"]*\""""
)
"""A number, an amount, a phone number, a sign alone, and a text in the form of a formula."""


def guard_formulas(text: str, delimiter: str) -> str:
    """The text of a record with an apostrophe before each formula."""
    return _change_formulas(
        text, delimiter, lambda cell: cell if _HARMLESS.fullmatch(cell.strip("\r\n")) else f"'{cell}"
    )


def unguard_formulas(text: str, delimiter: str) -> str:
    """The text of a record without the apostrophes that `guard_formulas` has added."""
    return _change_formulas(text, delimiter, lambda cell: cell.removeprefix("'"))


def _change_formulas(text: str, delimiter: str, change: Callable[[str], str]) -> str:
    def replace(found: re.Match[str]) -> str:
        before, cell, after = (found[1], found[2], '"') if found[1] else (found[3], found[4], "")
        return f"{before}{change(cell)}{after}" if _FORMULA.match(cell) else found[0]

    mark = re.escape(delimiter)
    return re.sub(rf'(?<![^{mark}\r\n])(?:( *")((?:[^"]|"")*+)"|( *"?)([^{mark}\r\n]*))', replace, text)
