"""The separators of an interchange, and how they divide one segment.

A segment is a list: its tag, then its elements. An element is a text, a list of components, or `{"repeats": [...]}`.
"""

import re
from functools import lru_cache
from typing import Any, Final

from msgspec import Struct

REPEATS: Final = "repeats"
Segment = list[Any]


class Separators(Struct, frozen=True, kw_only=True):
    """The separator characters of an interchange, which split the text of a segment. One that it does not have is
    empty.
    """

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
        if self.release and self.release in text:
            return self._split_released(text)
        mark = self.component
        again = self.repetition
        if again and again in text:
            return [self._element(item) for item in text.split(self.element)]
        return [item.split(mark) if mark and mark in item else item for item in text.split(self.element)]

    def split_all(self, texts: list[str], joined: str) -> list[Segment]:
        """Splits many texts at once. `joined` contains them all."""
        if (self.release and self.release in joined) or (self.repetition and self.repetition in joined):
            return [self.split(text) for text in texts]
        mark = self.component
        element = self.element
        return [[item.split(mark) if mark in item else item for item in text.split(element)] for text in texts]

    def _element(self, text: str) -> Any:
        items = [item.split(self.component) if self.component in item else item for item in text.split(self.repetition)]
        return items[0] if len(items) == 1 else {REPEATS: items}

    def _split_released(self, text: str) -> Segment:
        """Splits a segment in which the release character escapes some separators.

        It moves the separators that count to lone surrogates, which no decoded text contains, and splits there.
        """
        moved, translation = _moved(self)
        pieces = re.split(f"{re.escape(self.release)}(.)", text, flags=re.DOTALL)
        pieces[::2] = [piece.translate(translation) for piece in pieces[::2]]
        return moved.split("".join(pieces))


@lru_cache(maxsize=64)
def _moved(separators: Separators) -> tuple[Separators, dict[int, int]]:
    repetition = "\ud802" if separators.repetition else ""
    moved = Separators(element="\ud800", component="\ud801", repetition=repetition, terminator="")
    return moved, str.maketrans(separators.element + separators.component + separators.repetition, moved.reserved)


def occurrences(element: Any) -> list[list[Any]]:
    """The repetitions of an element, each as the list of its components."""
    items = element[REPEATS] if isinstance(element, dict) and isinstance(element.get(REPEATS), list) else [element]
    return [list(item) if isinstance(item, (list, tuple)) else [item] for item in items]


def component_at(segment: Segment, element: int, component: int = 1) -> str:
    """The text at this position, counted from 1, in the first repetition; "" when there is none."""
    if component == 1 and element < len(segment):
        text = segment[element]
        if isinstance(text, str):
            return text
    found = occurrences(segment[element]) if element < len(segment) else []
    value = found[0][component - 1] if found and component <= len(found[0]) else None
    return value if isinstance(value, str) else "" if value is None else str(value)


def with_element(segment: Segment, element: int, value: Any) -> Segment:
    """A copy of the segment with this element; empty ones fill a gap before it."""
    return [*segment[:element], *[""] * (element - len(segment)), value, *segment[element + 1 :]]


def with_component(segment: Segment, element: int, component: int, value: Any) -> Segment:
    """A copy of the segment with this component in the first repetition."""
    first, *others = (occurrences(segment[element]) if element < len(segment) else []) or [[]]
    return with_element(segment, element, element_of([with_element(first, component - 1, value), *others]))


def element_of(repetitions: list[list[Any]]) -> Any:
    """The element with these repetitions, in the form that the reader gives it."""
    items = [item if len(item) > 1 else item[0] if item else "" for item in repetitions]
    return {REPEATS: items} if len(items) > 1 else items[0] if items else ""
