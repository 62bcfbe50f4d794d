"""Finds the form of a number or a date that has exactly one reading, and the option that would declare it."""

import json
import re
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final, NamedTuple

from esb.expressions.cures import CLOCKS, find_amount_call, find_date_call, find_date_formats
from esb.expressions.field_hints import with_fields
from esb.expressions.file_numbers import cell_number
from esb.message.values.days import time_text

_MAX_CHARS: Final = 60
_NUMBER: Final = re.compile(r"[-+\u2212]?[0-9.,'’ \u00a0\u202f]*[0-9]-?")
"""A declared mark also reads `5+`, `5,` and `4,01E+12`, which are rarely the whole value."""
_is_name: Final = re.compile(r"[A-Za-z_]\w*", re.ASCII).fullmatch
_DAYS: Final = ("%d.%m.%Y", "%Y/%m/%d", "%d %b %Y", "%d-%b-%Y", "%b %d, %Y", "%d %B %Y", "%B %d, %Y")
"""`15/01/2027` is left out: its sender's files would be read on some days of a month, and refused on the others."""


class CellForm(NamedTuple):
    """One way to parse the text of a cell: the resulting value, and the option of a `read` step that gives it."""

    value: Any
    option: str
    setting: str

    def describe(self) -> str:
        return f'{self.option} = "{self.setting}"'

    def describe_call(self) -> str:
        """The expression that gives this value."""
        if self.option == "decimal":
            return f'decimal(x, "{self.setting}")'
        function = "date" if ":" in self.setting else "plainDate"
        return f'{function}(x, "{self.setting}")'


def find_cell_form(text: str, kind: str) -> CellForm | None:
    """The only reading of a string as an `int`, a `decimal` or a `date`, with its `value`, `option` and `setting`.

    None if it has no reading, or two, as `1,250` and `03/04/2027` have."""
    text = text.strip()
    if len(text) > _MAX_CHARS:
        return None
    if kind == "date":
        return _find_date(text)
    form = _find_number(text) if kind in ("int", "decimal") else None
    if form is None or kind == "decimal":
        return form
    whole = int(form.value)
    return form._replace(value=whole) if whole == form.value else None


def advise_conversion(value: Any, kind: str) -> str:
    """Returns advice on how to convert a string that a schema refuses as a `decimal` or a `date`, or "" if there is
    none.
    """
    if not isinstance(value, str) or cell_number(value) is not None:
        return ""
    call = _find_call(value, kind)
    return call and f"; its form needs {call} before the check"


def advise_reading(text: str, kind: str, *, column: str = "") -> str:
    """The advice for a cell that the `types` of a read refuse, as a sentence to append, or "".

    `column` names the cell in a table, whose format has the option `dates`.
    """
    forms = find_date_formats(text) if column and kind == "date" else []
    if forms and all(language == "en" for _, language in forms):
        return ". Name its format: " + " or ".join(f'dates = "{form}"' for form, _ in forms)
    call = _find_call(text, kind)
    if column:
        field = f"body.{column}" if _is_name(column) else f"body[{json.dumps(column, ensure_ascii=False)}]"
        call = call and f"{with_fields(call, [field])}. Within each, write item for body"
    return call and f". Remove its type, and convert it with {call}"


def _find_call(text: str, kind: str) -> str:
    """The expression that converts a text to an `int`, a `decimal` or a `date`, or ""."""
    form = find_cell_form(text, kind)
    if form is not None:
        return form.describe_call()
    if kind == "date":
        return find_date_call(text)
    return find_amount_call(text) if kind in ("int", "decimal") else ""


def _find_number(text: str) -> CellForm | None:
    if not _NUMBER.fullmatch(text):
        return None
    with_point = cell_number(text, ".")
    with_comma = cell_number(text, ",")
    if with_point is None:
        return None if with_comma is None else CellForm(with_comma, "decimal", ",")
    return CellForm(with_point, "decimal", ".") if with_comma in (None, with_point) else None


@lru_cache(1000)
def _find_date(text: str) -> CellForm | None:
    clock = CLOCKS.get(text.count(":"), "")
    for day in _DAYS:
        with suppress(ValueError):
            return CellForm(time_text(text, [day + clock]), "dates", day + clock)
    return None
