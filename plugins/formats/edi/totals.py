"""The control totals of a message: CTT of X12 and CNT of EDIFACT."""

from collections.abc import Callable, Sequence
from decimal import Decimal, localcontext
from functools import partial
from typing import Any, Final

from esb_plugins.formats.edi.heads import spell_value
from esb_plugins.formats.edi.loops import own_end
from esb_plugins.formats.edi.paths import read_number
from esb_plugins.formats.edi.segment_index import SegmentIndex
from esb_plugins.formats.edi.separators import Segment, component_at, occurrences, with_component

from esb import EncodeError, shown

_CTT: Final = {
    "810": ("IT1", "IT1", 2), "830": ("LIN", "FST", 1), "832": ("LIN", "", 0), "840": ("PO1", "PO1", 2),
    "843": ("PO1", "PO1", 2), "846": ("LIN", "QTY", 2), "850": ("PO1", "PO1", 2), "852": ("LIN", "", 0),
    "855": ("PO1", "PO1", 2), "856": ("HL", "SN1", 2), "860": ("POC", "POC", 3), "861": ("RCD", "RCD", 2),
    "862": ("LIN", "FST", 1), "865": ("POC", "POC", 3),
}  # fmt: skip
"""For each type of message: the tag that CTT01 counts, and the tag and the element that CTT02 adds up."""
_HASH_DIGITS: Final = 10
_Total = Callable[[SegmentIndex], int | Decimal]


def with_totals(segments: list[Any], message_type: str, place: str) -> list[Any]:
    """The segments with the missing totals: CTT01 if it is empty, then CTT02 if the segment ends before it, and the
    value of a CNT. Raises EncodeError."""
    index = SegmentIndex(segments)
    completed = list(segments)
    for at, segment in enumerate(segments):
        if segment[0] not in ("CTT", "CNT") or component_at(segment, 1, 1 if segment[0] == "CTT" else 2):
            continue
        totals = _totals_of(segment, message_type)
        if not totals:
            known = "the types " + ", ".join(_CTT) if segment[0] == "CTT" else "the qualifiers 1 and 2"
            text = f"{place}[{at}]: {segment[0]} needs its value, because esb computes it only for {known}"
            raise EncodeError(text, code="M793", place=f"{place}[{at}]")
        for (element, component), total in totals.items():
            if element == 1 or len(segments[at]) <= element:
                try:
                    segment = with_component(segment, element, component, index.cached(total))
                except ValueError as error:
                    raise EncodeError(f"{place}[{at}]: {error}", code="M793", place=f"{place}[{at}]") from None
        completed[at] = segment
    return completed


def adjust_totals(old: SegmentIndex, segments: list[Segment], message_type: str) -> list[Segment]:
    """Returns edited segments with those control totals (CTT, CNT) recomputed that were right before the edit.

    A total that was edited itself stays.
    """
    unchanged = {id(old.segments[at]) for tag in ("CTT", "CNT") for at in old.positions(tag)}
    new = SegmentIndex(segments)
    return [_adjusted(item, old, new, message_type) if id(item) in unchanged else item for item in segments]


def _adjusted(segment: Segment, old: SegmentIndex, new: SegmentIndex, message_type: str) -> Segment:
    for (element, component), total in _totals_of(segment, message_type).items():
        stated = component_at(segment, element, component)
        try:
            before = old.cached(total)
            after = new.cached(total)
        except ValueError:
            continue
        if read_number(stated) == before != after:
            segment = with_component(segment, element, component, _spelled_like(after, stated))
    return segment


def _spelled_like(total: int | Decimal, stated: str) -> str | Decimal:
    """Formats a new total like the stated one. A count keeps its leading zeros. A fraction stays a number, and gets its
    decimal mark when it is written.
    """
    if total != int(total):
        return Decimal(total)
    return str(int(total)).zfill(len(stated) if stated.isdigit() and stated.startswith("0") else 0)


def _totals_of(segment: Segment, message_type: str) -> dict[tuple[int, int], _Total]:
    """Returns the known control totals of a CNT or CTT segment, by their element and component."""
    if segment[0] == "CNT":
        total = _CNT.get(component_at(segment, 1))
        return {} if total is None else {(1, 2): total}
    return _CTT_TOTALS.get(message_type, {})


def _count(tag: str, index: SegmentIndex) -> int:
    return len(index.positions(tag))


def _hash_total(tag: str, element: int, index: SegmentIndex) -> int:
    """Computes the hash total of X12 (data element 347) over one element of all segments with this tag.

    The values are added without their signs and decimal points, and the last ten digits count.
    """
    texts = (_number_text(index.segments[at], element, 1) for at in index.positions(tag))
    return sum(int("".join(filter(str.isdigit, text)) or 0) for text in texts) % 10**_HASH_DIGITS


def _sum_of_quantities(index: SegmentIndex) -> Decimal:
    with localcontext(prec=300):
        lines = (index.segments[at : own_end(index, at)] for at in index.positions("LIN"))
        return sum(map(_quantity, lines), Decimal(0))


def _quantity(line: Sequence[Segment]) -> Decimal:
    texts = [_number_text(segment, 1, 2) for segment in line if segment[0] == "QTY"]
    if len(texts) > 1:
        raise ValueError("a line has several QTY. Write the sum of those that your partner counts")
    return read_number("".join(texts)) or Decimal(0)


def _number_text(segment: Segment, element: int, component: int) -> str:
    """The number as it is written, or "". Raises ValueError for another text."""
    components = next(iter(occurrences(segment[element])), []) if element < len(segment) else []
    text = spell_value(components[component - 1], segment[0]).strip(" ") if component <= len(components) else ""
    if text and read_number(text) is None:
        raise ValueError(f"{segment[0]}.{element} is not a number: {shown(text[:40])}")
    if "E" in text:  # a hash total adds the digits as they are written
        raise ValueError(f"{segment[0]}.{element} has an exponent: {shown(text[:40])}")
    return text


_CNT: Final[frozendict[str, _Total]] = frozendict({"1": _sum_of_quantities, "2": partial(_count, "LIN")})
"""By control qualifier (data element 6069)."""
_CTT_TOTALS: Final[dict[str, dict[tuple[int, int], _Total]]] = {
    kind: {(1, 1): partial(_count, counted), **({(2, 1): partial(_hash_total, tag, element)} if tag else {})}
    for kind, (counted, tag, element) in _CTT.items()
}
