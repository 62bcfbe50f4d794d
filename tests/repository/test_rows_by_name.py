"""No cell of an SQL row is read by its number. Unpack a short row, and read a long one through `Columns`."""

import ast

import pytest
from support.source_rules import Source, apply_rule, list_sources

_OF_SQL = ("sqlite3", ".execute(", "outbox.rows import")
_GIVE_ROWS = {"execute", "fetchall", "select_rows", "read_stored"}
_OF_DRAFTS = {"messages", "deliveries", "bodies"}
ROW, ROWS = 1, 2


def depth(node: ast.expr | None, names: dict[str, int]) -> int:
    """ROW or ROWS for an expression or annotation that is known to be so; else 0 or less."""
    match node:
        case ast.Name("Row") | ast.Call(ast.Attribute(attr="fetchone")):
            return ROW
        case ast.Call(ast.Attribute(attr=name) | ast.Name(name)) if name in _GIVE_ROWS:
            return ROWS
        case ast.Attribute(attr=name) if name in _OF_DRAFTS:
            return ROWS
        case ast.Subscript(slice=ast.Name("Row")):
            return ROWS
        case ast.Name(name):
            return names.get(name, 0)
        case ast.Call(ast.Name("list" | "sorted" | "reversed"), [inner]) | ast.Subscript(inner, ast.Slice()):
            return depth(inner, names)
        case ast.Subscript(inner):
            return depth(inner, names) - 1
        case ast.IfExp(_, first, second) | ast.BoolOp(_, [first, second]) | ast.BinOp(first, _, second):
            return max(depth(first, names), depth(second, names))
    return 0


def name_rows(nodes: list[ast.AST]) -> dict[str, int]:
    """The depth of each name in a function."""
    names: dict[str, int] = {}
    for node in nodes * 2:  # the walk may meet a name before its assignment
        match node:
            case ast.Assign([ast.Name(name)], value) | ast.NamedExpr(ast.Name(name), value) | ast.arg(name, value):
                names[name] = max(names.get(name, 0), depth(value, names))
            case ast.AnnAssign(ast.Name(name), _, value):
                names[name] = depth(value, names)
            case ast.For(ast.Name(name), rows) | ast.comprehension(ast.Name(name), rows):
                names[name] = max(names.get(name, 0), depth(rows, names) - 1)
    return names


def is_number(node: ast.expr | None) -> bool:
    if isinstance(node, ast.Slice):
        return is_number(node.lower) or is_number(node.upper)
    return isinstance(node, ast.UnaryOp) or (isinstance(node, ast.Constant) and isinstance(node.value, int))


def find_numbered(source: Source) -> list[str]:
    """The reads by number. `fetchone()[0]` is allowed: it is the usual way to the only value of a query."""
    found = []
    for function in source.nodes:
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            nodes = list(ast.walk(function))
            reads = [node for node in nodes if isinstance(node, ast.Subscript) and is_number(node.slice)]
            names = name_rows(nodes) if reads else {}
            found += [ast.unparse(node) for node in reads if depth(node.value, names) == ROW]
    return [text for text in found if not text.endswith(".fetchone()[0]")]


def test_no_row_is_read_by_the_number_of_a_column() -> None:
    sources = [source for source in list_sources("esb") if any(word in source.text for word in _OF_SQL)]
    assert len(sources) > 50
    assert apply_rule(find_numbered, sources) == {}


@pytest.mark.parametrize(
    "body",
    [
        "return given[20]",
        "found = db.execute(QUERY).fetchone(); return found[5:11]",
        "rows = db.execute(QUERY).fetchall(); return [item[1] for item in rows]",
        "return db.execute(QUERY).fetchone()[3]",
        "return draft.messages[0][12]",
    ],
)
def test_a_read_by_number_is_found(body: str) -> None:
    assert len(find_numbered(Source(f"def read(db, draft, given: Row): {body}"))) == 1
