"""A test waits for a condition, never for a number of seconds or of turns of the event loop."""

import ast
import re
from collections.abc import Iterable, Iterator

import pytest
from support.source_rules import Source, apply_rule, list_sources

SLEEPS = {"time.sleep", "asyncio.sleep", "sleep"}
# The named waits themselves, and programs that run in a process where `support` cannot be imported.
EXEMPT = {"tests/support/waiting.py", "tests/support/faulty_plugin.py", "tests/support/store_on_a_bad_disk.py"}


def is_fixed_wait(node: ast.AST) -> bool:
    """`sleep(0)` is none: it gives the event loop one turn. A fixed number of turns is one."""
    if isinstance(node, ast.For):
        return bool(re.fullmatch(r"for \w+ in range\(\d+\):\s+await asyncio.sleep\(0\)", ast.unparse(node)))
    if not isinstance(node, ast.Call):
        return False
    name = ast.unparse(node.func)
    return name.endswith(".wait_for_timeout") or (name in SLEEPS and [*map(ast.unparse, node.args)] != ["0"])


def is_polling_loop(node: ast.AST) -> bool:
    """Whether it is a loop that a condition ends."""
    if isinstance(node, ast.While) and not isinstance(node.test, ast.Constant):
        return True
    return isinstance(node, ast.While | ast.For) and any(
        isinstance(inner, ast.Break | ast.Return) for inner in ast.walk(node)
    )


def fixed_waits(node: ast.AST) -> Iterator[int]:
    """The lines that sleep outside a polling loop."""
    if is_fixed_wait(node):
        yield node.lineno
    if not is_polling_loop(node):
        for child in ast.iter_child_nodes(node):
            yield from fixed_waits(child)


def find_fixed_waits(source: Source) -> Iterable[int]:
    return fixed_waits(source.tree) if "sleep(" in source.text or "wait_for_timeout(" in source.text else ()


def test_no_test_sleeps_for_a_fixed_time() -> None:
    found = apply_rule(find_fixed_waits, [source for source in list_sources("tests") if source.name not in EXEMPT])
    assert not found, "use `until` of support/waiting.py, or one of its named pauses where time is the subject"


@pytest.mark.parametrize(
    ("code", "is_refused"),
    [
        ("time.sleep(1)", True),
        ("await asyncio.sleep(delay)", True),
        ("await page.wait_for_timeout(100)", True),
        ("for _ in range(50):\n    await asyncio.sleep(0.002)", True),
        ("for _ in range(20):\n    await asyncio.sleep(0)", True),
        ("await asyncio.sleep(0)", False),
        ("await clock.sleep(60)", False),
        ("while not is_ready():\n    time.sleep(0.1)", False),
    ],
)
def test_a_fixed_wait_is_distinguished_from_a_poll(code: str, is_refused: bool) -> None:
    assert bool([*fixed_waits(ast.parse(code))]) == is_refused
