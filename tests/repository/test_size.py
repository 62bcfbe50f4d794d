"""The size of `esb/` and `plugins/`, in statements. Unlike lines, their number does not change with the layout."""

import ast
from collections.abc import Iterator

from support.source_rules import Source, apply_rule, list_sources, walk_statements

MAX_STATEMENTS = 105_500
"""Only an issue raises this limit: see CONTRIBUTING.md."""


def find_statements(source: Source) -> Iterator[int]:
    """The line of each statement inside a function. A docstring is no statement."""
    functions = (
        node for node in walk_statements(source.tree) if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
    )
    inside = {node for function in functions for node in walk_statements(function) if node is not function}
    for node in inside:
        is_docstring = isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
        if isinstance(node, ast.stmt) and not is_docstring:
            yield from [node.lineno] * count_joined(node)


def count_joined(node: ast.stmt) -> int:
    """`a, b = x, y` counts as two statements, so that joining assignments gains nothing."""
    match node:
        case ast.Assign(targets=[ast.Tuple(), *_], value=ast.Tuple(elts=values)):
            return len(values)
    return 1


def test_the_source_stays_within_its_limit():
    assert 0 < sum(map(len, apply_rule(find_statements, list_sources()).values())) <= MAX_STATEMENTS


def test_each_statement_of_a_function_counts_once():
    code = """LIMIT = 1
class Outer:
    size = 1
    def method(self):
        "A docstring."
        def inner():
            return [
                1,
            ]
        try:
            inner()
        except OSError:
            pass
"""
    assert sorted(find_statements(Source(code))) == [6, 7, 10, 11, 13]


def test_joined_assignments_count_one_by_one():
    code = "def swap(pair):\n    a, b = pair\n    a, b = b, a\n"
    assert sorted(find_statements(Source(code))) == [2, 3, 3]
