"""The tree of a message: segments by name, fields by number. The key `at` of a segment is its position, so that the
order of the segments stays known wherever the tree goes."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from math import inf
from operator import itemgetter
from typing import Any, Final

from esb_plugins.formats.hl7.blocks import HEADERS, SEGMENT_NAME, TRAILERS
from esb_plugins.formats.hl7.separators import Separators
from esb_plugins.formats.hl7.spelling import SPELLING

from esb import EncodeError

POSITION: Final = "at"
AFTER: Final = "after"
HEAD: Final = "segment"
"""The key with which the head of a group that was read knows its own name."""
FIELD_KEYS: Final = frozenset({POSITION, SPELLING, *map(str, range(1, 100))})
"""The usual keys of a segment without members."""
ENVELOPE: Final = ("FHS", "BHS", "BTS", "FTS")
MESSAGES: Final = "messages"
REPEATING: Final = frozenset({
    "AIG", "AIL", "AIP", "AIS", "AL1", "DG1", "ERR", "FT1", "GT1", "IAM", "IN1", "IN2", "IN3", "NK1", "NTE", "OBR",
    "OBX", "ORC", "PR1", "PRT", "RGS", "ROL", "RXA", "RXC", "RXE", "RXO", "RXR", "SPM", "TQ1",
})  # fmt: skip
"""Segments that are a list also when a message has only one of them."""

Segment = tuple[str, dict[str, Any]]
TreeBuilder = Callable[[Iterable[Segment]], dict[str, Any]]


def read_segment(written: list[str], separators: Separators) -> Segment:
    """The name of a segment, and its fields that are not empty. `written` is its text, split at each field."""
    name = written[0]
    if name in HEADERS:
        return name, {"1": separators.field, "2": written[1], **separators.read_fields(written[2:], 3)}
    return name, separators.read_fields(written[1:], 1)


def message_tree(segments: Iterable[Segment]) -> dict[str, Any]:
    """The tree of a message of these segments."""
    tree: dict[str, Any] = {}
    for position, (name, fields) in enumerate(segments, 1):
        add_segment(tree, name, fields, position)
    return tree


def add_segment(tree: dict[str, Any], name: str, fields: dict[str, Any], position: int) -> None:
    """Adds a segment to a tree that is being built."""
    fields[POSITION] = position
    if name not in tree:
        tree[name] = [fields] if name in REPEATING else fields
    elif type(tree[name]) is list:
        tree[name].append(fields)
    else:
        tree[name] = [tree[name], fields]


def listed(value: Any) -> list[Any]:
    """Returns a value as a list, such as the segments of one name or the repetitions of a field.

    None and "" give [].
    """
    return value if isinstance(value, list) else [] if value is None or value == "" else [value]


def is_member(key: Any) -> bool:
    """Whether a key in the tree of an HL7 segment names a nested segment, such as `OBX`, and not of a field."""
    return isinstance(key, str) and SEGMENT_NAME.fullmatch(key) is not None


def has_members(value: Any) -> bool:
    """Whether a value of an HL7 tree is a group: a segment that can have other segments nested in it as keys."""
    if type(value) is not dict or FIELD_KEYS.issuperset(value):
        return False
    return HEAD in value or any(map(is_member, value))


def has_groups(tree: Mapping[str, Any]) -> bool:
    """Whether a segment of a message has members."""
    return any(any(map(has_members, value)) if type(value) is list else has_members(value) for value in tree.values())


def segments_named(tree: Mapping[str, Any], name: str) -> list[Any]:
    """The segments of a name in a message or in a group, at any depth and in their order. A segment that the message
    itself has once hides others, such as the PID of an earlier result."""
    value = tree.get(name)
    if type(value) is dict or not has_groups(tree):
        return listed(value)
    found = [item for key, item in all_members(tree) if key == name]
    is_positioned = all(type(item.get(POSITION)) is int for item in found)
    return sorted(found, key=itemgetter(POSITION)) if is_positioned else found


def all_members(tree: Mapping[str, Any]) -> Iterator[Segment]:
    """The segments of a message or of a group, at any depth."""
    for name, value in tree.items():
        if not value or name in FIELD_KEYS or not is_member(name):
            continue
        for item in listed(value):
            if type(item) is dict:
                yield name, item
                yield from () if FIELD_KEYS.issuperset(item) else all_members(item)


def check_name(name: Any, place: str, allowed: tuple[str, ...] = ()) -> str:
    """Returns the name of a segment of a message, or one of `allowed`. Raises EncodeError."""
    if not (name in allowed if allowed else is_member(name) and name not in (*HEADERS[1:], *TRAILERS)):
        raise EncodeError(f'"{name!s:.40}" is not the name of a segment here', code="M224", place=place)
    return str(name)


def _checked_segments(name: Any, value: Any, place: str, allowed: tuple[str, ...]) -> list[dict[str, Any]]:
    check_name(name, place, allowed)
    segments = listed(value)
    if not all(isinstance(fields, dict) and type(fields.get(POSITION, 0)) is int for fields in segments):
        message = f"a segment must be a map of fields by number, and {POSITION} an integer"
        raise EncodeError(message, place=f"{place}.{name}")
    return segments


def ordered_blocks(tree: Any) -> Iterator[tuple[str, Any, str]]:
    """The messages and envelope segments of a body, each with its name and place. The counts in BTS-1 and FTS-1 are
    computed from the tree. Raises EncodeError."""
    if isinstance(tree, list):
        tree = {MESSAGES: tree}
    if not isinstance(tree, Mapping) or MESSAGES not in tree:
        yield "MSH", tree, "body"
        return
    messages = batches = 0
    for name, value, place in _batch_in_order(tree):
        batches += name == "BHS" or (name == "MSH" and not batches)
        messages = messages + 1 if name == "MSH" else 0 if name == "BHS" else messages
        count = batches if name == "FTS" else messages
        if name in TRAILERS and "1" in value and stated_count(value) != count:
            value = {**value, "1": count}
        messages = 0 if name == "BTS" else messages
        yield name, value, place


def _batch_in_order(tree: Mapping[str, Any]) -> Iterator[tuple[str, Any, str]]:
    """Yields the messages and envelope segments of a batch in their order, each with its name and place. The position
    of a BHS or a BTS is the number of messages before it, and counts only between two batches.
    """
    segments = {name: _checked_segments(name, tree[name], "body", ENVELOPE) for name in tree if name != MESSAGES}
    messages = listed(tree[MESSAGES])
    placed = [((at, inf, 0), "MSH", item, f"body.{MESSAGES}[{at}]") for at, item in enumerate(messages)]
    for name, found in segments.items():
        for number, fields in enumerate(found):
            is_first = name == "FHS" or (name == "BHS" and len(found) == 1)
            is_last = name == "FTS" or (name == "BTS" and number == len(found) - 1)
            position = -1 if is_first else len(messages) + 1 if is_last else fields.get(POSITION, 0)
            rank = {"FHS": -inf, "FTS": inf}.get(name, number)
            placed.append(((position, rank, ENVELOPE.index(name)), name, fields, f"body.{name}"))
    return (item[1:] for item in sorted(placed, key=lambda item: item[0]))


def stated_count(trailer: Mapping[str, Any]) -> int | None:
    """The count in the first field of BTS or FTS; None when there is no number."""
    text = str(trailer.get("1", "")).strip()
    return int(text) if text.isdecimal() and len(text) < 20 else None
