"""Finds the fields that a route uses as single values, as `Name` in `Party.Name == "x"` and `Party` in `Party.Name`."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from esb.config.lint.option_texts import expressions_in
from esb.config.map_fields import expressions_of
from esb.config.maps.text_template import template_tokens
from esb.config.model import Config
from esb.config.route_graph import shortest_paths
from esb.config.specs.components import StepSpec
from esb.config.specs.routes import RouteSpec
from esb.config.ways import steps_of, targets_of
from esb.errors import OptionError
from esb.expressions import ExpressionProblems
from esb.expressions.environment import SHIPPED_FUNCTIONS
from esb.expressions.syntax.parser import parse
from esb.expressions.syntax.syntax_tree import (
    Call,
    Constant,
    Index,
    ListLiteral,
    Logic,
    Macro,
    Name,
    Select,
    Ternary,
    children,
    walk,
)
from esb.groups import group_pairs
from esb.plugin.option_types import Template

_TAKE_LISTS: Final = frozenset(("size", "toJson", "toXml", "type", "isBlank", "required"))
_TAKE_BOOLEANS: Final = frozenset(("==", "!=", "in", "!", "bool"))


class Use(NamedTuple):
    """An expression. `is_single`: its result must be a single value. `name` is the field or variable that gets it."""

    text: str
    is_single: bool = False
    name: str = ""


def find_single_fields(config: Config, routes: Sequence[RouteSpec]) -> frozenset[str]:
    """Returns the names, without prefixes, of the fields that these routes use as single values."""
    return _find_fields(config, routes, _single_parts, with_results=True)


def find_text_fields(config: Config, routes: Sequence[RouteSpec]) -> frozenset[str]:
    """Returns the names of the fields that these routes join, or pass to a function that takes no boolean."""
    return _find_fields(config, routes, _text_parts, with_results=False)


def _find_fields(
    config: Config, routes: Sequence[RouteSpec], parts_of: Callable[[Any], Sequence[Any]], *, with_results: bool
) -> frozenset[str]:
    """The names in the `parts_of` all nodes, and those that they are copied from. `with_results` adds the results that
    must be single values.
    """
    names: set[str] = set()
    copies: list[tuple[str, str]] = []
    for use in {use for route in routes for use in _uses_in(config, route)}:
        with suppress(ExpressionProblems):  # the linter reports them
            tree = parse(use.text)
            parts = [part for node in walk(tree) for part in parts_of(node)] + [tree] * (with_results and use.is_single)
            names.update(name for part in parts for name in _names_of(part))
            copies += ((use.name, name) for name in _names_of(tree))
    sources = group_pairs(copies)
    return frozenset(shortest_paths(names, lambda name: sources.get(name, ())))


def _uses_in(config: Config, route: RouteSpec) -> Iterator[Use]:
    steps = steps_of(route, config.targets)
    targets = targets_of(config, [route])
    yield from (Use(text, is_single=True) for text in route.conditions.values())
    yield from _placeholders([route.once, route.order_by, *route.keys.values(), *(one.once for one in route.sources)])
    yield from _placeholders(to.choice.selector for to in route.recipients if to.choice)
    for target in targets:
        yield from _placeholders([target.order_by, *(text for text, _ in expressions_in(target))])
    for step in steps:
        yield from _uses_in_step(config, step)
    used = [name for step in steps for name in step.maps]
    reached = shortest_paths(used, lambda name: config.maps[name].inner_maps if name in config.maps else ())
    for name in reached.keys() & config.maps.keys():
        for entry in config.maps[name].entries:
            yield from (Use(value.text, name="".join(entry.path[-1:])) for value in expressions_of(entry.value))


def _uses_in_step(config: Config, step: StepSpec) -> Iterator[Use]:
    effect = step.effect
    decision = config.decisions.get(effect.decision or "")
    yield from (
        Use(text, is_single=True) for text in (step.condition, *(decision.when.values() if decision else ())) if text
    )
    yield from map(Use, effect.edits)
    if effect.body == "parts":
        yield Use(f"body.{str(step.main_value).removeprefix('body.')}")
    for text, place in expressions_in(step):
        if isinstance(text, Template):
            yield from (Use(use.text) if effect.replies_to else use for use in _placeholders([text]))
        else:
            path = str(place[-1])
            yield Use(text, effect.filters or path.startswith("header."), path.rpartition(".")[2])


def _placeholders(templates: Iterable[str | None]) -> Iterator[Use]:
    for template in filter(None, templates):
        with suppress(OptionError):
            tokens = (token for token in template_tokens(template) if token.kind in ("value", "each", "if"))
            yield from (Use(token.text, token.kind != "each") for token in tokens)


def _single_parts(node: Any) -> Sequence[Any]:
    """The parts of a node that must not be lists."""
    match node:
        case Select(operand=part) | Index(operand=part, index=Constant(value=str())) | Ternary(condition=part):
            return [part]
        case Macro(name="default", operand=part, arguments=(other,)) if type(other) is not ListLiteral:
            return [part]
        case Logic(parts=parts):
            return parts
        case Call(name="in", arguments=arguments):
            return arguments[:1]
        case Call(name=name) if name not in _TAKE_LISTS:
            given = node.arguments if node.operand is None else (node.operand, *node.arguments)
            function = SHIPPED_FUNCTIONS.get(name) or SHIPPED_FUNCTIONS.get(f"lists.{name}")
            return [part for at, part in enumerate(given) if not (function and function.wants_list(at, len(given)))]
    return ()


def _text_parts(node: Any) -> Sequence[Any]:
    return _single_parts(node) if isinstance(node, Call) and node.name not in _TAKE_BOOLEANS else ()


def _names_of(node: Any) -> list[str]:
    """The last name of each path whose value a node may give unchanged."""
    match node:
        case Select(field=name) | Index(index=Constant(value=str(name))) | Name(name=name):
            return [name.rpartition(":")[2]]
        case Ternary(yes=yes, no=no):
            return _names_of(yes) + _names_of(no)
        case Macro(name="default" | "optional") | Call(name="required"):
            return [name for part in children(node) for name in _names_of(part)]
    return []
