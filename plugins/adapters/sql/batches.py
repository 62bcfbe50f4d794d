"""Splits SQL into its statements, and finds the tables that a statement names. Pure functions.

T-SQL needs no semicolon between two statements, so a statement also ends where a keyword begins the next one.
"""

from typing import Final

from esb_plugins.adapters.sql.statement_nodes import Node, path_of
from msgspec import Struct

CALLS: Final = ("EXEC", "EXECUTE", "CALL")
WRITES: Final = ("INSERT", "REPLACE", "UPDATE", "MERGE", "DELETE")
JOINED_QUERIES: Final = ("UNION", "EXCEPT", "INTERSECT", "MINUS")
_BLOCKS: Final = ("BEGIN", "END", "ELSE", "THEN", "ATOMIC", "TRY", "CATCH", "LOOP")
"""Keywords that stand alone between the statements of a block."""
CONTROLS: Final = ("IF", "ELSIF", "ELSEIF", "WHILE", "EXCEPTION", "PRINT", "RAISERROR", "THROW", "RETURN")
_FIRST_WORDS: Final = (
    *(*CALLS, *WRITES, *_BLOCKS, *CONTROLS),
    *("SELECT", "SET", "DECLARE", "COMMIT", "ROLLBACK", "CREATE", "ALTER", "DROP", "TRUNCATE", "GOTO", "BREAK"),
)
_BEFORE_OPERAND: Final = (
    *".,=<>+-*/%|",
    "CHARACTER",
    *("SELECT", "SET", "UPDATE", "INTO", "FROM", "JOIN", "WHERE", "AND", "OR", "NOT", "ON", "BY", "AS", "RETURNING"),
)
_INSERTED: Final = frozenset(("VALUES", "VALUE", "SELECT", "SET"))
_MODIFIERS: Final = (
    *("INTO", "FROM", "ONLY", "OR", "IGNORE", "REPLACE", "ABORT", "FAIL", "ROLLBACK"),
    *("LOW_PRIORITY", "HIGH_PRIORITY", "DELAYED", "LATERAL"),
)
_BEFORE_TABLE: Final = ("FROM", "JOIN", "STRAIGHT_JOIN", "APPLY", "USING", ",")
_AFTER_TABLES: Final = ("WHERE", "SET", "WHEN", "GROUP", "ORDER", "RETURNING", "OUTPUT", "CONFLICT", "DUPLICATE")
_NO_ALIAS: Final = (
    *_BEFORE_TABLE,
    *_AFTER_TABLES,
    *("ON", "INNER", "LEFT", "RIGHT", "FULL", "CROSS", "OUTER", "NATURAL", "VALUES", "SELECT", "LIMIT", "FOR"),
)


class TableReference(Struct, frozen=True):
    """A table in a statement. It has a `path`, or else it is the result of a `query` in brackets.

    `alias` is the name by which the statement means it, in lower case. `columns` is the list after that name.
    """

    path: list[Node]
    query: list[Node]
    alias: str
    columns: list[Node]


def split_statements(nodes: list[Node]) -> list[list[Node]]:
    """Splits the nodes of a batch or a block into statements.

    The WITH part of a statement, and the condition of an IF, are lists of their own. Table hints and `TOP` are left
    out. A variable such as `@total` is one node.
    """
    nodes = _simplified(nodes)
    statements: list[list[Node]] = [[]]
    for node, after in zip(nodes, [*nodes[1:], Node("")], strict=False):
        if node.text in (";", "{", "}"):
            statements.append([])
        elif _begins_statement(statements[-1], node, after):
            statements.append([] if node.word in _BLOCKS else [node])
        else:
            statements[-1].append(node)
    return list(filter(None, statements))


def _simplified(nodes: list[Node]) -> list[Node]:
    """Joins each `@` or `#` with the name after it, and drops `WITH (hints)` and `TOP (n)`."""
    kept: list[Node] = []
    for node in nodes:
        last = kept[-1].word if kept else ""
        is_count = node.text == "(" or node.text.isdigit()
        if last in ("@", "@@", "#", "##") and (node.text[0].isalnum() or node.text[0] in "_@#"):
            kept[-1] = Node(kept[-1].text + node.text)
        elif (last == "WITH" and node.text == "(") or (last == "TOP" and is_count and _has_top(kept)):
            kept.pop()
        else:
            kept.append(Node(node.text, _simplified(node.inner), node.number))
    return kept


def _has_top(nodes: list[Node]) -> bool:
    """Whether the last node, `top`, is the keyword and not the name of a table."""
    return len(nodes) > 1 and nodes[-2].word in (*WRITES, "SELECT", "DISTINCT", "ALL")


def _begins_statement(current: list[Node], node: Node, after: Node) -> bool:
    """Whether a node begins the next statement. A keyword may also be a clause, a function or a column."""
    if node.word not in _FIRST_WORDS or after.text == "=":
        return False
    if not current:
        return True
    words = [one.word for one in current]
    verb = words[0]
    last = words[-1]
    if (verb, last) == ("SET", "ON") or (last, node.word) == ("NOT", "ATOMIC"):  # as in SET NOCOUNT ON
        return True
    if verb == "MERGE" or last in _BEFORE_OPERAND:  # MERGE needs its semicolon
        return False
    lacks_values = verb in ("INSERT", "REPLACE") and _INSERTED.isdisjoint(words)
    match node.word:
        case "SELECT":
            return not (lacks_values or last in (*JOINED_QUERIES, "ALL", "DISTINCT"))
        case "SET":
            return not (lacks_values or (verb == "UPDATE" and "SET" not in words))
        case "REPLACE" | "INSERT" | "TRUNCATE":
            return after.text != "("
        case "UPDATE":
            return verb == "SET" or last not in ("DO", "KEY", "FOR")
    return True


def written_tables(statement: list[Node]) -> list[TableReference]:
    """Returns the tables that an INSERT, UPDATE, MERGE or DELETE may change. Only an UPDATE of MariaDB has several.

    An alias, as in `UPDATE i SET ... FROM items i`, is replaced by its table.
    """
    verb = statement[0].word
    named = tables_in(statement[1:]) if verb == "UPDATE" else [_table_at(statement[1:])]
    if verb not in ("UPDATE", "DELETE"):
        return named
    aliases = {table.alias: table for table in read_tables(statement)}
    return [aliases.get(table.alias, table) if _is_bare(table) else table for table in named]


def _is_bare(table: TableReference) -> bool:
    return [node.name.lower() for node in table.path] == [table.alias]


def read_tables(statement: list[Node]) -> list[TableReference]:
    """Returns the tables after FROM, or after the USING of a MERGE."""
    keyword = "USING" if statement[0].word == "MERGE" else "FROM"
    starts = (at for at, node in enumerate(statement, 1) if node.word == keyword)
    return [table for start in starts for table in tables_in(statement[start:])]


def tables_in(nodes: list[Node]) -> list[TableReference]:
    """Parses a list of tables with commas or joins between them, up to the next clause."""
    tables = [_table_at(nodes)]
    for at, node in enumerate(nodes, 1):
        if node.word in _AFTER_TABLES:
            break
        if node.word in _BEFORE_TABLE and node.word != "USING":
            tables.append(_table_at(nodes[at:]))
    return tables


def _table_at(nodes: list[Node]) -> TableReference:
    """Parses the table at the start of `nodes`. A variable or a temporary table of T-SQL has no path."""
    while nodes and nodes[0].word in _MODIFIERS:
        nodes = nodes[1:]
    path, rest = path_of(nodes)
    if not path:
        rest = nodes[1:]
    if rest and rest[0].word == "AS":
        rest = rest[1:]
    query = nodes[0].inner if nodes else []
    if rest and rest[0].name and rest[0].word not in _NO_ALIAS:
        columns = rest[1].inner if len(rest) > 1 else []
        return TableReference(path, query, rest[0].name.lower(), columns)
    return TableReference(path, query, path[-1].name.lower() if path else "", [])
