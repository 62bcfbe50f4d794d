"""Gives the parts that a codec reads the `types` and the `shape` of the read step."""

from collections.abc import Iterable, Iterator
from typing import Any

from esb.errors import DecodeError
from esb.message.message import BadPart, Part
from esb.message.trees.tree_types import TreeTypes
from esb.plugin.members import CodecMembers


def types_of_parts(types: TreeTypes | None, codec: Any, path: str) -> TreeTypes | None:
    """Narrows the types that a read has declared for the whole body to those of the parts at the split's `path`. If the
    codec divides the body, each part is a whole message again and keeps all types.
    """
    if types is None or not path:
        return types
    divides = CodecMembers.of(codec).divides
    return types if divides is not None and divides(path) else types.at(path.split("."))


def typed_parts(parts: Iterable[Part | BadPart], types: TreeTypes | None) -> Iterator[Part | BadPart]:
    """Yields the parts with their values converted to `types`.

    A part with a value that does not fit becomes a BadPart.
    """
    return iter(parts) if types is None else (_typed_part(part, types) for part in parts)


def _typed_part(part: Part | BadPart, types: TreeTypes) -> Part | BadPart:
    if isinstance(part, BadPart):
        return part
    try:
        return types.give(part)
    except DecodeError as error:
        return BadPart(part.raw, error, part.line, part.tree)
