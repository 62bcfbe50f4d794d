"""Finds the positions of segments by selectors, and the loop that a segment begins.

esb has no directories of messages. The lists here have only the loops that end alike in all common messages.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final

from esb_plugins.formats.edi.levels import LEVEL_TAGS, HierarchyLevel, levels_of
from esb_plugins.formats.edi.path_syntax import Selector
from esb_plugins.formats.edi.segment_index import SegmentIndex
from esb_plugins.formats.edi.separators import Segment, component_at, occurrences


def _tags(lists: Mapping[str, str]) -> dict[str, frozenset[str]]:
    return {tag: frozenset(others.split()) for tags, others in lists.items() for tag in tags.split()}


_ENDS: Final = _tags(
    {
        "LIN": "HL CPS PGI UNS CNT CTT PO1 IT1 POC CLM",
        "PO1 POC": "CTT",
        "IT1": "TDS CTT",
        "SLN": "HL PO1 POC IT1 TDS CTT",
        "CLM TRN NM1": "HL",
        "N1": "",
        "LX": "HL CLM PLB INS HD COB L3 W03 W76 CTT",
        "SVD": "HL CLM LX LQ",
        "CLP": "LX PLB",
        "SVC": "HL CLP LX PLB TRN",
        "EB EQ": "HL NM1",
        "HD": "INS LS",
        "PAC": "UNS CNT",
    }
)
"""The tags that end a loop, beside its own tag."""
_MEMBERS: Final = _tags(
    {
        "N1": "N2 N3 N4 REF PER RDM",
        "NM1": "N2 N3 N4 DMG REF PER PRV AAA DTP",
        "NAD": "LOC FII RFF DOC CTA COM",
        "CTA": "COM",
        "RFF": "",
        "PAC": "MEA QTY HAN PCI RFF GIR GIN",
    }
)
"""The tags in the short loops. Such a loop ends at the first other segment."""
_OTHER_PAYER: Final = frozenset(["CAS", "AMT", "DMG", "OI", "MIA", "MOA", "NM1", "N3", "N4", "PER", "DTP", "REF"])
_DRUG: Final = frozenset({"CTP", "REF"})


def find_positions(index: SegmentIndex, selectors: tuple[Selector, ...]) -> Sequence[int]:
    """Returns the positions of the segments that a path such as `LIN.QTY[21]` selects.

    They fit the last selector, within the loops of the selectors before it.
    """
    return _select(index, selectors[0]) if len(selectors) == 1 else index.cached(_select_within, selectors)


def _select(index: SegmentIndex, selector: Selector) -> Sequence[int]:
    if selector.qualifier is None:
        return index.positions(selector.tag)
    if selector.negated:
        return index.cached(_select_each, selector)
    return index.cached(_by_qualifier, selector.tag, selector.at, selector.member).get(selector.qualifier, ())


def _select_each(index: SegmentIndex, selector: Selector) -> list[int]:
    return [at for at in index.positions(selector.tag) if fits(index, at, selector)]


def _by_qualifier(index: SegmentIndex, tag: str, at: tuple[int, int], member: str) -> dict[str, list[int]]:
    found: dict[str, list[int]] = {}
    for position in index.positions(tag):
        for text in _qualifiers(index, position, at, member):
            found.setdefault(text, []).append(position)
    return found


def _qualifiers(index: SegmentIndex, position: int, at: tuple[int, int], member: str) -> Collection[str]:
    if not member:
        return _values(index.segments[position], at)
    segments = index.segments[position : own_end(index, position)]
    return {text for segment in segments if segment[0] == member for text in _values(segment, at)}


def _values(segment: Segment, at: tuple[int, int]) -> Collection[str]:
    """Returns the texts of a segment at an (element, component) position, from each repetition of the element."""
    element, component = at
    if element >= len(segment) or type(segment[element]) is not dict:
        return (component_at(segment, element, component),)
    return {component_at(["", item], 1, component) for item in occurrences(segment[element])}


def fits(index: SegmentIndex, position: int, selector: Selector) -> bool:
    """Returns whether the segment at a position has the tag and the qualifier of the selector."""
    if index.segments[position][0] != selector.tag:
        return False
    if selector.qualifier is None:
        return True
    return selector.negated != (selector.qualifier in _qualifiers(index, position, selector.at, selector.member))


def _select_within(index: SegmentIndex, selectors: tuple[Selector, ...]) -> list[int]:
    outer = find_positions(index, selectors[:-1])
    starts = frozenset(outer)
    inner = (at for start in outer for at in loop_positions(index, start, starts)[1:])
    return sorted({at for at in inner if fits(index, at, selectors[-1])})


def own_end(index: SegmentIndex, start: int) -> int:
    """Returns the position after the loop that the segment at `start` begins, without the HL or CPS levels below it."""
    tag = index.segments[start][0]
    if tag in LEVEL_TAGS:
        level = levels_of(index).get(start)
        if level:
            return level.end
    members = _members(index, start)
    return open_end(index, start) if members is None else _members_end(index.segments, start, members)


def _members(index: SegmentIndex, start: int) -> frozenset[str] | None:
    """Returns the tags that can follow a segment in its loop, or None if the loop has no fixed list of members."""
    segments = index.segments
    if segments[start][0] == "SBR" and start and segments[start - 1][0] != "HL":
        return _OTHER_PAYER
    if segments[start][0] == "LIN" and index.positions("CLM"):
        return _DRUG
    if segments[start][0] == "NM1" and index.positions("CLP"):
        return frozenset()  # in an 835 the REF after a name belong to the claim
    return _MEMBERS.get(segments[start][0])


def _members_end(segments: Sequence[Segment], start: int, members: frozenset[str]) -> int:
    for at in range(start + 1, len(segments)):
        is_date_of_reference = segments[at - 1][0] == "RFF" and segments[at][0] == "DTM"
        if segments[at][0] not in members and not (is_date_of_reference and component_at(segments[at], 1) == "171"):
            return at
    return len(segments)


def open_end(index: SegmentIndex, start: int) -> int:
    """Returns where the loop that begins at `start` ends: at the next segment with the same tag, or with a tag that
    ends this loop.

    The names between LS and LE belong to the loop around them, and the packs below an item belong to its LIN.
    """
    segments = index.segments
    tag = index.segments[start][0]
    if tag == "LIN" and index.positions("CLM"):
        return _members_end(segments, start, _DRUG)
    ends = _ENDS.get(tag, frozenset())
    is_bounded = False
    for at in range(start + 1, len(segments)):
        found = segments[at][0]
        if found == tag or found in ends:
            is_inner = is_bounded and found in ("NM1", "N1", "LX")
            if not is_inner and not (tag == "LIN" and found == "HL" and _is_below(index, at, start)):
                return at
        elif found == "LS":
            is_bounded = len(index.positions("LS")) == len(index.positions("LE"))
        elif found == "LE":
            if not is_bounded and tag in _ENDS:
                return at
            is_bounded = False
    return len(segments)


def _is_below(index: SegmentIndex, level_start: int, position: int) -> bool:
    """Whether the HL or CPS level at `level_start` lies within the level that contains the segment at `position`."""
    return any(outer.start < position < outer.end for outer in levels_of(index)[level_start].lineage)


def loop_positions(index: SegmentIndex, start: int, others: Collection[int] = ()) -> Sequence[int]:
    """Returns the positions of the segments in the loop that begins at `start`.

    An HL or CPS level includes its inner levels, except for those that begin at `others`.
    """
    level = levels_of(index).get(start) if index.segments[start][0] in LEVEL_TAGS else None
    return range(start, own_end(index, start)) if level is None else sorted(_level_positions(level, others))


def _level_positions(level: HierarchyLevel, others: Collection[int]) -> Iterator[int]:
    yield from range(level.start, level.end)
    for child in level.children:
        if child.start not in others:
            yield from _level_positions(child, others)


def begins_loop(index: SegmentIndex, start: int, message_type: str) -> bool:
    """Returns whether the segment at `start` begins a loop, so that the segments after it have no meaning without
    it.
    """
    match tag := index.segments[start][0]:
        case "TRN":
            return message_type in ("276", "277")
        case "INS":
            return message_type == "834"
        case "LIN" if _members(index, start) is None:
            return not any(index.positions(outer) for outer in ("HL", "PO1", "IT1", "POC"))
        case "SLN":
            return not index.positions("HL")
    return tag in LEVEL_TAGS or tag in _ENDS or _members(index, start) is not None
