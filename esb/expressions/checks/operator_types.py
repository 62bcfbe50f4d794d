"""Static types of operators: which operand types fit together, and the type of the result."""

from collections.abc import Mapping
from typing import Any, Final, Literal

from msgspec.structs import replace

from esb.expressions.checks.suggestions import is_money
from esb.expressions.syntax.syntax_tree import Call, Constant, Macro, Name, Select, Ternary
from esb.expressions.values import NUMERIC, TYPE_DESCRIPTIONS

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
_CALCULATIONS: Final = frozenset(("+", "-", "*", "/", "%", "-_"))
_NUMBER_FUNCTIONS: Final = frozenset(
    ("sum", "avg", "math.greatest", "math.least", "math.abs", "math.round", "math.trunc")
)
CONVERSION_FUNCTIONS: Final = frozendict(
    int="int",
    uint="uint",
    double="double",
    decimal="decimal",
    string="string",
)


def result_type(operator: str, left: Any, right: Any) -> str | None:
    """Returns the type of `left operator right`, or None when the types do not fit."""
    one = left.type
    other = right.type
    if left.rules is not None or right.rules is not None:
        kind = _type_by_value(operator, left, right)
        if kind is not None:
            return kind
    if operator in ("==", "!="):
        return "bool" if _comparable(left, right) or "null_type" in (one, other) else None
    if operator in ("<", "<=", ">", ">="):
        return "bool" if _comparable(left, right) and _orderable(one) and _orderable(other) else None
    if operator == "in":
        return "bool" if other in ("list", "map", "dyn") else None
    return _arithmetic_type(operator, left, right)


def _type_by_value(operator: str, left: Any, right: Any) -> str | None:
    """The result type where the values of a message allow more than CEL, or give another type; else None."""
    kinds = {"dyn" if _is_read_text(side) else side.type for side in (left, right)}
    if operator in ("==", "!=", "<", "<=", ">", ">="):
        if any(_is_blank_or_digits(side) for side in (left, right)):
            kinds = kinds - {"string"} | {"dyn"}
        is_single = "dyn" in kinds and kinds <= {"dyn", *NUMERIC, *_ORDERED}
        return "bool" if is_single or kinds <= NUMERIC or kinds <= {"day", "timestamp", "string"} else None
    if operator == "+" and "string" in (left.type, right.type):
        return "string" if "day" in kinds else None
    if operator == "in" or not kinds <= {"dyn", *NUMERIC} or _are_cel_numbers(left, right):
        return None
    if "decimal" in kinds or "double" in kinds or operator == "/":
        return "decimal"
    return "int" if kinds == {"int"} else "dyn"


def _is_read_text(node: Any) -> bool:
    """Whether a node is a string of the message, which may spell a number or another value. `string(x)` is not: it asks
    for a comparison as text.
    """
    return node.type == "string" and node.rules is not None and not is_text_cast(node)


def _is_blank_or_digits(node: Any) -> bool:
    """Whether a literal text can equal a field that is a number: `"100"`, or `""` for no value."""
    text = node.value if isinstance(node, Constant) else None
    return isinstance(text, str) and not any(map(str.isalpha, text))


def is_text_cast(node: Any) -> bool:
    """Whether a part is written `string(x)`."""
    return isinstance(node, Call) and node.name == "string"


def is_cel_arithmetic(node: Call) -> bool:
    """Whether a calculation follows plain CEL: it has only literals, `int(x)`, `uint(x)` and `double(x)`."""
    return node.rules is None or _are_cel_numbers(*node.arguments)


def _are_cel_numbers(*operands: Any) -> bool:
    return len({part.type for part in operands}) == 1 and all(map(_is_cel_number, operands))


def _is_cel_number(node: Any) -> bool:
    if node.type not in ("int", "uint", "double") or node.rules is None:
        return node.type in ("int", "uint", "double")
    is_cast = isinstance(node, Call) and node.name in ("int", "uint", "double")
    return is_cast or (isinstance(node, Call) and node.name in _CALCULATIONS and is_cel_arithmetic(node))


def meaning_of_plus(left: Any, right: Any) -> Literal["numbers", "texts", "unknown"]:
    """Whether the expression says that `+` adds (also times), or joins texts."""
    meanings = {_meaning(left), _meaning(right)}
    return "texts" if "texts" in meanings else "numbers" if "numbers" in meanings else "unknown"


def variable_type(value: Any, *, may_change: bool = False) -> str:
    """Returns the static type of a variable that is bound to this node. In place of "dyn" it returns "numbers" or
    "texts" if the node shows whether `+` adds or joins it.
    """
    if value.type != "dyn" and not may_change:
        return str(value.type)
    return "dyn" if (meaning := _meaning(value)) == "unknown" else meaning


def typed_variable(node: Name, kind: str) -> Name:
    """Returns the node of a local variable with the type `kind`, which is a result of `variable_type`."""
    has_meaning = kind in ("numbers", "texts")
    return replace(node, local=True, type="dyn", meaning=kind) if has_meaning else replace(node, local=True, type=kind)


def _meaning(node: Any) -> str:
    match node:
        case Name(type="dyn"):
            return node.meaning
        case Macro(name="reduce", arguments=(_, step)):
            return _meaning(step)
        case Select(operand=Name(name="header")):
            return "unknown"
        case Macro(name="default", operand=first, arguments=(other,)) | Call(name="orValue", arguments=(first, other)):
            is_digits = isinstance(other, Constant) and type(other.value) is str and other.value[-1:].isdigit()
            return _meaning(first) if is_digits or _meaning(other) == "unknown" else _meaning(other)
        case Ternary(yes=one, no=other) | Call(name="+", arguments=(one, other)) if node.type == "dyn":
            return meaning_of_plus(one, other)
        case Call(name=name) if name in _CALCULATIONS - {"+"} or name in _NUMBER_FUNCTIONS:
            return "numbers"
    is_number = node.type in NUMERIC or node.type in ("timestamp", "day", "duration")
    return "numbers" if is_number else "texts" if node.type == "string" else "unknown"


def _orderable(kind: str) -> bool:
    return kind == "dyn" or kind in NUMERIC or kind in _ORDERED


def _comparable(left: Any, right: Any) -> bool:
    one = left.type
    other = right.type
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
    one = left.type
    other = right.type
    if operator == "in":
        return f"write {source_text(right, text)}.contains({source_text(left, text)})" if other == "string" else ""
    if operator in "+-" and one in ("day", "timestamp") and other in NUMERIC:
        return f"write addDays({source_text(left, text)}, {operator.strip('+')}{source_text(right, text)})"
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
