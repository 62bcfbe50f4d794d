"""Takes the content out of the signed data of S/MIME (RFC 5652, 5), without verifying the signature. Pure functions."""

from __future__ import annotations

import io
from typing import Final

from esb import DecodeError

_SIGNED_DATA: Final = bytes.fromhex("06092a864886f70d010702")
"""The object identifier 1.2.840.113549.1.7.2 in BER."""
_OCTETS, _OCTET_PIECES, _OID, _INTEGER, _SEQUENCE, _SET, _EXPLICIT = 0x04, 0x24, 0x06, 0x02, 0x30, 0x31, 0xA0
_CONSTRUCTED: Final = 0x20


class _BerReader:
    """Reads BER. Programs that sign as they send write values without a length, and the content in pieces. The methods
    raise ValueError or IndexError."""

    def __init__(self, data: bytes) -> None:
        self._data = memoryview(data)
        self._at = 0

    def enter(self, *tags: int) -> int | None:
        """Moves into a value with one of the tags, or with any. Returns its end; None when it has no length."""
        tag, size = self._data[self._at], self._data[self._at + 1]
        self._at += 2
        if tags and tag not in tags:
            raise ValueError("another tag")
        if size == 0x80 and tag & _CONSTRUCTED:
            return None
        if size >= 0x80:
            self._at += size - 0x80
            size = int.from_bytes(self._data[self._at - (size - 0x80) : self._at])
        if self._at + size > len(self._data):
            raise ValueError("cut off")
        return self._at + size

    def skip(self, *tags: int) -> None:
        end = self.enter(*tags)
        while end is None and self._has_more(end):
            self.skip()
        self._at = end or self._at

    def copy_octets(self, output: io.BytesIO) -> None:
        has_pieces, end = self._data[self._at] == _OCTET_PIECES, self.enter(_OCTETS, _OCTET_PIECES)
        while has_pieces and self._has_more(end):
            self.copy_octets(output)
        if not has_pieces and end is not None:
            output.write(self._data[self._at : end])
            self._at = end

    def _has_more(self, end: int | None) -> bool:
        if end is None and bytes(self._data[self._at : self._at + 2]) == b"\0\0":
            self._at += 2
            return False
        return end is None or self._at < end


def is_signed_data(data: bytes) -> bool:
    return data.startswith(b"\x30") and _SIGNED_DATA in data[:20]


def signed_content(data: bytes) -> bytes:
    """Raises DecodeError for signed data that is damaged or has no content."""
    reader, content = _BerReader(data), io.BytesIO()
    try:
        for tag in (_SEQUENCE, _OID, _EXPLICIT, _SEQUENCE, _INTEGER, _SET, _SEQUENCE, _OID, _EXPLICIT):
            (reader.enter if tag in (_SEQUENCE, _EXPLICIT) else reader.skip)(tag)
        reader.copy_octets(content)
    except (ValueError, IndexError):
        raise DecodeError("the signed content of the mail (S/MIME) is damaged or missing") from None
    return content.getvalue()
