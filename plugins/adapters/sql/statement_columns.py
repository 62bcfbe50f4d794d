"""Finds the table that a statement writes, the key of its row, and the columns that it returns or compares.

No database reports them. Only the plain forms are recognised. Pure functions.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from itertools import pairwise
from typing import Final

from esb_plugins.adapters.sql.address import Kind, kind_of
from esb_plugins.adapters.sql.batches import split_statements, written_tables
from esb_plugins.adapters.sql.names import join_name, plain_column, plain_path
from esb_plugins.adapters.sql.options import SqlSource, SqlTarget
from esb_plugins.adapters.sql.parameter_places import ColumnPlace, find_uses
from esb_plugins.adapters.sql.statement_nodes import Node, items_of, name_of, nodes_of, path_of
from esb_plugins.adapters.sql.statements import PARAMETER, bind_names
from msgspec import Struct

_VERBS: Final = ("INSERT", "REPLACE", "UPDATE", "MERGE", "DELETE", "CALL")
_BEFORE_NAME: Final = ("INTO", "FROM", "ONLY", "OR", "IGNORE", "REPLACE", "ABORT", "FAIL", "ROLLBACK", "LOW_PRIORITY")
_OR_REPLACE: Final = ["OR", "REPLACE"]
_PART: Final = r'(?:[\w$]+|`[^`]*`|"[^"]*"|\[[^]]*])'
_TABLE: Final = re.compile(rf"\b(?:FROM|JOIN|UPDATE)\s+({_PART}(?:\.+{_PART})*)", re.IGNORECASE)
_AS_TEXT: Final = re.compile(r"\bLIKE\s*(?:N?'%'\s*\+\s*)?\0|\0\s*AS\s+N?(?:VAR)?CHAR", re.IGNORECASE)
_COMPARED: Final = re.compile(
    rf"({_PART})\s*(?:[<>=!]+\s*\0|(?:NOT\s+)?(?:BETWEEN\s*\0(?:\s*AND\s*\0)?|IN\s*\([\0\s,]+))"
    rf"|\0\s*[<>=!]+\s*(?:{_PART}\.)*({_PART})",
    re.IGNORECASE,
)


class StatementWrite(Struct, frozen=True):
    """The parsed effect of a statement: the table that it writes, and the columns that it returns.

    `name` is a table, or a procedure if `is_call`. `returned` has the columns of RETURNING by their names in the
    result, in lower case, or `*`.
    """

    name: str
    is_call: bool
    returned: dict[str, str]


def change_of(sql: str, kind: Kind, fold: Callable[[str], str] = str) -> StatementWrite | None:
    """Parses which table the first statement writes. Returns None for a query, or for a form that it does not know.

    `fold` gives the letter case of a name without quotes.
    """
    for statement in split_statements(nodes_of(sql, kind)):
        verb = statement[0].word
        if verb == "SELECT":
            return None
        if verb in _VERBS:
            path = written_tables(statement)[0].path
            return StatementWrite(name_of(path, fold), verb == "CALL", dict(_returned(statement))) if path else None
    return None


def comparisons_of(sql: str, fold: Callable[[str], str]) -> tuple[set[str], dict[int, str]]:
    """The tables of a statement, and by the number of a parameter the name of the column that it is compared with."""
    tables = {fold(name) if plain_path(name) == name else plain_path(name) for name in _TABLE.findall(sql)}
    return tables, {
        number: plain_column(found[1] or found[2]).lower()
        for found in _COMPARED.finditer(sql)
        for number in range(sql.count(PARAMETER, 0, found.start()), sql.count(PARAMETER, 0, found.end()))
    }


def text_parameters(sql: str) -> list[int]:
    """The numbers of the parameters that a statement uses as texts: after LIKE, or in a cast to a text."""
    return [sql.count(PARAMETER, 0, found.end()) - 1 for found in _AS_TEXT.finditer(sql)]


def statement_key(options: SqlTarget) -> tuple[str, ...] | None:
    """Returns the fields that choose the row which the target's statement overwrites or deletes.

    The result is empty if the statement does not show them, and None if it overwrites nothing with values of the
    message.
    """
    if options.statement is None:
        return None
    kind = kind_of(options.sql)
    if kind is None:
        return None
    sql, names = bind_names(options.statement, kind)
    numbers = key_parameters(sql, kind) if names else None
    return None if numbers is None else tuple(names[number] for number in numbers)


def key_parameters(sql: str, kind: Kind, column_names: Mapping[int, str] | None = None) -> list[int] | None:
    """The numbers of the parameters that choose the row which a statement overwrites or deletes: those of
    `WHERE id = :id`, or of the columns in `ON CONFLICT (id)`. Empty when the statement does not show them, None when it
    overwrites nothing. A column that the statement also sets, such as a version, is no part of the key.

    `column_names` are known from the table, by the number of a parameter. An INSERT may leave them out."""
    nodes = nodes_of(sql, kind)
    words = [node.word for node in nodes]
    change = change_of(sql, kind)
    verb = next((word for word in words if word in _VERBS), "")
    if change is None or verb == "CALL" or (verb == "INSERT" and "UPDATE" not in words and words[1:3] != _OR_REPLACE):
        return None
    columns = {
        use.number: str(use.place.key).lower()
        for use in find_uses(sql, kind)
        if isinstance(use.place, ColumnPlace) and change.name in use.place.tables
    }
    columns |= {number: name.lower() for number, name in (column_names or {}).items() if number in columns}
    if "CONFLICT" in words[:-1]:
        key = {node.name.lower() for node in nodes[words.index("CONFLICT") + 1].inner}
        return sorted({name: number for number, name in reversed(columns.items()) if name in key}.values())
    if verb not in ("UPDATE", "DELETE") or "WHERE" not in words or "OR" in words[words.index("WHERE") :]:
        return []
    nodes = next((one for one in split_statements(nodes) if one[0].word == verb), [])
    words = [node.word for node in nodes]
    begin = words.index("WHERE") if "WHERE" in words else len(words)
    changed = {node.name.lower() for node, sign in pairwise(nodes[:begin]) if sign.text == "="}
    compared = (at for at in range(begin + 1, len(nodes) - 2) if words[at + 1 : at + 3] == ["=", PARAMETER])
    return [nodes[at + 2].number for at in compared if nodes[at].name and nodes[at].name.lower() not in changed]


def _returned(nodes: list[Node]) -> Iterator[tuple[str, str]]:
    """Yields each plain column of the RETURNING clause as its name in the result and its name in the table."""
    begin = next((at for at, node in enumerate(nodes, 1) if node.word == "RETURNING"), len(nodes))
    for path, rest in map(path_of, items_of(nodes[begin:])):
        alias = [node.name for node in rest if node.word != "AS"]
        if path and len(alias) <= 1 and all(alias):
            column = path[-1].name.lower() or "*"
            yield alias[0].lower() if alias else column, column


def queried_table_of(options: SqlSource) -> str:
    """Returns the first table in the source's `query` if that is a plain SELECT, and else ""."""
    kind = kind_of(options.sql)
    if options.query is None or kind is None:
        return ""
    nodes = nodes_of(options.query, kind)
    words = [node.word for node in nodes]
    if "FROM" not in words or words[0] != "SELECT" or "UNION" in words:
        return ""
    path, rest = path_of(nodes[words.index("FROM") + 1 :])
    is_function = bool(rest) and rest[0].text == "("
    if is_function or not path or path[0].word in _BEFORE_NAME:
        return ""
    return join_name(node.name for node in path)


def table_of(options: SqlTarget) -> str:
    """The table that a target changes; "" if that is not known."""
    kind = kind_of(options.sql)
    if options.statement is None or kind is None:
        return plain_path(options.table or "")
    change = change_of(bind_names(options.statement, kind)[0], kind)
    return "" if change is None else change.name
