"""Divides bytes into segments, with the separators and the character set of each interchange.

The bytes are held as ISO-8859-1, one character for each byte. A segment is decoded when its end is found.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from typing import Final, Literal, NamedTuple

from esb_plugins.formats.edi.options import ReadOptions, Tolerated
from esb_plugins.formats.edi.separators import Segment, Separators
from esb_plugins.formats.edi.standards import CHARACTER_SETS, STANDARDS, TAG, X12, Standard, keeps_line_breaks
from msgspec import Struct
from msgspec.structs import replace

from esb import DecodeError, LineEncoding, refuse_other_format, shown

MAX_SEGMENT_BYTES: Final = 1_000_000
BYTE_ORDER_MARK: Final = "\xef\xbb\xbf"
_OPENING_BYTES: Final = 512
_RUN_BYTES: Final = 65_536
_GAP: Final = re.compile(r"(?>[ \t\r\n\0\x1a]++|\xef\xbb\xbf)*+")
_LINE_BREAK: Final = re.compile(r"[\r\n]")
_BINARY: Final = frozendict({"BIN": 1, "BDS": 2})
"""The segments of X12 with binary data, and the element with their length."""

FaultKind = Tolerated | Literal["cut", "syntax", "letter"]
_Problem = tuple[FaultKind, str]


class Fault(NamedTuple):
    """An error in an EDI body, with the segment and the line at which it was found.

    The kind "end" is a group or an interchange without its trailer, "cut" a message without its trailer.
    """

    kind: FaultKind
    text: str
    tag: str
    number: int
    line: int

    def error(self) -> DecodeError:
        code = {"syntax": "M210", "letter": "M213"}.get(self.kind, "M730")
        hint = f'. To accept this from a partner, write tolerate = ["{self.kind}"]'
        text = f"segment {self.number}: {self.text}{hint if self.kind in ('count', 'reference', 'end') else ''}"
        return DecodeError(text, code=code, line=self.line)


class Style(Struct, frozen=True):
    """The separators, encoding and line end with which an EDI interchange is written.

    `has_advice`: it begins with UNA. `declines_repeats`: its version has repetitions, but it names no separator for
    them.
    """

    separators: Separators
    encoding: str = ""
    has_advice: bool = True
    newline: str = ""
    declines_repeats: bool = False


class Scanned(NamedTuple):
    """One segment as the scanner has read it, with its bytes, its place and its fault."""

    tag: str
    segment: Segment
    raw: str
    """The bytes of the segment, of the gap and the UNA before it, and of `run`."""
    number: int
    line: int
    style: Style
    fields: dict[str, str] | None = None
    """The named fields, if the segment is a head."""
    fault: Fault | None = None
    run: Sequence[Segment] = ()
    """The valid segments of the same message that follow directly."""
    length: int = 0
    """The bytes of the segment alone."""


class Scanner:
    """Iterates once over the segments of an EDI body, which it reads chunk by chunk."""

    def __init__(
        self, chunks: Iterable[bytes], standard: Standard, options: ReadOptions, *, has_runs: bool = True
    ) -> None:
        self._chunks = iter(chunks)
        self._has_runs = has_runs
        self._standard = standard
        self._options = options
        self._heads = {level.head: level for level in (standard.interchange, standard.group, standard.message)}
        self._text = ""
        self._at = 0
        self._line = 1
        self._number = 0
        self._without_run = standard.envelope_tags - {standard.message.head} | {standard.lone}
        self._use(Style(standard.usual))
        self._has_mark = self._keeps_breaks = False
        self._cut_binary = ""

    def __iter__(self) -> Iterator[Scanned]:
        """Yields the segments. Raises DecodeError when the rest cannot be divided."""
        gap = self._take_gap()
        self._require_opener()
        while self._at < len(self._text):
            if self._text.startswith(self._standard.openers, self._at):
                yield self._open_interchange(gap)
            else:
                yield self._take_segment(gap)
            gap = self._take_gap()

    def _use(self, style: Style) -> None:
        self._style = style
        self._head_separators = head_separators(self._standard, style.separators)
        self._patterns = _patterns(style.separators, self._without_run | {self._standard.message.head, *_BINARY})

    def _fill(self) -> bool:
        """Appends a chunk to the unread bytes. Returns False at the end of the body."""
        if len(self._text) - self._at > MAX_SEGMENT_BYTES:
            raise self._too_long()
        chunk = next(self._chunks, None)
        if chunk is not None:
            chunk = chunk.translate(None, b"\r\n") if self._options.line_breaks == "remove" else chunk
            self._text, self._at = self._text[self._at :] + chunk.decode("latin-1"), 0
        return chunk is not None

    def _too_long(self) -> DecodeError:
        text = f"segment {self._number + 1} has no end within {MAX_SEGMENT_BYTES} bytes"
        return DecodeError(text, code="M215", line=self._line)

    def _take(self, end: int) -> str:
        taken, self._at = self._text[self._at : end], end
        self._line += taken.count("\n")
        return taken

    def _take_gap(self) -> str:
        """Consumes and returns the white space before the next segment, and buffers the beginning of that segment."""
        while True:
            found = _GAP.match(self._text, self._at)
            assert found is not None
            if len(self._text) - found.end() >= _OPENING_BYTES or not self._fill():
                return self._take(found.end())

    def _require_opener(self) -> None:
        start = self._text[self._at : self._at + _OPENING_BYTES]
        if start.startswith(self._standard.openers):
            return
        refuse_other_format(start.encode("latin-1"))
        if start.startswith(("\xff\xfe", "\xfe\xff")) or start[1:2] == "\0":
            raise DecodeError("this is UTF-16. Save it in the character set of the interchange", code="M213", line=1)
        other = next((name for name, item in STANDARDS.items() if start.startswith(item.openers)), "")
        found = f'this is {other}. Write read = "{other}"' if other else f"this one begins with {shown(start[:20])}"
        text = (
            f"an interchange begins with {' or '.join(self._standard.openers)}, "
            f"but {found if start else 'this is empty'}"
        )
        raise DecodeError(text, line=self._line)

    def _open_interchange(self, gap: str) -> Scanned:
        """Reads UNA and the interchange header (UNB or ISA), and sets the separators and encoding for the following
        segments.
        """
        standard = self._standard
        start = self._text[self._at : self._at + _OPENING_BYTES]
        self._has_mark = self._has_mark or BYTE_ORDER_MARK in gap
        gap = BYTE_ORDER_MARK if self._has_mark else ""  # a part begins here, and must be read in the same encoding
        try:
            opening = standard.open(start)
        except ValueError as error:
            hint = '. If the lines are wrapped, write line_breaks = "remove"' if "\n" in start[4:100] else ""
            raise DecodeError(f"segment {self._number + 1}: {error}{hint}", line=self._line) from None
        if opening.advice:
            gap += self._take(self._at + opening.advice) + self._take_gap()
        start = self._text[self._at : self._at + _OPENING_BYTES]
        if not start.startswith(standard.interchange.head + opening.separators.element):
            text = f"{standard.interchange.head}{opening.separators.element} is expected, not {shown(start[:20])}"
            raise DecodeError(f"segment {self._number + 1}: {text}", line=self._line)
        declared = CHARACTER_SETS.get(start[4:8], "ascii") if standard is not X12 else "utf-8"
        encoding = "utf-8" if self._has_mark else self._options.encoding or declared
        self._use(Style(opening.separators, encoding, bool(opening.advice)))
        self._keeps_breaks = False
        head = self._take_segment(gap)
        fields = _interchange_fields(standard, head.fields or {}, opening.separators)
        separators = opening.separators if standard.repeats(fields) else replace(opening.separators, repetition="")
        newline = re.match(r"\r?\n|", self._text[self._at : self._at + 2])
        style = replace(self._style, declines_repeats=standard.repeats(fields) and not separators.repetition)
        self._use(replace(style, separators=separators, newline=newline[0] if newline else ""))
        self._keeps_breaks = keeps_line_breaks(self._options.line_breaks, fields)
        return head._replace(fields=fields, style=self._style)

    def _take_segment(self, gap: str) -> Scanned:
        pattern = self._patterns.segment
        line = self._line
        found = pattern.match(self._text, self._at)
        while found is None and self._fill():
            found = pattern.match(self._text, self._at)
        end = len(self._text) if found is None else found.end()
        if end - self._at > MAX_SEGMENT_BYTES:
            raise self._too_long()
        raw = self._take(end)
        self._number += 1
        text, problem = self._decode(raw.rstrip(" \t\r\n\0\x1a") if found is None else raw[:-1], line)
        tag = text.partition(self._style.separators.element)[0]
        if found is None and tag != self._standard.interchange.foot:
            problem = "cut", f"the last segment has no {self._style.separators.terminator!r} at its end"
        elif not self._keeps_breaks and _LINE_BREAK.search(text):
            hint = 'Write line_breaks = "remove" for wrapped lines, or "keep" if it belongs to the value'
            problem = "syntax", f"there is a line break in the segment {shown(tag[:3])}. {hint}"
        elif not TAG.fullmatch(tag):
            problem = "syntax", f"{shown(tag[:20])} is not the tag of a segment"
        if self._standard is X12 and (tag in _BINARY or self._cut_binary):
            problem = self._binary_problem(tag, raw, problem)
        fault = None if problem is None else Fault(*problem, tag, self._number, line)
        level = self._heads.get(tag)
        number = self._number
        segment = (self._style.separators if level is None else self._head_separators).split(text)
        fields = None if level is None else level.fields(segment)
        following, run = ("", []) if tag in self._without_run or not self._has_runs else self._take_run()
        return Scanned(tag, segment, gap + raw + following, number, line, self._style, fields, fault, run, len(raw))

    def _binary_problem(self, tag: str, raw: str, found: _Problem | None) -> _Problem | None:
        """Returns the fault of a segment in or after the binary data of X12, or else the one already `found`.

        Such data pass only as a text without the terminator, and the advice for wrapped lines would change them.
        """
        if tag == self._standard.message.foot:
            self._cut_binary = ""
        if tag in _BINARY:
            *heads, content = raw[:-1].split(self._style.separators.element, _BINARY[tag] + 1)
            stated = int(heads[-1]) if heads and heads[-1].isdecimal() and len(heads[-1]) < 16 else 0
            self._cut_binary = f"{tag} states {stated} bytes, but has {len(content)}" if len(content) < stated else ""
            if self._cut_binary and self._options.line_breaks == "remove":
                return "syntax", f'{self._cut_binary}, because line_breaks = "remove" changes its data. Write "keep"'
            if not self._keeps_breaks and _LINE_BREAK.search(content):
                return "syntax", f'the data of {tag} have a line break. Write line_breaks = "keep"'
        elif found is not None and self._cut_binary:
            return "syntax", f"{self._cut_binary} before the terminator. Such binary data are not supported"
        return found

    def _take_run(self) -> tuple[str, list[Segment]]:
        """The fast path: consumes the following segments that need no check, and returns their text and values.

        It uses two searches for all: one by one they take three times as long.
        """
        found = self._patterns.run.match(self._text, self._at, self._at + _RUN_BYTES)
        if found is None:
            return "", []
        raw = self._take(found.end())
        run = self._style.separators.split_all(self._patterns.member.findall(raw), raw)
        self._number += len(run)
        return raw, run

    def _decode(self, raw: str, line: int) -> tuple[str, _Problem | None]:
        if raw.isascii():
            return raw, None
        data = raw.encode("latin-1")
        encoding = self._style.encoding
        if problem := LineEncoding(encoding).find_fault(data.decode(encoding, "surrogateescape"), line):
            return raw, ("letter", problem)
        return data.decode(encoding), None


def head_separators(standard: Standard, separators: Separators) -> Separators:
    """Returns the separators that apply within an envelope header.

    No header has repetitions, and X12 headers have no components.
    """
    return replace(separators, repetition="", component="" if standard is X12 else separators.component)


def _interchange_fields(standard: Standard, fields: dict[str, str], separators: Separators) -> dict[str, str]:
    """The fields of an interchange head, for ISA without padding. They include the context of the values: the
    separators of X12, which no value can contain, and the decimal mark of EDIFACT."""
    if standard is not X12:
        return {**fields, "decimal_mark": separators.decimal_mark}
    named = {name: fields[name].strip(" ") for name in standard.interchange.positions}
    named["separators"] = (
        separators.element + separators.component + (separators.repetition or " ") + separators.terminator
    )
    return {**named, "standard": ""} if separators.repetition else named


class _Patterns(NamedTuple):
    """The regular expressions that find EDI segments with one set of separators.

    `segment` matches any segment, `run` consecutive valid ASCII segments that belong to no envelope, and `member` one
    segment of such a run.
    """

    segment: re.Pattern[str]
    run: re.Pattern[str]
    member: re.Pattern[str]


@lru_cache(maxsize=64)
def _patterns(separators: Separators, envelope_tags: frozenset[str]) -> _Patterns:
    end, release, element = map(re.escape, (separators.terminator, separators.release, separators.element))
    special = r"\r\n\x80-\xff"
    anything = f"(?>[^{end}{release}]++|{release}.)*+" if release else f"[^{end}]*+"
    content = f"(?>[^{end}{release}{special}]++|{release}[^{special}])*+" if release else f"[^{end}{special}]*+"
    other = "|".join(sorted(filter(None, envelope_tags)))
    valid = rf"[ \r\n]*+(?!(?:{other})[{element}{end}]){TAG.pattern}(?=[{element}{end}]){content}{end}"
    return _Patterns(
        re.compile(anything + end, re.DOTALL), re.compile(f"(?>{valid})++"), re.compile(rf"[ \r\n]*+({anything}){end}")
    )
