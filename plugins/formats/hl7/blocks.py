"""Divides the bytes of a body into blocks, and a block into lines. A block is a message, or one segment of an
envelope (FHS, BHS, BTS, FTS). All bytes are kept, so that a block can be written again as it came."""

import codecs
import re
import sys
from array import array
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple, overload

from esb_plugins.formats.hl7.charsets import Charsets
from esb_plugins.formats.hl7.separators import Separators, separators_of

from esb import DecodeError, refuse_other_format

HEADERS: Final = ("MSH", "BHS", "FHS")
"""The segments that declare the separators."""
TRAILERS: Final = ("BTS", "FTS")
SEGMENT_NAME: Final = re.compile("[A-Z][A-Z0-9]{2}")
LEAD: Final = re.compile(rb"(?>\xef\xbb\xbf|[ \t\r\n\x0b])*+")
"""A byte order mark, blank lines, and the start of a frame in captured traffic."""

_BOUNDARY: Final = re.compile(rb"[\r\n\x1c](?=(?:\xef\xbb\xbf[\r\n]{0,4}|[ \t\x0b]){0,4}(?:MSH|[BF][HT]S)(?![\w ]))")
_BOUNDARY_BYTES: Final = 32
_NARROW_BYTES: Final = 262_144
"""A larger block is decoded segment by segment: one letter beyond Latin-1 doubles the size of a whole text."""
_SEGMENT_START: Final = re.compile(rb"[^A-Z]{0,24}[A-Z]{3}(?:\||[^\w\s]{4})")
_CR_LINE_END: Final = re.compile(r"([\r\x1c][\r\n\x1c\x1a\0 \t]*|(?<![\n\x1a])[\n\x1a]++\Z)")
_LINE_END: Final = re.compile(r"([\r\n\x1c][\r\n\x1c\x1a\0 \t]*|(?<!\x1a)\x1a++\Z)")
_UNUSUAL_LINE: Final = re.compile(r"\r(?![A-Z][A-Z0-9]{2}\||\Z)")
_FIRST_LINE_END: Final = re.compile(rb"[\r\n\x1c][\r\n\x1c\x1a\0 \t]*")
_FIRST_LINE: Final = re.compile(rb"[^\r\n\x1c]*")


class SegmentTexts(Sequence[str]):
    """The texts of the segments of a large message. To save memory, it decodes a segment each time it is asked for."""

    def __init__(self, content: bytes, encoding: str) -> None:
        self._content = memoryview(content)
        self._encoding = encoding
        self._starts = array("q")
        self._stops = array("q")

    def add(self, start: int, size: int) -> None:
        """Adds the segment that has `size` bytes from `start` on."""
        self._starts.append(start)
        self._stops.append(start + size)

    def __len__(self) -> int:
        return len(self._starts)

    @overload
    def __getitem__(self, at: int) -> str: ...
    @overload
    def __getitem__(self, at: slice) -> list[str]: ...
    def __getitem__(self, at: int | slice) -> str | list[str]:
        if isinstance(at, slice):
            return [self[each] for each in range(len(self))[at]]
        return str(self._content[self._starts[at] : self._stops[at]], self._encoding)


class Hl7Block(NamedTuple):
    """The bytes of one message, or of one segment of a batch envelope.

    `line` is the number of its first line in the body. With `only_cr` a line feed never ends a segment.
    `is_last` marks the last of several blocks.
    """

    raw: bytes
    line: int
    only_cr: bool = False
    is_last: bool = False

    @property
    def content(self) -> bytes:
        """The bytes from the name of the first segment on."""
        lead = None if self.raw[:3] == b"MSH" else LEAD.match(self.raw)
        return self.raw[lead.end() if lead else 0 :]

    @property
    def name(self) -> str:
        return self.content[:3].decode("latin-1")

    @property
    def first_line(self) -> bytes:
        found = _FIRST_LINE.match(self.content)
        return found[0] if found else b""


class Lines(NamedTuple):
    """A decoded block: the `texts` of its segments, their line `ends`, and the bytes before the first segment.
    `is_windows`: it has letters of Windows under the name of ISO 8859. `snapshot` has the fields that were read from
    the texts, by their index, as bytes, so that no change of a tree reaches them; it is empty when they are not
    known. `built` has the indexes of the segments in the tree, when the read has left others out."""

    lead: bytes
    texts: Sequence[str]
    ends: list[str]
    separators: Separators
    is_windows: bool = False
    snapshot: bytes = b""
    built: Sequence[int] = ()


def read_blocks(chunks: Iterable[bytes], max_size: int, *, only_cr: bool = False) -> Iterator[Hl7Block]:
    """Splits a stream of HL7 into blocks: messages, and the segments FHS, BHS, BTS and FTS.

    Raises DecodeError for a block of over `max_size` bytes.
    """
    buffer: bytes | bytearray = b""
    searched = 0
    line = 1
    for chunk, is_last in _with_end(chunks):
        buffer = _extended(buffer, chunk)
        start = 0
        sure = len(buffer) - (0 if is_last else _BOUNDARY_BYTES)
        for end in [found.end() for found in _BOUNDARY.finditer(buffer, searched) if found.start() < sure]:
            if not LEAD.fullmatch(buffer, start, end) and not _is_line_of_text(buffer, start, end):
                block = Hl7Block(bytes(buffer[start:end]), line, only_cr)
                yield _within(block, max_size)
                start, line = end, line + len(block.raw.splitlines())
        buffer = buffer[start:] if start else buffer
        searched = max(sure - start, 0)
        if is_last or len(buffer) > max_size + _BOUNDARY_BYTES:
            yield _within(Hl7Block(bytes(buffer), line, only_cr, is_last), max_size)


def blocks_of(body: bytes, *, only_cr: bool = False) -> Iterable[Hl7Block]:
    """Splits an HL7 body in memory into its messages and the segments of its batch envelope."""
    if _BOUNDARY.search(body) is None:
        return (Hl7Block(body, 1, only_cr),)
    return read_blocks([body], len(body), only_cr=only_cr)


def _extended(buffer: bytes | bytearray, chunk: bytes) -> bytes | bytearray:
    """The buffer with a chunk behind it. A body that comes as one chunk is not copied."""
    if not buffer or not chunk:
        return buffer or chunk
    grown = buffer if isinstance(buffer, bytearray) else bytearray(buffer)
    grown += chunk
    return grown


def _is_line_of_text(buffer: bytes | bytearray, start: int, at: int) -> bool:
    """Whether the line at `at`, such as `FHS: 140`, belongs to a field of the block that begins at `start`."""
    if buffer[at - 1] != ord("\n") or buffer[at - 2] == ord("\r") or _SEGMENT_START.match(buffer, at):
        return False
    header = Hl7Block(bytes(buffer[start : min(at, start + 4096)]), 1)
    own_mark = header.content[3:4]
    return buffer[at + 3 : at + 4] != own_mark and header.content[len(header.first_line) :].startswith(b"\r")


def _with_end(chunks: Iterable[bytes]) -> Iterator[tuple[bytes, bool]]:
    for chunk in chunks:
        yield chunk, False
    yield b"", True


def _within(block: Hl7Block, max_size: int) -> Hl7Block:
    if len(block.raw) > max_size:
        raise DecodeError(f"a message has over {max_size} bytes (option max_size)", code="M215", line=block.line)
    return block


def require_header(block: Hl7Block) -> None:
    """Raises DecodeError, with the likely cause, unless the block begins with MSH, BHS or FHS."""
    if block.name in HEADERS:
        return
    refuse_other_format(block.raw[:64])
    if block.raw.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE, b"M\0", b"\0M")):
        raise DecodeError("the text is in UTF-16. Save it as UTF-8", code="M213", line=block.line)
    hint = '. For the XML form write form = "xml"' if block.name.startswith("<") else ""
    raise DecodeError(f"this is not HL7 v2: it does not begin with MSH, BHS or FHS{hint}", line=block.line)


def header_fields(block: Hl7Block) -> tuple[list[str], Separators]:
    """The fields of a header as they are written, one character for each byte; MSH-10 has the index 9. Raises
    DecodeError."""
    text = block.first_line.decode("latin-1")
    if text[:3] not in HEADERS:
        require_header(block)
    fields = text.split(text[3]) if text[3:] else [text]
    try:
        return fields, separators_of(text[3:4], fields[1] if text[3:] else "", "latin-1")
    except ValueError as error:
        raise DecodeError(f"line {block.line}: {error}", line=block.line) from None


def read_lines(block: Hl7Block, charsets: Charsets, before: Separators | None = None) -> Lines:
    """Decodes the bytes of an HL7 message or batch segment, and splits them into the texts of their segments.

    A trailer uses the separators of the block `before` it. Raises DecodeError.
    """
    fields, marks = ([], before) if before is not None and block.name in TRAILERS else header_fields(block)
    names = fields[17].split(marks.repetition) if len(fields) > 17 else []
    content = block.content
    if block.raw[:3] == codecs.BOM_UTF8:
        charsets = Charsets("utf-8", charsets.use_msh_18)
    text, encoding = _decode_whole(content, charsets, names, block.line)
    separators = separators_of(marks.field, marks.marks, encoding)
    texts: Sequence[str]
    if text is None:
        texts, ends = _split_large(content, separators, block.line, only_cr=block.only_cr)
    else:
        texts, ends = _split_segments(text, separators, block.line, only_cr=block.only_cr)
    if content[:3] != b"MSH" and len(texts) > 1:
        raise DecodeError(f"line {block.line + 1}: {texts[1][:3]} is outside of a message", line=block.line + 1)
    is_windows = encoding.startswith("cp") and encoding != charsets.encoding(names)
    return Lines(block.raw[: len(block.raw) - len(content)], texts, ends, separators, is_windows)


def _decode_whole(content: bytes, charsets: Charsets, names: list[str], line: int) -> tuple[str | None, str]:
    """The text and the encoding of a block. A large one has no text, if its segments can be decoded one by one."""
    is_large = len(content) > _NARROW_BYTES
    if is_large and charsets.encoding(names) == "utf-8" and _is_utf_8(content):
        return None, "utf-8"
    text, encoding = charsets.decode(content, names, line)
    return None if is_large and len(text) == len(content) else text, encoding


def _split_large(content: bytes, separators: Separators, line: int, *, only_cr: bool) -> tuple[SegmentTexts, list[str]]:
    """Splits a large block into segments and their line ends, piece by piece.

    The first line end of a block decides about all others, so each later piece begins behind such an end, and gets a
    header with it.
    """
    first = _FIRST_LINE_END.search(content)
    end = first[0].decode() if first and (first[0].startswith(b"\r") or not only_cr) else ""
    cut = re.compile(f"{re.escape(end)}(?={SEGMENT_NAME.pattern}{re.escape(separators.field)})".encode())
    texts = SegmentTexts(content, separators.encoding)
    ends = []
    start = 0
    while start < len(content):
        found = cut.search(content, start + _NARROW_BYTES) if end else None
        stop = found.end() if found else len(content)
        header = f"MSH{end}" if start else ""
        piece = header + content[start:stop].decode("latin-1")
        line -= _count_lines(header)
        segments = list(zip(*_split_segments(piece, separators, line, only_cr=only_cr), strict=True))
        if header:
            segments = segments[1:]
        for text, own_end in segments:
            texts.add(start, len(text))
            ends.append(sys.intern(own_end))
            start += len(text) + len(own_end)
        start, line = stop, line + _count_lines(piece)
    return texts, ends


def _count_lines(text: str) -> int:
    return text.count("\r") + text.count("\n") - text.count("\r\n")


def _is_utf_8(content: bytes) -> bool:
    pieces = (content[at : at + _NARROW_BYTES] for at in range(0, len(content), _NARROW_BYTES))
    try:
        deque(codecs.iterdecode(pieces, "utf-8"), maxlen=0)
    except UnicodeDecodeError:
        return False
    return True


def _split_segments(text: str, separators: Separators, line: int, *, only_cr: bool) -> tuple[list[str], list[str]]:
    """Splits the text of a block into its segments and their line ends. Raises DecodeError.

    Where segments end with a carriage return, a line feed that no segment follows is a part of its field.
    """
    has_usual_ends = text[-1:] == "\r" and "\n" not in text and "\x1a" not in text and "\x1c" not in text
    if has_usual_ends and text.rfind("MSH|") == 0 and _UNUSUAL_LINE.search(text) is None:
        texts = text.split("\r")[:-1]
        return texts, ["\r"] * len(texts)
    pieces = [*(_CR_LINE_END if only_cr else _LINE_END).split(text), ""]
    if only_cr and re.search(f"\n{SEGMENT_NAME.pattern}{re.escape(separators.field)}", pieces[0]):
        raise _fault('ends with a line feed, and the read has newline = "\\r"', [], line)
    segments: list[list[str]] = []
    for at in range(0, len(pieces), 2):
        piece = pieces[at]
        may_continue = at > 0 and "\r" in pieces[1] and "\r" not in pieces[at - 1]
        if SEGMENT_NAME.match(piece) and (piece[3:4] == separators.field or (len(piece) == 3 and not may_continue)):
            if may_continue and "\n" not in pieces[1]:
                hint = 'If only a carriage return ends a segment, write newline = "\\r" in the read step'
                raise _fault(f"may be a segment or a part of a text. {hint}", pieces[:at], line)
            segments.append(pieces[at : at + 2])
        elif piece and may_continue:
            segments[-1] += pieces[at : at + 2]
        elif piece:
            raise _fault("is not a segment. A line break in a text is written \\.br\\", pieces[:at], line)
        if piece.find(f"MSH{separators.field}{separators.marks}", 1) > 0:
            raise _fault("has the beginning of another message. A line end is missing before MSH", pieces[:at], line)
    return ["".join(segment[:-1]) for segment in segments], [segment[-1] for segment in segments]


def _fault(reason: str, before: list[str], line: int) -> DecodeError:
    line += _count_lines("".join(before))
    return DecodeError(f"line {line} {reason}", line=line)
