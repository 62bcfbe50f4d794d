"""`decimal(x)` reads the numbers of a CSV file as `types` does."""

import pytest
from support import held_items

from esb.admin.store.dead_letter_queries import Selection
from esb.engine.store.journal_chain import OperatorAction
from esb.expressions.file_numbers import decimal_of_file
from esb.expressions.operators import UnreadableValue
from esb.message.trees.item_scope import FileScope
from esb.testing.harness import open_harness

CONFIGURATION = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.big]
memory = "big"
[target.small]
memory = "small"
[map.order]
total = 'CALL(body.total)'
[route.orders]
from = { memory = "orders" }
do = [{ read = "csv", delimiter = ";"OPTIONS }, { split = "rows" }, { map = "order" }, { write = "json" }]
cases = [
  { name = "big", when = 'body.total >= 1000.0', to = ["big"] },
  { name = "rest", otherwise = true, to = ["small"] },
]
"""


@pytest.mark.soak(ci_step=2)
@pytest.mark.parametrize(
    ("options", "total", "target"),
    [
        ("", "25.000", None),
        (', decimal = ","', "25.000", "big"),
        (', decimal = ","', "1.234,50", "big"),
        (', decimal = "."', "25.000", "small"),
        (', decimal = "."', "1,234.50", "big"),
        ("", "25.50", "small"),
        ("", "0.125", "small"),
    ],
)
@pytest.mark.parametrize("call", ["decimal", "double"])
@pytest.mark.slow
async def test_thousands_are_never_taken_for_a_fraction(
    options: str, total: str, target: str | None, call: str
) -> None:
    text = CONFIGURATION.replace("OPTIONS", options).replace("CALL", call)
    async with open_harness(text) as bus:
        await bus.send("orders", f"no;total\n1;{total}\n")
        await bus.settled()
        assert [name for name in ("big", "small") if bus.targets[name].bodies] == ([target] if target else [])


async def test_a_text_in_json_is_read_as_before() -> None:
    text = CONFIGURATION.replace('"csv", delimiter = ";"OPTIONS', '"json"').replace("CALL", "decimal")
    async with open_harness(text) as bus:
        await bus.send("orders", '{"rows": [{"total": "25.000"}]}')
        await bus.settled()
        assert bus.targets["small"].bodies == [b'{"total":25.000}']


@pytest.mark.parametrize(("text", "has_hint"), [("1.234,50", True), ("9,5", True), ("many, more", False)])
def test_a_decimal_comma_is_refused_with_the_option_that_reads_it(text: str, has_hint: bool) -> None:
    with pytest.raises(UnreadableValue) as caught:
        decimal_of_file(FileScope("?"), text)
    assert ('decimal = ","' in str(caught.value)) == has_hint


@pytest.mark.slow
@pytest.mark.parametrize(("total", "target"), [("25.000", None), ("25,000", "small"), ("2500", "big")])
async def test_thousands_that_a_map_has_copied_are_not_taken_for_a_fraction(total: str, target: str | None) -> None:
    text = CONFIGURATION.replace("OPTIONS", "").replace("CALL(body.total)", 'body.total.replace(",", ".")')
    async with open_harness(text.replace("body.total >=", "decimal(body.total) >=")) as bus:
        await bus.send("orders", f"no;total\n1;{total}\n")
        await bus.settled()
        assert [name for name in ("big", "small") if bus.targets[name].bodies] == ([target] if target else [])


GATHERING = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[map.copy]
total = 'body.total'
[map.last]
total = 'decimal(body[size(body) - 1].total)'
[route.orders]
from = { memory = "orders" }
do = [{ read = "csv", delimiter = ";"OPTIONS }, STEPS, { map = "last" }, { write = "json" }]
to = ["erp"]
"""
SPLIT, GATHER, COMMA = '{ split = "rows" }', '{ gather = "split" }', ', decimal = ","'
BY_KEY = '{ gather = "all", until = { count = "1" }, into = "last" }'


@pytest.mark.parametrize(
    ("options", "steps", "total", "expected"),
    [
        (COMMA, [SPLIT, GATHER], "1.234", "1234"),
        (COMMA, [SPLIT, GATHER], "1.234,5", "1234.5"),
        (COMMA, [SPLIT, BY_KEY, BY_KEY.replace("last", "list")], "1.234", "1234"),
        (COMMA, ['{ set = { "body.day" = "1" } }', SPLIT, GATHER], "1.234", "1234"),
        (', decimal = "."', [SPLIT, GATHER], "1.234", "1.234"),
        ("", [SPLIT, GATHER], "1.234", None),
        (COMMA, [SPLIT, '{ map = "copy" }', GATHER], "1.234", "1234"),
        (COMMA, [SPLIT, """{ set = { "body.total" = 'body.total.replace(",", ".")' } }""", GATHER], "1,234", "1.234"),
        (COMMA, [SPLIT, """{ set = { "body.total" = 'body.total.replace(",", ".")' } }""", GATHER], "1,25", "1.25"),
    ],
)
@pytest.mark.slow
@pytest.mark.soak(ci_step=2)
async def test_a_gathered_number_is_right_or_refused_also_after_a_release(
    options: str, steps: list[str], total: str, expected: str | None
) -> None:
    async with open_harness(GATHERING.replace("OPTIONS", options).replace("STEPS", ", ".join(steps))) as bus:
        await bus.send("orders", f"no;total\n1;{total}\n")
        await bus.settled()
        await held_items.release(bus.bus.store, "quarantine", Selection(), OperatorAction(what="test"))
        bus.bus.outbound.wake()
        await bus.settled()
        reasons = [letter.reason for letter in await held_items.found(bus.bus.store, "quarantine")]
        assert bus.targets["erp"].bodies == ([f'{{"total":{expected}}}'.encode()] if expected else [])
        assert ["fraction" in reason for reason in reasons] == ([] if expected else [True])


async def test_copied_thousands_at_the_end_of_a_large_group_are_thousands() -> None:
    steps = f'{SPLIT}, {{ map = "copy" }}, {GATHER}'
    async with open_harness(GATHERING.replace("OPTIONS", COMMA).replace("STEPS", steps)) as bus:
        await bus.send("orders", f"no;total\n1;{'1' * 70_000}\n2;1.234\n")
        await bus.settled()
        assert bus.targets["erp"].bodies == [b'{"total":1234}']


@pytest.mark.slow
@pytest.mark.parametrize(
    ("expression", "total", "expected"),
    [
        ("decimal(body.total)", "1.25", None),
        ("double(body.total)", "0.125", None),
        ('decimal(body.total, ".")', "1.25", "1.25"),
        ('decimal(body.total.replace(",", "."))', "1,25", "1.25"),
        ('decimal(body.total.replace(",", "."))', "1,125", "1.125"),
        ('decimal(body.total) * decimal("1.075")', "2", "2.150"),
        ('decimal("1.25")', "1.25", "1.25"),
    ],
)
async def test_a_decimal_point_is_refused_in_a_file_with_a_comma_but_not_in_a_literal(
    expression: str, total: str, expected: str | None
) -> None:
    async with open_harness(CONFIGURATION.replace("OPTIONS", COMMA).replace("CALL(body.total)", expression)) as bus:
        await bus.send("orders", f"no;total\n1;{total}\n")
        await bus.settled()
        reasons = [letter.reason for letter in await held_items.found(bus.bus.store, "quarantine")]
        assert bus.targets["small"].bodies == ([f'{{"total":{expected}}}'.encode()] if expected else [])
        assert ['decimal(body.total, ".")' in reason for reason in reasons] == ([] if expected else [True])
