"""The paths of `set` and `remove` in the tree of a message: names of fields as in `hl7()`, and `Z*` for several
segments."""

import re
from collections.abc import Callable
from difflib import get_close_matches
from fnmatch import fnmatchcase
from functools import lru_cache, partial
from typing import Any, Final, NamedTuple

from esb_plugins.formats.hl7.blocks import SEGMENT_NAME
from esb_plugins.formats.hl7.names import names_in, number_of
from esb_plugins.formats.hl7.separators import separators_of
from esb_plugins.formats.hl7.trees import AFTER, ENVELOPE, MESSAGES, POSITION, all_members, listed
from msgspec.structs import replace

from esb import MessageError, PathChoice, TreePath

_PATTERN: Final = re.compile(r"[A-Z][A-Z0-9?]?\*|[A-Z](?=.?\?)[A-Z0-9?]{2}")
_WITH_HYPHEN: Final = re.compile(r"[A-Z][A-Z0-9]{2}(-\w+)+")
_EVERY: Final = PathChoice("*")


class NumberedPath(NamedTuple):
    """A path whose names of fields are replaced by numbers. `fault` describes a name that is not known, `pattern` is
    the index of a step such as `Z*`."""

    path: TreePath
    fault: str
    pattern: int | None


def is_of_message(name: str) -> bool:
    """Whether a name below `body` is a segment of a message."""
    segment = name.partition("-")[0]
    return segment not in ENVELOPE and bool(SEGMENT_NAME.fullmatch(segment) or _PATTERN.fullmatch(segment))


def line_fault(path: TreePath) -> str:
    """Says why a line of a field list begins with a name that no message and no segment has; else ""."""
    name = path.keys[0]
    if is_of_message(name) or name.partition("-")[0] in (*ENVELOPE, MESSAGES, POSITION) or name.isdecimal():
        return ""
    return f'no segment is named "{name}"; write a path such as "PID.5.1"'


def resolve(path: TreePath) -> tuple[TreePath, str]:
    """Returns the path with numbers in place of field names, and a text that says what is wrong with it, or "".

    See `TreeRules.resolve`.
    """
    try:
        return numbered_path(path)[:2]
    except MessageError as error:
        return path, str(error).partition(" reaches nothing: ")[2]


def put(tree: Any, path: TreePath, new_value: Callable[[Any], Any]) -> Any:
    """Returns the HL7 tree with new values at a path of the step `set`. Raises MessageError."""
    found = numbered_path(path)
    if found.path.choices and found.path.choices[-1][0] == len(found.path.keys):
        new_value = partial(_at_position_of_item, new_value)
    if found.path.keys[-2:] == ("MSH", "9"):
        new_value = partial(_as_components, new_value)
    for one in _expanded(found, tree):
        tree = one.change(tree, new_value, has_positions=True)
    return tree


def _as_components(new_value: Callable[[Any], Any], item: Any) -> Any:
    """Computes the new value of MSH-9, and splits a text such as `ADT^A01` into components. Its codes never hold a
    separator.
    """
    value = new_value(item)
    return separators_of().read(value) if isinstance(value, str) else value


def _at_position_of_item(new_value: Callable[[Any], Any], item: Any) -> Any:
    """Computes the new value of a list item for `set`.

    A new HL7 segment takes the position of the one that it replaces.
    """
    value = new_value(item)
    is_segment = type(item) is dict and POSITION in item and type(value) is dict
    return {**value, POSITION: value.get(POSITION, item[POSITION])} if is_segment else value


def drop(tree: Any, path: TreePath) -> Any:
    """Returns the HL7 tree without the values at a path of the step `remove`.

    Raises MessageError for a path that no message can have.
    """
    found = numbered_path(path)
    left = tree
    for one in _expanded(found, tree):
        left = one.drop(left, has_positions=True)
    if left is not tree:
        is_emptied = type(tree) is dict and MESSAGES in tree and MESSAGES not in left and path.choices
        return {**left, MESSAGES: []} if is_emptied else left
    if fault := found.fault or _wrong_case(tree, path):
        raise MessageError(f"{path.text} reaches nothing: {fault}", code="M750", place=path.text)
    return tree


def _wrong_case(tree: Any, path: TreePath) -> str:
    name = "".join(path.keys[:1]).upper()
    is_there = any(name in message for message in _messages(tree)) and name != path.keys[0]
    return f'the segment is written "{name}"' if is_there else ""


def _messages(tree: Any) -> list[dict[str, Any]]:
    return [one for one in listed(tree.get(MESSAGES, tree) if type(tree) is dict else tree) if type(one) is dict]


def _expanded(found: NumberedPath, tree: Any) -> list[TreePath]:
    """Expands a pattern such as `Z*` in a path to one path for each matching segment name in the tree.

    Any other path stays.
    """
    if found.pattern is None:
        return [found.path]
    steps = found.path.steps
    before = steps[: found.pattern]
    pattern = str(steps[found.pattern])
    after = steps[found.pattern + 1 :]
    after = after if after and isinstance(after[0], PathChoice) else (_EVERY, *after)
    names = dict.fromkeys(name for message in _messages(tree) for name in [*message, *dict(all_members(message))])
    fitting = [name for name in names if SEGMENT_NAME.fullmatch(name) and fnmatchcase(name, pattern)]
    return [found.path.with_steps((*before, name, *after)) for name in fitting]


@lru_cache(1024)
def numbered_path(path: TreePath) -> NumberedPath:
    """Replaces the names of HL7 fields and components in a path by their numbers, also within brackets.

    A name that is not known stays. Raises MessageError.
    """
    steps: list[str | PathChoice] = []
    faults: list[str] = []
    owner: tuple[str, ...] | None = None
    pattern = None
    for step in _without_hyphens(path.steps):
        if isinstance(step, PathChoice):
            step = replace(step, field=_numbered_field(step.field, owner, path))
        elif SEGMENT_NAME.fullmatch(step):
            owner = (step,)
        elif _PATTERN.fullmatch(step):
            owner = ("Z",)
            pattern = len(steps)
        elif owner is not None:
            step = _number_of(step, owner, faults)
            owner += (step,)
        steps.append(step)
    return NumberedPath(path.with_steps(steps), "".join(faults[:1]), pattern)


def _without_hyphens(steps: tuple[str | PathChoice, ...]) -> list[str | PathChoice]:
    """Returns the steps of a path with each one like `PID-5` split into segment and field."""
    found: list[str | PathChoice] = []
    for step in steps:
        found += step.split("-") if isinstance(step, str) and _WITH_HYPHEN.fullmatch(step) else [step]
    return found


def _numbered_field(names: tuple[str, ...], owner: tuple[str, ...] | None, path: TreePath) -> tuple[str, ...]:
    """Replaces the HL7 field names in a filter such as `[name=value]` by their numbers.

    An unknown name raises MessageError, because `!=` would choose every item.
    """
    numbers: list[str] = []
    faults: list[str] = []
    for name in map(str, _without_hyphens(names)):
        if SEGMENT_NAME.fullmatch(name):
            owner = (name,)
        elif owner is not None:
            name = _number_of(name, owner, faults)
            owner += (name,)
        numbers.append(name)
    if faults:
        raise MessageError(f"{path.text} reaches nothing: {faults[0]}", code="M750", place=path.text)
    return tuple(numbers)


def _number_of(word: str, owner: tuple[str, ...], faults: list[str]) -> str:
    """Returns the number of the HL7 field or component that is named `word` within `owner`, such as ("PID", "5").

    An unknown name stays, and is described in `faults`.
    """
    if (word.isascii() and word.isdigit() and word[0] != "0") or word in (POSITION, AFTER):
        return word
    if (number := number_of(owner, word)) is not None:
        return str(number)
    similar = get_close_matches(word, names_in(owner), 1, 0.4)
    hint = next((f'did you mean "{name}"?' for name in similar), "write its number")
    faults.append(f'the name "{word:.40}" is not known; {hint}')
    return word
