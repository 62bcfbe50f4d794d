"""The writer prepares names once, spells plain values directly, and writes lists by column. None changes a result."""

import cProfile
import random
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any

import pytest
from esb_plugins.formats.xml import writer
from esb_plugins.formats.xml.writer import WriteOptions, Writer
from support.profiles import count_python_calls

from esb import EncodeError

NAMESPACES = {"p": "urn:p", "q": "urn:q", "": "urn:d"}
KEYS = ["a", "b", "p:a", "q:b", "Größe", "@a", "@p:a", "@xml:lang", "#text"]
RARE_KEYS = ["@xmlns", "@xmlns:p", "@xmlns:r", "r:a", "#mixed", "a b", "@", "", 1, True]
NUMBERS = [0, -7, 10**50, 1.5, *map(Decimal, ["1.50", "-0.00", "-2.5", "0", "1E+3", "1E-9"])]
VALUES = ["x", "", "ä b", "a<&>", '"\n', "q:x", True, None, date(2026, 3, 1), datetime(2026, 3, 1, tzinfo=UTC)]
RARE_VALUES = ["\0", "\ud800", Decimal("NaN"), Decimal("-Infinity"), Decimal("1." + "0" * 10_001), b"x", (), []]
RARE_VALUES += ["\uffff", "\xa0", date.min]


def draw_value(chance: random.Random, depth: int) -> Any:
    if depth == 0 or chance.random() < 0.3:
        return chance.choice(RARE_VALUES if chance.random() < 0.03 else [*VALUES, *NUMBERS])
    tree = {}
    for _ in range(chance.randrange(5)):
        key = chance.choice(RARE_KEYS if chance.random() < 0.06 else KEYS)
        if str(key).startswith("@xmlns"):
            tree[key] = chance.choice(["urn:x", "urn:p", None])
        elif str(key).startswith(("@", "#")):
            tree[key] = draw_value(chance, 0)
        elif chance.random() < 0.3:
            tree[key] = [draw_value(chance, depth - 1) for _ in range(chance.randrange(3))]
        else:
            tree[key] = draw_value(chance, depth - 1)
    return tree


def vary(chance: random.Random, value: Any) -> Any:
    """A value that mostly has the same keys and types."""
    if chance.random() < 0.01:
        return draw_value(chance, 1)
    if isinstance(value, dict):
        return {key: vary(chance, item) for key, item in value.items() if chance.random() > 0.02}
    alike = [other for other in (*VALUES, *NUMBERS) if type(other) is type(value)]
    return chance.choice(alike) if alike and chance.random() < 0.1 else value


def draw_table(chance: random.Random) -> Any:
    row = {"@n": 1, chance.choice(KEYS): draw_value(chance, 0), "p:b": draw_value(chance, 2)}
    return {"a": [vary(chance, row) for _ in range(chance.randrange(16, 24))]}


def outcome(one: Writer, tree: Any) -> object:
    try:
        return one.write(tree)
    except EncodeError as error:
        return error.code, error.place, str(error)


@pytest.mark.slow
@pytest.mark.parametrize("indent", [0, 2])
@pytest.mark.parametrize("nulls", [None, "omit", "nil", "empty"])
def test_a_used_writer_agrees_with_a_new_one_that_knows_no_plain_values_or_columns(
    indent: int, nulls: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    chance = random.Random(f"{indent}{nulls}")
    options = WriteOptions(namespaces=NAMESPACES, indent=indent, nulls=nulls)
    trees = [{"R": draw_value(chance, 3)} for _ in range(80)]
    trees += [{"R": draw_table(chance)} for _ in range(50)]
    used = Writer(options)
    found = [outcome(used, tree) for tree in trees]
    monkeypatch.setattr(writer, "plain_text", lambda value: "")
    monkeypatch.setattr(writer, "MIN_ITEMS", 1000)
    assert found == [outcome(Writer(options), tree) for tree in trees]


def test_a_line_with_prefixes_attributes_and_typed_values_takes_few_calls() -> None:
    line = {"p:ID": 1, "p:Due": date(2026, 3, 1), "q:Price": {"@currency": "EUR", "#text": Decimal("1.50")}}
    with cProfile.Profile() as profile:
        Writer(WriteOptions(namespaces=NAMESPACES, indent=2)).write({"R": {"q:Line": [line] * 200}})
    assert count_python_calls(profile).total() < 2 * 200
