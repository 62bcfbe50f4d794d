"""Three habits put two thoughts into one statement. `esb/` and `plugins/` have none of them."""

import ast
from collections.abc import Iterator

import pytest
from support.source_rules import Source, apply_rule, list_sources

JOINED = "joined assignments"
BURIED = "`:=` within and, or, or an argument"
HEAD = "conditions in the head of a for"


def find_habits(source: Source) -> Iterator[str]:
    yield from find_buried(source.tree, is_operand=False)
    for node in source.nodes:
        match node:
            case ast.Assign(targets=[ast.Tuple() as names, *_], value=ast.Tuple() as values):
                if not is_swap(names, values):
                    yield JOINED
            case ast.For(iter=ast.IfExp()) | ast.AsyncFor(iter=ast.IfExp()):
                yield HEAD


def is_swap(names: ast.Tuple, values: ast.Tuple) -> bool:
    """Whether a value reads one of the names, so that two statements would give another result."""
    read = {ast.unparse(part) for part in ast.walk(values) if isinstance(part, ast.expr)}
    return any(ast.unparse(name) in read for name in names.elts)


def find_buried(node: ast.AST, *, is_operand: bool) -> Iterator[str]:
    match node:
        case ast.NamedExpr() if is_operand:
            yield BURIED
        case ast.BoolOp() | ast.Call():
            is_operand = True
        case ast.comprehension():
            is_operand = False
    for child in ast.iter_child_nodes(node):
        yield from find_buried(child, is_operand=is_operand)


def test_the_source_has_no_dense_habit():
    assert apply_rule(find_habits, list_sources()) == {}


@pytest.mark.parametrize(
    ("code", "habits"),
    [
        ("a, b = 1, 2", [JOINED]),
        ("a, b = b, a", []),
        ("a, b = pair", []),
        ("if a and (b := read()): pass", [BURIED]),
        ("write(b := read())", [BURIED]),
        ("if b := read(): pass", []),
        ("list(b for a in rows if (b := read(a)))", []),
        ("for a in rows if rows else (): pass", [HEAD]),
    ],
)
def test_each_habit_is_found(code, habits):
    assert list(find_habits(Source(code))) == habits
