"""The codecs `json` and `jsonl`.

They keep every digit of a number, and refuse ambiguous or oversized documents.

Duplicate keys, NaN, half surrogate pairs and too deep nesting are errors. Read in this order:

1. This file has the three parts of every plugin: `Options`, the class `JsonCodec`, and the hook `esb_codecs`.
2. `reader.py`: reads a whole document. `nesting.py` checks its depth first, and `faults.py` locates an error.
3. `writer.py`: writes a tree. `usual_trees.py` is its fast way for the common types.
4. `array_items.py`: streams the items of an array, for a split.
"""

from codecs import BOM_UTF8
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractAsyncContextManager, nullcontext
from functools import partial
from io import TextIOWrapper
from itertools import repeat
from typing import Any, Literal

from esb_plugins.formats.json.array_items import (
    MAX_ITEM_BYTES,
    ArrayItems,
    is_utf8,
    keys_of,
    shift_error,
    to_utf8,
)
from esb_plugins.formats.json.reader import Original, Reader
from esb_plugins.formats.json.writer import Writer
from esb_plugins.formats.limits import check_range
from esb_plugins.formats.marked_text import has_other_mark, read_parts
from msgspec import Struct
from msgspec.structs import asdict, replace

from esb import (
    Arrays,
    BadPart,
    Component,
    Context,
    Decoded,
    DecodeError,
    Encoding,
    OptionError,
    Part,
    Reach,
    Sample,
    Size,
    TreeRules,
    WrittenSize,
    as_declared,
    file_of,
    hook,
    with_charset,
)

MAX_DEPTH = 200
"""The highest value of the option `depth`. The parser can always read so many levels."""
_CTRL_Z = 0x1A
"""Ctrl-Z, which some programs write at the end of a file."""


def read_lines(reader: Reader, chunks: Iterable[bytes], encoding: str) -> Iterator[Part | BadPart]:
    """Reads JSON Lines: one document in each line. An invalid line does not affect the lines behind it. Yields a part
    for each line that is not blank. `reader` reads UTF-8, `encoding` is the encoding of the stream."""
    is_recoded = not is_utf8(encoding)
    chunks = as_declared(chunks, encoding)
    outer: dict[str, Any] = {"rows": []}
    utf8_chunks = to_utf8(chunks, encoding) if is_recoded else chunks
    for index, (raw, line, offset) in enumerate(_split_lines(utf8_chunks)):
        if not index and raw.strip() in (b"{", b"[", b"[{"):
            hint = "JSON Lines has one document in each line. Read it as json, without many = true"
            raise DecodeError(f"a document of several lines begins in line {line}. {hint}", line=line)
        original = raw.decode("utf-8", "surrogatepass").encode(encoding) if is_recoded else raw
        try:
            tree, memory = reader.read_spelled(raw)
            yield Part(tree=tree, raw=original, line=line, outer=outer, memory=memory)
        except DecodeError as error:
            yield BadPart(original, shift_error(error, line - 1, offset), line)


def _split_lines(chunks: Iterable[bytes]) -> Iterator[tuple[bytes, int, int]]:
    """Yields the bytes, the number and the offset of each line that is not blank.

    The stream is read as a text file, which finds all kinds of line ends. Latin-1 leaves the bytes as they are.
    """
    offset = 0
    with TextIOWrapper(file_of(chunks), "latin-1", newline="") as file:
        read_line = partial(file.readline, MAX_ITEM_BYTES + 1)
        for line, text in enumerate(iter(read_line, ""), 1):
            if len(text) > MAX_ITEM_BYTES:
                raise DecodeError(f"line {line} has over {MAX_ITEM_BYTES // 1_000_000} MB", code="M215", line=line)
            if raw := text.encode("latin-1").removeprefix(BOM_UTF8).rstrip():
                yield raw, line, offset
            offset += len(text)


class Options(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """How JSON is read and written."""

    format: Literal["json"] = "json"
    encoding: Encoding = Encoding("utf-8")
    """The character encoding; for a read, a byte order mark wins."""
    depth: int = 100
    """The most nested levels (up to 200)."""
    duplicates: Literal["refuse", "last"] = "refuse"
    """A key that occurs twice in an object is an error; with `"last"` the last value wins."""
    max_number: int = 1000
    """The most characters of a number, and its largest exponent."""
    max_size: Size = Size(64_000_000)
    """The largest document that is read as a whole; a `split` has no such limit."""
    nulls: Literal["keep", "omit"] = "keep"
    """`"omit"` leaves out fields with null when writing."""
    indent: int = 0
    """Spaces per level when writing; 0 writes one line."""
    many: bool = False
    """JSON Lines, a document in each line: `{"rows": [...]}`."""
    arrays: list[str] = []
    """Paths that are always lists."""


class LineOptions(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """JSON Lines: the codec `json` with `many = true`, and with its other options."""

    format: Literal["jsonl"] = "jsonl"
    encoding: Encoding = Encoding("utf-8")
    depth: int = 100
    duplicates: Literal["refuse", "last"] = "refuse"
    max_number: int = 1000
    max_size: Size = Size(64_000_000)
    nulls: Literal["keep", "omit"] = "keep"
    arrays: list[str] = []

    def as_json(self) -> Options:
        """Returns the options of the codec `json` that mean the same."""
        fields: dict[str, Any] = asdict(self) | {"format": "json", "many": True}
        return Options(**fields)


class JsonCodec:
    """Reads and writes JSON."""

    wants_types = True
    written_size = WrittenSize(names="fields")

    def __init__(self, options: Options) -> None:
        self._options = options
        self._reader = _make_reader(options, options.encoding)
        self.encoding: str = options.encoding
        self._is_utf8 = is_utf8(options.encoding)
        self._item_reader = _make_reader(options, "utf-8")
        writer = Writer(encoding=options.encoding, nulls=options.nulls, indent=options.indent, depth=options.depth)
        self._encode = writer.write_lines if options.many else writer.write
        self._arrays = Arrays.of(options.arrays)
        self.media_type = with_charset("application/x-ndjson" if options.many else "application/json", self.encoding)
        self._twin = (
            None if self.encoding.startswith("utf") else JsonCodec(replace(options, encoding=Encoding("utf-8")))
        )

    def decode(self, body: bytes, /) -> Decoded:
        """Reads a whole document, or JSON Lines as `{"rows": [...]}`.

        Raises DecodeError with line, offset and field path.
        """
        if self._twin is not None and has_other_mark(body, self.encoding):
            return self._twin.decode(body)
        if len(body) > self._options.max_size:
            raise DecodeError(
                f"the document has over {self._options.max_size} (option max_size)", code="M215", offset=0
            )
        if self._options.many:
            parts = [_require_valid(part) for part in self.parts([body], "rows")]
            has_memory = any(part.memory for part in parts)
            memory = Original(body) if self._is_utf8 and b"\0" not in body[:4] and has_memory else None
            return Decoded({"rows": [part.tree for part in parts]}, memory=memory, plain=True)
        if not self._is_utf8 or _CTRL_Z in body or b"\0" in body[:4]:  # UTF-16 has a NUL there
            body = b"".join(as_declared([body], self.encoding))
        tree, memory = self._reader.read_spelled(body)
        return Decoded(self._arrays.apply(tree) if self._options.arrays else tree, memory=memory, plain=True)

    def decode_part(self, raw: bytes, /) -> Decoded:
        """Reads a stored part, which is one item or one line."""
        if self._twin is not None and has_other_mark(raw, self.encoding):
            return self._twin.decode_part(raw)
        tree, memory = self._reader.read_spelled(raw)
        return Decoded(self._arrays.apply(tree) if self._options.many else tree, memory=memory, plain=True)

    def encode(self, tree: Any, memory: Any = None, /) -> bytes:
        """Writes a tree as JSON, with the exact digits of its decimals and its keys in their order.

        Texts and numbers of the document in `memory` keep their spelling.
        """
        written = self._encode(tree)
        return memory.respell(written, Writer().write) if isinstance(memory, Original) and self._is_utf8 else written

    def encode_plain(self, tree: Any, /) -> bytes:
        """Writes a tree that `decode` has returned as `plain`.

        It is faster than `encode`, because it checks no types.
        """
        return self._encode(tree, plain=True)

    def keeps(self, codec: object) -> bool:
        """Returns whether this codec writes the format that `codec` reads, so that unchanged bytes can be sent as they
        are."""
        if not isinstance(codec, JsonCodec) or codec._arrays:
            return False
        return codec.encoding == self.encoding and codec._options.many == self._options.many

    def parts(self, chunks: Iterable[bytes], path: str, /) -> Iterator[Part | BadPart]:
        """Yields the items of the array at `path`, or the lines. "" means that the document itself is an array."""
        if self._twin is None:
            return self._read_parts(chunks, path)
        return read_parts(chunks, path, self.encoding, self._read_parts, self._twin.parts)

    def _read_parts(self, chunks: Iterable[bytes], path: str) -> Iterator[Part | BadPart]:
        if not self._options.many:
            items = ArrayItems(self._item_reader, chunks, path, encoding=self.encoding, arrays=self._arrays)
            parts = items.parts()
            arrays = self._arrays.below(keys_of(path))
        elif path in ("", "rows"):
            parts = read_lines(self._item_reader, chunks, self.encoding)
            arrays = self._arrays
        else:
            raise DecodeError(
                'with many = true the parts are the lines. Write split = "rows"', code="M219", place="body"
            )
        return (self._with_arrays(part, arrays) for part in parts) if arrays else parts

    def outers(self, content: Callable[[], Iterable[bytes]], path: str, fields: object, /) -> Iterable[Any] | None:
        """Returns for each item of a split the rest of the document, without the array that is split.

        The rest is the same for all items. Returns None for JSON Lines.
        """
        if self._options.many:
            return None
        items = ArrayItems(self._item_reader, content(), path, encoding=self.encoding, arrays=self._arrays)
        return repeat(items.outer())

    def _with_arrays(self, part: Part | BadPart, arrays: Arrays) -> Part | BadPart:
        """Applies the option `arrays`, which makes lists of single values, to one item of a split JSON document.

        The bytes of the item are written again with these lists, because `decode_part` does not know the item's path.
        """
        if isinstance(part, BadPart):
            return part
        tree = arrays.apply(part.tree)
        if tree == part.tree:
            return part
        return replace(part, tree=tree, raw=part.raw if self._options.many else self._encode(tree))


def _require_valid(part: Part | BadPart) -> Part:
    """Returns a valid part, and raises the error of an invalid one."""
    if isinstance(part, BadPart):
        raise part.error
    return part


def _make_reader(options: Options, encoding: str) -> Reader:
    return Reader(
        encoding=encoding,
        depth=options.depth,
        max_number=options.max_number,
        keep_last=options.duplicates == "last",
    )


def open_codec(options: Options, context: Context) -> AbstractAsyncContextManager[JsonCodec]:
    """Checks the options and opens the codec. Raises OptionError."""
    check_range("depth", options.depth, 1, MAX_DEPTH)
    check_range("max_number", options.max_number, 20, 4000)
    check_range("indent", options.indent, 0, 16)
    if options.many and options.indent:
        raise OptionError("indent", "with many = true each document is one line", "remove indent")
    return nullcontext(JsonCodec(options))


@hook
def esb_codecs() -> list[Component[Any]]:
    """Declares the codecs `json` and `jsonl`."""
    return [
        Component(
            kind="codec",
            name="json",
            about="JSON. All digits of numbers are kept, and duplicate keys are errors",
            options=Options,
            main="format",
            path_options={"arrays": "lists"},
            escapes=lambda field: r'^\\"$',
            reach=Reach.nothing,
            traits=lambda options: (
                ["pure", "lists", "no days", "rows"] if options.many else ["pure", "lists", "no days"]
            ),
            tree=TreeRules(typed=True),
            reading=frozenset({"arrays", "duplicates", "max_number", "max_size"}),
            writing=frozenset({"nulls", "indent"}),
            open=open_codec,
            sample=Sample(
                body='{"id":"Ä-1","lines":[{"qty":2,"price":1.50},{"qty":1,"note":null}]}'.encode(), parts="lines"
            ),
            example='do = [{ read = "json", depth = 50 }, { write = "json", nulls = "omit" }]',
        ),
        Component(
            kind="codec",
            name="jsonl",
            about="JSON Lines: a JSON document in each line",
            options=LineOptions,
            main="format",
            path_options={"arrays": "lists"},
            escapes=lambda field: r'^\\"$',
            reach=Reach.nothing,
            traits=lambda options: ["pure", "lists", "no days", "rows"],
            tree=TreeRules(typed=True),
            reading=frozenset({"arrays", "duplicates", "max_number", "max_size"}),
            writing=frozenset({"nulls"}),
            open=lambda options, context: open_codec(options.as_json(), context),
            sample=Sample(body=b'{"id":1}\n{"id":2}\n', parts="rows"),
            example='do = [{ read = "jsonl" }, { split = "rows" }, { write = "json" }]',
        ),
    ]
