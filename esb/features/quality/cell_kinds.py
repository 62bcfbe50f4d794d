"""Tells numbers and dates from other texts, in formats that have only texts."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

_MAX_CELL_CHARS: Final = 64
_CELL_FORMS: Final = re.compile(
    r"(?P<number>[+-]?\d+(?:\.\d+)?-?)|(?P<comma>[+-]?[\d.]+,\d+-?)|(?P<hyphens>\d{4}-\d\d-\d\d(?:[T ].*)?)"
    r"|(?P<dots>\d\d?\.\d\d?\.\d{2,4}(?: .*)?)|(?P<slashes>\d\d?/\d\d?/\d{2,4}(?: .*)?)"
)
_CELL_KINDS: Final[Mapping[str | None, str]] = {
    "number": "a number",
    "comma": "a number with a comma",
    "hyphens": "a date with hyphens",
    "dots": "a date with dots",
    "slashes": "a date with slashes",
}


class Cell(NamedTuple):
    """A text that looks like a number or a date. In a field that has other texts too, its kind means nothing."""

    text: str
    kind: str


def as_cell(value: Any) -> Any:
    """A Cell for such a text, None for an empty one, else the value."""
    if type(value) is not str:
        return value
    found = _CELL_FORMS.fullmatch(value) if len(value) < _MAX_CELL_CHARS else None
    return (value or None) if found is None else Cell(value, _CELL_KINDS[found.lastgroup])
