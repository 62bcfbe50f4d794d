"""Checks a single value against its line in a field list."""

import re
from decimal import Decimal
from typing import Any, Final, NamedTuple

from esb.config.contracts.field_list import ListedField
from esb.config.contracts.value_types import TypedReading
from esb.expressions.cell_forms import find_cell_form
from esb.expressions.file_numbers import cell_number
from esb.message.trees.found_value import Breach
from esb.message.values.typed_values import decimal_mark_of
from esb.message.xml.element_text import element_text

_ISO_DAY: Final = re.compile(r"\d{4}-\d\d-\d\d")
_BREACH_OF_TYPE: Final[frozendict[str, Breach]] = frozendict({"date": "date", "timestamp": "time"})


class Fault(NamedTuple):
    """The kind of setting that a value breaks, and the explanation."""

    breach: Breach
    text: str


def find_fault(field: ListedField, value: Any, reading: TypedReading) -> Fault | None:
    """Returns the fault of a single value, or None when it is valid."""
    if mark := decimal_mark_of(value):
        reading = reading._replace(decimal_mark=mark)
    if reading.decimal_mark != "?" or not _is_number(field) or not isinstance(value, str):
        return _first_fault(field, value, reading)
    with_point = _first_fault(field, value, reading._replace(decimal_mark="") if reading.is_unclear(value) else reading)
    is_doubtful = reading.is_unclear(value) or (with_point and "," in value)
    if is_doubtful and bool(with_point) != bool(_first_fault(field, value, reading._replace(decimal_mark=","))):
        return Fault("type", 'is valid with only one of the decimal marks; write decimal = "," or "." in the read step')
    return with_point


def _is_number(field: ListedField) -> bool:
    return field.spec.type in ("int", "decimal") or (field.spec.type is None and field.range is not None)


def _first_fault(field: ListedField, value: Any, reading: TypedReading) -> Fault | None:
    """Says which setting of its field a value breaks: the type, the codes, the range, the length or the pattern.
    Returns None if it is valid.
    """
    spec = field.spec
    if type(value) is dict and spec.type != "map" and not field.subfields and not reading.typed:
        value = element_text(value)
    try:
        typed_value = value if spec.type is None else reading.value(spec.type, value, spec.format)
    except ValueError:
        text = _explain_type(field, value, is_cell=bool(reading.decimal_mark) and not reading.is_changed)
        return Fault("parts" if type(value) is dict else _BREACH_OF_TYPE.get(spec.type or "", "type"), text)
    if type(value) is dict and (field.allowed or field.range or field.length or field.pattern):
        return Fault("parts", "is a map, not a single value")
    if field.allowed is not None and not _is_allowed(value, field.allowed):
        codes = f"the codes {spec.lookup}" if spec.lookup else _format_values(spec.enum)
        return Fault("code", f"is none of {codes}")
    if field.range is not None:
        try:
            message = field.range.explain_outside(typed_value if spec.type else reading.value("decimal", value))
        except ValueError:
            return Fault("type", "is not a number")
        if message:
            return Fault("range", message)
    if field.length is not None:
        counts_digits = reading.read_number is not None and _is_number(field)
        fault = _check_length(field, value if isinstance(value, str) else typed_value, counts_digits=counts_digits)
        if fault is not None:
            return fault
    if field.pattern is not None and field.pattern.search(str(value)) is None:
        return Fault("pattern", f"does not match {spec.pattern}")
    return None


def _explain_type(field: ListedField, value: Any, *, is_cell: bool) -> str:
    """Says that a value lacks the type or date format of its field. A number or a date cell of a workbook looks like
    the text that the field list asks for, so it also gets advice.
    """
    spec = field.spec
    if forms := " or ".join([spec.format] if isinstance(spec.format, str) else spec.format):
        is_date_cell = is_cell and "%Y-%m-%d" not in forms and _ISO_DAY.fullmatch(str(value))
        hint = '; a date cell of a workbook needs "%Y-%m-%d" in format' if is_date_cell else ""
        return f"is not a {spec.type} of the form {forms}{hint}"
    if is_cell and spec.type == "text" and type(value) in (int, Decimal):
        return 'is not a string; a number cell of a workbook needs "text" in types of the read'
    return f"is not {_TYPE_NAMES[spec.type or 'text']}{_advise_form(value, spec.type or 'text')}"


def _advise_form(value: Any, kind: str) -> str:
    """Returns advice on how to read a text that is a number or date in another notation, or ""."""
    form = find_cell_form(value, kind) if isinstance(value, str) else None
    if form is None or cell_number(value) is not None:
        return ""
    if kind == "date":
        return f'; its form needs format = "{form.setting}" in the contract'
    return f"; its form needs {form.describe()} in the read of a table, or {form.describe_call()}"


def _is_allowed(value: Any, allowed: frozenset[Any]) -> bool:
    """Whether a value is allowed. A number also matches the same code as a text; true does not match 1."""
    if type(value) is bool:
        return any(one is value for one in allowed)
    return not isinstance(value, list) and (value in allowed or str(value) in allowed)


def _check_length(field: ListedField, value: Any, *, counts_digits: bool) -> Fault | None:
    assert field.length is not None
    items = value if isinstance(value, list) else str(value)
    size = sum(map(str.isdigit, items)) if counts_digits else len(items)
    excess = field.length.explain_outside(size)
    if not excess:
        return None
    is_below = field.length.low is not None and size < field.length.low
    if isinstance(value, list):
        return Fault("few" if is_below else "many", f"has {size} items, which {excess}")
    unit = "digits" if counts_digits else "characters"
    return Fault("short" if is_below else "long", f"has {size} {unit}, which {excess}")


def _format_values(values: tuple[Any, ...]) -> str:
    text = ", ".join(str(value) for value in values[:8])
    return f"{text}, ..." if len(values) > 8 else text


_TYPE_NAMES: Final = frozendict(
    text="a string",
    int="an integer",
    decimal="a number",
    boolean="true or false",
    date="a date (2027-03-31)",
    timestamp="a time with its offset (2027-03-31T12:00:00Z)",
    list="a list",
    map="a map",
)
