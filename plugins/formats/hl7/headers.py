"""The MSH of a message, read without the rest of it. Fields stay as they are written, one character for each byte, so
that an answer repeats them exactly in any charset."""

import re
from hashlib import sha256
from typing import Any, ClassVar, Final

from esb_plugins.formats.hl7.blocks import Hl7Block, header_fields, read_blocks
from esb_plugins.formats.hl7.charsets import Charsets
from esb_plugins.formats.hl7.separators import STANDARD_MARKS, Separators, separators_of

from esb import DecodeError, Frames

MLLP: Final = Frames(start=b"\x0b", end=b"\x1c\r")
CONTROL_ID_LENGTH: Final = 20
"""The length of MSH-10 up to version 2.6."""
_CONDITIONS: Final = ("AL", "NE", "ER", "SU")
_UNUSUAL_SEGMENT: Final = re.compile(rb"\r(?:[^A-Z]|MSH|[BF][HT]S)")
_SEND_TIME: Final = re.compile(rb"(?<![^\r\n])((?:MSH|BHS|FHS)(\W)(?:[^\r\n]*?\2){5}+)(?:(?!\2)[^\r\n])*+")
"""A header up to its field 7, and that field."""
_LINE_FEED, _FRAME_END = b"\n\x1c"
"""As numbers, which `in` finds several times faster than bytes."""
_CHARSETS: Final = Charsets()
_NO_FIELDS: Final = ("",) * 18


class Header:
    """The fields of an MSH. Without arguments it stands for a message that has none.

    `fields` are the texts by their numbers, from MSH-2 up to MSH-18 at least. `is_enhanced`: the sender asks for the
    enhanced mode of acknowledgements."""

    MEDIA_TYPE: ClassVar = "x-application/hl7-v2+er7"

    def __init__(self, fields: list[str] | None = None, separators: Separators | None = None) -> None:
        self._fields = fields or ["MSH", STANDARD_MARKS]
        self.separators = separators or separators_of()
        self.fields = ["", *self._fields, *_NO_FIELDS]
        self.is_enhanced = self.fields[15] in _CONDITIONS or self.fields[16] in _CONDITIONS

    @classmethod
    def read(cls, message: bytes) -> Header:
        """The header of a message; for a batch, the header of its first message. Raises DecodeError."""
        block = Hl7Block(message, 1)
        if message[:3] != b"MSH" and block.name in ("BHS", "FHS"):
            block = next((item for item in read_blocks([message], len(message)) if item.name == "MSH"), block)
            if block.name != "MSH":
                raise DecodeError("the batch has no message", line=1)
        return cls(*header_fields(block))

    def field(self, number: int) -> str:
        """A field from MSH-2 on, as it is written."""
        return self.fields[number] if number < len(self.fields) else ""

    def components(self, number: int) -> list[str]:
        """The components of a field as they are written; at least three."""
        return [*self.fields[number].split(self.separators.component), "", ""]

    @property
    def encoding(self) -> str:
        return _CHARSETS.encoding(self.fields[18].split(self.separators.repetition))

    def readable(self, text: str) -> str:
        """Decodes and unescapes a text of this message for display."""
        if text.isascii() and text.isalnum():  # the same in each charset
            return text
        return self.separators.unescape(text.encode("latin-1").decode(self.encoding, "replace"))

    def written(self, text: Any) -> str:
        """Escapes and encodes a value for a field of this message. Letters that its charset lacks become `?`."""
        if not self.separators.escape and isinstance(text, str):
            text = "".join(letter if letter.isalnum() else " " for letter in text)
        encoding = self.encoding if self.field(18) else "ascii"
        return self.separators.write(text, "").encode(encoding, "replace").decode("latin-1")

    def asks_for(self, number: int, *, success: bool) -> bool:
        """Whether MSH-15 or MSH-16 asks for an acknowledgement of a success, or of an error."""
        return self.fields[number] in ("AL", "SU" if success else "ER")

    def with_field(self, number: int, text: str) -> Header:
        fields = self._fields + [""] * (number - len(self._fields))
        fields[number - 1] = text
        return Header(fields, self.separators)

    def line(self, *fields: str) -> bytes:
        """Joins fields to an HL7 segment with the separators of this message, without empty fields at its end."""
        return self.separators.field.join(fields).rstrip(self.separators.field).encode("latin-1") + b"\r"

    def __bytes__(self) -> bytes:
        return self.separators.field.join(self._fields).encode("latin-1")


def control_id_of(text: str) -> str:
    """A control id that is the same for the same text, such as the id of a delivery."""
    return sha256(text.encode()).hexdigest()[:CONTROL_ID_LENGTH]


def without_send_time(message: bytes) -> bytes:
    """Empties the times that a sender may write anew for each attempt: MSH-7, and those of a batch."""
    return _SEND_TIME.sub(rb"\1", message, count=1 if message.startswith(b"MSH") else 0)


def is_usual_message(body: bytes) -> bool:
    """Whether the body is one message whose segments end as the standard says."""
    has_ends = body[:3] == b"MSH" and body[-1:] == b"\r" and body[-2:] != b"\x1a\r"
    return has_ends and _LINE_FEED not in body and _FRAME_END not in body and _UNUSUAL_SEGMENT.search(body) is None


def with_carriage_returns(block: Hl7Block) -> bytes:
    """A message whose segments end as the standard says, also when it comes from a text file."""
    content = block.content.rstrip(b"\x1a\x1c\r\n")
    after_first = content[len(block.first_line) :][:2]
    if after_first.startswith(b"\r"):  # then a line feed alone may be a part of a field
        content = content.replace(b"\r\n", b"\r")
    else:
        content = content.replace(b"\n", b"\r")
    return b"".join(line + b"\r" for line in content.split(b"\r") if line.strip(b" \t\n\x1c"))
