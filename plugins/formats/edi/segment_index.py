"""The segments that a function searches, with the results of earlier searches.

A map calls a function once for each line, often on the whole message. Without the index the time would grow with the
square of the lines.
"""

from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from typing import Any, Final

from esb_plugins.formats.edi.separators import Segment

from esb import ExpressionError

MAX_LOOP_DEPTH: Final = 40
_SHORT_SEGMENTS: Final = 40
"""A list up to this length is searched again at each call."""


class SegmentIndex:
    """A flat list of segments with a cache for the results of searches in it.

    `source` is the tree that it was made of; trees do not change.
    """

    __slots__ = ("_results", "segments", "source")

    def __init__(self, segments: list[Segment], source: object = None) -> None:
        self.segments = segments
        self.source = source
        self._results: dict[Hashable, Any] = {}

    def cached[T](self, compute: Callable[..., T], *arguments: Hashable) -> T:
        """The result of `compute(self, *arguments)`, which is called once."""
        key = (compute, arguments)
        if key not in self._results:
            self._results[key] = compute(self, *arguments)
        result: T = self._results[key]
        return result

    def positions(self, tag: str) -> Sequence[int]:
        """The positions of the segments with this tag."""
        if len(self.segments) <= _SHORT_SEGMENTS:
            return [at for at, segment in enumerate(self.segments) if segment[0] == tag]
        return self.cached(_positions_by_tag).get(tag, ())


def _positions_by_tag(index: SegmentIndex) -> dict[str, list[int]]:
    found: dict[str, list[int]] = {}
    for at, segment in enumerate(index.segments):
        found.setdefault(segment[0], []).append(at)
    return found


class _RecentIndexes:
    """A cache of the search indexes of the long lists of EDI segments that were used last.

    An index holds its message in memory, so they have only about three times the segments of the longest one. Threads
    share them; a race only loses an index.
    """

    def __init__(self) -> None:
        self._by_source: dict[int, SegmentIndex] = {}
        self._room = 0

    def find(self, source: object) -> SegmentIndex | None:
        index = self._by_source.pop(id(source), None)
        if index is not None:
            self._by_source[id(source)] = index
        return index

    def add(self, index: SegmentIndex) -> None:
        self._by_source[id(index.source)] = index
        self._room -= len(index.segments)
        if self._room < 0:
            indexes = list(self._by_source.values())
            longest = max((len(other.segments) for other in indexes), default=0)
            room = 3 * longest
            self._room = longest // 2
            for other in reversed(indexes):
                if (room := room - len(other.segments)) < 0:
                    self._by_source.pop(id(other.source), None)


_recent: Final = _RecentIndexes()


def index_of(within: Any) -> SegmentIndex:
    """Returns the search index over the EDI segments in `within`, from the cache if it is there.

    `within` is a body with one message, a message, a loop, a list of loops or segments, or one segment. Raises
    ExpressionError for anything else.
    """
    source = within if type(within) is list else _source_of(within)
    index = _recent.find(source)
    if index is None:
        index = SegmentIndex(_flattened(source), source)
        if len(index.segments) > _SHORT_SEGMENTS:
            _recent.add(index)
    return index


def _source_of(within: Any) -> Any:
    messages = within.get("messages") if isinstance(within, Mapping) else None
    if isinstance(messages, list):
        if len(messages) > 1:
            hint = 'Add { split = "body.messages" } after the read, or name one, as in body.messages[0]'
            raise ExpressionError(f"the body has {len(messages)} messages. {hint}", code="M790")
        return _source_of(messages[0]) if messages else []
    if is_node(within):
        return within
    segments = within.get("segments") if isinstance(within, Mapping) else within
    if not isinstance(segments, (list, Mapping)):
        raise _no_segments()
    return segments


def _no_segments() -> ExpressionError:
    return ExpressionError('the first argument is no EDI body, message or segment. Add { read = "edifact" } or "x12"')


def is_segment(item: Any) -> bool:
    return isinstance(item, (list, tuple)) and bool(item) and isinstance(item[0], str)


def is_node(item: Any) -> bool:
    """Whether the item is a result of `ediTree`."""
    return isinstance(item, Mapping) and "children" in item and "segments" in item and "level" in item


def members_of(loop: Any) -> Sequence[Any] | None:
    """Returns the segments and inner loops of a loop that is a list, an object or a result of `ediTree`; else None."""
    if isinstance(loop, Mapping):
        return [loop["segments"], loop["children"]] if is_node(loop) else list(loop.values())
    return loop if isinstance(loop, (list, tuple)) else None


def _flattened(source: Any) -> list[Segment]:
    if type(source) is list:
        for item in source:
            if type(item) is not list or not item or not isinstance(item[0], str):
                break
        else:
            return source
    return list(_segments_in(source, MAX_LOOP_DEPTH))


def _segments_in(item: Any, depth: int) -> Iterator[Segment]:
    if is_segment(item):
        yield item
        return
    if isinstance(item, Mapping) and "interchange" in item:
        raise ExpressionError('this is a list of messages. Add { split = "body.messages" }, or name one', code="M790")
    members = members_of(item)
    if members is None or not depth:
        raise _no_segments()
    for member in members:
        yield from _segments_in(member, depth - 1)
