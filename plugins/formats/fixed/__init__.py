"""The codec `fixed`: lines of fixed width, described by a layout file.

Values are texts and exact numbers. A value that does not fit is refused, not cut off. `layout` reads the layout file,
`records` divides a file, `lines` reads and writes one line, `foot` has the trailer. Begin with `FixedCodec` here.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, nullcontext
from itertools import chain, islice
from typing import Any, Literal

from esb_plugins.formats.control_totals import message_for_totals
from esb_plugins.formats.fixed.foot import Foot
from esb_plugins.formats.fixed.layout import Record, read_layout
from esb_plugins.formats.fixed.lines import read_line, write_line
from esb_plugins.formats.fixed.records import RawRecord, TextForm, read_records
from esb_plugins.formats.limits import check_size
from esb_plugins.formats.marked_text import has_other_mark, read_parts
from esb_plugins.formats.scalars import spell_scalar
from msgspec import Struct
from msgspec.structs import replace

from esb import (
    BadPart,
    Component,
    Context,
    CsvDialect,
    Decoded,
    DecodeError,
    EncodeError,
    Encoding,
    Expression,
    LineEncoding,
    OptionError,
    Part,
    Program,
    Reach,
    Sample,
    Size,
    WrittenSize,
    hook,
    rows_of,
    with_charset,
)


class Options(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options of the codec `fixed`."""

    format: Literal["fixed"] = "fixed"
    layout: str
    """The TOML file with the fields."""
    encoding: Encoding = Encoding("utf-8")
    count: Literal["characters", "bytes"] | None = None
    """Whether widths are characters (the default) or bytes."""
    lines: bool = True
    """With false, records follow each other without a line end."""
    short: Literal["error", "pad"] = "error"
    """The handling of a line that lacks its trailing blanks."""
    foot: int = 0
    """Reading: the number of last records that go to `source.foot`."""
    row_count: Expression | None = None
    """Reading: the expected number of rows, as CEL over `source`."""
    counted: list[str] = []
    """Reading: the kinds of records that `row_count` counts; by default all."""
    newline: Literal["\r\n", "\n"] = "\n"
    """The line end for writing."""
    max_size: Size = Size(64_000_000)


class FixedCodec:
    """Reads and writes lines of fixed width. `whole`: the foot is read and checked before the first part is used."""

    wants_types = True

    def __init__(self, options: Options, records: Mapping[str, Record], row_count: Program | None = None) -> None:
        self._options = options
        self._row_count = row_count
        self.whole = bool(options.foot) or row_count is not None
        self._form = TextForm(options.encoding, options.count == "bytes")
        self._records = {
            name: replace(record, begins=self._form.to_units(record.begins)) for name, record in records.items()
        }
        self._width = None if options.lines else max(record.width for record in records.values())
        self.written_size = WrittenSize(row_bytes=min(record.width for record in records.values()))
        self.encoding: str = options.encoding
        self.media_type = with_charset("text/plain", self.encoding)
        is_converted = self.encoding.startswith("utf") or self._form.counts_bytes  # its widths need this encoding
        self._twin = (
            None if is_converted else FixedCodec(replace(options, encoding=Encoding("utf-8")), records, row_count)
        )

    def decode(self, body: bytes, /) -> Decoded:
        """Returns `{"rows": [...]}`. Each row is an object with the names of the layout. `about` has `foot`."""
        if self._twin is not None and has_other_mark(body, self.encoding):
            return self._twin.decode(body)
        check_size(body, self._options.max_size, line=1)
        letters = LineEncoding(self.encoding)
        about: dict[str, Any] = {}
        lines = self._records_of_rows([body], letters, about)
        return Decoded({"rows": [self._read_row(raw, line, letters, has_end) for line, raw, has_end in lines]}, about)

    def decode_part(self, raw: bytes, /) -> Decoded:
        """The row of one line."""
        if self._twin is not None and has_other_mark(raw, self.encoding):
            return self._twin.decode_part(raw[3:])
        return Decoded(
            next(
                self._read_row(row, line, LineEncoding(self.encoding))
                for line, row, _ in read_records([raw], self._form, self._width)
            )
        )

    def encode(self, tree: Any, memory: Any = None, /) -> bytes:
        """Writes `{"rows": [...]}`, a list of rows or one row."""
        rows = rows_of(tree, "fixed width")
        line_end = self._options.newline if self._options.lines else ""
        lines = (
            write_line(row, self._records, self._form, f"body.rows[{at}]") + line_end for at, row in enumerate(rows)
        )
        try:
            return self._form.encode("".join(lines))
        except UnicodeEncodeError as error:
            message = f"U+{ord(error.object[error.start]):04X} is not in {self._options.encoding}"
            raise EncodeError(message, code="M225", place="body.rows") from None

    def keeps(self, codec: object) -> bool:
        """Whether this codec writes the format that `codec` reads, so that unchanged bytes can be sent as they are."""
        return isinstance(codec, FixedCodec) and (codec._options, codec._records) == (self._options, self._records)

    def is_returned(self, head: bytes, /) -> bool:
        return any(CsvDialect.without_reason(line) != line for line in head.decode("latin-1").splitlines()[:1])

    def parts(self, chunks: Iterable[bytes], path: str, /) -> Iterator[Part | BadPart]:
        """Yields each row. A line that does not match the layout is a BadPart. A wrong foot raises DecodeError."""
        if self._twin is None:
            return self._read_parts(chunks, path)
        return read_parts(chunks, path, self.encoding, self._read_parts, self._twin.parts)

    def _read_parts(self, chunks: Iterable[bytes], path: str) -> Iterator[Part | BadPart]:
        if path not in ("rows", ""):
            raise DecodeError(f'there are only "rows" to split, not "{path}"', code="M219", place=f"body.{path}")
        outer: dict[str, Any] = {"rows": []}
        letters = LineEncoding(self.encoding)
        about: dict[str, Any] = {}
        for line, raw, has_end in self._records_of_rows(chunks, letters, about):
            try:
                tree = self._read_row(raw, line, letters, has_end)
                yield Part(tree=tree, raw=raw, line=line, outer=outer, about=about)
            except DecodeError as error:
                yield BadPart(raw, error, line)

    def _records_of_rows(
        self, chunks: Iterable[bytes], letters: LineEncoding, about: dict[str, Any]
    ) -> Iterator[RawRecord]:
        """Yields the records before the file's trailer, and then adds the trailer to `about` as `foot`.

        Rejected rows that a user has put back have no trailer.
        """
        options = self._options
        stream = read_records(letters.watch(chunks), self._form, self._width)
        first = list(islice(stream, 1))
        records = self._restore_records(chain(first, stream))
        if not self.whole or any(self.is_returned(raw) for _, raw, _ in first):
            if options.foot:
                about["foot"] = []
            yield from records
            return
        foot = Foot(options.foot, self._records, self._form)
        yield from foot.cut_off(records)
        if options.foot:
            about["foot"] = [self._read_foot(record, letters) for record in foot.records]
        if self._row_count is None:
            foot.check_is_no_row(pad=options.short == "pad")
        else:
            foot.check_count(self._row_count, message_for_totals(about, self), options.counted)

    def _read_foot(self, record: RawRecord, letters: LineEncoding) -> str | dict[str, str]:
        """Reads one trailer record: as a text, or as its fields if the layout has several record types.

        The fields are strings: `source` keeps no types.
        """
        line, raw, has_end = record
        if "" in self._records:
            return self._form.from_units(self._form.decode(raw, line, letters)).rstrip("\r\n")
        fields = self._read_row(raw, line, letters, has_end)
        return {name: _as_text(value) for name, value in fields.items()}

    def _restore_records(self, records: Iterable[RawRecord]) -> Iterator[RawRecord]:
        """Yields the numbered records, and restores each rejected line that was put back.

        Such a line loses the line number and the reason behind it.
        """
        widths = {record.width for record in self._records.values()}
        for line, raw, has_end in records:
            if len(raw) not in widths and b"line " in raw:
                yield line, CsvDialect.without_reason(raw.decode("latin-1")).encode("latin-1"), has_end
            elif len(raw) in widths or raw.strip():
                yield line, raw, has_end

    def _read_row(self, raw: bytes, line: int, letters: LineEncoding, has_end: bool = True) -> dict[str, Any]:
        text = self._form.decode(raw, line, letters)
        if self._options.count is None and len(raw) > len(text):
            self._refuse_width_in_bytes(raw, text, line)
        return read_line(text, line, self._records, self._form, self._options.short == "pad", has_end=has_end)

    def _refuse_width_in_bytes(self, raw: bytes, text: str, line: int) -> None:
        """Raises DecodeError for a line that is short in characters, but not in bytes: its sender counts bytes."""
        widths = {record.width for record in self._records.values() if text.startswith(record.begins)}
        if any(len(text) < width <= len(raw) for width in widths):
            message = (
                f"line {line} has {len(text)} characters and {len(raw)} bytes, "
                f"but the layout has {max(widths)}. If the sender "
                'counts bytes, write count = "bytes", else count = "characters"'
            )
            raise DecodeError(message, code="M387", line=line)


def _as_text(value: Any) -> str:
    if value is None:
        return ""
    return value if isinstance(value, str) else spell_scalar(value)


def open_codec(options: Options, context: Context) -> AbstractAsyncContextManager[FixedCodec]:
    records = read_layout(context.resource(options.layout))
    if not options.lines and len({record.width for record in records.values()}) > 1:
        raise OptionError("lines", "records of different widths need line ends", code="E385")
    if options.count == "bytes":
        _check_bytes(options, records)
    _check_foot(options, records)
    row_count = None if options.row_count is None else context.expression(options.row_count)
    return nullcontext(FixedCodec(options, records, row_count))


def _check_foot(options: Options, records: Mapping[str, Record]) -> None:
    if options.foot < 0:
        raise OptionError("foot", "must be 0 or more")
    if options.counted and options.row_count is None:
        raise OptionError("counted", "nothing is counted without row_count", "add row_count")
    for kind in options.counted:
        if kind not in records:
            raise OptionError("counted", f"the layout has no [record.{kind}]", "name kinds of the layout")


def _check_bytes(options: Options, records: Mapping[str, Record]) -> None:
    if "\n".encode(options.encoding) != b"\n":
        raise OptionError("count", f"{options.encoding} has no widths in bytes", 'write count = "characters"')
    if not all(field.pad.isascii() for record in records.values() for field in record.field):
        raise OptionError("count", "a pad with several bytes does not fill up a field", "use an ASCII character as pad")


@hook
def esb_codecs() -> list[Component[Any]]:
    return [
        Component(
            kind="codec",
            name="fixed",
            about="Records with fields of fixed width, described by a layout file",
            options=Options,
            main="format",
            reach=lambda options: Reach(reads=[options.layout]),
            traits=lambda options: ["pure", "rows"],
            source_fields=lambda options: ["foot"] if options.foot else [],
            reading=frozenset({"max_size", "short", "foot", "row_count", "counted"}),
            writing=frozenset({"newline"}),
            open=open_codec,
            sample=Sample(
                body=b"A-1 002\nA-2 010\n",
                parts="rows",
                files={
                    "maps/stock.toml": 'field = [{ name = "id", width = 4 }, { name = "qty", width = 3, type = "int" }]'
                },
            ),
            example='do = [{ read = "fixed", layout = "maps/stock.toml" }, { write = "json" }]',
        )
    ]
