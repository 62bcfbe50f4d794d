"""Flattens nested lists into one list, such as the rows of a table. Each row keeps the item of each level."""

from collections.abc import Iterator, Sequence
from functools import cache
from itertools import pairwise
from typing import Any, Final

from msgspec.structs import replace

from esb.features.new_map.expression import Expression, compose, free_name
from esb.features.new_map.names import singular, words_of
from esb.features.new_map.samples import Side
from esb.features.new_map.scopes import Computed, Keys, SourceList, as_items, child_of


def flatten(outer: SourceList, inner: SourceList, source: Side) -> SourceList:
    """Returns the items of the list `inner` within all items of the list `outer`, as one list."""
    path = inner.keys[len(outer.keys) :]

    def items_of(case: int) -> list[Any]:
        return [found for item in outer.items[case] for found in _items_at(item, path, source)]

    ref = outer.ref.with_steps(*["[*]"] * (outer.ref.steps[-1:] != ("[*]",)), *inner.ref.steps, "[*]")
    return replace(outer, ref=ref, keys=inner.keys, items=Computed(cache(items_of)), is_single=False)


def _items_at(node: Any, path: Keys, source: Side) -> Sequence[Any]:
    for key in path:
        node = child_of(node, key, source)
    return as_items(node)


class Levels:
    """Nested source lists, from the outermost, combined into flat rows that each hold the item of every level."""

    def __init__(self, lists: Sequence[SourceList], source: Side) -> None:
        self._lists = lists
        self._source = source
        self._paths = [inner.keys[len(outer.keys) :] for outer, inner in pairwise(lists)]
        self._sparse: set[int] = set()
        """The levels whose list an item of the samples lacks."""
        self.keys: Final = [found.keys for found in lists]
        self.names: Final[list[str]] = []
        for keys in self.keys:
            self.names.append(free_name(singular(keys[-1]) if keys and words_of(keys[-1]) else "record", self.names))

    def list_items(self, case: int) -> list[dict[str, Any]]:
        return list(self._expand(self._lists[0].items[case], {}))

    def _expand(self, items: Sequence[Any], own: dict[str, Any]) -> Iterator[dict[str, Any]]:
        name = self.names[len(own)]
        path = self._paths[len(own)] if len(own) < len(self._paths) else ()
        for item in items:
            if path:
                inner = _items_at(item, path, self._source)
                if not inner:
                    self._sparse.add(len(own) + 1)
                yield from self._expand(inner, {**own, name: item})
            else:
                yield {**own, name: item}

    def write(self) -> Expression:
        """Returns the expression that flattens the nested source lists into one list of rows."""
        entries = [f'"{name}": {name}' for name in self.names]
        expression = compose("{}", "{" + ", ".join(entries) + "}")
        for level in reversed(range(len(self._lists))):
            steps = self._lists[level].ref.steps[len(self._lists[level - 1].ref.steps) :]
            inner = self.names[level - 1] + "".join(step for step in steps if step != "[*]")
            inner += "[*]" * (self._source.format == "xml" and level == len(self._paths))  # it may be one element
            inner = f"default({inner}, [])" if self._source.format == "json" and level in self._sparse else inner
            template = "{}.map({}, {})" if level == len(self._paths) else "{}.map({}, {}).flatten()"
            expression = compose(template, inner if level else self._lists[0].ref, self.names[level], expression)
        return expression
