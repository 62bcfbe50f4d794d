"""Finds the columns to which a statement assigns its parameters, and those that it returns. No database reports them.

Only the plain forms are recognised. A parameter within another expression has no column. Pure functions.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from itertools import count, pairwise, takewhile
from typing import Final

from esb_plugins.adapters.sql.address import Kind, kind_of
from esb_plugins.adapters.sql.names import join_name, plain_column, plain_path
from esb_plugins.adapters.sql.options import SqlSource, SqlTarget
from esb_plugins.adapters.sql.statements import PARAMETER, bind_names, tokens_of
from msgspec import Struct

_NAME: Final = re.compile(r'[^\W\d][\w$]*|".+"|`.+`|\[.+]')
_VERBS: Final = ("INSERT", "REPLACE", "UPDATE", "MERGE", "DELETE", "CALL")
_BEFORE_NAME: Final = ("INTO", "FROM", "ONLY", "OR", "IGNORE", "REPLACE", "ABORT", "FAIL", "ROLLBACK", "LOW_PRIORITY")
_OR_REPLACE: Final = ["OR", "REPLACE"]
_AFTER_LIST: Final = ("WHERE", "FROM", "RETURNING", "OUTPUT", "ON", "WHEN", "ORDER", "LIMIT", "UNION", ";")
_TABLE: Final = re.compile(r"\b(?:FROM|JOIN|UPDATE)\s+((?:[\w$.]|`[^`]*`)+)", re.IGNORECASE)
_COMPARED: Final = re.compile(
    r"(\w+)`?\s*(?:[<>=!]+\s*\0|(?:NOT\s+)?(?:BETWEEN\s*\0(?:\s*AND\s*\0)?|IN\s*\([\0\s,]+))"
    r"|\0\s*[<>=!]+\s*(?:[\w`]+\.)*`?(\w+)",
    re.IGNORECASE,
)


class Node(Struct, frozen=True):
    """A token of an SQL statement, or a pair of brackets with its `inner` nodes.

    `number` is the index of a parameter.
    """

    text: str
    inner: list[Node] = []
    number: int = -1

    @property
    def word(self) -> str:
        return self.text.upper()

    @property
    def name(self) -> str:
        """The token as an identifier without its quotes, or "" if it is no identifier."""
        return plain_column(self.text) if _NAME.fullmatch(self.text) else ""


class Parameter(Struct, frozen=True):
    """A parameter that a statement stores in a column.

    With `is_added` the column gets a sum or a difference with it.
    """

    number: int
    is_added: bool


class StatementWrite(Struct, frozen=True):
    """The parsed effect of a statement: the table that it writes, and the columns that it assigns and returns.

    `name` is a table, or a procedure if `is_call`. `assigned` has the name or the place of a column for each
    parameter. `returned` has the columns of RETURNING by their names in the result, in lower case, or `*`.
    """

    name: str
    is_call: bool
    assigned: dict[Parameter, str | int]
    returned: dict[str, str]


def change_of(sql: str, kind: Kind, fold: Callable[[str], str] = str) -> StatementWrite | None:
    """Parses which table and columns a statement writes. Returns None for a query, or for a form that it does not know.

    `fold` gives the letter case of a name without quotes.
    """
    nodes = nodes_of(sql, kind)
    while nodes and nodes[0].word not in (*_VERBS, "SELECT"):
        del nodes[0]
    if not nodes:
        return None
    verb = nodes.pop(0).word
    if verb == "SELECT":
        return None
    while nodes and nodes[0].word in _BEFORE_NAME:
        del nodes[0]
    path, rest = path_of(nodes)
    if not path:
        return None
    rest = list(takewhile(lambda node: node.text != ";", rest))
    assigned = _paired([], rest[0].inner) if verb == "CALL" and rest else _assigned(verb, rest)
    name = join_name(fold(node.name) if node.name == node.text else node.name for node in path)
    return StatementWrite(name, verb == "CALL", dict(assigned), dict(_returned(rest)))


def comparisons_of(sql: str) -> tuple[set[str], dict[int, str]]:
    """The tables of a statement, and by the number of a parameter the name of the column that it is compared with."""
    return set(map(plain_path, _TABLE.findall(sql))), {
        number: (found[1] or found[2]).lower()
        for found in _COMPARED.finditer(sql)
        for number in range(sql.count(PARAMETER, 0, found.start()), sql.count(PARAMETER, 0, found.end()))
    }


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
    columns = {parameter.number: str(name).lower() for parameter, name in change.assigned.items()}
    columns |= {number: name.lower() for number, name in (column_names or {}).items() if number in columns}
    if "CONFLICT" in words[:-1]:
        key = {node.name.lower() for node in nodes[words.index("CONFLICT") + 1].inner}
        return sorted({name: number for number, name in reversed(columns.items()) if name in key}.values())
    if verb not in ("UPDATE", "DELETE") or "WHERE" not in words or "OR" in words[words.index("WHERE") :]:
        return []
    begin = words.index("WHERE")
    changed = {node.name.lower() for node, sign in pairwise(nodes[:begin]) if sign.text == "="}
    compared = (at for at in range(begin + 1, len(nodes) - 2) if words[at + 1 : at + 3] == ["=", PARAMETER])
    return [nodes[at + 2].number for at in compared if nodes[at].name and nodes[at].name.lower() not in changed]


def nodes_of(sql: str, kind: Kind) -> list[Node]:
    """The tokens of a statement, nested by its brackets."""
    return _nested(iter(tokens_of(sql, kind)), count())


def _nested(tokens: Iterator[str], numbers: Iterator[int], end: str = "") -> list[Node]:
    nodes = []
    for token in takewhile(lambda token: token.upper() != end, tokens):
        if closing := {"(": ")", "[": "]", "CASE": "END"}.get(token.upper()):
            nodes.append(Node("(" if token == "(" else "[", _nested(tokens, numbers, closing)))
        else:
            nodes.append(Node(token, number=next(numbers) if token == PARAMETER else -1))
    return nodes


def path_of(nodes: list[Node]) -> tuple[list[Node], list[Node]]:
    """Splits off the dotted name at the start of `nodes`. Returns its parts, and the nodes after it."""
    end = 1
    while end + 1 < len(nodes) and nodes[end].text == ".":
        end += 2
    path = nodes[:end:2]
    return (path, nodes[end:]) if all(node.name or node.text == "*" for node in path) else ([], nodes)


def items_of(nodes: list[Node]) -> list[list[Node]]:
    """Splits the nodes at each comma into items, up to a keyword that ends the list, such as WHERE."""
    items: list[list[Node]] = [[]]
    for node in takewhile(lambda node: node.word not in _AFTER_LIST, nodes):
        if node.text == ",":
            items.append([])
        else:
            items[-1].append(node)
    return list(filter(None, items))


def _assigned(verb: str, nodes: list[Node]) -> Iterator[tuple[Parameter, str | int]]:
    """Yields each parameter in the SET or VALUES part of a statement, with the name or the position of its column."""
    if verb == "UPDATE" and {",", "JOIN"}.intersection(takewhile("SET".__ne__, (node.word for node in nodes))):
        return  # a column may belong to another table
    names: list[str] = []
    is_insert = verb in ("INSERT", "REPLACE")
    for at, node in enumerate(nodes, 1):
        if node.word in ("SET", "UPDATE"):
            is_insert = False
            for path, rest in map(path_of, items_of(nodes[at:])):
                if path and rest and rest[0].text == "=":
                    yield from ((found, path[-1].name) for found in _stored(rest[1:]))
        elif node.word == "INSERT":
            names = []
            is_insert = True
        elif is_insert and node.word in ("VALUES", "VALUE", "SELECT", "WITH"):
            is_insert = False
            rows = [item[0].inner for item in items_of(nodes[at:])]
            if node.word == "SELECT":
                rows = [nodes[at:]]
            for row in rows:
                yield from _paired(names, row)
        elif is_insert and node.text == "(":
            names = [item[0].name if len(item) == 1 else "" for item in items_of(node.inner)]


def _paired(names: list[str], row: list[Node]) -> Iterator[tuple[Parameter, str | int]]:
    """Yields each parameter in a row of values with the name of its column, or with its position if no name is
    given.
    """
    for place, item in enumerate(takewhile(lambda item: item[-1].text != "*", items_of(row))):
        yield from ((found, names[place] if place < len(names) else place) for found in _stored(item))


def _stored(value: list[Node]) -> list[Parameter]:
    """Returns the parameters that an SQL expression stores in a column: `:a`, `n + :a`, `coalesce(:a, n)`.

    The column must keep their digits.
    """
    path, rest = path_of(value)
    words = [node.word for node in rest]
    if words in ([["+", PARAMETER], ["-", PARAMETER]] if path else [[PARAMETER]]):
        return [Parameter(rest[-1].number, is_added=bool(path))]
    if path and path[0].word in ("COALESCE", "IFNULL") and words == ["("]:
        return [found for item in items_of(rest[0].inner) for found in _stored(item)]
    return []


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
