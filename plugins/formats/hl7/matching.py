"""Finds the group of each segment of a message. No message is refused: a segment out of place joins the nearest group
that has its name, and one that the structure lacks joins the group before it."""

from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

from esb_plugins.formats.hl7.structures import Group, Slot

_OF_PATIENT: Final = frozenset(
    {
        "ACC",
        "AL1",
        "ARV",
        "DB1",
        "DSC",
        "EVN",
        "GT1",
        "IAM",
        "IN1",
        "IN2",
        "IN3",
        "MRG",
        "NK1",
        "PD1",
        "PV1",
        "PV2",
        "SFT",
        "UB1",
        "UB2",
    }
)
"""Segments that never belong to an order, wherever they stand."""
_PRIOR_ORC: Final = "ORC of an earlier result"
_PRIOR_CODES: Final = ("PR", "RE")


class Instance:
    """One repetition of a segment group in an HL7 message, such as one order.

    `head` are the fields of the segment that names the group, None when that is missing. `seen` are the names of its
    members so far.
    """

    __slots__ = ("group", "head", "parent", "seen")

    def __init__(self, group: Group, parent: Instance | None) -> None:
        self.group = group
        self.parent = parent
        self.head: dict[str, Any] | None = None
        self.seen: set[str] = set()

    def with_parents(self) -> Iterator[Instance]:
        """Yields this repetition of a segment group, and then each enclosing one, up to the message."""
        yield self
        if self.parent is not None:
            yield from self.parent.with_parents()


Place = tuple[Instance, Slot | None]
"""The place of a segment. One that its group does not have has no slot."""


class SegmentMove(NamedTuple):
    """The transition from one segment to the next in the HL7 message structure: which groups end, and which begin.

    `up` groups end, the groups of `down` begin, and the segment takes `slot`. With `resumes` the last repetition of
    each of these groups continues instead. With `stays` the segment is out of place, and the next one is sought from
    the same slot.
    """

    up: int
    down: tuple[Group, ...]
    slot: Slot | None
    stays: bool = False
    resumes: bool = False


def match_segments(structure: Group, segments: Sequence[tuple[str, dict[str, Any]]]) -> list[Place]:
    """Returns the group and the slot of each segment of a message in its structure. The first segment is MSH."""
    current = Instance(structure, None)
    state = structure.slots[0]
    current.head = segments[0][1]
    places: list[Place] = [(current, state)]
    last: dict[Group, Instance] = {}
    ends: dict[str, int] = {}
    for at in range(1, len(segments)):
        name, fields = segments[at]
        key = "Z" if name[0] == "Z" else _PRIOR_ORC if name == "ORC" and fields.get("1") in _PRIOR_CODES else name
        up, down, slot, stays, resumes = state.moves.get(key) or move_from(state, key)
        instance: Any = current
        for _ in range(up):
            instance = instance.parent
        if resumes and not any(group in last and last[group].parent is instance for group in down):
            ends = ends or {other: index for index, (other, _) in enumerate(segments)}
            skipped = [group for group in down if name not in group.first and group.head.name != "PID"]
            if any(ends.get(leader, 0) > at for group in skipped for leader in group.leaders):
                down = ()
                slot = None  # it stands before the first group, and does not make one of its own
        elif not down and slot is not None and name in slot.group.leaders:
            stays = False
            if name in instance.seen or _begins_next(instance, slot, state, segments, at):
                instance, down = instance.parent, (slot.group,)
        for group in down:
            if not resumes or group not in last or last[group].parent is not instance:
                instance.seen.add(group.head.name)
                last[group] = Instance(group, instance)
            instance = last[group]
        if slot is not None:
            if slot is slot.group.head:
                if instance.head is not None:  # a group that was resumed
                    instance = last[slot.group] = Instance(slot.group, instance.parent)
                instance.head = fields
            if slot.host is None:
                instance.seen.add(name)
            if not stays:
                current = instance
                state = slot
        places.append((instance, slot))
    return places


def _begins_next(instance: Instance, slot: Slot, state: Slot, segments: Sequence[tuple[str, Any]], at: int) -> bool:
    """Whether a segment such as ORC begins a new repetition of its HL7 group, and is not merely late in the open one.

    The open repetition does not have that segment yet.
    """
    group = slot.group
    if state.group is group and state.index < slot.index:
        return False
    if slot.index >= group.head.index:
        results = (one for one in group.slots[slot.index :] if one.inner and (one.required or one.name == "OBX"))
        return any(one.name in instance.seen for one in results)
    if state is not group.head:
        return instance.head is not None or "OBX" in instance.seen
    following = (segments[later][0] for later in range(at + 1, len(segments)))
    return next((name for name in following if name in (group.head.name, slot.name, "OBX")), "") == group.head.name


def move_from(state: Slot, key: str) -> SegmentMove:
    """Finds where the next segment belongs in the HL7 message structure, and caches the transition.

    `state` is the place of the segment before it, and `key` is the name of the next one.
    """
    name = key[:3]
    levels = list(_open_slots(state))
    if name not in levels[-1].group.names:
        foreign = _foreign_move(levels, name)
        if key == "Z":  # other names are not cached, since a sender can invent any number of them
            state.moves[key] = foreign
        return foreign
    move = _regular_move(levels, key)
    if move is None and name == "NTE":
        move = _foreign_move(levels, name)
    move = state.moves[key] = move or _backward_move(levels, name) or _resuming_move(levels, name)
    return move


def _open_slots(slot: Slot | None) -> Iterator[Slot]:
    """Yields a segment's place (slot) in the message structure, and then the place of each group around it."""
    while slot is not None:
        yield slot
        slot = slot.group.slot


def _move(levels: list[Slot], up: int, slot: Slot, **flags: bool) -> SegmentMove:
    groups = [one.group for one in _open_slots(slot)]
    return SegmentMove(up, tuple(reversed(groups[: groups.index(levels[up].group)])), slot, **flags)


def _regular_move(levels: list[Slot], key: str) -> SegmentMove | None:
    """Finds the place in the HL7 structure for a segment that comes in the standard's order.

    Returns the transition there, or None. The place is a later slot or another repetition, in the innermost group that
    allows one.
    """
    name = key[:3]
    for up, level in enumerate(levels):
        group = level.group
        is_again = up == 0 and level.repeats and level is not group.head
        for slot in group.slots[level.index + (not is_again) :]:
            found = slot.entry(name) if slot.host is None or slot.host.index <= level.index else None
            if found is not None and not _is_doubtful_prior(levels[0], found, key):
                return _move(levels, up, found)
        if name in group.leaders:
            found = next(slot for slot in group.slots if slot.name == name and not (slot.inner or slot.host))
            if not _is_doubtful_prior(levels[0], found, key):
                return SegmentMove(up, (), found)
    return None


def _is_doubtful_prior(state: Slot, slot: Slot, key: str) -> bool:
    """Whether a segment fits into the HL7 group of an order's prior results, but more likely begins the next order."""
    if not slot.group.is_prior or key in ("PID", "PV1", _PRIOR_ORC):
        return False
    return not state.group.is_prior or (key == "ORC" and any(one.name == "OBR" for one in _prior_slots(state)))


def _prior_slots(state: Slot) -> Iterator[Slot]:
    return (slot for slot in _open_slots(state) if slot.group.is_prior)


def _backward_move(levels: list[Slot], name: str) -> SegmentMove | None:
    """Places an HL7 segment that comes too late at an earlier position of the message structure.

    Returns the move to that slot, or None if there is no such slot.
    """
    for up, level in enumerate(levels):
        for slot in reversed(level.group.slots[: level.index + 1]):
            found = slot.entry(name)
            if found is not None and (level.group.is_prior or not found.group.is_prior):
                return _move(levels, up, found, stays=slot.inner is None)
    return None


def _resuming_move(levels: list[Slot], name: str) -> SegmentMove:
    """Finds the place in the HL7 structure for a segment that belongs in the middle of a group, and cannot begin it."""
    for up, level in enumerate(levels):
        if (found := level.group.find(name)) is not None:
            return _move(levels, up, found, resumes=True)
    return _foreign_move(levels, name)


def _is_patient(slot: Slot) -> bool:
    return slot.name == "PID" and slot.inner is None


def _foreign_move(levels: list[Slot], name: str) -> SegmentMove:
    """Chooses the group for an HL7 segment that the message structure does not provide for here, such as a Z segment.

    A note or a Z segment belongs to the segment before it. Other segments do not belong to a single OBX.
    """
    heads = [level.group.head.name for level in levels]
    patients = [up for up, level in enumerate(levels) if any(map(_is_patient, level.group.slots))]
    if name in _OF_PATIENT and patients:
        return SegmentMove(patients[-1], (), None)
    skipped = ("TQ1",) if name[0] == "Z" or name in ("NTE", "ADD", "PRT") else ("TQ1", "OBX")
    up = next(up for up, head in enumerate(heads) if head not in skipped)
    earlier = [slot for slot in levels[up].group.slots[: levels[up].index + 1] if slot.name == name]
    return SegmentMove(up, (), earlier[-1] if earlier else None, stays=True)
