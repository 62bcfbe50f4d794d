"""Warns of expressions that have one meaning for a field that came once, and another when it repeats."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from esb.config.lint.fields.edited_paths import Advice
from esb.config.map_fields import Each, MapEntry, MapSpec, Place, expressions_of
from esb.expressions import ExpressionProgram
from esb.expressions.call_rules import depends_on_variable_name, index_findings
from esb.expressions.environment import SHIPPED_FUNCTIONS
from esb.expressions.generation.repetition_codegen import (
    Names,
    compared_sizes,
    item_path_of,
    loop_use,
    path_of,
    spelling,
)
from esb.expressions.repetitions import is_length, letters_hint, loop_hint, size_hint
from esb.expressions.selectors import is_selection
from esb.expressions.syntax.macros import FOLDS, LOOP_FORMS
from esb.expressions.syntax.syntax_tree import Call, Index, Macro, children, only_copies
from esb.message.trees.absent_list import is_list_of
from esb.message.trees.item_scope import ONE_ITEM
from esb.message.trees.positions import is_position
from esb.message.trees.tree_rules import TreeRules

Parser = Callable[[str], ExpressionProgram | None]


class BodyFacts(NamedTuple):
    """The facts about a body that show whether one of its fields can repeat.

    `is_declared` tells for a path whether `arrays` or a shape says how often it occurs. `has_root`: the first name of a
    path is the root element, which cannot repeat.
    """

    rules: TreeRules
    is_declared: Callable[[Names], bool]
    has_root: bool


def two_meanings(tree: Any, reading: BodyFacts, known: Mapping[str, Names], *, is_list: bool) -> Iterator[Advice]:
    """Yields a warning or an error for each part of an expression that means one thing for a single value, and another
    when the field repeats.

    `known` has the paths of the variables. `is_list` says that the value of the whole expression must be a list.
    """
    nodes = list(nodes_of(tree, known))
    compared = dict(compared_sizes(tree))
    lists = {id(part) for node, _ in nodes for part in _parts_used_as_lists(node)} | ({id(tree)} if is_list else set())
    for node, variables in nodes:
        subject = node.operand if isinstance(node, Macro) else next(iter(getattr(node, "arguments", ())), None)
        names = field_names(subject, variables)
        if not names or reading.is_declared(names):
            continue
        is_element = reading.rules.xml and len(names) > 1 + reading.has_root and names[-1][:1] not in ("@", "#")
        if is_element and _is_named_as_list(node, names, compared.get(id(node))):
            continue
        if isinstance(node, Macro):
            yield from _loop_advice(node, names, variables, is_element=is_element)
        elif node.name == "size" and compared.get(id(node)) != 0:
            yield from _size_advice(node, names, reading.rules, compared.get(id(node)), is_element=is_element)
        elif is_element and node.name in ("reverse", "lists.indexOf") and id(node) not in lists:
            yield _text_or_list_advice(node)


def _is_named_as_list(node: Call | Macro, names: Names, compared: int | None) -> bool:
    """Whether a path such as `Lines.Line` is a list in this use, however often its element occurs."""
    is_list_use = only_copies(node) if isinstance(node, Macro) else not is_length(compared)
    return is_list_use and is_list_of(*names[-2:])


def _size_advice(
    node: Call, names: Names, rules: TreeRules, compared: int | None, *, is_element: bool
) -> Iterator[Advice]:
    text = spelling(node.arguments[0])
    is_field = len(names) > 2 and is_position(names[-1]) and not is_position(names[-2])
    repetition = rules.repetition(*names[-2:]) if is_field and rules.repetition is not None else ""
    if is_element or repetition == "texts" or (repetition == "values" and is_length(compared)):
        message = f"size({text}) can count the characters of a single string, but repetitions when the field repeats"
        yield Advice(
            "W752",
            message,
            size_hint(text),
            node.start,
            waive_if="the field never repeats, and you mean its characters or names",
        )


def _text_or_list_advice(node: Call) -> Advice:
    text = spelling(node.arguments[0])
    function = node.name.removeprefix("lists.")
    call = "reverse()" if function == "reverse" else "indexOf(...)"
    hint = letters_hint(text, call)
    message = f"{function}() may mean the characters of {text}, or its repetitions"
    return Advice(
        "E440" if function == "reverse" else "W752",
        message,
        hint,
        node.start,
        waive_if="the field never repeats, and you mean its characters or names",
    )


def _loop_advice(node: Macro, names: Names, variables: Iterable[str], *, is_element: bool) -> Iterator[Advice]:
    text = spelling(node.operand)
    if is_element and only_copies(node):
        message = f"this lists the field names if {text} comes once, but its elements when it repeats"
        yield Advice(
            "W752",
            message,
            loop_hint(text),
            node.start,
            waive_if="the field never repeats, and you mean its characters or names",
        )
    elif (
        node.name in LOOP_FORMS and node.name not in ("transformMap", *FOLDS) and depends_on_variable_name(node, names)
    ):
        is_guessed = is_element or loop_use(node)["as_index"]
        if is_guessed and not any(index_findings(node, variables)):
            message = (
                f"if {text} comes once, the name {node.variables[0]} decides whether the loop goes over its "
                "fields or over a list of one"
            )
            yield Advice(
                "W752",
                message,
                loop_hint(text),
                node.start,
                waive_if="the field never repeats, and you mean its characters or names",
            )


def _parts_used_as_lists(node: Any) -> Iterator[Any]:
    if isinstance(node, Index) or (isinstance(node, Macro) and node.name in LOOP_FORMS):
        yield node.operand
    elif isinstance(node, Call) and node.name in SHIPPED_FUNCTIONS:
        function = SHIPPED_FUNCTIONS[node.name]
        count = len(node.arguments)
        yield from (part for place, part in enumerate(node.arguments) if function.wants_list(place, count))


def field_names(node: Any, known: Mapping[str, Names]) -> Names:
    """The names of the path of a field below `body`; none for any other value."""
    names = path_of(node, known) if node is not None and node.type == "dyn" and not is_selection(node) else ()
    is_field = names[:1] == ("body",) and len(names) > 1 and names[-1] != ONE_ITEM
    return tuple(name for name in names if name != ONE_ITEM) if is_field else ()


def expressions_of_map(
    entries: Iterable[MapEntry], maps: dict[str, MapSpec], parse: Parser, known: Mapping[str, Names]
) -> Iterator[tuple[Place, Any, Mapping[str, Names]]]:
    """The place and the tree of each expression of a map and of the maps in it, with the paths of its variables.
    Takes each inner map out of `maps`, so that it is visited once."""
    for entry in entries:
        parsed = [
            (value.place, program.tree) for value in expressions_of(entry.value) if (program := parse(value.text))
        ]
        if not parsed:
            continue
        place, tree = parsed[0]
        yield place, tree, known
        if isinstance(entry.value, Each) and entry.value.map in maps:
            inner = maps.pop(entry.value.map)
            of_item = {**known, "item": item_path_of(tree, known), "outer": known.get("item", ("body",))}
            yield from ((*key, of_item) for key in parsed[1:])
            yield from expressions_of_map(inner.entries, maps, parse, of_item)
        elif entry.role == "let":
            known = {**known, entry.path[0]: path_of(tree, known)}


def nodes_of(node: Any, known: Mapping[str, Names]) -> Iterator[tuple[Any, Mapping[str, Names]]]:
    """The parts of an expression, each with the paths of the variables that are bound there."""
    yield node, known
    inner = known
    if isinstance(node, Macro) and node.variables:
        bound = (path_of if node.name == "bind" else item_path_of)(node.operand, known)
        inner = {**known, **dict.fromkeys(node.variables, ()), node.variables[-1]: bound}
    for part in children(node):
        yield from nodes_of(part, known if isinstance(node, Macro) and part is node.operand else inner)
