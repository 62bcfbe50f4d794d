"""Builds and reads acknowledgements (HL7 v2.5.1, chapter 2: 2.9 for the rules, 2.15 for MSA and ERR)."""

import os
import re
from collections.abc import Sequence
from datetime import UTC, datetime
from functools import lru_cache
from typing import Final, NamedTuple

from esb_plugins.formats.hl7.blocks import Hl7Block
from esb_plugins.formats.hl7.headers import CONTROL_ID_LENGTH, Header, is_usual_message, with_carriage_returns

from esb import DecodeError, Problem

CODES: Final = ("AA", "AE", "AR", "CA", "CE", "CR")
MAX_ERRORS: Final = 20
MAX_TEXT_LENGTH: Final = 80
"""The length of MSA-3."""
_SEGMENT_ERROR: Final = ("100", "Segment sequence error")
_MISSING_FIELD: Final = ("101", "Required field missing")
_DATA_ERROR: Final = ("102", "Data type error")
_OTHER_ERROR: Final = ("207", "Application internal error")
_CONDITIONS: Final = {
    "M210": _SEGMENT_ERROR,
    "M251": _MISSING_FIELD,
    "M213": _DATA_ERROR,
    "M230": _DATA_ERROR,
    "M254": _DATA_ERROR,
    "M240": ("200", "Unsupported message type"),
    "M270": ("205", "Duplicate key identifier"),
}
"""The error conditions of HL7 table 0357 for the codes of esb."""
_PLACE: Final = re.compile(r"body\.([A-Z][A-Z0-9]{2})(?:\[([0-9]{1,9})\])?(?:\.([0-9]+))?")
_NEXT_ANSWER: Final = re.compile(rb"[\r\n][\x0b\x1c]*(?=MSH\W)")


def acknowledge(header: Header, code: str, now: float, problems: Sequence[Problem] = (), control_id: str = "") -> bytes:
    """The ACK of a message, with its separators, version and charset, and an ERR for each problem."""
    fields = header.fields
    component = header.separators.component
    is_old = fields[12].partition(component)[0][:3] in ("2.0", "2.1", "2.2", "2.3", "2.4")
    kind = component.join(["ACK", header.components(9)[1], "" if is_old else "ACK"]).rstrip(component)
    never = "NE" if header.is_enhanced else ""
    first = header.line(
        "MSH",
        fields[2],
        fields[5],
        fields[6],
        fields[3],
        fields[4],
        _timestamp(int(now)),
        "",
        kind,
        control_id or os.urandom(CONTROL_ID_LENGTH // 2).hex(),
        fields[11] or "P",
        fields[12] or "2.5.1",
        "",
        "",
        never,
        never,
        "",
        fields[18],
    )
    if not problems:
        return first + header.line("MSA", code, fields[10])
    result = header.line("MSA", code, fields[10], header.written(problems[0].message[:MAX_TEXT_LENGTH]))
    return b"".join([first, result, *(_error_segment(header, item, is_old=is_old) for item in problems[:MAX_ERRORS])])


@lru_cache(1)
def _timestamp(second: int) -> str:
    return f"{datetime.fromtimestamp(second, UTC):%Y%m%d%H%M%S%z}"


def _error_segment(header: Header, problem: Problem, *, is_old: bool) -> bytes:
    """Builds the ERR segment for one problem. Before version 2.5 ERR has only one field, with the place and the
    condition.
    """
    component = header.separators.component
    subcomponent = header.separators.subcomponent
    found = _PLACE.match(problem.place)
    place = [found[1], str(int(found[2] or 0) + 1), found[3] or ""] if found else ["", "", ""]
    number, meaning = _CONDITIONS.get(problem.code, _OTHER_ERROR)
    text = header.written(f"{problem.message}; {problem.hint}"[:250] if problem.hint else problem.message[:250])
    if is_old:
        condition = subcomponent.join([number, text, "HL70357"]) if subcomponent else number
        return header.line("ERR", component.join([*place, condition]))
    condition = component.join([number, meaning, "HL70357"])
    return header.line("ERR", "", component.join(place).rstrip(component), condition, "E", problem.code, "", "", text)


class Hl7Acknowledgement(NamedTuple):
    """A parsed HL7 acknowledgement, which is an answer with an MSA segment.

    `segments` have the fields as they are written. `code` is MSA-1, and `control_id` is MSA-2 without escapes.
    """

    header: Header
    segments: list[list[str]]
    code: str
    control_id: str

    @classmethod
    def read(cls, answer: bytes) -> Hl7Acknowledgement:
        """Parses the bytes of an acknowledgement. Raises DecodeError for an answer without a valid MSA."""
        header = Header.read(answer)
        message = answer if is_usual_message(answer) else with_carriage_returns(Hl7Block(answer, 1))
        marks = header.separators
        segments = [line.split(marks.field) for line in message.decode("latin-1").split("\r")[:-1]]
        for fields in segments:
            if fields[0] == "MSA":
                code = fields[1] if len(fields) > 1 else ""
                control_id = fields[2] if len(fields) > 2 else ""
                if code.strip() in CODES:
                    return cls(header, segments, code.strip(), marks.unescape(control_id).strip())
                break
        raise DecodeError("it has no MSA with an acknowledgement code")

    def _msa(self, number: int) -> str:
        return next(("".join(fields[number : number + 1]) for fields in self.segments if fields[0] == "MSA"), "")

    @property
    def is_positive(self) -> bool:
        return self.code in ("AA", "CA")

    def _errors(self) -> list[tuple[list[str], str]]:
        """The condition of each ERR as its number and text, and the message for the user."""
        marks = self.header.separators
        found = []
        for fields in ([*fields, *[""] * 8] for fields in self.segments if fields[0] == "ERR"):
            old = "".join(fields[1].split(marks.component)[3:4]).split(marks.subcomponent or marks.field)
            found.append((fields[3].split(marks.component) if fields[3] else old, fields[8] or fields[7]))
        return found

    @property
    def blames_message(self) -> bool:
        """Whether an ERR has a condition that another attempt cannot change: 100 to 205 of HL7 table 0357."""
        return any(re.fullmatch("10[0-9]|20[0-5]", condition[0]) for condition, _ in self._errors())

    @property
    def words(self) -> str:
        """The texts of MSA and ERR, which often name the patient."""
        if len(self.segments) == 2 and len(self.segments[1]) <= 3:  # MSH, and an MSA without a text
            return ""
        texts = [self._msa(3), *(text or " ".join(condition[:2]) for condition, text in self._errors())]
        return "; ".join(self.header.readable(text) for text in dict.fromkeys(texts) if text.strip())[:500]

    @property
    def reason(self) -> str:
        """The code with the texts of MSA and ERR."""
        words = self.words
        return f"{self.code}: {words}" if words else self.code

    def for_sender(self, header: Header, code: str) -> bytes:
        """Returns this acknowledgement with `code` in MSA-1, and in MSA-2 the control id of the message that has
        `header`.
        """
        control_id = header.field(10)
        if header.separators.marks != self.header.separators.marks or self.header.separators.field in control_id:
            control_id = self.header.written(header.readable(control_id))
        return self.with_code(code, control_id)

    def with_code(self, code: str, control_id: str | None = None) -> bytes:
        """This answer with another MSA-1, and with another MSA-2 as it is written."""
        control_id = self._msa(2) if control_id is None else control_id
        segments = [["MSA", code, control_id, *item[3:]] if item[0] == "MSA" else item for item in self.segments]
        return "".join(self.header.separators.field.join(fields) + "\r" for fields in segments).encode("latin-1")


def split_answers(answer: bytes) -> list[bytes]:
    """The acknowledgements in bytes that have several, one after the other. Any other bytes stay whole."""
    if answer.count(b"MSH") < 2:
        return [answer]
    pieces = _NEXT_ANSWER.split(answer)
    return pieces if all(map(is_acknowledgement, pieces)) else [answer]


def is_acknowledgement(answer: bytes) -> bool:
    """Whether the bytes are a message with a valid MSA."""
    try:
        Hl7Acknowledgement.read(answer)
    except DecodeError:
        return False
    return True
