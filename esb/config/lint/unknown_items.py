"""Compares the lists that loops go over, and the fields of their items, with the known fields of a body."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from esb.config.contracts import field_path
from esb.config.lint.contract_shape import Shape
from esb.config.model import Place
from esb.expressions.absent_fields import BodyUse
from esb.expressions.body_reads import ANY_KEY, Keys, Read
from esb.message.absent_list import is_misspelling


class UnknownName(NamedTuple):
    """A warning: `text` follows the name of the contract or the map."""

    place: Place
    text: str
    hint: str


def unknown_names(reads: Sequence[Read], shape: Shape) -> Iterator[UnknownName]:
    """The names that a body of this shape cannot have, or that probably mean another field of it. Each is
    given once, at its first place."""
    use, gaps = BodyUse(reads), dict[Keys, tuple[Place, Shape]]()
    lists = {path for read in reads if read.use == "list" for path in read.paths}
    for read in reads:
        found = [_first_gap(path, shape) for path in sorted(read.paths) if ANY_KEY not in path]
        for path, owner in () if None in found else filter(None, found):
            gaps.setdefault(path, (read.place, owner))
    for path, (place, owner) in gaps.items():
        meant = next((name for name in owner.fields if is_misspelling(path[-1], name)), "")
        if path in lists and not meant and (fields := use.item_fields(path)):
            meant = next((name for name, one in owner.fields.items() if fields <= one.item_shape().fields.keys()), "")
        if meant or (owner.closed and (path in lists or not use.is_guarded(path))):
            result = ", so a loop over it has no items" if path in lists else ""
            hint = f'did you mean "{meant}"?' if meant else f"it has {', '.join(sorted(owner.fields)[:12])}"
            yield UnknownName(place, f"does not define {field_path(path)}{result}", hint)


def _first_gap(path: Keys, shape: Shape) -> tuple[Keys, Shape] | None:
    """The path up to its first name that the shape lacks, with the shape that lacks it."""
    for depth, key in enumerate(path, 1):
        shape = shape.item_shape()
        if not (shape.known and shape.fields):
            return None
        if key not in shape.fields:
            return path[:depth], shape
        shape = shape.fields[key]
    return None
