"""Reads the packets of a message that gpg has accepted (RFC 4880, 4.2), to find the bytes that it has left out."""

import bz2
import re
import zlib
from collections.abc import Iterator
from typing import IO, Final

from esb_plugins.steps.pgp.armor import FILLER

from esb import file_of

# Types of packets. gpg puts the last one before a clear text, whose CRs it keeps.
_COMPRESSED = 8
_LITERAL = 11
_CLEAR_TEXT = 63

_CONTENTS: Final = (_COMPRESSED, _LITERAL, 9, 18, 20)
"""The last three are encrypted."""
_FIRST: Final = (1, 3, 4, *_CONTENTS)
"""A message begins with a session key, the announcement of a signature, or its content."""
_TRAILERS: Final = (2, 10, 19, 21)
"""Signature, marker, integrity code and padding."""
_STORED = 0
_ZIP = 1
_BZIP2 = 3
_CHUNK_BYTES: Final = 262_144
_TO_THE_END: Final = 1 << 62
_LONE_CR: Final = re.compile(rb"\r[^\r\n]")

SEVERAL: Final = "it has several OpenPGP messages. Each must be sent as a file of its own"
BYTES_BEHIND: Final = "it has bytes behind the end of the OpenPGP message"


class LeftOut(Exception):
    """Raised when gpg has silently left out a part of the body. The text is the reason."""


def is_binary(start: bytes) -> bool:
    """Whether a body with this first byte begins with a packet. For gpg any other body is armored."""
    return start >= b"\x80" and 0 < _kind(start[0]) <= max(_TRAILERS)


def check_packets(packets: IO[bytes], *, is_text: bool) -> None:
    """Raises LeftOut if gpg drops bytes of these packets, which have no armor, and ValueError for bad compressed data.

    gpg ignores the bytes behind a compressed stream. It also removes each CR from a body in text mode, even one without
    LF, as between the segments of HL7. It reports neither.
    """
    has_content = False
    while first := packets.read(1):
        kind = _kind(first[0]) if first >= b"\x80" else 0
        if not kind or (has_content and kind not in _TRAILERS):
            _check_end(first, packets)
            return
        if kind == _CLEAR_TEXT:
            return
        body = file_of(_body(packets, first[0]))
        if kind == _COMPRESSED:
            method = _number(body)
            check_packets(body if method == _STORED else file_of(_decompressed(body, method)), is_text=is_text)
        elif kind == _LITERAL and is_text:
            _check_line_ends(body)
        while body.read(_CHUNK_BYTES):
            pass
        has_content |= kind in _CONTENTS


def _kind(tag: int) -> int:
    return tag & 0x3F if tag & 0x40 else tag >> 2 & 0x0F


def _check_end(rest: bytes, more: IO[bytes]) -> None:
    """Raises LeftOut if anything but filler bytes follows the end of a message."""
    while chunk := rest + more.read(_CHUNK_BYTES):
        if found := chunk.lstrip(FILLER):
            is_message = found.startswith(b"-----BEGIN PGP") or (is_binary(found[:1]) and _kind(found[0]) in _FIRST)
            raise LeftOut(SEVERAL if is_message else BYTES_BEHIND)
        rest = b""


def _check_line_ends(literal: IO[bytes]) -> None:
    literal.read(1)
    literal.read(_number(literal) + 4)  # the name and the time
    last = b""
    for chunk in _chunks(literal):
        if _LONE_CR.search(last + chunk):
            raise LeftOut("it is in text mode, which drops its line ends (CR). Ask the sender to use binary mode")
        last = chunk[-1:]


def _decompressed(body: IO[bytes], method: int) -> Iterator[bytes]:
    """Decompresses the body of a compressed OpenPGP packet in pieces. Raises LeftOut for bytes behind the stream."""
    stream = bz2.BZ2Decompressor() if method == _BZIP2 else zlib.decompressobj(-15 if method == _ZIP else 15)
    while not stream.eof:
        if isinstance(stream, bz2.BZ2Decompressor):
            data = b""
            is_starved = stream.needs_input
        else:
            data = stream.unconsumed_tail
            is_starved = not stream.unconsumed_tail
        if is_starved:
            data = body.read(_CHUNK_BYTES)
        try:
            piece = stream.decompress(data, _CHUNK_BYTES)
        except (zlib.error, OSError) as error:
            raise ValueError(str(error)) from error
        if piece:
            yield piece
        elif not data and is_starved:
            return  # some programs do not close the stream, and gpg accepts that
    _check_end(stream.unused_data, body)


def _body(packets: IO[bytes], tag: int) -> Iterator[bytes]:
    """Yields the body of the packet that begins with the byte `tag`, in pieces."""
    if not tag & 0x40:  # the old format
        yield from _chunks(packets, _TO_THE_END if tag & 3 == 3 else _number(packets, 1 << (tag & 3)))
        return
    while 224 <= (size := _number(packets)) < 255:  # partial lengths
        yield from _chunks(packets, 1 << (size & 0x1F))
    if size >= 192:
        size = _number(packets, 4) if size == 255 else (size - 192) * 256 + _number(packets) + 192
    yield from _chunks(packets, size)


def _chunks(file: IO[bytes], size: int = _TO_THE_END) -> Iterator[bytes]:
    while chunk := file.read(min(size, _CHUNK_BYTES)):
        size -= len(chunk)
        yield chunk


def _number(file: IO[bytes], size: int = 1) -> int:
    return int.from_bytes(file.read(size))
