"""The separators of an interchange, and how they divide one segment.

A segment is a list: its tag, then its elements. An element is a text, a list of components, or `{"repeats": [...]}`.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Any, Final

from msgspec import Struct

REPEATS: Final = "repeats"
Segment = list[Any]


class Separators(Struct, frozen=True, kw_only=True):
    """A separator that the interchange does not have is empty."""

    element: str
    component: str
    terminator: str
    repetition: str = ""
    release: str = ""
    decimal_mark: str = "."

    @property
    def reserved(self) -> str:
        """The characters that a value cannot contain as they are."""
        return self.element + self.component + self.terminator + self.repetition + self.release

    def split(self, text: str) -> Segment:
        """The segment of a text without its terminator."""
        if (self.release and self.release in text) or (self.repetition and self.repetition in text):
            return self._split_by_character(text)
        mark = self.component
        if not mark or mark not in text:
            return list(text.split(self.element))
        return [item.split(mark) if mark in item else item for item in text.split(self.element)]

    def _split_by_character(self, text: str) -> Segment:
        elements: list[list[list[list[str]]]] = [[[[]]]]
        for token in _tokens(self).findall(text):
            if token == self.element:
                elements.append([[[]]])
            elif token == self.repetition:
                elements[-1].append([[]])
            elif token == self.component:
                elements[-1][-1].append([])
            else:
                elements[-1][-1][-1].append(token[1:] if token[0] == self.release else token)
        found = [[_one_or_all(["".join(value) for value in item]) for item in element] for element in elements]
        return [items[0] if len(items) == 1 else {REPEATS: items} for items in found]


def _one_or_all(components: list[str]) -> str | list[str]:
    return components[0] if len(components) == 1 else components


@lru_cache(maxsize=64)
def _tokens(separators: Separators) -> re.Pattern[str]:
    released = f"{re.escape(separators.release)}.|" if separators.release else ""
    return re.compile(f"{released}[^{re.escape(separators.reserved)}]+|.", re.DOTALL)


def occurrences(element: Any) -> list[list[Any]]:
    """The repetitions of an element, each as the list of its components."""
    items = element[REPEATS] if isinstance(element, dict) and isinstance(element.get(REPEATS), list) else [element]
    return [list(item) if isinstance(item, (list, tuple)) else [item] for item in items]


def component_at(segment: Segment, element: int, component: int = 1) -> str:
    """The text at this position, counted from 1, in the first repetition; "" when there is none."""
    found = occurrences(segment[element]) if element < len(segment) else []
    value = found[0][component - 1] if found and component <= len(found[0]) else None
    return "" if value is None else str(value)
