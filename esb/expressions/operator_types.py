"""Static types of operators: which operand types fit together, and the type of the result."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from esb.expressions.suggestions import is_money
from esb.expressions.syntax_tree import Constant
from esb.expressions.values import TYPE_DESCRIPTIONS

NUMERIC: Final = frozenset(("int", "uint", "double", "decimal"))
_ORDERED: Final = frozenset(("string", "bytes", "bool", "timestamp", "day", "duration"))
_TIME_RESULTS: Final[Mapping[tuple[str, str, str], str]] = {
    ("+", "timestamp", "duration"): "timestamp",
    ("+", "duration", "timestamp"): "timestamp",
    ("+", "duration", "duration"): "duration",
    ("-", "timestamp", "timestamp"): "duration",
    ("-", "timestamp", "duration"): "timestamp",
    ("-", "duration", "duration"): "duration",
    ("+", "day", "duration"): "dyn",  # a day for whole days, else a timestamp
    ("+", "duration", "day"): "dyn",
    ("-", "day", "duration"): "dyn",
    ("-", "day", "day"): "duration",
    ("-", "day", "timestamp"): "duration",
    ("-", "timestamp", "day"): "duration",
}
CONVERSION_FUNCTIONS: Final = {
    "int": "int",
    "uint": "uint",
    "double": "double",
    "decimal": "decimal",
    "string": "string",
}


def result_type(operator: str, left: Any, right: Any) -> str | None:
    """Returns the type of `left operator right`, or None when the types do not fit."""
    one, other = left.type, right.type
    if operator in ("==", "!="):
        return "bool" if _comparable(left, right) or "null_type" in (one, other) else None
    if operator in ("<", "<=", ">", ">="):
        return "bool" if _comparable(left, right) and _orderable(one) and _orderable(other) else None
    if operator == "in":
        return "bool" if other in ("list", "map", "dyn") else None
    return _arithmetic_type(operator, left, right)


def _orderable(kind: str) -> bool:
    return kind == "dyn" or kind in NUMERIC or kind in _ORDERED


def _comparable(left: Any, right: Any) -> bool:
    one, other = left.type, right.type
    if "dyn" in (one, other) or one == other:
        return True
    return one in NUMERIC and other in NUMERIC and _is_exact(left, right)


def _is_exact(left: Any, right: Any) -> bool:
    """Whether the operands are exact: a decimal fits a double only when that is a literal."""
    return all(
        not (one.type == "decimal" and other.type == "double") or is_double_literal(other)
        for one, other in ((left, right), (right, left))
    )


def is_double_literal(node: Any) -> bool:
    """Whether a node is a double literal, whose digits are known."""
    return isinstance(node, Constant) and node.digits is not None


def _arithmetic_type(operator: str, left: Any, right: Any) -> str | None:
    one: str = left.type
    other: str = right.type
    if "dyn" in (one, other):
        known = other if one == "dyn" else one
        return _type_with_dyn(operator, known)
    if (operator, one, other) in _TIME_RESULTS:
        return _TIME_RESULTS[operator, one, other]
    if operator == "+" and one == other and one in ("string", "bytes", "list"):
        return one
    if one not in NUMERIC or other not in NUMERIC:
        return None
    if "decimal" in (one, other):
        return "decimal" if _is_exact(left, right) else None
    return one if one == other and not (operator == "%" and one == "double") else None


def _type_with_dyn(operator: str, known: str) -> str | None:
    """The result type of a known type and an unknown one: the known type when nothing else is possible, else "dyn"."""
    if known == "dyn" or known in NUMERIC:
        return "decimal" if known == "decimal" else "dyn"
    if operator == "+" and known in ("string", "bytes", "list"):
        return known
    return "dyn" if operator in "+-" and known in ("timestamp", "day", "duration") else None


def conversion_hint(operator: str, left: Any, right: Any, text: str) -> str:
    """Returns the conversion that makes the types fit, or an empty text."""
    one, other = left.type, right.type
    if operator == "in":
        return f"write {source_text(right, text)}.contains({source_text(left, text)})" if other == "string" else ""
    for node, kind, wanted in ((left, one, other), (right, other, one)):
        if kind == "string" and wanted in NUMERIC and not isinstance(node, Constant):
            conversion = "decimal" if is_money(source_text(node, text)) else CONVERSION_FUNCTIONS[wanted]
            return f"write {conversion}({source_text(node, text)})"
        if kind == "double" and wanted == "decimal":
            return f"write decimal({source_text(node, text)})"
        if kind == "int" and wanted == "double":
            return f"write double({source_text(node, text)}), or decimal({source_text(node, text)}) for exact digits"
        if operator == "+" and kind == "string" and wanted in ("int", "uint", "double", "decimal", "bool", "timestamp"):
            node = right if node is left else left
            return f"write string({source_text(node, text)})"
    return ""


def source_text(node: Any, text: str) -> str:
    """Returns the text of a part of the expression, shortened to 60 characters."""
    written = text[node.start : node.end]
    return written if len(written) <= 60 else f"{written[:57]}..."


def describe_type(kind: str) -> str:
    """Describes a type in words."""
    return TYPE_DESCRIPTIONS.get(kind, kind)
