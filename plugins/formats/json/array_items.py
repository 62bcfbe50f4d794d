"""Streams the items of a JSON array in constant memory. The brackets show where an item ends, `Reader` parses it.

Begin with `ArrayItems.parts`.
"""

import codecs
import re
from collections import deque
from collections.abc import Iterable, Iterator
from typing import Any, Final, NoReturn

from esb_plugins.formats.json.reader import LINES_HINT, Reader

from esb import Arrays, BadPart, DecodeError, Part, as_declared

Keys = tuple[str, ...]

MAX_LEVELS: Final = 1000
"""Levels that are followed in a stream. `Reader` enforces the lower limit of the option `depth`."""

WHITESPACE: Final = b" \t\r\n"
_TOKEN: Final = re.compile(rb'[ \t\r\n]*(?:("[^"\\]*(?:\\.[^"\\]*)*")|([{}\[\],:])|([^\s{}\[\],:"]+))', re.DOTALL)
_NO_BRACKETS: Final = rb'[^"{}\[\]]++|"[^"\\]*+(?>\\.[^"\\]*+)*+"'
_ONE_LEVEL: Final = rb"%b|\{(?>%b)*+\}|\[(?>%b)*+\]" % (_NO_BRACKETS, _NO_BRACKETS, _NO_BRACKETS)
_TWO_LEVELS: Final = re.compile(
    rb"(?>%b|\{(?>%b)*+\}|\[(?>%b)*+\])*+" % (_NO_BRACKETS, _ONE_LEVEL, _ONE_LEVEL), re.DOTALL
)
"""Matches up to the first bracket that is not closed within two levels. One match replaces a Python loop over texts."""

_SPACE_RUN: Final = re.compile(rb"[ \t\r\n]*")

MAX_OUTER_BYTES: Final = 4_000_000
"""Bytes allowed outside the array, before and after it. They stay in memory until the end."""

MAX_ITEM_BYTES: Final = 64_000_000


def keys_of(path: str) -> Keys:
    """Returns the names of a dotted path. "" is the document itself."""
    return tuple(path.split(".")) if path else ()


class TokenReader:
    """Reads a stream of JSON token by token and holds at most one value in memory. `offset` and `line` are the position
    of the first byte that `consume` will return. Consumed bytes are freed when more are read."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks
        self._buffer = b""
        self._start = 0
        self._position = 0
        self.offset = 0
        self.line = 1

    def next_token(self, limit: int) -> bytes:
        """Reads the next string, punctuation mark or word, or returns b"" at the end.

        Raises DecodeError if it must read on while more than `limit` bytes are held.
        """
        while True:
            match = _TOKEN.match(self._buffer, self._position)
            if match is not None and not (match[3] and match.end() == len(self._buffer)):
                break
            has_more = self._read_more(limit)
            if not has_more:
                break
        if match is None:
            if self._buffer[self._position :].strip(WHITESPACE):
                raise self.error("not JSON: a string that does not end, or a character that means nothing here")
            return b""
        self._position = match.end()
        return match[match.lastindex or 0]

    def peek_token(self, limit: int) -> bytes:
        """Returns the next token, without moving on."""
        ahead = self._position - self._start
        token = self.next_token(limit)
        self._position = self._start + ahead
        return token

    def skip_space(self) -> None:
        """Moves to the next token and consumes everything before it."""
        while True:
            self._position = _SPACE_RUN.match(self._buffer, self._position).end()  # type: ignore[union-attr]  # matches nothing, too
            self.consume()
            if self._position < len(self._buffer):
                return
            has_more = self._read_more(1)
            if not has_more:
                return

    def skip_value(self, limit: int) -> None:
        """Moves behind the next value."""
        first = self.next_token(limit)
        if first in (b"{", b"["):
            self._skip_to_close(limit)
        elif first in (b"", b"}", b"]", b",", b":"):
            raise self.error("not JSON: a value is missing")
        elif self._position >= len(self._buffer) and not first.startswith(b'"'):  # 35 may be the beginning of 3500
            raise self.error("not JSON: the document ends in the middle of a value")

    def _skip_to_close(self, limit: int) -> None:
        """Moves behind the bracket that closes the one just read."""
        level = 1
        while level:
            self._position = _TWO_LEVELS.match(self._buffer, self._position).end()  # type: ignore[union-attr]  # matches nothing, too
            bracket = self._buffer[self._position : self._position + 1]
            if bracket in (b"", b'"'):  # the end of the window, or a text that goes on behind it
                has_more = self._read_more(limit)
                if not has_more:
                    raise self.error("not JSON: the document ends in the middle of a value")
                continue
            self._position += 1
            level += 1 if bracket in b"{[" else -1
            if level > MAX_LEVELS:
                raise self.error(f"nested deeper than {MAX_LEVELS} levels", "M214")

    def consume(self) -> bytes:
        """Removes and returns everything up to the current position."""
        consumed = self._buffer[self._start : self._position]
        self._start = self._position
        self.offset += len(consumed)
        self.line += consumed.count(b"\n")
        return consumed

    def read_to_end(self, limit: int) -> bool:
        """Reads the rest of the stream and moves to its end. Returns False if the rest has over `limit` bytes."""
        while len(self._buffer) - self._start <= limit:
            has_more = self._read_more(limit)
            if not has_more:
                self._position = len(self._buffer)
                return True
        return False

    def _read_more(self, limit: int) -> bool:
        """Reads more of the stream into the buffer, and returns False at its end.

        It reads at least as many bytes as are held, so that a long value is scanned at most twice.
        """
        held = len(self._buffer) - self._start
        if held > limit:
            raise self.error(f"a value has over {limit / 1_000_000:g} MB", "M215")
        chunks = [self._buffer[self._start :]]
        size = 0
        for chunk in self._chunks:
            chunks.append(chunk)
            size += len(chunk)
            if size and size >= held:
                break
        self._buffer = b"".join(chunks)
        self._position -= self._start
        self._start = 0
        return size > 0

    def error(self, message: str, code: str = "M210") -> DecodeError:
        """Returns a DecodeError at the current position."""
        line = self.line + self._buffer.count(b"\n", self._start, self._position)
        offset = self.offset + self._position - self._start
        return DecodeError(f"{message} (line {line})", code=code, line=line, offset=offset)


class ArrayItems:
    """Reads the items of the array at `path` from one stream.

    `reader` reads UTF-8, `encoding` is the encoding of the stream.
    """

    def __init__(self, reader: Reader, chunks: Iterable[bytes], path: str, encoding: str, arrays: Arrays) -> None:
        self._arrays = arrays
        chunks = as_declared(chunks, encoding)
        self._reader = reader
        self._path = path
        self._keys = keys_of(path)
        self._encoding = None if is_utf8(encoding) else encoding
        self._tokens = TokenReader(chunks if self._encoding is None else to_utf8(chunks, encoding))

    def parts(self) -> Iterator[Part | BadPart]:
        """Yields each item; an invalid one is a BadPart. Raises DecodeError when the document around them is
        invalid."""
        has_path = self._enter_path()
        if not has_path:
            self._read_rest(self._tokens.consume())
            return
        before_items, closing, items = self._open_items()
        outer = self._arrays.apply(self._reader.read(before_items + closing + b"}" * len(self._keys)))
        outer = None if self._reader.keep_last else outer  # a key may come again
        for raw, line, offset in items:
            original = raw if self._encoding is None else raw.decode("utf-8", "surrogatepass").encode(self._encoding)
            try:
                tree, memory = self._reader.read_spelled(raw)
                yield Part(tree=tree, raw=original, line=line, outer=outer, memory=memory)
            except DecodeError as error:
                yield BadPart(original, shift_error(error, line - 1, offset), line)
        self._check_no_other_items(self._read_rest(before_items))

    def _check_no_other_items(self, rest: Any) -> None:
        """Raises DecodeError if the rest of the document has another value at the path.

        With `duplicates = "last"` a later key may replace the items that are streamed already.
        """
        for key in self._keys:
            rest = rest.get(key, key) if isinstance(rest, dict) else key
        if rest:
            place = f"body.{self._path}"
            raise DecodeError(f"{place} occurs again behind the items that were split", code="M211", place=place)

    def outer(self) -> Any:
        """Reads the JSON document, and returns it without the items of the array at the path. Raises DecodeError."""
        self._enter_path()
        before_items, _, items = self._open_items()
        deque(items, maxlen=0)
        return self._arrays.apply(self._read_rest(before_items))

    def _enter_path(self) -> bool:
        """Moves to the value at the path, and returns False if its last name is absent.

        Raises DecodeError if an object above it is missing.
        """
        for depth, key in enumerate(self._keys, 1):
            token = self._tokens.next_token(MAX_OUTER_BYTES)
            if token != b"{":
                self._raise_no_array(self._keys[: depth - 1], "is no object")
            has_key = self._enter_value(key)
            if not has_key:
                if depth == len(self._keys):
                    return False
                self._raise_no_array(self._keys[:depth], "is missing")
        return True

    def _open_items(self) -> tuple[bytes, bytes, Iterable[tuple[bytes, int, int]]]:
        """Enters the array, and returns the text before its items, the bracket that closes that text, and the items.

        Null has no items. Another value is one item if the option `arrays` names its path, and otherwise an error.
        """
        tokens = self._tokens
        token = tokens.peek_token(MAX_OUTER_BYTES)
        if token in (b"[", b"null"):
            tokens.next_token(MAX_OUTER_BYTES)
            before_items = tokens.consume()
            return (before_items, b"]", self._raw_items()) if token == b"[" else (before_items, b"", ())
        if not self._arrays.has(self._keys):
            kind = "an object" if token == b"{" else "a single value"
            self._raise_no_array(self._keys, f'is {kind}. To read it as one item, write arrays = ["{self._path}"]')
        return tokens.consume() + b"[]", b"", [self._next_item()]

    def _next_item(self) -> tuple[bytes, int, int]:
        """Consumes one item, and returns its bytes, its line and its offset."""
        tokens = self._tokens
        tokens.skip_space()
        line = tokens.line
        offset = tokens.offset
        tokens.skip_value(MAX_ITEM_BYTES)
        return tokens.consume(), line, offset

    def _enter_value(self, wanted: str) -> bool:
        """Moves past `"wanted":` in the current object. Returns False if the object does not have this key."""
        tokens = self._tokens
        while True:
            key = tokens.next_token(MAX_OUTER_BYTES)
            if not key.startswith(b'"'):
                return False
            after_key = tokens.next_token(MAX_OUTER_BYTES)
            if after_key != b":":
                return False
            if self._reader.read(key) == wanted:
                return True
            tokens.skip_value(MAX_OUTER_BYTES)
            after_value = tokens.next_token(MAX_OUTER_BYTES)
            if after_value != b",":
                return False

    def _raise_no_array(self, keys: Keys, fault: str) -> NoReturn:
        """Raises DecodeError for a missing array, or for invalid JSON if the document is invalid anyway."""
        is_at_end = self._tokens.read_to_end(MAX_OUTER_BYTES)
        if is_at_end:
            self._reader.read(self._tokens.consume())
        elif not keys:
            fault += f". {LINES_HINT}"
        place = ".".join(("body", *keys))
        raise DecodeError(f"there is no array to split: {place} {fault}", code="M219", place=place)

    def _raw_items(self) -> Iterator[tuple[bytes, int, int]]:
        """Yields the bytes, the line and the offset of each item, and stops before the closing bracket."""
        tokens = self._tokens
        if tokens.peek_token(MAX_OUTER_BYTES) == b"]":
            return
        yield self._next_item()
        while (token := tokens.peek_token(MAX_OUTER_BYTES)) == b",":
            tokens.next_token(MAX_OUTER_BYTES)
            if tokens.peek_token(MAX_OUTER_BYTES) == b"]":
                raise tokens.error("not JSON: remove the comma after the last item")
            yield self._next_item()
        if token.startswith((b"//", b"/*", b"#")):
            raise tokens.error("not JSON: JSON has no comments")
        if token != b"]":
            raise tokens.error("behind an item there must be a comma and the next one, or the end of the array")

    def _read_rest(self, before_items: bytes) -> Any:
        """Reads the stream to its end, and returns the document without its items.

        Raises DecodeError when it is invalid.
        """
        tokens = self._tokens
        line = tokens.line
        offset = tokens.offset
        is_at_end = tokens.read_to_end(MAX_OUTER_BYTES)
        if not is_at_end:
            raise tokens.error(f"the document has over {MAX_OUTER_BYTES // 1_000_000} MB behind the items", "M215")
        try:
            return self._reader.read(before_items + tokens.consume())
        except DecodeError as error:
            raise shift_error(error, line - 1 - before_items.count(b"\n"), offset - len(before_items)) from None


def shift_error(error: DecodeError, lines: int, offset: int) -> DecodeError:
    """Returns the error of an item with its line and offset counted in the whole stream.

    The field path stays relative to the item.
    """
    line = None if error.line is None else error.line + lines
    return DecodeError(
        str(error).replace(f"(line {error.line}", f"(line {line}"),
        code=error.code,
        line=line,
        offset=None if error.offset is None else error.offset + offset,
        place="" if error.place.startswith(("line ", "byte ")) else error.place,
    )


def is_utf8(encoding: str) -> bool:
    return codecs.lookup(encoding).name == "utf-8"


def to_utf8(chunks: Iterable[bytes], encoding: str) -> Iterator[bytes]:
    """Yields the stream in UTF-8. Raises DecodeError if it is not in the given encoding."""
    decoder = codecs.getincrementaldecoder(encoding)()
    try:
        for chunk in chunks:
            yield decoder.decode(chunk).encode("utf-8", "surrogatepass")
        yield decoder.decode(b"", True).encode("utf-8", "surrogatepass")
    except UnicodeError as error:
        raise DecodeError(f"not {encoding}: {error}", code="M213") from None
