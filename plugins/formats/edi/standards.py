"""The differences between EDIFACT (ISO 9735) and X12 (X12.5, X12.6): the segments of envelopes, and the separators."""

import re
from collections.abc import Callable, Mapping
from functools import cached_property
from typing import Final

from esb_plugins.formats.edi.separators import Segment, Separators
from msgspec import Struct

TAG: Final = re.compile(r"[A-Z][A-Z0-9]{1,2}")
POSITION: Final = re.compile(r"([1-9][0-9]?)\.([1-9][0-9]?)")
"""The name of a field of a head that has no other name: its element and component."""

ACKNOWLEDGEMENTS: Final = ("CONTRL", "997", "999", "TA1")
UNCOUNTED: Final = "UNCOUNTED"
"""The reference of an interchange or a group until a counter gives it its number. It has the width of ISA13."""

CHARACTER_SETS: Final = {
    "UNOA": "ascii", "UNOB": "ascii", "UNOC": "iso8859-1", "UNOD": "iso8859-2", "UNOE": "iso8859-5",
    "UNOF": "iso8859-7", "UNOG": "iso8859-3", "UNOH": "iso8859-4", "UNOI": "iso8859-6", "UNOJ": "iso8859-8",
    "UNOK": "iso8859-9", "UNOL": "iso8859-15", "UNOW": "utf-8", "UNOY": "utf-8", "ANSI": "cp1252",
}  # fmt: skip
"""By syntax identifier (data element 0001). `ANSI` is no code of the standard; programs for Windows send it."""


class Level(Struct, frozen=True):
    """One kind of envelope: an interchange, a group or a message. `positions` has the element and the component of
    each named field of its head. Its foot has a count and repeats the field `reference`."""

    name: str
    head: str
    foot: str
    positions: Mapping[str, tuple[int, int]]

    def fields(self, segment: Segment) -> dict[str, str]:
        """Returns the values of an envelope header, such as UNB or GS, by name.

        Each named field is there, also when it is empty.
        """
        values = {
            (element, component): text
            for element, item in enumerate(segment[1:], 1)
            for component, text in enumerate((item,) if isinstance(item, str) else item, 1)
        }
        named = {name: values.pop(position, "") for name, position in self.positions.items()}
        return named | {f"{element}.{component}": text for (element, component), text in values.items() if text}


def _level(name: str, head: str, foot: str, layout: str) -> Level:
    """Builds the definition of one kind of EDI envelope from the tags of its header and trailer.

    `layout` has the element names in order; `:` separates component names, `-` is a position without a name.
    """
    names = (
        (field, (element, component))
        for element, item in enumerate(layout.split(), 1)
        for component, field in enumerate(item.split(":"), 1)
    )
    return Level(name, head, foot, {field: position for field, position in names if field != "-"})


class Opening(Struct, frozen=True):
    """The separators that an EDI interchange declares at its start, and the length of the UNA before its header."""

    separators: Separators
    advice: int = 0


class Standard(Struct, frozen=True, kw_only=True, dict=True):
    """The description of EDIFACT or of X12: the segments of its envelopes, and the rules for its separators."""

    name: str
    media_type: str
    interchange: Level
    group: Level
    message: Level
    openers: tuple[str, ...]
    """The tags that can begin an interchange."""
    usual: Separators
    open: Callable[[str], Opening]
    """Finds the separators in the first characters of an interchange. Raises ValueError."""
    repeats: Callable[[Mapping[str, str]], bool]
    """Returns, for the head of an interchange, whether its elements can be repeated."""
    reference_digits: int
    lone: str = ""
    """A segment that is a message by itself."""

    @cached_property
    def envelope_tags(self) -> frozenset[str]:
        levels = (self.interchange, self.group, self.message)
        return frozenset(tag for level in levels for tag in (level.head, level.foot)).union(self.openers)


def edifact_separators(advice: str) -> Separators:
    """The separators that the six characters of a UNA stand for."""
    component, element, mark, release, repetition, terminator = list(advice)
    return Separators(
        element=element,
        component=component,
        terminator=terminator,
        decimal_mark=mark,
        release=release.strip(" "),
        repetition=repetition.strip(" "),
    )


def x12_separators(signs: str) -> Separators:
    element, component, repetition, terminator = list(signs)
    return Separators(element=element, component=component, repetition=repetition.strip(" "), terminator=terminator)


def _open_edifact(start: str) -> Opening:
    if start.startswith("UNB"):
        return Opening(edifact_separators("\x1f\x1d.  \x1c" if start[3:4] == "\x1d" else ":+.?*'"))
    advice = start[3:9]
    if len(advice) < 6 or advice[2] not in ".," or not are_signs(edifact_separators(advice)):
        raise ValueError("UNA must be followed by six different signs, such as :+.? '")
    return Opening(edifact_separators(advice), advice=9)


def _open_x12(start: str) -> Opening:
    elements = start.split(start[3:4] or "*", 16)
    if len(elements) < 17 or len(elements[16]) < 2:
        raise ValueError("ISA must have 16 elements")
    repetition = elements[11] if len(elements[11]) == 1 and not elements[11].isalnum() else " "
    found = x12_separators(start[3] + elements[16][0] + repetition + elements[16][1])
    if not are_signs(found):
        raise ValueError("ISA must have 16 elements, and end with the separators of components and of segments")
    return Opening(found)


def are_signs(separators: Separators) -> bool:
    """Whether the separators differ, and none is a letter, a digit or a blank. A line end can only end segments."""
    signs = separators.reserved
    if any(sign in "\r\n" and sign != separators.terminator for sign in signs):
        return False
    return len(set(signs)) == len(signs) and not any(
        sign == " " or (sign.isascii() and sign.isalnum()) for sign in signs
    )


EDIFACT: Final = Standard(
    name="edifact",
    media_type="application/edifact",
    interchange=_level(
        "interchange",
        "UNB",
        "UNZ",
        "syntax:version sender:sender_qualifier recipient:recipient_qualifier date:time reference password application "
        "priority ack_requested agreement test",
    ),
    group=_level(
        "group",
        "UNG",
        "UNE",
        "type sender:sender_qualifier recipient:recipient_qualifier date:time reference agency "
        "version:release:association password",
    ),
    message=_level("message", "UNH", "UNT", "reference type:version:release:agency:association"),
    openers=("UNA", "UNB"),
    usual=edifact_separators(":+.?*'"),
    open=_open_edifact,
    repeats=lambda head: head["version"] >= "4",
    reference_digits=14,
)

X12: Final = Standard(
    name="x12",
    media_type="application/edi-x12",
    interchange=_level(
        "interchange",
        "ISA",
        "IEA",
        "authorization_qualifier authorization password_qualifier password sender_qualifier sender recipient_qualifier "
        "recipient date time standard version reference ack_requested usage",
    ),
    group=_level("group", "GS", "GE", "type sender recipient date time reference agency version"),
    message=_level("message", "ST", "SE", "type reference version"),
    openers=("ISA",),
    usual=x12_separators("*:^~"),
    open=_open_x12,
    repeats=lambda head: head["version"] >= "00402" and not head["standard"],
    reference_digits=9,
    lone="TA1",
)

STANDARDS: Final = frozendict({"edifact": EDIFACT, "x12": X12})


def keeps_line_breaks(option: str | None, interchange: Mapping[str, str]) -> bool:
    """Whether values may contain line breaks. No character set of the standards has them."""
    return option == "keep" if option else not interchange.get("syntax", "UNO").startswith("UNO")
