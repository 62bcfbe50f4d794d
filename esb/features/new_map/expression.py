"""Expressions whose paths are kept apart from their other text, so that a map can give a name to a repeated path."""

import json
import re
from collections.abc import Collection
from decimal import Decimal
from itertools import chain, count
from typing import Any, Final, Literal

from msgspec import Struct

from esb.features.new_map.values import text_of

_PLAIN_NAME: Final = re.compile(r"(?!(in|true|false|null)$)[A-Za-z_][A-Za-z0-9_]*")
_RESERVED: Final = frozenset((
    "as", "body", "bool", "break", "bytes", "caller", "cel", "const", "continue", "double", "dyn", "else", "false",
    "for", "function", "group", "header", "i", "if", "import", "in", "index", "int", "item", "let", "list", "lists",
    "local", "loop", "map", "math", "message", "namespace", "namespaces", "now", "null", "optional", "outer", "package",
    "parent", "part", "raw", "regex", "reply", "return", "sets", "source", "state", "status", "string", "strings",
    "today", "true", "type", "uint", "var", "void", "while", "x",
))  # fmt: skip
"""Words of CEL, and the variables of esb."""

Variable = Literal["body", "item", "group", "index"]


class Ref(Struct, frozen=True):
    """A path within an expression, kept as a variable and its steps.

    `depth` counts the lists around the map whose variable it begins with. `steps` are written out, such as `.Party` and
    `[@role=BY]`.
    """

    variable: Variable
    depth: int = 0
    steps: tuple[str, ...] = ()

    def with_steps(self, *steps: str) -> Ref:
        return Ref(self.variable, self.depth, (*self.steps, *steps))


Expression = tuple[str | Ref, ...]


def compose(template: str, *arguments: Expression | Ref | str) -> Expression:
    """Builds an expression from a template, with one argument in place of each `{}`.

    Text from a sample must be passed as an argument, never in the template.
    """
    first, *others = template.split("{}")
    parts: list[str | Ref] = [first]
    for argument, after in zip(arguments, others, strict=True):
        if isinstance(argument, tuple) and argument[:1] == ("same(",) and str(parts[-1]).endswith("has("):
            parts[-1] = str(parts[-1]).removesuffix("has(") + "!isBlank("  # has() takes only a path
        parts += [*(argument if isinstance(argument, tuple) else (argument,)), after]
    return tuple(part for part in parts if part != "")


def if_present(key: Expression, call: Expression) -> Expression:
    """Wraps a lookup so that its field is left out if the key has no value.

    `optional()` would also leave the field out for a missing row.
    """
    return compose("has({}) ? optional.of({}) : optional.none()", key, call)


def join(separator: str, expressions: list[Expression]) -> Expression:
    return compose(separator.join(["{}"] * len(expressions)), *expressions)


def literal(value: Any) -> str:
    """Writes a single value as a CEL literal."""
    if isinstance(value, str):
        return json.dumps(value, ensure_ascii=not value.isprintable())
    if isinstance(value, Decimal) or (type(value) is int and abs(value) >= 2**63):
        return f'decimal("{text_of(value)}")'
    return "null" if value is None else text_of(value)


def field_step(key: str, form: str) -> str:
    """Returns the part of an expression's path that selects a field: `.name` or `["@id"]`."""
    return f".{key}" if _PLAIN_NAME.fullmatch(key) or (form == "hl7" and key.isdigit()) else f"[{literal(key)}]"


def spell(expression: Expression) -> str:
    """Writes an expression as text with its full paths, for a GUESS or GAP comment."""
    return "".join(part if isinstance(part, str) else part.variable + "".join(part.steps) for part in expression)


def with_variables(expression: Expression, depth: int, item: str, index: str = "index") -> Expression:
    """Replaces the item and the index of one depth in an expression by the variables of a loop."""
    names = {"item": item, "index": index}
    return tuple(
        names[part.variable] + "".join(part.steps)
        if isinstance(part, Ref) and part.depth == depth and part.variable in names
        else part
        for part in expression
    )


def refs_of(expression: Expression) -> list[Ref]:
    return [part for part in expression if isinstance(part, Ref)]


def free_name(wish: str, taken: Collection[str]) -> str:
    """Returns a variable name like `wish` that is neither taken nor a reserved word."""
    words = re.findall(r"[A-Z]+[0-9]*(?![a-z])|[A-Z]?[a-z]+[0-9]*", wish.rpartition(":")[2]) or ["value"]
    name = (words[0].lower() + "".join(word.title() for word in words[1:]))[:24]
    name = {"header": "head", "item": "line"}.get(name, f"the{name.title()}") if name in _RESERVED else name
    return next(one for one in chain([name], (f"{name}{number}" for number in count(2))) if one not in taken)
