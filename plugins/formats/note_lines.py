"""Recognises the notes below a table, such as `Prices are without VAT.`"""

import re
from collections.abc import Sequence
from itertools import takewhile
from typing import Final

_LETTER: Final = re.compile(r"[^\W\d]")
_REMARK: Final = re.compile(r"\*+\)? ?[^\W\d]|[^\W\d][^\d:]{1,24}:(\s|$)")
"""The beginning of a footnote, or a label such as `Source:`."""
_WORD: Final = re.compile(r"(?<!\S)[^\W\d]{2,}(?=[\s.,;:!]|$)")
_CODE: Final = re.compile(r"\S*\d\S*( \d\S*)?")
"""A number, a code, or a date with its time."""


def may_be_note(cells: Sequence[str]) -> bool:
    """Whether a row has nothing but one text, or a label such as `Printed:` with its value."""
    filled = _filled(cells)
    if not filled or len(filled) >= min(len(cells), 3):
        return False
    return filled[0].endswith(":") if len(filled) == 2 else _LETTER.search(filled[0]) is not None


def count_notes(rows: Sequence[Sequence[str]], lines: Sequence[int]) -> int:
    """Returns how many of the last rows of a table look like notes. `lines` has the line of each row in its file.

    A row with only a name can be a record, so the first note needs another sign. A table with such rows further up has
    no notes.
    """
    narrow_count = len(list(takewhile(may_be_note, reversed(rows))))
    above = rows[: len(rows) - narrow_count]
    if not narrow_count or not above or any(map(may_be_note, above)):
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
    return len(_WORD.findall(text)) >= 2 and (follows_blank or is_below_codes)


def _is_sentence(text: str) -> bool:
    """Whether a text ends with a full stop, and is no name such as `Miller and Sons Ltd.`"""
    return text.endswith(".") and sum(word.islower() for word in _WORD.findall(text)) >= 2


def _filled(cells: Sequence[str]) -> list[str]:
    return [cell.strip() for cell in cells if cell.strip()]
