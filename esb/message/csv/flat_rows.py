"""Rows of single values, which a target can get as they were planned, without reading their JSON again."""

import re
from collections.abc import Mapping, Sequence
from decimal import Decimal
from itertools import chain
from types import NoneType
from typing import Any, Final

MAX_KEPT_BYTES: Final = 2_000_000
"""Of JSON. Its rows take about six times as much."""
_ARE_PLAIN: Final = frozenset({str, int, bool, NoneType, Decimal}).issuperset
_ARE_FRACTIONS: Final = re.compile(r"(?>-?[0-9]{1,99}\.[0-9]{1,99} ?)*+").fullmatch

FlatRows = Sequence[Mapping[str, Any]]


def list_numbers(trees: Sequence[Any]) -> list[Any] | None:
    """Returns the values of these rows that are not strings: numbers, booleans and nulls.

    Returns None unless each row is flat, with only single values of the types of JSON.
    """
    try:
        "".join(chain.from_iterable(trees))  # raises for a name that is no string
        values = [value for tree in trees for value in dict.values(tree) if type(value) is not str]
    except TypeError:
        return None
    return values if _ARE_PLAIN(map(type, values)) else None


def are_read_back(numbers: Sequence[Any]) -> bool:
    """Whether these numbers keep their types and digits when they are written as JSON and read again.

    The reader turns a decimal without a point into an integer, and an integer beyond 64 bits into a decimal.
    """
    largest = max(map(abs, [value for value in numbers if type(value) is int]), default=0)
    return largest < 2**63 and bool(_ARE_FRACTIONS(" ".join([str(it) for it in numbers if type(it) is Decimal])))


class KeptRows:
    """Caches the parsed rows of the newest parts until their first attempt, so that a target need not parse them again.

    An entry has the body and its rows. Its key is what the store has: the body itself, or the name of its file.
    """

    def __init__(self) -> None:
        self._parts: dict[bytes | str | None, tuple[bytes, FlatRows]] = {}
        self._size = 0

    def add(self, parts: Mapping[bytes, FlatRows]) -> None:
        self._size += sum(len(body) for body in parts if body not in self._parts)
        self._parts.update({body: (body, rows) for body, rows in parts.items()})
        while self._size > MAX_KEPT_BYTES:
            self.take(next(iter(self._parts)))

    def move(self, body: bytes, file: str) -> None:
        """Keys the cached rows of a body by the file to which the store has written that body, in place of its
        bytes.
        """
        if len(body) <= self._size and body in self._parts:
            self._parts[file] = self._parts.pop(body)

    def take(self, key: bytes | str | None) -> tuple[bytes | None, FlatRows | None]:
        body, rows = self._parts.pop(key, (None, None))
        self._size -= len(body or b"")
        return body, rows
