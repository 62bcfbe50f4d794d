"""The notices for formulas in written cells, and for a file with the wrong decimal mark."""

import json

import pytest

from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
memory = "out"
[map.row]
weight = 'decimal(body.weight)'
[route.r]
from = { memory = "r" }
do = [STEPS]
to = ["out"]
"""


async def list_notices(steps, *bodies):
    """Whether each notice is a problem, with its text."""
    async with open_harness(CONFIG.replace("STEPS", steps)) as harness:
        for body in bodies:
            await harness.send("r", body)
            await harness.advance(1)
        return [(not made.guess.is_information, it.message) for made, it in harness.bus.notices.list_open()]


@pytest.mark.parametrize(
    ("cells", "option", "problems"),
    [
        (["=1+1"], "", [True]),
        (["-2+3+cmd|' /C calc'!A0"], "", [True]),
        (["@SUM(A1)"], "", [True]),
        (["@anna", "- one item", "=====", "+49 30 1234 (office)"], "", [False]),
        (["-5", "-1.234,50", "+49 (30) 123-45", "-", "a=b", "\tword"], "", []),
        (["=1+1"], ', formula = "text"', []),
        (["=1+1"], ', formula = "keep"', []),
    ],
)
async def test_a_formula_gives_a_notice_unless_the_option_is_stated(cells, option, problems):
    steps = f'{{ read = "json" }}, {{ write = "csv"{option} }}'
    found = await list_notices(steps, json.dumps([{"note": cell} for cell in cells]))
    assert [is_problem for is_problem, _ in found] == problems


@pytest.mark.parametrize("types", ["", ', types = { weight = "decimal" }'])
@pytest.mark.parametrize(
    ("mark", "files", "count"),
    [(",", ["9.99 1.125"], 1), (",", ["1.125 0.750"], 1), (".", ["1,125 9,99"], 1), (",", ["9.99 1,5", "1.125 2"], 0)],
)
async def test_thousands_beside_fractions_with_the_same_mark_are_a_problem(types, mark, files, count):
    steps = f"""{{ read = "csv", delimiter = ";", decimal = "{mark}"{types} }}, {{ split = "rows" }},
    {{ map = "row" }}, {{ write = "json" }}"""
    bodies = ["sku;weight\n" + "".join(f"A;{cell}\n" for cell in file.split()) for file in files]
    assert [(it, "weight" in text) for it, text in await list_notices(steps, *bodies)] == count * [(True, True)]
