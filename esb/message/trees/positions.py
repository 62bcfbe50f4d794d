"""Fields by number, as in `body.PID.5.1`. In HL7 a field may come with or without components and repetitions, and its
number must mean the same in each case."""

from decimal import Decimal
from typing import Any


def is_position(key: str) -> bool:
    """Whether a key of a tree is the number of a field or a component, as the 5 in `body.PID.5`."""
    return key.isascii() and key.isdigit()


def numbered_parts(value: Any) -> Any:
    """Returns the components of a field, as in HL7, by their numbers.

    Of repetitions the first is used; a single value is its own first component.
    """
    if type(value) is list:
        value = value[0] if value else ""
    if isinstance(value, str):
        return {"1": value} if value else {}
    return {"1": value} if isinstance(value, (int, Decimal)) else value
