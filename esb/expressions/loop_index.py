"""Finds the loops with two variables that walk the fields of a single item, where its index may be meant."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Any, Final

from esb.expressions.repetition_codegen import INDEX_NAME, is_single_value, loop_use, origin, spelling
from esb.expressions.syntax_tree import Macro, is_new
from esb.message.absent_list import is_list_of
from esb.message.item_scope import ONE_ITEM
from esb.message.positions import is_position

_UNCLEAR_NAME: Final = re.compile(r"[a-hl-z_]|no|nr|num|number|seq|count|row|line")
"""Names of a first variable that may stand for an index or for the name of a field."""


def index_findings(node: Macro, variables: Iterable[str]) -> Iterator[tuple[Any, str, str, str]]:
    """The node, code, message and hint for a loop whose text does not show whether it walks items or fields.
    `variables` are those of the outer loops."""
    use = loop_use(node)
    if use["kind"] != "pairs" or any(use[sign] for sign in ("fields", "as_key", "as_text", "as_number")):
        return
    names = origin(node.operand, dict.fromkeys(variables, ("", ONE_ITEM)))
    if len(names) < 2 or names[-1] == ONE_ITEM or is_position(names[-1]) or is_single_value(node):
        return
    if use["uses_key"] and is_list_of(*names[-2:]):
        return
    key, path = node.variables[0], spelling(node.operand)
    message = f"if {path} comes once, {key} is the name of each of its fields, not the index 0"
    as_list = f"write {path}.flatten(0) for a list of one"
    if INDEX_NAME.fullmatch(key) and not is_new(node.operand):
        yield node, "W752", message, f"{as_list}, or name the variable k for the fields"
    elif _UNCLEAR_NAME.fullmatch(key) and use["uses_key"]:
        code, as_index = ("E440", "name the variable i for the index") if is_new(node.operand) else ("W752", as_list)
        yield node, code, message, f"{as_index}, or name it k for the fields"
