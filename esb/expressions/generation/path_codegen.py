"""Generates the reading of fields and items: `a.b.c`, `a[0]`, `a.?b` and `a[?key]`."""

from collections.abc import Callable
from typing import Any, Protocol

from msgspec import Struct

from esb.expressions.generation import presence_codegen
from esb.expressions.generation import repetition_codegen as repeated
from esb.expressions.syntax.syntax_tree import Constant, Index, Name, Select
from esb.message.trees.positions import is_position
from esb.message.values.faulty_cells import FaultyCell, read_cell
from esb.message.xml.element_text import TEXT_KEY


class Skip(Struct, frozen=True):
    """A block of generated lines that an absent field leaves by `break`, which is faster than raising.

    `blocks` is its depth; for `handle` see `skipped_if_absent`.
    """

    blocks: int
    handle: Callable[[str], None] | None


class PathCompiler(presence_codegen.PresenceCompiler, Protocol):
    """The members of ExpressionCompiler that this module uses."""

    @property
    def skip(self) -> Skip | None: ...


def compile_step(compiler: PathCompiler, node: Select | Index) -> str:
    """Returns a name for the value of a field or an item."""
    found = _select(compiler, node) if isinstance(node, Select) else _index(compiler, node)
    if FaultyCell.exists and node.rules is not None:
        cell = f"unwrap_optional({found})" if node.type == "optional_type" else found
        is_faulty = f"type({cell}) is {compiler.constant(FaultyCell)}"
        compiler.add_under(f"if {is_faulty}:", f"{compiler.constant(read_cell)}({cell})", node)
    return presence_codegen.only_with_value(compiler, node, found) if node.type == "optional_type" else found


def compile_owner(compiler: PathCompiler, node: Select) -> str:
    """Generates the code for the `a` of a field access `a.b`, and returns its Python name or literal."""
    operand = compiler.atom(node.operand)
    if not is_position(node.field):
        return operand
    general = f"position_owner({compiler.scope}, {operand})"
    return compiler.assign(f"{operand} if type({operand}) is dict else {general}", node.operand)


def _select(compiler: PathCompiler, node: Select) -> str:
    if node.optional:
        owner = _optional_owner(node, compile_owner(compiler, node))
        found = compiler.assign(f"get_optional_field({owner}, {node.field!r})", node)
        repeated.refuse_several(compiler, node.operand, repr(node.field), f"{found} is NONE")
        return found
    if node.field == TEXT_KEY:
        return compiler.assign(f"get_item({compiler.atom(node.operand)}, {TEXT_KEY!r})", node)
    steps = field_chain(node)
    base = steps[0].operand
    if is_position(steps[0].field):
        return _read_fields(compiler, compile_owner(compiler, steps[0]), steps)
    if not isinstance(base, Name) or base.name in compiler.locals:
        return _read_fields(compiler, compiler.named(base), steps)
    variable = f"s[{base.name!r}]"
    if compiler.skip is not None:
        return _read_fields(compiler, compiler.assign(variable, node), steps)
    return compiler.assign(_subscripted(variable, steps), node)


def field_chain(node: Any) -> list[Select]:
    """Returns the last field selections of a path, which one generated line reads.

    A numbered field begins a new chain.
    """
    steps: list[Select] = []
    while isinstance(node, Select) and not node.optional:
        steps.insert(0, node)
        if is_position(node.field):
            break
        node = node.operand
    return steps


def _read_fields(compiler: PathCompiler, start: str, steps: list[Select]) -> str:
    """Reads a chain of fields from the variable `start`."""
    if compiler.skip is not None:
        fields = tuple(step.field for step in steps)
        lacks = f"lacks_path(s, {start}, {fields!r})"
        if len(fields) == 1:
            lacks = f"(type({start}) is not dict or {fields[0]!r} not in {start}) and {lacks}"
        with compiler.indented(f"if {lacks}:"):
            if compiler.skip.handle is not None:
                compiler.skip.handle(f"fields_error({compiler.constant(steps)}, {start})")
            compiler.add_line("break")
    return compiler.assign(_subscripted(start, steps), steps[-1], start)


def _subscripted(start: str, steps: list[Select]) -> str:
    return start + "".join(f"[{step.field!r}]" for step in steps)


def _optional_owner(node: Select | Index, owner: str) -> str:
    """Returns the code for the left side of `.?` or `[?]`. Null and an empty element lack every field."""
    return f"NONE if has_no_value({owner}) else {owner}" if node.rules is not None else owner


def _index(compiler: PathCompiler, node: Index) -> str:
    if node.index.type in ("int", "uint") and repeated.can_repeat(compiler, node.operand):
        operand = repeated.listed(compiler, node.operand, kind="index")
        index = compiler.scalar(node.index)
    else:
        operand = compiler.named(node.operand)
        index = compiler.scalar(node.index)
        if node.index.type == "dyn":
            operand = repeated.listed_name(compiler, node.operand, operand, f"type({index}) is int", kind="index")
    index = presence_codegen.spelt_key(compiler, node, operand, index)
    if node.optional:
        found = compiler.assign(f"get_optional_item({_optional_owner(node, operand)}, {index})", node)
        repeated.refuse_several(compiler, node.operand, index, f"{found} is NONE")
        return found
    if isinstance(node.index, Constant) and type(node.index.value) is int and node.index.value >= 0:
        quick = f"{operand}[{index}] if type({operand}) is list else get_item({operand}, {index})"
        return compiler.assign(quick, node, operand)
    if isinstance(node.index, Constant) and type(node.index.value) is str and node.index.value != TEXT_KEY:
        is_there = f"type({operand}) is dict and {index} in {operand}"
        return compiler.assign(f"{operand}[{index}] if {is_there} else get_item({operand}, {index})", node, operand)
    return compiler.assign(f"get_item({operand}, {index})", node, operand)
