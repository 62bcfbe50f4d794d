"""The codec `msgpack`: MessagePack with the same maps, lists and numbers as JSON, in fewer bytes.

It refuses values that a plain tree, or MessagePack, cannot hold exactly. `reader` reads; writing, and the streaming of
list items, are here in `MsgpackCodec`.
"""

import struct
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractAsyncContextManager, nullcontext
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from itertools import repeat
from typing import Any, Final, Literal

import msgspec
from esb_plugins.formats.limits import check_range, check_size
from esb_plugins.formats.many_documents import list_documents
from esb_plugins.formats.msgpack.reader import Reader, ValueStream, read_key, with_location
from msgspec import Struct

from esb import (
    BadPart,
    Component,
    Context,
    Decoded,
    DecodeError,
    EncodeError,
    Part,
    Reach,
    Sample,
    Size,
    WrittenSize,
    file_of,
    hook,
    spell_moment,
    spell_tree,
)

MAX_DEPTH: Final = 200
_encode_msgpack: Final = msgspec.msgpack.Encoder(enc_hook=str).encode


class Options(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options of the codec `msgpack`."""

    format: Literal["msgpack"] = "msgpack"
    many: bool = False
    """Whether the body has several documents, one after the other: `{"rows": [...]}`."""
    depth: int = 100
    """The most nested levels."""
    max_size: Size = Size(64_000_000)
    """The largest body that is read as a whole."""
    decimals: Literal["exact", "text"] = "exact"
    """MessagePack has no decimals. A decimal that a double cannot hold exactly is an error, or is written as text."""


class MsgpackCodec:
    """Reads and writes MessagePack."""

    wants_types = True
    written_size = WrittenSize(names="fields")
    media_type = "application/msgpack"

    def __init__(self, options: Options) -> None:
        self._options = options
        self._reader = Reader(options.depth)

    def decode(self, body: bytes, /) -> Decoded:
        """Reads a document, or with `many` several as `{"rows": [...]}`.

        Raises DecodeError with the byte and the field path.
        """
        check_size(body, self._options.max_size, offset=0)
        if self._options.many:
            return Decoded({"rows": list(self._reader.read_all(body))})
        return Decoded(_refuse_bytes(self._reader.read(body)))

    def decode_part(self, raw: bytes, /) -> Decoded:
        """Reads a stored part of a split, which is one document."""
        return Decoded(_refuse_bytes(self._reader.read(raw)))

    def encode(self, tree: Any, memory: Any = None, /) -> bytes:
        """Writes a tree as MessagePack, with whole numbers in the fewest bytes and keys in the order of the tree."""
        if self._options.many:
            rows = list_documents(tree)
            return b"".join(self._encode_one(row, f"body.rows[{index}]") for index, row in enumerate(rows))
        return self._encode_one(tree, "body")

    def keeps(self, codec: object) -> bool:
        """Whether this codec writes the format that `codec` reads, so that unchanged bytes can be sent as they are."""
        return isinstance(codec, MsgpackCodec) and codec._options.many == self._options.many

    def parts(self, chunks: Iterable[bytes], path: str, /) -> Iterator[Part | BadPart]:
        """Yields the items of the list at `path`; the documents for `rows` with the option `many`."""
        stream = ValueStream(file_of(chunks))
        if self._options.many and path == "rows":
            outer: Any = {"rows": []}
            while not stream.is_at_end():
                yield self._read_part(stream, outer)
            return
        keys = path.split(".") if path else []
        outer, count, behind = with_location(stream, lambda: self._enter_list(stream, keys))
        for _ in range(count):
            yield self._read_part(stream, outer)
        for _ in range(2 * sum(left for _, left in behind)):
            with_location(stream, stream.read_raw)
        if not stream.is_at_end():
            raise DecodeError(
                'there are bytes behind the document. For several documents, write many = true and split = "rows"',
                offset=stream.offset,
            )

    def outers(self, content: Callable[[], Iterable[bytes]], path: str, fields: object, /) -> Iterable[Any] | None:
        """Returns for each item of a split the rest of the document, without the list that is split.

        The rest is the same for all items. Returns None with the option `many`.
        """
        if self._options.many:
            return None
        stream = ValueStream(file_of(content()))
        return repeat(with_location(stream, lambda: self._read_outer(stream, path.split("."))))

    def _read_outer(self, stream: ValueStream, keys: list[str]) -> dict[str, Any]:
        """Reads the document without the items of the list at the path `keys`."""
        outer, count, behind = self._enter_list(stream, keys)
        for _ in range(count):
            stream.read_raw()
        for owner, left in reversed(behind):
            for _ in range(left):
                name = read_key(stream)
                start = stream.offset
                owner[name] = self._reader.read(stream.read_raw(), start)
        return outer

    def _enter_list(self, stream: ValueStream, keys: list[str]) -> tuple[dict[str, Any], int, list[tuple[Any, int]]]:
        """Moves to the first item of the list. Returns the fields before the list, the number of its items, and each
        object around it with its number of fields behind it. Null and an absent last name have no items."""
        before: dict[str, Any] = {}
        behind: list[tuple[Any, int]] = []
        outer = before
        place = "body"
        for level, key in enumerate(keys, 1):
            place = f"{place}.{key}"
            kind, count = stream.read_head()
            for left in reversed(range(count if kind == "map" else 0)):
                name = read_key(stream)
                if name == key:
                    behind.append((outer, left))
                    break
                start = stream.offset
                outer[name] = self._reader.read(stream.read_raw(), start)
            else:
                if kind == "map" and level == len(keys):
                    return before, 0, behind
                raise DecodeError(f"there is nothing at {place}", code="M219", place=place)
            outer[key] = outer = {}
        kind, count = stream.read_head()
        if kind != "list" and count is not None:
            raise DecodeError(f"the value at {place} is not a list", code="M219", place=place)
        return before, count or 0, behind

    def _read_part(self, stream: ValueStream, outer: Any) -> Part | BadPart:
        start = stream.offset
        raw = with_location(stream, stream.read_raw)
        try:
            return Part(tree=_refuse_bytes(self._reader.read(raw, start)), raw=raw, outer=outer)
        except DecodeError as error:
            return BadPart(raw, error)

    def _encode_one(self, tree: Any, place: str) -> bytes:
        try:
            return _encode_msgpack(spell_tree(tree, self._format_leaf, self._options.depth, place))
        except UnicodeEncodeError:
            raise EncodeError("half of a surrogate pair in a string", code="M225", place=place) from None

    def _format_leaf(self, value: Any, place: str) -> Any:
        if value is None or isinstance(value, (str, bool, bytes)):
            return value
        if isinstance(value, (int, float, Decimal)):
            return self._format_number(value, place)
        if isinstance(value, datetime) and value.tzinfo is not None:
            return value if type(value) is datetime else _with_nanoseconds(value)
        if isinstance(value, (date, timedelta)):
            return spell_moment(value)
        raise EncodeError(f"MessagePack has no form for a {type(value).__name__}", place=place)

    def _format_number(self, value: int | float | Decimal, place: str) -> int | float | str:
        is_whole = isinstance(value, int) or (isinstance(value, Decimal) and value.as_tuple().exponent == 0)
        if is_whole and -(2**63) <= value < 2**64:
            return int(value)
        if Decimal(repr(float(value))) == value or (isinstance(value, float) and value - value == 0):
            return float(value) or 0.0
        if self._options.decimals == "text" and Decimal(value).is_finite():
            return f"{Decimal(value):f}"
        message = (
            f'{value} is no double, and MessagePack has no decimals. To write it as a string, set decimals = "text"'
        )
        raise EncodeError(message, code="M226", place=place)


def _with_nanoseconds(moment: datetime) -> msgspec.msgpack.Ext:
    """The timestamp extension for a timestamp of expressions, which is more exact than a datetime."""
    seconds = (moment - datetime.fromtimestamp(0, UTC)) // timedelta(seconds=1)
    nanoseconds = moment.microsecond * 1000 + getattr(moment, "nanosecond", 0)
    return msgspec.msgpack.Ext(-1, struct.pack(">Iq", nanoseconds, seconds))


def _refuse_bytes(tree: Any) -> Any:
    """Returns the tree, or raises DecodeError if the whole document is one binary value."""
    if isinstance(tree, bytes):
        raise DecodeError("the document is one binary value, so it has no fields to read", offset=0)
    return tree


def open_codec(options: Options, context: Context) -> AbstractAsyncContextManager[MsgpackCodec]:
    check_range("depth", options.depth, 1, MAX_DEPTH)
    return nullcontext(MsgpackCodec(options))


@hook
def esb_codecs() -> list[Component[Any]]:
    return [
        Component(
            kind="codec",
            name="msgpack",
            about="MessagePack. Duplicate names are errors, and so are decimals that a double would round",
            options=Options,
            main="format",
            reach=Reach.nothing,
            traits=lambda options: ["pure", "rows"] if options.many else ["pure"],
            reading=frozenset({"max_size"}),
            writing=frozenset({"decimals"}),
            open=open_codec,
            sample=Sample(body=b"\x82\xa2id\xa3A-1\xa5lines\x92\x01\x02"),
            example='do = [{ read = "msgpack" }, { write = "json" }]',
        )
    ]
