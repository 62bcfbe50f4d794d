"""Explains the value of an expression: the value of each leaf, and which leaves decided.

The leaves are evaluated again (`trace_evaluation`), or read from the bits that were recorded (`deciding_leaves`).
"""

from collections.abc import Iterator, Mapping
from typing import Any, Protocol

from msgspec import Struct

from esb.errors import ExpressionError
from esb.expressions.syntax.syntax_tree import Call, Logic, Ternary

_COMPARISONS = frozenset(("==", "!=", "<", "<=", ">", ">=", "in"))
_MAX_DEPTH = 8
"""A part that is nested deeper than this is one leaf. A little deeper the compiler moves parts into functions of their
own, which record no bits."""


class Leaf(Struct, frozen=True, kw_only=True):
    """One sub-condition of a traced expression: its text, offset, value or error, and whether it decided the whole
    value.

    `sides` has the text of each side of a comparison, and its value or ExpressionError.
    """

    text: str
    offset: int
    value: Any = None
    error: str | None = None
    decided: bool = False
    sides: tuple[tuple[str, Any], ...] = ()


class Trace(Struct, frozen=True, kw_only=True):
    """The explanation of one evaluation: the expression's value or error, and its sub-conditions in written order."""

    value: Any
    error: str | None
    leaves: tuple[Leaf, ...]


class PartValues(Protocol):
    """Returns the value of a part of an expression, or its error."""

    def value_of(self, node: Any) -> tuple[Any, ExpressionError | None]: ...


class TraceableProgram(Protocol):
    """The members of Program that tracing uses."""

    @property
    def text(self) -> str: ...

    @property
    def tree(self) -> Any: ...

    def evaluate(self, scope: Mapping[str, Any]) -> Any: ...

    def subprogram(self, node: Any) -> TraceableProgram: ...


def trace_evaluation(program: TraceableProgram, scope: Mapping[str, Any]) -> Trace:
    """Evaluates the expression and each leaf. Errors of the expression are in the result, not raised."""
    values = EvaluatedParts(program, scope)
    value, error = values.value_of(program.tree)
    decided = {id(node) for node in _deciding_nodes(program.tree, values)}
    leaves = tuple(values.leaf(node, id(node) in decided) for node in leaves_of(program.tree))
    return Trace(value=value, error=_error_text(error), leaves=leaves)


class EvaluatedParts:
    """The values of the parts of an expression in one scope. Each part is evaluated once."""

    def __init__(self, program: TraceableProgram, scope: Mapping[str, Any]) -> None:
        self._program = program
        self._scope = scope
        self._results: dict[int, tuple[Any, ExpressionError | None]] = {}

    def value_of(self, node: Any) -> tuple[Any, ExpressionError | None]:
        """Returns the value of a part, or its error."""
        if id(node) not in self._results:
            part = self._program if node is self._program.tree else self._program.subprogram(node)
            try:
                self._results[id(node)] = part.evaluate(self._scope), None
            except ExpressionError as error:
                self._results[id(node)] = None, error
        return self._results[id(node)]

    def leaf(self, node: Any, decided: bool) -> Leaf:
        """Evaluates a sub-condition and the sides of its comparison, and returns them as a `Leaf`."""
        value, error = self.value_of(node)
        compared = isinstance(node, Call) and node.name in _COMPARISONS
        sides = tuple((self._source(part), self._value_or_error(part)) for part in node.arguments) if compared else ()
        return Leaf(
            text=self._source(node),
            offset=node.start,
            value=value,
            error=_error_text(error),
            decided=decided,
            sides=sides,
        )

    def _value_or_error(self, node: Any) -> Any:
        value, error = self.value_of(node)
        return value if error is None else error

    def _source(self, node: Any) -> str:
        return self._program.text[node.start : node.end]


def _error_text(error: ExpressionError | None) -> str | None:
    return None if error is None else str(error)


def leaves_of(node: Any, depth: int = 0) -> Iterator[Any]:
    """The parts that &&, ||, ! and ?: combine, in the order of the text."""
    match node:
        case Logic(parts=parts) if depth < _MAX_DEPTH:
            for part in parts:
                yield from leaves_of(part, depth + 1)
        case Ternary(condition=condition, yes=yes, no=no) if depth < _MAX_DEPTH:
            for part in (condition, yes, no):
                yield from leaves_of(part, depth + 1)
        case Call(name="!", arguments=(inner,)) if depth < _MAX_DEPTH:
            yield from leaves_of(inner, depth + 1)
        case _:
            yield node


class LeafResult(Struct, frozen=True):
    """One sub-condition of an expression that was evaluated earlier, and whether it was true."""

    text: str
    true: bool


def deciding_leaves(program: TraceableProgram, bits: int) -> tuple[LeafResult, ...]:
    """Returns the sub-conditions that decided an earlier result. `bits` has the recorded truth value of each."""
    values = RecordedParts(program.tree, bits)
    return tuple(
        LeafResult(program.text[node.start : node.end], values.value_of(node)[0])
        for node in _deciding_nodes(program.tree, values)
    )


class RecordedParts:
    """Reconstructs the values of a condition's parts from an earlier evaluation.

    That evaluation has recorded one bit for each sub-condition. The first one has the lowest bit.
    """

    def __init__(self, tree: Any, bits: int) -> None:
        self._true = {id(node): bool(bits >> number & 1) for number, node in enumerate(leaves_of(tree))}

    def value_of(self, node: Any) -> tuple[bool, None]:
        """Returns the value of a part. A leaf that was not evaluated, or failed, counts as false."""
        value = self._true.get(id(node))
        if value is None:
            match node:
                case Logic(operator="&&", parts=parts):
                    value = all(self.value_of(part)[0] for part in parts)
                case Logic(parts=parts):
                    value = any(self.value_of(part)[0] for part in parts)
                case Ternary(condition=condition, yes=yes, no=no):
                    value = self.value_of(yes if self.value_of(condition)[0] else no)[0]
                case _:
                    value = not self.value_of(node.arguments[0])[0]
        return value, None


def _deciding_nodes(node: Any, values: PartValues, depth: int = 0) -> Iterator[Any]:
    """Yields the sub-conditions that decided the value of `node`, such as the first false operand of `&&`."""
    if depth >= _MAX_DEPTH:
        yield node
        return
    match node:
        case Logic(operator=operator, parts=parts):
            decisive = operator == "||"
            winner = next((part for part in parts if values.value_of(part)[0] is decisive), None)
            if winner is None:
                winner = next((part for part in parts if not isinstance(values.value_of(part)[0], bool)), None)
            deciding = parts if winner is None else (winner,)
            for part in deciding:
                yield from _deciding_nodes(part, values, depth + 1)
        case Ternary(condition=condition, yes=yes, no=no):
            yield from _deciding_nodes(condition, values, depth + 1)
            chosen = values.value_of(condition)[0]
            if isinstance(chosen, bool):
                yield from _deciding_nodes(yes if chosen else no, values, depth + 1)
        case Call(name="!", arguments=(inner,)):
            yield from _deciding_nodes(inner, values, depth + 1)
        case _:
            yield node
