"""The entries of a `[map.NAME]`: fields, named values and copied objects, each with its path and its kind of value."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Literal

from msgspec import Struct

Place = tuple[str | int, ...]


class Computed(Struct, frozen=True):
    """A value in a map that an expression computes."""

    text: str
    place: Place


class Fixed(Struct, frozen=True):
    """A constant: a number, true or false, or the text of `{ text = ... }`."""

    value: Any
    place: Place


class Each(Struct, frozen=True):
    """A list in a map, built by applying the map named `map` to each of `items`, or to each of their groups by the keys
    `by`. `place` is where the map's name is written.
    """

    items: Computed
    by: tuple[Computed, ...]
    map: str
    place: Place

    @classmethod
    def of_options(cls, items: str, by: str | Sequence[str], name: str, place: Place) -> Each:
        """The list of `{ each = ..., by = ..., map = ... }` at this place."""
        keys = {(*place, "by"): by} if isinstance(by, str) else {(*place, "by", at): key for at, key in enumerate(by)}
        computed = tuple(Computed(key, here) for here, key in keys.items())
        return cls(Computed(items, (*place, "each")), computed, name, (*place, "map"))


class MapEntry(Struct, frozen=True):
    """One line of a map. `path` is that of a field, the name of a `let`, or that of the object into which a `copy`
    puts the fields of its value."""

    role: Literal["field", "let", "copy"]
    path: tuple[str, ...]
    value: Computed | Fixed | Each

    @property
    def label(self) -> str:
        """The entry as errors name it."""
        if self.role == "let":
            return f"let {self.path[0]}"
        return ".".join((*self.path, '"..."') if self.role == "copy" else self.path)


class MapSpec(Struct, frozen=True):
    """One `[map.NAME]`. `fields` is its table as TOML has read it. `entries` are the named values, then the other
    entries, each in the order of the file."""

    name: str
    place: Place
    fields: Mapping[str, Any]
    entries: tuple[MapEntry, ...]

    @property
    def is_inline(self) -> bool:
        """Whether it is written in the `with` of a request. Its name is its place then."""
        return self.place[0] != "map"

    @property
    def inner_maps(self) -> list[str]:
        """The names of the maps that its `each` use."""
        return [entry.value.map for entry in self.entries if isinstance(entry.value, Each)]

    @property
    def expressions(self) -> Iterator[Computed]:
        """All expressions in the entries of the map."""
        for entry in self.entries:
            yield from expressions_of(entry.value)


def expressions_of(value: Computed | Fixed | Each | None) -> tuple[Computed, ...]:
    """The expressions in the value of an entry."""
    if isinstance(value, Each):
        return (value.items, *value.by)
    return (value,) if isinstance(value, Computed) else ()


def item_variables(*, is_grouped: bool) -> dict[str, str]:
    """Returns the variables that a map's expressions can use within an `each` loop besides `item`, with their types."""
    return {"index": "int", "outer": "dyn", **({"group": "list"} if is_grouped else {})}
