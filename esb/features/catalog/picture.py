"""The layout of the picture of a route: its sources, the route, its cases and its recipients, from left to right."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec import Struct

BOX_WIDTH: Final = 208
BOX_HEIGHT: Final = 52
_COLUMN_PITCH: Final = 264
_ROW_PITCH: Final = 68


class Box(Struct, frozen=True):
    """One part of the picture. `kind` is source, route, case, target or end. `to` are the names of the boxes in later
    columns that it leads to."""

    name: str
    kind: str
    title: str
    about: str = ""
    to: Sequence[str] = ()


class Picture(Struct, frozen=True):
    """`boxes` have the position of their upper left corner, `lines` are paths of SVG."""

    width: int
    height: int
    boxes: Sequence[tuple[Box, int, int]]
    lines: Sequence[str]


def lay_out(columns: Sequence[Sequence[Box]]) -> Picture:
    """Centres each column that has boxes, and connects them."""
    columns = [column for column in columns if column]
    rows = max(map(len, columns))
    boxes = [
        (box, 1 + left * _COLUMN_PITCH, 1 + (2 * row + rows - len(column)) * _ROW_PITCH // 2)
        for left, column in enumerate(columns)
        for row, box in enumerate(column)
    ]
    places = {box.name: (x, y) for box, x, y in boxes}
    lines = [_connect(x + BOX_WIDTH, y, *places[name]) for box, x, y in boxes for name in box.to]
    return Picture(
        (len(columns) - 1) * _COLUMN_PITCH + BOX_WIDTH + 2, (rows - 1) * _ROW_PITCH + BOX_HEIGHT + 2, boxes, lines
    )


def _connect(left: int, top: int, right: int, bottom: int) -> str:
    """A curve between the middles of two boxes, with the head of an arrow."""
    start, end, middle = top + BOX_HEIGHT // 2, bottom + BOX_HEIGHT // 2, (left + right) // 2
    return f"M{left} {start}C{middle} {start} {middle} {end} {right - 8} {end}h7m-5 -4l5 4l-5 4"
