"""The structures of the standard's messages, from the definitions of hl7apy.

A group that can repeat is named by one of its segments, its head, because the standard's own names of groups differ
between versions. The members of a group that cannot repeat count as members of the group around it.
"""

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import cache, lru_cache
from typing import Any, Final

from esb_plugins.formats.hl7.trees import REPEATING
lazy import hl7apy

DEFAULT_VERSION: Final = "2.5.1"
LAST_VERSION: Final = "2.8.2"
_VERSIONS: Final = ("2.1", "2.2", "2.3", "2.3.1", "2.4", "2.5", "2.5.1", "2.6", "2.7", "2.8", "2.8.1", "2.8.2")
_OTHER_VERSIONS: Final = (DEFAULT_VERSION, LAST_VERSION, "2.3.1")
"""Together they have the structures that a version does not have yet, or no longer."""
_EVENTS: Final = {
    "ADT_A01": "A04 A08 A13", "ADT_A05": "A14 A28 A31", "ADT_A06": "A07", "ADT_A09": "A10 A11",
    "ADT_A21": "A22 A23 A25 A26 A27 A29 A32 A33", "ADT_A30": "A34 A35 A36 A46 A47 A48 A49", "ADT_A39": "A40 A41 A42",
    "ADT_A43": "A44", "ADT_A50": "A51", "ADT_A52": "A53 A55", "ADT_A61": "A62", "MDM_T02": "T04 T06 T08 T10",
    "MFN_Znn": "M14", "ORU_R30": "R31 R32", "PMU_B04": "B05 B06", "QBP_Q21": "Q22 Q23 Q24 Q25 Q32",
    "QRY_PC4": "PC9 PCE PCK", "QRY_Q01": "Q26 Q27 Q28 Q29 Q30", "RSP_K21": "K22", "RSP_K23": "K24",
}  # fmt: skip
"""Events that share a structure (table 0354). Any other event has the first structure of its message type."""
_SHARED: Final = {f"{name[:3]}_{event}": name for name, events in _EVENTS.items() for event in events.split()}
_SHARED_TYPES: Final = frozendict(
    LSR="LSU",
    PIN="RQI",
    QSX="QCN",
    SCN="SDR",
    SDN="SDR",
    SLN="SLR",
    SMD="SDR",
    STI="SLR",
    TCR="TCU",
)
_ORDER_HEADS: Final = ("OBR", "RXA", "RXD", "RXE", "RXG", "RXO")
_ORDER_DETAILS: Final = ("OBR", "RXO", "RXE")
"""A second one of these begins another order, also when the sender has left out its ORC."""

Entry = Sequence[Any]
"""A member in the definitions of hl7apy: its name, its definition, its least and greatest count, and "SEG" or "GRP"."""


class Slot:
    """One place in the definition of an HL7 message or group, for a segment or for the nested group `inner`.

    `host` is the slot of the segment that this one belongs to, where the group has the name in two meanings: the NTE of
    a patient beside the NTE of the message.
    """

    def __init__(self, name: str, group: Group, *, repeats: bool, required: bool, inner: Group | None = None) -> None:
        self.name = name
        self.group = group
        self.repeats = repeats
        self.required = required
        self.inner = inner
        self.index = len(group.slots)
        self.host: Slot | None = None
        self.lists: tuple[str, ...] = ()
        """The repeating members that the segment has as a host."""
        self.moves: dict[str, Any] = {}
        """A cache of `matching`."""
        group.slots.append(self)

    def entry(self, name: str) -> Slot | None:
        """Returns the place that a segment `name` takes if it enters the HL7 structure here, or None if it cannot.

        It either fills this slot, or begins the slot's inner group.
        """
        if self.inner is None:
            return self if name == self.name else None
        return next(filter(None, (slot.entry(name) for slot in self.inner.slots))) if name in self.inner.first else None


class Group:
    """The definition of a message's structure, or of a repeating group of segments in it.

    `slot` is its place in `parent`. `first` are the segments that can begin it, and a second one of its `leaders`
    begins the next repetition. `lists` are the members that can repeat.
    """

    def __init__(self, entries: Sequence[Entry], parent: Group | None = None, *, is_prior: bool = False) -> None:
        self.parent = parent
        self.is_prior = is_prior
        """Whether the group holds the earlier results that an order may bring along."""
        self.slot: Slot | None = None
        self.slots: list[Slot] = []
        self._find_hosts(self._add_slots(entries, required=True))
        self.head = self._choose_head()
        for slot in self.slots:
            slot.host = None if slot.host is self.head else slot.host
            if slot.host is not None and slot.repeats:
                slot.host.lists += (slot.name,)
        self.first = frozenset(_first_names(entries)[0])
        single = {slot.name for slot in self.slots if not slot.repeats and slot.host is None}
        self.leaders = frozenset(() if parent is None else {self.head.name, *single & {*self.first, *_ORDER_DETAILS}})
        members = [slot for slot in self.slots if slot.host is None and slot is not self.head]
        lists = [slot.name for slot in members if slot.repeats or slot.name in REPEATING]
        lists += ["NTE"] * (self.head.name == "OBX")
        self.lists = tuple(dict.fromkeys(lists))
        self.names: frozenset[str] = frozenset(slot.name for slot in self.all_slots())

    def _add_slots(self, entries: Sequence[Entry], *, required: bool) -> list[list[Slot]]:
        """Adds a slot for each segment or repeating group that hl7apy defines in `entries`.

        Returns the slots of each group that cannot repeat, inner groups first.
        """
        spans = []
        for name, definition, (least, most), kind in entries:
            is_required = required and least > 0
            start = len(self.slots)
            is_repeated_obx = name == "OBX" and most != 1
            if is_repeated_obx or (kind == "GRP" and most != 1 and definition[0] != "choice"):
                members = [(name, None, (1, 1), kind)] if is_repeated_obx else definition[1]
                self._add_group(members, required=is_required, is_prior=self.is_prior or "PRIOR" in name)
            elif kind == "GRP":
                is_choice = definition[0] == "choice"
                spans += self._add_slots(definition[1], required=is_required and not is_choice)
                spans += [] if is_choice else [self.slots[start:]]
                for slot in self.slots[start:]:
                    slot.repeats |= most != 1
            elif len(name) == 3:
                Slot(name, self, repeats=most != 1, required=is_required)
        return spans

    def _add_group(self, entries: Sequence[Entry], *, required: bool, is_prior: bool) -> None:
        if any(len(entry[0]) == 3 or entry[3] == "GRP" for entry in entries):
            inner = Group(entries, self, is_prior=is_prior)
            inner.slot = Slot(inner.head.name, self, repeats=True, required=required, inner=inner)

    def _find_hosts(self, spans: list[list[Slot]]) -> None:
        counts = Counter(slot.name for slot in self.slots)
        for host, *members in filter(None, spans):
            inside = Counter(slot.name for slot in members)
            for slot in members:
                if slot.host is None and host.inner is None and counts[slot.name] > inside[slot.name]:
                    slot.host = host

    def _choose_head(self) -> Slot:
        """Returns the slot that names the group: its first required segment. ORC is optional in some versions, so the
        detail of its order, such as OBR, is preferred.
        """
        plain = [slot for slot in self.slots if slot.inner is None]
        required = [slot for slot in plain if slot.required]
        if required and required[0].name == "ORC":
            required = [slot for slot in required if slot.name in _ORDER_HEADS and not slot.repeats] or required
        return (required or plain or self.slots)[0]

    def all_slots(self) -> Iterator[Slot]:
        """Yields each place for a segment or group in this HL7 group's definition, then those of nested groups."""
        yield from self.slots
        for slot in self.slots:
            yield from () if slot.inner is None else slot.inner.all_slots()

    def find(self, name: str) -> Slot | None:
        """Returns the outermost slot for the segment `name`, or None.

        Slots among the prior results of an order do not count.
        """
        found = (slot for slot in self.all_slots() if slot.name == name and slot.inner is None)
        return next((slot for slot in found if self.is_prior or not slot.group.is_prior), None)

    def member(self, name: str, owner: str) -> Slot | None:
        """Finds the place in this HL7 group for a segment `name` that the tree nests in the segment `owner`.

        Only the direct members of the group count.
        """
        slots = [slot for slot in self.slots if slot.name == name]
        hosted = [slot for slot in slots if slot.host is not None and slot.host.name == owner]
        slots = hosted or [slot for slot in slots if slot.host is None] or slots
        return next((slot for slot in slots if slot.required), slots[0] if slots else None)


def _first_names(entries: Sequence[Entry], *, is_choice: bool = False) -> tuple[list[str], bool]:
    """Returns the HL7 segments that can come first in a group with these members, and whether all are optional."""
    names: list[str] = []
    for name, definition, (least, _), kind in entries:
        is_group = kind == "GRP"
        found, is_empty = _first_names(definition[1], is_choice=definition[0] == "choice") if is_group else ([name], 0)
        names += [one for one in found if len(one) == 3]
        if least > 0 and not is_empty and not is_choice:
            return names, False
    return names, not is_choice


def structure_of(header: Any, names: Sequence[str] = ()) -> Group:
    """The structure of a message with this MSH. Where the message has segments (`names`) of a later version than it
    states, the structure is that of a later version."""
    kind = (_component(header, "9", "1"), _component(header, "9", "2"), _component(header, "9", "3"))
    version, name, structure = _find_structure(_component(header, "12", "1"), *kind)
    unknown = [one for one in set(names) - structure.names if not one.startswith("Z")]
    if unknown and name:
        later = [_structure(one, name) for one in _OTHER_VERSIONS[:2] if one > version and name in _messages(one)]
        return max([structure, *later], key=lambda one: len(one.names.intersection(names)))
    return structure


def _component(header: Any, field: str, number: str) -> str:
    value = header.get(field)
    value = value[0] if type(value) is list and value else value
    value = value.get(number) if type(value) is dict else value if number == "1" else None
    return "" if value is None else str(value)[:12]


@lru_cache(512)
def _find_structure(version: str, code: str, event: str, stated: str) -> tuple[str, str, Group]:
    """Finds the standard HL7 message structure for a version (MSH-12) and a message type (the components of MSH-9).

    Returns the version and the name of the structure, and the structure.
    """
    number = re.search(r"2\.\d(\.\d)?", version)
    version = max((one for one in _VERSIONS if one <= number[0]), default="2.1") if number else DEFAULT_VERSION
    code, _, rest = code.strip().upper().partition("_")
    own, stated = f"{code}_{rest or event.strip().upper()}", stated.strip()
    names = [stated if stated.startswith(code) else "", own, _SHARED.get(own, ""), stated]
    prefix = _SHARED_TYPES.get(code, code)
    is_standard = len(code) == 3 and not code.startswith("Z")
    if not is_standard and stated[:1] in ("", "Z"):
        return version, "", general_structure()
    for one in (version, *_OTHER_VERSIONS):
        name = next((name for name in names if name in _messages(one)), "")
        if not name and is_standard and own not in _SHARED:
            name = min((name for name in _messages(one) if name[:3] == prefix), default="")
        if name:
            return one, name, _structure(one, name)
    return version, "", general_structure()


def definitions_of(version: str) -> Any:
    """The module of hl7apy with the definitions of a version."""
    return hl7apy.load_library(version)


@cache
def _messages(version: str) -> Any:
    return definitions_of(version).MESSAGES


@cache
def _structure(version: str, name: str) -> Group:
    return Group(_messages(version)[name][1])


@cache
def general_structure() -> Group:
    """The structure for a message that the standard lacks: that of an admission, then the orders of a result."""
    orders = ("ORDER", definitions_of(DEFAULT_VERSION).GROUPS["ORU_R01_ORDER_OBSERVATION"], (0, -1), "GRP")
    return Group([*_messages(DEFAULT_VERSION)["ADT_A01"][1], orders])
