"""Gives names to repeated paths and to the items of outer maps, and writes expressions with these names."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final

from esb.features.new_map.expression import Expression, Ref, free_name
from esb.features.new_map.names import singular

_LEAST_SAVING: Final = 24
"""The characters that a named value must save, beyond those of its own line."""
_SELECTOR: Final = re.compile(r"\[([^\"=]+)=(.*)\]", re.DOTALL)


class Names:
    """The named values of one map. `outer` are those of the map around it, `item_name` is the name of its items."""

    def __init__(self, outer: Names | None, item_name: str = "") -> None:
        self.outer: Final = outer
        self.depth: Final[int] = 0 if outer is None else outer.depth + 1
        self.taken: Final[set[str]] = set() if outer is None else outer.taken
        self.values: Final[dict[Ref, str]] = {}
        self._item_name = singular(item_name) or "record"

    def add(self, ref: Ref, wish: str) -> str:
        """The name of a path, which gets one if it has none."""
        if ref not in self.values:
            self.values[ref] = free_name(wish, self.taken)
            self.taken.add(self.values[ref])
        return self.values[ref]

    def name_repeated(self, refs: Iterable[Ref]) -> None:
        """Names the beginnings of these paths that save most characters, one after the other."""
        own = [ref for ref in refs if ref.depth == self.depth and ref.variable != "made"]
        uses = Counter(start for ref in own for start in _starts_of(ref))
        while savings := self._find_savings(uses):
            start = max(savings, key=savings.__getitem__)
            self.add(start, _wish_for(start))
            count = uses.pop(start)
            for shorter in _starts_of(start):
                if shorter in uses:
                    uses[shorter] -= count - 1

    def _find_savings(self, uses: Counter[Ref]) -> dict[Ref, int]:
        """The characters that a name saves, for each path that deserves one. A repeated selector always does."""
        savings = {}
        for start in (start for start, count in uses.items() if count > 1):
            name = len(_wish_for(start))
            shorter = len(self._write_path(start, self, False)) - name
            saving = (uses[start] - 1) * shorter - name
            if shorter > 4 and (saving >= _LEAST_SAVING or _SELECTOR.fullmatch(start.steps[-1])):
                savings[start] = saving
        return savings

    def list_definitions(self) -> list[tuple[str, str]]:
        """The names of paths with their expressions, each after the names that it uses."""
        refs = sorted((ref for ref in self.values if ref.variable != "made"), key=lambda ref: len(ref.steps))
        return [(self.values[ref], self._write_path(ref, self, True)) for ref in refs]

    def write(self, expression: Expression) -> str:
        """The text of an expression in this map."""
        return "".join(part if isinstance(part, str) else self._write_ref(part) for part in expression)

    def _write_ref(self, ref: Ref) -> str:
        owner = self
        while owner.outer is not None and owner.depth > ref.depth:
            owner = owner.outer
        return owner._write_path(ref, self, False)

    def _write_path(self, ref: Ref, user: Names, is_definition: bool) -> str:
        if ref.variable == "made":
            return self.add(Ref("made", ref.depth, made=ref.made), ref.made[-1]) + "".join(ref.steps)
        for start in reversed([*_starts_of(ref), *([] if is_definition else [ref])]):
            if start in self.values and start.steps:
                return self.values[start] + "".join(ref.steps[len(start.steps) :])
        variable: str = ref.variable
        if variable == "item" and user.depth == self.depth + 1:
            variable = "outer"
        elif variable != "body" and user is not self:
            wish = self._item_name if variable == "item" else f"{self._item_name} {variable}"
            variable = self.add(Ref(ref.variable, ref.depth), wish)
        return variable + "".join(ref.steps)


def _starts_of(ref: Ref) -> Sequence[Ref]:
    """The beginnings of a path that are one value, from the shortest."""
    starts = []
    for length in range(1, len(ref.steps)):
        following = ref.steps[length]
        if following == "[*]" or "=item" in following:
            break
        if following.startswith((".", '["')):
            starts.append(Ref(ref.variable, ref.depth, ref.steps[:length]))
    return starts


def _wish_for(ref: Ref) -> str:
    """`partyBy` for `Party[@role=BY]`."""
    name = next((step for step in reversed(ref.steps) if step.startswith((".", '["'))), "record").strip('.["]')
    if selected := _SELECTOR.fullmatch(ref.steps[-1]):
        field, value = selected.groups()
        if field == "segment":
            return name
        name = field if re.search(r"\d", name) and field.isalpha() else singular(name)
        return f"{name} {value}" if re.search("[A-Za-z]", value) else name + value
    if ref.steps[-1] == "[0]":
        return f"first {singular(name)}"
    return "".join(ref.steps[-2:]) if name.isdigit() else name
