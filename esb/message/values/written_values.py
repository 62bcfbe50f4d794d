"""The rules that all writers share for texts with a type."""

import re
from collections.abc import Collection
from decimal import Decimal
from types import NoneType
from typing import Any, Final

from esb.errors import EncodeError
from esb.message.guesses import note_guess
from esb.message.values.days import as_day_or_time
from esb.message.values.faulty_cells import note_faulty_cells
from esb.message.values.typed_values import (
    DeclaredText,
    SchemaText,
    TimeText,
    has_made_thousands,
    looks_like_fraction,
    plain_tree,
    wants_types,
)

_WITHOUT_MARK: Final = frozenset({str, int, bool, Decimal, NoneType, DeclaredText, SchemaText, TimeText})
_DECLARE: Final = (
    'if it is 1250, write decimal = "," and types = {{ {} = "decimal" }} at the read. '
    'If it is a fraction or a code, write decimal = "."'
)
_NAMES: Final = re.compile(r"\.(\w+)")


def time_of(value: Any) -> Any:
    """The `date` or `datetime` of a TimeText that has a date. Any other value is unchanged."""
    return as_day_or_time(value) or value if isinstance(value, TimeText) else value


def tree_for(codec: object, tree: Any) -> Any:
    """A tree as a codec can write it. A codec without `wants_types` gets plain strings."""
    note_faulty_cells(tree)
    return tree if wants_types(codec) else plain_tree(tree)


def refuse_misread_numbers(tree: Any, place: str = "body", texts: Collection[str] = ()) -> None:
    """Raises EncodeError for a string such as 1.250 from a file with a decimal comma, which a receiver with a decimal
    point takes for a fraction. Its digits alone would be wrong for a code. The fields in `texts` are codes.
    Such a string from a file with an unclear mark holds the message, and so does a FaultyCell."""
    note_faulty_cells(tree)
    if not has_made_thousands():
        return
    path = _find_thousands(tree, texts, next(reversed(_NAMES.findall(place)), "COLUMN"))
    if path is not None:
        raise misread_number(place + path)


def misread_number(place: str, mark: str = ",") -> EncodeError:
    """The error for a string at this place from a file with this decimal mark, whose thousands look like a fraction."""
    own, other = ("comma", "point") if mark == "," else ("point", "comma")
    column = next(reversed(_NAMES.findall(place)), "NAME")
    return EncodeError(
        f"{place} has the {other} of thousands of a file with a decimal {own}, and would be read as a fraction."
        f' Give its column a type at the read, as in types = {{ {column} = "decimal" }}, or "text" for a code.'
        " Or write decimal(x) or string(x)",
        code="M226",
        place=place,
    )


def _as_key(name: str) -> str:
    return name if name.isidentifier() and name.isascii() else f'"{name:.80}"'


def _find_thousands(tree: Any, texts: Collection[str], column: str) -> str | None:
    is_map = isinstance(tree, dict)
    if not is_map and not isinstance(tree, (list, tuple)):
        mark = tree.mark if looks_like_fraction(tree) else ""
        if mark == "?":
            meaning = "a string such as 1.250 is passed on as a fraction, but can be 1250"
            note_guess(meaning, _DECLARE.format(column), is_notice=True)
        return "" if mark == "," else None
    entries = tree.items() if is_map else enumerate(tree)
    for key, value in entries:
        if type(value) in _WITHOUT_MARK or (isinstance(value, str) and value.count(".") != 1):
            continue
        if key in texts:
            continue
        path = _find_thousands(value, texts, _as_key(str(key)) if is_map else column)
        if path is not None:
            return f".{key}{path}" if is_map else f"[{key}]{path}"
    return None
