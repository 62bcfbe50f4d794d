"""The codec `text`: a text in an encoding, as a whole or line by line."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import nullcontext
from datetime import date
from typing import Any, Literal

from esb_plugins.formats.fixed.records import TextForm, read_records
from esb_plugins.formats.limits import check_size
from esb_plugins.formats.marked_text import has_other_mark, read_parts
from esb_plugins.formats.scalars import encode_value
from msgspec import Struct
from msgspec.structs import replace

from esb import (
    BadPart,
    Component,
    Decoded,
    DecodeError,
    EncodeError,
    Encoding,
    LineEncoding,
    Part,
    Reach,
    Sample,
    Size,
    decode_declared,
    hook,
    spell_moment,
    with_charset,
)


class Options(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`many`: each line that is not blank is a row. `newline`: the line end for writing; without it a text keeps its
    line ends, and rows end with LF."""

    format: Literal["text"] = "text"
    encoding: Encoding = Encoding("utf-8")
    many: bool = False
    newline: Literal["\r\n", "\n"] | None = None
    max_size: Size = Size(64_000_000)


class TextCodec:
    """Reads and writes plain text. The tree is `{"text": ...}`, and with `many` it is `{"rows": [{"text": ...}]}`."""

    wants_types = True

    def __init__(self, options: Options) -> None:
        self._options = options
        self._form = TextForm(options.encoding)
        self.encoding: str = options.encoding
        self.media_type = with_charset("text/plain; charset=utf-8", self.encoding)
        self._twin = (
            None if self.encoding.startswith("utf") else TextCodec(replace(options, encoding=Encoding("utf-8")))
        )

    def decode(self, body: bytes, /) -> Decoded:
        if self._twin is not None and has_other_mark(body, self.encoding):
            return self._twin.decode(body)
        check_size(body, self._options.max_size, "text", line=1)
        if self._options.many:
            letters = LineEncoding(self.encoding)
            lines = ((self._form.decode(raw, line, letters)) for line, raw in self._lines([body], letters))
            return Decoded({"rows": [{"text": text} for text in lines]}, plain=True)
        return Decoded({"text": decode_declared(body, self.encoding)}, plain=True)

    def decode_part(self, raw: bytes, /) -> Decoded:
        if self._twin is not None and has_other_mark(raw, self.encoding):
            return self._twin.decode_part(raw[3:])
        return Decoded({"text": self._form.decode(raw, 1, LineEncoding(self.encoding))}, plain=True)

    def parts(self, chunks: Iterable[bytes], path: str, /) -> Iterator[Part | BadPart]:
        """Yields each line. A line with wrong bytes is a BadPart."""
        if self._twin is None:
            return self._read_parts(chunks, path)
        return read_parts(chunks, path, self.encoding, self._read_parts, self._twin.parts)

    def _read_parts(self, chunks: Iterable[bytes], path: str) -> Iterator[Part | BadPart]:
        if not self._options.many or path not in ("rows", ""):
            hint = '{ read = "text", many = true }, { split = "rows" }'
            raise DecodeError(f"a text is split into lines by {hint}", code="M219", place="body")
        outer: dict[str, Any] = {"rows": []}
        letters = LineEncoding(self.encoding)
        for line, raw in self._lines(chunks, letters):
            try:
                yield Part(tree={"text": self._form.decode(raw, line, letters)}, raw=raw, line=line, outer=outer)
            except DecodeError as error:
                yield BadPart(raw, error, line)

    def _lines(self, chunks: Iterable[bytes], letters: LineEncoding) -> Iterator[tuple[int, bytes]]:
        for line, raw, _ in read_records(letters.watch(chunks), self._form, None):
            if raw.decode(self.encoding, "replace").strip():
                yield line, raw

    def encode(self, tree: Any, memory: Any = None, /) -> bytes:
        """Writes a text, or an object with only `text`. A list of these, or `rows`, gives a line for each."""
        newline = self._options.newline
        if isinstance(tree, Mapping) and tree.keys() == {"rows"}:
            tree = tree["rows"]
        if isinstance(tree, (list, tuple)):
            text = "".join(_line(row, f"body.rows[{at}]") + (newline or "\n") for at, row in enumerate(tree))
        elif self._options.many:
            text = _line(tree, "body") + (newline or "\n")
        else:
            text = _text(tree, "body")
            text = text.replace("\r\n", "\n").replace("\n", newline) if newline else text
        return encode_value(text, self.encoding, "body")

    def keeps(self, codec: object) -> bool:
        """Returns False: a body is never sent with its original bytes, because they may have a byte order mark, or the
        media type of another format.
        """
        return False


def _text(value: Any, place: str) -> str:
    if isinstance(value, Mapping) and value.keys() == {"text"}:
        value = value["text"]
    if isinstance(value, date):
        return spell_moment(value)
    if not isinstance(value, str):
        raise EncodeError("a text is written from an object with one field, text. Make it with a map", place=place)
    return value


def _line(value: Any, place: str) -> str:
    text = _text(value, place)
    if "\n" in text or "\r" in text:
        raise EncodeError("there is a line break in a line, which would make two rows of it", code="M225", place=place)
    return text


@hook
def esb_codecs() -> list[Component[Any]]:
    return [
        Component(
            kind="codec",
            name="text",
            about="A text in any encoding, as a whole or line by line",
            options=Options,
            main="format",
            reach=Reach.nothing,
            traits=lambda options: ["pure", "rows"] if options.many else ["pure"],
            reading=frozenset({"max_size"}),
            writing=frozenset({"newline"}),
            open=lambda options, context: nullcontext(TextCodec(options)),
            sample=Sample(body="Größe 42\nGröße 44\n".encode(), options={"many": True}, parts="rows"),
            example='do = [{ read = "text" }, { write = "text", encoding = "windows-1252" }]',
        )
    ]
