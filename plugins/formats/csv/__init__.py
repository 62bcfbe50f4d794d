"""The codec `csv`, which reads and writes rows by column name.

No types are guessed, and a row of the wrong length is an error with its line. A record is a list of cells as
`esb.CsvReader` finds it in the text. A row is a record between the header and the foot, with its values by column. Read
in this order:

1. This file has the three parts of every plugin: `Options`, the class `CsvCodec`, and the hook `esb_codecs`.
2. `read_options.py` and `rows.py`: the input and the output of the reader.
3. `row_reader.py`: turns records into rows, with the small functions of `records.py`.
4. `header.py` checks the names of the columns, and `cell_values.py` gives the cells their types.
5. `writer.py`: writes rows.

The other modules have one topic each:

- A file shows its own encoding, delimiter or title: `file_form.py`.
- A number or a date can be read in two ways: `doubted_spellings.py`, `unclear_points.py`.
- A file is a lookup or another table of the configuration: `table.py`.
- A row has a value behind the last name of the header: `nameless_end.py`.
- A user has corrected rejected rows and put them back: `returned_rows.py`.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from copy import copy
from datetime import tzinfo
from typing import Any, Final, Literal

from esb_plugins.formats.control_totals import check_total, message_for_totals
from esb_plugins.formats.csv.file_form import describe_form, find_form, find_part_form
from esb_plugins.formats.csv.part_header import PartHeader
from esb_plugins.formats.csv.read_options import SAMPLE_BYTES, ReadOptions
from esb_plugins.formats.csv.returned_rows import find_returned_form
from esb_plugins.formats.csv.row_reader import RowReader
from esb_plugins.formats.csv.rows import Row, values_of
from esb_plugins.formats.csv.writer import WriteOptions, Writer
from msgspec import Struct
from msgspec.structs import replace

from esb import (
    BadPart,
    Component,
    Context,
    CsvDialect,
    DateFormat,
    Decoded,
    DecodeError,
    Encoding,
    Expression,
    FieldType,
    Mark,
    OptionError,
    Part,
    Program,
    Reach,
    Sample,
    Size,
    Trait,
    TreeRules,
    WrittenSize,
    hook,
    rows_of,
    with_charset,
)

_CHUNK_BYTES: Final = 262_144


class Options(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """How CSV is read and written."""

    format: Literal["csv"] = "csv"
    delimiter: str | None = None
    """`delimiter`, `quote` and `escape` are single characters; "" is none. Without `delimiter` a read takes that of
    the header, and a write a comma."""
    quote: str = '"'
    escape: str = ""
    lone_escape: Literal["keep", "drop"] | None = None
    """An escape before an ordinary character belongs to the value, or is dropped."""
    spaces: Literal["header", "keep", "skip"] = "header"
    """Whether spaces after a delimiter belong to the cell. With "header" they do, unless the header has them after each
    delimiter."""
    encoding: Encoding | None = None
    """By default UTF-8. For a read, a byte order mark wins."""
    header: bool | Literal["once", "each"] = True
    """Whether the first line has the column names. A target that joins bodies writes that line once, and with "each"
    it repeats the line. "once" needs such a target."""
    columns: list[str] = []
    """Reading: the names that the header must have, or the names for a file without a header. Writing: the columns in
    their order."""
    row_names: str = ""
    """Reading: the name of a first column that the header does not name."""
    skip_first: int | None = None
    """Reading: the number of lines that are skipped first; by default those of a title."""
    head: int = 0
    """Reading: the number of records after the skipped lines that go to `source.head`."""
    foot: int | None = None
    """Reading: the number of last records that go to `source.foot`. With 0 the last record is certainly a row."""
    comment: str = ""
    """Lines that begin with this text are skipped."""
    blank: Literal["skip", "error"] = "skip"
    """Reading: the handling of blank lines."""
    short: Literal["error", "pad"] = "error"
    """Reading: the handling of rows whose last cells are missing."""
    null: str | None = None
    """The unquoted word for null."""
    count: Expression | None = None
    """Reading: the expected number of rows, as CEL over `source`."""
    sum: dict[str, Expression] = {}
    """Reading: the expected sums of columns, as CEL over `source`."""
    max_row: Size = Size(4_000_000)
    """Reading: the most characters of a record."""
    max_size: Size = Size(64_000_000)
    """Reading: the largest document that is read as a whole."""
    newline: Literal["\r\n", "\n", "\r"] = "\r\n"
    """Writing: the line end."""
    unmappable: Literal["error", "replace"] = "error"
    """Writing: the handling of characters that the encoding does not have."""
    decimal: Mark = ""
    """The decimal mark, by default a point."""
    types: dict[str, FieldType] = {}
    """Reading: the types of columns."""
    true: str = "true"
    """`true` and `false` are the words for these values, also for reading columns of the type bool."""
    false: str = "false"
    dates: DateFormat | None = None
    """The format of days and times, as in `formatDate`, also for reading columns of the type date."""
    formula: Literal["text", "keep", "quote", "refuse"] | None = None
    """Reading: a cell `="00123"` is the text `00123`, except with "keep". Writing: the handling of texts that a
    spreadsheet would run as a formula; "text" and "keep" write them unchanged. None holds the message."""


class CsvCodec:
    """Reads and writes CSV.

    The bus also uses these attributes:

    - `whole` says that the foot must be read, and the totals checked, before the first part is used.
    - `decimal_mark` says how `decimal(x)` reads the texts of a file. It is "?" if 1.234 can be thousands.
    - `dialect` is the `Message.dialect` of a body that this codec has written.
    """

    wants_types = True

    def __init__(
        self, options: Options, count: Program | None, sums: Mapping[str, Program], zone: tzinfo | None = None
    ) -> None:
        delimiter = options.delimiter or ","
        encoding = options.encoding or Encoding("utf-8")
        dialect = CsvDialect(
            delimiter=delimiter,
            quote=options.quote,
            escape=options.escape,
            skip_spaces=options.spaces == "skip",
            lone_escape=options.lone_escape or "",
            null=options.null,
        )
        self._options = options
        self._effective_options = replace(
            options,
            delimiter=delimiter,
            encoding=encoding,
            skip_first=options.skip_first or 0,
            foot=options.foot or None,
            formula=options.formula or "text",
        )
        self._count_total = count
        self._sum_totals = sums
        self._has_totals = count is not None or bool(sums)
        self.whole = self._has_totals or bool(options.foot)
        self.encoding: str = encoding
        self.columns = tuple(options.columns)
        self.written_size = WrittenSize(row_bytes=len(self.columns))
        self.decimal_mark = options.decimal or ("" if delimiter == "," else "?")
        self.dialect = dialect
        self.media_type = with_charset("text/csv; header=present" if options.header == "once" else "text/csv", encoding)
        self._read_options = _read_options(options, dialect, self.decimal_mark)
        self._part_header: PartHeader | None = None
        self.typed_value = self._read_options.typed_by_mark
        self._writer = Writer(
            WriteOptions(
                dialect=dialect,
                encoding=encoding,
                header=bool(options.header),
                columns=tuple(options.columns),
                newline=options.newline,
                replace_unmappable=options.unmappable == "replace",
                decimal=options.decimal or ".",
                null=options.null,
                true=options.true,
                false=options.false,
                dates=options.dates,
                zone=zone,
                formula="keep" if options.formula == "text" else options.formula,
                comment=options.comment,
            )
        )

    def with_columns(self, named: frozenset[str], /) -> CsvCodec:
        """Returns a copy of the codec that knows the columns which the route names, and finds them in any letter
        case."""
        codec = copy(self)
        codec._read_options = replace(self._read_options.with_names(named), of_route=named)
        return codec

    def decode(self, body: bytes, /) -> Decoded:
        """Reads a whole file as `{"rows": [...]}`, where each row is an object with a value for each column.

        The `about` of the result has `head` and `foot`. Raises DecodeError at the first invalid row.
        """
        if len(body) > self._options.max_size:
            raise DecodeError(
                f"the document has over {self._options.max_size} (option max_size)", code="M215", offset=0
            )
        reader = RowReader(self._read_options, _split_body(body))
        rows = values_of(reader.blocks())
        about = {"head": reader.head, "foot": reader.foot}
        self._check_totals(reader, about)
        return Decoded(
            {"rows": rows}, about, memory=tuple(reader.columns), found_mark=reader.found_mark, refusal=reader.refusal
        )

    def decode_part(self, raw: bytes, /) -> Decoded:
        """Reads a stored part, which consists of the header and one row."""
        return self._decode_row(raw, is_original=False)

    def decode_original(self, raw: bytes, /) -> Decoded:
        """Reads a stored part that may have values in nameless last columns, and leaves those values out."""
        return self._decode_row(raw, is_original=True)

    def _decode_row(self, raw: bytes, *, is_original: bool) -> Decoded:
        reader = RowReader(find_part_form(raw, self._read_options), [raw], is_part=True, is_original=is_original)
        reader.part_header = self._part_header
        rows = values_of(reader.blocks())
        self._part_header = reader.part_header
        if len(rows) != 1:
            raise DecodeError(f"a part is one row, not {len(rows)}", code="M217", line=1)
        return Decoded(rows[0], found_mark=reader.found_mark, refusal=reader.refusal)

    def encode(self, tree: Any, memory: Any = None, /) -> bytes:
        """Writes `{"rows": [...]}`, a list of rows or one row. `memory` are the columns that were read: the header of a
        document without rows."""
        columns = memory if isinstance(memory, tuple) else ()
        if columns and self._options.header == "once" and self._has_no_columns(tree):
            return b""  # nothing to append
        return self._writer.write(tree, columns)

    def head(self, tree: Any, /) -> bytes:
        """Returns the CSV header line if the option `header` is "once", and else b""."""
        return self._writer.head(tree) if self._options.header == "once" and not self._has_no_columns(tree) else b""

    def _has_no_columns(self, tree: Any) -> bool:
        """Returns whether neither the options nor a first row name any columns."""
        return not self.columns and not rows_of(tree, "CSV")

    def keeps(self, codec: object) -> bool:
        """Returns whether this codec writes the format that `codec` reads, so that unchanged bytes can be sent as they
        are."""
        return isinstance(codec, CsvCodec) and codec._effective_options == self._effective_options

    def has_other_form(self, raw: bytes, /) -> bool:
        """Returns whether a body shows another encoding, delimiter or title than the options give."""
        return find_form(raw, self._read_options) != self._read_options

    def describe_form(self, raw: bytes, /) -> str:
        """Returns, as TOML, the options that would declare the delimiter, encoding and title lines detected in a
        body.
        """
        return describe_form(raw, self._read_options)

    def find_joining(self, raw: bytes | None, /, *, is_part: bool) -> tuple[str, CsvDialect]:
        """Returns the `Message.joining` and the `Message.dialect` of a body that this codec has read.

        `raw` is None if the body has changed, so that this codec writes it.
        """
        if not self._options.header:
            return "rows", self.dialect
        if raw is None:
            return "header", self.dialect
        form = find_part_form(raw, self._read_options) if is_part else find_form(raw, self._read_options)
        if not is_part and (form.skip_first or form.head or form.foot or form.comment):
            return "", self.dialect
        first_line = raw[:SAMPLE_BYTES].decode(form.encoding, "replace").partition("\n")[0]
        has_spaces = form.spaces_as_header and form.dialect.has_spaces(first_line)
        return "header", form.dialect._replace(skip_spaces=form.dialect.skip_spaces or has_spaces)

    def is_returned(self, head: bytes, /) -> bool:
        """Returns whether a file with this beginning consists of rejected rows that a user has put back."""
        return find_returned_form(head, self._read_options) is not None

    def parts(self, chunks: Iterable[bytes], path: str, /) -> Iterator[Part | BadPart]:
        """Yields each row; an invalid one is a BadPart. Raises DecodeError at the end when a control total differs."""
        if path not in ("rows", ""):
            raise DecodeError(f'CSV has only "rows" to split, not "{path}"', code="M219", place=f"body.{path}")
        reader = RowReader(self._read_options, chunks, by_line=True)
        outer: dict[str, Any] = {"rows": []}
        about: dict[str, Any] = {"head": reader.head} if self._options.foot else {"head": reader.head, "foot": []}
        encoding = self.encoding
        errors = "surrogateescape" if reader.encoding == encoding or encoding.startswith("utf") else "strict"
        for row in reader.rows():
            raw = _encode_part(reader.header_text + row.text, encoding, errors)
            if isinstance(row, Row):
                original = _encode_part(reader.header_text + row.original, encoding, errors) if row.original else b""
                yield Part(
                    tree=row.values,
                    raw=raw,
                    line=row.line,
                    outer=outer,
                    about=about,
                    found_mark=reader.found_mark,
                    refusal=row.refusal,
                    original=original,
                )
            else:
                yield BadPart(raw, row.error, line=row.line, tree=row.values)
        about["foot"] = reader.foot
        self._check_totals(reader, about)

    def _check_totals(self, reader: RowReader, about: Mapping[str, Any]) -> None:
        """Raises DecodeError when a control total differs from the rows."""
        if not self._has_totals or reader.lacks_totals:
            return
        message = message_for_totals(about, self)
        if self._count_total is not None:
            check_total("rows", self._count_total.evaluate(message), reader.row_count, "count")
        fault = reader.first_fault
        hint = "" if fault is None else f". The invalid line {fault.line} is not in the sum: {fault}"
        for column, program in self._sum_totals.items():
            expected = program.evaluate(message)
            check_total(
                f'the sum of "{column}"', expected, actual=reader.sums[column], place=f"sum.{column}", hint=hint
            )


def _read_options(options: Options, dialect: CsvDialect, mark: str) -> ReadOptions:
    """Derives the settings of the reader from the options of the codec."""
    return ReadOptions(
        dialect=dialect,
        encoding=options.encoding or "utf-8",
        header=bool(options.header),
        columns=tuple(options.columns),
        finds_delimiter=bool(options.header) and options.delimiter is None,
        assumes_comma=options.delimiter is None,
        finds_title=bool(options.header) and options.skip_first is None and not (options.head or options.row_names),
        row_names=options.row_names,
        has_totals=options.count is not None or bool(options.sum),
        skip_first=options.skip_first or 0,
        head=options.head,
        foot=options.foot,
        comment=options.comment,
        skip_blank=options.blank == "skip",
        pad=options.short == "pad",
        null=options.null,
        decimal=options.decimal,
        mark=mark,
        types=options.types,
        booleans={"1": True, "0": False, options.true.lower(): True, options.false.lower(): False},
        dates=() if options.dates is None else (options.dates,),
        max_row=int(options.max_row),
        sums=tuple(options.sum),
        keeps_spaces=options.spaces == "keep",
        spaces_as_header=options.spaces == "header",
        text_formulas=options.formula != "keep",
    ).with_names([*options.columns, *options.types, *options.sum, options.row_names])


def _encode_part(text: str, encoding: str, errors: str) -> bytes:
    """Encodes a row with its header. If its file had a byte order mark, and `encoding` lacks a letter, the part gets a
    mark too."""
    try:
        return text.encode(encoding, errors)
    except UnicodeEncodeError:
        return text.encode("utf-8-sig", "surrogateescape")


def _split_body(body: bytes) -> Sequence[bytes]:
    """Splits a large body into chunks, so that its whole text is not in memory twice."""
    if len(body) <= _CHUNK_BYTES:
        return [body]
    return [body[start : start + _CHUNK_BYTES] for start in range(0, len(body), _CHUNK_BYTES)]


def open_codec(options: Options, context: Context) -> AbstractAsyncContextManager[CsvCodec]:
    """Checks the options, compiles the control totals and opens the codec. Raises OptionError."""
    _check_characters(options)
    for name in ("skip_first", "head", "foot"):
        if (getattr(options, name) or 0) < 0:
            raise OptionError(name, "must be 0 or more")
    if not options.header and not options.columns:
        raise OptionError("header", "without a header the columns must be named", 'write columns = ["id", "name"]')
    if options.row_names and not options.header:
        raise OptionError("row_names", "without a header, columns names the first column too", "remove row_names")
    if len(set(options.columns)) < len(options.columns) or not all(name.strip() for name in options.columns):
        raise OptionError("columns", "a column has no name, or two have the same")
    for name in ("sum", "types"):
        for column in getattr(options, name):
            if options.columns and column not in options.columns:
                raise OptionError(name, f'there is no column "{column}"', f"columns are {', '.join(options.columns)}")
    count = None if options.count is None else context.expression(options.count)
    sums = {column: context.expression(text) for column, text in options.sum.items()}
    return nullcontext(CsvCodec(options, count, sums, context.zone))


def _check_characters(options: Options) -> None:
    """Raises OptionError unless the delimiter, the quote and the escape are usable and differ from each other."""
    delimiter = "," if options.delimiter is None else options.delimiter
    if len(delimiter) != 1 or delimiter in "\r\n\0":
        raise OptionError("delimiter", f"{options.delimiter!r} is not one character", 'write ";" or "\\t"')
    seen = {delimiter}
    for name, character in (("quote", options.quote), ("escape", options.escape)):
        if len(character) > 1 or character in ("\r", "\n", "\0", " "):
            raise OptionError(name, f"{character!r} must be one character or empty")
        if character in seen:
            raise OptionError(name, f"{character!r} is already used for another option")
        seen.update(character)


def _traits(options: Options) -> Iterable[Trait]:
    """Yields the properties of the codec with these options, on which the bus and `esb check` act."""
    yield from ("rows", "delimited")
    if not options.types:
        yield "texts"
    if options.decimal:
        yield "own numbers"
    if options.header in (True, "each") and not options.columns:
        yield "inferred columns"


@hook
def esb_codecs() -> list[Component[Any]]:
    """Declares the codec `csv`."""
    return [
        Component(
            kind="codec",
            name="csv",
            about="CSV with fields by column name. Values are strings unless `types` names their type",
            options=Options,
            main="format",
            path_options={"types": "fields"},
            escapes=lambda field: '^""$',
            source_fields=lambda options: ["head", "foot"],
            reach=Reach.nothing,
            traits=lambda options: ["pure", *_traits(options)],
            tree=TreeRules(only_texts=True, flat=True),
            reading=frozenset(
                {
                    "row_names",
                    "skip_first",
                    "head",
                    "foot",
                    "blank",
                    "short",
                    "count",
                    "sum",
                    "types",
                    "max_row",
                    "max_size",
                }
            ),
            writing=frozenset({"newline", "unmappable"}),
            open=open_codec,
            heads=lambda options: options.header == "once",
            sample=Sample(body=b'id;note\r\n\xc4-1;"a;b"\r\nA-2;NULL\r\n', parts="rows"),
            example='do = [{ read = "csv", delimiter = ";", encoding = "windows-1252", null = "NULL" }]',
        )
    ]
