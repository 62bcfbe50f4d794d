"""Finds the place of segments that have no position and are not members of another segment."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain
from typing import Any, Final

from esb_plugins.formats.hl7.matching import Instance, Place, match_segments, move_from
from esb_plugins.formats.hl7.structures import Group, Slot, general_structure
from esb_plugins.formats.hl7.trees import POSITION, listed

from esb import EncodeError

_MAX_LIST_DEPTH: Final = 12
_ORDERS: Final = ("ORC", "OBR", "RXA")


class Row:
    """A segment while the order of a message is computed.

    `owner` is the segment that has it as a member. `key` is its position, or that of its neighbour. `slot` is its place
    in the group that is being ordered.
    """

    __slots__ = ("fields", "key", "name", "owner", "slot")

    def __init__(self, name: str, fields: dict[str, Any], owner: Row | None) -> None:
        self.name = name
        self.fields = fields
        self.owner = owner
        self.key: float | None = fields.get(POSITION)
        self.slot: Slot | None = None


class Column:
    """All HL7 segments under one name in a tree, such as all OBX, while a message is put in order for writing.

    Each of its `blocks` is a segment with its nested segments. `followers` are the blocks with `after`.
    """

    def __init__(self, name: str, value: Any, place: str) -> None:
        self.name = name
        self.value = value
        self.place = place
        self.blocks: list[list[Row]] = []
        self.followers: list[tuple[Any, list[Row]]] = []
        self.is_positioned = self.has_groups = self.has_new_blocks = False
        self.is_nested = type(value) is list and any(type(item) is not dict for item in value)
        self._by_leaf: list[list[Row]] = []

    def add(self, block: list[Row], after: Any, *, is_group: bool) -> None:
        """Adds the next HL7 segment of this name. `block` is that segment with the segments nested in it.

        `after` names the segment that it must follow in the written message.
        """
        self._by_leaf.append(block if after is None else [])
        if after is not None:
            self.followers.append((after, block))
        elif block:
            self.blocks.append(block)
            is_positioned = any(row.key is not None for row in block)
            self.is_positioned |= is_positioned
            self.has_groups |= is_positioned and is_group
            self.has_new_blocks |= not is_positioned

    @property
    def rows(self) -> list[Row]:
        return list(chain(*self.blocks))

    def keyed_rows(self, blocks: list[list[Row]] | None = None) -> list[Row]:
        """Returns the segments of these blocks, or of all, each with a key to sort them into the message.

        A new segment has no position, and gets the sort key of the segment before it.
        """
        rows = list(chain(*(self.blocks if blocks is None else blocks)))
        key = next(row.key for row in rows if row.key is not None)
        for row in rows:
            key = row.key = key if row.key is None else row.key
        return rows

    def shares(self, items: Iterable[Any]) -> list[list[Row]]:
        """Returns the segments in each of `items`, which are consecutive parts of the tree's value for this name."""
        blocks = iter(self._by_leaf)
        return [[row for _ in leaves(item, self.place) for row in next(blocks)] for item in items]


def leaves(value: Any, place: str, depth: int = 0) -> Iterator[dict[str, Any]]:
    """The segments in a value, which may be a list of lists. Raises EncodeError."""
    for item in listed(value):
        if isinstance(item, dict):
            yield item
        elif (item is None or type(item) is list) and depth < _MAX_LIST_DEPTH:
            yield from leaves(item, place, depth + 1)
        else:
            raise EncodeError("a segment must be a map of fields by number", place=place)


class _Span:
    """The positions of the segments in one repetition of an HL7 group, such as one order.

    `marks` has the index of each, with the slot that it has or lies in.
    """

    def __init__(self, instance: Instance) -> None:
        self.instance = instance
        self.marks: list[tuple[int, Slot | None]] = []

    @property
    def end(self) -> int:
        return self.marks[-1][0] + 1


def _spans(places: Sequence[Place]) -> dict[Instance, _Span]:
    spans: dict[Instance, _Span] = {}
    for at, (inner, slot) in enumerate(places):
        for instance in inner.with_parents():
            if instance not in spans:
                spans[instance] = _Span(instance)
            spans[instance].marks.append((at, slot))
            slot = instance.group.slot
    return spans


def insertion_index(marks: Sequence[tuple[int, Slot | None]], slot: Slot, end: int) -> int:
    """Returns the index at which a new segment for `slot` is inserted into a group, or else `end`.

    That is before the first segment that the structure has after the slot. Segments that stand too early, before the
    head of the group, are passed over.
    """
    head = slot.group.head
    start = next((at for at, other in marks if other is head), -1) if slot.index > head.index else -1
    return next((at for at, other in marks if at > start and other is not None and other.index > slot.index), end)


def add_to_list(rows: list[Row], column: Column, columns: Sequence[Column], structure: Group) -> list[Row]:
    """Inserts the segments that a step has added to an existing list, such as a further OBX, into the ordered `rows`.

    The other segments of that name have positions. Each new one follows the item before it in its list, with that
    item's group, or precedes the first. Raises EncodeError.
    """
    places = match_segments(structure, [(row.name, row.fields) for row in rows])
    spans = _spans(places)
    index = {row: at for at, row in enumerate(rows)}
    added: dict[int, list[Row]] = {}
    at = _extent(rows, next(index[row] for row in column.rows if row in index), places, spans)[0]
    for block in column.blocks:
        if block[0] not in index:
            added.setdefault(at, []).extend(block)
            continue
        instance = places[index[block[0]]][0]
        at = _extent(rows, index[block[0]], places, spans)[1]
        if column.name not in instance.group.leaders:
            continue
        for other in columns:
            is_extended = other is not column and other.is_positioned and other.has_new_blocks
            if is_extended and other.name in instance.group.names:
                raise _unknown_order(other, f"which {column.name} a new {other.name} belongs to", column.name)
    return _inserted(rows, added)


def _extent(rows: list[Row], at: int, places: Sequence[Place], spans: dict[Instance, _Span]) -> tuple[int, int]:
    """Returns the start and end index of an HL7 segment with the group that it begins, such as OBR with its OBX.

    The range of an OBX leaves out Z segments, which may follow all OBX together.
    """
    instance = places[at][0]
    name = rows[at].name
    if name not in instance.group.leaders:
        return at, at + 1
    indexes = [one for one, _ in spans[instance].marks if name != "OBX" or not rows[one].name.startswith("Z")]
    return indexes[0], indexes[-1] + 1


def add_to_message(
    rows: list[Row],
    column: Column,
    proposed: int,
    structure: Group,
    columns: Sequence[Column],
    pending: Sequence[Column],
    originals: Sequence[str],
) -> list[Row] | None:
    """Inserts the segments of a name that has no positions into the ordered `rows`, where the HL7 structure has them.

    `proposed` is the place of the name in the tree, which chooses among several slots. Returns None when one of the
    `pending` names must come first. Raises EncodeError.
    """
    places = match_segments(structure, [(row.name, row.fields) for row in rows])
    spans = list(_spans(places).values())
    state = next(slot for _, slot in reversed(places[:proposed]) if slot is not None)
    slot = _slot_for(column.name, state, structure)
    if slot is None:
        if not column.is_nested:
            return _inserted(rows, {proposed: column.rows})
        return _inserted(rows, _foreign_shares(column, places[proposed - 1][0], spans, columns, rows))
    if _waits_for_head(slot, {other.name for other in pending}):
        return None
    twins = [one for one in structure.slots if one.name == column.name and not one.repeats]
    if 1 < len(column.blocks) == len(twins):  # the two patients of a swap or a link
        indexes = [insertion_index(spans[0].marks, twin, len(rows)) for twin in twins]
        return _inserted(rows, _joined(zip(indexes, column.blocks, strict=True)))
    slot, owners = _owners_of(slot, spans)
    is_read = any(POSITION in row.fields for row in rows[1:])
    if column.name == "NTE" and _is_added_note(column, originals, is_read=is_read):
        owners = [next((span for span in reversed(owners) if span.marks[0][0] < proposed), owners[0])]
    shares = zip(owners, _shares(column, slot, owners, columns, rows), strict=True)
    if len(owners) == 1 and structure is general_structure():
        return _inserted(rows, {proposed: column.rows})
    return _inserted(rows, _joined((_index_in(span, slot, is_read=is_read), new) for span, new in shares))


def _is_added_note(column: Column, originals: Sequence[str], *, is_read: bool) -> bool:
    """Whether new NTE segments are notes on the segment before them, and not on the whole message.

    A list that replaces a message's notes is not.
    """
    is_new = is_read and not column.is_nested and not any(line.startswith("NTE") for line in originals)
    return is_new or type(column.value) is dict


def _slot_for(name: str, state: Slot, structure: Group) -> Slot | None:
    slot = move_from(state, name).slot
    return structure.find(name) if slot is not None and slot.group.is_prior and not state.group.is_prior else slot


def _waits_for_head(slot: Slot | None, pending: Collection[str]) -> bool:
    while slot is not None:
        if slot.index > slot.group.head.index and slot.group.head.name in pending and slot.group.parent is not None:
            return True
        slot = slot.group.slot
    return False


def _owners_of(slot: Slot, spans: list[_Span]) -> tuple[Slot, list[_Span]]:
    """Finds the repetitions of an HL7 group into which a new segment can be inserted.

    The group is the innermost one around `slot` that can take the segment. Returns the slot there, and the repetitions.
    """
    while True:
        group = slot.group
        owners = [span for span in spans if span.instance.group is group]
        if slot is group.head:
            owners = [span for span in owners if span.instance.head is None]
        if owners or group.slot is None:
            return slot, owners
        slot = group.slot


def _index_in(span: _Span, slot: Slot, *, is_read: bool) -> int:
    """Returns the index at which to insert a new segment into one repetition of an HL7 group, such as one order.

    A message that was built, not read, keeps its own order among optional segments, which a receiver may ask for.
    """
    later = (other for _, other in span.marks if other is not None and other.index > slot.index)
    is_bound = is_read or slot.required or any(other.required or other.name in _ORDERS for other in later)
    return insertion_index(span.marks, slot, span.end) if is_bound else span.end


def _shares(
    column: Column, slot: Slot, owners: list[_Span], columns: Sequence[Column], rows: list[Row]
) -> list[list[Row]]:
    """Decides which repetition of an HL7 group gets which new segments, such as which OBR gets which OBX.

    Returns a list for each of the repetitions, `owners`. Raises EncodeError if that is ambiguous.
    """
    group = slot.group
    first = owners[0]
    if len(owners) == 1:
        has_members = slot is group.head and any(other and other.index > slot.index for _, other in first.marks)
        if has_members and len(column.blocks) > 1:
            raise _unknown_order(column, f"which {column.name} the segments after it belong to", column.name)
        if not column.is_nested or len(column.value) == 1 or first.instance.head is None or group.parent is None:
            return [column.rows]
    items = _divided(column, owners, columns, rows) if column.is_nested or not slot.repeats else None
    if items is None:
        owner = group.head.name if first.instance.head is not None else rows[first.marks[0][0]].name
        raise _unknown_order(column, f"which of the {len(owners)} {owner} each {column.name} belongs to", owner)
    return column.shares(items)


def _foreign_shares(
    column: Column, last: Instance | None, spans: list[_Span], columns: Sequence[Column], rows: list[Row]
) -> dict[int, list[Row]]:
    """Finds where to insert nested lists of segments that the HL7 structure does not define, such as Z segments.

    Returns the segments to insert at each index. The lists go to the ends of the innermost groups that they fit. Raises
    EncodeError.
    """
    while last is not None:
        owners = [span for span in spans if span.instance.group is last.group]
        if (items := _divided(column, owners, columns, rows)) is not None:
            return _joined((span.end, new) for span, new in zip(owners, column.shares(items), strict=True))
        last = last.parent
    raise _unknown_order(column, f"which segment each list of {column.name} belongs to", "OBR")


def _divided(column: Column, owners: list[_Span], columns: Sequence[Column], rows: list[Row]) -> list[Any] | None:
    """Pairs the new segments of one name with the repetitions of their HL7 group (`owners`), or returns None.

    The result has one item for each repetition. It follows the nested lists that the owners are in, or else needs a
    list with as many items as owners.
    """
    value = listed(column.value)
    first = owners[0]
    name = first.instance.group.head.name if first.instance.head is not None else rows[first.marks[0][0]].name
    pattern = next((other for other in columns if other.name == name and other.is_nested), None)
    items = None if pattern is None else _mirrored(pattern.value, value)
    if items is not None and len(items) == len(owners):
        return items
    return value if len(value) == len(owners) else None


def _mirrored(pattern: Any, value: Any) -> list[Any] | None:
    """Flattens `value` to one item for each HL7 segment in `pattern`, where both are lists with the same nesting.

    Returns None when their nesting differs.
    """
    if type(pattern) is not list:
        return [value] if pattern is not None else None if value else []
    values = value or [None] * len(pattern)
    if type(values) is not list or len(values) != len(pattern):
        return None
    found = [_mirrored(*pair) for pair in zip(pattern, values, strict=True)]
    return None if None in found else [item for items in found for item in items or ()]


def _joined(shares: Iterable[tuple[int, list[Row]]]) -> dict[int, list[Row]]:
    added: dict[int, list[Row]] = {}
    for at, new in shares:
        added.setdefault(at, []).extend(new)
    return added


def _inserted(rows: list[Row], added: dict[int, list[Row]]) -> list[Row]:
    return [*(one for at, row in enumerate(rows) for one in (*added.get(at, ()), row)), *added.get(len(rows), ())]


def _unknown_order(column: Column, question: str, owner: str) -> EncodeError:
    hint = f"Make the members keys of their {owner}, give one list for each {owner}, or set {POSITION} in each segment"
    return EncodeError(f"it is not known {question}. {hint}", code="M760", place=column.place)
