"""Reads a path such as `NAD[BY].2.1` or `LIN[2].QTY[21].1.2`."""

import re
from functools import lru_cache
from typing import Final, NamedTuple

from esb_plugins.formats.edi.standards import TAG

from esb import ExpressionError, shown

_NUMBER: Final = r"([1-9][0-9]?)"
_SELECTOR: Final = re.compile(
    rf"\.({TAG.pattern})(?:\[(?:(?:({TAG.pattern})\.)?{_NUMBER}(?:\.{_NUMBER})?(!?)=)?([^\]]*)\])?"
)
_PLACE: Final = re.compile(rf"(?:\.{_NUMBER}(?:\[([0-9]{{1,3}}|\*)\])?(?:\.{_NUMBER})?)?")
_NAME_IN_GUIDE: Final = re.compile(r"([A-Z][A-Z0-9]{1,2})[-.]?(0[1-9]|[1-9][0-9])")


class Selector(NamedTuple):
    """One step of an EDI path, such as `NAD[BY]`, which chooses segments by tag and qualifier.

    They have the `qualifier` at the element and component `at`. With `member` the qualifier is in a segment of that tag
    in their loop.
    """

    tag: str
    qualifier: str | None = None
    at: tuple[int, int] = (1, 1)
    member: str = ""
    negated: bool = False


class Path(NamedTuple):
    """A parsed EDI path: the selectors of segments, and then the place of a value in them.

    Each selector searches the loops of the one before it. An `element` or `component` of 0 is not named.
    `repetition` counts from 0.
    """

    text: str
    selectors: tuple[Selector, ...]
    element: int
    repetition: int | None
    component: int


@lru_cache(maxsize=1024)
def parse_path(text: str) -> Path:
    """Parses an EDI path such as `NAD[BY].2.1`. Raises ExpressionError, which shows the right spelling."""
    dotted = f".{text}"
    selectors = []
    offset = 0
    while found := _SELECTOR.match(dotted, offset):
        qualifier = None if found[6] == "*" and not found[3] else found[6]
        at = int(found[3] or 1), int(found[4] or 1)
        selectors.append(Selector(found[1], qualifier, at, found[2] or "", bool(found[5])))
        offset = found.end()
    place = _PLACE.fullmatch(dotted, offset)
    if place is None or not selectors:
        named = _NAME_IN_GUIDE.fullmatch(text)
        right = f'"{named[1]}.{int(named[2])}"' if named else '"BGM.2" or "NAD[BY].2.1"'
        raise ExpressionError(f"{shown(text[:60])} is not a path of EDI. Write it as {right}")
    repetition = None if place[2] in (None, "*") else int(place[2])
    return Path(text, tuple(selectors), int(place[1] or 0), repetition, int(place[3] or 0))


def parse_segment_path(text: object) -> tuple[Selector, ...]:
    """The selectors of a path that must not name an element."""
    path = parse_path(str(text))
    if path.element:
        hint = f'write "{path.selectors[-1].tag}", not "{path.text}"'
        raise ExpressionError(f"a segment is expected, not an element: {hint}")
    return path.selectors
