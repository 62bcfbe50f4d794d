"""The tree of a message with `groups = true`, and its division into one message for each group.

The head of a group has the members of the group as keys beside the numbers of its fields. A group whose head is missing
has only members.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Any

from esb_plugins.formats.hl7 import edits
from esb_plugins.formats.hl7.blocks import HEADERS
from esb_plugins.formats.hl7.matching import Instance, Place, match_segments
from esb_plugins.formats.hl7.placing import ordered_segments
from esb_plugins.formats.hl7.structures import Group, structure_of
from esb_plugins.formats.hl7.trees import (
    HEAD,
    POSITION,
    REPEATING,
    Segment,
    add_segment,
    all_members,
    has_groups,
    has_members,
    is_member,
    listed,
    segments_named,
)

from esb import MessageError, PathChoice, TreePath


def put(tree: Any, path: TreePath, new_value: Callable[[Any], Any]) -> Any:
    """Returns an HL7 tree with segment groups, with new values at a path of the step `set`. Raises MessageError.

    Here and in `drop` a path may begin with a segment of any depth, so that `body.OBX[*].11` means the same with and
    without groups.
    """
    paths = _deep_paths(tree, path, is_every=False)
    for one in paths:
        name, *rest = one.steps
        segments = segments_named(tree, str(name))
        if not rest:
            owner = next((key for key, item in all_members(tree) if item.get(str(name))), "PID")
            text = f'{path.text} cannot be set: the {name} are members of a group. Write "body.{owner}[*].{name}"'
            raise MessageError(text, code="M282", place=path.text)
        is_single = len(segments) == 1 and not isinstance(rest[0], PathChoice)
        changed = listed(edits.put({name: segments[0] if is_single else segments}, one, new_value)[name])
        tree = _replaced(tree, {id(old): new for old, new in zip(segments, changed, strict=True) if new is not old})
    return tree if paths else edits.put(tree, path, new_value)


def drop(tree: Any, path: TreePath) -> Any:
    """The tree without the values at a path. A group keeps the list of a member. Raises MessageError."""
    paths = _deep_paths(tree, path, is_every=True)
    for one in paths:
        name, *rest = one.steps
        segments = segments_named(tree, str(name))
        choice = rest[0] if rest else None
        if isinstance(choice, PathChoice):
            segments, rest = [segments[at] for at in choice.chosen(segments, numbered=True)], rest[1:]
        if not rest:
            segments = _with_orders(tree, str(name), segments)
        below = one.with_steps((name, *rest))
        left = {id(old): _with_lists(old, edits.drop({name: old}, below).get(name)) for old in segments}
        tree = _replaced(tree, {id(old): left[id(old)] for old in segments if left[id(old)] is not old})
    return tree if paths else edits.drop(tree, path)


def _with_orders(tree: Any, name: str, segments: list[Any]) -> list[Any]:
    """Returns the segments to remove, and with them each order (ORC) that would be left without its OBR or RXO."""
    removed = set(map(id, segments))
    orders = (order for order in segments_named(tree, "ORC") if order.get(HEAD) and name in ("OBR", "RXO"))
    return [*segments, *(order for order in orders if not removed.isdisjoint(map(id, listed(order.get(name)))))]


def _deep_paths(tree: Any, path: TreePath, *, is_every: bool) -> list[TreePath]:
    """Expands a path to one path for each segment name that its first step matches at any depth of a grouped tree.

    The list is empty if the tree has no groups. A path for one segment of the message itself needs none either.
    """
    if type(tree) is not dict or not path.keys or not edits.is_of_message(path.keys[0]):
        return []
    if not is_every and not path.choices and tree.get(path.keys[0]) is not None:
        return []
    found = edits.numbered_path(path)
    if found.fault or not has_groups(tree):
        return []
    pattern, *rest = found.path.steps
    names = [name for name in dict.fromkeys(name for name, _ in all_members(tree)) if fnmatchcase(name, str(pattern))]
    every = [PathChoice("*")] * (found.pattern == 0 and not (rest and isinstance(rest[0], PathChoice)))
    return [path.with_steps((name, *every, *rest)) for name in names]


def _replaced(tree: dict[str, Any], new: Mapping[int, Any]) -> dict[str, Any]:
    """Returns the HL7 tree with segments replaced.

    `new` maps the `id()` of a segment to its replacement; None removes it. Unchanged maps are not copied.
    """
    if not new:
        return tree
    changed = {}
    for name, value in tree.items():
        if type(value) in (dict, list) and is_member(name):
            items = [_replaced_item(item, new) for item in listed(value)]
            if any(item is not old for item, old in zip(items, listed(value), strict=True)):
                changed[name] = [item for item in items if item is not None] if type(value) is list else items[0]
    if not changed:
        return tree
    return {key: value for key, value in {**tree, **changed}.items() if value is not None or key not in changed}


def _replaced_item(item: Any, new: Mapping[int, Any]) -> Any:
    item = new.get(id(item), item)
    return _replaced(item, new) if has_members(item) else item


def _with_lists(old: Any, new: Any) -> Any:
    """Restores the lists of nested segments that a removal has emptied, so that they are empty instead of missing in
    `new`.
    """
    if new is old or type(new) is not dict or not has_members(old):
        return new
    lists = {name: value for name, value in old.items() if type(value) is list and is_member(name)}
    remaining = {name: listed(new.get(name)) for name in lists}
    same = {name: items for name, items in remaining.items() if len(items) == len(lists[name])}
    return {**new, **remaining, **{name: list(map(_with_lists, lists[name], items)) for name, items in same.items()}}


def _places_of(segments: Sequence[Segment]) -> list[Place]:
    """Returns the place of each segment in the standard HL7 structure of the message type that its MSH names."""
    return match_segments(structure_of(segments[0][1], [name for name, _ in segments]), segments)


def grouped_tree(read: Iterable[Segment]) -> dict[str, Any]:
    """Builds the tree of a message in which the segments are nested by their groups. Their maps become parts of it."""
    segments = list(read)
    for position, (_, fields) in enumerate(segments, 1):
        fields[POSITION] = position
    places = _places_of(segments)
    root = places[0][0]
    trees: dict[Instance, dict[str, Any]] = {root: {"MSH": root.head, **{name: [] for name in root.group.lists}}}
    for (name, fields), (instance, slot) in zip(segments, places, strict=True):
        tree = trees[instance] if instance in trees else _add_group(trees, instance)
        if fields is instance.head:
            continue
        if slot is not None:
            if slot.lists:
                fields |= {HEAD: name, **{member: [] for member in slot.lists}}
            tree = tree if slot.host is None else _host_in(tree, slot.host.name)
        if name in tree:
            _append(tree, name, fields)
        else:
            tree[name] = [fields] if slot is None or slot.repeats or name in REPEATING else fields
    return trees[root]


def _add_group(trees: dict[Instance, dict[str, Any]], instance: Instance) -> dict[str, Any]:
    group = instance.group
    parent = instance.parent
    assert parent is not None and group.slot is not None
    tree = trees[instance] = {} if instance.head is None else instance.head
    tree[HEAD] = group.head.name
    for name in group.lists:
        tree[name] = []
    outer = trees[parent] if parent in trees else _add_group(trees, parent)
    _append(outer if group.slot.host is None else _host_in(outer, group.slot.host.name), group.head.name, tree)
    return tree


def _host_in(tree: dict[str, Any], name: str) -> dict[str, Any]:
    found = tree.get(name) or tree
    return found[-1] if isinstance(found, list) else found


def _append(tree: dict[str, Any], name: str, value: dict[str, Any]) -> None:
    found = tree.setdefault(name, [])
    if type(found) is list:
        found.append(value)
    else:
        tree[name] = [found, value]


def split_name(path: str) -> str:
    """The segment that the path of a split ends with, or ""."""
    name = path.rpartition(".")[2]
    return name if is_member(name) and name not in HEADERS else ""


def divided(tree: Any, name: str) -> Iterator[dict[str, Any]]:
    """Splits an HL7 message into one message for each group of the segment `name`, such as each OBR.

    Each has the segments of the groups around it, such as header, patient and visit. A segment that leads no group
    counts as a group of its own. The messages are plain trees with the positions of the whole. Raises MessageError.
    """
    segments = ordered_segments(tree, "body")
    if all(other != name for other, _ in segments):
        hint = "Choose the messages with keep before the split"
        raise MessageError(f"split: a message has no {name}. {hint}", code="M283", place=f"body.{name}")
    return (_plain_tree(segments[at] for at in indexes) for indexes in _divided_indexes(segments, name))


def _plain_tree(segments: Iterable[Segment]) -> dict[str, Any]:
    tree: dict[str, Any] = {}
    for name, fields in segments:
        add_segment(tree, name, fields, fields[POSITION])
    return tree


def _divided_indexes(segments: Sequence[Segment], name: str) -> Iterator[list[int]]:
    places = _places_of(segments)
    units = [_unit_of(at, segments[at][0], place, name) for at, place in enumerate(places)]
    members: dict[Instance | int, list[int]] = {}
    for at, unit in enumerate(units):
        if unit is not None:
            members.setdefault(unit, []).append(at)
    outers = {
        unit: list(unit.with_parents())[1:] if isinstance(unit, Instance) else list(places[unit][0].with_parents())
        for unit in members
    }
    repeated = {instance.group for instances in outers.values() for instance in instances}
    shared: dict[Instance, list[int]] = {}
    for at, (instance, _) in enumerate(places):
        if units[at] is None:
            owner = next(one for one in instance.with_parents() if one.group in repeated or one.parent is None)
            shared.setdefault(owner, []).append(at)
    for unit, indexes in members.items():
        yield sorted([*indexes, *(at for instance in outers[unit] for at in shared.get(instance, ()))])


def _unit_of(at: int, segment: str, place: Place, name: str) -> Instance | int | None:
    """Finds the part that a segment goes into when an HL7 message is split at the segment `name`, or None.

    That is the outermost group led by `name` that has the segment, else the index of a single segment of this name.
    """
    led = [instance for instance in place[0].with_parents() if _is_led_by(instance.group, name)]
    return led[-1] if led else at if segment == name else None


def _is_led_by(group: Group, name: str) -> bool:
    return name in group.leaders and not group.is_prior
