"""Finds the fields in expressions that a lookup or a decision table does not have as a column."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from esb.config.lint.fields.edited_paths import Advice
from esb.config.lint.fields.fields_read import fields_read
from esb.config.model import Config
from esb.config.specs.components import Place, StepSpec
from esb.config.toml.diagnostics import Diagnostics, message_prefix, suggest_name
from esb.expressions.syntax.syntax_tree import Call, Constant, Macro, Select, walk
from esb.message.trees.tree_path import TreePath

Keys = tuple[str, ...]


class AddedRow(Struct, frozen=True):
    """The row of `table` that a step has put at a path. The path begins with its root, such as `body`."""

    path: Keys
    table: str
    columns: Keys


def rows_after(step: StepSpec, rows: Sequence[AddedRow], config: Config) -> tuple[AddedRow, ...]:
    """The rows of tables that a message has after a step."""
    effect = step.effect
    if effect.body not in ("same", "written"):
        rows = [row for row in rows if row.path[0] != "body" and effect.body in ("mapped", "read")]
    for path in map(_keys_of, effect.sets):
        rows = [_with_field(row, path) for row in rows if row.path[: len(path)] != path]
    table, columns = table_of(step, config)
    path = _keys_of(effect.sets[0]) if columns and len(effect.sets) == 1 else ()
    if path:
        miss = getattr(step.options, "default", None) or step.option("miss")
        rows = [*rows, AddedRow(path, table, (*columns, *(miss if isinstance(miss, Mapping) else ())))]
    return tuple(rows)


def table_of(step: StepSpec, config: Config) -> tuple[str, Keys]:
    """The name and the columns of the table that a step reads."""
    if (lookup := config.lookups.get(step.effect.lookup or "")) is not None:
        return f"lookup {lookup.name}", lookup.columns
    decision = config.decisions.get(step.effect.decision or "")
    if decision is not None and decision.rules:
        return f"decision table {decision.name}", tuple(decision.rules[0].gives)
    return "", ()


def _keys_of(path: str) -> Keys:
    """Splits a field path such as `body.a.b` into its root and its field names. The result is empty for a path that
    selects list items, which may then set any field.
    """
    root = path.partition(".")[0].partition("[")[0]
    try:
        return root, *TreePath.parse(path, (root,)).keys
    except ValueError:
        return ()


def _with_field(row: AddedRow, path: Keys) -> AddedRow:
    return replace(row, columns=(*row.columns, path[len(row.path)])) if path[: len(row.path)] == row.path else row


def missing_in_rows(tree: Any, rows: Sequence[AddedRow]) -> Iterator[Advice]:
    """Yields a finding for each field that an expression reads from a looked-up table row, although the table has no
    such column.
    """
    for row in rows:
        above = row.path[1:]
        for field in fields_read(tree, row.path[0]):
            if field.keys[: len(above)] == above and len(field.keys) > len(above):
                yield from _check(field.keys[len(above)], row.table, row.columns, field.offsets[len(above)])


def missing_in_calls(tree: Any, config: Config) -> Iterator[Advice]:
    """The fields of `lookup("NAME", key).field` that the lookup lacks."""
    for node in walk(tree):
        match node:
            case Select(operand=Call(name="lookup", arguments=(Constant(value=str(name)), *_)) as call):
                lookup = config.lookups.get(name)
                if lookup is not None and lookup.columns:
                    yield from _check(node.field, f"lookup {name}", lookup.columns, call.end + 1)


def report_missing(found: Advice, tree: Any, place: Place, diagnostics: Diagnostics, *, is_template: bool) -> None:
    """Reports a missing column. It blocks if the expression can do without a value, because no message fails then."""
    message = message_prefix(place) + found.message
    offset = None if is_template else found.offset
    if any(map(_tolerates_absence, walk(tree))):
        diagnostics.block(place, found.code, message, found.hint, offset=offset, waive_if="the column is optional")
    else:
        diagnostics.warn(place, found.code, message, found.hint, offset=offset)


def _tolerates_absence(node: Any) -> bool:
    if isinstance(node, Macro):
        return node.name in ("default", "optional", "has")
    return isinstance(node, Select) and node.optional


def _check(field: str, table: str, columns: Keys, offset: int) -> Iterator[Advice]:
    if field not in columns:
        yield Advice("W893", f'{table} has no column "{field}"', suggest_name(field, columns), offset)
