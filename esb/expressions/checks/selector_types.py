"""Checks selectors, and `has()` of paths that have a selector or begin with a named value."""

from collections.abc import Collection
from typing import Any, Final, Protocol

from msgspec.structs import replace

from esb.expressions.selectors import all_matches, is_plural, split_path
from esb.expressions.syntax.parser import parse
from esb.expressions.syntax.syntax_tree import Call, Index, ListLiteral, Macro, Name, Select, Selector, children

_PATH_ROOTS: Final = frozenset(("body", "item", "parent", "reply", "header", "var", "local"))
"""Variables whose trees never have true or false as a key. They make an unquoted value with a dot an expression:
`[sku=item.sku]`."""
_ANY_IS_THERE: Final = "[].exists(v, true)"
_ANY_HAS_VALUE: Final = '[].exists(v, presence(v) == "value")'


class Checker(Protocol):
    """The members of TypeChecker that this module uses."""

    text: str

    def check(self, node: Any) -> Any: ...

    def add_finding(self, node: Any, code: str, message: str, hint: str = "") -> None: ...


def check_selector(
    checker: Checker, node: Index, operand: Any, own_names: Collection[str], variables: Collection[str]
) -> Any:
    """Returns `operand[selector]` with its type. `own_names` are the variables of loops and the named values."""
    selector: Selector = node.index
    if isinstance(selector.as_index, Call) and _is_index(selector.as_index, operand, own_names, variables):
        return replace(node, operand=operand, index=checker.check(selector.as_index))
    value = selector.value
    if selector.choice is not None and selector.choice.value is not None and value is not None:
        value = _computed_value(checker, value, own_names)
    checked = replace(selector, value=None if value is None else checker.check(value), as_index=None)
    made = replace(node, operand=operand, index=checked, rules=operand.rules)
    if operand.type == "optional_type" and not selector.is_every:
        return Macro(start=node.start, end=node.end, name="optional", operand=made, type="optional_type")
    return replace(made, type="list" if is_plural(made) else "dyn")


def _is_index(comparison: Call, operand: Any, own_names: Collection[str], variables: Collection[str]) -> bool:
    """Whether `m[a != b]` is CEL's index into a map with the keys true and false."""
    left = comparison.arguments[0]
    owner = _root(operand)
    if isinstance(owner, Call) and owner.name == "groupBy":
        return True
    root = _root(left)
    if isinstance(root, Name) and root is not left and root.name in ("body", "item"):
        return True
    if isinstance(owner, Name) and (owner.named or not owner.local):
        is_tree = owner.named or owner.name in _PATH_ROOTS
        return not is_tree and (not isinstance(root, Name) or root.name in variables)
    return isinstance(root, Name) and root.name in own_names


def _computed_value(checker: Checker, value: Any, own_names: Collection[str]) -> Any:
    """Decides whether an unquoted value in a selector is an expression, and returns it; None when it is a text."""
    if isinstance(value, Name):
        if value.name in own_names:
            hint = f'write "{value.name}" for the string, or ({value.name}) for the value of the variable'
            checker.add_finding(value, "E431", f"{value.name} in a selector has two meanings", hint)
        return None
    root = _root(value)
    return value if isinstance(root, Name) and (root.name in own_names or root.name in _PATH_ROOTS) else None


def _root(node: Any) -> Any:
    """The leftmost part of a path or a sum."""
    while isinstance(node, (Select, Index)) or (isinstance(node, Call) and node.name in ("+", "-")):
        node = children(node)[0]
    return node


def check_presence(checker: Checker, node: Macro) -> Any:
    """Returns the test for `has()` of a checked path with a selector or a named value; None for any other path."""
    path: Any = node.operand
    span: dict[str, Any] = {"start": node.start, "end": node.end}
    if split_path(path)[1]:
        nothing = ListLiteral(items=(), type="list", **span)
        matches = Macro(name="default", operand=all_matches(path), arguments=(nothing,), type="list", **span)
        test = checker.check(parse(_ANY_IS_THERE if path.rules is None else _ANY_HAS_VALUE))
        return replace(test, operand=matches, rules=path.rules, **span)
    root = _root(path)
    if isinstance(root, Name) and root.named:
        found = Macro(name="optional", operand=path, type="optional_type", rules=path.rules, **span)
        return Call(name="hasValue", arguments=(found,), type="bool", rules=path.rules, **span)
    return None
