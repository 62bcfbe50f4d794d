"""Random documents of HL7, XML and JSON: a change of one path changes nothing else, and one repetition gives what two
give for the first."""

import copy
import json
from collections.abc import Callable
from random import Random
from typing import Any

import pytest
from support.shapes import after, hl7, message_of, remove_step, set_step, value_of

pytestmark = pytest.mark.slow

Items = list[list[str]]
"""Repetitions, each with its parts. A part may be empty."""
SEEDS = range(15)


def random_items(dice: Random, count: int) -> Items:
    def item() -> list[str]:
        return [
            f"v{dice.randrange(10**6)}" if not at or dice.random() < 0.6 else "" for at in range(dice.randint(1, 4))
        ]

    return [item() for _ in range(count)]


def as_field(items: Items) -> str:
    return hl7("PID|1||" + "~".join("^".join(item).rstrip("^") for item in items) + "||A\\T\\B^^", "ZZ1|x~y")


def as_segments(items: Items) -> str:
    return hl7(*(f"ZPI|{'|'.join(item)}\rNTE|{at}" for at, item in enumerate(items)))


def as_xml(items: Items) -> str:
    lines = ("".join(f"<p{at}>{part}</p{at}>" for at, part in enumerate(item, 1) if part) for item in items)
    return f'<o k="v"><lines>{"".join(f"<line>{line}</line>" for line in lines)}</lines><z>1</z></o>'


def as_json(items: Items) -> str:
    lines = [{f"p{at}": part for at, part in enumerate(item, 1) if part} for item in items]
    return json.dumps({"a": [1], "lines": lines[0] if len(lines) == 1 else lines, "z": None})


FORMS = pytest.mark.parametrize(
    ("write", "path", "prefix"),
    [(as_field, "body.PID.3", ""), (as_segments, "body.ZPI", ""), (as_xml, "body.o.lines.line", "p"), (as_json, "body.lines", "p")],
)  # fmt: skip


def with_part(items: Items, chosen: list[int], number: int, value: str) -> Items:
    changed = copy.deepcopy(items)
    for at in chosen:
        changed[at] += [""] * (number - len(changed[at]))
        changed[at][number - 1] = value
    return changed


def random_choice(dice: Random, items: Items, prefix: str) -> tuple[str, list[int]]:
    at, every = dice.randrange(len(items)), list(range(len(items)))
    return dice.choice([(f"[{at}]", [at]), ("[*]", every), (f"[{prefix}1={items[at][0]}]", [at])])


@FORMS
def test_a_change_of_one_path_changes_nothing_else(write: Callable[[Items], str], path: str, prefix: str) -> None:
    for seed in SEEDS:
        dice = Random(seed)
        items, number = random_items(dice, dice.randint(1, 3)), dice.randint(2, 5)
        choice, chosen = random_choice(dice, items, prefix)
        place = f"{path}{choice}.{prefix}{number}"
        for step, value in ((set_step({place: '"new"'}), "new"), (remove_step(place), "")):
            message = message_of(write(items))
            step.apply(message)
            assert message.body == message_of(write(items)).body, "the tree of the message before is unchanged"
            written, expected = after(step, write(items)), write(with_part(items, chosen, number, value))
            assert message_of(written).body == message_of(expected).body, (seed, place)
            if write is as_field:
                assert written == expected, (seed, place)


@FORMS
def test_one_repetition_gives_what_two_give_for_the_first(
    write: Callable[[Items], str], path: str, prefix: str
) -> None:
    def parts(text: str) -> Any:
        fields = ", ".join(f'default(x.{prefix}{number}, "")' for number in range(1, 6))
        return value_of(f"{path}.map(x, [{fields}])", text)

    for seed in SEEDS:
        dice = Random(seed)
        items, part = random_items(dice, 2), f"{prefix}{dice.randint(2, 5)}"
        one, two, first = write(items[:1]), write(items), f"{prefix}1"
        assert parts(one) == parts(two)[:1]
        for expression in (
            f"{path}[0].{first}",
            f"{path}.filter(x, x.{first} == '{items[0][0]}').map(x, has(x.{part}))",
            f"{path}.exists_one(x, x.{first} == '{items[0][0]}')",
            f"{path}.transformList(i, x, i == 0, x.{first})",
        ):
            assert value_of(expression, one) == value_of(expression, two), (seed, expression)
        if write is not as_json:  # the size of an object is the number of its keys
            assert [value_of(f"size({path})", text) for text in (one, two)] == [1, 2]
        for step in (
            set_step({f"{path}[*].{part}": f'item.{first} + "!"'}),
            set_step({f"{path}[0].{part}": '"new"'}),
            remove_step(f"{path}.{part}"),
        ):
            assert parts(after(step, one)) == parts(after(step, two))[:1], seed
