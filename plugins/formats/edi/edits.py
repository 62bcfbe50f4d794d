"""The paths of `set` and `remove` in a message, such as `body.NAD[BY].2.1`, `body.LIN[*].QTY[21].1.2` or
`body.BGM.after`. Any other path names a field of the tree, as in other formats."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import lru_cache
from operator import is_
from typing import Any, Final, NamedTuple

from esb_plugins.formats.edi.heads import merge_heads
from esb_plugins.formats.edi.levels import LEVEL_TAGS, level_number, levels_of
from esb_plugins.formats.edi.loops import begins_loop, find_positions, fits, loop_positions
from esb_plugins.formats.edi.nesting import flatten
from esb_plugins.formats.edi.path_syntax import Path, Selector, parse_path
from esb_plugins.formats.edi.segment_index import SegmentIndex, index_of, is_segment
from esb_plugins.formats.edi.separators import Segment, component_at, element_of, occurrences, with_element
from esb_plugins.formats.edi.standards import EDIFACT, TAG, X12
from esb_plugins.formats.edi.totals import adjust_totals
from msgspec import UNSET

from esb import ExpressionError, MessageError, PathChoice, TreePath

_SIDES: Final = ("after", "before")
_ENVELOPE_TAGS: Final = EDIFACT.envelope_tags | X12.envelope_tags
_NewValue = Callable[[Any], Any]
_Replacements = dict[int, list[Segment]]


def renumber(old: SegmentIndex, segments: list[Segment]) -> list[Segment]:
    """Returns edited segments with their HL or CPS numbers corrected.

    The levels count from 1 if the old ones did, and the child code of an HL says whether it has children now.
    """
    before = [old.segments[at] for tag in LEVEL_TAGS for at in old.positions(tag)]
    after = [segment for segment in segments if segment[0] in LEVEL_TAGS]
    if [segment[1:3] for segment in before] == [segment[1:3] for segment in after]:
        return segments
    is_in_sequence = all(level_number(segment, 1) == str(at) for at, segment in enumerate(before, 1))
    numbers = {level_number(segment, 1): str(at) for at, segment in enumerate(after, 1)} if is_in_sequence else {}
    changed_parents = _parents(before) ^ (parents := _parents(after))

    def adjusted(segment: Segment) -> Segment:
        own = level_number(segment, 1)
        if segment[0] == "HL" and own in changed_parents and component_at(segment, 4):
            segment = with_element(segment, 4, str(int(own in parents)))
        for element in (1, 2):
            number = level_number(segment, element)
            if numbers.get(number, number) != number:
                segment = with_element(segment, element, numbers[number])
        return segment

    return [adjusted(segment) if segment[0] in LEVEL_TAGS else segment for segment in segments]


def _parents(levels: Sequence[Segment]) -> set[str]:
    return {level_number(segment, 2) for segment in levels}


class _Edit(NamedTuple):
    """A parsed path of `set` or `remove` that names EDI segments.

    `has_brackets` tells for each selector, and then for the element, whether it has brackets such as `[BY]` or `[*]`.
    """

    text: str
    path: Path
    has_brackets: tuple[bool, ...]
    side: str


def put(tree: Any, path: TreePath, new_value: _NewValue) -> Any:
    """Returns the EDI message with new values at a path of `set`. A tag without brackets is the first such segment.

    Raises MessageError when a tag or a qualifier fits no segment.
    """
    if _names_messages(path):
        return _in_messages(tree, path, lambda message, rest: put(message, rest, new_value))
    edit = _edit_of(tree, path)
    if edit is None:
        return _with_field(tree, path, new_value)
    if len(path.steps) == 1:  # a name in capitals can be a field of the user's own
        value = new_value(None)
        if not isinstance(value, list) or (is_segment(value) and not TAG.fullmatch(value[0])):
            return path.change(tree, lambda item: value)
    setter = _Setter(index_of(tree), edit, str(tree.get("type")), new_value)
    return _with_segments(tree, edit, setter.replacements())


def drop(tree: Any, path: TreePath) -> Any:
    """Returns the EDI message without the segments or values that a path of `remove` matches.

    A segment that begins a loop takes the loop with it.
    """
    if _names_messages(path):
        return _in_messages(tree, path, drop)
    edit = _edit_of(tree, path)
    if edit is None:
        return _without_field(tree, path)
    if edit.side:
        raise MessageError(
            f"{path.text}: {edit.side} is a place for set, not for remove. Name the segment or value to remove",
            code="M750",
        )
    index = index_of(tree)
    kind = str(tree.get("type"))
    starts = find_positions(index, edit.path.selectors)
    if not edit.path.element:
        return _with_segments(tree, edit, {at: [] for start in starts for at in _extent(index, start, kind)})
    emptied = {at: _without_value(index.segments[at], edit.path) for at in starts}
    return _with_segments(tree, edit, {at: [new] for at, new in emptied.items() if new is not index.segments[at]})


def _names_messages(path: TreePath) -> bool:
    """Whether the path chooses messages and goes on with a tag, as `body.messages[0].BGM.2` does."""
    is_choice = path.keys[:1] == ("messages",) and bool(path.choices) and path.choices[0][0] == 1
    return is_choice and len(path.keys) > 1 and TAG.fullmatch(path.keys[1]) is not None


def _in_messages(tree: Any, path: TreePath, edit: Callable[[Any, TreePath], Any]) -> Any:
    """Applies an edit, with the rest of the path, to each message that the beginning of the path chooses."""

    def edited(message: Any) -> Any:
        changed = edit(message, path.with_steps(path.steps[2:]))
        return UNSET if changed is message else changed

    return path.with_steps(path.steps[:2]).change(tree, edited)


def _with_field(tree: Any, path: TreePath, new_value: _NewValue) -> Any:
    """Sets an ordinary field of the tree. A field of an envelope beside the messages is set in each of them too, so
    that a later split has it.
    """
    body = path.change(tree, new_value)
    if body is tree or not _is_common_head(body, path):
        return body
    name = path.keys[0]
    return {**body, "messages": [{**one, name: merge_heads(one.get(name), body[name])} for one in body["messages"]]}


def _without_field(tree: Any, path: TreePath) -> Any:
    """Removes an ordinary field of the tree. A field of an envelope is removed from each message too."""
    body = path.drop(tree)
    if not _is_common_head(body, path):
        return body
    changed = [path.drop(message) for message in body["messages"]]
    return body if all(map(is_, changed, body["messages"])) else {**body, "messages": changed}


def _is_common_head(body: Any, path: TreePath) -> bool:
    messages = body.get("messages") if isinstance(body, dict) else None
    has_messages = isinstance(messages, list) and all(isinstance(one, dict) for one in messages)
    return has_messages and path.keys[:1] in (("interchange",), ("group",))


def _edit_of(tree: Any, path: TreePath) -> _Edit | None:
    """Parses a path of `set` or `remove` that names EDI segments, such as `body.NAD[BY].2`.

    Returns None if the tree is no EDI message, or the path names an ordinary field.
    """
    is_message = isinstance(tree, dict) and isinstance(tree.get("segments"), list)
    return read_edit(path) if is_message and path.keys and path.keys[0] not in tree else None


@lru_cache(maxsize=1024)
def read_edit(path: TreePath) -> _Edit | None:
    if not TAG.fullmatch(path.keys[0]):
        return None
    if path.keys[0] in _ENVELOPE_TAGS:
        hint = "Use the names of its fields, such as body.interchange.sender, body.group.version and body.reference"
        raise MessageError(f"{path.text} reaches nothing: {path.keys[0]} is part of an envelope. {hint}", code="M750")
    side = path.keys[-1] if path.steps[-1] in _SIDES else ""
    steps = path.steps[:-1] if side else path.steps
    try:
        parsed = parse_path("".join(f".{step}" if isinstance(step, str) else _spell(step) for step in steps)[1:])
    except ExpressionError:
        parsed = None
    if parsed is not None and not (side and parsed.element):
        chosen = {at for at, _ in path.choices}
        return _Edit(path.text, parsed, tuple(at + 1 in chosen for at in range(len(parsed.selectors) + 1)), side)
    if path.choices or path.keys[1].isdigit():
        hint = 'Write it as "body.NAD[BY].2.1" or "body.BGM.after"'
        raise MessageError(f"{path.text} is not a path of EDI. {hint}", code="M750", place=path.text)
    return None


def _spell(choice: PathChoice) -> str:
    if choice.field:
        return f"[{'.'.join(choice.field)}{'!=' if choice.negated else '='}{choice.value}]"
    return f"[{choice.value or choice.text.strip()}]"


def _extent(index: SegmentIndex, start: int, message_type: str) -> Sequence[int]:
    return loop_positions(index, start) if begins_loop(index, start, message_type) else (start,)


def _without_value(segment: Segment, path: Path) -> Segment:
    """Returns the segment without the value that the path names. Elements and components keep their positions, so they
    become empty. A repetition is taken out.
    """
    old = occurrences(segment[path.element]) if path.element < len(segment) else []
    new = []
    for at, components in enumerate(old):
        if path.repetition not in (None, at):
            new.append(components)
        elif path.component:
            is_there = path.component <= len(components)
            new.append(with_element(components, path.component - 1, "") if is_there else components)
    return segment if new == old or old == [[""]] else with_element(segment, path.element, element_of(new))


def _with_segments(tree: dict[str, Any], edit: _Edit, replacements: _Replacements) -> dict[str, Any]:
    """Returns the EDI message with the segments at these positions replaced, and its HL or CPS numbers and totals
    corrected.
    """
    if not replacements:
        return tree
    old = index_of(tree)
    segments = [new for at, segment in enumerate(old.segments) for new in replacements.get(at, (segment,))]
    segments = segments if edit.path.element else renumber(old, segments)
    return {**tree, "segments": adjust_totals(old, segments, str(tree.get("type")))}


class _Setter:
    """Computes the new segments of one path of `set`."""

    def __init__(self, index: SegmentIndex, edit: _Edit, message_type: str, new_value: _NewValue) -> None:
        self._index = index
        self._edit = edit
        self._type = message_type
        self._new_value = new_value
        self._replaced: _Replacements = {}
        numbers = (level_number(index.segments[at], 1) for tag in LEVEL_TAGS for at in index.positions(tag))
        self._last_number = max((int(text) for text in numbers if text.isdecimal() and len(text) < 13), default=0)

    def replacements(self) -> _Replacements:
        for position, item in dict(self._places(range(len(self._index.segments)), 0, None)).items():
            if self._edit.path.element:
                self._set_value(position, item)
            elif (value := self._new_value(item)) is not UNSET:
                (self._insert if self._edit.side else self._replace)(position, value)
        return self._replaced

    def _places(self, within: Sequence[int], depth: int, item: Any) -> Iterator[tuple[int, Any]]:
        """Finds the EDI segments that a path of `set` selects, and yields the position of each.

        With it comes the variable `item` for its expression: the loop which the last brackets of the path have chosen.
        """
        index = self._index
        selectors = self._edit.path.selectors
        selector = selectors[depth]
        chooses = self._edit.has_brackets[depth]
        found = [at for at in within if fits(index, at, selector)]
        if not found and (selector.qualifier is not None or not chooses):
            raise self._nothing_reached(selector, depth)
        others = frozenset(found)
        starts = found if chooses else found[:1]
        for start in starts:
            if chooses:
                is_loop = begins_loop(index, start, self._type)
                item = [index.segments[at] for at in (loop_positions(index, start, others) if is_loop else (start,))]
            if depth + 1 == len(selectors):
                yield start, item
            else:
                yield from self._places(loop_positions(index, start, others)[1:], depth + 1, item)

    def _nothing_reached(self, selector: Selector, depth: int) -> MessageError:
        owner = f"a loop of {self._edit.path.selectors[depth - 1].tag}" if depth else "the message"
        wanted = selector.tag if selector.qualifier is None else f"{selector.tag} with that qualifier"
        hint = 'Give the step an if, or add the segment with a path such as "body.BGM.after"'
        text = f"{self._edit.text} reaches nothing: {owner} has no {wanted}. {hint}"
        return MessageError(text, code="M750", place=self._edit.text)

    def _set_value(self, position: int, item: Any) -> None:
        path = self._edit.path
        segment = self._index.segments[position]
        chooses = self._edit.has_brackets[-1]
        if not path.component and not chooses:
            if (value := self._new_value(item)) is not UNSET:
                self._replaced[position] = [with_element(segment, path.element, value)]
            return
        repetitions = (occurrences(segment[path.element]) if path.element < len(segment) else []) or [[""]]
        chosen = self._chosen(repetitions) if chooses else (0,)
        for at in chosen:
            repetitions += [[""]] * (at + 1 - len(repetitions))
            if (value := self._new_value(element_of([repetitions[at]]) if chooses else item)) is UNSET:
                continue
            whole = list(value) if isinstance(value, list) else [value]
            repetitions[at] = with_element(repetitions[at], path.component - 1, value) if path.component else whole
            self._replaced[position] = []
        if position in self._replaced:
            self._replaced[position] = [with_element(segment, path.element, element_of(repetitions))]

    def _chosen(self, repetitions: list[list[Any]]) -> Sequence[int]:
        """Returns the indexes of the repetitions that the path chooses.

        The index after the last repetition adds one.
        """
        wanted = self._edit.path.repetition
        if wanted is None:
            return range(0 if repetitions == [[""]] else len(repetitions))
        if wanted > len(repetitions):
            text = f"{self._edit.text} reaches nothing: the last repetition is [{len(repetitions) - 1}]"
            raise MessageError(text, code="M750", place=self._edit.text)
        return (wanted,)

    def _replace(self, position: int, value: Any) -> None:
        """Records that `value` replaces the EDI segment at a position.

        One segment replaces only that segment, and a list of segments its whole loop.
        """
        extent = (position,) if is_segment(value) else _extent(self._index, position, self._type)
        parent = component_at(self._index.segments[position], 2)
        self._replaced |= {at: [] for at in extent} | {position: self._segments_of(value, parent)}

    def _insert(self, position: int, value: Any) -> None:
        """Records the segments of the value for insertion before or after the segment at a position.

        A loop of the same tag goes after the loop. An HL of another level than the named one is its child.
        """
        index = self._index
        anchor = self._index.segments[position]
        first = next(iter(self._flat(value)), [""])
        is_same = first[0] == anchor[0]
        is_child = is_same and first[0] == "HL" and component_at(first, 3) != component_at(anchor, 3)
        parent = component_at(anchor, 1 if is_child and self._edit.side == "after" else 2) if is_same else ""
        if first[0] in LEVEL_TAGS and not is_same and not component_at(first, 2) and levels_of(index):
            text = f"{self._edit.text}: a new {first[0]} needs its parent. Put it after another {first[0]}"
            raise MessageError(text, code="M793", place=self._edit.text)
        segments = self._segments_of(value, parent)
        if self._edit.side == "before":
            self._replaced[position] = [*segments, anchor]
            return
        last = _extent(index, position, self._type)[-1] if is_same else position
        self._replaced[last] = [*self._replaced.get(last, [index.segments[last]]), *segments]

    def _segments_of(self, value: Any, parent: str) -> list[Segment]:
        segments = self._flat(value, parent)
        self._last_number += sum(segment[0] in LEVEL_TAGS for segment in segments)
        return segments

    def _flat(self, value: Any, parent: str = "") -> list[Segment]:
        segments = flatten([value], self._edit.text, after=self._last_number, parent=parent)
        if not isinstance(value, (list, Mapping)) or not all(map(is_segment, segments)):
            text = f'{self._edit.text} takes a segment such as ["FTX", "AAI"], or a list of segments'
            raise MessageError(text, code="M793", place=self._edit.text)
        return segments
