"""Functions of lists and maps: the lists extension of CEL, `merge`, totals and groups. Each item costs a step."""

from collections.abc import Hashable, Mapping, Sequence
from decimal import Decimal
from functools import reduce
from itertools import pairwise
from typing import Any, Final

from esb.errors import ExpressionError
from esb.expressions.file_numbers import decimal_of_file
from esb.expressions.library.conversions import to_decimal
from esb.expressions.library.text_functions import require_int
from esb.expressions.operators import ABSENT, Meter, TypeMismatch, add, find, sum_decimals
from esb.expressions.spellings import mark_of_scope, numbers_in
from esb.expressions.values import NUMERIC, Optional, describe_value, type_name
from esb.message.xml.element_text import element_text, operand_text

_ORDERED_TYPES: Final = frozenset(("string", "bytes", "bool", "timestamp", "day", "duration", "time"))


def items_of(scope: Any, meter: Meter, value: Any, function: str) -> Sequence[Any]:
    """Returns the items of a list, and charges a step for each."""
    if not isinstance(value, (list, tuple)):
        raise TypeMismatch(f"{function}()", value)
    meter.charge(len(value))
    return value


def _require_count(value: Any, function: str) -> int:
    count = require_int(value, f"{function}()")
    if count < 0:
        raise ExpressionError(f"{function}() takes a number from 0 on, not {value}", code="M258")
    return count


def total(scope: Any, meter: Meter, value: Any) -> Any:
    """`list.sum()`: exact. Texts are read as `decimal()` reads them. The sum of an empty list is 0."""
    items = items_of(scope, meter, value, "sum")
    types = set(map(type, items))
    if types <= {Decimal}:
        return sum_decimals(items)
    if types == {int}:
        return reduce(add, items)
    return _total_of_any(scope, list(map(operand_text, items)))


def _total_of_any(scope: Any, items: list[Any]) -> Any:
    kinds = set(map(type_name, items))
    if len(kinds) == 1 and kinds <= {"int", "uint", "duration"}:
        return reduce(add, items)
    for item in items:
        if not isinstance(item, str) and type_name(item) not in NUMERIC:
            raise ExpressionError(f"sum() takes numbers, and the list holds {describe_value(item)}", code="M254")
    return sum_decimals(decimal_of_file(scope, item) for item in items)


def minimum(scope: Any, meter: Meter, *values: Any) -> Any:
    """`list.min()`, or `min(a, b, ...)`."""
    return _extreme(scope, meter, values, "min")


def maximum(scope: Any, meter: Meter, *values: Any) -> Any:
    """`list.max()`, or `max(a, b, ...)`."""
    return _extreme(scope, meter, values, "max")


def _extreme(scope: Any, meter: Meter, values: Sequence[Any], function: str) -> Any:
    items = [operand_text(item) for item in items_of(scope, meter, values[0] if len(values) == 1 else values, function)]
    if not items:
        raise ExpressionError(f"{function}() of an empty list", code="M258")
    choose = min if function == "min" else max
    keys = comparable(items, function)
    numbers = numbers_in(set(items), mark_of_scope(scope)) if isinstance(items[0], str) else None
    if numbers:
        by_text = choose(numbers)
        by_number = choose(numbers, key=numbers.__getitem__)
        if numbers[by_text] != numbers[by_number]:
            raise _two_orders(function)
    return items[choose(range(len(keys)), key=keys.__getitem__)]


def sort(scope: Any, meter: Meter, value: Any) -> list[Any]:
    """`list.sort()`: ascending."""
    items = items_of(scope, meter, value, "sort")
    return _sorted(scope, items, items, "sort", as_texts=False)


def sort_by(scope: Any, meter: Meter, pairs: Sequence[Any], as_texts: bool) -> list[Any]:
    """`list.sortBy(x, x.field)`: ascending; items with equal keys keep their order. `pairs` are keys with their items.
    `as_texts`: the key is written `string(...)`."""
    meter.charge(len(pairs))
    return _sorted(scope, [key for key, _ in pairs], [item for _, item in pairs], "sortBy", as_texts=as_texts)


def _sorted(scope: Any, values: Sequence[Any], items: Sequence[Any], function: str, *, as_texts: bool) -> list[Any]:
    keys = comparable([operand_text(value) for value in values], function)
    if keys and isinstance(keys[0], str) and not as_texts:
        numbers = numbers_in(set(keys), mark_of_scope(scope))
        if any(numbers[one] > numbers[other] for one, other in pairwise(sorted(numbers))):
            raise _two_orders(function)
    return [items[place] for place in sorted(range(len(keys)), key=keys.__getitem__)]


def comparable(values: list[Any], function: str) -> list[Any]:
    """Returns values that Python orders as `<` does. Raises ExpressionError when they have no common order."""
    kinds = {type_name(value): value for value in values}
    if kinds.keys() <= NUMERIC:
        return [to_decimal(value) for value in values] if "double" in kinds else values
    if len(kinds) == 1 and kinds.keys() <= _ORDERED_TYPES:
        return values
    found = " and ".join(map(describe_value, kinds.values()))
    raise ExpressionError(f"{function}() compares only numbers, only strings or only times, not {found}", code="M254")


def _two_orders(function: str) -> ExpressionError:
    message = f'{function}() got strings that sort differently as numbers, such as "10" and "9"'
    lines = f"list.map(x, decimal(x)).{function}(), or list.sortBy(x, string(x))"
    if function == "sortBy":
        lines = "decimal(x) as the key, or string(x)"
    return ExpressionError(f"{message}. Write {lines} for strings", code="M770")


def refuse_colliding(entries: Mapping[Any, Any], key: Any) -> None:
    if key in entries and find(entries, key) is ABSENT:
        raise ExpressionError("a map cannot have both 1 and true, or 0 and false, as keys", code="M258")


def distinct(scope: Any, meter: Meter, value: Any) -> list[Any]:
    """`list.distinct()`: the first of all equal items, in the order of the list."""
    first: dict[Hashable, Any] = {}
    for item in items_of(scope, meter, value, "distinct"):
        first.setdefault(_identity(item, meter), item)
    return list(first.values())


def _identity(value: Any, meter: Meter) -> Hashable:
    """Returns a key that is equal for values that `==` calls equal."""
    value = element_text(value)
    if isinstance(value, Mapping):
        meter.charge(len(value))
        return "map", frozenset((_identity(key, meter), _identity(item, meter)) for key, item in value.items())
    if isinstance(value, (list, tuple)):
        meter.charge(len(value))
        return "list", tuple(_identity(item, meter) for item in value)
    if type(value) is Optional:
        return "optional", value.has_value, _identity(value.value, meter)
    if isinstance(value, float):
        return False, Decimal(repr(float(value)))
    return type(value) is bool, value


def flatten(scope: Any, meter: Meter, value: Any, depth: Any = 1) -> list[Any]:
    """`list.flatten()`: the items of inner lists in place of these lists, `depth` levels deep."""
    items = list(items_of(scope, meter, value, "flatten"))
    for _ in range(_require_count(depth, "flatten")):
        if not any(isinstance(item, (list, tuple)) for item in items):
            break
        lists = [item if isinstance(item, (list, tuple)) else (item,) for item in items]
        meter.charge(sum(map(len, lists)))
        items = [item for inner in lists for item in inner]
    return items


def slice_of(scope: Any, meter: Meter, value: Any, start: Any, end: Any) -> list[Any]:
    """`list.slice(start, end)`: from `start` up to, but without, `end`."""
    items = value if isinstance(value, (list, tuple)) else items_of(scope, meter, value, "slice")
    first = _require_count(start, "slice")
    last = _require_count(end, "slice")
    if not first <= last <= len(items):
        raise ExpressionError(f"slice(): there are no items {first} to {last}, the list has {len(items)}", code="M258")
    meter.charge(last - first)
    return list(items[first:last])


def reverse(scope: Any, meter: Meter, value: Any) -> str | list[Any]:
    """`list.reverse()`, or `text.reverse()`."""
    text = operand_text(value)
    if isinstance(text, str):
        meter.charge_size(text)
        return text[::-1]
    if isinstance(text, Mapping):
        return [value]  # an element that can repeat and came once
    return list(reversed(items_of(scope, meter, value, "reverse")))


def number_range(meter: Meter, count: Any) -> list[int]:
    """`lists.range(3)`: the whole numbers from 0 up to, but without, `count`."""
    meter.charge(_require_count(count, "lists.range"))
    return list(range(count))


def merge(meter: Meter, first: Any, second: Any) -> dict[Any, Any]:
    """`map.merge(other)`: the entries of both maps. For a key of both, the value of `other` replaces the first."""
    for place, value in enumerate((first, second)):
        if not isinstance(value, Mapping):
            raise TypeMismatch("merge()", value, argument=place)
    meter.charge(len(first) + len(second))
    for key in second:
        refuse_colliding(first, key)
    return {**first, **second}
