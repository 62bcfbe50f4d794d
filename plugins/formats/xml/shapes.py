"""The shape of simple documents: which elements and attributes they have, in which order and in which forms."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from typing import Any, Final, Literal

from esb_plugins.formats.xml.reader import TEXT_KEY
from msgspec import Struct

Form = Literal["absent", "repeated", "text", "empty", "attributed", "parent"]
"""A form in which a name occurs. "text" and "empty" have no attributes, "attributed" has attributes and no children."""
_MAX_LEVELS: Final = 12
_MAX_NAMES: Final = 300


class TooVaried(Exception):
    """The shape would have too many names or levels, or its names have no fixed order."""


class Shape(Struct, frozen=True):
    """The forms of an element or an attribute, and the shapes of its attributes and children by their keys.
    `neighbours` are the pairs of keys that have followed each other; the entries are in an order that fits all."""

    forms: frozenset[Form] = frozenset()
    entries: Mapping[str, Shape] = {}
    neighbours: frozenset[tuple[str, str]] = frozenset()

    def all_keys(self) -> Iterator[str]:
        """The keys of all levels."""
        for key, entry in self.entries.items():
            yield key
            yield from entry.all_keys()

    def with_values(self, values: list[Any], levels: int = _MAX_LEVELS) -> Shape:
        """The shape that also describes these values of a tree. None is an absent value. Raises TooVaried."""
        items = [item for value in values for item in (value if type(value) is list else [value])]
        forms = self.forms | frozenset(map(_form_of, [*values, *items]))
        trees = [item for item in items if type(item) is dict]
        if not trees:
            return Shape(forms, self.entries, self.neighbours)
        if not levels:
            raise TooVaried
        orders = [[key for key in order if key != TEXT_KEY] for order in dict.fromkeys(map(tuple, trees))]
        neighbours = self.neighbours.union(*map(pairwise, orders))
        keys = _sort_keys(set(self.entries).union(*orders), neighbours)
        # Where several fields are optional, probably all are. To see each one absent would take many documents.
        lacks_several = any(len(keys) - len(order) > 2 for order in orders)
        entries = {}
        for key in keys:
            may_lack = lacks_several or (bool(self.entries) and key not in self.entries)
            found = [tree.get(key) for tree in trees] + [None] * may_lack
            entries[key] = self.entries.get(key, Shape()).with_values(found, levels - 1)
        shape = Shape(forms, entries, neighbours)
        if len(list(shape.all_keys())) > _MAX_NAMES:
            raise TooVaried
        return shape


def _form_of(value: Any) -> Form:
    if type(value) is list:
        return "repeated"
    if type(value) is dict:
        return "attributed" if all(key[0] in "@#" for key in value) else "parent"
    return "absent" if value is None else "text" if value else "empty"


def _sort_keys(keys: set[str], neighbours: frozenset[tuple[str, str]]) -> list[str]:
    if len(keys) > _MAX_NAMES:
        raise TooVaried
    sorter: TopologicalSorter[str] = TopologicalSorter(dict.fromkeys(sorted(keys), ()))
    for before, key in sorted(neighbours):
        sorter.add(key, before)
    try:
        return list(sorter.static_order())
    except CycleError:
        raise TooVaried from None
