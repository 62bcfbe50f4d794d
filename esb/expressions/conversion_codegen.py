"""Generates `int(x)` and `decimal(x)` with a fast path for texts of digits only, which most fields of XML
and CSV have."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final, Protocol

from esb.expressions.conversions import to_int
from esb.expressions.file_numbers import decimal_of_file
from esb.expressions.functions import Function
from esb.expressions.syntax_tree import Call, Constant

NAMESPACE: Final[Mapping[str, Any]] = {
    "SMALL_INTS": {str(number): number for number in range(1000)},
    # Three decimal places can be thousands, and zero loses its sign.
    "is_plain_decimal": re.compile(r"(?:-(?=[0.]*+[1-9])|)[0-9]{1,40}+(?:\.[0-9][0-9]?+|)").fullmatch,
    "getattr": getattr,
}
POINT_LINE: Final = ' has_point = getattr(s, "decimal_mark", "") != ","'
"""The first line of a function that reads decimals."""


class Compiler(Protocol):
    """The parts of ExpressionCompiler that conversions use."""

    scope: str
    reads_decimals: bool

    def atom(self, node: Any) -> str: ...

    def constant(self, value: Any) -> str: ...


def compile_conversion(compiler: Compiler, node: Call, function: Function) -> tuple[str, str] | None:
    """Returns the code of a conversion that has a fast path, and that of its argument. None for any other call."""
    call = function.call_in_scope or function.call
    if call not in (to_int, decimal_of_file) or len(node.arguments) != 1:
        return None
    if isinstance(node.arguments[0], Constant) or node.arguments[0].type not in ("dyn", "string"):
        return None
    name = compiler.atom(node.arguments[0])
    scalar = f"operand_text({name}) if type({name}) is dict else {name}"
    if call is to_int:
        short, condition = f"SMALL_INTS[{name}]", f"{name} in SMALL_INTS"
    else:
        compiler.reads_decimals = True
        short, condition = f"Decimal({name})", f"has_point and is_plain_decimal({name})"
    general = f"{compiler.constant(call)}({'' if call is to_int else f'{compiler.scope}, '}{scalar})"
    return f"{short} if type({name}) is str and {condition} else {general}", scalar
