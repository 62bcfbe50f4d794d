"""Finds operators whose result would depend on how the sender spells a value: a `+` with two meanings, and in format 1
the lines for which format 2 has another rule."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from esb.config.lint.fields.body_state import BodyState
from esb.config.lint.fields.edited_paths import Advice
from esb.config.lint.fields.fields_read import path_of
from esb.config.lint.fields.variables import route_readings
from esb.config.model import Config
from esb.config.sections.expressions import ExpressionChecker
from esb.config.specs.components import Place
from esb.config.specs.routes import RouteSpec
from esb.config.toml.diagnostics import Diagnostics, message_prefix
from esb.config.ways import steps_of
from esb.expressions import ExpressionProgram
from esb.expressions.checks.operator_types import NUMERIC, is_cel_arithmetic, is_text_cast, meaning_of_plus, source_text
from esb.expressions.checks.time_checks import days_among_results
from esb.expressions.operators import ORDER_FUNCTIONS
from esb.expressions.spellings import number_in
from esb.expressions.syntax.syntax_tree import Call, Constant, Macro, Name, chain_start, children
from esb.message.trees.tree_rules import TreeRules

Bodies = Mapping[tuple[str, Place], BodyState]
"""The body that a step or an expression sees, by its route and its place."""

_LIST_FUNCTIONS: Final = frozenset(
    ("sum", "sort", "distinct", "flatten", "join", "first", "last", "same", "take", "avg")
)
_TO_FORMAT_2: Final = "Or change to esb = 2"


def check_spelt_values(config: Config, diagnostics: Diagnostics, expressions: ExpressionChecker, seen: Bodies) -> None:
    """Reports the operators in all expressions whose result depends on how the sender spells a value, such as a `+`
    that may add or join.
    """
    bodies: dict[Place, list[BodyState]] = defaultdict(list)
    of_step = BodyState("unknown")
    gets_own_days: set[Place] = set()
    with_own_days = {name for name, route in config.routes.items() if _writes_own_days(route, config)}
    for route, reading in route_readings(config):
        if route.name in with_own_days and (reading.place[0] == "map" or "set" in reading.place):
            gets_own_days.add(reading.place)
        if not isinstance(reading.subject, str):
            of_step = seen.get((route.name, reading.place), BodyState("unknown"))
            continue
        body = seen.get((route.name, reading.place))
        if body is not None or reading.place[0] == "map":
            bodies[reading.place].append(body or of_step)
    for place, begin, program in expressions.checked:
        found = [*doubts_about(program, config, bodies.get(place, ()))]
        found += map(_day_in_format_2, days_among_results(program.tree) if place in gets_own_days else ())
        for code, message, hint, offset in found:
            diagnostics.report(place, code, message_prefix(place) + message, hint, offset=begin + (offset or 0))


def _writes_own_days(route: RouteSpec, config: Config) -> bool:
    steps = steps_of(route, config.targets) if config.format == 1 else ()
    return any(step.effect.body == "written" and "own days" in step.codec_traits for step in steps)


def _day_in_format_2(node: Any) -> Advice:
    message = (
        "this date is written as the string 2026-12-24. With esb = 2 it is written as the output format spells dates"
    )
    return Advice("W451", message, "formatDate(x, FORMAT) gives the same string in both formats", node.start)


def doubts_about(program: ExpressionProgram, config: Config, bodies: Sequence[BodyState] = ()) -> Iterator[Advice]:
    """Yields the errors and warnings for the ambiguous operators of one expression. `bodies` are all that it can see,
    as far as they are known.
    """
    operators = Operators(program.text, config, bodies)
    for node in _calls(program.tree):
        if node.name == "+":
            yield from operators.check_plus(node)
        elif config.format == 1:
            yield from operators.check_in_format_1(node)


def _calls(node: Any, *, is_list: bool = False) -> Iterator[Call]:
    """Yields the operators and function calls of an expression that read the message, except those whose result is used
    as a list.
    """
    if isinstance(node, Call) and node.rules is not None and not is_list:
        yield node
    takes_list = (isinstance(node, Macro) and bool(node.variables) and node.name != "bind") or (
        isinstance(node, Call)
        and (node.name in _LIST_FUNCTIONS or (node.name == "+" and (is_list or node.type == "list")))
    )
    for at, part in enumerate(children(node)):
        yield from _calls(part, is_list=(takes_list and not at) or (at == 1 and getattr(node, "name", "") == "in"))


class Operators:
    """Checks one expression for operators whose result depends on whether a value is a string or a number."""

    def __init__(self, text: str, config: Config, bodies: Sequence[BodyState]) -> None:
        self._text = text
        self._config = config
        self._bodies = bodies
        self._has_texts = any(body.text_format or TreeRules.of(body.format).numbered for body in bodies)

    def check_plus(self, node: Call) -> Iterator[Advice]:
        """Reports a `+` of two fields that may add or join them. In format 1 it is a warning, and only where their
        values are texts.
        """
        if node.type not in ("dyn", "string") or meaning_of_plus(*node.arguments) != "unknown":
            return
        if any(map(self._is_certain, node.arguments)) or (self._config.format == 1 and not self._has_texts):
            return
        one, other = (source_text(side, self._text) for side in node.arguments)
        hint = f"write decimal({one}) + decimal({other}) to add them, or string({one}) + string({other}) to join them"
        if self._config.format == 1:
            yield Advice(
                "W400", "+ joins these strings, even if they are numbers: 100 and 19 give 10019", hint, node.start
            )
        else:
            yield Advice("E400", "+ of two fields has two meanings: 100 and 19 give 119 or 10019", hint, node.start)

    def _is_certain(self, node: Any) -> bool:
        """Whether the configuration settles the type of an operand: it is a number, or a text that is no number."""
        if isinstance(node, Call) and node.name == "+":
            return True  # the inner + is asked about
        if keys := path_of(node, {"": ("var",)}):
            value: Any = self._config.var
            for key in keys:
                value = value.get(key) if isinstance(value, Mapping) else None
            return value is not None and (type(value) is not str or number_in(None, value) is None)
        return self._known_type(node) in NUMERIC

    def _known_type(self, node: Any) -> str:
        keys = path_of(node, {}) if node.type == "dyn" else None
        types = {
            (keys and body.fields and not body.text_format and body.fields.type_at(keys)) or node.type
            for body in self._bodies
        }
        return str(types.pop() if len(types) == 1 else node.type)

    def check_in_format_1(self, node: Call) -> Iterator[Advice]:
        """Warns of a division or comparison that, under `esb = 1`, gives a wrong result for some ways in which a sender
        may write a value.
        """
        if node.name == "/":
            yield from self._check_division(node)
        elif node.name in ORDER_FUNCTIONS and self._has_texts:
            yield from self._check_order(node)
        elif node.name in ("==", "!=") and any(body.has_null_cells for body in self._bodies):
            field, other = sorted(node.arguments, key=lambda side: isinstance(side, Constant))
            if _is_field(field) and isinstance(other, Constant) and other.value == "":
                hint = f"write isBlank({source_text(field, self._text)}), {_TO_FORMAT_2}"
                yield Advice("W400", 'an empty cell of a workbook is null, which is not equal to ""', hint, node.start)

    def _check_division(self, node: Call) -> Iterator[Advice]:
        if not is_cel_arithmetic(node) and all(map(self._may_be_whole, node.arguments)):
            one, other = (source_text(side, self._text) for side in node.arguments)
            hint = f"write decimal({one}) / {other}, or int({one}) / int({other}) to drop it. {_TO_FORMAT_2}"
            yield Advice("W400", "/ drops the remainder when both numbers are whole: 10 / 4 is 2", hint, node.start)

    def _may_be_whole(self, node: Any) -> bool:
        if isinstance(node, Call) and node.name in ("+", "-", "*", "/", "-_"):
            return all(map(self._may_be_whole, node.arguments))
        if isinstance(node, Call) and node.name == "sum":
            items = node.arguments[0]
            if isinstance(items, Macro):
                return items.name != "map" or self._may_be_whole(items.arguments[-1])
        return self._known_type(node) in ("dyn", "int", "uint", "") and not (self._has_texts and node.type == "dyn")

    def _check_order(self, node: Call) -> Iterator[Advice]:
        lower, upper = node.arguments if node.name in ("<", "<=") else node.arguments[::-1]
        if not {lower.type, upper.type} <= {"dyn", "string"} or is_text_cast(lower) or is_text_cast(upper):
            return
        one, other = (source_text(side, self._text) for side in node.arguments)
        if all(_is_field(side) or _is_number_text(side) for side in node.arguments):
            hint = f"write decimal({one}) {node.name} decimal({other}), or string() for characters. {_TO_FORMAT_2}"
            message = f"{node.name} compares these strings character by character: 1000.00 is less than 500.00"
            yield Advice("W400", message, hint, node.start)
        elif _is_field(lower) and not self._is_guarded(lower):
            field = source_text(lower, self._text)
            hint = f'write {field} != "" && ..., {_TO_FORMAT_2}'
            yield Advice(
                "W400", f"an empty {field} comes before every other string, so this is true for it", hint, node.start
            )

    def _is_guarded(self, field: Any) -> bool:
        written = self._text[field.start : field.end]
        tests = (f'{written} != ""', f'{written} == ""', f"isBlank({written})", f"{written} >")
        return any(test in self._text for test in tests)


def _is_field(node: Any) -> bool:
    """Whether a subexpression reads a field of the body or of a list item, whose type depends on the message. Constants
    and variables have types of their own.
    """
    root = chain_start(node)
    if isinstance(root, Call) and root.type == "dyn" and root.arguments and root.name.isidentifier():
        root = root.arguments[0]  # hl7(body, ...)
    return root is not node and isinstance(root, Name) and (root.local or root.name in ("body", "item"))


def _is_number_text(node: Any) -> bool:
    """Whether a node is a string constant with a number that would be sorted wrongly as text. A code with a leading
    zero and a compact day have a fixed width, for which the letters have the right order.
    """
    text = node.value if isinstance(node, Constant) and type(node.value) is str else ""
    return number_in(None, text) is not None and not text.startswith("0") and len(text) < 8
