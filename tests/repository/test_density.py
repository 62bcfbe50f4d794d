"""Three habits put two thoughts into one statement. Their counts in `esb/` and `plugins/` may only fall."""

import ast
from collections import Counter
from collections.abc import Iterator

import pytest
from support.source_rules import Source, apply_rule, list_sources

JOINED = "joined assignments"
BURIED = "`:=` within and, or, or an argument"
HEAD = "conditions in the head of a for"
LIMITS = {JOINED: 2176, BURIED: 628, HEAD: 235}
"""Lower a limit when its count has fallen, and never raise one."""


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


@pytest.mark.parametrize("habit", LIMITS)
def test_a_dense_habit_does_not_spread(habit):
    findings = apply_rule(find_habits, list_sources())
    counts = Counter(found for of_file in findings.values() for found in of_file)
    assert counts[habit] <= LIMITS[habit]


def test_the_way_of_a_message_has_no_dense_habit():
    way = tuple(f"esb/engine/{folder}/" for folder in ("ingress", "routing", "delivery", "store/outbox"))
    assert [name for name in apply_rule(find_habits, list_sources()) if name.startswith(way)] == []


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
