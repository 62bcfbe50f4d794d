"""Finds expressions that lose a value silently: a cent, a remainder, or a field that another one hides."""

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any, Final

from msgspec.structs import replace

from esb.config.lint.values.constants import is_calculated_code
from esb.config.toml.answers import Answer, offer_replacements
from esb.errors import ExpressionError
from esb.expressions import ExpressionFinding, ExpressionProgram
from esb.expressions.checks.operator_types import is_cel_arithmetic, source_text
from esb.expressions.selectors import has_fields_of_one_list, items_above
from esb.expressions.syntax.syntax_tree import Call, Constant, Index, Macro, Name, Select, children
from esb.expressions.value_arithmetic import CEL_FUNCTIONS

_ROUNDINGS: Final = ("int", "uint", "floor")
_TRUNCATIONS: Final = frozenset(("int", "uint", "floor", "ceil", "math.trunc", "math.floor", "math.ceil"))
_ARITHMETIC: Final = frozenset(("+", "-", "*", "/", "-_"))
_OF_NUMBERS: Final = frozenset((*CEL_FUNCTIONS, *_ROUNDINGS, "-_", "decimal", "double", "string", "round", "roundEven"))


def lost_values(program: ExpressionProgram) -> list[ExpressionFinding]:
    """Returns the blocking findings for the parts of an expression that silently lose a value, such as a remainder.
    An expression such as `12/31/2026` is no calculation, and has a finding of its own.
    """
    is_worth_a_walk = any(sign in program.text for sign in ("/", "default", "[*]", "double"))
    return list(_findings(program, program.tree)) if is_worth_a_walk and not is_calculated_code(program) else []


def _findings(program: ExpressionProgram, node: Any, *, is_rounded: bool = False) -> Iterator[ExpressionFinding]:
    """Yields the warnings about lost values in one node of an expression and below it. `is_rounded` says that the call
    around the node asks for a whole number.
    """
    match node:
        case Call(arguments=(first, *_)) if node.name in _TRUNCATIONS and _is_arithmetic(first):
            if _has_read_double(first):
                yield _cut_double(program, node)
        case Call(name="/", type="int" | "uint", arguments=(left, right)) if not is_rounded:
            if _drops_remainder(program, node):
                divisor = ("({})" if isinstance(right, Call) else "{}").format(source_text(right, program.text))
                exact = f"decimal({source_text(left, program.text)}) / {divisor}"
                message = f"{source_text(node, program.text)} drops the remainder"
                answers = [(exact, "for the exact result"), (f"floor({exact})", "if you want a whole number")]
                hint = offer_replacements(answers, "the division")
                yield ExpressionFinding(node.start, node.end - node.start, "W441", message, hint, "warning")
        case Macro(name="default", operand=Call() as calculation):
            fields = list(dict.fromkeys(_operand_fields(calculation, program.text)))
            if len(fields) > 1:
                message = f"default() replaces the whole result when one of {', '.join(fields)} has no value"
                hint = offer_replacements(_list_defaults(program, node, fields), "default(...)")
                yield ExpressionFinding(node.start, node.end - node.start, "W442", message, hint, "warning")
        case Call(name="zip") if has_fields_of_one_list(node):
            yield _shifted_items(program, node.arguments[-1])
        case Index(operand=Call(name="dyn", arguments=(path,)), index=index):
            if items_above(path) is not None and not isinstance(index, Constant):
                yield _shifted_items(program, path)
    for part in children(node):
        yield from _findings(program, part, is_rounded=isinstance(node, Call) and node.name in _ROUNDINGS)


def _is_arithmetic(node: Any) -> bool:
    return isinstance(node, Call) and node.name in _ARITHMETIC


def _has_read_double(node: Any) -> bool:
    """Whether a calculation has `double(x)` as an operand, where x may have a fraction."""
    if _is_arithmetic(node):
        return any(map(_has_read_double, node.arguments))
    is_double = isinstance(node, Call) and node.name == "double" and len(node.arguments) == 1
    return is_double and node.arguments[0].type not in ("int", "uint")


def _drops_remainder(program: ExpressionProgram, node: Call) -> bool:
    """Whether a division silently loses its remainder: one of integer literals that does not come out even, or one of
    `int(x)`, which follows other rules than a division of fields.
    """
    if node.rules is not None:
        return is_cel_arithmetic(node)
    with suppress(ExpressionError):
        return bool(ExpressionProgram(program.text, replace(node, name="%"), program.functions, 10_000).evaluate({}))
    return False


def _operand_fields(node: Any, text: str) -> Iterator[str]:
    """The fields of a calculation that can lack a value."""
    if isinstance(node, Call) and node.name in _OF_NUMBERS:
        for argument in node.arguments:
            yield from _operand_fields(argument, text)
    elif isinstance(node, (Select, Index, Name)) and node.type == "dyn" and node.rules is not None:
        field = source_text(node, text)
        if not field.startswith("var."):
            yield field


def _cut_double(program: ExpressionProgram, node: Call) -> ExpressionFinding:
    message = f"{node.name}() of a calculation with double() can be off by one: 19.99 * 100.0 is 1998.9999999999998"
    exact = re.sub(r"\bdouble\(", "decimal(", source_text(node, program.text))
    hint = offer_replacements([(exact, "which calculates exactly")], f"{node.name}(...)")
    return ExpressionFinding(node.start, node.end - node.start, "W440", message, hint, "warning")


def _list_defaults(program: ExpressionProgram, node: Macro, fields: Sequence[str]) -> list[Answer]:
    """Returns the two meanings of a `default` around a calculation: for its last field, or for its result."""
    calculation = source_text(node.operand, program.text)
    fallback = ", ".join(source_text(argument, program.text) for argument in node.arguments)
    before, last, after = calculation.rpartition(fields[-1])
    are_given = " && ".join(f"default({field}, null) != null" for field in fields)
    return [
        (f"({before}default({last}, {fallback}){after})", f"if only {last} may be missing"),
        (f"({are_given} ? {calculation} : {fallback})", f"if the result is {fallback} without any one of them"),
    ]


def _shifted_items(program: ExpressionProgram, path: Any) -> ExpressionFinding:
    message = f"{source_text(path, program.text)} leaves out the items that lack the field, so the next ones move up"
    hint = f"read the fields in one loop: {source_text(items_above(path), program.text)}.map(x, [x.a, x.b])"
    return ExpressionFinding(path.start, path.end - path.start, "W442", message, hint, "warning")
