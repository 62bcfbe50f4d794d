"""The functions of expressions that find segments and values by a path such as `NAD[BY].2.1`.

Each searches a body, a message, a list of segments or one segment.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from decimal import Decimal
from functools import lru_cache
from hashlib import sha256
from typing import Any, Final, NamedTuple

from esb_plugins.formats.edi.separators import Segment, component_at, occurrences

from esb import ExpressionError, MissingField, shown

_PLACE: Final = r"([1-9][0-9]?)(?:\.([1-9][0-9]?))?"
_PATH: Final = rf"([A-Z][A-Z0-9]{{1,2}})(?:\[(?:{_PLACE}=)?([^\]]*)\])?(?:\.{_PLACE})?"
_NUMBER: Final = r"[+-]?([0-9]+[.,]?[0-9]*|[.,][0-9]+)"
_NO_DEFAULT: Final = object()


class _Path(NamedTuple):
    """Segments with the `tag`, and with the `qualifier` at `qualifier_at`. An `element` or `component` of 0 is not
    named."""

    text: str
    tag: str
    qualifier: str | None
    qualifier_at: tuple[int, int]
    element: int
    component: int

    def matches(self, segment: Segment) -> bool:
        return segment[0] == self.tag and self.qualifier in (None, component_at(segment, *self.qualifier_at))

    def values(self, segment: Segment) -> Iterator[str]:
        """The value in each repetition of the element."""
        for components in occurrences(segment[self.element]) if self.element < len(segment) else [[""]]:
            if not self.component and any(components[1:]):
                raise ExpressionError(f'{self.text} has several components; name one, as in "{self.text}.1"')
            yield component_at(["", components], 1, self.component or 1)


@lru_cache(maxsize=1024)
def _parse(text: str) -> _Path:
    found = re.fullmatch(_PATH, text)
    if found is None:
        raise ExpressionError(f'{shown(text[:60])} is not a path of EDI; write it as "BGM.2" or "NAD[BY].2.1"')
    at = int(found[2] or 1), int(found[3] or 1)
    return _Path(text, found[1], found[4], at, int(found[5] or 0), int(found[6] or 0))


def _segment_path(text: Any) -> _Path:
    path = _parse(str(text))
    if path.element:
        raise ExpressionError(f'a segment is expected, not an element: write "{path.tag}", not "{path.text}"')
    return path


def _runs(within: Any) -> list[list[Segment]]:
    """The segments to search, in a list for each message."""
    if isinstance(within, Mapping) and isinstance(within.get("messages"), list):
        return [run for message in within["messages"] for run in _runs(message)]
    segments = within.get("segments") if isinstance(within, Mapping) else within
    if not isinstance(segments, list):
        raise ExpressionError(
            'the first argument is no EDI body, message or segment; add { read = "edifact" } or "x12"'
        )
    return [[segments] if segments and isinstance(segments[0], str) else segments]


def _matching(within: Any, path: _Path) -> Iterator[Segment]:
    return (segment for run in _runs(within) for segment in run if path.matches(segment))


def find_text(within: Any, path: Any, default: Any = _NO_DEFAULT) -> Any:
    """`edi`: the value in the first segment that fits. Without a default, an empty or absent one is a missing field."""
    parsed = _parse(str(path))
    if not parsed.element:
        raise ExpressionError(f'{parsed.text} names no element; write "{parsed.text}.1"')
    segment = next(_matching(within, parsed), None)
    text = "" if segment is None else next(parsed.values(segment), "")
    if not text and default is _NO_DEFAULT:
        raise MissingField(f"{parsed.text} is missing", place=parsed.text)
    return text or default


def find_number(within: Any, path: Any, default: Any = _NO_DEFAULT) -> Any:
    """`ediNumber`: the same as an exact decimal. A point or a comma is the decimal mark: EDI has no other."""
    text = find_text(within, path) if default is _NO_DEFAULT else find_text(within, path, "")
    if not text:
        return default
    if len(text) > 100 or not re.fullmatch(_NUMBER, text):
        raise ExpressionError(f"{path} is not a number: {shown(text[:40])}", code="M388", place=str(path))
    return Decimal(text.replace(",", "."))


def find_all(within: Any, path: Any) -> list[Any]:
    """`ediAll`: all segments that fit, or their values with all repetitions when the path names an element."""
    parsed = _parse(str(path))
    segments = list(_matching(within, parsed))
    return [text for segment in segments for text in parsed.values(segment)] if parsed.element else segments


def find_loops(within: Any, first: Any, *ends: Any) -> list[list[Segment]]:
    """`ediLoops`: each segment that fits with the following segments, up to the next one of its tag or one
    of `ends`."""
    start, stops = _segment_path(first), [_segment_path(end) for end in ends]
    loops: list[list[Segment]] = []
    for run in _runs(within):
        is_open = False
        for segment in run:
            if start.matches(segment):
                loops.append([])
                is_open = True
            elif segment[0] == start.tag or any(stop.matches(segment) for stop in stops):
                is_open = False
            if is_open:
                loops[-1].append(segment)
    return loops


def segments_before(within: Any, *ends: Any) -> list[Segment]:
    """`ediBefore`: the segments before the first one that fits one of `ends`."""
    stops = [_segment_path(end) for end in ends]
    segments = [segment for run in _runs(within) for segment in run]
    found = (at for at, segment in enumerate(segments) if any(stop.matches(segment) for stop in stops))
    return segments[: next(found, len(segments))]


def make_reference(text: Any, digits: Any = 14) -> str:
    """`ediReference`: a number with this many digits. The same text gives the same number."""
    if not isinstance(text, str) or not isinstance(digits, int) or not 1 <= digits <= 35:
        raise ExpressionError("ediReference takes a text, and a number of digits from 1 to 35")
    lowest = 10 ** (digits - 1)
    return str(lowest + int.from_bytes(sha256(text.encode()).digest()) % (9 * lowest))
