"""Finds the values that an SQL statement writes into sealed columns, and has the marks for SQL that compares them.
Pure. A mark is a comment, so that a store without encryption runs the statement as if it had none."""

import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from esb.engine.store.encryption.columns import SEALED, Sealer
from esb.errors import StoreError

_OPEN = "/*open*/"
_FOLD = "/*fold*/"
_FORMS = "/*forms*/"
_END_FORMS = "/*end*/"
_TOKEN: Final = re.compile(r"--[^\n]*|/\*.*?\*/|x?'(?:[^']|'')*'|\"[^\"]*\"|\?\d*|[:@$]?\w+|\S", re.DOTALL)
_END_OF_LIST: Final = frozenset(
    ("FROM", "WHERE", "RETURNING", "ON", "LIMIT", "ORDER", "GROUP", "UNION", "EXCEPT", "INTERSECT", ")", ";", "")
)
_EMPTY: Final = frozenset(("NULL", "''", "x''"))


def opened(column: str) -> str:
    """Returns SQL that decrypts a sealed column, for LIKE, `instr` and the like. It uses no index."""
    return f"{_OPEN}({column})"


def folded_if_sealed(column: str) -> str:
    """Returns SQL for the plain value of a sealed column. In an encrypted store the value is also normalized by
    `fold_key`.
    """
    return f"{_FOLD}({column})"


def any_form(parameter: str) -> str:
    """SQL for the right side of `IN`: finds a text in an `indexed` column, whichever key has sealed it."""
    return f"{_FORMS}({parameter}){_END_FORMS}"


class Statement(NamedTuple):
    """A statement for an encrypted store, and the parameters to seal before it runs: by position, or by name."""

    sql: str
    parameters: Sequence[tuple[int | str, Sealer]]


class _Token(NamedTuple):
    """One token of an SQL statement, with its start and end in the text."""

    text: str
    start: int
    end: int


_Write = tuple[str, str, int, int]
"""Table, column, and the first token of its value and the one behind it."""


def prepare(sql: str, columns_of: Callable[[str], Sequence[str]]) -> Statement:
    """Rewrites an SQL statement for an encrypted store, and finds the parameters that must be encrypted. Raises
    StoreError for a write of an unknown shape, because that could store a plain value.
    """
    sql = sql.replace(_OPEN, " esb_open").replace(_FOLD, " esb_fold").replace(_END_FORMS, "))")
    sql = sql.replace(_FORMS, "(SELECT value FROM json_each(esb_forms")
    tokens = [_Token(item[0], *item.span()) for item in _TOKEN.finditer(sql) if not item[0].startswith(("--", "/*"))]
    words = [token.text.upper() if token.text.isalpha() else token.text for token in tokens] + [""]
    if words[0] not in ("INSERT", "REPLACE", "UPDATE", "WITH"):
        return Statement(sql, ())
    names = _parameter_names([token.text for token in tokens])
    uses = Counter(names.values())
    parameters: list[tuple[int | str, Sealer]] = []
    for table, column, first, end in reversed(list(_find_writes(words, columns_of))):
        is_single = end - first == 1
        if column not in SEALED[table] or (is_single and words[first] in _EMPTY):
            continue
        if is_single and first in names and uses[names[first]] == 1:
            parameters.append((names[first], SEALED[table][column]))
        elif [word.lower() for word in words[first:end]] != ["excluded", ".", column]:
            start = tokens[first].start
            stop = tokens[end - 1].end
            sql = f"{sql[:start]}esb_seal('{table}', '{column}', {sql[start:stop]}){sql[stop:]}"
    return Statement(sql, parameters)


def _parameter_names(texts: Sequence[str]) -> dict[int, int | str]:
    """The position or the name of each parameter, by its token."""
    names: dict[int, int | str] = {}
    highest = 0
    for at, text in enumerate(texts):
        if text.startswith("?"):
            number = int(text[1:] or highest + 1)
            names[at], highest = number - 1, max(highest, number)
        elif len(text) > 1 and text[0] in ":@$":
            names[at] = text[1:]
    return names


def _find_writes(words: Sequence[str], columns_of: Callable[[str], Sequence[str]]) -> Iterator[_Write]:
    """The values that a statement writes into a table with sealed columns, in their order."""
    at = next((at for at, word in enumerate(words) if word in ("INTO", "UPDATE")), None)
    if at is None:
        return
    is_insert = words[at] == "INTO"
    at += 3 if words[at + 1] == "OR" else 1
    at += 2 if words[at + 1] == "." else 0
    table = words[at].strip('"').lower()
    if table not in SEALED:
        return
    if is_insert:
        yield from _inserted(words, at + 1, table, columns_of)
    for start in (start + 1 for start, word in enumerate(words) if word == "SET"):
        for first, end in _items(words, start):
            if words[first + 1] != "=":
                raise _unknown_shape(table)
            yield table, words[first].strip('"').lower(), first + 2, end


def _inserted(words: Sequence[str], at: int, table: str, columns_of: Callable[[str], Sequence[str]]) -> list[_Write]:
    if words[at] == "(":
        listed = _items(words, at + 1)
        columns: Sequence[str] = [words[first].strip('"').lower() for first, _ in listed]
        at = listed[-1][1] + 1
    else:
        columns = columns_of(table)
    values = _items(words, at + (2 if words[at] == "VALUES" else 1))
    has_more_rows = words[values[-1][1] :][:2] == [")", ","] or "UNION" in words
    is_known = words[at] in ("VALUES", "SELECT") and words[at + 1] not in ("DISTINCT", "*")
    if not is_known or has_more_rows or len(values) != len(columns):
        raise _unknown_shape(table)
    return [(table, column, *value) for column, value in zip(columns, values, strict=True)]


def _items(words: Sequence[str], start: int) -> list[tuple[int, int]]:
    """The ranges of tokens between the commas of the list that begins here."""
    items = []
    depth = 0
    for at in range(start, len(words)):
        word = words[at]
        if depth == 0 and (word == "," or word in _END_OF_LIST):
            items.append((start, at))
            if word != ",":
                break
            start = at + 1
        depth += (word == "(") - (word == ")")
    return items


def _unknown_shape(table: str) -> StoreError:
    return StoreError(f"a statement on the table {table} is of a shape whose values cannot be encrypted")
