"""Gives names to long paths and to the items of outer maps, and writes expressions with these names."""

import re
from collections import Counter
from typing import Final

from esb.features.new_map.expression import Expression, Ref, free_name
from esb.features.new_map.names import singular
from esb.features.new_map.outline import Node, list_refs

_LONG_PATH_CHARS: Final = 40


class NamedValues:
    """The named values (`let`) of one map, with which its expressions are written.

    `outer` are the names of the enclosing map, and `item_name` is the name of this map's items.
    """

    def __init__(self, outer: NamedValues | None, item_name: str = "") -> None:
        self.outer: Final = outer
        self.depth: Final[int] = 0 if outer is None else outer.depth + 1
        self.taken: Final[set[str]] = set() if outer is None else outer.taken
        self.values: Final[dict[str, str]] = {}
        """The names of long paths, and of this map's variables in the maps within."""
        self._item_name = singular(item_name) or "record"

    def add(self, wish: str) -> str:
        """Reserves and returns a name like `wish` that no other value of these maps has."""
        name = free_name(wish, self.taken)
        self.taken.add(name)
        return name

    def name_long_paths(self, root: Node) -> None:
        """Gives a name to each long path prefix that three or more rules share.

        A prefix is named after its last field, and only if that name is unique.
        """
        paths = (re.match(r"body(\.\w+)*|", self.write((ref,))) for ref in list_refs(root))
        starts = (path[0][: dot.start()] for path in paths if path for dot in re.finditer(r"\.", path[0]))
        shared = {start: start.rpartition(".")[2] for start, count in Counter(starts).items() if count > 2}
        for start, last in shared.items():
            if [*shared.values()].count(last) != 1:
                continue
            text = self._shorten(start)
            if len(text) > _LONG_PATH_CHARS:
                self.values[text] = self.add(last if len(last) <= 24 else re.sub(r".*(?=[A-Z][a-z])", "", last))

    def _shorten(self, path: str) -> str:
        for start, name in self.values.items():
            path = name + path.removeprefix(start) if "." in start and path.startswith(f"{start}.") else path
        return path

    def write(self, expression: Expression) -> str:
        """The text of an expression in this map."""
        return "".join(part if isinstance(part, str) else self._write_ref(part) for part in expression)

    def _write_ref(self, ref: Ref) -> str:
        owner = self
        while owner.outer is not None and owner.depth > ref.depth:
            owner = owner.outer
        variable: str = ref.variable
        if variable == "item" and self.depth == owner.depth + 1:
            variable = "outer"
        elif variable != "body" and owner is not self:
            wish = owner._item_name if variable == "item" else f"{owner._item_name} {variable}"
            variable = owner.values[ref.variable] = owner.values.get(ref.variable) or self.add(wish)
        return owner._shorten(variable + "".join(ref.steps))
