"""Finds the types of the values that a command prints with `--json`, from the annotations in its source.

It follows each call of a function that takes `as_json`, up to the functions that print. mypy checks the annotations."""

import ast
import inspect
from collections.abc import Iterator
from pathlib import Path
from typing import Any, TypedDict, get_args

from support.promised_fields.json_fields import (
    find_names,
    has_fields,
    join_types,
    list_variants,
    merge_fields,
    read_hints,
)
from support.source_rules import read_source, walk_statements

_PRINTERS = ("print_json", "print_response", "print_with_next")
_CALLERS = ("call_api", "read_message", "_call")
"""These functions return the response of the handler that is their second argument."""
_CONVERTERS = ("to_builtins", "msgspec.to_builtins", "msgspec.structs.asdict")
"""The result of these functions is written as their argument is."""


class UnknownType(Exception):
    """No annotation gives the type of a printed value."""


def list_printed_types(function: Any, callers: tuple[Any, ...] = ()) -> Iterator[Any]:
    """The types that a function or a class prints as JSON, itself or through others."""
    scope = Scope(inspect.unwrap(function))
    callers = (*callers, function)
    for call in scope.nodes:
        if not isinstance(call, ast.Call):
            continue
        name = ast.unparse(call.func)
        called = scope.names.get(name)
        if name in _PRINTERS:
            if name == "print_json" or ast.unparse(call.args[1]) != "False":
                yield scope.find_type(call.args[0])
        elif _takes_flag(called) and called not in callers:
            yield from list_printed_types(called, callers)


def _takes_flag(called: Any) -> bool:
    function = called.__init__ if isinstance(called, type) else called
    return "as_json" in getattr(function, "__annotations__", ())


class Scope:
    """The source of a function or a class, which gives the types of its expressions."""

    def __init__(self, owner: Any) -> None:
        self.owner = owner
        self.names = find_names(owner.__module__)
        self.source = read_source(Path(self.names["__file__"]))
        definition = self.source.tree
        for name in owner.__qualname__.split(".<locals>."):
            definition = next(node for node in walk_statements(definition) if getattr(node, "name", "") == name)
        self.nodes = list(ast.walk(definition))

    def evaluate(self, node: ast.expr) -> Any:
        """The value of an annotation or of a global name."""
        try:
            return eval(node.value if isinstance(node, ast.Constant) else ast.unparse(node), self.names)
        except NameError:
            raise self._unknown(node) from None

    def find_type(self, node: ast.expr) -> Any:
        match node:
            case ast.Constant(value):
                return type(value)
            case ast.JoinedStr():
                return str
            case ast.IfExp(_, first, ast.List([])) | ast.IfExp(_, ast.List([]), first):
                return self.find_type(first)
            case ast.IfExp(_, first, second):
                return join_types(map(self.find_type, (first, second)))
            case ast.List([_, *_] as items):
                return list[join_types(map(self.find_type, items))]
            case ast.ListComp(item):
                return list[self.find_type(item)]
            case ast.Dict(keys, values):
                return self._type_of_dict(keys, values)
            case ast.BinOp(first, ast.BitOr(), second):
                return self._type_of_dict([None, None], [first, second])
            case ast.Call():
                return self._type_of_call(node)
            case ast.Subscript(whole, ast.Slice()):
                return self.find_type(whole)
            case ast.Subscript(whole, ast.Constant(str(key))):
                return self._read_fields(whole)[key]
            case ast.Subscript(whole, ast.Constant(int())):
                return self._type_of_items(whole)
            case ast.Name() | ast.Attribute():
                return self._type_of_variable(node)
        raise self._unknown(node)

    def _type_of_dict(self, keys: list[ast.expr | None], values: list[ast.expr]) -> Any:
        """A value without a key is a dict whose fields are taken over."""
        fields = {}
        for key, value in zip(keys, values, strict=True):
            if key is None:
                fields |= self._read_fields(value)
            else:
                fields[ast.literal_eval(key)] = self.find_type(value)
        written = TypedDict("written", fields)
        written.__module__ = self.owner.__module__
        return written

    def _read_fields(self, node: ast.expr) -> dict[str, Any]:
        variants = list_variants(self.find_type(node))
        if not all(map(has_fields, variants)):
            raise self._unknown(node)
        return merge_fields(variants)

    def _type_of_call(self, call: ast.Call) -> Any:
        name = ast.unparse(call.func)
        if name == "cast":
            return self.evaluate(call.args[0])
        if name in _CONVERTERS:
            return self.find_type(call.args[0])
        if name in ("list", "sorted", "reversed"):
            return list[self._type_of_items(call.args[0])]
        function = self.evaluate(call.args[1] if name in _CALLERS else call.func)
        kind = function if isinstance(function, type) else _read_result(function)
        if kind is Any:
            raise self._unknown(call)
        return kind

    def _type_of_items(self, node: ast.expr) -> Any:
        arguments = get_args(self.find_type(node))
        if not arguments:
            raise self._unknown(node)
        return arguments[0]

    def _type_of_variable(self, variable: ast.Name | ast.Attribute) -> Any:
        kinds = [*self._list_declared(ast.unparse(variable))] or [*self._list_assigned(variable)]
        if kinds:
            return join_types(kinds)
        if isinstance(variable, ast.Attribute):
            return self._type_of_attribute(variable)
        raise self._unknown(variable)

    def _list_declared(self, name: str) -> Iterator[Any]:
        for node in self.nodes:
            match node:
                case ast.arg(arg, annotation) if arg == name and annotation:
                    yield self.evaluate(annotation)
                case ast.AnnAssign(target, annotation) if ast.unparse(target) == name:
                    yield self.evaluate(annotation)

    def _list_assigned(self, variable: ast.expr) -> Iterator[Any]:
        """The type of each value that the variable gets. The variable of a loop counts only within that loop."""
        name = ast.unparse(variable)
        for node in self.nodes:
            match node:
                case ast.Assign([target], value) if name in _list_names(target):
                    yield _unpack(self.find_type(value), target, name)
                case ast.For(target, items) | ast.ListComp(_, [ast.comprehension(target, items)]):
                    if name in _list_names(target) and variable in ast.walk(node):
                        yield _unpack(self._type_of_items(items), target, name)

    def _type_of_attribute(self, node: ast.Attribute) -> Any:
        owner = self.owner if ast.unparse(node.value) == "self" else self.find_type(node.value)
        member = getattr(owner, node.attr, None)
        return _read_result(member.fget) if isinstance(member, property) else read_hints(owner)[node.attr]

    def _unknown(self, node: ast.expr) -> UnknownType:
        return UnknownType(
            f"{self.source.name}:{node.lineno}: the type of `{ast.unparse(node)}` is unknown, and `--json` prints it. "
            "Assign it to a variable with an annotation."
        )


def _read_result(function: Any) -> Any:
    return read_hints(function)["return"]


def _list_names(target: ast.expr) -> list[str]:
    return [ast.unparse(item) for item in (target.elts if isinstance(target, ast.Tuple) else [target])]


def _unpack(kind: Any, target: ast.expr, name: str) -> Any:
    """The type that a name gets when a value of this type is assigned to a target such as `key, value`."""
    return get_args(kind)[_list_names(target).index(name)] if isinstance(target, ast.Tuple) else kind
