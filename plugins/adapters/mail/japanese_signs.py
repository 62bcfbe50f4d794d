"""Reads the signs that Windows adds to EUC-JP and ISO-2022-JP, such as `①` and `髙`.

The WHATWG Encoding Standard gives both charsets the table of cp932, which Python has only for Shift_JIS. Python's
`euc_jis_2004` has `①` too, but other letters in the rows of `髙`, so it would garble names in silence.
"""

import codecs
from typing import Final

WINDOWS_SIGNS: Final = "esb-windows-signs"
"""The value of `errors` with which `bytes.decode` reads these signs. Any other fault raises, as with "strict"."""

_FIRST_BYTES: Final = frozendict({"euc_jp": 0xA1, "iso2022_jp_ext": 0x21})
"""The byte that stands for the first row, and for the first cell of a row."""
_CELLS: Final = 94
_TO_MAIN_TABLE: Final = (b"\x1b$B", b"\x1b$@")


def _read_sign(error: UnicodeError) -> tuple[str, int]:
    """Returns the sign at which a decoder has failed, and the offset behind it. Raises UnicodeError without one."""
    if not isinstance(error, UnicodeDecodeError) or not _is_in_main_table(error):
        raise error
    end = error.start + 2
    place = [byte - _FIRST_BYTES[error.encoding] for byte in error.object[error.start : end]]
    if len(place) < 2 or not all(0 <= number < _CELLS for number in place):
        raise error
    row, cell = place
    return _as_shift_jis(row, cell).decode("cp932"), end


def _is_in_main_table(error: UnicodeDecodeError) -> bool:
    """Whether the decoder has failed in JIS X 0208. In ISO-2022-JP the last escape chooses the table."""
    if error.encoding == "iso2022_jp_ext":
        escape = error.object.rfind(b"\x1b", 0, error.start)
        return error.object.startswith(_TO_MAIN_TABLE, escape)
    return error.encoding == "euc_jp"


def _as_shift_jis(row: int, cell: int) -> bytes:
    """Returns the two bytes of Shift_JIS for a row and a cell, both counted from 0."""
    lead, trail = divmod(row * _CELLS + cell, 2 * _CELLS)
    lead += 0x81 if lead < 0x1F else 0xC1
    trail += 0x40 if trail < 0x3F else 0x41
    return bytes([lead, trail])


codecs.register_error(WINDOWS_SIGNS, _read_sign)
