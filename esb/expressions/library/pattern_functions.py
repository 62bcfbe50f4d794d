"""The regex extension of CEL. Patterns are RE2, as for `matches`. Each match costs a step."""

import re
from collections.abc import Iterator
from itertools import islice
from typing import Any, Final

from esb.errors import ExpressionError
from esb.expressions.library.text_functions import compile_pattern, require_int, require_texts, text_too_long
from esb.expressions.operators import MAX_LENGTH, Meter, UnreadableValue
from esb.expressions.values import NONE, Optional
from esb.message.caches import sized_cache

_ESCAPE: Final = re.compile(r"\\(.?)", re.DOTALL)


def _matches(meter: Meter, text: str, pattern: str) -> Iterator[Any]:
    """Yields the matches, whose texts `_group_text` gives. As in RE2 itself, an empty match right after another match
    does not count."""
    meter.charge_size(text)
    # For a string, the library converts each position from bytes to characters. That takes longer than the search.
    searched = text.encode() if text.isascii() else text
    last_end = -1
    for found in compile_pattern(pattern).finditer(searched):
        meter.charge(1)
        end = found.end()
        if end != last_end:
            last_end = end
            yield found


def _group_text(text: str, found: Any, group: int) -> str:
    """The part of the text that a group has matched; "" if the group took no part in the match."""
    start, end = found.span(group)
    return text[start:end]


@sized_cache(1000)
def parse_replacement(replacement: str, pattern: str) -> tuple[str | int, ...]:
    """Returns the texts and the numbers of groups in a replacement. Raises ExpressionError."""
    groups = compile_pattern(pattern).groups
    pieces: list[str | int] = []
    for place, piece in enumerate(_ESCAPE.split(replacement)):
        if place % 2 == 0 or piece == "\\":
            pieces.append(piece)
        elif not (piece.isascii() and piece.isdigit()):
            raise UnreadableValue(replacement, r"is no replacement. Write \1 for a group, and \\ for a backslash")
        elif int(piece) > groups:
            raise UnreadableValue(replacement, f"names group {piece}, and the pattern has {groups}")
        else:
            pieces.append(int(piece))
    return tuple(pieces)


def replace(meter: Meter, text: Any, pattern: Any, replacement: Any, limit: Any = -1) -> str:
    """`regex.replace(text, "[^0-9]", "")`, at most `limit` times. `\\1` in the replacement is the first group."""
    require_texts("regex.replace", text, pattern, replacement)
    count = require_int(limit, "regex.replace()")
    pieces = parse_replacement(replacement, pattern)
    made: list[str] = []
    end = 0
    size = len(text)
    for found in islice(_matches(meter, text, pattern), None if count < 0 else count):
        meter.charge(len(pieces) >> 3)
        new = [piece if isinstance(piece, str) else _group_text(text, found, piece) for piece in pieces]
        size += sum(map(len, new)) - (found.end() - found.start())
        if size > MAX_LENGTH:
            raise text_too_long("regex.replace()")
        made += [text[end : found.start()], *new]
        end = found.end()
    return "".join([*made, text[end:]])


@sized_cache(1000)
def wanted_group(pattern: str) -> int:
    """Returns the group that is extracted: 1, or 0 for the whole match. Raises ExpressionError."""
    groups: int = compile_pattern(pattern).groups
    if groups > 1:
        raise ExpressionError(
            f"the pattern has {groups} groups. Keep one, and write the others as (?:...)", code="M259"
        )
    return groups


def extract(meter: Meter, text: Any, pattern: Any) -> Optional:
    """`regex.extract(text, "No ([0-9]+)")`: the first match, or its group, as an optional."""
    require_texts("regex.extract", text, pattern)
    group = wanted_group(pattern)
    found = next(_matches(meter, text, pattern), None)
    if found is None:
        return NONE
    part = _group_text(text, found, group)
    return Optional(True, part) if part or not group else NONE


def extract_all(meter: Meter, text: Any, pattern: Any) -> list[str]:
    """`regex.extractAll(text, "[0-9]+")`: all matches, or their groups that are not empty."""
    require_texts("regex.extractAll", text, pattern)
    group = wanted_group(pattern)
    parts = (_group_text(text, found, group) for found in _matches(meter, text, pattern))
    return [part for part in parts if part or not group]
