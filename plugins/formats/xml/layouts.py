"""The roles that the keys of an object have in written XML."""

from collections.abc import Sequence
from typing import Any, Final

from esb_plugins.formats.xml.reader import MIXED_KEY, TEXT_KEY
from msgspec import Struct

_MAX_LAYOUT_CHARS: Final = 200_000


class Layout(Struct, frozen=True):
    """The keys of an object, sorted into attributes, children and text."""

    attributes: Sequence[tuple[Any, str]]
    """The key and the name of each attribute. A key that is no string is listed without a name, so that the writer
    refuses it when it gets there."""
    children: Sequence[str]
    has_text: bool
    may_declare: bool
    """Whether an attribute may be the declaration of a namespace."""
    has_only_children: bool


class Layouts(dict[tuple[Any, ...], Layout]):
    """A cache that computes the layout for the keys of an object. It is emptied when it grows too large."""

    def __init__(self) -> None:
        super().__init__()
        self._chars = 0

    def __missing__(self, keys: tuple[Any, ...]) -> Layout:
        attributes = []
        children = []
        for key in keys:
            if not isinstance(key, str):
                attributes.append((key, ""))
            elif key[:1] == "@":
                attributes.append((key, key[1:]))
            elif key not in (TEXT_KEY, MIXED_KEY):
                children.append(key)
        has_text = TEXT_KEY in keys or MIXED_KEY in keys
        may_declare = any(name.startswith("xmlns") for _, name in attributes)
        layout = Layout(
            attributes=attributes,
            children=children,
            has_text=has_text,
            may_declare=may_declare,
            has_only_children=0 < len(children) == len(keys),
        )
        if all(name for _, name in attributes):
            self._cache(keys, layout)
        return layout

    def _cache(self, keys: tuple[str, ...], layout: Layout) -> None:
        self[keys] = layout
        self._chars += sum(map(len, keys))
        if self._chars > _MAX_LAYOUT_CHARS:
            self.clear()
            self._chars = 0
