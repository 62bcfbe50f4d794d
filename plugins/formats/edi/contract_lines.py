"""Finds the segments and values to which a line of a field list applies, such as `"LIN.QTY[21].1.2"`."""

import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

from esb_plugins.formats.edi.edits import read_edit
from esb_plugins.formats.edi.loops import find_positions, fits, loop_positions
from esb_plugins.formats.edi.path_syntax import Path, parse_path
from esb_plugins.formats.edi.segment_index import SegmentIndex, index_of
from esb_plugins.formats.edi.separators import Segment, component_at, occurrences
from esb_plugins.formats.edi.standards import POSITION, TAG, Standard

from esb import FoundValue, MessageError, SegmentPlace, TreePath

_FIRST_SEGMENT: Final = 2
"""The number of the first segment of a tree. The header of the message is segment 1."""
_BEGINNING_TAGS: Final = frozenset({"BGM", "BAK", "BCH", "BEG", "BFR", "BGN", "BHT", "BIG", "BSN", "BSS"})
"""Segments that directly follow the header in each message that has them."""
_NAME_IN_GUIDE: Final = re.compile(r"[A-Z][A-Z0-9]{1,2}-?[0-9]{2}|[A-Z][A-Z0-9]{1,2}-[0-9]")


def line_fault(standard: Standard, path: TreePath) -> str:
    """Says why no message that was read can have a value at this path, with a hint after a semicolon; else ""."""
    try:
        if _parse_line(path) is not None:
            return ""
    except MessageError as error:
        return "; ".join(str(error).removeprefix("body.").split(". ", 1))
    name, *below = path.keys
    heads = {level.name: level.positions for level in (standard.interchange, standard.group)}
    if name in heads and below:
        known = (*heads[name], "decimal_mark", "separators")
        is_known = below[0] in known or POSITION.fullmatch(".".join(below))
        return "" if is_known else f'{name} has no field "{below[0]}"; it has {", ".join(heads[name])}'
    is_list = name in ("segments", "messages", "faults")
    if is_list or name in heads or name in standard.message.positions or POSITION.fullmatch(".".join(path.keys)):
        return ""
    return f'a message has no field "{name}"; write a path such as "BEG.5", "NAD[BY].2.1" or "interchange.sender"'


def _parse_line(path: TreePath) -> Path | None:
    """Returns the path of segments, or None for an ordinary field. Raises MessageError for a misspelt path."""
    edit = read_edit(path)
    if edit is not None and not edit.side:
        return edit.path
    if TAG.fullmatch(path.keys[0]) or _NAME_IN_GUIDE.fullmatch(path.keys[0]):
        return parse_path(".".join(path.keys))  # its error shows the right spelling
    return None


def find_values(tree: Any, path: TreePath) -> list[list[FoundValue]] | None:
    """Returns the values of a line in one message: a list of repetitions for each segment, or for a line without an
    element a list of segments for each loop. Returns None if the path names an ordinary field.
    """
    parsed = None if path.keys[0] in tree else _parse_line(path)
    if parsed is None:
        return None
    index = index_of(tree)
    if not parsed.element:
        return list(_segments_by_loop(index, parsed))
    return [_values_in(index.segments[at], at, parsed) for at in find_positions(index, parsed.selectors)]


def _segments_by_loop(index: SegmentIndex, path: Path) -> Iterator[list[FoundValue]]:
    """Yields the segments of each loop, or the missing one. Only a directory of messages has the order of segments, so
    the place of a missing segment is exact only if there is no other place for it.
    """
    last = path.selectors[-1]

    def found(positions: Sequence[int], owner: int, *, is_exact: bool) -> list[FoundValue]:
        present = [FoundValue((), {}, position=SegmentPlace(last.tag, at + _FIRST_SEGMENT)) for at in positions]
        return present or [FoundValue((), None, position=SegmentPlace(last.tag, owner, is_exact=is_exact))]

    if len(path.selectors) == 1:
        yield found(
            find_positions(index, path.selectors), 1, is_exact=last.tag in _BEGINNING_TAGS or not index.segments
        )
        return
    starts = find_positions(index, path.selectors[:-1])
    others = frozenset(starts)
    for start in starts:
        members = loop_positions(index, start, others)[1:]
        yield found([at for at in members if fits(index, at, last)], start + _FIRST_SEGMENT, is_exact=not members)


def _values_in(segment: Segment, at: int, path: Path) -> list[FoundValue]:
    """Returns the value in each repetition of an element. Several components are a map."""
    repetitions = _repetitions(segment, path.element)
    values = []
    numbers = range(len(repetitions)) if path.repetition is None else [path.repetition]
    for number in numbers:
        texts = repetitions[number] if number < len(repetitions) else []
        value: Any = component_at(["", texts], 1, path.component or 1) or None
        if not path.component and any(texts[1:]):
            value = {str(component): text for component, text in enumerate(texts, 1)}
        repetition = number + 1 if number else 0
        position = SegmentPlace(segment[0], at + _FIRST_SEGMENT, path.element, path.component, repetition)
        values.append(FoundValue((), value, position=position))
    return values


def _repetitions(segment: Segment, element: int) -> list[list[Any]]:
    return (occurrences(segment[element]) if element < len(segment) else []) or [[]]


def find_others(tree: Any, paths: Sequence[TreePath]) -> Iterator[SegmentPlace]:
    """Yields the segments that no line names, and the other values of those segments whose elements have lines."""
    index = index_of(tree)
    named: dict[int, set[tuple[int, int]]] = {}
    for path in filter(None, (_parse_line(path) for path in paths if path.keys[0] not in tree)):
        for depth in range(1, len(path.selectors) + 1):
            for at in find_positions(index, path.selectors[:depth]):
                places = named.setdefault(at, set())
                if path.element and depth == len(path.selectors):
                    places.add((path.element, path.component))
    for at, segment in enumerate(index.segments):
        position = SegmentPlace(segment[0], at + _FIRST_SEGMENT)
        if at not in named:
            yield position
        elif named[at]:
            yield from dict.fromkeys(_other_values(segment, position, named[at]))


def _other_values(segment: Segment, position: SegmentPlace, named: set[tuple[int, int]]) -> Iterator[SegmentPlace]:
    for element in range(1, len(segment)):
        components = {component for other, component in named if other == element}
        if components == {0}:
            continue
        for texts in _repetitions(segment, element):
            for component, text in enumerate(texts, 1):
                if text not in ("", None) and component not in components:
                    yield position._replace(element=element, component=component if components else 0)
