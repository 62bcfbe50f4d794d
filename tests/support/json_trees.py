"""Draws trees for the writer of JSON and documents for its reader, also faulty ones."""

from collections import OrderedDict
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from random import Random
from typing import Any

from esb.expressions.values import DoubleLiteral, Uint
from esb.message.values.typed_values import declared_text, with_repeat

USUAL = ["a", "NaN", "ä", 1, 2**70, True, None, Decimal("1.50"), Decimal("1E+3"), date(9, 1, 2), declared_text("7")]
CONVERTED = [1.5, -0.0, 1e22, datetime(2026, 1, 2, 3), datetime.max.replace(tzinfo=UTC), timedelta(seconds=90)]
RARE = [Uint(3), DoubleLiteral("1.10"), (1, None), OrderedDict(a=None), with_repeat({"a": 1}, True)]
FAULTY = [b"x", {1}, time(1), float("nan"), Decimal("NaN"), Decimal("-Inf"), "\ud800", {1: 2}, {date.min: 1}]
TOKENS = [
    *('"DE89370400440532013000"', '"550e8400-e29b-41e4"', '"1e5, x"', '"10:30"', '"a : b"', r'"\":"', r'"\u00e4"'),
    *("1", "-0", "1.50", "null", "1e2", "1E-2000", "1e" + "9" * 30, "9" * 19, "9" * 25 + ".5", "0." + "1" * 50),
    *("1" * 15 + "." + "1" * 15, "NaN", r'"\ud800"'),
]


def draw_tree(dice: Random, depth: int = 4) -> Any:
    match dice.randrange(4) if depth else 0:
        case 1:
            return {key: draw_tree(dice, depth - 1) for key in "abc"[: dice.randrange(4)]}
        case 2:
            return [draw_tree(dice, depth - 1) for _ in range(dice.randrange(4))]
        case 3:
            return [dice.choice([{"a": 1}, [2], "b"])] * 8 + [draw_tree(dice, depth - 1)]
    return dice.choice(dice.choices([USUAL, CONVERTED, RARE, FAULTY], [30, 4, 1, 2])[0])


def draw_document(dice: Random, depth: int = 2) -> str:
    space = dice.choice([*[""] * 20, *" \n\t\r" * 3, "x", '"'])
    match dice.randrange(3) if depth else 0:
        case 1:
            members = [f'"{key}"{space}:{draw_document(dice, depth - 1)}' for key in dice.choices("abcdefg", k=2)]
            return "{" + ",".join(members) + "}"
        case 2:
            return f"[{draw_document(dice, depth - 1)},{dice.choice(TOKENS[:2])}]"
    return dice.choice(TOKENS) + space
