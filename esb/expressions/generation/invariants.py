"""Computes the parts of an expression once that are the same for each item of a loop, an `each` or a `[*]`.

A part is computed where it is first needed, so an empty list and a branch that is not taken compute nothing. Its value
or its error is kept in the memo `c` together with the variables that it has read, and is used while these are the same
objects.
"""

from collections.abc import Callable, Mapping
from operator import is_
from typing import Any, Final, NoReturn, Protocol

from esb.errors import ExpressionError
from esb.expressions.generation import macro_codegen
from esb.expressions.library.functions import Function
from esb.expressions.selectors import ends_with_selector
from esb.expressions.syntax.syntax_tree import (
    Call,
    ListLiteral,
    Macro,
    MapLiteral,
    Name,
    Selector,
    Ternary,
    children,
    walk,
)

ITEM_VARIABLES: Final = frozenset(("item", "index"))
MEMO_LINE: Final = " c = memo_of(s)"
"""The first line of a function that keeps values."""
_QUICK_FUNCTIONS: Final = frozenset(
    ("int", "decimal", "double", "string", "bool", "dyn", "size", "hasValue", "orValue", "required")
)
"""Functions that take no longer than a look into the memo."""
_BINDINGS: Final = frozenset(("bind", "optMap", "optFlatMap"))
"""Macros that have a variable and are no loop."""
_FOLDS: Final = frozenset(("reduce", "accumulate"))
"""Loops whose first argument does not see their variables."""


class InvariantCompiler(macro_codegen.MacroCompiler, Protocol):
    """The members of ExpressionCompiler that are needed to cache the loop-invariant parts of an expression."""

    def memo(self) -> str: ...


class Failure:
    """The error of a loop-invariant part of an expression, which is cached in place of its value."""

    __slots__ = ("_error",)

    def __init__(self, error: ExpressionError) -> None:
        self._error = error.with_traceback(None)

    def raise_again(self) -> NoReturn:
        """Raises a copy, since each user writes its own place into the error."""
        raise _copy_of(self._error) from self._error.__cause__


def _copy_of(error: ExpressionError) -> ExpressionError:
    copy = type(error).__new__(type(error), *error.args)
    vars(copy).update(vars(error))
    return copy


def memo_of(scope: Any) -> dict[Any, Any]:
    """Returns the cache of loop-invariant values that the scopes of all items share; a new one for any other scope."""
    memo: dict[Any, Any] | None = getattr(scope, "memo", None)
    return {} if memo is None else memo


def value_in(scope: Mapping[str, Any], name: str) -> Any:
    """Returns the value of a variable, to check whether a cached result still holds. A variable without a value gives a
    new object each time.
    """
    try:
        return scope[name]
    except ExpressionError, KeyError:
        return object()


def keep_result(compute: Callable[[Any], Any], variables: frozenset[str]) -> Callable[[Any], Any]:
    """A function that keeps the result of `compute` in the memo of its scope, while these variables stay the same."""
    key = object()

    def cached(scope: Any) -> Any:
        memo = memo_of(scope)
        values = [value_in(scope, name) for name in variables]
        if key not in memo or not all(map(is_, memo[key][1], values)):
            memo[key] = compute(scope), values
        return memo[key][0]

    return cached


class InvariantParts:
    """Finds the costly parts of an expression that are the same for each item of a loop, and so are worth caching.

    `variables` has the variables that each reads, by the id of its node. `changing` are the variables that differ
    between the evaluations of the whole tree.
    """

    def __init__(self, tree: Any, functions: Mapping[str, Function], changing: frozenset[str]) -> None:
        self.variables: dict[int, frozenset[str]] = {}
        self._functions = functions
        self._reads: dict[int, frozenset[str]] = {}
        self._costly: set[int] = set()
        self.reads = self._measure(tree)
        """The variables that the whole tree reads, apart from those of the message."""
        if self._costly:
            self._choose(tree, changing, frozenset(), is_collected=False)

    def _measure(self, node: Any) -> frozenset[str]:
        parts = children(node)
        reads = [self._measure(part) for part in parts]
        if isinstance(node, Macro):
            first = 2 if node.name in _FOLDS else 1
            reads[first:] = [names.difference(node.variables) for names in reads[first:]]
        if self._is_costly(node) or any(id(part) in self._costly for part in parts):
            self._costly.add(id(node))
        self._reads[id(node)] = self._own_reads(node).union(*reads)
        return self._reads[id(node)]

    def _own_reads(self, node: Any) -> frozenset[str]:
        if isinstance(node, Name) and (node.local or node.name == "item"):
            return frozenset((node.name,))
        function = self._functions.get(node.name) if isinstance(node, Call) else None
        return frozenset(("item",) if function is not None and function.reads_item else ())

    def _is_costly(self, node: Any) -> bool:
        if isinstance(node, Call) and node.name == "in":
            return not isinstance(node.arguments[1], (ListLiteral, MapLiteral))
        if isinstance(node, Call):
            return node.name in self._functions and node.name not in _QUICK_FUNCTIONS
        return _is_loop(node) or ends_with_selector(node)

    def _choose(self, node: Any, changing: frozenset[str], cached_by: frozenset[str], *, is_collected: bool) -> None:
        """Adds the parts that are worth caching, at this node and below it, to `variables`.

        `cached_by` are the variables of the cached part around the node. A list that a loop collects is not cached: its
        steps limit the size of the result.
        """
        if id(node) not in self._costly:
            return
        reads = self._reads[id(node)]
        is_container = isinstance(node, (ListLiteral, MapLiteral, Ternary)) or node.type in ("list", "map")
        is_repeated = reads.isdisjoint(changing) if changing else reads < cached_by
        if is_repeated and not (is_collected and is_container) and not isinstance(node, (ListLiteral, Selector)):
            self.variables[id(node)] = cached_by = reads
            changing = frozenset()
            is_collected = False
        if not isinstance(node, Macro):
            is_passed_on = is_collected and isinstance(node, (ListLiteral, MapLiteral, Ternary))
            for part in children(node):
                self._choose(part, changing, cached_by, is_collected=is_passed_on)
            return
        self._choose(node.operand, changing, cached_by, is_collected=False)
        if _is_loop(node):
            changing = frozenset(node.variables)
            is_collected = True
        elif not changing.isdisjoint(self._reads[id(node.operand)]):
            changing = changing.union(node.variables)
        for part in node.arguments:
            self._choose(part, changing, cached_by, is_collected=is_collected)


def invariant_parts(
    tree: Any, functions: Mapping[str, Function], changing: frozenset[str]
) -> dict[int, frozenset[str]]:
    """Returns the loop-invariant parts of an expression by the ids of their nodes, each with the variables that it
    reads.

    Most trees are evaluated once and have no loop, and are not measured.
    """
    return InvariantParts(tree, functions, changing).variables if changing or any(map(_is_loop, walk(tree))) else {}


def _is_loop(node: Any) -> bool:
    return isinstance(node, Macro) and bool(node.variables) and node.name not in _BINDINGS


def compile_once(compiler: InvariantCompiler, node: Any, variables: frozenset[str], compute: Callable[[], str]) -> str:
    """Generates code that computes a loop-invariant value once and caches it, and returns the value's name.

    `compute` generates the computation, which is skipped if the memo has the value.
    """
    names = [compiler.locals.get(name) or compiler.assign(f"value_in(s, {name!r})", None) for name in sorted(variables)]
    memo = compiler.memo()
    key = compiler.constant(object())
    entry = compiler.assign(f"{memo}.get({key})", None)
    is_stale = "".join(f" or {entry}[{at}] is not {name}" for at, name in enumerate(names, 1))
    with compiler.indented(f"if {entry} is None{is_stale}:"):
        with compiler.guarded() as fails:
            compiler.add_line(f"{entry} = {memo}[{key}] = ({compute()}, {', '.join(names)})")
        if fails:
            with compiler.indented("except Exception as e:"):
                compiler.add_line(f"{entry} = {memo}[{key}] = (Failure(map_error(e, s)), {', '.join(names)})")
    result = compiler.assign(f"{entry}[0]", None)
    compiler.add_under(f"if type({result}) is Failure:", f"{result}.raise_again()", node)
    return result


FUNCTIONS: Final = (Failure, memo_of, value_in)
"""Generated code uses these by name."""
