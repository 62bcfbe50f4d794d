"""Lays out boxes and the arrows between them, for the picture of systems. Pure geometry.

The boxes are on the four sides of an empty field. Each arrow is a Bézier curve whose four points are in that field,
so it cannot cross a box. A hub is in the middle, if all other arrows find a way around it.

A point is a complex number: `real` runs to the right, and `imag` down."""

import cmath
import math
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import combinations, product
from typing import Final

from msgspec import Struct

from esb.groups import group_by, group_pairs

Pair = tuple[str, str]
"""The boxes at the start and at the head of an arrow."""
Cell = tuple[int, int]

WIDTH: Final = 1108
LABEL_WIDTH: Final = 54
LABEL_HEIGHT: Final = 16
_SCREEN_HEIGHT: Final = 556
_BOX_WIDTH: Final = 168
_BOX_HEIGHT: Final = 52
_GAP: Final = 16
_MIN_PORT_DISTANCE: Final = 8
_PORT_DISTANCE: Final = 24
_HEAD_LENGTH: Final = 9
_CELL_SIZE: Final = 6
_MAX_SWAPS: Final = 10_000

# A side of the field is written as the direction in which its boxes face.
_LEFT: Final = 1 + 0j
_RIGHT: Final = -1 + 0j
_TOP: Final = 1j
_BOTTOM: Final = -1j


class Rectangle(Struct, frozen=True):
    """An upright rectangle, given by its middle and its size."""

    middle: complex
    width: float
    height: float

    @property
    def corner(self) -> complex:
        """The upper left corner."""
        return self.middle - complex(self.width, self.height) / 2

    def clamp(self, point: complex) -> complex:
        """The nearest point within the rectangle."""
        corner = self.corner
        x = min(max(point.real, corner.real), corner.real + self.width)
        y = min(max(point.imag, corner.imag), corner.imag + self.height)
        return complex(x, y)

    def contains(self, point: complex) -> bool:
        offset = point - self.middle
        return abs(offset.real) < self.width / 2 and abs(offset.imag) < self.height / 2

    def grow(self, width: float, height: float) -> Rectangle:
        return Rectangle(self.middle, self.width + width, self.height + height)


class Curve(Struct, frozen=True):
    """The line of an arrow, with its two control points. The arrow's head reaches from `end` to `tip`."""

    start: complex
    first: complex
    second: complex
    end: complex
    tip: complex

    def sample(self, count: int) -> list[complex]:
        """Points along the line, without its ends."""
        return [self._point_at(step / (count + 1)) for step in range(1, count + 1)]

    def _point_at(self, share: float) -> complex:
        rest = 1 - share
        pull = 3 * rest * share * (rest * self.first + share * self.second)
        return rest**3 * self.start + pull + share**3 * self.end

    @property
    def line_path(self) -> str:
        return f"M{_format_points(self.start)}C{_format_points(self.first, self.second, self.end)}"

    @property
    def head_path(self) -> str:
        across = (self.tip - self.end) * 0.45j
        return f"M{_format_points(self.tip, self.end + across, self.end - across)}z"


class Layout(Struct, frozen=True):
    """The finished geometry of the picture of systems: its boxes, curves and labels."""

    height: int
    boxes: Mapping[str, Rectangle]
    curves: Mapping[Pair, Curve]
    """An arrow from a box to itself has no curve, only a label on its box."""
    labels: Mapping[Pair, complex]
    """The middle of each label. An arrow without a free spot has none."""


class _Port(Struct, frozen=True):
    """The point at which an arrow meets a box, and the direction away from that box."""

    point: complex
    facing: complex


def _format_points(*points: complex) -> str:
    return " ".join(f"{point.real:.1f} {point.imag:.1f}" for point in points)


@lru_cache(16)
def lay_out(names: tuple[str, ...], pairs: tuple[Pair, ...]) -> Layout:
    """Computes the positions of these boxes and of the arrows between them. It knows no state and no count, so that a
    live picture stands still.
    """
    hub = _find_hub(pairs)
    ring = _Ring(names, pairs, hub)
    if ring.is_hub_in_the_way():
        ring = _Ring(names, pairs, hub=None)
    loops = {(start, end): ring.locate_loop(start) for start, end in pairs if start == end}
    return Layout(height=ring.height, boxes=ring.boxes, curves=ring.curves, labels=ring.arrange_labels() | loops)


def _find_hub(pairs: Sequence[Pair]) -> str | None:
    """The box that has far more neighbours than any other."""
    links = {frozenset(pair) for pair in pairs}
    neighbours = Counter(name for link in links if len(link) == 2 for name in link)
    if len(neighbours) < 4:
        return None
    (name, most), (_, second) = neighbours.most_common(2)
    return name if most >= 1.5 * second and 2 * most >= len(neighbours) else None


def _list_slots(count: int) -> list[tuple[complex, complex]]:
    """Distributes `count` positions for boxes over the four sides of a square around 0. Returns the side and the rough
    point of each.
    """
    longest_row = 3 if count <= 12 else 4
    top = min(longest_row, (count + 1) // 4)
    bottom = min(longest_row, count // 4)
    right = (count - top - bottom) // 2
    sizes = {_LEFT: count - top - bottom - right, _TOP: top, _BOTTOM: bottom, _RIGHT: right}
    return [
        (side, -side + (1j if side.real else 1) * ((2 * number + 1) / size - 1))
        for side, size in sizes.items()
        for number in range(size)
    ]


def _assign_sides(names: Sequence[str], pairs: Sequence[Pair]) -> dict[str, complex]:
    """Chooses the side of the picture for each box, in the order of their positions.

    Boxes swap positions while arrows get shorter or point to the right.
    """
    slots = _list_slots(len(names))
    inflow = Counter(end for _, end in pairs)
    inflow.subtract(start for start, _ in pairs)
    senders_first = sorted(names, key=inflow.__getitem__)
    positions = {name: position for name, (_, position) in zip(senders_first, slots, strict=True)}
    arrows_of = group_pairs((name, pair) for pair in pairs for name in pair)

    def measure(arrows: Sequence[Pair]) -> float:
        spans = [positions.get(end, 0) - positions.get(start, 0) for start, end in arrows]  # a hub is at 0
        return sum(abs(span) - 0.45 * span.real for span in spans)

    swaps = list(combinations(names, 2)) * 6
    for first, second in swaps[:_MAX_SWAPS]:
        arrows = list(dict.fromkeys([*arrows_of.get(first, ()), *arrows_of.get(second, ())]))
        cost = measure(arrows)
        before = {first: positions[first], second: positions[second]}
        positions.update({first: before[second], second: before[first]})
        if measure(arrows) > cost - 1e-9:
            positions.update(before)
    name_at = {position: name for name, position in positions.items()}
    return {name_at[position]: side for side, position in slots}


def _find_cell(point: complex) -> Cell:
    return int(point.real // _CELL_SIZE), int(point.imag // _CELL_SIZE)


def _cover(middle: complex, width: float, height: float) -> Iterator[Cell]:
    """The cells of a grid that a rectangle touches."""
    left, top = _find_cell(middle - complex(width, height) / 2)
    right, bottom = _find_cell(middle + complex(width, height) / 2)
    return product(range(left, right + 1), range(top, bottom + 1))


class _Ring:
    """Arranges the boxes of systems around an empty central area, and computes the arrows' curves within that area."""

    def __init__(self, names: Sequence[str], pairs: Sequence[Pair], hub: str | None) -> None:
        self._hub = hub
        self._pairs = [(start, end) for start, end in pairs if start != end]
        self._port_counts = Counter(name for pair in self._pairs for name in pair)
        self._side_of = _assign_sides([name for name in names if name != hub], self._pairs)
        self._names_at = group_pairs((side, name) for name, side in self._side_of.items())
        above = _GAP + _BOX_HEIGHT * (_TOP in self._names_at)
        below = _GAP + _BOX_HEIGHT * (_BOTTOM in self._names_at)
        width, height = self._measure_field()
        self._field = Rectangle(complex(WIDTH / 2, above + height / 2), width, height)
        self.height = above + height + below
        self.boxes = {} if hub is None else {hub: self._shape_hub(hub)}
        for side in self._names_at:
            self.boxes.update(self._stack_column(side) if side.real else self._line_up_row(side))
        ports = self._spread_ports()
        self.curves = {pair: self._bend(pair, ports[pair[0], pair], ports[pair[1], pair]) for pair in self._pairs}

    def _measure_field(self) -> tuple[int, int]:
        """Returns the width and the height of the empty area between the boxes.

        It outgrows the screen only if a column or the labels need the room.
        """
        count = len(self._port_counts.keys() | self._side_of.keys())
        if count == 1:
            return -_BOX_WIDTH, 2 * _BOX_HEIGHT  # puts the left column in the middle
        width = min(WIDTH - 2 * (_BOX_WIDTH + _GAP), 220 * count - 160)
        wanted = min(_SCREEN_HEIGHT - 2 * (_BOX_HEIGHT + _GAP), 70 * count)
        columns = [sum(self._list_heights(side, _MIN_PORT_DISTANCE)) for side in (_LEFT, _RIGHT)]
        return width, max(wanted, *columns, 7 * len(self._pairs))

    def _list_heights(self, side: complex, port_distance: int) -> list[int]:
        """The height of each box of a column, with the gap to the next one."""
        counts = [self._port_counts[name] for name in self._names_at.get(side, ())]
        return [max(_BOX_HEIGHT, port_distance * count + 8) + _GAP for count in counts]

    def _stack_column(self, side: complex) -> Iterator[tuple[str, Rectangle]]:
        room = self._field.height - 3 * _GAP  # arrows between a column and a row need the corners
        choices = [self._list_heights(side, distance) for distance in range(20, _MIN_PORT_DISTANCE - 1, -1)]
        heights = next((choice for choice in choices if sum(choice) <= room), choices[-1])
        spare = max(0, room - sum(heights)) / len(heights)
        x = WIDTH / 2 - side.real * (self._field.width + _BOX_WIDTH) / 2
        top = self._field.middle.imag - max(room, sum(heights)) / 2
        for name, height in zip(self._names_at[side], heights, strict=True):
            yield name, Rectangle(complex(x, top + (height + spare) / 2), _BOX_WIDTH, height - _GAP)
            top += height + spare

    def _line_up_row(self, side: complex) -> Iterator[tuple[str, Rectangle]]:
        names = self._names_at[side]
        middle = self._field.middle - side * (self._field.height + _BOX_HEIGHT) / 2
        for number, name in enumerate(names):
            offset = (number - (len(names) - 1) / 2) * (_BOX_WIDTH + (_GAP if len(names) > 3 else 3 * _GAP))
            yield name, Rectangle(middle + offset, _BOX_WIDTH, _BOX_HEIGHT)

    def _shape_hub(self, hub: str) -> Rectangle:
        sides = Counter(self._side_of[name] for pair in self._pairs if hub in pair for name in pair if name != hub)
        height = max(2 * _BOX_HEIGHT, 12 * sides[_LEFT], 12 * sides[_RIGHT])
        return Rectangle(self._field.middle, _BOX_WIDTH, height)

    def _spread_ports(self) -> dict[tuple[str, Pair], _Port]:
        """Computes the point at which each arrow meets each of its boxes, so that the arrows of a box do not cross."""
        ends = [(name, other, pair) for pair in self._pairs for name, other in (pair, pair[::-1])]
        ports = {}
        for (name, facing), arrows in group_by(ends, lambda end: (end[0], self._face(end[0], end[1]))).items():
            box = self.boxes[name]
            length = box.height if facing.real else box.width
            depth = box.width if facing.real else box.height
            distance = min(_PORT_DISTANCE * (1 if facing.real else 1.5), (length - 8) / len(arrows))
            for number, (_, _, pair) in enumerate(sorted(arrows, key=lambda end: self._rank_port(*end))):
                offset = complex(depth / 2, (number - (len(arrows) - 1) / 2) * distance)
                ports[name, pair] = _Port(box.middle + facing * offset, facing)
        return ports

    def _face(self, name: str, other: str) -> complex:
        """The direction in which an arrow leaves a box for another."""
        return -self._side_of[other] if name == self._hub else self._side_of[name]

    def _rank_port(self, name: str, other: str, pair: Pair) -> tuple[float, bool]:
        """Orders ports clockwise. Two opposite arrows both keep to the right, and so stay side by side."""
        offset = (self.boxes[other].middle - self.boxes[name].middle) / self._face(name, other)
        return cmath.phase(offset - 1), name == pair[0]  # seen from in front, so that the boxes of one side differ

    def _bend(self, pair: Pair, start: _Port, tip: _Port) -> Curve:
        """Computes the curve of an arrow between two boxes. It swerves just enough to pass the box in the middle."""
        end = _Port(tip.point + tip.facing * _HEAD_LENGTH, tip.facing)
        across = cmath.rect(1, cmath.phase(end.point - start.point)) * 1j
        for distance, sign in product(range(0, 600, 15), (1, -1)):
            swerve = across * distance * sign
            curve = Curve(
                start=start.point,
                first=self._find_control(start, end, swerve),
                second=self._find_control(end, start, swerve),
                end=end.point,
                tip=tip.point,
            )
            if not self._nears_hub(pair, curve, margin=40 if pair[0] < pair[1] else 24):  # opposite arrows stay apart
                break
        return curve

    def _find_control(self, port: _Port, other: _Port, swerve: complex) -> complex:
        """Returns the Bézier control point in front of the spot at which an arrow meets a box."""
        span = (other.point - port.point) / port.facing
        if port.facing == other.facing:
            reach = min(36 + abs(span) * (0.75 if port.facing.real else 0.3), 300)  # the field is wider than high
        else:
            reach = max(24, span.real * (0.35 if port.facing == -other.facing else 0.55))
        return self._field.grow(-48, -48).clamp(port.point + port.facing * reach + swerve)

    def _nears_hub(self, pair: Pair, curve: Curve, margin: float) -> bool:
        if self._hub is None or self._hub in pair:
            return False
        return any(map(self.boxes[self._hub].grow(2 * margin, 2 * margin).contains, curve.sample(100)))

    def is_hub_in_the_way(self) -> bool:
        """Whether an arrow between two other boxes comes too close to the box in the middle."""
        return any(self._nears_hub(pair, curve, margin=12) for pair, curve in self.curves.items())

    def locate_loop(self, name: str) -> complex:
        """The middle of the label of an arrow from a box to itself: on an edge without ports, or within the hub."""
        box = self.boxes[name]
        if name == self._hub:
            return box.middle + complex(40, LABEL_HEIGHT - box.height / 2)
        return box.middle + complex(40, (box.height + 6) / (2 if self._side_of[name] == _BOTTOM else -2))

    def arrange_labels(self) -> dict[Pair, complex]:
        """Puts each label on a free spot of its curve, near the middle and over few other curves. Short curves choose
        first."""
        lengths = {pair: abs(curve.end - curve.start) for pair, curve in self.curves.items()}
        tracks = {
            pair: set(map(_find_cell, self.curves[pair].sample(30 + math.ceil(length / 4))))
            for pair, length in lengths.items()
        }
        crowding = Counter(cell for track in tracks.values() for cell in track)
        taken = [
            box.grow(LABEL_WIDTH + 2 * _HEAD_LENGTH, LABEL_HEIGHT + 2 * _HEAD_LENGTH) for box in self.boxes.values()
        ]
        labels = {}
        for pair in sorted(lengths, key=lengths.__getitem__):
            crowding.subtract(tracks[pair])
            spots = _rank_spots(self.curves[pair], crowding)
            crowding.update(tracks[pair])
            free = next((spot for spot in spots if not any(area.contains(spot) for area in taken)), None)
            if free is not None:
                labels[pair] = free
                taken.append(Rectangle(free, 2 * LABEL_WIDTH + 1, 2 * LABEL_HEIGHT + 4))
        return labels


def _rank_spots(curve: Curve, crowding: Mapping[Cell, int]) -> list[complex]:
    """The spots for the label of a curve, the best first. In the last ones, the label only touches the curve."""
    costs = {}
    for steps_from_middle, spot in enumerate(curve.sample(41), start=-20):
        covered = sum(crowding.get(cell, 0) for cell in _cover(spot, LABEL_WIDTH - 18, LABEL_HEIGHT))
        costs[spot] = covered + abs(steps_from_middle) / 4
    spots = sorted(costs, key=costs.__getitem__)
    return [spot + shift for shift in (0, 7j, -7j, 12, -12) for spot in spots]
