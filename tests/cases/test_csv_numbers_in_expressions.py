"""`decimal(x)` reads the numbers of a CSV file as `types` does."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from esb.expressions.file_numbers import decimal_of_file
from esb.expressions.operators import UnreadableValue
from esb.testing.harness import open_harness

CONFIGURATION = """
esb = 1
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
        decimal_of_file(SimpleNamespace(decimal_mark="?"), text)
    assert ('decimal = ","' in str(caught.value)) == has_hint


@pytest.mark.parametrize(("total", "target"), [("25.000", None), ("25,000", "small"), ("2500", "big")])
async def test_thousands_that_a_map_has_copied_are_not_taken_for_a_fraction(total: str, target: str | None) -> None:
    text = CONFIGURATION.replace("OPTIONS", "").replace("CALL(body.total)", 'body.total.replace(",", ".")')
    async with open_harness(text.replace("body.total >=", "decimal(body.total) >=")) as bus:
        await bus.send("orders", f"no;total\n1;{total}\n")
        await bus.settled()
        assert [name for name in ("big", "small") if bus.targets[name].bodies] == ([target] if target else [])
