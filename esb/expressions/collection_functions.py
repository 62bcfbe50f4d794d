"""Functions that take lists and maps apart, combine them, or compare them as sets. Each item costs a step."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import timedelta
from decimal import Decimal
from typing import Any, Final

from esb.errors import ExpressionError
from esb.expressions import list_functions as lists
from esb.expressions.conversions import to_decimal, to_string
from esb.expressions.functions import Function
from esb.expressions.operators import DIVISION_CONTEXT, Meter, TypeMismatch
from esb.expressions.tree_access import KeyAbsent
from esb.message.element_text import element_text
from esb.message.value_rules import has_no_value


def _list(value: Any, function: str, argument: int = 0) -> Sequence[Any]:
    if not isinstance(value, (list, tuple)):
        raise TypeMismatch(f"{function}()", value, argument=argument)
    return value


def _entries(meter: Meter, value: Any, function: str, argument: int = 0) -> Mapping[Any, Any]:
    """Returns a map, and charges a step for each entry. An empty XML element and null have no entries."""
    if isinstance(value, Mapping):
        meter.charge(len(value))
        return value
    if has_no_value(value):
        return {}
    raise TypeMismatch(f"{function}()", value, argument=argument)


# -- lists


def first(value: Any) -> Any:
    """`list.first()`. For an empty list it is a missing field."""
    if not _list(value, "first"):
        raise KeyAbsent(value, 0)
    return value[0]


def last(value: Any) -> Any:
    """`list.last()`. For an empty list it is a missing field."""
    if not _list(value, "last"):
        raise KeyAbsent(value, 0)
    return value[-1]


def average(scope: Any, meter: Meter, value: Any) -> Decimal | timedelta:
    """`list.avg()`: the sum divided by the number of items, with 34 digits at most."""
    if not _list(value, "avg"):
        raise ExpressionError("avg() of an empty list", code="M258")
    total = lists.total(scope, meter, value)
    if isinstance(total, timedelta):
        return total / len(value)
    return DIVISION_CONTEXT.divide(to_decimal(total), len(value))


def zip_lists(meter: Meter, *values: Any) -> list[list[Any]]:
    """`zip(list, other)`: a list of the first items, one of the second items, and so on, until one list ends."""
    columns = [_list(value, "zip", place) for place, value in enumerate(values)]
    meter.charge(len(columns) * min(map(len, columns)))
    return [list(row) for row in zip(*columns, strict=False)]


# -- maps


def keys(meter: Meter, value: Any) -> list[Any]:
    """`map.keys()`, in the order of the map."""
    return list(_entries(meter, value, "keys"))


def values(meter: Meter, value: Any) -> list[Any]:
    """`map.values()`, in the order of the map."""
    return list(_entries(meter, value, "values").values())


def without(meter: Meter, value: Any, *names: Any) -> dict[Any, Any]:
    """`map.without(["a", "b"])` or `map.without("a", "b")`: the other entries. A name may be absent."""
    listed = [name for given in names for name in (given if isinstance(given, (list, tuple)) else (given,))]
    meter.charge(len(listed))
    unwanted = {to_string(element_text(name)) for name in listed}
    return {key: item for key, item in _entries(meter, value, "without").items() if to_string(key) not in unwanted}


FUNCTIONS: Final = (
    Function("first", first, ("list",)),
    Function("last", last, ("list",)),
    Function("avg", average, ("list",), wants_scope=True, wants_meter=True),
    Function("zip", zip_lists, ("list", "list"), "list", wants_meter=True, variadic=True),
    Function("keys", keys, ("map",), "list", wants_meter=True),
    Function("values", values, ("map",), "list", wants_meter=True),
    Function("without", without, ("map", "string|int|list"), "map", wants_meter=True, variadic=True),
)
