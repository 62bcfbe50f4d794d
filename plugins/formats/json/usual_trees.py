"""Prepares a tree of the usual types for the encoder, quickly.

It copies only the containers that change, and keeps track of no paths. For any other tree it raises TypeError. The
writer then walks that tree again, to convert it or to name its fault.
"""

from datetime import date, timedelta
from decimal import Decimal
from itertools import chain
from math import isfinite
from types import NoneType
from typing import Any, Final

from esb import spell_moment

_ENCODED_TYPES: Final[frozenset[type]] = frozenset({str, int, bool, NoneType, Decimal, date})
"""The encoder writes these as they are, and the subclasses of `str` too."""
_CONTAINERS: Final[frozenset[type]] = frozenset({dict, list})
_MIN_ITEMS: Final = 8
"""Fewer items are checked faster one by one."""
_MAX_LEVEL_VALUES: Final = 1_000_000
"""The values that are checked at once. The levels of a tree that contains itself grow without end."""


class UsualTrees:
    """The fast path of a JSON writer, which prepares trees that have only the common Python types for the encoder."""

    def __init__(self, *, omit_nulls: bool) -> None:
        self._member_types = _ENCODED_TYPES - {NoneType} if omit_nulls else _ENCODED_TYPES

    def convert(self, value: Any, depth: int) -> Any:
        """Converts a value of the common Python types to the form that the JSON encoder takes.

        Raises TypeError for any other value, and for more than `depth` levels.
        """
        if type(value) not in _CONTAINERS or depth <= 0:
            return _convert_single(value)
        if type(value) is list:
            return self._convert_list(value, depth)
        "".join(value)  # raises for a key that is not a text, faster than a type check for each key
        result = value
        member_types = self._member_types
        for key, item in value.items():
            if type(item) is str or type(item) in member_types:
                continue
            converted = None if item is None else self.convert(item, depth - 1)
            if converted is item and item is not None:
                continue
            if result is value:
                result = value.copy()
            if item is None:
                del result[key]
            else:
                result[key] = converted
        return result

    def _convert_list(self, items: list[Any], depth: int) -> list[Any]:
        """Converts the items of a list. The list is copied only if one of them changes."""
        if len(items) >= _MIN_ITEMS and self._need_no_change(items, depth):
            return items
        result = items
        for index, item in enumerate(items):
            converted = item if type(item) in _ENCODED_TYPES else self.convert(item, depth - 1)
            if converted is not item:
                if result is items:
                    result = items.copy()
                result[index] = converted
        return result

    def _need_no_change(self, values: list[Any], depth: int) -> bool:
        """Returns whether the items of a list certainly need no change. It checks all values of a level at once."""
        for _ in range(depth):
            other_types = set(map(type, values)) - self._member_types
            if not other_types <= _CONTAINERS and not all(issubclass(kind, str) for kind in other_types - _CONTAINERS):
                return False
            if other_types.isdisjoint(_CONTAINERS):
                return True
            objects = [value for value in values if type(value) is dict] if dict in other_types else []
            lists = [value for value in values if type(value) is list] if list in other_types else []
            if sum(map(len, objects)) + sum(map(len, lists)) > _MAX_LEVEL_VALUES:
                return False
            "".join(set().union(*objects))  # raises for a key that is not a text
            values = [*chain.from_iterable(map(dict.values, objects)), *chain.from_iterable(lists)]
        return False


def _convert_single(value: Any) -> Any:
    """Converts a value that is no container. Raises TypeError for an unusual one."""
    if isinstance(value, str) or type(value) in _ENCODED_TYPES:
        return value
    if isinstance(value, float) and isfinite(value):
        return float(value) or 0.0
    if isinstance(value, (date, timedelta)):
        return spell_moment(value)
    raise TypeError(type(value))
