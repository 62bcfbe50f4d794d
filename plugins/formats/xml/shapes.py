"""The shape of simple documents: which elements and attributes they have, in which order and in which forms."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final, Literal

from esb_plugins.formats.xml.reader import TEXT_KEY
from msgspec import Struct

Form = Literal["absent", "repeated", "text", "empty", "attributed", "parent"]
"""How a name has occurred. "text" and "empty" have no attributes, "attributed" has attributes and no children."""
_MAX_LEVELS: Final = 12
_MAX_NAMES: Final = 300


class TooVaried(Exception):
    """The shape would have too many names or levels."""


class Shape(Struct, frozen=True):
    """The forms of an element or an attribute, and the shapes of its attributes and children by their keys."""

    forms: frozenset[Form] = frozenset()
    entries: Mapping[str, Shape] = {}

    def keys(self) -> Iterator[str]:
        """The keys of all levels."""
        for key, entry in self.entries.items():
            yield key
            yield from entry.keys()

    def with_values(self, values: list[Any], levels: int = _MAX_LEVELS) -> Shape:
        """The shape that also describes these values of a tree. None is an absent value. Raises TooVaried."""
        items = [item for value in values for item in (value if type(value) is list else [value])]
        forms = self.forms.union(map(_form_of, items), ["repeated"] if list in map(type, values) else [])
        trees = [item for item in items if type(item) is dict]
        if not trees:
            return Shape(forms, self.entries)
        if not levels:
            raise TooVaried
        new = Shape(frozenset(["absent"])) if self.entries else Shape()
        entries = {
            key: self.entries.get(key, new).with_values([tree.get(key) for tree in trees], levels - 1)
            for key in _merge_keys(list(self.entries), trees)
        }
        shape = Shape(forms, entries)
        if len(list(shape.keys())) > _MAX_NAMES:
            raise TooVaried
        return shape


def _form_of(value: Any) -> Form:
    if type(value) is dict:
        return "attributed" if all(key[0] in "@#" for key in value) else "parent"
    return "absent" if value is None else "text" if value else "empty"


def _merge_keys(keys: list[str], trees: list[dict[str, Any]]) -> list[str]:
    """Adds the keys of the trees. A known key that stands too early for a tree moves behind its predecessor there."""
    for order in dict.fromkeys(map(tuple, trees)):
        at = 0
        for key in order:
            if key != TEXT_KEY:
                if key not in keys[at:]:
                    keys = [*(other for other in keys[:at] if other != key), key, *keys[at:]]
                at = keys.index(key) + 1
            if len(keys) > _MAX_NAMES:
                raise TooVaried
    return keys
