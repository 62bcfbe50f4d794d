"""Converts the cells of a CSV file to the types that the configuration declares."""

from collections.abc import Mapping, Sequence
from typing import Any, Final, Literal

from esb.expressions.file_numbers import Mark, cell_number
from esb.message.trees.tree_types import FieldType
from esb.message.values.days import time_text
from esb.message.values.typed_values import declared_text

__all__ = ["CellType", "Mark", "cell_number", "cell_value", "find_boolean", "typed_value"]

CellType = Literal["text", "int", "decimal", "bool"]
_MARKS: Final[tuple[Mark, ...]] = (",", ".")
_BITS: Final = {"1": True, "0": False}
_TRUE_WORDS: Final = frozenset(["true", "wahr", "vrai", "vero", "verdadero", "verdadeiro", "waar", "prawda"])
_FALSE_WORDS: Final = frozenset(["false", "falsch", "faux", "falso", "onwaar", "fałsz"])
"""Spreadsheets save true and false in the language of their user."""


def find_boolean(text: str) -> bool | None:
    """The boolean that a spreadsheet saves as this text; None for other texts."""
    word = text.strip().lower()
    return True if word in _TRUE_WORDS else False if word in _FALSE_WORDS else None


def typed_value(
    text: str,
    kind: FieldType,
    mark: Mark = "",
    delimiter: str = ",",
    booleans: Mapping[str, bool] = _BITS,
    dates: Sequence[str] = (),
) -> Any:
    """Like `cell_value`, for the `types` of a read. `dates` are the formats of a date, by default ISO 8601."""
    if kind == "text":
        return declared_text(text)
    if kind != "date":
        return cell_value(text, kind, mark, delimiter, booleans)
    try:
        return time_text(text, dates) if text.strip() else None
    except ValueError:
        wanted = f"of the form {' or '.join(dates)}" if dates else "such as 2026-12-31"
        raise ValueError(f'"{text.strip()[:40]}" is not a date {wanted}') from None


def cell_value(
    text: str, kind: CellType, mark: Mark = "", delimiter: str = ",", booleans: Mapping[str, bool] = _BITS
) -> Any:
    """The value of a cell as this type. An empty cell is null, except for the type text. Raises ValueError.

    `booleans` are words for true and false in lower case, besides the words of spreadsheets.
    """
    if kind == "text":
        return text
    text = text.strip()
    if kind == "bool" and text.lower() in booleans:
        return booleans[text.lower()]
    if not text:
        return None
    if kind == "bool":
        if (boolean := find_boolean(text)) is not None:
            return boolean
        raise ValueError(f'"{text}" is not true or false')
    value = cell_number(text, mark, delimiter)
    if value is None or (kind == "int" and value != value.to_integral_value()):
        expected = "an integer" if kind == "int" else f"a number such as 12{mark or '.'}50"
        marks = [
            f'"{other}"' for other in _MARKS if not mark and value is None and cell_number(text, other) is not None
        ]
        hint = f"; write decimal = {' or '.join(marks)}" if marks else ""
        raise ValueError(f'"{text}" is not {expected}{hint}')
    return int(value) if kind == "int" else value
