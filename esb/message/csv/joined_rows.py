"""The bodies of many rows of a split in one body. The joined body stays readable, and its layout gives back the exact
bytes of each row. Pure functions."""

import re
import zlib
from base64 import b64decode, b64encode
from collections.abc import Mapping, Sequence
from itertools import accumulate, pairwise, repeat
from operator import sub
from typing import Final

import msgspec
from msgspec import Struct

from esb.errors import BodyDamaged
from esb.message.delivery_marks import ROWS_KEY

ANY_KEY: Final = "=*"
"""The order key of a part at a target that overwrites: two parts may have a key in common."""
MAX_PART_ROWS: Final = 500
"""Rows of one part. The window of a lane has room for four such parts."""
ORIGINALS_KEY: Final = "originals"
"""In the decision log of a returned file of bad rows: the rows in the store that its parts correct."""
UNSTORED_KEY: Final = "unstored"
"""In the decision log of a split message: how many rows were only counted, as delivered and as duplicates."""
_FIRST_LINE: Final = re.compile(rb"[^\n]*\n")

RowPlace = tuple[int, int | None, bool, int | None]
"""The index of a row, the number of all rows, whether it is the last one, and its line."""


class Layout(Struct, frozen=True, array_like=True):
    """Describes where each row is in a joined body, so that the body can be divided again.

    The rows are the items of a JSON array, or follow a `head` of so many bytes with which each of them begins.
    """

    is_array: bool
    head: int
    sizes: list[int]
    checksum: int

    @property
    def row_bytes(self) -> int:
        """The size of all rows, each with its head."""
        return sum(self.sizes) + self.head * len(self.sizes)

    def divide(self, joined: bytes) -> list[bytes]:
        """Divides a joined body into the body of each row. Raises BodyDamaged if it differs from what was joined."""
        if zlib.crc32(joined) != self.checksum:
            raise BodyDamaged("the body of a part of many rows has changed, so its rows cannot be told apart")
        head = joined[: self.head]
        gap = int(self.is_array)
        starts = accumulate([size + gap for size in self.sizes], initial=self.head + gap)
        return [head + joined[at : at + size] for at, size in zip(starts, self.sizes, strict=False)]


def join_bodies(bodies: Sequence[bytes]) -> tuple[bytes, Layout]:
    """Joins the bodies of rows into one, and returns it with its layout.

    A first line that they share, such as the header of CSV, is kept once.
    """
    is_array = bodies[0].startswith((b"{", b"["))
    line = None if is_array else _FIRST_LINE.match(bodies[0][:-1])
    head = line[0] if line and all(map(bytes.startswith, bodies, repeat(line[0]))) else b""
    rests = list(map(bytes.removeprefix, bodies, repeat(head))) if head else bodies
    joined = b"[%b]" % b",".join(rests) if is_array else head + b"".join(rests)
    return joined, Layout(is_array, len(head), list(map(len, rests)), zlib.crc32(joined))


def name_row(index: int, line: int | None) -> str:
    """Returns the place of a row for a person: `line 5`, or `row 5` if the line is unknown or may have several rows."""
    return f"line {line}" if line and line >= index else f"row {index}"


def to_steps(numbers: Sequence[int]) -> list[int]:
    """Delta-encodes numbers: returns the differences between them, which take one byte each.

    `accumulate` reverses it.
    """
    return list(map(sub, numbers, [0, *numbers]))


def join_carries(carries: Sequence[bytes]) -> tuple[bytes, ...]:
    """Returns the `DecisionLog.carries` for rows with these carried values."""
    if len(set(carries)) < 2:
        return ()
    return tuple(b"" if own == before else own for before, own in pairwise([b"", *carries]))


def divide_carries(joined: Sequence[bytes]) -> list[bytes]:
    """Returns the carried values of each row from `DecisionLog.carries`; none if all rows have the same."""
    return list(accumulate(joined, _inherit_carry))


def _inherit_carry(before: bytes, own: bytes) -> bytes:
    return own or before


class PartRows(Struct, frozen=True, array_like=True):
    """Lists the rows of a split that are joined in one part.

    It is stored in the part's decision log. A row without a line has the line 0. Each of the business `keys` has
    equally many values for each row.
    """

    index_steps: list[int]
    line_steps: list[int]
    layout: Layout
    keys: tuple[str, ...] = ()

    def places(self, count: int | None, has_last: bool) -> list[RowPlace]:
        """Returns the place of each row in its file, in the form of `DecisionLog.part`."""
        last = sum(self.index_steps) if has_last else 0
        pairs = zip(accumulate(self.index_steps), accumulate(self.line_steps), strict=True)
        return [(index, count, index == last, line or None) for index, line in pairs]


class DeliveryRows(Struct, frozen=True, array_like=True):
    """The record of which rows of a split a delivery carries, as it is stored among the delivery's values.

    `whole` is the uid of the split message. A single row has this record only if a release up to 1.0 has planned it,
    which gave it another delivery id. It then has no `layout`.
    """

    whole: str
    index_steps: list[int]
    layout: Layout | None = None
    round: int = 0
    line: int | None = None
    part_row: int = 0
    others: tuple[str, ...] = ()
    """Up to 1.0, of a row that has left its part: the row of that part in the store, and its other targets."""
    left: tuple[int, ...] = ()
    """Up to 1.0: the positions of the rows that have left this delivery."""
    unchanged: tuple[int, ...] = ()
    """Up to 1.0: the positions of the rows that this round leaves out, because it replays only changes."""
    stride: int = 0
    """The distance between the numbers that the store has reserved for the deliveries of two neighbouring rows. It is 0
    in a part of a release up to 1.0."""
    order_keys: Sequence[str] = ()
    """The order key of each row, where they differ from that of the part."""
    notes: Sequence[str] = ()
    """The note of each row's receipt, where they differ."""

    def numbers(self, first: int) -> list[int]:
        """Returns the number that the store has reserved for each row's delivery. `first` is that of the part."""
        if not self.stride:
            return [first]
        return list(accumulate([step * self.stride for step in self.index_steps[1:]], initial=first))

    def sent_positions(self) -> list[int]:
        """The positions of the rows that the delivery sends."""
        return sorted(set(range(len(self.index_steps))).difference(self.left, self.unchanged))

    @classmethod
    def of(cls, values: Mapping[str, str], key: str = ROWS_KEY) -> DeliveryRows | None:
        """Decodes from a delivery's stored values which rows of a split it carries. Returns None if they do not say."""
        text = values.get(key)
        return None if text is None else msgspec.msgpack.decode(zlib.decompress(b64decode(text)), type=cls)

    def added_to(self, values: Mapping[str, str], key: str = ROWS_KEY) -> dict[str, str]:
        """Returns a copy of a delivery's stored values, with this list of its rows serialised and compressed under
        `key`.
        """
        return {**values, key: b64encode(zlib.compress(msgspec.msgpack.encode(self))).decode()}


def has_joined_rows(values: Mapping[str, str]) -> bool:
    """Whether the delivery with these stored values has several rows of a split joined in its body."""
    rows = DeliveryRows.of(values)
    return rows is not None and rows.layout is not None


class _Decisions(Struct):
    """The part of a message's stored decision log that says which rows of a split file the message contains."""

    rows: PartRows | None = None
    part: tuple[int, int | None, bool, int | None] | None = None


def _read_decisions(trace: bytes | None) -> _Decisions:
    """Decodes the rows and the place of a part from its decision log.

    A damaged log reads as an empty one, so that its message can be listed.
    """
    try:
        return msgspec.msgpack.decode(trace, type=_Decisions) if trace else _Decisions()
    except msgspec.DecodeError, TypeError, ValueError:
        return _Decisions()


def read_part_rows(trace: bytes | None) -> PartRows | None:
    """Returns the list of joined rows from the stored decision log of a split's part; None if it has none."""
    return _read_decisions(trace).rows


def name_part(index: int | None, trace: bytes | None) -> str:
    """The place of a part by its decision log, for a person: `line 5`, or `50 rows from line 2`."""
    decisions = _read_decisions(trace)
    place = name_row(index or 0, decisions.part[3] if decisions.part else None)
    return place if decisions.rows is None else f"{len(decisions.rows.index_steps)} rows from {place}"
