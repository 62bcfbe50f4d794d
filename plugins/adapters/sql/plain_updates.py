"""Recognises an UPDATE that means one record, and finds out whether the table has that record."""

from collections.abc import Sequence
from itertools import takewhile
from typing import Final

from esb_plugins.adapters.sql.address import Kind
from esb_plugins.adapters.sql.database import Database, Values
from esb_plugins.adapters.sql.statement_nodes import Node, nodes_of, path_of
from esb_plugins.adapters.sql.statements import PARAMETER
from esb_plugins.adapters.sql.table_changes import count_rows
from msgspec import Struct

from esb import note_guess

_BEFORE_TABLE: Final = ("ONLY", "LOW_PRIORITY", "IGNORE", "OR", "REPLACE", "ABORT", "FAIL", "ROLLBACK")
_AFTER_WHERE: Final = ("RETURNING", "ORDER", "LIMIT", ";")


class PlainUpdate(Struct, frozen=True):
    """An UPDATE of one table whose WHERE only compares columns with parameters by `=`.

    `rows` is the SQL text after FROM that selects the same rows, and `numbers` are those of its parameters.
    """

    rows: str
    numbers: Sequence[int]

    async def run(self, database: Database, sql: str, values: Values) -> bool:
        """Runs the statement, and returns whether it has found a row.

        Some drivers count only the rows that get other values, and a view with a trigger may count none.
        """
        if not database.dialect.counts_changes:
            is_found = await self._has_row(database, values)
            await database.execute(sql, values)
            return is_found
        return await database.execute(sql, values) != 0 or await self._has_row(database, values)

    async def _has_row(self, database: Database, values: Values) -> bool:
        return await count_rows(database, self.rows, [values[number] for number in self.numbers]) > 0


def find_plain_update(sql: str, kind: Kind) -> PlainUpdate | None:
    """Parses a statement as an UPDATE of one table whose WHERE only compares columns with parameters by `=`.

    Returns None for any other, such as an UPDATE that is guarded by `version < :version`.
    """
    nodes = nodes_of(sql, kind)
    words = [node.word for node in nodes]
    if words[:1] != ["UPDATE"] or "SET" not in words or "WHERE" not in words or {"FROM", ";"} & set(words[:-1]):
        return None
    table = [node for node in nodes[1 : words.index("SET")] if node.word not in _BEFORE_TABLE]
    path, alias = path_of(table)
    if not path or len([node for node in alias if node.word != "AS"]) > 1 or not all(node.name for node in alias):
        return None
    condition = list(takewhile(lambda node: node.word not in _AFTER_WHERE, nodes[words.index("WHERE") + 1 :]))
    terms = _list_terms(condition)
    if not all(map(_is_equality, terms)):
        return None
    compared = [node for term in terms for node in term]
    where = " AND ".join(map(_spell, terms))
    return PlainUpdate(f"{_spell(table)} WHERE {where}", [node.number for node in compared if node.text == PARAMETER])


def note_missing_row() -> None:
    """Parks the delivery whose UPDATE has found no row."""
    remedy = 'add the row. If a missing row does not matter, write no_row = "accept" in the target'
    note_guess("an UPDATE has found no row, so its values are stored nowhere", remedy, is_notice=True)


def _list_terms(condition: Sequence[Node]) -> list[list[Node]]:
    """Splits a condition at each AND, also within brackets."""
    pieces: list[list[Node]] = [[]]
    for node in condition:
        if node.word == "AND":
            pieces.append([])
        else:
            pieces[-1].append(node)
    terms = []
    for piece in pieces:
        is_bracket = [node.text for node in piece] == ["("]
        terms += _list_terms(piece[0].inner) if is_bracket else [piece]
    return terms


def _is_equality(term: list[Node]) -> bool:
    """Whether a term is `column = :parameter`, in either order."""
    if [node.text for node in term[:2]] == [PARAMETER, "="]:
        term = [*term[2:], term[1], term[0]]
    path, rest = path_of(term)
    return bool(path) and [node.text for node in rest] == ["=", PARAMETER]


def _spell(nodes: Sequence[Node]) -> str:
    return " ".join(node.text for node in nodes).replace(" . ", ".")
