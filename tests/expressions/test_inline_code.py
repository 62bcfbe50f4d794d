"""The short ways for texts, codes, sums and selectors have the values, errors, steps and guesses of the general ones."""

import json
from collections.abc import Callable
from datetime import UTC, date
from decimal import Decimal
from functools import partial
from random import Random
from typing import Any

import pytest

from esb.errors import BudgetExceeded, ExpressionError
from esb.expressions import Environment, operators
from esb.expressions.environment import SHIPPED_FUNCTIONS
from esb.expressions.generation import inline_code
from esb.expressions.library import list_functions, text_functions
from esb.expressions.operators import Meter
from esb.expressions.running_part import running_part
from esb.expressions.selectors import EVERY, follow_path
from esb.message.guesses import Guess, noting_guesses
from esb.message.trees.path_choice import PathChoice
from esb.message.values.typed_values import declared_text, with_decimal_mark
from tests.support.maps import compiled

PIECES = ("a", "B", "ß", "İ", " ", "\x1c", "\xa0", "-", "1", "0", ".", ",", "{0}", "'")
CODES = ("", " ", "1", "01", "1.0", " 1", "1,0", "a", "a ", "true", "X", "٣", "2026-03-04")
OTHERS = (None, True, 1, Decimal("1.0"), 1.5, date(2026, 3, 4), [], ["a", "1"], {}, {"@id": "1"}, b"a")
JOINS = ("body + TEXT", "TEXT + body + body", "body.trim() + body", "body.upper() + 1", "body + body")


def draw_text(dice: Random, lengths: tuple[int, ...] = (0, 1, 1, 1, 2)) -> str:
    return "".join(dice.choices(PIECES, k=dice.choice(lengths)))


def draw_value(dice: Random) -> Any:
    text = dice.choice((dice.choice(CODES), draw_text(dice, (3, 9, 30, 55, 80, 130))))
    element = {"@id": "1", "#text": text}
    return dice.choice(
        (text, text, text, element, declared_text(text), with_decimal_mark(text, ","), dice.choice(OTHERS))
    )


def draw_expressions(dice: Random) -> list[str]:
    names = {function.call: name for name, function in SHIPPED_FUNCTIONS.items()}
    texts = [form.replace("TEXT", json.dumps(draw_text(dice))) for form in JOINS]
    for call, count in inline_code.TEXT_METHODS:
        literals = [json.dumps(draw_text(dice)) for _ in range(count - 1)]
        texts.append(f"body.{names[call]}({', '.join(literals)})")
    for other in ("", ', "other"'):
        entries = [f'"{code}": {dice.choice(("1", "1.50", "null"))}' for code in dice.choices(CODES, k=3)]
        texts.append(f"translate(body, {{{', '.join(entries)}}}{other})")
    return texts + [f"[body].map(one, {text.replace('body', 'one')})" for text in texts]


def outcome(call: Callable[[], Any]) -> tuple[object, str, list[Guess]]:
    guesses: list[Guess] = []
    with noting_guesses(guesses.append):
        try:
            value = call()
        except ExpressionError as error:
            return error.code, f"{error.offset} {error}", guesses
    return type(value), repr(value), guesses


def outcomes(text: str, values: list[Any], budget: int) -> list[Any]:
    environment = Environment(budget=budget, checked=False)
    program = environment.compile(text)
    return [outcome(partial(program.evaluate, {"body": value})) for value in values]


@pytest.mark.slow
def test_inline_code_has_the_outcome_of_its_function(monkeypatch: pytest.MonkeyPatch) -> None:
    dice = Random(2)
    for module in (inline_code, operators, text_functions):
        monkeypatch.setattr(module, "MAX_LENGTH", 100)
    for budget in (1, 1, 2, 100, 100):
        values = [*(draw_value(dice) for _ in range(50)), *("a" * count for count in (61, 62, 63, 64, 99, 100))]
        for text in draw_expressions(dice):
            with monkeypatch.context() as patch:
                patch.setattr(inline_code, "TEXT_METHODS", {})
                patch.setattr(inline_code, "literal_codes", lambda *_: None)
                patch.setattr(inline_code, "meaning_of_plus", lambda *_: "unknown")
                general = outcomes(text, values, budget)
            assert outcomes(text, values, budget) == general, text


def test_a_function_of_a_plugin_with_a_known_name_is_called() -> None:
    environment = Environment(functions={"translate": lambda *_: "own", "upper": lambda _: "own"})
    program = environment.compile('[translate(body, {"a": "b"}), upper(body)]')
    assert program.evaluate({"body": "a"}) == ["own", "own"]


def match_one_by_one(choice: PathChoice, items: list[Any], *, numbered: bool) -> list[Any]:
    return [item for item in items if choice.matches_value(item, UTC, numbered=numbered)]


def test_a_selector_chooses_the_items_that_match_alone() -> None:
    dice = Random(3)
    for _ in range(500):
        field = dice.choice(((), ("a",), ("a",), ("a", "@id")))
        choice = PathChoice("", field=field, value=dice.choice(CODES), negated=dice.random() < 0.3)
        items = [{"a": dice.choice(CODES)}, {"a": draw_value(dice)}, draw_value(dice)]
        numbered = dice.random() < 0.2
        general = outcome(partial(match_one_by_one, choice, items, numbered=numbered))
        assert outcome(partial(choice.matching, items, UTC, numbered=numbered)) == general


def test_the_matches_of_a_named_value_are_those_of_any_list() -> None:
    dice = Random(4)
    for _ in range(100):
        items = [draw_value(dice) for _ in range(dice.randrange(5))]
        general = outcome(partial(follow_path, {}, Meter(3), items, [PathChoice("*")]))
        assert outcome(partial(follow_path, {}, Meter(3), items, [EVERY])) == general


def test_decimals_are_added_like_elements_with_decimals() -> None:
    dice = Random(5)
    numbers = list(map(Decimal, ("0", "-0.00", "1.50", "-1.5", "1E+3", "1E+999", "1E-9")))
    for _ in range(200):
        items = dice.choices(numbers, k=dice.randrange(5))
        general = outcome(partial(list_functions.total, {}, Meter(3), [{"#text": item} for item in items]))
        assert outcome(partial(list_functions.total, {}, Meter(3), items)) == general


def test_each_field_of_each_item_has_the_whole_budget() -> None:
    environment = Environment(budget=3)
    line = {"a": "item.map(x, x)", "b": "item.map(x, x)"}
    run = compiled(environment, order={"lines": {"each": "body.map(x, x)", "map": "line"}}, line=line).prepare()
    assert run({"body": [[1, 2, 3]] * 3}) == {"lines": [{"a": [1, 2, 3], "b": [1, 2, 3]}] * 3}
    with pytest.raises(BudgetExceeded):
        run({"body": [[1, 2, 3, 4]]})


def test_each_call_finds_its_own_part_and_none_stays_behind() -> None:
    environment = Environment(functions={"start": lambda _: running_part().start})
    text = "body.map(x, [start(x), start(x)])"
    assert environment.compile(text).evaluate({"body": [1, 2]}) == [[text.index("start"), text.rindex("start")]] * 2
    assert running_part() is None
