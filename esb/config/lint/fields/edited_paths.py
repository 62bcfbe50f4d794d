"""Warns of paths of `set` and `remove` that can reach nothing, and of texts that a format would not take apart."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, NamedTuple

from esb.config.contracts.known_fields import KnownFields
from esb.config.lint.fields.fields_read import fields_read
from esb.config.toml.diagnostics import closest_name
from esb.expressions.syntax.syntax_tree import Call, Constant, ListLiteral, Macro, MapLiteral, Select, Ternary, children
from esb.message.trees.tree_path import TreePath
from esb.message.trees.tree_rules import TreeRules

Keys = tuple[str, ...]


class Advice(NamedTuple):
    """A warning or an error without its place. A warning with `waive_if` blocks."""

    code: str
    message: str
    hint: str
    offset: int | None = None
    waive_if: str = ""


def body_path(text: str) -> TreePath | None:
    """The path into the body; None for any other text."""
    with suppress(ValueError):
        return TreePath.parse(text, ("body",), choices=True)
    return None


def unreachable(path: TreePath, rules: TreeRules, body: KnownFields | None) -> Iterator[Advice]:
    """Warns of a name that the format does not know, or that the body does not have."""
    path, fault = rules.resolved(path)
    if fault:
        message, _, hint = fault.partition("; ")
        yield Advice("W750", f"{path.text} reaches nothing: {message}", hint, waive_if="the path is right")
    if fault or body is None:
        return
    for depth, key in enumerate(path.keys):
        shape = body.shape.at(path.keys[:depth])
        if not body.has_names(shape, key):
            return
        near = None if shape.field(key) or rules.numbered else closest_name(key, shape.fields())
        if near or (shape.lacks(key) and key.isalnum()):
            hint = f'did you mean "{near}"?' if near else "correct the path, or leave it out"
            yield Advice(
                "W750",
                f'{path.text} reaches nothing: {body.declarer} has no field "{key}" here',
                hint,
                waive_if="the path is right",
            )


def named_fields(tree: Any, rules: TreeRules) -> Iterator[Advice]:
    """Warns of an expression that reads a numbered field, as in HL7, by its name. The body has only the number."""
    for field in fields_read(tree):
        path = TreePath(".".join(("body", *field.keys)), "body", field.keys)
        if (keys := rules.resolved(path)[0].keys) != field.keys:
            hint = f"write the numbers, as in {'.'.join(('body', *keys))}"
            yield Advice(
                "W750",
                f"{path.text} is always missing: an expression reads fields by number",
                hint,
                waive_if="the path is right",
            )


def joined_texts(tree: Any, keys: Keys, rules: TreeRules) -> Iterator[Advice]:
    """Warns where an expression sets the field at `keys` to a string with separators, such as `^` in HL7. They would be
    escaped, and make no components.
    """
    if rules.joined_text is None:
        return
    for node, place in _results(tree, keys):
        function = node.name if isinstance(node, Call) else ""
        text = getattr(node.arguments[-1] if function and node.arguments else node, "value", None)
        hint = rules.joined_text(place, function, text) if type(text) is str else None
        if hint:
            message = (
                f"{'.'.join(place)} gets one string, and not its components. "
                "The separators in the string are written as escapes"
            )
            yield Advice("W751", message, hint, node.start, waive_if="the separator belongs to the text")


def _results(node: Any, keys: Keys) -> Iterator[tuple[Any, Keys]]:
    """The parts of an expression that become its value or a piece of it, each with the keys of its field."""
    match node:
        case Ternary(yes=yes, no=no):
            parts = [(yes, keys), (no, keys)]
        case Call(name="+") | ListLiteral() | Macro(name="default" | "optional"):
            parts = [(part, keys) for part in children(node)]
        case Macro(name="map" | "transformList" | "bind", arguments=(*_, result)):
            parts = [(result, keys)]
        case MapLiteral(entries=entries):
            parts = [(value, (*keys, str(key.value))) for key, value in entries if isinstance(key, Constant)]
        case _:
            yield node, keys
            return
    for part, place in parts:
        yield from _results(part, place)


def compared_texts(tree: Any, rules: TreeRules) -> Iterator[Advice]:
    """Warns where a field with components is compared with a string with separators, such as `^` in HL7. The two are
    never equal.
    """
    for part in children(tree):
        yield from compared_texts(part, rules)
    if rules.joined_text is None or not (isinstance(tree, Call) and tree.name in ("==", "!=", "in")):
        return
    for field, other in (tree.arguments, tree.arguments[::-1]):
        if isinstance(field, Select) and isinstance(field.operand, Select):
            for node, keys in _results(other, (field.operand.field, field.field)):
                text = node.value if isinstance(node, Constant) else None
                hint = rules.joined_text(keys, "==", text) if type(text) is str else None
                if hint:
                    message = f"{'.'.join(keys)} has numbered components, so it is never equal to this string"
                    yield Advice("W751", message, hint, node.start, waive_if="the separator belongs to the text")
