"""The hierarchy of a message: each HL of X12, and each CPS of EDIFACT, has a number and names its parent."""

from dataclasses import dataclass, field
from typing import Final

from esb_plugins.formats.edi.segment_index import SegmentIndex
from esb_plugins.formats.edi.separators import component_at

from esb import ExpressionError, shown

LEVEL_TAGS: Final = ("HL", "CPS")
SUMMARY_TAGS: Final = frozenset({"CTT", "TDS", "CNT", "UNS"})
"""The segments that end the last level."""
MAX_DEPTH: Final = 15


@dataclass(eq=False, slots=True)
class HierarchyLevel:
    """One level in the hierarchy of a message: an HL of X12 or a CPS of EDIFACT, with its parent and children.

    Its own segments have the positions from `start` to before `end`.
    """

    start: int
    end: int
    code: str
    parent: HierarchyLevel | None = None
    is_orphan: bool = False
    """It names a parent that does not stand before it."""
    depth: int = 0
    children: list[HierarchyLevel] = field(default_factory=list)

    @property
    def lineage(self) -> list[HierarchyLevel]:
        """The levels from the root to this one."""
        return [self] if self.parent is None else [*self.parent.lineage, self]


def level_number(segment: list[object], element: int) -> str:
    """Returns the id of an HL or CPS segment (element 1), or that of its parent (element 2).

    Leading zeros do not count, and a parent 0 is none.
    """
    return component_at(segment, element).strip(" ").lstrip("0")


def levels_of(index: SegmentIndex) -> dict[int, HierarchyLevel]:
    """Returns the hierarchy levels (HL or CPS) of an EDI message by their position.

    Raises ExpressionError for more than `MAX_DEPTH` levels within each other.
    """
    return index.cached(_read_levels)


def _read_levels(index: SegmentIndex) -> dict[int, HierarchyLevel]:
    segments = index.segments
    starts = index.positions("HL") or index.positions("CPS")
    has_parents = any(component_at(segments[at], 2).strip(" ") for at in starts)
    levels: dict[int, HierarchyLevel] = {}
    by_number: dict[str, HierarchyLevel] = {}
    previous = None
    for start, limit in zip(starts, [*starts[1:], len(segments)], strict=False):
        segment = segments[start]
        end = next((at for at in range(start, limit) if segments[at][0] in SUMMARY_TAGS), limit)
        level = levels[start] = HierarchyLevel(start, end, component_at(segment, 3))
        if not has_parents:
            level.parent = _implied_parent(level, previous) if segment[0] == "HL" else None
        elif component_at(segment, 2).strip(" "):
            level.parent = by_number.get(level_number(segment, 2))
            level.is_orphan = level.parent is None and _is_orphan(index, level, starts[0])
        if level.parent is not None:
            level.parent.children.append(level)
            level.depth = level.parent.depth + 1
        if level.depth >= MAX_DEPTH:
            raise ExpressionError(f"more than {MAX_DEPTH} {segment[0]} are nested in each other", code="M791")
        previous = by_number[level_number(segment, 1)] = level
    return levels


def _is_orphan(index: SegmentIndex, level: HierarchyLevel, first: int) -> bool:
    """Whether an HL or CPS segment whose parent was not found is an orphan, and not just cut out of its message.

    The first level of a loop names a parent outside of the loop, and so do its siblings in a list of loops.
    """
    parent = level_number(index.segments[level.start], 2)
    return bool(parent) and first > 0 and parent != level_number(index.segments[first], 2)


def _implied_parent(level: HierarchyLevel, previous: HierarchyLevel | None) -> HierarchyLevel | None:
    """Infers the parent of an HL in a message where no HL has the optional HL02.

    A level code that is open begins a sibling, and another code a child.
    """
    if previous is None:
        return None
    sibling = next((other for other in previous.lineage if other.code == level.code), None)
    if sibling is not None:
        return sibling.parent
    return previous.parent if previous.code == "I" else previous


def refuse_lost_levels(index: SegmentIndex, starts: frozenset[int]) -> None:
    """Raises ExpressionError for an HL or CPS level without its parent that could belong to a loop at `starts`."""
    first = min(starts, default=len(index.segments))
    for at in index.cached(_orphans):
        if at > first and at not in starts:
            raise orphan_error(index, levels_of(index)[at])


def _orphans(index: SegmentIndex) -> list[int]:
    return [at for at, level in levels_of(index).items() if level.is_orphan]


def orphan_error(index: SegmentIndex, level: HierarchyLevel) -> ExpressionError:
    segment = index.segments[level.start]
    own, parent = (shown(component_at(segment, element)[:20]) for element in (1, 2))
    text = f"{segment[0]} {own} names the parent {parent}, but no {segment[0]} before it has that number"
    return ExpressionError(f"{text}. Ask the partner to correct it", code="M791")
