"""Reads a field with a number that is used as a text. It keeps the digits of the sender: the revision 2.0 is `2.0`.
But a REAL column and pandas also write the order 4711 as 4711.0, and a shape makes the number 3 of the month `03`."""

from __future__ import annotations

from decimal import Decimal
from typing import Any

from esb.errors import ExpressionError
from esb.expressions.repetition_codegen import Names, item_origin, known_origins, spelling
from esb.expressions.selectors import is_plural
from esb.expressions.syntax_tree import Index, Macro, Name, Select
from esb.expressions.value_codegen import Compiler, rule_of
from esb.message.guesses import note_guess
from esb.message.item_scope import declared_field


def is_field(node: Any) -> bool:
    """Whether a part gives fields as they were sent. A result such as `round(x, 1)` keeps its places."""
    match node:
        case Macro(name="default", operand=operand) | Macro(name="map", arguments=(*_, operand)):
            return is_field(operand)
        case Select() | Index() | Name() if node.rules is not None:
            return (node.type == "dyn" and getattr(node, "meaning", "") != "numbers") or is_plural(node)
    return False


def check_lost_letters(scope: Any, names: Names, place: str = "") -> None:
    """Reports a field whose text is not the sender's, because a shape has made a number of it."""
    if (field := declared_field(scope, names)) is not None and field.has_lost_letters:
        meaning = "a text is made of a field that has lost a zero or a plus to its shape, such as 3 of 03"
        note_guess(meaning, 'give the field the type "text" or "int" in types of the read', place, is_notice=True)


def check_digits(scope: Any, node: Any, names: Names, value: Any, maker_of_ids: str = "", place: str = "") -> None:
    """Reports a number, or a list with one, whose text may not be the wanted one. Raises ExpressionError for 4711.0 in
    a function that is a `maker_of_ids`, because a wrong ID cannot be taken back. `place` is the template of a
    placeholder."""
    numbers = [item for item in (value if type(value) is list else (value,)) if isinstance(item, (int, Decimal))]
    if numbers:
        check_lost_letters(scope, names, place)
    if not any(type(number) is Decimal and str(number).endswith(".0") for number in numbers):
        return
    if (field := declared_field(scope, names)) is not None and not field.reading.has_numbers:
        return
    spelled = spelling(node)
    remedy = f"write string(int({spelled})) to drop the .0 and any other fraction, or string({spelled}) to keep it"
    if not (rule := rule_of(node)).is_new:
        if maker_of_ids:
            rule.note("point zero")
    elif maker_of_ids:
        raise ExpressionError(f"{maker_of_ids}() got a whole number with .0; {remedy}", code="M258")
    else:
        note_guess("a whole number keeps its .0 in a text", remedy, place, is_notice=True)


def compile_as_string(compiler: Compiler, node: Any, name: str) -> str:
    """Adds `check_lost_letters` for the argument of `string()`, which asks for the digits of a number, but cannot bring
    back those that a shape has removed. Returns the name."""
    if is_field(node):
        called = f"{compiler.constant(check_lost_letters)}(s, {item_origin(node, known_origins(compiler))!r})"
        with compiler.indented(f"if not isinstance({name}, str):"):
            compiler.add_line(called, node)
    return name


def compile_as_text(compiler: Compiler, node: Any, name: str, maker_of_ids: str = "") -> str:
    """Adds `check_digits` for the value `name` of a part that is used as a text, or as texts. Returns the name."""
    if is_field(node):
        names = item_origin(node, known_origins(compiler))
        called = f"{compiler.constant(check_digits)}(s, {compiler.constant(node)}, {names!r}, {name}, {maker_of_ids!r})"
        with compiler.indented(f"if not isinstance({name}, str):"):
            compiler.add_line(called, node)
    return name
