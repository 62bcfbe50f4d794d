"""Finds the parts of an armored body that gpg silently leaves out (RFC 4880, 6.2 and 7)."""

import re
from functools import partial
from typing import IO, Final, Literal

from msgspec import Struct

MAX_LINE_BYTES: Final = 19_990
"""gpg cuts a longer line of a clear text."""
_BEGIN: Final = b"-----BEGIN PGP "
_CLEAR = _BEGIN + b"SIGNED MESSAGE-----"
_SIGNATURE = _BEGIN + b"SIGNATURE-----"
_END: Final = re.compile(rb"-----END PGP [A-Z]+-----")
_CHECKSUM: Final = re.compile(rb"=(3D)?[A-Za-z0-9+/]{4}\s*")
_CONTROL: Final = re.compile(rb"[\x01-\x08\x0e-\x19\x1c-\x1f]")
FILLER: Final = b" \t\r\n\0\x1a"
"""Transfers and editors add these bytes to the end of a file."""


class Armor(Struct):
    """The findings of a scan of an armored OpenPGP body.

    `blocks` counts the messages. `text_around` is the number of the first line outside of a block. `lost_blanks` is the
    number of the first line of a clear text that ends with a blank. Both are 0 if there is no such line.
    """

    blocks: int = 0
    is_clear: bool = False
    text_around: int = 0
    has_binary_around: bool = False
    lost_blanks: int = 0


def ends_with_blank(line: bytes) -> bool:
    """Whether the line has white space before its line end. A signature in the clear does not cover that."""
    return line.removesuffix(b"\n").removesuffix(b"\r").endswith((b" ", b"\t", b"\r"))


def read_armor(body: IO[bytes]) -> Armor:
    """Scans an armored body for its blocks, for text outside of them, and for blanks that are not signed."""
    armor = Armor()
    place: Literal["outside", "headers", "text", "block"] = "outside"
    for number, line in enumerate(iter(partial(body.readline, 1 << 16), b""), 1):
        if place == "block" and line[0] not in b"-=":
            continue
        if place == "headers":
            place = "headers" if line.strip() else "text"
        elif place == "text":
            place = "block" if line.startswith(_SIGNATURE) else "text"
            if place == "text" and ends_with_blank(line):
                armor.lost_blanks = armor.lost_blanks or number
        elif line.startswith(_BEGIN):
            armor.blocks += 1
            armor.is_clear = line.startswith(_CLEAR)
            place = "headers" if armor.is_clear else "block"
        elif place == "outside" or _END.match(line) or _CHECKSUM.fullmatch(line):
            _note_outside(armor, b"" if place == "block" and line[:1] == b"=" else _END.sub(b"", line), number)
            place = "outside"
    return armor


def _note_outside(armor: Armor, line: bytes, number: int) -> None:
    if line.removeprefix(b"\xef\xbb\xbf").strip(FILLER):
        armor.text_around = armor.text_around or number
        armor.blocks += line.count(_BEGIN)
        armor.has_binary_around |= bool(_CONTROL.search(line))
