"""Warnings of expressions that lose a remainder, or hide a missing field."""

import pytest
from support.small_configs import BEGIN, lint_messages


def warnings(value: str) -> list[str]:
    do = """[{ read = "json" }, { map = "m" }, { write = "json" }]"""
    route = f'[route.a]\nfrom = {{ memory = "in" }}\ndo = {do}\nto = ["erp"]\n'
    return lint_messages(f"{BEGIN}[map.m]\nx = '{value}'\n{route}")


@pytest.mark.parametrize(
    ("value", "code", "hint"),
    [
        ("body.net * (19 / 100)", "W441", "decimal(19) / 100"),
        ("body.gross / (1 + 19 / 100)", "W441", "decimal(19) / 100"),
        ("(body.f - 32) * (-5 / 9)", "W441", "decimal(-5) / 9"),
        ("(100 + 19) / (50 + 50) * body.net", "W441", "decimal(100 + 19) / (50 + 50)"),
        ("int(body.cents) / 100", "W441", "decimal(int(body.cents)) / 100"),
        ("default(body.price * body.qty - body.discount, 0)", "W442", "default(body.discount, 0)"),
        ("int(double(body.a) * 100.0)", "W440", "int(decimal(body.a) * 100.0)"),
        ("(100.0 * body.a.double() + 1.0).floor()", "W440", "body.a.decimal()"),
        ("default(round(decimal(body.a) * decimal(body.b), 2), 0)", "W442", "body.a, body.b"),
        ('default(body.first + " " + body.last, "")', "W442", "body.first, body.last"),
        ("zip(body.lines[*].sku, body.lines[*].price)", "W442", "body.lines[*].map("),
        ("body.lines.transformList(i, l, [l.sku, (body.lines[*].price)[i]])", "W442", "body.lines[*].map("),
    ],
)
def test_a_lost_value_is_a_warning(value: str, code: str, hint: str) -> None:
    [line] = warnings(value)
    assert code in line and hint in line


@pytest.mark.parametrize(
    "value", ["int(decimal(body.a) * 100)", "int(double(body.a))", "round(double(body.a) * 100.0)"]
)
def test_an_exact_or_rounded_calculation_loses_nothing(value: str) -> None:
    assert warnings(value) == []


@pytest.mark.parametrize(
    "value",
    [
        "body.net * 19 / 100 + body.net * (decimal(19) / 100) + 100 / 4 + floor(int(body.n) / 2)",
        "body.price * body.qty - default(body.discount, 0) + default(body.a * body.a * 2, 0)",
        "default(body.price * default(body.qty, 1), 0)",
        "zip(body.lines[*].sku, body.others[*].price)",
    ],
)
def test_a_form_that_loses_nothing_is_no_warning(value: str) -> None:
    assert warnings(value) == []
