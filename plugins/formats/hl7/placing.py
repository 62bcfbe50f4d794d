"""Puts the segments of a tree in the order in which they are written.

A segment with `at` keeps its position, one with `after` follows the named segment, and any other goes where the
structure of the message has it. The members of a segment are written with it. A segment that could belong to several
groups is refused.
"""

import heapq
import re
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property, lru_cache
from itertools import chain
from math import inf
from typing import Any, Final

from esb_plugins.formats.hl7.matching import match_segments
from esb_plugins.formats.hl7.new_segments import Column, Row, add_to_list, add_to_message, insertion_index, leaves
from esb_plugins.formats.hl7.structures import Group, structure_of
from esb_plugins.formats.hl7.trees import (
    AFTER,
    FIELD_KEYS,
    HEAD,
    POSITION,
    REPEATING,
    Segment,
    check_name,
    has_members,
    is_member,
    listed,
)

from esb import EncodeError

MAX_NEW_NAMES: Final = 500
"""Different names of segments without `at` in one group."""
_USUAL_NAMES: Final = REPEATING | {"MSH", "MSA", "EVN", "PID", "PD1", "PV1", "PV2", "MRG"}
_MAX_DEPTH: Final = 12
_MAX_CACHED_SEGMENTS: Final = 500
_ANCHOR: Final = re.compile(r"([A-Z][A-Z0-9]{2})(?:\[([0-9]{1,9})\])?")


def ordered_segments(tree: Any, place: str, originals: Sequence[str] = ()) -> list[Segment]:
    """The segments of a message in their order, without their members. `originals` are the lines that the tree was read
    from. Raises EncodeError."""
    if not isinstance(tree, (dict, Mapping)) or not isinstance(tree.get("MSH"), (dict, Mapping)):
        raise EncodeError("an HL7 message must be a map of segments, with one MSH", place=place)
    if (segments := simply_ordered(tree, place)) is not None:
        return segments
    order = _Order(tree, place, originals)
    rows = order.rows()
    strays = order.count_strays(rows) if order.has_groups else 0
    if strays:
        # Positions contradict the groups when a member was moved to another group.
        by_structure = _Order(tree, place, originals, follows_positions=False).rows()
        rows = by_structure if order.count_strays(by_structure) < strays else rows
    return [(row.name, row.fields) for row in rows]


def simply_ordered(tree: Mapping[str, Any], place: str) -> list[Segment] | None:
    """The fast path for ordering HL7 segments: returns them in their order if a plain sort is enough, and else None.

    That holds for a tree without groups in which all segments have positions, or none has and their order is right.
    """
    segments = [(name, fields) for name, value in tree.items() for fields in listed(value)]
    for name in [name for name, _ in segments if name not in _USUAL_NAMES]:
        check_name(name, place)
    positions: set[type | None] = set()
    for _, fields in segments:
        if type(fields) is not dict or not FIELD_KEYS.issuperset(fields):
            return None
        positions.add(type(fields[POSITION]) if POSITION in fields else None)
    if positions == {int}:
        return sorted(segments, key=lambda segment: -inf if segment[0] == "MSH" else segment[1][POSITION])
    if positions != {None} or len(segments) > _MAX_CACHED_SEGMENTS:
        return None
    shape = tuple((name, len(value) if type(value) is list else -1) for name, value in tree.items() if listed(value))
    if len(shape) > 2 and not _is_in_order(structure_of(tree["MSH"], [name for name, _ in shape]), shape):
        return None
    return sorted(segments, key=lambda segment: segment[0] != "MSH")


@lru_cache(256)
def _is_in_order(structure: Group, shape: tuple[tuple[str, int], ...]) -> bool:
    """Whether new segments of these names and counts are already in the order of the HL7 message structure.

    A count of -1 is a segment outside a list.
    """
    tree: dict[str, Any] = {name: {} if count < 0 else [{} for _ in range(count)] for name, count in shape}
    order = _Order(tree, "", ())
    order.structure = structure
    try:
        rows = order.rows()[1:]
    except EncodeError:
        return False
    return [row.name for row in rows] == [name for name, count in shape if name != "MSH" for _ in range(abs(count))]


class _Order:
    """Puts the segments of one HL7 message into the order in which they are written.

    Without `follows_positions` the members of a group are in the order of the message structure.
    """

    def __init__(
        self, tree: Mapping[str, Any], place: str, originals: Sequence[str], *, follows_positions: bool = True
    ) -> None:
        self._tree = tree
        self._place = place
        self._originals = originals
        self._follows_positions = follows_positions
        self.has_groups = False

    @cached_property
    def structure(self) -> Group:
        """The order and grouping of segments that the HL7 standard defines for this type of message.

        It is loaded only for a tree that needs it.
        """
        return structure_of(self._tree["MSH"], list(_names_in(self._tree, _MAX_DEPTH)))

    def rows(self) -> list[Row]:
        """Returns all segments in the order in which they are written, MSH first."""
        header = Row("MSH", _checked(self._tree["MSH"], f"{self._place}.MSH"), None)
        header.key = -inf
        columns = self._columns(self._tree, None, None, self._place, 0)
        is_read = self.has_groups and any(column.is_positioned for column in columns)
        rows = _merged([[header], *_positioned_rows(columns)])
        for column in columns:
            if column.is_positioned and not column.has_groups and column.has_new_blocks:
                rows = add_to_list(rows, column, columns, self.structure)
        pending = [column for column in columns if column.blocks and not column.is_positioned]
        while pending:
            column = pending.pop(0)
            if column.name.startswith("Z") and not column.is_nested:
                at = _proposed_index(rows, column, columns)
                rows[at:at] = column.rows
            elif is_read and not column.is_nested and self.structure.member(column.name, "MSH") is not None:
                self._add_member(rows, column, self.structure, "MSH")
            else:
                proposed = _proposed_index(rows, column, columns)
                added = add_to_message(rows, column, proposed, self.structure, columns, pending, self._originals)
                rows, pending = (rows, [*pending, column]) if added is None else (added, pending)
        return _with_followers(rows, columns)

    def _columns(
        self, tree: Mapping[str, Any], group: Group | None, owner: Row | None, place: str, depth: int
    ) -> list[Column]:
        """Collects the HL7 segments of a message by name, and returns a `Column` for each name.

        With `group` it collects the segments that are nested in one segment of that group.
        """
        columns = []
        for name, value in tree.items():
            if name == "MSH" and depth:
                raise EncodeError("a group has an MSH, but an HL7 message has one MSH only", place=place)
            if name != "MSH":
                column = Column(check_name(name, place), value, f"{place}.{name}")
                for fields in leaves(value, column.place):
                    if is_group := has_members(fields):
                        block = self._block(name, fields, group or self.structure, owner, column.place, depth + 1)
                    else:
                        block = [Row(name, _checked(fields, column.place), owner)]
                    column.add(block, fields.get(AFTER), is_group=is_group)
                columns.append(column)
        if sum(bool(column.followers) or column.has_new_blocks for column in columns) > MAX_NEW_NAMES:
            raise EncodeError(f"over {MAX_NEW_NAMES} different segments have no {POSITION}", code="M760", place=place)
        return columns

    def _block(
        self, name: str, value: Mapping[str, Any], outer: Group, owner: Row | None, place: str, depth: int
    ) -> list[Row]:
        """Flattens an HL7 segment and the segments nested in it to a list, in the order in which they are written."""
        if depth > _MAX_DEPTH:
            raise EncodeError(f"groups are nested more than {_MAX_DEPTH} deep", code="M760", place=place)
        self.has_groups = True
        slot = outer.member(name, "" if owner is None else owner.name) or outer.find(name)
        group = outer if slot is None else slot.inner or slot.group
        fields = _checked({key: item for key, item in value.items() if key != HEAD and not is_member(key)}, place)
        own = Column(name, fields, place)
        if fields:
            own.add([Row(name, fields, owner)], None, is_group=False)
        members = {key: item for key, item in value.items() if is_member(key) and item}
        columns = [own, *self._columns(members, group, next(iter(own.rows), None), place, depth)]
        fixed = [column for column in columns if column.is_positioned and self._follows_positions]
        for column in fixed:
            _rank(column, group, name)
        rows = _merged([column.keyed_rows() for column in fixed])
        for column in columns:
            if column not in fixed:
                self._add_member(rows, column, group, name, is_first=column is own and slot is None)
        return _with_followers(rows, columns)

    def _add_member(self, rows: list[Row], column: Column, group: Group, owner: str, *, is_first: bool = False) -> None:
        """Inserts the segments of one name into the `rows` of their HL7 group, where the message structure has them."""
        if owner == "MSH":
            for row, (instance, slot) in zip(rows, match_segments(group, _segments(rows)), strict=True):
                while instance.parent is not None:
                    instance, slot = instance.parent, instance.group.slot
                row.slot = slot
        _rank(column, group, owner)
        slot = group.member(column.name, owner)
        at = 0 if is_first else len(rows)
        if slot is not None:
            at = insertion_index([(at, row.slot) for at, row in enumerate(rows)], slot, at)
        rows[at:at] = column.rows

    def count_strays(self, rows: list[Row]) -> int:
        """Counts the OBX and NTE that a receiver would attach to the wrong group with the segments in this order.

        The right group is the one that the tree has them in.
        """
        places = dict(zip(rows, match_segments(self.structure, _segments(rows)), strict=True))
        return sum(
            places[row.owner][0] not in (instance, instance.parent if row.fields is instance.head else None)
            for row, (instance, _) in places.items()
            if row.owner is not None and row.name in ("OBX", "NTE")
        )


def _segments(rows: list[Row]) -> list[Segment]:
    return [(row.name, row.fields) for row in rows]


def _names_in(tree: Any, depth: int) -> Iterator[str]:
    """The names of the segments in a tree."""
    for name, value in tree.items():
        if value and is_member(name):
            yield name
            if depth:
                for item in leaves(value, ""):
                    yield from () if FIELD_KEYS.issuperset(item) else _names_in(item, depth - 1)


def _checked(fields: Any, place: str) -> dict[str, Any]:
    if type(fields.get(POSITION, 0)) is not int:
        raise EncodeError(f'{POSITION} must be an integer. To name a segment write "{AFTER}": "PID"', place=place)
    return {key: value for key, value in fields.items() if key != AFTER} if AFTER in fields else fields


def _rank(column: Column, group: Group, owner: str) -> None:
    """Notes in `slot` of each segment of one name where the definition of its HL7 group has it, to order by."""
    slot = group.member(column.name, owner)
    for row in column.rows:
        is_guest = slot is not None and slot.inner is None and row.name != column.name
        row.slot = (group.member(row.name, column.name) or slot) if is_guest else slot


def _positioned_rows(columns: list[Column]) -> Iterator[list[Row]]:
    """Yields a list of HL7 segments for each name that has segments with a position, to be merged into one order.

    Groups keep the order of their list. Single segments are sorted, and the new ones among them are left out.
    """
    for column in columns:
        if column.is_positioned and column.has_groups:
            yield column.keyed_rows()
        elif column.is_positioned:
            blocks = [block for block in column.blocks if any(row.key is not None for row in block)]
            yield sorted(column.keyed_rows(blocks), key=_key)


def _merged(lists: list[list[Row]]) -> list[Row]:
    return list(heapq.merge(*lists, key=_key)) if len(lists) > 1 else list(chain(*lists))


def _key(row: Row) -> float:
    return row.key or 0


def _proposed_index(rows: list[Row], column: Column, columns: list[Column]) -> int:
    """Returns the index at which the order of the tree's keys would put new HL7 segments.

    That is before the segments of the next name that has positions, or else at the end.
    """
    following = next((other for other in columns[columns.index(column) :] if other.is_positioned), None)
    return len(rows) if following is None else rows.index(following.rows[0])


def _with_followers(rows: list[Row], columns: list[Column]) -> list[Row]:
    """Inserts each segment that has the key `after` behind the segment that it names.

    Several with the same `after` keep their order.
    """
    ends: dict[Row, Row] = {}
    for column in (column for column in columns if column.followers):
        named: dict[str, list[Row]] = {}
        for row in rows:
            named.setdefault(row.name, []).append(row)
        added: dict[Row, list[Row]] = {}
        for after, block in column.followers:
            added.setdefault(_anchor(after, named, column.place), []).extend(block)
        behind = {ends.get(anchor, anchor): block for anchor, block in added.items()}
        ends |= {anchor: block[-1] for anchor, block in added.items() if block}
        rows = [one for row in rows for one in (row, *behind.get(row, ()))]
    return rows


def _anchor(after: Any, named: Mapping[str, list[Row]], place: str) -> Row:
    found = _ANCHOR.fullmatch(after) if isinstance(after, str) else None
    if found is None:
        raise EncodeError(f'{AFTER} must name a segment, such as "PID" or "OBX[0]"', code="M760", place=place)
    rows = named.get(found[1], [])
    index = int(found[2] or -1)
    if not rows or index >= len(rows):
        raise EncodeError(f"{place} must come after {after}, which is missing here", code="M760", place=place)
    return rows[index]
