"""The short ways in generated code give the values and the errors of the general functions."""

import random
from decimal import Decimal

import pytest
from support.expression_scope import ENVIRONMENT, value

from esb.errors import ExpressionError
from esb.message.trees.item_scope import BodyScope
from esb.message.values.typed_values import TypedText

DICE = random.Random(19)
VALUES = [
    *("".join(DICE.choices([*"0011999..,-+ _e\n٣²"], k=DICE.randint(0, 6))) for _ in range(1500)),
    *("0", "999", "1000", "-0", "19.90", "1.234", "-1.5", "9" * 19, "9" * 41, "9" * 1001, "NaN", None, True, 7, 1.5),
    *(Decimal("6.99"), Decimal("7.0"), Decimal("1E+30"), [], ["1"], {"@id": "1"}, {"@unit": "kg", "#text": "2"}),
]


class Scope(BodyScope):
    decimal_mark = ""


def outcome(text: str, scope: Scope) -> str:
    try:
        return repr(ENVIRONMENT.compile(text).evaluate(scope))
    except ExpressionError as error:
        return f"{error.code}: {error}"


@pytest.mark.parametrize("name", ["int", "decimal"])
@pytest.mark.parametrize("mark", ["", ".", ",", "?"])
@pytest.mark.slow
def test_a_text_is_converted_like_one_of_another_class(name: str, mark: str) -> None:
    for item in VALUES:
        plain = Scope(body=item)
        other = Scope(body=TypedText(item) if type(item) is str else item)
        plain.decimal_mark = other.decimal_mark = mark
        assert outcome(f"{name}(body)", plain) == outcome(f"{name}(body)", other), item


@pytest.mark.parametrize("sign", ["<", "<=", ">", ">="])
def test_a_comparison_with_a_whole_number_is_that_with_a_variable(sign: str) -> None:
    for item in (Decimal("6.99"), Decimal("7.0"), Decimal("1E+30"), Decimal(-7), 7, 7.5):
        assert value(f"body {sign} 7", body=item) is value(f"body {sign} var.n", body=item, var={"n": 7})
        assert value(f"7 {sign} body", body=item) is value(f"var.n {sign} body", body=item, var={"n": 7})


def test_a_deeply_nested_part_reads_decimals() -> None:
    text = "body.exists(x, " * 8 + "decimal(x) > 1" + ")" * 8
    assert value(text, body=["1.50"]) is True
