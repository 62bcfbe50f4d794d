"""A last line of totals stays a row, and causes a notice that `foot` ends."""

import pytest
from esb_plugins.formats.xlsx.codec import XlsxCodec
from esb_plugins.formats.xlsx.options import Options

from esb.message.guesses import noting_guesses
from esb.testing.harness import open_harness

ROWS = "sku;name;n\nA1;Nut;10,25\nA2;Bolt;20,25\nA3;Pin;4\n"
LONG = "sku;name;n\n" + "".join(f"A{n};Nut;{n}\n" for n in range(300))
CONFIG = """
esb = 2
[bus]
[defaults]
owner = "tests@example.org"
[target.db]
sql = "sqlite:///shop.db"
table = "stock"
[route.stock]
from = { memory = "stock" }
do = [{ read = "csv", delimiter = ";"FOOT }, SPLIT{ write = "json" }]
to = ["db"]
"""


async def notices(text, split="", foot=""):
    async with open_harness(CONFIG.replace("SPLIT", split).replace("FOOT", foot)) as harness:
        await harness.send("stock", text)
        await harness.settled()
        return [problem.hint for _, problem in harness.bus.notices.list_open()]


@pytest.mark.parametrize("split", ["", '{ split = "rows" }, ', '{ split = "rows", size = 50 }, '])
async def test_totals_cause_a_notice_in_each_way_of_reading(split):
    (hint,) = await notices(ROWS + ";Summe;34,50\n;;\n", split)
    assert "foot = 1" in hint


@pytest.mark.parametrize("foot", [0, 1])
async def test_foot_ends_the_notice(foot):
    assert await notices(ROWS + ";Summe;34,50\n", foot=f", foot = {foot}") == []


@pytest.mark.parametrize(
    ("text", "is_totals"),
    [
        (ROWS + "Total;;99", True),
        (ROWS + "Grand total:;EUR;1.234,50", True),
        (ROWS + ";;34,5", True),
        (ROWS + "All stores;-;34,50", True),
        (ROWS + "Total of store 12;;34,50", True),
        (ROWS + "99;3;", True),
        ("sku;n\nA1;5\nA2;7\nA3;1\nEND;3", True),
        (LONG + ";;44850", True),
        (LONG, False),
        (LONG + "ABC;;500", False),
        (ROWS + "A4;Total care;34,50", False),
        (ROWS + "A4;;34,50", False),
        ("name;pos;note\nAnn;1;x\nBob;2;y\nCy;3;", False),
        ("kind;n\nstart;1\nend;2\nstart;3\nend;4", False),
    ],
)
async def test_which_last_lines_look_like_totals(text, is_totals):
    assert len(await notices(text)) == is_totals


@pytest.mark.parametrize(("foot", "count"), [(None, 1), (0, 0), (1, 0)])
def test_a_workbook_has_the_same_notice(foot, count):
    rows = [{"sku": "A1", "n": 5}, {"sku": "A2", "n": 7}, {"sku": None, "n": 12}]
    body, found = XlsxCodec(Options()).encode({"rows": rows}), []
    with noting_guesses(found.append):
        XlsxCodec(Options(foot=foot)).decode(body)
    assert len(found) == count
