"""Reads and writes EDIFACT and X12 as trees.

A body is `{"messages": [...], "faults": [...]}`. Each message has the fields of its own head, `interchange` and `group`
with the fields of its envelopes, and `segments`. So a part of a split is complete by itself.
"""

from codecs import BOM_UTF8
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime, tzinfo
from functools import lru_cache
from typing import Any, NamedTuple

import msgspec
from esb_plugins.formats.edi.control_numbers import remove_numbers
from esb_plugins.formats.edi.options import EdifactOptions, X12Options
from esb_plugins.formats.edi.paths import make_reference
from esb_plugins.formats.edi.reader import Unit, read_units
from esb_plugins.formats.edi.scanner import Style
from esb_plugins.formats.edi.spelling import read_spelling, respell
from esb_plugins.formats.edi.standards import STANDARDS, UNCOUNTED
from esb_plugins.formats.edi.writer import Line, TreeWriter, envelope_writer, join_lines, write_tree
from esb_plugins.formats.marked_text import narrowed, narrowed_chunks
from msgspec.structs import replace

from esb import BadPart, Decoded, DecodeError, EncodeError, Envelope, Part, with_charset, with_decimal_mark

_OF_ONE_SENDING = ("reference", "date", "time")
"""The fields of heads that are generated anew for a batch."""


class Original(NamedTuple):
    """The bytes and the tree of a body as it was read, so that a write can keep what has not changed.

    `fingerprint` is that of the tree at that time.
    """

    tree: Any
    raw: bytes
    style: Style
    options: EdifactOptions | X12Options
    fingerprint: int | None
    is_part: bool

    def intact(self) -> Original:
        """Returns the EDI body as it came: this object, or a new read if a plugin has changed its tree in place."""
        if self.fingerprint is not None and _fingerprint(self.tree) == self.fingerprint:
            return self
        codec = EdiCodec(self.options)
        original: Original = (codec.decode_part if self.is_part else codec.decode)(self.raw).memory
        return original


def _with_comma(value: Any) -> Any:
    """Tags each text with a comma in a tree as having a decimal comma. EDIFACT has no separator of thousands, so 1.250
    stays a fraction.
    """
    if type(value) is list:
        return [item if type(item) is str and "," not in item else _with_comma(item) for item in value]
    return (
        {key: _with_comma(item) for key, item in value.items()}
        if type(value) is dict
        else with_decimal_mark(value, ",")
    )


def message_tree(message: Unit) -> dict[str, Any]:
    """Returns the tree of one message, with the fields of its envelopes."""
    envelopes = {unit.level.name: dict(unit.fields) for unit in message.envelopes}
    faults = [fault.text for fault in message.faults]
    segments = message.segments
    if message.head.style.separators.decimal_mark == ",":
        segments = _with_comma(segments)
    return {**message.fields, **envelopes, "segments": segments, "faults": faults}


def _fingerprint(tree: Any) -> int | None:
    """Returns a hash of a tree, by which a later change is found.

    None for a tree with a value that cannot be encoded.
    """
    try:
        return hash(msgspec.msgpack.encode(tree, enc_hook=str))
    except TypeError, ValueError, OverflowError, RecursionError:
        return None


class EdiCodec:
    """Reads and writes EDIFACT or X12."""

    wants_types = True
    whole = True
    personal = (
        "NAD.3",
        "NAD.4",
        "NAD.5",
        "NAD.6",
        "NAD.8",
        "CTA.2",
        "COM",
        "FII.2",
        "FTX.4",
        "PNA",
        "ADR",
        "N1.2",
        "N2",
        "N3",
        "N4.1",
        "N4.3",
        "NM1",
        "PER",
        "DMG",
        "NTE.2",
        "MSG",
    )

    def __init__(self, options: EdifactOptions | X12Options, zone: tzinfo = UTC) -> None:
        self._options = options
        self._zone = zone
        self._standard = STANDARDS[options.format]
        self.media_type = with_charset(self._standard.media_type, options.encoding)

    def decode(self, body: bytes, /) -> Decoded:
        """Reads a body as `{"messages": [...], "faults": [...]}`. Raises DecodeError for the first fault that is not
        tolerated.
        """
        if len(body) > self._options.max_size:
            text = (
                f"the document has over {self._options.max_size} bytes (option max_size). "
                "Split it directly after the read"
            )
            raise DecodeError(text, code="M215", line=1)
        body = narrowed(body)
        units = list(read_units([body], self._standard, self._options))
        if refusals := [fault for unit in units for fault in unit.refusals(self._options)]:
            raise min(refusals, key=lambda fault: fault.number).error()
        tree = {
            "messages": [message_tree(unit) for unit in units if unit.level is self._standard.message],
            "faults": [fault.text for unit in units for fault in unit.faults],
        }
        return Decoded(tree, memory=self._original(tree, body, units[0], is_part=False), plain=True)

    def decode_part(self, raw: bytes, /) -> Decoded:
        """Reads a stored part, an interchange with one message, and returns the tree of that message."""
        units = list(read_units([raw], self._standard, self._options))
        for fault in (fault for unit in units for fault in unit.refusals(self._options)):
            raise fault.error()
        messages = [unit for unit in units if unit.level is self._standard.message]
        if len(messages) != 1:
            raise DecodeError(f"a part has one message, this one has {len(messages)}", line=1)
        tree = message_tree(messages[0])
        return Decoded(tree, memory=self._original(tree, raw, messages[0], is_part=True), plain=True)

    def parts(self, chunks: Iterable[bytes], path: str, /) -> Iterator[Part | BadPart]:
        """Yields each message in an interchange of its own. A fault of a group or an interchange ends the parts."""
        if path != "messages":
            text = f'there are only "body.messages" to split, not "{path or "body"}"'
            raise DecodeError(text, code="M219", place=f"body.{path}".rstrip("."))
        outer: dict[str, Any] = {"messages": [], "faults": []}
        wrapping = lru_cache(maxsize=1)(self._wrapping)
        for unit in read_units(narrowed_chunks(chunks), self._standard, self._options):
            is_message = unit.level is self._standard.message
            envelopes = unit.envelopes if is_message else [unit]
            for envelope in envelopes:
                for fault in envelope.refusals(self._options):
                    raise fault.error()
            if is_message:
                head, foot = wrapping(unit.parent, unit.head.tag != self._standard.lone)
                yield self._part(unit, head + "".join(unit.raw).encode("latin-1") + foot, outer)

    def encode(self, tree: Any, memory: Any = None, /) -> bytes:
        """Writes a tree as interchanges. With the option `counter` their control numbers are placeholders, which the
        counters fill in later.
        """
        written = self._write(tree, memory)
        return remove_numbers(self._standard, written) if self._options.counter else written

    def _write(self, tree: Any, memory: Any) -> bytes:
        """Writes a tree in the spelling of the body that it was read from, as far as possible.

        A tree that has not changed gives the bytes that were read, unless an option asks for another style. In a
        changed tree this holds for all that is the same.
        """
        if not isinstance(memory, Original):
            return write_tree(tree, self._standard, self._options, zone=self._zone)
        options = self._options
        is_same_style = options.separators is options.newline is None and options.encoding in (
            None,
            memory.style.encoding,
        )
        if not is_same_style:
            return write_tree(tree, self._standard, options, memory.style, self._zone)
        memory = memory.intact()
        return memory.raw if tree is memory.tree or tree == memory.tree else self._changed(tree, memory)

    def encoding_of(self, data: bytes, memory: Any, /) -> str:
        """Returns the encoding that an option or the original gives; "" if a new UNB declares it."""
        is_inherited = isinstance(memory, Original) and (self._options.format == "x12" or data == memory.raw)
        return self._options.encoding or (memory.style.encoding if is_inherited else "")

    def _changed(self, tree: Any, memory: Original) -> bytes:
        """Writes a changed tree, and keeps the original bytes of all that is unchanged.

        Most bodies are spelled as the writer spells them. Only the others are scanned again.
        """
        standard = self._standard
        options = self._options
        if memory.raw.startswith(BOM_UTF8):
            options = replace(options, encoding=memory.style.encoding)
        writer = TreeWriter(standard, options, self._zone)

        def old_lines(styles: Sequence[Style]) -> list[Line]:
            try:
                return writer.lines(memory.tree, styles)
            except EncodeError:  # the change may correct the value that cannot be written
                return []

        old = old_lines([memory.style])
        if join_lines(old) == memory.raw:
            return join_lines(writer.lines(tree, [memory.style]))
        read = read_spelling(memory.raw, standard, memory.options)
        styles = [item.style for item in read if item.tag == standard.interchange.head]
        old = old if len(styles) == 1 else old_lines(styles)
        return respell(standard, read, old, writer.lines(tree, styles))

    def keeps(self, codec: object) -> bool:
        """Returns False: `encode` decides itself whether the original bytes are sent, because the bytes of a part that
        was taken from a tree are JSON.
        """
        return False

    def join(self, bodies: Sequence[bytes], envelope: Envelope, /) -> bytes:
        """One interchange with the messages of all bodies. They keep their references if these differ."""
        decoded = [self.decode(body) for body in bodies]
        messages = [message for item in decoded for message in item.tree["messages"]]
        if not all(item.tree["messages"] for item in decoded):
            raise EncodeError("an interchange has no message")
        first = _lasting(messages[0]["interchange"])
        for other in (_lasting(message["interchange"]) for message in messages):
            if names := [name for name in first | other if first.get(name) != other.get(name)]:
                raise EncodeError(f"the interchanges differ in {', '.join(names)}")
        is_counted = envelope.counter or any(item["interchange"]["reference"] == UNCOUNTED for item in messages)
        reference = UNCOUNTED if is_counted else make_reference(envelope.id, self._standard.reference_digits)
        head = {**first, "reference": reference, "date": datetime.fromtimestamp(envelope.created, UTC)}
        renumbered = {} if len({message["reference"] for message in messages}) == len(messages) else {"reference": ""}
        joined = [
            {**message, **renumbered, "interchange": head, "group": message.get("group") and _lasting(message["group"])}
            for message in messages
        ]
        return write_tree({"messages": joined}, self._standard, self._options, decoded[0].memory.style, self._zone)

    def _original(self, tree: Any, raw: bytes, first: Unit, *, is_part: bool) -> Original:
        return Original(tree, raw, first.head.style, self._options, _fingerprint(tree), is_part)

    def _part(self, message: Unit, raw: bytes, outer: Any) -> Part | BadPart:
        tree = message_tree(message)
        for fault in message.refusals(self._options):
            return BadPart(raw, fault.error(), message.head.line, tree)
        return Part(tree, raw, message.head.line, outer, memory=self._original(tree, raw, message, is_part=True))

    def _wrapping(self, parent: Unit, is_counted: bool) -> tuple[bytes, bytes]:
        """Returns the envelope bytes before and after one EDI message that make it an interchange of its own.

        The headers are as they came, and the trailers count only this message.
        """
        style = parent.head.style
        envelopes = [*parent.envelopes, parent]
        writer = envelope_writer(self._standard, style)
        count = int(is_counted)
        feet = [writer.write([unit.level.foot, count, unit.fields["reference"]], "body") for unit in envelopes]
        heads = "".join(unit.head.raw for unit in envelopes)
        return heads.encode("latin-1"), style.newline.encode() + b"".join(reversed(feet))


def _lasting(head: Mapping[str, str]) -> dict[str, str]:
    """Returns an EDI envelope header without its reference, date and time, which differ with each sending."""
    return {name: value for name, value in head.items() if name not in _OF_ONE_SENDING}
