"""Hints for unknown names: similar names, names of other languages, hyphens in field names."""

import difflib
import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

from esb.expressions.library.functions import Function
from esb.expressions.syntax.syntax_tree import Call, Constant, Name, Select, chain_start, path_of

_FOREIGN_NAMES: Final = {
    "True": "true", "TRUE": "true", "False": "false", "FALSE": "false", "None": "null", "nil": "null",
    "undefined": "null", "NULL": "null", "Null": "null", "headers": "header", "msg": "body", "payload": "body",
}  # fmt: skip
_FOREIGN_FUNCTIONS: Final = {
    "len": "length", "lower": "lowerAscii", "toLowerCase": "lowerAscii",
    "lowercase": "lowerAscii", "upper": "upperAscii", "toUpperCase": "upperAscii", "uppercase": "upperAscii",
    "strip": "trim", "str": "string", "toString": "string", "text": "string", "float": "double", "number": "decimal",
    "integer": "int", "boolean": "bool", "includes": "contains", "starts_with": "startsWith", "begins": "startsWith",
    "ends_with": "endsWith", "match": "matches", "regex": "matches", "regexp": "matches", "find": "indexOf",
    "substr": "substring", "any": "exists", "some": "exists", "every": "all", "isset": "has",
    "exist": "has", "coalesce": "default", "ifnull": "default", "parseInt": "int", "parseFloat": "decimal",
    "datetime": "timestamp", "strftime": "formatDate", "strptime": "date", "concat": "+", "if": "? :",
    "unique": "distinct", "sorted": "sort", "total": "sum", "flat": "flatten",
    "replaceAll": "regex.replace", "group": "groupBy", "orderBy": "sortBy",
    "padStart": "padLeft", "leftPad": "padLeft", "lpad": "padLeft", "zfill": "padLeft", "padEnd": "padRight",
    "rightPad": "padRight", "rpad": "padRight", "substringBefore": "before", "substringAfter": "after",
    "isEmpty": "isBlank", "average": "avg", "mean": "avg", "fold": "reduce", "scan": "accumulate", "omit": "without",
    "mergeDeep": "deepMerge", "fromJson": "parseJson", "fromXml": "parseXml", "unwrapOpt": "optional.unwrap",
    "now": "now without parentheses", "today": "today without parentheses",
    "env": "var.NAME, and give it its value under [var]",
}  # fmt: skip
_WORD: Final = re.compile(r"[A-Z]?[a-z]+|[A-Z]+")
_MONEY_WORDS: Final = frozenset(
    (
        "total",
        "subtotal",
        "price",
        "amount",
        "sum",
        "cost",
        "fee",
        "tax",
        "vat",
        "balance",
        "credit",
        "debit",
        "discount",
        "money",
        "net",
        "gross",
    )
)
"""Words in names of money fields. Such a field needs a decimal even when this value has no fraction."""
_MACROS: Final = ("has", "all", "exists", "exists_one", "map", "filter", "default", "optional")


def did_you_mean(name: str, known: Iterable[str]) -> str:
    """Returns `did you mean "x"?`, or an empty text."""
    listed = list(known)
    lowered = {item.lower(): item for item in listed}
    if name.lower() in lowered:
        return f'did you mean "{lowered[name.lower()]}"?'
    near = difflib.get_close_matches(name, listed, n=1, cutoff=0.7)
    return f'did you mean "{near[0]}"?' if near else ""


def is_money(written: str) -> bool:
    """Whether the name of a field says that it holds money."""
    return any(word.lower().removesuffix("s") in _MONEY_WORDS for word in _WORD.findall(written.rpartition(".")[2]))


def name_hint(name: str, known: Iterable[str]) -> str:
    """Returns the hint for an unknown variable."""
    if name in _FOREIGN_NAMES:
        return f"write {_FOREIGN_NAMES[name]}"
    return did_you_mean(name, known) or f'write "{name}" for a string, or body.{name} for a field'


def function_hint(name: str, known: Mapping[str, Function]) -> str:
    """Returns the hint for an unknown function."""
    meant = _FOREIGN_FUNCTIONS.get(name, "")
    if meant in known:
        return usage(known[meant])
    return f"write {meant}" if meant else did_you_mean(name, [*known, *_MACROS])


def usage(function: Function) -> str:
    """Returns how a function is written: the first code in its docstring."""
    docstring = (function.call.__doc__ or "").strip()
    if function.has_key:
        return f"write list.{function.name}(x, x.field)"
    return f"write {docstring.split('`')[1]}" if docstring.startswith("`") else f"write {function.name}(...)"


def hyphenated_field(node: Call, text: str, known: Iterable[str]) -> tuple[int, int, str] | None:
    """Detects a subtraction that was meant as a field with a hyphen, `body.Ship-To`: To is no variable. Returns its
    start, its end and the right spelling."""
    parts: list[Any] = []
    left: Any = node
    while isinstance(left, Call) and left.name == "-" and left.operand is None and len(left.arguments) == 2:
        left, right = left.arguments
        parts.insert(0, right)
    names = [_root_name(part) for part in parts]
    if not isinstance(left, Select) or left.optional or all(name is None or name in known for name in names):
        return None
    end = left.end
    for part in parts:
        if part.start != end + 1 or text[end] != "-" or (_root_name(part) is None and not isinstance(part, Constant)):
            return None
        end = part.end
    last = chain_start(parts[-1]).end
    owner = path_of(left.operand) or text[left.operand.start : left.operand.end]
    field = left.field + text[left.end : last]
    return left.start, end, f'{owner}["{field}"]{text[last:end]}'


def _root_name(node: Any) -> str | None:
    """Returns the name that a chain of fields begins with."""
    root = chain_start(node)
    return root.name if isinstance(root, Name) else None
