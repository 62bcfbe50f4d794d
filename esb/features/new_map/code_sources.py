"""Finds the fields that may be the key of a lookup table for a value that looks like a code."""

import re
from itertools import islice
from typing import Final

from esb.features.new_map.date_terms import find_formats
from esb.features.new_map.names import GENERAL_WORDS
from esb.features.new_map.outline import CodeSource
from esb.features.new_map.scopes import Scope, SourceColumn
from esb.features.new_map.terms import Wanted
from esb.features.new_map.values import has_value, text_of

MAX_ROWS: Final = 1000
_MAX_SOURCES: Final = 5
_CODE: Final = re.compile(r"(?!-?\d+[.,]\d+$)[^\n]{1,40}")


def find_code_sources(wanted: Wanted, scope: Scope) -> list[CodeSource]:
    """Finds the source fields that could be the key of a lookup for a wanted code, the most probable first.

    Each value of such a field always goes with the same wanted value. A single wanted value can be a constant too, so
    it needs a field with a similar name.
    """
    if not all(_CODE.fullmatch(text_of(value)) for value in wanted.distinct) or find_formats(wanted.distinct):
        return []
    if wanted.name.has("amount", "price", "quantity"):
        return []
    columns = sorted(scope.columns, key=lambda column: -_rate(column, wanted))
    if len(wanted.distinct) == 1 and not any(_is_named_alike(column, wanted) for column in columns[:1]):
        return []
    template = "decimal({})" if wanted.needs_number else "bool({})" if isinstance(wanted.distinct[0], bool) else "{}"
    is_optional = len(wanted.filled) < len(wanted.values)
    candidates = ((column, _find_rows(column, wanted)) for column in columns if not column.doubt)
    found = (CodeSource(column.expression, rows, template, is_optional) for column, rows in candidates if rows)
    return list(islice(found, _MAX_SOURCES))


def _is_named_alike(column: SourceColumn, wanted: Wanted) -> bool:
    common = (wanted.name.own & column.name.near) | (wanted.name.near & column.name.own)
    return bool(common - GENERAL_WORDS)


def _rate(column: SourceColumn, wanted: Wanted) -> float:
    texts = [text_of(column.values[case]) for case in wanted.probes]
    results = [text_of(value) for value in wanted.distinct]
    same_start = sum(text[:1].lower() == result[:1].lower() for text, result in zip(texts, results, strict=True))
    is_code = column.name.has("code", "type", "status", "id", "qualifier") or all(len(text) <= 3 for text in texts)
    is_other = column.name.has("amount", "price", "quantity", "date", "position", "note")
    likeness = wanted.name.likeness(column.name)
    return 3 * likeness + same_start / len(texts) + is_code / 2 - 2 * is_other - column.cost / 2


def _find_rows(column: SourceColumn, wanted: Wanted) -> list[tuple[str, str]]:
    """Returns the lookup rows from a column's values to the wanted values; [] if a key is ambiguous or no code."""
    rows: dict[str, str] = {}
    for case in wanted.filled:
        key = text_of(column.values[case]).strip()
        result = text_of(wanted.values[case])
        if not has_value(key) or not _CODE.fullmatch(key) or rows.setdefault(key, result) != result:
            return []
    return list(rows.items()) if len(rows) <= MAX_ROWS else []
