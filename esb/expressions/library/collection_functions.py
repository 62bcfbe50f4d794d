"""Functions that take lists and maps apart, combine them, or compare them as sets. Each item costs a step."""

from collections.abc import Iterator, Mapping, Sequence
from datetime import timedelta
from decimal import Decimal
from typing import Any, Final

from esb.errors import ExpressionError
from esb.expressions.library import list_functions as lists
from esb.expressions.library.argument_values import count_argument, text_argument
from esb.expressions.library.conversions import to_decimal, to_string
from esb.expressions.library.functions import Function
from esb.expressions.library.key_functions import note_empty_keys, note_keyless_group
from esb.expressions.library.text_functions import index_of
from esb.expressions.library.value_lists import extreme_by, filled_items
from esb.expressions.no_value import NoValue
from esb.expressions.operators import DIVISION_CONTEXT, Meter, TypeMismatch
from esb.expressions.spellings import mark_of_scope
from esb.expressions.tree_access import KeyAbsent, wrap_optional
from esb.message.values.value_rules import has_no_value, key_of, keys_of
from esb.message.xml.element_text import element_text, operand_text
from esb.redaction import quoted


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


def _keys_of(scope: Any, meter: Meter, items: Sequence[Any]) -> Iterator[str]:
    """Returns a normalised text for each item, by which equal items are recognised however they are spelled."""
    meter.charge(len(items))
    return map(meter.charge_size, keys_of(items, mark_of_scope(scope)))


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


def same(scope: Any, meter: Meter, value: Any) -> Any:
    """`same(list)`: the value that all items have. Items without a value do not count, unless there are no others."""
    items = filled_items(scope, meter, value, "same")
    keys = list(_keys_of(scope, meter, items))
    for key in keys:
        if key != keys[0]:
            found = f"{quoted(keys[0], 40)} and {quoted(key, 40)}"
            raise ExpressionError(f"same() needs one value, but the items differ: {found}", code="M258")
    return first(items or value)


def take(meter: Meter, value: Any, count: Any) -> list[Any]:
    """`list.take(3)`: the first items, or all of a shorter list."""
    items = list(_list(value, "take")[: count_argument(count, "take")])
    meter.charge(len(items))
    return items


def chunk(meter: Meter, value: Any, count: Any) -> list[list[Any]]:
    """`list.chunk(100)`: lists of so many items. The last one has the rest."""
    items = _list(value, "chunk")
    size = count_argument(count, "chunk", 1)
    meter.charge(len(items))
    return [list(items[start : start + size]) for start in range(0, len(items), size)]


def index_in(scope: Any, meter: Meter, value: Any, wanted: Any, start: Any = 0) -> int:
    """`list.indexOf(x)`: the first position of an item, from `start` on; -1 when there is none. Searches a text too."""
    if isinstance(value, str) and isinstance(wanted, str) and start == 0:
        return value.find(wanted)
    begin = count_argument(start, "indexOf")
    if not isinstance(value, (list, tuple)):
        text = operand_text(value)
        if not isinstance(text, Mapping):
            return index_of(text_argument(text, "indexOf"), text_argument(operand_text(wanted), "indexOf", 1), begin)
        value = [value]  # an element that can repeat and came once
    found = _keys_of(scope, meter, [wanted, *value[begin:]])
    key = next(found)
    return next((place for place, other in enumerate(found, begin) if other == key), -1)


def distinct_by(scope: Any, meter: Meter, pairs: Sequence[Any], defaults: int) -> list[Any]:
    """`list.distinctBy(x, x.field)`: the first item of each key, in the order of the list."""
    keys = [key for key, _ in pairs]
    note_empty_keys(keys, defaults)
    if not defaults:
        note_keyless_group(scope, map(key_of, keys))
    firsts: dict[str, Any] = {}
    for key, (_, item) in zip(_keys_of(scope, meter, keys), pairs, strict=True):
        firsts.setdefault(key, item)
    return list(firsts.values())


def unwrap(meter: Meter, value: Any) -> list[Any]:
    """`optional.unwrap(list)`: the values of the optionals that have one."""
    meter.charge(len(_list(value, "optional.unwrap")))
    return [item.value for item in map(wrap_optional, value) if item.has_value]


def average(scope: Any, meter: Meter, value: Any) -> Decimal | timedelta:
    """`list.avg()`: the sum divided by the number of items, with 34 digits at most. Items without a value do not count,
    and the average of none is a missing field."""
    items = filled_items(scope, meter, value, "avg")
    if not items:
        raise NoValue
    total = lists.total(scope, meter, items)
    if isinstance(total, timedelta):
        return total / len(items)
    return DIVISION_CONTEXT.divide(to_decimal(total), len(items))


def zip_lists(meter: Meter, *values: Any) -> list[list[Any]]:
    """`zip(list, other)`: a list of the first items, one of the second items, and so on, until one list ends."""
    columns = [_list(value, "zip", place) for place, value in enumerate(values)]
    meter.charge(len(columns) * min(map(len, columns)))
    return [list(row) for row in zip(*columns, strict=False)]


def zip_fields(loop: str, meter: Meter, *values: Any) -> list[list[Any]]:
    """`zip` of the fields of one list. Raises ExpressionError when an item lacks one: the next would move up.
    `loop` is the expression that the hint offers."""
    if len(set(map(len, values))) > 1:
        message = "zip() would pair the fields of different items, since an item lacks one"
        raise ExpressionError(f"{message}. Write {loop}", code="M258")
    return zip_lists(meter, *values)


# -- sets


def _sets(scope: Any, meter: Meter, function: str, value: Any, other: Any) -> tuple[set[str], set[str]]:
    keys = list(_keys_of(scope, meter, [*_list(value, function), *_list(other, function, 1)]))
    return set(keys[: len(value)]), set(keys[len(value) :])


def contains_all(scope: Any, meter: Meter, value: Any, other: Any) -> bool:
    """`sets.contains(list, other)`: whether the list has every item of the other."""
    whole, part = _sets(scope, meter, "sets.contains", value, other)
    return whole >= part


def intersects(scope: Any, meter: Meter, value: Any, other: Any) -> bool:
    """`sets.intersects(list, other)`: whether the lists have an item in common."""
    one, two = _sets(scope, meter, "sets.intersects", value, other)
    return not one.isdisjoint(two)


def is_equivalent(scope: Any, meter: Meter, value: Any, other: Any) -> bool:
    """`sets.equivalent(list, other)`: whether the lists have the same items, in any order and number."""
    one, two = _sets(scope, meter, "sets.equivalent", value, other)
    return one == two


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


def deep_merge(meter: Meter, value: Any, other: Any) -> dict[Any, Any]:
    """`map.deepMerge(other)`: like `merge`, and two maps under one key are merged too."""
    old = _entries(meter, value, "deepMerge")
    new = _entries(meter, other, "deepMerge", 1)
    merged = lists.merge(meter, old, new)
    for key, item in new.items():
        if isinstance(item, Mapping) and isinstance(old.get(key), Mapping):
            merged[key] = deep_merge(meter, old[key], item)
    return merged


_IN_SCOPE: Final[Mapping[str, Any]] = frozendict({"wants_scope": True, "wants_meter": True})
FUNCTIONS: Final = (
    Function("first", first, ("list",)),
    Function("last", last, ("list",)),
    Function("same", same, ("list",), **_IN_SCOPE),
    Function("take", take, ("list", "int"), "list", wants_meter=True),
    Function("chunk", chunk, ("list", "int"), "list", wants_meter=True),
    Function("lists.indexOf", index_in, ("string|list", "dyn", "int"), "int", 2, **_IN_SCOPE),
    Function("distinctBy", distinct_by, ("list", "int"), "list", has_key=True, **_IN_SCOPE),
    Function("minBy", extreme_by(min, "minBy"), ("list", "bool"), has_key=True, **_IN_SCOPE),
    Function("maxBy", extreme_by(max, "maxBy"), ("list", "bool"), has_key=True, **_IN_SCOPE),
    Function("optional.unwrap", unwrap, ("list",), "list", wants_meter=True),
    Function("avg", average, ("list",), **_IN_SCOPE),
    Function("sets.contains", contains_all, ("list", "list"), "bool", **_IN_SCOPE),
    Function("sets.intersects", intersects, ("list", "list"), "bool", **_IN_SCOPE),
    Function("sets.equivalent", is_equivalent, ("list", "list"), "bool", **_IN_SCOPE),
    Function("deepMerge", deep_merge, ("map", "map"), "map", wants_meter=True),
    Function("zip", zip_lists, ("list", "list"), "list", wants_meter=True, variadic=True),
    Function("keys", keys, ("map",), "list", wants_meter=True),
    Function("values", values, ("map",), "list", wants_meter=True),
    Function("without", without, ("map", "string|int|list"), "map", wants_meter=True, variadic=True),
)
