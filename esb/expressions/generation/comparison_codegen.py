"""Generates the comparisons of literals, which follow plain CEL. `value_codegen` has those of a message."""

from typing import Any, Protocol

from esb.expressions.generation import repetition_codegen as repeated
from esb.expressions.operators import ORDER_FUNCTIONS
from esb.expressions.syntax.syntax_tree import Call, Constant, ListLiteral
from esb.expressions.values import DoubleLiteral


class ComparisonCompiler(repeated.RepetitionCompiler, Protocol):
    """The methods of ExpressionCompiler that comparisons use."""

    def named(self, node: Any) -> str: ...

    def exact_atom(self, node: Any) -> str: ...

    def scalar(self, node: Any, *, exact: bool = False) -> str: ...

    def assign(self, text: str, node: Any, base: str = "") -> str: ...

    def meter(self) -> str: ...


def compile_comparison(compiler: ComparisonCompiler, node: Call) -> str:
    """Returns the value of `==`, `!=`, `in`, `<`, `<=`, `>` or `>=`."""
    left, right = node.arguments
    if node.name == "in":
        item = compiler.exact_atom(left)
        values = literal_items(right)
        listed = compiler.atom(right) if values is None else compiler.constant(values)
        return compiler.assign(f"is_in({item}, {listed}, {compiler.meter()})", node)
    if node.name in ORDER_FUNCTIONS:
        one = compiler.scalar(left, exact=True)
        other = compiler.scalar(right, exact=True)
        return compiler.assign(f"compare({one}, {other}, {node.name!r})", node)
    called = f"equal({compiler.exact_atom(left)}, {compiler.exact_atom(right)}, {compiler.meter()})"
    return compiler.assign(called if node.name == "==" else f"not {called}", node)


def refuse_repeated(compiler: ComparisonCompiler, node: Any, side: int, name: str, others: str) -> None:
    """Adds the check for an XML element that occurs several times, at one side of the comparison `node`. `others` are
    the values it is compared with."""
    operand = node.arguments[side]
    if operand.type == "dyn" and not isinstance(operand, Constant):
        place = repeated.spelling(operand)
        other = node.arguments[1 - side]
        test = "" if operand.rules is None else f"{node.name} {operand.rules.text[other.start : other.end].strip()}"
        call = f"refuse_repeated(s, {name}, {place!r}, {others}, {test!r})"
        compiler.add_under(f"if type({name}) is list:", call, operand)


def literal_items(node: Any) -> list[Any] | None:
    """The values of a list that has only literals, with the written digits of doubles; else None."""
    if not isinstance(node, ListLiteral) or node.optional or not all(isinstance(item, Constant) for item in node.items):
        return None
    return [_exact_literal(item) for item in node.items]


def _exact_literal(node: Constant) -> Any:
    return DoubleLiteral(node.digits) if node.digits is not None and type(node.value) is float else node.value
