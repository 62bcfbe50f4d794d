"""Reads and writes a document of COBOL records."""

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from esb_plugins.formats.copybook.layout import InvalidCopybook, Item, all_items, check_names, parse_copybook
from esb_plugins.formats.copybook.numbers import NumberFormat
from esb_plugins.formats.copybook.options import Options
from esb_plugins.formats.copybook.records import RecordFormat
from esb_plugins.formats.limits import check_size
from msgspec.structs import replace

from esb import (
    BadPart,
    Context,
    CsvDialect,
    Decoded,
    DecodeError,
    EncodeError,
    LineEncoding,
    MissingField,
    OptionError,
    Part,
    Program,
    WrittenSize,
    file_of,
    refuse_other_format,
    rows_of,
)

_CHUNK_BYTES: Final = 262_144
_MAX_RECORD_BYTES: Final = 8_000_000
"""Bytes that one record may have."""
LEVEL_FIELD: Final = "record"
"""The field of a row that names its level, if there are several."""


def line_end_pattern(encoding: str) -> re.Pattern[bytes]:
    """Finds the line ends of a code page. EBCDIC has a character "new line" besides the line feed."""
    return re.compile(rb"\r\n?|\n" if "\n".encode(encoding) == b"\n" else rb"\r?[\x25\x15]|\r\n")


def split_lines(chunks: Iterable[bytes], line_end: re.Pattern[bytes], max_bytes: int) -> Iterator[tuple[bytes, bytes]]:
    """Splits a stream of bytes into lines, and yields the content and the end of each.

    A line of the wrong length thus spoils only its own record. Raises DecodeError for a line that is too long.
    """
    rest = b""
    for chunk in chunks:
        rest, at = rest + chunk, 0
        for found in line_end.finditer(rest.removesuffix(b"\r")):  # its line feed can be in the next chunk
            yield rest[at : found.start()], found[0]
            at = found.end()
        rest = rest[at:]
        if len(rest) > max_bytes:
            raise DecodeError(f"there is no line end within {max_bytes} bytes (option ends)", code="M387")
    yield (rest[:-1], b"\r") if rest.endswith(b"\r") else (rest, b"")


class CopybookCodec:
    """Reads and writes records of one copybook."""

    wants_types = True
    media_type = "application/octet-stream"

    def __init__(self, options: Options, levels: Levels) -> None:
        self._options = options
        self._levels = levels
        self._sizes = {level.size for level in levels.items}
        self._size = max(self._sizes)
        self._has_variable_level = any(level.has_variable_length for level in levels.items)
        has_one_length = len(self._sizes) == 1 or options.ends == "length"
        self._has_fixed_length = has_one_length and not self._has_variable_level
        self.written_size = WrittenSize(row_bytes=0 if self._has_variable_level else min(self._sizes))
        self._space = " ".encode(options.encoding)
        self._line_end = "\n".encode(options.encoding)
        self._end_mark = "\x1a".encode(options.encoding)
        self._line_ends = line_end_pattern(options.encoding)
        self._is_text = not any(item.kind in ("packed", "binary") for one in levels.items for item in all_items(one))
        self._has_lines = self._is_text and options.ends == "line"
        self.encoding: str = options.encoding

    def check_reading(self) -> None:
        """Raises OptionError if the options do not say which level a record has, or where it ends."""
        names = [level.name for level in self._levels.without_condition]
        if len(names) > 1:
            message = f"{Path(self._options.layout).name} has the records {', '.join(names)}"
            hint = f"""write when = {{ {names[0]} = 'body.KIND == "H"' }} for each kind, or record = "NAME" for one"""
            raise OptionError("record", message, hint, code="E385")
        if len(self._sizes) > 1 and self._has_variable_level and self._options.ends == "length":
            sizes = ", ".join(f"{level.name} {level.size}" for level in self._levels.items)
            hint = 'write ends = "rdw" or "line"'
            raise OptionError("ends", f"the records have different lengths: {sizes}", hint, code="E385")

    def decode(self, body: bytes, /) -> Decoded:
        """Returns `{"rows": [...]}`. Each record is an object with the names of the copybook."""
        check_size(body, self._options.max_size, offset=0)
        return Decoded({"rows": [_checked(part).tree for part in self.parts([body], "rows")]})

    def decode_part(self, raw: bytes, /) -> Decoded:
        """The tree of one record."""
        parts = self._read_lines([raw], LineEncoding(self.encoding)) if self._has_lines else self._read_records([raw])
        return Decoded(_checked(next(parts)).tree)

    def encode(self, tree: Any, memory: Any = None, /) -> bytes:
        """Writes `{"rows": [...]}`, a list of records or one record."""
        rows = rows_of(tree, "a copybook")
        return b"".join(self._write_record(row, f"body.rows[{at}]") for at, row in enumerate(rows))

    def _write_record(self, row: Any, place: str) -> bytes:
        record = self._levels.write(row, place)
        if self._has_lines and (self._line_ends.search(record) or record.endswith(b"\r")):
            raise EncodeError("there is a line break in a field, which would end the record", code="M225", place=place)
        if self._options.ends == "rdw":
            if len(record) + 4 > 0xFFFF:
                raise EncodeError(
                    f"{len(record)} bytes are too many for a record descriptor word", code="M389", place=place
                )
            return (len(record) + 4).to_bytes(2, "big") + b"\0\0" + record
        if self._options.ends == "line":
            return record + self._line_end
        return record.ljust(self._size, self._space) if self._has_fixed_length else record

    def keeps(self, codec: object) -> bool:
        """Whether this codec writes the format that `codec` reads, so that unchanged bytes can be sent as they are."""
        if not isinstance(codec, CopybookCodec):
            return False
        return (codec._options, codec._levels.items) == (self._options, self._levels.items)

    def is_returned(self, head: bytes, /) -> bool:
        """Returns whether a file with this beginning consists of rejected lines that a user has put back."""
        return any(CsvDialect.without_reason(line) != line for line in head.decode("latin-1").splitlines()[:1])

    def parts(self, chunks: Iterable[bytes], path: str, /) -> Iterator[Part | BadPart]:
        """Yields each record. An invalid record is a BadPart when its length is known, else it ends the stream."""
        if path not in ("rows", ""):
            raise DecodeError(f'there are only "rows" to split, not "{path}"', code="M219", place=f"body.{path}")
        letters = LineEncoding(self.encoding)
        yield from self._read_lines(letters.watch(chunks), letters) if self._has_lines else self._read_records(chunks)

    def _read_lines(self, chunks: Iterable[bytes], letters: LineEncoding) -> Iterator[Part | BadPart]:
        outer: dict[str, Any] = {"rows": []}
        offset = 0
        for line, (text, end) in enumerate(split_lines(chunks, self._line_ends, _MAX_RECORD_BYTES + 1), 1):
            content = text.rstrip(self._end_mark)
            is_longer = len(content) > min(self._sizes) and len(content) not in self._sizes
            if is_longer and b"line " in content:  # a rejected line that was put back
                content = CsvDialect.without_reason(content.decode("latin-1")).encode("latin-1")
            try:
                if fault := letters.find_fault(content.decode(self.encoding, "surrogateescape"), line):
                    yield BadPart(content + end, DecodeError(fault, code="M213", line=line, offset=offset), line)
                elif content.strip() or len(content) in self._sizes:
                    tree = self._read_line(content, line, offset, has_end=bool(end))
                    yield Part(tree=tree, raw=content + end, line=line, outer=outer)
            except DecodeError as error:
                yield BadPart(content + end, error, line)
            offset += len(text) + len(end)

    def _read_line(self, content: bytes, line: int, offset: int, *, has_end: bool) -> dict[str, Any]:
        """The record of a line. A last line without its end is never filled up: the file can be cut off there."""
        pad = self._options.short == "pad" and has_end
        padded = content.ljust(self._size * pad, self._space)
        level = self._levels.choose(padded, offset)
        length = level.size
        if pad or len(content) >= length or level.has_variable_length:
            tree, length = self._levels.read(level, padded, offset)
            if len(content) <= self._padded_length(content, length):
                return tree
        hint = '. If spaces at its end can be missing, write short = "pad"' if len(content) < length and has_end else ""
        message = f"line {line} has {len(content)} bytes, but the record has {length}{hint}"
        raise DecodeError(message, code="M387", line=line, offset=offset)

    def _padded_length(self, content: bytes, length: int) -> int:
        """The length of a record with the spaces behind it. They are padding, up to the longest record."""
        behind = content[length : self._size]
        return length + len(behind) - len(behind.lstrip(self._space))

    def _read_records(self, chunks: Iterable[bytes]) -> Iterator[Part | BadPart]:
        file = file_of(chunks)
        max_length = self._size + 8
        data = file.read(max(_CHUNK_BYTES, max_length))
        at = 0
        offset = 0
        if self._is_text and self._options.ends == "length":
            refuse_other_format(data)
        outer: dict[str, Any] = {"rows": []}
        while at < len(data) and not self._is_rest(data, at, max_length):
            start = at
            fault = None
            begins, ends = self._frame(data, at, offset)
            try:
                content = data[begins : ends or begins + max_length]
                level = self._levels.choose(content, offset + begins)
                tree, length = self._levels.read(level, content, offset + begins)
                is_open_ended = ends is None and self._options.ends == "length"  # spaces can begin the next record
                at = begins + (length if is_open_ended else self._padded_length(content, length))
                if is_open_ended and self._has_fixed_length:
                    message = f"the file ends within a record of {self._size} bytes (byte {offset + at})"
                    raise DecodeError(message, code="M387", offset=offset + at)
                if ends is not None and at != ends:
                    message = f"there are {ends - at} bytes behind the record (byte {offset + at})"
                    raise DecodeError(message, code="M387", offset=offset + at)
            except DecodeError as error:
                if ends is None:
                    raise
                at = ends
                fault = error
            at = self._skip_line_end(data, at, offset)
            raw = data[start:at]
            yield BadPart(raw, fault) if fault else Part(tree=tree, raw=raw, outer=outer)
            if len(data) - at < max_length:
                more = file.read(max(_CHUNK_BYTES, max_length))
                if more:
                    data, at, offset = data[at:] + more, 0, offset + at

    def _is_rest(self, data: bytes, at: int, max_length: int) -> bool:
        """Whether only line ends are left, which editors add after the last record, or a Ctrl-Z, with which programs of
        DOS times end a file."""
        if len(data) - at >= max_length or self._options.ends == "rdw":
            return False
        rest = data[at:].strip(self._line_end + self._end_mark + b"\r\n\x15")
        has_end = self._options.ends == "line" or (self._end_mark in data[at:] and len(data) - at < self._size)
        return has_end and not rest

    def _frame(self, data: bytes, at: int, offset: int) -> tuple[int, int | None]:
        """Returns the start and the end of the content of the COBOL record at `at`.

        The end is None if only reading the record shows it.
        """
        if self._options.ends != "rdw":
            end = at + self._size
            return at, end if self._has_fixed_length and end <= len(data) else None
        length = int.from_bytes(data[at : at + 2], "big")
        if length < 5 or at + length > len(data):
            message = (
                f"a record descriptor word has the invalid length {length}, "
                f"with {len(data) - at} bytes left (byte {offset + at})"
            )
            raise DecodeError(message, code="M387", offset=offset + at)
        return at + 4, at + length

    def _skip_line_end(self, data: bytes, at: int, offset: int) -> int:
        """The position after the line end, if records have one. Raises DecodeError when it is missing."""
        if (
            self._is_text
            and self._options.ends == "length"
            and self._line_ends.match(data, at)
            and not self._is_rest(data, at, self._size + 8)
        ):
            message = f'there is a line end behind the record (byte {offset + at}). Write ends = "line"'
            raise DecodeError(message, code="M387", offset=offset + at)
        if self._options.ends != "line" or at == len(data) or data.startswith(self._end_mark, at):
            return at
        for end in (self._line_end, b"\r\n", b"\x15"):
            if data.startswith(end, at):
                return at + len(end)
        raise DecodeError(
            f"there is no line end behind the record (byte {offset + at})", code="M387", offset=offset + at
        )


def _checked(part: Part | BadPart) -> Part:
    if isinstance(part, BadPart):
        raise part.error
    return part


def _to_snake_case(name: str) -> str:
    return name.lower().replace("-", "_")


def _read_layout(path: Path) -> str:
    """The text of a copybook. Its comments are often in an old encoding; its names are ASCII then."""
    raw = path.read_bytes()
    return raw.decode("utf-16" if raw.startswith((b"\xff\xfe", b"\xfe\xff")) else "utf-8-sig", "replace")


def _select_levels(layouts: Sequence[Item], record: str, conditions: Collection[str]) -> list[Item]:
    """Returns the levels that a file uses: `record` and those with a condition, or without `record` all.

    Raises InvalidCopybook.
    """
    names = [level.name for level in layouts]
    if record and record not in names:
        message = f"the copybook has the records {', '.join(names)}"
        raise OptionError("record", message, 'write record = "NAME" with one of them', code="E385")
    selected = [level for level in layouts if not record or level.name == record or level.name in conditions]
    for level in selected:
        check_names(level)
        if names.count(level.name) > 1:
            raise InvalidCopybook(f"two records are named {level.name}. Rename one")
        if level.size > _MAX_RECORD_BYTES:
            raise InvalidCopybook(f"the record has over {_MAX_RECORD_BYTES} bytes")
        if len(selected) > 1 and any(LEVEL_FIELD.upper() in item.names for item in level.children):
            raise InvalidCopybook(f"the field {LEVEL_FIELD} names the kind of a row. Rename that item of {level.name}")
    return selected


def _check_conditions(levels: Sequence[Item], conditions: Collection[str]) -> None:
    """Raises OptionError for a name in `when` that shares its bytes with no other item."""
    redefining = (item for level in levels for item in all_items(level) if item.redefines)
    choices = {name for item in redefining for name in (item.name, *item.names)}
    if len(levels) > 1:
        choices.update(level.name for level in levels)
    if unknown := set(conditions) - choices:
        known = ", ".join(sorted(choices)) or "none"
        raise OptionError("when", f"{min(unknown)} redefines nothing", f"these items do: {known}", code="E385")


def load_codec(options: Options, context: Context) -> CopybookCodec:
    """Reads the copybook that the options name, checks the options against it, and returns its codec. Raises
    OptionError.
    """
    path = context.resource(options.layout)
    when = {name.upper(): context.expression(text) for name, text in options.when.items()}
    try:
        levels = _select_levels(parse_copybook(_read_layout(path)), options.record.upper(), when)
    except InvalidCopybook as error:
        raise OptionError("layout", f"{path.name}: {error}", code="E385") from error
    if len(" ".encode(options.encoding)) != 1:
        raise OptionError("encoding", f"{options.encoding} has no character in one byte", 'write for example "cp037"')
    _check_conditions(levels, when)
    numbers = NumberFormat(options.encoding, options.order, options.signs)
    format_name = _to_snake_case if options.names == "lower" else str

    def format_of(level: Item) -> RecordFormat:
        return RecordFormat(level, options.encoding, numbers, when, format_name, options.blanks == "null")

    return CopybookCodec(options, Levels(levels, when if len(levels) > 1 else {}, format_of, format_name))


class Levels:
    """The 01 levels that a file uses. They share their bytes, as the items of a REDEFINES do.

    The first level whose condition is true reads a record. The only level without a condition reads all others.
    """

    def __init__(
        self,
        items: Sequence[Item],
        conditions: Mapping[str, Program],
        format_of: Callable[[Item], RecordFormat],
        format_name: Callable[[str], str],
    ) -> None:
        self.items = items
        self.without_condition = [item for item in items if item.name not in conditions]
        self._names = {item.name: format_name(item.name) for item in items}
        self._formats = {format_name(item.name): format_of(item) for item in items}
        self._tests = [
            (item, conditions[item.name], format_of(_tested_part(item, conditions[item.name], format_name)))
            for item in items
            if item.name in conditions
        ]

    def choose(self, data: bytes, offset: int) -> Item:
        """Returns the level of the record at the beginning of the data. Raises DecodeError if it has none."""
        for item, condition, tested_part in self._tests:
            with suppress(MissingField):  # the bytes of that field are not valid in this level
                if condition.evaluate({"body": tested_part.read_valid_fields(data)}) is True:
                    return item
        if len(self.without_condition) == 1:
            return self.without_condition[0]
        message = f"no condition in when chooses one of {', '.join(self._names)} for the record (byte {offset})"
        raise DecodeError(message, code="M387", offset=offset)

    def read(self, item: Item, data: bytes, offset: int) -> tuple[dict[str, Any], int]:
        """Reads the first record in the data by this level. Returns its row and its length in bytes."""
        name = self._names[item.name]
        row, length = self._formats[name].read(data, offset)
        return (row if len(self.items) == 1 else {LEVEL_FIELD: name, **row}), length

    def write(self, row: Any, place: str) -> bytes:
        """Writes a row by the level that it names. Raises EncodeError."""
        if len(self.items) == 1:
            return next(iter(self._formats.values())).write(row, place)
        name = row.get(LEVEL_FIELD) if isinstance(row, Mapping) else None
        if not isinstance(name, str) or name not in self._formats:
            message = f"the field {LEVEL_FIELD} must be one of {', '.join(self._formats)}"
            raise EncodeError(message, code="M228", place=f"{place}.{LEVEL_FIELD}")
        return self._formats[name].write({key: value for key, value in row.items() if key != LEVEL_FIELD}, place)


def _tested_part(level: Item, condition: Program, format_name: Callable[[str], str]) -> Item:
    """The level up to the last field that its condition names, so that a test need not read the whole record."""
    ends = [
        end
        for end, child in enumerate(level.children, 1)
        for item in (child, *child.redefinitions)
        if any(format_name(name) in condition.text for name in item.names)
    ]
    return replace(level, children=level.children[: max(ends, default=None)])
