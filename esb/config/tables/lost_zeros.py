"""Finds the keys of a workbook that may have lost their leading zeros. Pure.

A spreadsheet turns the postcode 01067 into the number 1067 when it is typed. Nobody can tell afterwards which of them
was meant, so a message with "01067" must neither take that row nor count as a miss.
"""

import re
from collections.abc import Collection, Iterator, Sequence
from itertools import islice, product
from typing import Any, Final

from msgspec import Struct

from esb.errors import MessageError, with_hint

NumberCells = tuple[frozenset[str], ...]
"""For each compared column of a table, the cells that its workbook has as whole numbers. Empty without a workbook."""

_PADDED: Final = re.compile(r"[+0]0*([0-9]+)")


class NumberKeys(Struct, frozen=True):
    """The `keys` of a routing table that its workbook has as whole numbers, and the expression `on` that they meet."""

    on: str
    keys: frozenset[str]
    file: str
    """The name of the table in hints."""


def strip_zeros(value: Any, numbers: Collection[str]) -> str | None:
    """Returns the cell among `numbers` that a spreadsheet would have made of a string such as "01067", or None."""
    padded = _PADDED.fullmatch(value.strip()) if isinstance(value, str) else None
    return padded[1] if padded and padded[1] in numbers else None


def list_stripped(values: Sequence[Any], columns: NumberCells) -> Iterator[tuple[Any, ...]]:
    """Yields each variant of the values in which at least one has become a number cell of its column."""
    choices = []
    for value, numbers in zip(values, columns, strict=True):
        cell = strip_zeros(value, numbers)
        choices.append([value] if cell is None else [value, cell])
    return islice(product(*choices), 1, None)


def lost_zeros_error(table: str, sent: Sequence[str], place: str) -> MessageError:
    """Returns the error for a key that was `sent` with leading zeros, and misses a row without them."""
    fault = f'{table} has no row "{", ".join(sent)}", but its workbook has that key as a number, without leading zeros'
    hint = "format the column as text, and enter its keys again. If leading zeros do not count, use int(x) as the key"
    return MessageError(with_hint(fault, hint), code="M351", place=place)
