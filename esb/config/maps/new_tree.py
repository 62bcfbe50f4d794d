"""Sets the fields of the tree that a map makes: by functions, or by generated lines with the same effect."""

from collections.abc import Mapping
from typing import Any, Final

from esb.errors import ExpressionError
from esb.expressions.generation.codegen import ExpressionCompiler
from esb.expressions.tree_access import unwrap_optional
from esb.expressions.values import Optional, Uint, describe_value
from esb.message.values.value_rules import has_no_value

_CEL_TYPES: Final = frozenset({Optional, Uint})
"""Types of the expression engine that a plain tree cannot contain."""
_MAX_LITERAL_KEYS: Final = 15
"""Python builds a longer literal in pieces, which is slower than assignments."""


class TreeWriter:
    """Generates the Python lines that fill the result of a map in the variable `tree`. In its methods a `value` is the
    name of a variable.

    The first fields become one literal, up to one that is optional, is a copy or overlaps an earlier one.
    """

    def __init__(self, compiler: ExpressionCompiler, tree: str) -> None:
        self._compiler = compiler
        self._tree = tree
        self._assigned: set[tuple[str, ...]] = set()
        """The paths of the earlier fields. Their values may be objects of the message, which must not change."""
        self._parents: set[tuple[str, ...]] = set()
        self._is_created = False
        self._literal: dict[str, Any] = {}
        """The tree of the first fields, with the names of their values."""
        self._general_lines: list[str] = []
        """The lines that set the same fields one by one, if one of `_untyped` has a type of CEL."""
        self._untyped: list[str] = []
        compiler.namespace |= {"CEL_TYPES": _CEL_TYPES, "set_field": set_field, "copy_fields": copy_fields}

    def create(self) -> None:
        """Generates the Python lines that create the result object of a map, unless that is done already. Must be
        called after the last field.
        """
        if self._is_created:
            return
        self._is_created = True
        self._compiler.add_line(f"{self._tree} = {_literal_code(self._literal)}")
        if self._untyped:
            has_cel_type = " or ".join(f"type({value}) in CEL_TYPES" for value in self._untyped)
            self._compiler.add_under(f"if {has_cel_type}:", "; ".join([f"{self._tree} = {{}}", *self._general_lines]))

    def copy_fields(self, path: tuple[str, ...], value: str, place: str) -> None:
        """Writes the line that copies all fields of a value."""
        self.create()
        self._compiler.add_line(f"copy_fields({self._tree}, {path!r}, {value}, {place!r})")
        self._record(path)

    def set_field(self, path: tuple[str, ...], value: str, place: str, kind: str) -> None:
        """Writes the lines that set one field. `kind` is the static type of the value."""
        add_line = self._compiler.add_line
        general = f"set_field({self._tree}, {path!r}, {value}, {place!r})"
        is_within_value = not self._assigned.isdisjoint(_parents_of(path))
        overlaps = is_within_value or path in self._assigned or path in self._parents
        if overlaps or kind in ("optional_type", "uint") or len(self._literal) == _MAX_LITERAL_KEYS:
            self.create()
        if not self._is_created:
            set_field(self._literal, path, value, place)
            self._general_lines.append(general)
            if kind == "dyn":
                self._untyped.append(value)
        elif len(path) > 1 and is_within_value:
            add_line(general)
        elif kind == "optional_type":
            assignment = self._assignment(path, f"{value}.value")
            add_line(f"if type({value}) is Optional and {value}.has_value: {assignment}")
            add_line(f"elif {value} is not NONE: {general}")
        elif kind in ("dyn", "uint"):
            add_line(f"if type({value}) in CEL_TYPES: {general}")
            add_line(f"else: {self._assignment(path, value)}")
        else:
            add_line(self._assignment(path, value))
        self._record(path)

    def _assignment(self, path: tuple[str, ...], value: str) -> str:
        """Returns the Python statement that assigns a value at a path. New parents are literals. The parent of an
        earlier field needs `setdefault`, since it is absent if that field was left out.
        """
        while len(path) > 1 and path[:-1] not in self._parents:
            value = f"{{{path[-1]!r}: {value}}}"
            path = path[:-1]
        parents = "".join(f".setdefault({key!r}, {{}})" for key in path[:-1])
        return f"{self._tree}{parents}[{path[-1]!r}] = {value}"

    def _record(self, path: tuple[str, ...]) -> None:
        self._assigned.add(path)
        self._parents.update(_parents_of(path))


def _literal_code(tree: dict[str, Any] | str) -> str:
    if isinstance(tree, str):
        return tree
    entries = ", ".join(f"{key!r}: {_literal_code(value)}" for key, value in tree.items())
    return f"{{{entries}}}"


def _parents_of(path: tuple[str, ...]) -> list[tuple[str, ...]]:
    return [path[:end] for end in range(len(path))]


def set_field(tree: dict[str, Any], path: tuple[str, ...], value: Any, place: str) -> None:
    """Sets a field; an optional without a value leaves it out."""
    if type(value) is Optional:
        if not value.has_value:
            return
        value = value.value
    elif type(value) is Uint:
        value = int(value)
    _own_object(tree, path[:-1], place)[path[-1]] = value


def copy_fields(tree: dict[str, Any], path: tuple[str, ...], value: Any, place: str) -> None:
    """Sets all fields of the value in the object at the path. No value has no fields."""
    value = unwrap_optional(value)
    if isinstance(value, Mapping):
        _own_object(tree, path, place).update(value)
    elif not has_no_value(value):
        raise ExpressionError(f"{place} needs an object, and this is {describe_value(value)}", code="M254", place=place)


def _own_object(tree: dict[str, Any], path: tuple[str, ...], place: str) -> dict[str, Any]:
    """Returns the object at a path, ready to be changed. It and its parents are created or copied, since an earlier
    field may have taken them from the message.
    """
    for key in path:
        inner = tree.get(key, {})
        if not isinstance(inner, dict):
            raise ExpressionError(f"{place} cannot be set: {key} is not a map", code="M282", place=place)
        inner = dict(inner)
        tree[key] = inner
        tree = inner
    return tree
