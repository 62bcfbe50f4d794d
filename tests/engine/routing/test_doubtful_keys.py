"""A message is held if it may have found a wrong key, missed its own, or lost a fraction."""

import json
from typing import Any

import pytest

from esb.testing.harness import open_harness

CONFIG = """esb = 2
defaults.owner = "tests"
target.out.memory = "out"
target.rest.memory = "rest"
lookup.names = {{ csv = "names.csv", key = "no", value = "name" }}
decision.rules = {{ csv = "rules.csv", when = {{ no = '{value}' }} }}
[route.r]
from.memory = "in"
do = [{{ read = "json" }}, {steps}{{ write = "json" }}]
{to}
"""
KEYS = ("1.1", "19", "12000", "DE", "m", "M", "4.00638E+12")
CELLS = (*KEYS, "(starts with) SW1 | x | X")
FILES = {
    "lookups/names.csv": "no,name\n" + "".join(f"{key},found\n" for key in KEYS),
    "lookups/rules.csv": "no,name\n" + "".join(f"{key},found\n" for key in CELLS) + ",other\n",
    "lookups/keys.csv": "key,to\n" + "".join(f"{key},out\n" for key in KEYS),
    "lookups/rows.csv": "no,to\n" + "".join(f"{key},out\n" for key in CELLS) + ",rest\n",
}
OUT = 'to = ["out"]'
CODES = json.dumps(dict.fromkeys(KEYS, "found"))
SEARCHES = {
    "lookup": ("""{ set = { "body.x" = 'lookup("names", VALUE, "other")' } }, """, OUT),
    "enrich": ("""{ enrich = "names", with = "{VALUE}", into = "body.x", default = "other" }, """, OUT),
    "translate": (f"""{{ set = {{ "body.x" = 'translate(VALUE, {CODES}, "other")' }} }}, """, OUT),
    "decide": ('{ decide = "rules", into = "body.x" }, ', OUT),
    "routing by on": ("", "cases = { table = 'keys.csv', on = 'VALUE', otherwise = { to = ['rest'] } }"),
    "routing by when": ("", "cases = { table = 'rows.csv', when = { no = 'VALUE' } }"),
}


async def outcomes(steps: str, to: str, value: str, *sent: Any) -> list[str]:
    """Says for each sent value whether it is "held", "found", or takes the "other" way."""
    config = CONFIG.format(steps=steps.replace("VALUE", value), to=to.replace("VALUE", value), value=value)
    results = []
    async with open_harness(config, files=FILES) as bus:
        out = bus.targets["out"]
        rest = bus.targets["rest"]
        for item in sent:
            before = len(out.bodies), len(rest.bodies)
            await bus.send("r", json.dumps({"no": item}))
            await bus.settled()
            if (len(out.bodies), len(rest.bodies)) == before:
                results.append("held")
            else:
                results.append("other" if len(rest.bodies) > before[1] or b"other" in out.bodies[-1] else "found")
    return results


@pytest.mark.parametrize("search", SEARCHES)
@pytest.mark.soak(ci_step=5)
async def test_a_fraction_with_other_zeros_is_held_until_a_type_decides(search: str) -> None:
    found = await outcomes(*SEARCHES[search], "body.no", "1.10", "12E3", "1.9E+1", "19.00", "19.000", 1.1, "1.2")
    assert found == ["held", "held", "found", "found", "found", "found", "other"]
    assert await outcomes(*SEARCHES[search], "dyn(decimal(body.no))", "1.10") == ["found"]


@pytest.mark.parametrize("search", SEARCHES)
@pytest.mark.soak(ci_step=5)
async def test_a_key_that_is_nearly_found_is_held_and_an_unknown_one_is_not(search: str) -> None:
    held = ["de", " De", "4006381333931", 4006381333931]
    found = await outcomes(*SEARCHES[search], "body.no", *held, "DE", "m", "M", "fr", "5006381333931")
    assert found == ["held"] * len(held) + ["found"] * 3 + ["other"] * 2
    assert await outcomes(*SEARCHES[search], "upper(body.no)", "de") == ["found"]


@pytest.mark.parametrize("search", ["decide", "routing by when"])
async def test_a_prefix_in_another_letter_case_is_held(search: str) -> None:
    found = await outcomes(*SEARCHES[search], "body.no", "sw1a 1aa", "SW1a 1aa", "x7", "X7", "sw2 1aa")
    assert found == ["held", "found", "found", "found", "other"]


@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        ("{ map = 'm', each = 'body.no', by = 'item.k' }, { split = 'body' }", "held"),
        ("{ map = 'm', each = 'body.no', by = ['item.k', 'item.e'] }, { split = 'body' }", "held"),
        ("{ set = { 'body.g' = 'body.no.groupBy(x, x.k).values()' } }, { split = 'body.g' }", "held"),
        ("{ set = { 'body.g' = 'body.no.distinctBy(x, x.k)' } }, { split = 'body.g' }", "held"),
        ("{ map = 'm', each = 'body.no', by = 'item.k' }", "found"),
        ("{ map = 'm', each = 'body.no', by = ['item.k', 'item.n'] }, { split = 'body' }", "found"),
        ("""{ map = 'm', each = 'body.no', by = 'default(item.k, "")' }, { split = 'body' }""", "found"),
        ("{ set = { 'body.g' = 'size(body.no.groupBy(x, x.k))' } }, { split = 'body.no' }", "found"),
    ],
)
@pytest.mark.soak(ci_step=3)
async def test_items_without_a_key_are_held_only_if_they_become_one_message(steps: str, expected: str) -> None:
    items = [{"k": key, "n": 1, "e": ""} for key in ("", "A", "A", None)]
    to = f"{OUT}\n[map.m]\ncount = 'size(group)'"
    assert await outcomes(f"{steps}, ", to, "1", items, items[1:3]) == [expected, "found"]


async def test_int_holds_the_fraction_of_a_field_and_cuts_that_of_a_calculation() -> None:
    steps = """{ set = { "body.x" = 'VALUE' } }, """
    assert await outcomes(steps, OUT, "int(body.no)", 2.5, 2.0, 2) == ["held", "found", "found"]
    assert await outcomes(steps, OUT, "int(default(body.no, 0))", 2.5) == ["held"]
    assert await outcomes(steps, OUT, "[int(body.no * 1.5), int(body.no / 2), int(math.trunc(body.no))]", 2.5) == [
        "found"
    ]
