"""Makes a flat list of nested segments, and numbers each HL or CPS that has no number by its nesting.

A loop is a list or an object of segments and inner loops. An HL is the parent of the HL in the inner loops of its own.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from esb_plugins.formats.edi.levels import LEVEL_TAGS, SUMMARY_TAGS
from esb_plugins.formats.edi.segment_index import MAX_LOOP_DEPTH, is_segment, members_of
from esb_plugins.formats.edi.separators import Segment, component_at

from esb import EncodeError, shown


@dataclass(eq=False, slots=True)
class _Level:
    """A level of an EDI hierarchy (an HL or CPS segment), as it is noted while nested loops are flattened.

    `is_made` says that it has no number yet, and gets one.
    """

    position: int
    code: str
    number: str
    is_made: bool
    parent: _Level | None
    has_children: bool = False


def flatten(loop: Any, place: str, *, after: int = 0, parent: str = "") -> list[Any]:
    """Flattens nested loops to a list of segments, and numbers each HL or CPS that has no number. Raises EncodeError.

    An item that is neither a segment nor a loop stays as it is. New numbers are above `after` and above all given ones,
    and the outermost levels get the `parent`.
    """
    flat = _Flattening(place)
    flat.add_loop(loop, None, MAX_LOOP_DEPTH)
    given = (int(level.number) for level in flat.levels if level.number.isdecimal() and len(level.number) < 13)
    made = [level for level in flat.levels if level.is_made]
    for number, level in enumerate(made, max([after, *given]) + 1):
        level.number = str(number)
        flat.segments[level.position] = _completed(flat.segments[level.position], level, parent)
    return flat.segments


def _completed(segment: Segment, level: _Level, outer: str) -> Segment:
    """Returns an HL or CPS with its own number and that of its parent. HL04 is made when the segment ends before it."""
    parent = component_at(segment, 2) or (outer if level.parent is None else level.parent.number)
    child_code = [str(int(level.has_children))] if segment[0] == "HL" and len(segment) == 4 else []
    return [segment[0], level.number, parent, *segment[3:], *child_code]


class _Flattening:
    """Collects the segments of nested loops in their order, and the levels that their nesting implies."""

    def __init__(self, place: str) -> None:
        self._place = place
        self.segments: list[Any] = []
        self.levels: list[_Level] = []

    def add_loop(self, loop: Any, parent: _Level | None, depth: int) -> None:
        own: _Level | None = None
        for item in _items_of(loop):
            if is_segment(item):
                if item[0] in LEVEL_TAGS:
                    own = self._begin(item, parent, own)
                elif self.levels and item[0] not in SUMMARY_TAGS:
                    self._require_open(item, own or parent)
                self.segments.append(item)
            elif depth and _is_loop(item):
                self.add_loop(item, own or parent, depth - 1)
            else:
                self.segments.append(item)

    def _begin(self, segment: Segment, parent: _Level | None, sibling: _Level | None) -> _Level:
        number = component_at(segment, 1)
        level = _Level(len(self.segments), component_at(segment, 3), number, not number, parent)
        sibling = sibling or (self.levels[0] if self.levels and parent is None else None)
        if level.is_made and segment[0] == "HL" and not component_at(segment, 2):
            if not level.code:
                raise self._error('an HL needs its level code, as in ["HL", "", "", "S"]')
            if sibling is not None and sibling.code != level.code:
                codes = f"HL {shown(level.code[:9])} is on the same level as HL {shown(sibling.code[:9])}"
                raise self._error(f"{codes}. Put it with its segments into a list within the loop of its parent")
        if parent is not None:
            parent.has_children = True
        self.levels.append(level)
        return level

    def _require_open(self, segment: Segment, level: _Level | None) -> None:
        """Raises EncodeError for an EDI segment after a nested HL or CPS level: it would be read as a part of it."""
        last = self.levels[-1]
        if level is not None and level is not last and last.is_made and not self._is_in_summary():
            tag = self.segments[last.position][0]
            raise self._error(f"{shown(segment[0][:9])} follows an inner {tag}. Put it before the inner loops")

    def _is_in_summary(self) -> bool:
        return any(is_segment(item) and item[0] in SUMMARY_TAGS for item in self.segments[self.levels[-1].position :])

    def _error(self, text: str) -> EncodeError:
        place = f"{self._place}[{len(self.segments)}]"
        return EncodeError(f"{place}: {text}", code="M793", place=place)


def _is_loop(item: Any) -> bool:
    if isinstance(item, (list, tuple)):
        return not item or isinstance(item[0], (list, tuple, Mapping))
    return isinstance(item, Mapping)


def _items_of(loop: Any) -> Sequence[Any]:
    """Returns the segments and inner loops of an EDI loop that is a list or an object.

    The first HL of an object is the object's own, also if it is within a plain list of segments.
    """
    members = members_of(loop) or ()
    if not isinstance(loop, Mapping):
        return members
    for at, member in enumerate(members):
        items = member if isinstance(member, (list, tuple)) and not is_segment(member) else [member]
        if all(map(is_segment, items)) and any(segment[0] in LEVEL_TAGS for segment in items):
            return [*members[:at], *items, *members[at + 1 :]]
    return members
