"""Warns of expressions that have one meaning for a field that came once, and another when it repeats."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any

from esb.config.lint.edited_paths import Advice
from esb.expressions.environment import SHIPPED_FUNCTIONS
from esb.expressions.macros import LOOP_FORMS
from esb.expressions.repetition_codegen import Names, compared_sizes, item_origin, origin, spelling
from esb.expressions.repetitions import size_hint
from esb.expressions.syntax_tree import Call, Index, Macro, Select, children, is_new, only_copies
from esb.message.absent_list import is_list_of
from esb.message.element_text import TEXT_KEY, is_attribute
from esb.message.item_scope import ONE_ITEM
from esb.message.positions import is_position
from esb.message.tree_rules import TreeRules


def two_meanings(tree: Any, rules: TreeRules) -> Iterator[Advice]:
    """Warns of the size of a free text that can repeat, and of `map(k, k)` over an inner XML element."""
    compared = dict(compared_sizes(tree))
    for node, known in _nodes(tree, {}):
        if isinstance(node, Call) and node.name == "size" and node.arguments and compared.get(id(node)) != 0:
            names, text = _field_names(node.arguments[0], known), spelling(node.arguments[0])
            is_field = len(names) > 2 and is_position(names[-1]) and not is_position(names[-2])
            if is_field and rules.repetition is not None and rules.repetition(*names[-2:]) == "texts":
                message = f"size({text}) counts characters, but repetitions when the field repeats"
                yield Advice("W752", message, size_hint(text), node.start)
        elif rules.xml and isinstance(node, Macro) and only_copies(node):
            names, text = _field_names(node.operand, known), spelling(node.operand)
            if len(names) > 2 and not is_list_of(*names[-2:]):
                message = f"this lists the names in {text}, but the elements when it repeats"
                hint = f"name it in arrays of the read step, or write {text}.transformList(k, v, k) for its names"
                yield Advice("W752", message, hint, node.start)


def reversed_elements(tree: Any, arrays: Collection[str], *, is_list: bool) -> Iterator[Advice]:
    """Finds `reverse()` of an XML element where its letters may be meant, or the order of its repetitions. `arrays` are
    the paths that the route reads as lists. `is_list`: the value of the whole expression must be a list."""
    nodes = list(_nodes(tree, {}))
    lists = {id(part) for node, _ in nodes for part in _parts_used_as_lists(node)} | ({id(tree)} if is_list else set())
    for node, known in nodes:
        if not isinstance(node, Call) or node.name != "reverse" or len(node.arguments) != 1 or id(node) in lists:
            continue
        names, text = _field_names(node.arguments[0], known), spelling(node.arguments[0])
        is_element = len(names) > 1 and not is_attribute(names[-1]) and names[-1] != TEXT_KEY
        if is_element and not is_list_of(*names[-2:]) and not any(path.endswith(names[-1]) for path in arrays):
            message = f"reverse() may mean the letters of {text}, or the order of its repetitions"
            hint = f"write string({text}).reverse() for the letters, or name it in arrays of the read step"
            yield Advice("E440" if is_new(node) else "W752", message, hint, node.start)


def _parts_used_as_lists(node: Any) -> Iterator[Any]:
    if isinstance(node, Index) or (isinstance(node, Macro) and node.name in LOOP_FORMS):
        yield node.operand
    elif isinstance(node, Call) and (function := SHIPPED_FUNCTIONS.get(node.name)) is not None:
        count = len(node.arguments)
        yield from (part for place, part in enumerate(node.arguments) if function.wants_list(place, count))


def _field_names(node: Any, known: Mapping[str, Names]) -> Names:
    """The names of the path of a field below `body`; none for any other value."""
    names = origin(node, known) if isinstance(node, Select) else ()
    return tuple(name for name in names if name != ONE_ITEM) if names[:1] == ("body",) else ()


def _nodes(node: Any, known: Mapping[str, Names]) -> Iterator[tuple[Any, Mapping[str, Names]]]:
    """The parts of an expression, each with the paths of the variables that are bound there."""
    yield node, known
    inner = known
    if isinstance(node, Macro) and node.variables:
        bound = (origin if node.name == "bind" else item_origin)(node.operand, known)
        inner = {**known, **dict.fromkeys(node.variables, ()), node.variables[-1]: bound}
    for part in children(node):
        yield from _nodes(part, known if isinstance(node, Macro) and part is node.operand else inner)
