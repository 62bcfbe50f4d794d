"""An empty `filter(...)[0]`, or a selector without a match, names the values that were looked for."""

import json

import pytest
from support.message_outcomes import fate

from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
[bus]
hide = ["email"]
[defaults]
owner = "tests@example.org"
[target.out]
memory = "out"
[route.orders]
from = { memory = "in" }
do = [{ read = "json" }, { map = "sale" }, { write = "json" }]
to = ["out"]
[map.sale]
"let lines" = { each = 'body.lines', map = "line" }
lines = 'lines'
[map.line]
"let p" = 'body.all.filter(p, CONDITION)[0]'
product = 'p.id'
"""
LINE = {"sku": "X-9", "n": 7, "email": "ann@example.org", "iban": "DE02120300000000202051"}


@pytest.mark.parametrize(
    ("condition", "named"),
    [
        ("p.code == item.sku", 'item.sku = "X-9"'),
        ('p.code == item["sku"] && p.id > item.n', 'item.sku = "X-9", item.n = "7"'),
        ("p.code == item.iban", "item.iban = ***"),
        ("p.code == item.email", "item.email = "),
    ],
)
async def test_the_reason_names_the_value_unless_it_is_hidden(condition: str, named: str) -> None:
    async with open_harness(CONFIG.replace("CONDITION", condition)) as bus:
        accepted = await bus.send("orders", json.dumps({"all": [{"id": 1, "code": "A"}], "lines": [LINE]}))
        await bus.settled()
        _, reason = await fate(bus, accepted.id)
        assert f"is missing: nothing matches {named}" in reason
        assert "ann@" not in reason


@pytest.mark.parametrize(
    ("product", "named"),
    [
        ("body.all[code=item.sku].id", 'body.all[code=item.sku] is missing: nothing matches item.sku = "X-9"'),
        ("body.all[code=(item.iban)].id", "body.all[code=(item.iban)] is missing: nothing matches item.iban = ***"),
        ("article.id", "article is missing"),
    ],
)
async def test_a_selector_without_a_match_is_named_with_its_field_of_the_map(product: str, named: str) -> None:
    line = f"""[map.line]\n"let article" = 'body.all[code=item.sku]'\nproduct = '{product}'\nid = 'article.id'"""
    async with open_harness(CONFIG.partition("[map.line]")[0] + line) as bus:
        accepted = await bus.send("orders", json.dumps({"all": [{"id": 1, "code": "A"}], "lines": [LINE]}))
        await bus.settled()
        assert (await fate(bus, accepted.id))[1].partition(". Write default(")[0] == f"map.line.product: {named}"
