"""The shape of a body by its contract: its fields, which are mandatory, and whether others are allowed."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from esb.config.contracts.schema_expander import find_schema
from esb.errors import ConfigError
from esb.message.tree_path import TreePath
from esb.message.tree_rules import TreeRules

_MAX_DEPTH: Final = 40


class Shape(Struct, frozen=True):
    """The shape of one value: the fields of a map, or the shape of a list's items. `known` is False when nothing is
    certain. `closed`: there are no other fields. `type`: the type of a single value, when it is certain."""

    fields: Mapping[str, Shape] = {}
    required: frozenset[str] = frozenset()
    closed: bool = False
    items: Shape | None = None
    known: bool = True
    type: str = ""

    def item_shape(self) -> Shape:
        """The shape in which a path continues: for a list, the shape of its items."""
        return self.items.item_shape() if self.items is not None and not self.fields else self

    def at(self, keys: Sequence[str]) -> Shape | None:
        """The shape at a path; None when it is unknown."""
        shape = self.item_shape()
        for key in keys:
            if key not in shape.fields:
                return None
            shape = shape.fields[key].item_shape()
        return shape if shape.known else None

    def with_field(self, keys: Sequence[str], value: Shape) -> Shape:
        """The same shape with one more field at a path."""
        if not keys or not self.known:
            return value
        below = self.fields.get(keys[0], Shape(closed=True))
        return replace(self, fields={**self.fields, keys[0]: below.with_field(keys[1:], value)})

    def with_required(self, keys: Sequence[str]) -> Shape:
        """The same shape with the field at a path mandatory."""
        fields = self.fields
        if len(keys) > 1 and keys[0] in fields:
            fields = {**fields, keys[0]: fields[keys[0]].with_required(keys[1:])}
        return replace(self, fields=fields, required=self.required | {keys[0]})


class TextShape(Shape, frozen=True):
    """The shape of a body whose single values are all texts, whatever its fields are."""

    def at(self, keys: Sequence[str]) -> Shape | None:
        return Shape(type="string")


UNKNOWN_SHAPE: Final = Shape(known=False)


def has_names_for_numbers(shape: Shape, rules: TreeRules, above: tuple[str, ...] = ()) -> bool:
    """Whether the shape names a field that the trees of a format have by its number."""
    if rules.resolved(TreePath("", "body", above))[0].keys != above:
        return True
    return any(has_names_for_numbers(inner, rules, (*above, key)) for key, inner in shape.item_shape().fields.items())


def read_shape(folder: Path, name: str) -> Shape | None:
    """The shape of a body by `contracts/NAME`. None when there is no such contract, or it cannot be read, which is
    reported when the step is opened."""
    try:
        _, schema = find_schema(folder, name)
    except (OSError, ValueError, ConfigError):
        return None
    return SchemaShapes(schema).shape_of(schema, ())


class SchemaShapes:
    """The shapes in one JSON Schema. References to other files give no shape."""

    def __init__(self, root: Any) -> None:
        self._root = root

    def shape_of(self, schema: Any, through: tuple[str, ...]) -> Shape:
        if not isinstance(schema, dict):
            return UNKNOWN_SHAPE
        shape = self._own_shape(schema, through)
        both = [self.shape_of(part, through) for part in schema.get("allOf", ())]
        if "$ref" in schema:
            both.append(self._referenced_shape(str(schema["$ref"]), through))
        for part in both:
            shape = _intersect(shape, part)
        for word in ("anyOf", "oneOf"):
            choices = [self.shape_of(part, through) for part in schema.get(word, ())]
            shape = _intersect(shape, _unite(choices)) if choices else shape
        return replace(shape, closed=False) if "if" in schema or "patternProperties" in schema else shape

    def _own_shape(self, schema: Mapping[str, Any], through: tuple[str, ...]) -> Shape:
        fields = schema.get("properties")
        if isinstance(fields, dict):
            others = [schema.get("additionalProperties", True), schema.get("unevaluatedProperties", True)]
            return Shape(
                {name: self.shape_of(part, through) for name, part in fields.items()},
                frozenset(schema.get("required", ())),
                closed=any(other is False for other in others),
            )
        if "items" in schema:
            return Shape(items=self.shape_of(schema["items"], through))
        return Shape(type="decimal") if schema.get("type") in ("number", "integer") else UNKNOWN_SHAPE

    def _referenced_shape(self, reference: str, through: tuple[str, ...]) -> Shape:
        if not reference.startswith("#") or reference in through or len(through) > _MAX_DEPTH:
            return UNKNOWN_SHAPE
        found = self._root
        for part in reference[1:].strip("/").split("/") if reference != "#" else ():
            found = found.get(part.replace("~1", "/").replace("~0", "~"), {}) if isinstance(found, dict) else {}
        return self.shape_of(found, (*through, reference))


def _intersect(one: Shape, other: Shape) -> Shape:
    """The shape of a value that has both shapes."""
    if not one.known or not other.known:
        return other if other.known else one
    return Shape({**one.fields, **other.fields}, one.required | other.required, False, one.items or other.items)


def _unite(choices: Sequence[Shape]) -> Shape:
    """The shape of a value that has one of these shapes. Unknown when one of them is unknown."""
    if not all(choice.known for choice in choices):
        return UNKNOWN_SHAPE
    fields: dict[str, Shape] = {}
    for choice in choices:
        fields |= choice.fields
    required = frozenset.intersection(*(choice.required for choice in choices))
    return Shape(fields, required, all(choice.closed for choice in choices), choices[0].items)
