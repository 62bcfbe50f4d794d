"""Makes a proven rule optional where the schemas of both sides allow its field to be absent. Pure."""

from __future__ import annotations

import re
from collections.abc import Sequence

from msgspec.structs import replace

from esb.features.new_map.expression import Expression, compose, refs_of, spell
from esb.features.new_map.outline import Each, Fields, MapRule, Node
from esb.message.shapes.shape import UNKNOWN_SHAPE, Shape, ShapeField


def with_optional(node: Node, wanted: Shape, scopes: Sequence[Shape]) -> Node:
    """Wraps each proven rule in `optional()` if both schemas allow its field to be absent.

    `scopes` are the shapes of the body, and of the item of each list around the node.
    """
    if isinstance(node, Each) and not node.by:
        fields = _follow(node.items, scopes) if len(node.items) == 1 else []
        item = fields[-1].shape if fields else UNKNOWN_SHAPE
        return replace(node, item=with_optional(node.item, wanted, [*scopes, item]))
    if not isinstance(node, Fields):
        return node
    chosen = {name for choice in wanted.choices() for branch in choice for name in branch}
    children = dict(node.fields)
    for key, child in node.fields.items():
        field = wanted.field(key) or wanted.field(re.sub(r"[\w.-]+:", "", key))
        if field and not field.least and field.name not in chosen and isinstance(child, MapRule) and not child.doubt:
            may_lack = any(not one.least for one in _follow(child.expression, scopes))
            if may_lack and "optional" not in spell(child.expression):
                children[key] = replace(child, expression=compose("optional({})", child.expression))
        else:
            children[key] = with_optional(child, field.shape if field else UNKNOWN_SHAPE, scopes)
    return Fields(children)


def _follow(expression: Expression, scopes: Sequence[Shape]) -> list[ShapeField]:
    """Returns the schema's fields along an expression's only path; [] if a step is unknown or selects items."""
    refs = refs_of(expression)
    if len(refs) != 1 or refs[0].variable not in ("body", "item") or refs[0].depth >= len(scopes):
        return []
    shape = scopes[refs[0].depth if refs[0].variable == "item" else 0]
    fields = []
    for step in refs[0].steps:
        if (field := shape.field(step.removeprefix(".").removeprefix('["').removesuffix('"]'))) is None:
            return []
        shape = field.shape
        fields.append(field)
    return fields
