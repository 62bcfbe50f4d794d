"""The codec `hl7`: HL7 v2 messages and batches, as ER7 or XML, and the function `hl7()` of expressions.

Begin with `Hl7Codec` here, then `trees`. `blocks` and `separators` divide the text; `reader`, `writer` and `xml_form`
convert it. `receiver` and `sender` have the rules of acknowledgements for an adapter such as `mllp`.
"""

import json
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any, Final, Literal

from esb_plugins.formats.hl7.blocks import HEADERS, SEGMENT_NAME, Hl7Block, Lines, blocks_of, read_blocks
from esb_plugins.formats.hl7.charsets import Charsets
from esb_plugins.formats.hl7.edits import is_of_message, line_fault, numbered_path, resolve
from esb_plugins.formats.hl7.groups import divided, drop, grouped_tree, put, split_name
from esb_plugins.formats.hl7.headers import Header, control_id_of, with_carriage_returns
from esb_plugins.formats.hl7.names import names_in
from esb_plugins.formats.hl7.originals import Original, OriginalMessage
from esb_plugins.formats.hl7.paths import hl7
from esb_plugins.formats.hl7.reader import BatchReader, envelopes, read_message, read_segments, read_used_segments
from esb_plugins.formats.hl7.samples import ADMISSION
from esb_plugins.formats.hl7.separators import separators_of, text_of
from esb_plugins.formats.hl7.times import format_hl7_time, hl7_iso_time, hl7_time
from esb_plugins.formats.hl7.trees import ENVELOPE, MESSAGES, POSITION, TreeBuilder, listed, message_tree
from esb_plugins.formats.hl7.writer import Writer, write_segment
from esb_plugins.formats.limits import check_size
from esb_plugins.formats.marked_text import narrowed, narrowed_chunks
from msgspec import Struct
lazy from esb_plugins.formats.hl7.xml_form import read_xml, write_xml
lazy from hl7apy.v2_5_1 import SEGMENTS

from esb import (
    BadPart,
    Component,
    Context,
    Decoded,
    DecodeError,
    EncodeError,
    Encoding,
    Envelope,
    ExpressionError,
    MessageError,
    OptionError,
    Part,
    Reach,
    Sample,
    Size,
    TreePath,
    TreeRules,
    hook,
)

_FREE_TEXTS: Final = ("ST", "TX", "FT", "varies")

_SINGLE_TYPES = frozenset(("ST", "TX", "FT", "ID", "IS", "NM", "SI", "DT", "TM", "DTM", "TS", "GTS"))
"""Data types without components. The second component of TS is not in use."""


@lru_cache(1024)
def _definition(segment: str, number: str) -> tuple[str, bool]:
    """The data type of a field, "" when it is not known, and whether it can repeat."""
    for name, (_, _, data_type, *_), (_, most), _ in SEGMENTS.get(segment, ("", ()))[1]:
        if name == f"{segment}_{number}":
            return data_type, most not in (0, 1)
    return "", False


def data_type_of(segment: str, number: str) -> str:
    """The data type of a field, such as XPN; "" when it is not known."""
    return _definition(segment, number)[0]


def repetition_of(segment: str, number: str) -> Literal["", "never", "values", "texts"]:
    """Returns whether a field repeats in HL7 2.5.1: "never", as "values", as lines of free "texts", or "" if it is not
    known.

    See `TreeRules.repetition`.
    """
    data_type, repeats = _definition(segment, number)
    if not repeats:
        return "never" if data_type else ""
    return "texts" if data_type in _FREE_TEXTS else "values"


def hl7_field(text: Any) -> Any:
    """`hl7Field("DOE^JANE")`: the value of a field that is written with the usual separators and escapes."""
    if isinstance(text, list):
        fields = [hl7_field(item) for item in text]
        return [item for field in fields for item in (field if isinstance(field, list) else [field])]
    if not isinstance(text, str):
        raise ExpressionError('hl7Field takes a string, or a list of strings: hl7Field("DOE^JANE")', code="M254")
    return separators_of().read(text)


def advise_on_text(keys: tuple[str, ...], function: str, text: str) -> str:
    """Returns advice for an expression that uses a text with HL7 separators at a field that has components, or "".

    See `TreeRules.joined_text`.
    """
    field = _composite_field(".".join(keys))
    if not field:
        return ""
    if function == "hl7":
        source = _composite_field(text)
        hint = f'copy the field itself, as in body.{source}, or write hl7Field(hl7(body, "{text}"))'
        return hint if source else ""
    if function == "==":
        return f'compare one component, or hl7(body, "{field.replace(".", "-")}")' if "^" in text else ""
    if function or field == "MSH.9" or not {"^", "~"} & set(text):
        return ""
    literal = json.dumps(text, ensure_ascii=False)
    return f"write hl7Field({literal}), or set {field}.1 if the separators are part of the value"


@lru_cache(1024)
def _composite_field(path: str) -> str:
    """Returns the HL7 field at the end of a path, such as `PID.5`, if it can have components, and else ""."""
    try:
        keys = numbered_path(TreePath.parse(f"body.{path.replace('-', '.')}", ("body",), choices=True)).path.keys
    except ValueError, MessageError:
        return ""
    if len(keys) < 2 or not SEGMENT_NAME.fullmatch(keys[-2]) or not keys[-1].isdigit():
        return ""
    return "" if data_type_of(*keys[-2:]) in _SINGLE_TYPES else ".".join(keys[-2:])


class CheckedHl7:
    """The function `hl7()` of expressions, which returns the text at a path such as `PID-3`.

    It refuses `hl7(item, "PID-3")` for an item that is another segment. Only the message has the name of a segment.
    """

    wants_scope = True

    def __call__(self, scope: Mapping[str, Any], tree: Any, path: Any) -> Any:
        value = hl7(tree, path)
        if POSITION in tree:
            name = _other_name(scope.get("body"), tree, path[:3])
            if name:
                hint = f'Write hl7(body, "{path:.80}")'
                raise ExpressionError(f"hl7: this segment is {name}, not {path[:3]}. {hint}", code="M254")
        return value


def _other_name(message: Any, segment: Mapping[str, Any], wanted: str) -> str:
    """Returns the name under which a segment object stands in an HL7 message, such as OBX. "" if that is `wanted`, or
    if it is not there.
    """
    if not isinstance(message, Mapping) or any(map(str.isupper, map(str, segment))):
        return ""  # a group is asked for its members
    named = listed(message.get(wanted))
    at = bisect_left(named, _position(segment), key=_position)
    if at < len(named) and named[at] is segment:
        return ""
    names = (name for name, value in message.items() if any(item is segment for item in listed(value)))
    return next((str(name) for name in names if name != wanted and len(str(name)) == 3), "")


def _position(segment: Any) -> int:
    at = segment.get(POSITION) if isinstance(segment, Mapping) else None
    return at if type(at) is int else 0


class Options(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options of the codec `hl7`."""

    format: Literal["hl7"] = "hl7"
    form: Literal["er7", "xml"] = "er7"
    encoding: Encoding | None = None
    """Applies where MSH-18 names none, or always without `use_msh_18`."""
    use_msh_18: bool = True
    many: bool = False
    """Whether the tree has `messages` also for a single message."""
    groups: bool = False
    """Whether the head of a group has its members as keys."""
    newline: Literal["\r", "\r\n", "\n"] | None = None
    """The end of written segments. For reading, "\\r" says that a line feed is always a part of a field."""
    exact: bool = False
    """Whether the spelling of a segment also has its empty ends."""
    tolerate: tuple[Literal["count"], ...] = ()
    file_header: bool = False
    """Whether a batch gets FHS and FTS too."""
    max_size: Size = Size(64_000_000)


class Hl7Codec:
    """Reads and writes HL7 v2."""

    wants_types = True
    whole = True
    """The counts at the end of a batch can make it invalid."""
    personal = (
        "PID",
        "PD1",
        "MRG",
        "NK1",
        "GT1",
        "IN1",
        "IN2",
        "IN3",
        "ROL",
        "PRT",
        "ACC",
        "NTE.3",
        "PV1.7",
        "PV1.8",
        "PV1.9",
        "PV1.17",
        "PV1.19",
        "PV1.50",
        "PV1.52",
        "EVN.5",
        "ORC.10",
        "ORC.11",
        "ORC.12",
        "ORC.14",
        "OBR.10",
        "OBR.16",
        "OBR.17",
        "OBR.28",
        "OBR.32",
        "OBX.16",
        "QRD.8",
        "QPD.3",
        "TXA.5",
        "TXA.9",
        "AIP.3",
        "DG1.16",
        "PR1.8",
        "PR1.11",
        "PR1.12",
        "PV2.13",
        "ORC.19",
        "OBR.33",
        "OBR.34",
        "OBR.35",
        "OBX.25",
        "RXA.10",
        "TXA.10",
        "TXA.11",
        "TXA.22",
        "TXA.23",
        "SCH.12",
        "SCH.13",
        "SCH.16",
        "SCH.20",
        "FT1.20",
        "FT1.21",
        "STF",
        "Z??",
    )

    def __init__(self, options: Options, used: frozenset[str] | None = None) -> None:
        self._options = options
        self._used = used
        self._is_xml = options.form == "xml"
        self._build: TreeBuilder = grouped_tree if options.groups else message_tree
        self._only_cr = options.newline == "\r"
        if self._is_xml:
            self._read_xml = read_xml
            self._write_xml = write_xml
        self._charsets = Charsets(str(options.encoding or "utf-8").removesuffix("-sig"), options.use_msh_18)
        self.media_type = "application/xml" if self._is_xml else Header.MEDIA_TYPE

    def for_paths(self, paths: Collection[str], /) -> Hl7Codec | None:
        """Returns a faster codec that parses only the segments which these paths use, or None if that is not possible.

        It does so only in a body that is one message.
        """
        options = self._options
        if self._is_xml or options.many or options.groups or options.exact:
            return None
        if MESSAGES in paths or any(mark in path[:3] for path in paths for mark in "*?"):
            return None
        return Hl7Codec(options, frozenset(path[:3] for path in paths))

    def decode(self, body: bytes, /) -> Decoded:
        """The tree of one message, or `{"messages": [...]}` with the segments of the envelope."""
        return self._decode(body, many=self._options.many)

    def _decode(self, body: bytes, *, many: bool) -> Decoded:
        check_size(body, self._options.max_size, line=1)
        batch = self._batch_reader()
        if self._is_xml:
            return self._decoded(self._read_xml(body, batch, self._build, many=many))
        body = body if body[:3] == b"MSH" else narrowed(body)
        messages = []
        lines = None
        for block in batch.messages(blocks_of(body, only_cr=self._only_cr), self._charsets):
            if self._used is not None and len(block.raw) == len(body):
                message, lines = read_used_segments(block, self._charsets, self._used)
            else:
                message, lines = self._read_message(block)
            messages.append(message)
        is_single = len(messages) == 1 and not batch.envelope
        return self._decoded(batch.tree(messages, many=many), body, lines if is_single else None)

    def _decoded(self, tree: Any, er7: bytes = b"", lines: Lines | None = None) -> Decoded:
        original = Original(tree, er7, self._charsets if er7 else None, lines, only_cr=self._only_cr)
        return Decoded(tree, memory=original, plain=True, annotate=original.annotate)

    def _part(
        self, tree: Any, raw: bytes, line: int | None, outer: Any, *, is_message: bool, lines: Lines | None = None
    ) -> Part:
        decoded = self._decoded(tree, raw if is_message and not self._is_xml else b"", lines)
        return Part(tree, raw, line, outer, memory=decoded.memory, annotate=decoded.annotate)

    def _batch_reader(self) -> BatchReader:
        return BatchReader(counts="count" not in self._options.tolerate, exact=self._options.exact)

    def _read_message(self, block: Hl7Block) -> tuple[dict[str, Any], Lines | None]:
        return read_message(block, self._charsets, self._build, exact=self._options.exact)

    def decode_part(self, raw: bytes, /) -> Decoded:
        """Reads a part that `parts` has stored: one message, or one segment."""
        if raw[3:4] in (b"|", b"\r") and raw[:3].isalnum() and raw[:3].decode() not in HEADERS:
            lines = Lines(b"", [raw.decode(errors="replace").removesuffix("\r")], [], separators_of())
            return self._decoded(next(read_segments(lines, exact=self._options.exact))[1])
        return self._decode(raw, many=False)

    def encode(self, tree: Any, memory: Any = None, /) -> bytes:
        """Writes a message, a list of messages, or a batch. Unchanged fields keep their text."""
        if not isinstance(memory, (Original, OriginalMessage)):
            memory = Original(None)
        tree = memory.annotate(tree)
        if isinstance(memory, Original) and memory.lacks_segments:
            if not self._is_xml:
                written = self._writer(tree, memory).write_among_unread(tree)
                if written:
                    return written
            tree, memory = memory.completed(tree)
        return self._write_xml(tree) if self._is_xml else self._writer(tree, memory).write(tree)

    def _writer(self, tree: Any, memory: Original | OriginalMessage) -> Writer:
        return Writer(self._charsets_for(memory), self._options.newline, memory.lines_for(tree))

    def _charsets_for(self, memory: Any) -> Charsets:
        """Returns the charsets of the original, unless the options name their own."""
        is_inherited = self._options.encoding is None and self._options.use_msh_18
        original = memory.charsets if is_inherited and isinstance(memory, (Original, OriginalMessage)) else None
        return original or self._charsets

    def encoding_of(self, data: bytes, memory: Any, /) -> str:
        """Returns the encoding of a message that this codec has read or written; "" for a segment or XML."""
        try:
            header = Header.read(data)
        except DecodeError:
            return ""
        return self._charsets_for(memory).encoding(header.field(18).split(header.separators.repetition))

    def memory_of(self, origin: Decoded | Part) -> OriginalMessage:
        """Returns the original HL7 text of `origin`, so that the fields which a map copies from it keep their spelling.

        `origin` can have segments in any format.
        """
        return OriginalMessage(origin.memory if isinstance(origin.memory, Original) else Original(origin.tree))

    def keeps(self, codec: object) -> bool:
        """Whether this codec writes the form that `codec` reads, so that unchanged bytes can be sent as they are."""
        return isinstance(codec, Hl7Codec) and codec._is_xml == self._is_xml

    def parts(self, chunks: Iterable[bytes], path: str, /) -> Iterator[Part | BadPart]:
        """Yields each message, or the segments of one name of a single message."""
        if self.divides(path):
            yield from self._group_parts(chunks, split_name(path))
        elif path not in (MESSAGES, "rows", ""):
            yield from self._segment_parts(self._decode(b"".join(chunks), many=False).tree, path)
        elif self._is_xml:
            tree = self._decode(b"".join(chunks), many=True).tree
            yield from (
                self._part(message, self._write_xml(message), None, tree, is_message=True) for message in tree[MESSAGES]
            )
        else:
            yield from self._message_parts(chunks)

    def _group_parts(self, chunks: Iterable[bytes], name: str) -> Iterator[Part | BadPart]:
        for whole in self.parts(chunks, MESSAGES):
            if isinstance(whole, BadPart):
                yield whole
                continue
            try:
                trees = divided(whole.tree, name)
            except MessageError as error:
                yield BadPart(whole.raw, error, whole.line)
                continue
            lines = whole.memory.lines_for(whole.tree)
            for tree in trees:
                raw = self._write_xml(tree) if self._is_xml else Writer(self._charsets, None, lines).write(tree)
                yield self._part(self.decode_part(raw).tree, raw, whole.line, whole.tree, is_message=True)

    def divides(self, path: str, /) -> bool:
        """Whether a split at this path makes a whole HL7 message of each segment group, as it does with the option
        `groups`.
        """
        return self._options.groups and bool(split_name(path))

    def _message_parts(self, chunks: Iterable[bytes]) -> Iterator[Part | BadPart]:
        batch = self._batch_reader()
        blocks = read_blocks(narrowed_chunks(chunks), int(self._options.max_size), only_cr=self._only_cr)
        for block in batch.messages(blocks, self._charsets):
            outer = {name: listed(batch.envelope[name])[-1] for name in HEADERS if name in batch.envelope}
            try:
                tree, lines = self._read_message(block)
            except DecodeError as error:
                yield BadPart(block.raw, error, block.line)
            else:
                yield self._part(tree, block.raw, block.line, outer, is_message=True, lines=lines)

    def outers(
        self, content: Callable[[], Iterable[bytes]], path: str, fields: Collection[tuple[int, str]], /
    ) -> Iterable[Any] | None:
        """Returns for each message of a split HL7 batch the batch and file headers and trailers around it.

        Returns None if the split is not into messages, or if `fields` has one outside of these segments.
        """
        if self._is_xml or path not in (MESSAGES, "rows", "") or any(name[:3] not in ENVELOPE for _, name in fields):
            return None
        batch = self._batch_reader()
        blocks = read_blocks(narrowed_chunks(content()), int(self._options.max_size), only_cr=self._only_cr)
        deque(batch.messages(blocks, self._charsets), maxlen=0)
        return envelopes({**batch.envelope, MESSAGES: []})

    def _segment_parts(self, tree: dict[str, Any], name: str) -> Iterator[Part]:
        if MESSAGES in tree or name in HEADERS or len(name) != 3 or not name.isupper():
            message = f'"{name}" cannot be split. Split "{MESSAGES}", or segments such as "OBX" of a single message'
            raise DecodeError(message, code="M219", place=f"body.{name}")
        for segment in listed(tree.get(name)):
            fields = {key: value for key, value in segment.items() if key != POSITION}
            raw = write_segment(name, fields, separators_of(), f"body.{name}").encode() + b"\r"
            yield self._part(fields, raw, segment[POSITION], tree, is_message=False)

    def join(self, bodies: Sequence[bytes], envelope: Envelope, /) -> bytes:
        """A batch of these messages. Its header has the sender and the receiver of the first message."""
        if self._is_xml:
            raise EncodeError('a batch is joined in ER7, not with form = "xml"')
        blocks = [block for body in bodies for block in read_blocks([body], len(body))]
        if any(block.name != "MSH" for block in blocks):
            raise EncodeError("only HL7 messages without an envelope can be joined in a batch")
        first = Header.read(blocks[0].raw)
        created = text_of(datetime.fromtimestamp(int(envelope.created), UTC), "")
        head = [*(first.field(number) for number in range(2, 7)), created, "", "", "", control_id_of(envelope.id)]
        lines = [first.line("BHS", *head), *map(with_carriage_returns, blocks), first.line("BTS", str(len(blocks)))]
        if self._options.file_header:
            lines = [first.line("FHS", *head), *lines, first.line("FTS", "1")]
        return b"".join(lines).replace(b"\r", (self._options.newline or "\r").encode())


def open_codec(options: Options, context: Context) -> AbstractAsyncContextManager[Hl7Codec]:
    if options.form == "xml" and (options.encoding or options.newline or not options.use_msh_18):
        raise OptionError("form", "encoding, use_msh_18 and newline have no effect on XML", "leave them out")
    if options.encoding and not "MSH\r".encode(options.encoding).endswith(b"MSH\r"):
        raise OptionError("encoding", f"{options.encoding} is not possible for HL7", "use one that extends ASCII")
    return nullcontext(Hl7Codec(options))


@hook
def esb_codecs() -> list[Component[Any]]:
    return [
        Component(
            kind="codec",
            name="hl7",
            about="HL7 v2 messages and batches, with separators (ER7) or as XML",
            options=Options,
            main="format",
            escapes=lambda field: "" if field.endswith("formatted") else r"\\[FSTRE]\\",
            reach=Reach.nothing,
            reading=frozenset({"many", "groups", "max_size", "exact", "tolerate"}),
            writing=frozenset({"file_header"}),
            joins=True,
            tree=TreeRules(
                calendar_times=True,
                numbered=True,
                messages=MESSAGES,
                of_message=is_of_message,
                envelopes=envelopes,
                repetition=repetition_of,
                resolve=resolve,
                line_fault=line_fault,
                names_in=names_in,
                joined_text=advise_on_text,
                put=put,
                drop=drop,
            ),
            traits=lambda options: ["pure"],
            open=open_codec,
            sample=Sample(body=ADMISSION * 2, media_type=Header.MEDIA_TYPE, parts=MESSAGES),
            example='do = [{ read = "hl7" }, { set = { "body.MSH.5" = \'"LAB"\' } }, { write = "hl7" }]',
        )
    ]


@hook
def esb_functions() -> Mapping[str, Callable[..., Any]]:
    return {
        "hl7": CheckedHl7(),
        "hl7Field": hl7_field,
        "hl7Time": hl7_time,
        "hl7IsoTime": hl7_iso_time,
        "formatHl7Time": format_hl7_time,
    }
