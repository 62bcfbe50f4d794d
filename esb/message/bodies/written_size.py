"""The limit for the size of a body that esb writes.

A tree can be far smaller in memory than in writing: its rows share their names, and a map can put one value into each
row. So its size is estimated before it is written, and the written bytes are checked again.
"""

from collections.abc import Callable, Sequence
from itertools import chain
from typing import Any, Final, Literal

from msgspec import Struct

from esb.errors import EncodeError

MAX_WRITTEN_BYTES: Final = 128_000_000
MAX_GROWTH: Final = 10
"""A larger body may be written if it is at most so many times as large as the received one."""
SAMPLE_ITEMS: Final = 32
"""A first estimate reads about so many items of a long list."""
SMALL_BODY_BYTES: Final = 50_000
"""For a received body up to this size, one item of each list is enough. An odd item of it cannot fill the memory."""
_REMEDY: Final = "Split the message directly after its read. For a step write you can also raise max_size"


class WrittenSize(Struct, frozen=True, kw_only=True):
    """Says which bytes a format writes besides the texts of a tree. The default is none."""

    names: Literal["never", "fields", "items"] = "never"
    """`"fields"` writes the name of each field, like JSON. `"items"` repeats it for each item of a list, like XML."""
    row_bytes: int = 0
    """The least size of a row, in a format that pads its rows or has fixed columns."""


_ONLY_TEXTS: Final = WrittenSize()


def write_limit(received: bytes) -> int:
    """Returns the default limit for a body that is written for a message with these received bytes."""
    return max(MAX_WRITTEN_BYTES, MAX_GROWTH * len(received))


def refuse_large_body(size: int, limit: int = MAX_WRITTEN_BYTES) -> None:
    """Raises EncodeError M215 if a body with at least `size` bytes is over the limit."""
    if size > limit:
        text = f"the result would have a size of {_show(size)} or more, and the limit is {_show(limit)}. {_REMEDY}"
        raise EncodeError(text, code="M215")


def refuse_large_tree(
    codec: object,
    tree: Any,
    limit: int = MAX_WRITTEN_BYTES,
    is_omitted: Callable[[Any], bool] | None = None,
    received: bytes = b"",
) -> None:
    """Raises EncodeError M215 if the codec would certainly write more than `limit` bytes for a tree.

    `is_omitted` tells the values whose fields are not written. The estimate is shorter if the tree is made of
    a small `received` body.
    """
    rule: WrittenSize = getattr(codec, "written_size", None) or _ONLY_TEXTS
    if rule.row_bytes:
        rows = tree.get("rows") if type(tree) is dict else tree
        refuse_large_body(rule.row_bytes * len(rows) if type(rows) is list else 0, limit)
    try:
        if 0 < len(received) <= SMALL_BODY_BYTES and _guess_lists({"": tree}) <= limit:
            return
        estimate = _Meter(rule.names, limit, is_omitted, SAMPLE_ITEMS).measure_value(tree)
        if estimate > limit and _Meter(rule.names, limit, is_omitted, samples=0).measure_value(tree) > limit:
            refuse_large_body(estimate, limit)
    except RecursionError, TypeError:
        return  # the codec names the fault of a tree that is too deep, or has names that are no texts


def encode_limited(codec: Any, tree: Any, memory: Any = None, limit: int = MAX_WRITTEN_BYTES) -> bytes:
    """Writes a tree with a codec. Raises EncodeError M215 for a result over the limit, if possible before it is
    written.
    """
    refuse_large_tree(codec, tree, limit)
    data: bytes = codec.encode(tree, memory)
    refuse_large_body(len(data), limit)
    return data


def _guess_lists(fields: dict[str, Any]) -> int:
    """Guesses the written size of the lists in an object. Only a list can repeat a value without bound."""
    size = 0
    for name, value in fields.items():
        if type(value) is str:
            continue
        if type(value) is dict:
            size += _guess_lists(value)
        elif type(value) is list:
            size += _guess_items(name, value)
    return size


def _guess_items(name: str, items: list[Any]) -> int:
    """Guesses the written size of a list from its middle item, with all names."""
    return len(items) * (len(name) + _WITH_NAMES.measure_value(items[len(items) // 2])) if items else 0


class _Meter(Struct, frozen=True):
    """Adds up the least written size of a tree. It stops early at a list that is over `enough`."""

    names: str
    enough: int
    is_omitted: Callable[[Any], bool] | None
    samples: int
    """The items that it reads of a long list. With 0 it reads all."""

    def measure_value(self, value: Any) -> int:
        if type(value) is dict:
            return self._measure_fields(value)
        if type(value) is list:
            return self._measure_items(value)
        return len(value) if isinstance(value, (str, bytes)) else 0

    def _measure_fields(self, fields: dict[str, Any]) -> int:
        if self.is_omitted is not None:
            fields = {name: value for name, value in fields.items() if not self.is_omitted(value)}
        size = 0 if self.names == "never" else len("".join(fields))
        for name, value in fields.items():
            kind = type(value)
            if kind is str:
                size += len(value)
            elif kind is dict:
                size += self._measure_fields(value)
            elif kind is list:
                size += self._measure_items(value)
                if self.names == "items":
                    size += len(name) * (len(value) - 1)
            elif isinstance(value, (str, bytes)):
                size += len(value)
        return size

    def _measure_items(self, items: Sequence[Any]) -> int:
        step = len(items) // self.samples if self.samples else 1
        if step > 1 and self.names == "items" and self.samples > 1 and _has_inner_levels(items):
            step = 1  # one item with a long name above a list can multiply the size
        sample = items[::step] if step > 1 else items
        size = 0
        for item in sample:
            size += 1 + (self._measure_fields(item) if type(item) is dict else self.measure_value(item))
            if size > self.enough:
                break
        return size * len(items) // len(sample) if step > 1 else size


_WITH_NAMES: Final = _Meter("items", MAX_WRITTEN_BYTES, None, samples=1)


def _has_inner_levels(items: Sequence[Any]) -> bool:
    """Whether a list has more than single values or flat rows."""
    rows = [item for item in items if type(item) is dict]
    return not {dict, list}.isdisjoint(map(type, chain.from_iterable(map(dict.values, rows))))


def _show(size: int) -> str:
    return f"{size // 1_000_000:,}MB" if size >= 10_000_000 else f"{size:,} bytes"
