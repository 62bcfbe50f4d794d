"""A column of many values is converted as each value is alone."""

import random
from decimal import Decimal

import pytest
from esb_plugins.adapters.sql.columns import Column, fit, fit_all
from esb_plugins.adapters.sql.literals import literal, literals

NUMBERS = [
    "7",
    "-0",
    "007",
    "1.5",
    "1.50",
    "1,5",
    "1.505",
    "1.",
    "1e2",
    " 7",
    "7\n",
    "\u0663",
    "",
    "9" * 18,
    "9" * 19,
    None,
    7,
]
NUMBERS += map(Decimal, ["7", "7.0", "-1.25", "1.255", "1E+2", "0.0000001"])
DAYS = ["2026-03-01", "20260301", "2026-03-01T10:00:00", "2026-02-30", "", None]


def outcome(convert, *arguments):
    try:
        return repr(convert(*arguments))
    except ValueError as error:
        return str(error)


def together(values, column):
    return (fitted := list(fit_all(values, column))), list(literals(fitted))


def alone(values, column):
    return (fitted := [fit(value, column) for value in values]), list(map(literal, fitted))


@pytest.mark.parametrize(("kind", "known"), [("exact", NUMBERS), ("date", DAYS), ("local", DAYS)])
@pytest.mark.parametrize("scale", [None, 0, 2, -1])
def test_many_values_get_the_results_of_single_ones(kind, known, scale):
    chance, column = random.Random(1), Column("v", kind, scale)
    for values in ([value, chance.choice([value, *known[:3]])] for value in known * 3):
        assert outcome(together, values, column) == outcome(alone, values, column), values
