"""Generates the reading of a path with selectors."""

from typing import Any, Protocol

from esb.expressions.generation import invariants, path_codegen
from esb.expressions.generation import repetition_codegen as repeated
from esb.expressions.selectors import EVERY, ends_with_selector, is_plural, split_path
from esb.expressions.syntax.syntax_tree import Select


class SelectorCompiler(invariants.InvariantCompiler, path_codegen.PathCompiler, Protocol):
    """The members of ExpressionCompiler that this module uses."""


def compile_path(compiler: SelectorCompiler, node: Any) -> str | None:
    """The value of a path with `[*]`, or of one that ends with a selector. None for any other path: the fields behind
    a single match are read as usual."""
    if is_plural(node):
        return _matches(compiler, node, [], is_required=compiler.missing_depth == compiler.loop_depth)
    if not ends_with_selector(node):
        return None
    matches = _matches(compiler, node, [])
    if compiler.skip is not None and compiler.skip.handle is None:
        compiler.add_line(f"if not {matches}: break")
    return compiler.assign(f"only_match({matches}, {repeated.spelling(node)!r})", node)


def compile_list(compiler: SelectorCompiler, node: Any, *, may_be_absent: bool) -> str:
    """All matches of a path without `[*]`, where a list is wanted."""
    is_required = not may_be_absent or compiler.missing_depth == compiler.loop_depth
    is_chosen = ends_with_selector(node) and node.index.choice is not None
    return _matches(compiler, node, [] if is_chosen else [compiler.constant(EVERY)], is_required=is_required)


def _matches(compiler: SelectorCompiler, node: Any, more: list[str], *, is_required: bool = False) -> str:
    head, nodes = split_path(node)
    start = repeated.listed(compiler, head, kind="list")
    steps = [step for part in nodes if (step := _step(compiler, part))]
    if nodes[0].index.choice is None:  # a named value, which holds its matches
        steps.insert(0, compiler.constant(EVERY))
    found = f"follow_path(s, {compiler.meter()}, {start}, [{', '.join(steps + more)}])"
    return compiler.assign(f"require_match({found})" if is_required else found, node)


def _step(compiler: SelectorCompiler, node: Any) -> str:
    if isinstance(node, Select):
        return repr(node.field)
    if not ends_with_selector(node):
        index = compiler.atom(node.index)
        return f"operand_text({index})"
    selector = node.index
    if selector.choice is None:
        return ""
    choice = compiler.constant(selector.choice)
    if selector.value is None:
        return choice
    return f"ComputedChoice({choice}, {compiler.atom(selector.value)}, {compiler.memo()})"
