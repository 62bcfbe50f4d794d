"""A fast check whether a tree is valid by a field list. Only invalid messages, the minority, need the slower check
that explains what is wrong."""

import re
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final

from esb.config.contracts.field_list import ListedField
from esb.config.contracts.value_check import find_fault
from esb.config.contracts.value_types import NUMBER_PATTERN, Range, TypedReading
from esb.expressions.program import load_function

IsValid = Callable[[Any], bool]

_SIMPLE_PATTERN: Final = re.compile(
    r"(?:(?:\[[A-Za-z0-9 _.,:/-]+\]|\\d|[A-Za-z0-9 _:/-])(?:\{\d{1,3}(?:,\d{0,3})?\}|[+*?])?)+"
)
_CHARACTER_SET: Final = re.compile(r"\[[^]]*\]")
_REPEAT: Final = re.compile(r"[+*?]|,\d*\}")
_MAX_FAST_DIGITS: Final = 16
"""Numbers with this many digits or more go through the slower check."""


def compile_check(field: ListedField, *, reading: TypedReading, closed: bool) -> IsValid:
    """Compiles the check of a field and its subfields into one function, because a call for each value would cost more
    than the check itself.

    The function returns True only when there is no problem at all. `closed` means that other fields are not allowed.
    """
    namespace: dict[str, Any] = {
        "known": field.subfields.keys(),
        "number": NUMBER_PATTERN.fullmatch if reading.decimal_mark in ("", ".") else str.isdecimal,
        "Decimal": Decimal,
    }
    lines = ["def run(tree):", " if type(tree) is not dict: return type(tree) is list and all(map(is_valid, tree))"]
    for number, (name, subfield) in enumerate(field.subfields.items()):
        namespace[f"check{number}"] = _compile_value_check(subfield, reading, closed=closed)
        inline = _inline_check(subfield, reading.typed, str(number), namespace)
        lines += [
            f" t = tree.get({name!r})",
            " if t is None:" if reading.typed else " if t is None or t == '':",
            "  return False" if subfield.spec.required else "  pass",
            f" elif not ({inline} or check{number}(t)): return False",
        ]
    lines.append(" return tree.keys() <= known" if closed else " return True")
    namespace["is_valid"] = is_valid = load_function("\n".join(lines), namespace)
    return is_valid


def _compile_value_check(field: ListedField, reading: TypedReading, *, closed: bool) -> IsValid:
    """The check for one field and its subfields. When its type is not `list`, the check applies to each
    item of a list."""
    check_subfields = compile_check(field, reading=reading, closed=closed) if field.subfields else None
    is_list = field.spec.type == "list"
    if check_subfields is not None and field.spec.type is None and not _has_limits(field):
        return check_subfields  # it checks the items of a list itself

    def is_valid_value(value: Any) -> bool:
        if is_list:
            value = value if reading.typed or type(value) is list else [value]
        elif type(value) is list:
            return all(map(is_valid_value, value))
        return find_fault(field, value, reading) is None and (check_subfields is None or check_subfields(value))

    return is_valid_value


def _has_limits(field: ListedField) -> bool:
    return any(limit is not None for limit in (field.range, field.length, field.pattern, field.allowed))


def _inline_check(field: ListedField, typed: bool, suffix: str, namespace: dict[str, Any]) -> str:
    """A Python condition that is true only for valid values `t`. Values that fail it go through the full check."""
    kind = field.spec.type
    if field.subfields:
        return "False"
    if kind in ("int", "decimal") and field.length is field.pattern is field.allowed is None:
        whole = f"type(t) is int{_range_code('t', field.range, suffix, namespace)}"
        if typed:
            return whole
        is_number, convert = ("number(t)", "Decimal(t)") if kind == "decimal" else ("t.isdecimal()", "int(t)")
        in_range = _range_code(convert, field.range, suffix, namespace)
        return f"type(t) is str and len(t) < {_MAX_FAST_DIGITS} and {is_number}{in_range} or {whole}"
    if kind not in (None, "text") or field.range is not None:
        return "False"
    if kind is None and not _has_limits(field):
        return "True"
    code = f"isinstance(t, str){_range_code('len(t)', field.length, suffix, namespace)}"
    if field.allowed is not None:
        namespace[f"allowed{suffix}"] = field.allowed
        code += f" and t in allowed{suffix}"
    if field.pattern is not None:
        namespace[f"matches{suffix}"] = compile_simple_pattern(field.spec.pattern) or field.pattern.search
        code += f" and matches{suffix}(t) is not None"
    return code


def _range_code(value: str, ends: Range | None, suffix: str, namespace: dict[str, Any]) -> str:
    """The Python condition ` and low <= value and high >= value`, without the limits that the range does not have."""
    if ends is None:
        return ""
    code = ""
    for name, end, order in (("low", ends.low, "<="), ("high", ends.high, ">=")):
        if end is not None:
            namespace[name + suffix] = int(end) if end == end.to_integral_value() else end  # integers compare faster
            code += f" and {name}{suffix} {order} {value}"
    return code


def compile_simple_pattern(text: str) -> Callable[[str], object] | None:
    """A simple pattern, compiled by `re` for the whole text; None for any other pattern.

    `re` is ten times faster than RE2 but can backtrack without end. A simple pattern has only characters and sets of
    them, and at most one of them repeats without a fixed count, so that there is nothing to backtrack.
    """
    if "--" in text or not _SIMPLE_PATTERN.fullmatch(text) or len(_REPEAT.findall(_CHARACTER_SET.sub("", text))) > 1:
        return None
    return re.compile(text, re.ASCII).fullmatch
