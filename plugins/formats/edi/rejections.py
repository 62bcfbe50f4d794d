"""Turns the findings of a contract into the segments of a rejection: AK3 and AK4, IK3 and IK4, or UCS and UCD."""

from collections.abc import Iterator, Sequence
from itertools import groupby, islice
from typing import Final, NamedTuple

from esb_plugins.formats.edi.separators import Segment

from esb import Problem, SegmentProblem

_MAX_SEGMENTS: Final = 999
_MAX_ELEMENTS: Final = 99
"""The standards allow this many notes for a message and for a segment."""
_ELEMENTS_IN_ERROR: Final = "8"


class _Codes(NamedTuple):
    """The codes of one fault in a 997, a 999 and a CONTRL."""

    in_997: str
    in_999: str
    in_contrl: str

    def of(self, kind: str) -> str:
        return {"997": self.in_997, "999": self.in_999, "contrl": self.in_contrl}[kind]


_SEGMENT_CODES: Final = frozendict(
    missing=_Codes("3", "3", "13"),
    few=_Codes("3", "I8", "13"),
    many=_Codes("5", "5", "35"),
    unexpected=_Codes("2", "2", "15"),
)
"""From data elements 720 and 620 (X12), and 0085 (EDIFACT)."""
_INVALID_SEGMENT: Final = _Codes(_ELEMENTS_IN_ERROR, _ELEMENTS_IN_ERROR, "12")
_ELEMENT_CODES: Final = frozendict(
    missing=_Codes("1", "1", "13"),
    few=_Codes("1", "I11", "13"),
    many=_Codes("3", "12", "35"),
    unexpected=_Codes("3", "I10", "15"),
    parts=_Codes("3", "13", "16"),
    short=_Codes("4", "4", "40"),
    long=_Codes("5", "5", "39"),
    type=_Codes("6", "6", "37"),
    pattern=_Codes("6", "I12", "12"),
    date=_Codes("8", "8", "12"),
    time=_Codes("9", "9", "12"),
)
"""From data elements 723 and 621 (X12), and 0085 (EDIFACT)."""
_INVALID_VALUE: Final = _Codes("7", "7", "12")


def describe_findings(findings: Sequence[Problem], kind: str) -> Iterator[Segment]:
    """Yields the notes about the faulty segments of a message, each followed by those about its elements.

    They have no copy of a value, which may be personal or contain a separator.
    """
    placed = sorted(
        (item for item in findings if isinstance(item, SegmentProblem) and _has_place(item, kind)), key=_order
    )
    by_segment = groupby(placed, key=_order)
    for _, group in islice(by_segment, _MAX_SEGMENTS):
        items = list(group)
        yield _segment_note(items[0], kind)
        by_position = {item.position: item for item in reversed(items) if item.position.element}
        for position in sorted(by_position)[:_MAX_ELEMENTS]:
            yield _element_note(by_position[position], kind)


def contrl_code_without_place(findings: Sequence[Problem]) -> str:
    """Returns the error code of a UCM that no UCS follows: "missing", or "unspecified error"."""
    is_missing = any(isinstance(item, SegmentProblem) and item.breach in ("missing", "few") for item in findings)
    return "13" if is_missing else "18"


def _has_place(item: SegmentProblem, kind: str) -> bool:
    """Whether a note can name the true place of a finding. No note can be written without a place.

    A 999 reports too few segments at one that is there. The others need the place of the missing segment.
    """
    if item.breach == "few" and not item.position.element:
        return kind == "999"
    return item.position.is_exact


def _order(item: SegmentProblem) -> tuple[int, bool, str, bool]:
    """Returns the key by which findings are sorted and grouped.

    Findings with the same key share a note. A missing segment follows the segment whose number it has.
    """
    return item.position.segment, _is_absent(item), item.position.tag, bool(item.position.element)


def _is_absent(item: SegmentProblem) -> bool:
    return item.breach == "missing" and not item.position.element


def _segment_note(item: SegmentProblem, kind: str) -> Segment:
    """Builds the UCS, IK3 or AK3 that reports a faulty segment.

    For a missing segment EDIFACT names the segment before it, and X12 the place where it is expected.
    """
    position = item.position
    code = _SEGMENT_CODES.get(item.breach, _INVALID_SEGMENT).of(kind)
    if kind == "contrl":
        return ["UCS", str(position.segment), "" if position.element else code]
    number = position.segment + 1 if _is_absent(item) else position.segment
    tag = "IK3" if kind == "999" else "AK3"
    return [tag, position.tag, str(number), "", _ELEMENTS_IN_ERROR if position.element else code]


def _element_note(item: SegmentProblem, kind: str) -> Segment:
    """Builds the UCD, IK4 or AK4 that reports a faulty element.

    EDIFACT counts the tag as the first element, and X12 does not.
    """
    position = item.position
    code = _ELEMENT_CODES.get(item.breach, _INVALID_VALUE).of(kind)
    element = position.element + 1 if kind == "contrl" else position.element
    place = [str(number or "") for number in (element, position.component, position.repetition)]
    if kind == "contrl":
        return ["UCD", code, place]
    return ["IK4" if kind == "999" else "AK4", place, "", code]
