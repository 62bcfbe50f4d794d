"""The differences between two bodies as short lines of text. Pure."""

import difflib
import re
from collections.abc import Callable, Iterator, Mapping
from itertools import zip_longest
from typing import Any, Final

from esb.errors import MessageError
from esb.message.bodies.content_type import ContentType
from esb.message.masking import Mask
from esb.message.values.typed_values import plain_text
from esb.redaction import one_line, shown

MAX_LINES: Final = 6
"""Changes that are listed for two bodies; a last line counts the others."""
_ABSENT: Final = sentinel("_ABSENT")
_QUOTING: Final = re.compile(r"^[\w-]+:")

TreeReader = Callable[[bytes, str], Any]
"""Reads a body into a plain tree by its media type; None for a body that cannot be read."""


def describe_changes(
    before: bytes, after: bytes, media: tuple[str, str], read: TreeReader, mask: Mask
) -> tuple[str, ...]:
    """Describes how a body has changed, with one line for each change and with hidden values masked.

    It lists the changed fields when both bodies can be parsed, else the changed lines of text, else the sizes.
    """
    old = read(before, media[0])
    new = read(after, media[1])
    mask = mask.with_values_of(before if old is None else old, after if new is None else new)
    if old is not None and new is not None and ("xml" in media[0]) == ("xml" in media[1]):
        lines = [
            f"{path or 'body'}{_describe_change(was, now, path, mask)}" for path, was, now in changed_values(old, new)
        ]
    else:
        lines = list(_diff_lines(before, after, mask))
    lines = lines or [f"written differently: {len(after)} bytes, was {len(before)}"]
    more = [f"and {len(lines) - MAX_LINES} more"] if len(lines) > MAX_LINES else []
    return (*lines[:MAX_LINES], *more)


def describe_placeholders(before: Mapping[str, str], after: Mapping[str, str], mask: Mask) -> tuple[str, ...]:
    """Describes how the values of a target's placeholders have changed, with one line for each.

    A line names its placeholder without the prefix for quoting, with which the key begins.
    """
    mask = mask.with_placeholders(before).with_placeholders(after)
    return tuple(
        mask.values(f"{{{_QUOTING.sub('', key)}}}") + _describe_change(was, now, mask.hidden_field_in(key) or "", mask)
        for key, was, now in changed_values(dict(before), dict(after))
    )


def mark_lines(before: str, after: str) -> list[tuple[str, str]]:
    """The lines of both texts in one list, each with its mark: "-" removed, "+" added, " " in both."""
    old = before.splitlines()
    new = after.splitlines()
    marked: list[tuple[str, str]] = []
    for change, old_start, old_end, new_start, new_end in difflib.SequenceMatcher(None, old, new).get_opcodes():
        marked += [("-", line) for line in old[old_start:old_end] if change != "equal"]
        marked += [(" " if change == "equal" else "+", line) for line in new[new_start:new_end]]
    return marked


def changed_values(old: Any, new: Any, path: str = "") -> Iterator[tuple[str, Any, Any]]:
    """The path of each value that differs between two trees, with the old and the new value."""
    if isinstance(old, dict) and isinstance(new, dict):
        for key in dict.fromkeys((*new, *old)):
            yield from changed_values(old.get(key, _ABSENT), new.get(key, _ABSENT), f"{path}.{key}" if path else key)
    elif isinstance(old, list) and isinstance(new, list):
        for index, (was, now) in enumerate(zip_longest(old, new, fillvalue=_ABSENT)):
            yield from changed_values(was, now, f"{path}[{index}]")
    elif type(plain_text(old)) is not type(plain_text(new)) or old != new:
        yield path, old, new


def _describe_change(old: Any, new: Any, path: str, mask: Mask) -> str:
    name = path.rpartition(".")[2].partition("[")[0]
    was, now = (mask.alias(name, side) if mask.hides(name) else shown(_masked(side, mask)) for side in (old, new))
    if was == now and mask.hides(name):
        return ": changed, the value is hidden"
    if new is _ABSENT:
        return f" is removed, was {was}"
    return f": {now}" if old is _ABSENT else f": {now}, was {was}"


def _masked(value: Any, mask: Mask) -> Any:
    """Masks a value before it is cut for display. A number or a date may be a hidden value too."""
    if isinstance(value, (dict, list)) or value is _ABSENT:
        return value
    return value if (masked := mask.values(str(value))) == str(value) else masked


def _diff_lines(before: bytes, after: bytes, mask: Mask) -> Iterator[str]:
    """Added and removed lines of text; nothing for bodies that are not UTF-8."""
    try:
        old, new = (mask.text(side.decode("utf-8")).splitlines() for side in (before, after))
    except UnicodeDecodeError:
        return
    for line in difflib.unified_diff(old, new, n=0, lineterm=""):
        if not line.startswith(("---", "+++", "@@")):
            yield one_line(line, 80)


def answer_reader(codec: Callable[[str, Mapping[str, Any]], Any]) -> TreeReader:
    """A function that parses answers in JSON and XML, and returns None for any other."""

    def read(body: bytes, media: str) -> Any:
        try:
            declared = ContentType.parse(media)
            return codec("xml" if declared.format == "xml" else "json", {}).decode(declared.to_utf_8(body)).tree
        except MessageError:
            return None

    return read
