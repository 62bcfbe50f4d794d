"""The code that computes the usual cases of frequent functions in place, because a call costs more than their work.

Such a case can neither fail nor guess. Any other value goes to the `general` code, which defines the result.
"""

import re
from collections.abc import Mapping, Sequence
from decimal import Decimal
from typing import Any, Final

from esb.expressions.checks.operator_types import meaning_of_plus
from esb.expressions.file_numbers import decimal_of_file
from esb.expressions.library import cleansing, text_functions, text_parts
from esb.expressions.library.conversions import to_int
from esb.expressions.library.functions import Function
from esb.expressions.operators import MAX_LENGTH
from esb.expressions.syntax.syntax_tree import Call, Constant, MapLiteral
from esb.expressions.values import INT_MAX, INT_MIN
from esb.message.values.typed_values import NumberText

_WHOLE_PART: Final = r"(?:-(?=[0.,]*+[1-9])|)[0-9]{1,40}+"
"""Without the minus of a zero, which loses its sign."""
NAMESPACE: Final[Mapping[str, Any]] = {
    "SMALL_INTS": {str(number): number for number in range(1000)},
    "SMALL_DECIMALS": {str(number): Decimal(number) for number in range(1000)},
    # Three decimal places can be thousands.
    "is_plain_decimal": re.compile(rf"{_WHOLE_PART}(?:\.[0-9][0-9]?+|\.[0-9]{{4,40}}+|)").fullmatch,
    "is_comma_decimal": re.compile(rf"{_WHOLE_PART},[0-9]{{1,40}}+").fullmatch,
    "NumberText": NumberText,
    "SPACES": text_functions.SPACES,
}
USUAL_VALUES: Final[Mapping[Any, Mapping[str, str]]] = {
    to_int: {
        "type({x}) is str and {x} in SMALL_INTS": "SMALL_INTS[{x}]",
        "type({x}) is str and {x}.isdecimal() and {x}.isascii() and len({x}) < 19": "int({x})",
        f"type({{x}}) is int and {INT_MIN} <= {{x}} <= {INT_MAX}": "{x}",
    },
    decimal_of_file: {
        "type({x}) is str and {x} in SMALL_DECIMALS": "SMALL_DECIMALS[{x}]",
        "type({x}) is str and is_plain_decimal({x})": "Decimal({x})",
        "type({x}) is Decimal and {x}": "{x}",
        "isinstance({x}, NumberText) and {x}.mark == ',' and is_comma_decimal({x})": "Decimal({x}.replace(',', '.'))",
    },
}
"""For a conversion: the code of its result, by the condition under which that can neither fail nor guess."""
FREE_CHARACTERS: Final = 63
"""`Meter.charge_size` takes no step for a text up to this length."""
TEXT_METHODS: Final[Mapping[tuple[Any, int], str]] = {
    (cleansing.lower, 1): "{0}.lower()",
    (cleansing.upper, 1): "{0}.upper()",
    (text_functions.trim, 1): "{0}.strip(SPACES)",
    (text_functions.contains, 2): "{1} in {0}",
    (text_functions.starts_with, 2): "{0}.startswith({1})",
    (text_functions.ends_with, 2): "{0}.endswith({1})",
    (text_functions.split, 2): "{0}.split({1})",
    (text_functions.replace, 3): "{0}.replace({1}, {2})",
    (text_parts.trim_prefix, 2): "{0}.removeprefix({1})",
    (text_parts.trim_suffix, 2): "{0}.removesuffix({1})",
    (text_parts.before, 2): "{0}.partition({1})[0]",
    (text_parts.after, 2): "{0}.partition({1})[2]",
}
"""The code for a plain text, by the function and the number of its arguments. The other arguments must be literal
texts, and the first of them must not be empty."""


def with_text_method(node: Call, function: Function, arguments: Sequence[str], general: str) -> str:
    """The code of a call, which uses Python's method for a plain text if the function is among `TEXT_METHODS`."""
    if not function.argument_types or (function.call, len(arguments)) not in TEXT_METHODS:
        return general
    text, *others = node.arguments
    if isinstance(text, Constant) or not all(map(_is_literal_text, others)) or (others and not others[0].value):
        return general
    condition = f"type({arguments[0]}) is str"
    if function.call is text_functions.replace:
        condition += f" and len({arguments[0]}) <= {MAX_LENGTH // (1 + len(others[1].value))}"
    method = TEXT_METHODS[function.call, len(arguments)].format(*arguments)
    return f"{method} if {condition} else {general}"


def with_joined_texts(node: Call, operands: Sequence[str], general: str, *, is_sized: bool) -> str:
    """Returns the code of an operator, with a fast path that joins plain strings by Python's `+`. `is_sized`: a long
    result costs steps.
    """
    if node.name != "+" or meaning_of_plus(*node.arguments) != "texts":
        return general
    names = [name for name, side in zip(operands, node.arguments, strict=True) if not _is_literal_text(side)]
    if not names:
        return general
    limit = FREE_CHARACTERS if is_sized else MAX_LENGTH
    limit -= sum(len(side.value) for side in filter(_is_literal_text, node.arguments))
    are_texts = " and ".join(f"type({name}) is str" for name in names)
    length = " + ".join(f"len({name})" for name in names)
    return f"{' + '.join(operands)} if {are_texts} and {length} <= {limit} else {general}"


def literal_codes(node: Call, function: Function) -> dict[str, Any] | None:
    """The map of a call like `translate(x, {"D": "DE"})`, which need not be built for each value; else None."""
    if function.name != "translate" or not function.argument_types:  # a function of a plugin declares no types
        return None
    codes = node.arguments[1]
    if not isinstance(codes, MapLiteral) or codes.optional:
        return None
    literals = {
        key.value: value.value for key, value in codes.entries if _is_literal_text(key) and isinstance(value, Constant)
    }
    return literals if len(literals) == len(codes.entries) else None


def with_literal_codes(node: Call, function: Function, arguments: Sequence[str], general: str) -> str:
    """Returns the code of `translate` with a literal map: a direct dict lookup for a string that is one of its keys,
    and the `general` code for any other value.
    """
    if literal_codes(node, function) is None:
        return general
    value, codes = arguments[:2]
    return f"{codes}[{value}] if type({value}) is str and {value} in {codes} else {general}"


def _is_literal_text(node: Any) -> bool:
    return isinstance(node, Constant) and type(node.value) is str
