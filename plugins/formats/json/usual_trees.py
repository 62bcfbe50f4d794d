"""Gives a tree of the usual types the form that the encoder takes. It copies only the containers that change, and
keeps no paths: the writer looks at any other tree again, to convert it or to name its fault."""

from __future__ import annotations

from datetime import date, timedelta
from decimal import Decimal
from itertools import chain
from math import isfinite
from types import NoneType
from typing import Any, Final

from esb import spell_moment

_ENCODED_TYPES: Final[frozenset[type]] = frozenset({str, int, bool, NoneType, Decimal, date})
"""The encoder writes these as they are, and the subclasses of `str` too."""
_ALL_DICTS: Final = frozenset({dict}).issuperset
_MIN_ROWS: Final = 4
"""Fewer rows are checked faster one by one."""


class UsualTrees:
    """Converts trees for one writer."""

    def __init__(self, *, omit_nulls: bool) -> None:
        self._member_types = _ENCODED_TYPES - {NoneType} if omit_nulls else _ENCODED_TYPES

    def convert(self, value: Any, depth: int) -> Any:
        """The value for the encoder. Raises TypeError for an unusual one, and for more than `depth` levels."""
        if depth <= 0 or type(value) is not dict:
            return self._convert_list(value, depth) if depth > 0 and type(value) is list else _convert_single(value)
        "".join(value)  # raises for a key that is not a text, faster than a type check for each key
        made = value
        member_types = self._member_types
        for key, item in value.items():
            if type(item) is str or type(item) in member_types:
                continue
            converted = None if item is None else self.convert(item, depth - 1)
            if converted is item and item is not None:
                continue
            if made is value:
                made = value.copy()
            if item is None:
                del made[key]
            else:
                made[key] = converted
        return made

    def _convert_list(self, items: list[Any], depth: int) -> list[Any]:
        if len(items) >= _MIN_ROWS and depth > 1 and self._are_finished_rows(items):
            return items
        made = items
        for index, item in enumerate(items):
            converted = item if type(item) in _ENCODED_TYPES else self.convert(item, depth - 1)
            if converted is not item:
                if made is items:
                    made = items.copy()
                made[index] = converted
        return made

    def _are_finished_rows(self, items: list[Any]) -> bool:
        """Whether all items are objects of single values that need no change."""
        if not _ALL_DICTS(map(type, items)) or not self._are_finished(set(map(type, items[0].values()))):
            return False
        "".join(chain.from_iterable(items))
        return self._are_finished(set(map(type, chain.from_iterable(map(dict.values, items)))))

    def _are_finished(self, types: set[type]) -> bool:
        return types <= self._member_types or all(issubclass(kind, str) for kind in types - self._member_types)


def _convert_single(value: Any) -> Any:
    if isinstance(value, str) or type(value) in _ENCODED_TYPES:
        return value
    if isinstance(value, float) and isfinite(value):
        return float(value) or 0.0
    if isinstance(value, (date, timedelta)):
        return spell_moment(value)
    raise TypeError(type(value))
