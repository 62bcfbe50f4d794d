"""The functions of expressions that find segments and values by a path such as `NAD[BY].2.1`.

Each searches a body with one message, a message, a loop, a list of segments or one segment.
"""

import re
from collections.abc import Sequence
from decimal import Decimal
from hashlib import sha256
from itertools import takewhile
from typing import Any, Final

from esb_plugins.formats.edi.levels import LEVEL_TAGS, refuse_lost_levels
from esb_plugins.formats.edi.loops import find_positions, loop_positions, open_end
from esb_plugins.formats.edi.path_syntax import Path, Selector, parse_path, parse_segment_path
from esb_plugins.formats.edi.segment_index import SegmentIndex, index_of
from esb_plugins.formats.edi.separators import Segment, component_at, occurrences

from esb import ExpressionError, MissingField, shown

_NUMBER: Final = r"[+-]?([0-9]+[.,]?[0-9]*|[.,][0-9]+)(E-?[0-9]{1,2})?"
_NO_DEFAULT: Final = sentinel("_NO_DEFAULT")
_Selectors = tuple[Selector, ...]
_HEAD_FIELDS: Final = {
    **dict.fromkeys(("ISA", "UNB"), "body.interchange.sender"),
    **dict.fromkeys(("GS", "UNG"), "body.group.reference"),
    **dict.fromkeys(("ST", "UNH"), "body.reference"),
}


def _positions(index: SegmentIndex, path: Path) -> Sequence[int]:
    """Returns the positions of the segments that an EDI path selects.

    Raises ExpressionError for an envelope header, which is not among the segments and so would always seem absent.
    """
    tag = path.selectors[0].tag
    if tag in _HEAD_FIELDS and not index.positions(tag):
        hint = f'Write for example {_HEAD_FIELDS[tag]} after {{ split = "body.messages" }}'
        raise ExpressionError(f"the values of {tag} are fields of the message, not segments. {hint}", place=path.text)
    return find_positions(index, path.selectors)


def _repetitions(segment: Segment, path: Path) -> list[list[Any]]:
    """The repetitions of the element that the path names."""
    found = occurrences(segment[path.element]) if path.element < len(segment) else [[""]]
    return found if path.repetition is None else found[path.repetition : path.repetition + 1]


def _text(components: list[Any], path: Path) -> str:
    if not path.component and any(components[1:]):
        raise ExpressionError(f'{path.text} has several components. Name one, as in "{path.text}.1"')
    return component_at(["", components], 1, path.component or 1)


def _only_text(segment: Segment, path: Path) -> str:
    if path.element < len(segment):
        text = segment[path.element]
        if isinstance(text, str):
            return text if path.component < 2 and not path.repetition else ""
    found = _repetitions(segment, path)
    if any(any(components) for components in found[1:]):
        element = path.text.removesuffix(f".{path.component}") if path.component else path.text
        first = element.removesuffix("[*]") + "[0]" + path.text[len(element) :]
        hint = f'Use ediAll for all of them, or "{first}" for the first'
        raise ExpressionError(f"{path.text} has {len(found)} repetitions. {hint}", code="M792", place=path.text)
    return _text(found[0], path) if found else ""


def find_text(within: Any, path: Any, default: Any = _NO_DEFAULT) -> Any:
    """The function `edi`: returns the value at a path, from the first segment that fits. Without a default, an empty or
    absent value is a missing field.
    """
    parsed = parse_path(str(path))
    if not parsed.element:
        raise ExpressionError(f'{parsed.text} names no element. Write "{parsed.text}.1"')
    index = index_of(within)
    positions = _positions(index, parsed)
    text = _only_text(index.segments[positions[0]], parsed) if positions else ""
    if not text and default is _NO_DEFAULT:
        raise MissingField(f"{parsed.text} is missing", place=parsed.text)
    return text or default


def find_number(within: Any, path: Any, default: Any = _NO_DEFAULT) -> Any:
    """The function `ediNumber`: returns the value at a path as an exact decimal. A point or a comma is the decimal
    mark: EDI has no other.
    """
    text = find_text(within, path) if default is _NO_DEFAULT else find_text(within, path, "")
    if not text:
        return default
    number = read_number(text)
    if number is None:
        raise ExpressionError(f"{path} is not a number: {shown(text[:40])}", code="M388", place=str(path))
    return number


def read_number(text: str) -> Decimal | None:
    """The number that a text of EDI spells, if it is one."""
    if len(text) > 100 or not re.fullmatch(_NUMBER, text):
        return None
    number = Decimal(text.replace(",", "."))
    return Decimal(f"{number:f}") if "E" in text else number


def find_all(within: Any, path: Any) -> list[Any]:
    """`ediAll`: all segments that fit, or their values with all repetitions when the path names an element."""
    return index_of(within).cached(_all, parse_path(str(path)))


def _all(index: SegmentIndex, path: Path) -> list[Any]:
    segments = [index.segments[at] for at in _positions(index, path)]
    if not path.element:
        return segments
    return [_text(components, path) for segment in segments for components in _repetitions(segment, path) or [[""]]]


def find_loops(within: Any, first: Any, *ends: Any) -> list[list[Segment]]:
    """`ediLoops`: each segment that fits with its loop, at most up to one of `ends`. The loop of an HL or CPS has the
    inner levels too; no segment is in two loops."""
    return index_of(within).cached(_loops, parse_segment_path(first), tuple(map(parse_segment_path, ends)))


def _loops(index: SegmentIndex, first: _Selectors, ends: tuple[_Selectors, ...]) -> list[list[Segment]]:
    starts = find_positions(index, first)
    stops = index.cached(_stops, ends)
    loops: list[Sequence[int]]
    if first[-1].tag in LEVEL_TAGS:
        others = frozenset(starts)
        refuse_lost_levels(index, others)
        loops = [loop_positions(index, start, others) for start in starts]
    else:
        loops = [range(start, open_end(index, start)) for start in starts]
    cut = ([loop[0], *takewhile(lambda at: at not in stops, loop[1:])] for loop in loops) if stops else loops
    return [[index.segments[at] for at in loop] for loop in cut]


def _stops(index: SegmentIndex, ends: tuple[_Selectors, ...]) -> frozenset[int]:
    return frozenset(at for end in ends for at in find_positions(index, end))


def segments_before(within: Any, *ends: Any) -> list[Segment]:
    """`ediBefore`: the segments before the first one that fits one of `ends`. The HL or CPS that begins a loop is no
    end."""
    return index_of(within).cached(_before, tuple(map(parse_segment_path, ends)))


def _before(index: SegmentIndex, ends: tuple[_Selectors, ...]) -> list[Segment]:
    firsts = (at for end in ends for at in find_positions(index, end)[:2] if at or end[-1].tag not in LEVEL_TAGS)
    return index.segments[: min(firsts, default=len(index.segments))]


def make_reference(text: Any, digits: Any = 14) -> str:
    """`ediReference`: a number with this many digits. The same text gives the same number."""
    if not isinstance(text, str) or not isinstance(digits, int) or not 1 <= digits <= 35:
        raise ExpressionError("ediReference takes a string, and a number of digits from 1 to 35")
    lowest = 10 ** (digits - 1)
    return str(lowest + int.from_bytes(sha256(text.encode()).digest()) % (9 * lowest))
