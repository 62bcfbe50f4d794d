"""A replay of changes corrects a partial write, unless that may undo a later write to its record."""

import json
import sqlite3
from contextlib import closing

import pytest
from support.changed_replays import replay, warnings_of_changes

from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
defaults.owner = "tests@example.org"
[route.r]
from = { memory = "r" }
do = [
    { read = "json" },
    { split = "body" },
    { set = { "body.price" = "10" }, if = "has(body.price)" },
    { write = "json" },
]
to = ["shop"]
[target.shop]
"""
PATCH = CONFIG + 'http = "PATCH http://127.0.0.1:9/articles/{body.id}"'
UPSERT = CONFIG + 'sql = "sqlite:///shop.db"\ntable = "articles"\nupsert = "id"'
IN_PARTS = UPSERT.replace('split = "body"', 'split = "body", size = 50')
PRICE = {"id": "A", "price": 1, "unit": "kg"}
STOCK = {"id": "A", "stock": 5, "unit": "kg"}
OTHER = {"id": "B", "stock": 1, "unit": "m"}


async def correct_price(harness, config, lists):
    """Sends the lists with a wrong price, and replays the changes. Returns the warnings of the preview, and the run."""
    for rows in lists:
        await harness.send("r", json.dumps(rows))
        await harness.settled()
    await harness.apply_config(config.replace('"10"', '"20"'))
    return await warnings_of_changes(harness), await replay(harness, changed=True)


@pytest.mark.parametrize(("later", "left_out"), [({"stock": 5}, 0), ({"gross": 30, "unit": "kg"}, 1)])
async def test_a_patch_is_corrected_unless_a_later_one_shares_a_field(later, left_out):
    async with open_harness(PATCH) as harness:
        warnings, run = await correct_price(harness, PATCH, [[PRICE], [{"id": "A", **later}]])
        assert len(warnings) == bool(run["note"]) == left_out
        assert len(harness.targets["shop"].bodies) == 3 - left_out


@pytest.mark.parametrize("config", [pytest.param(UPSERT, marks=pytest.mark.soak), IN_PARTS], ids=["rows", "parts"])
@pytest.mark.parametrize(
    ("lists", "price", "unit"),
    [
        ([[PRICE, OTHER], [STOCK, OTHER]], 20, "kg"),
        ([[PRICE, STOCK]], 20, "kg"),
        ([[PRICE], [STOCK, {**STOCK, "unit": "g"}]], 10, "g"),
        ([[PRICE], [STOCK], [{"id": "A", "UNIT": None}]], 10, None),
    ],
)
async def test_an_upsert_is_corrected_if_later_ones_agree_in_the_shared_columns(tmp_path, config, lists, price, unit):
    with closing(sqlite3.connect(tmp_path / "shop.db", isolation_level=None)) as db:
        db.execute("CREATE TABLE articles (id TEXT PRIMARY KEY, price INTEGER, unit TEXT, stock INTEGER)")
        async with open_harness(config, folder=tmp_path, real=["shop"]) as harness:
            warnings, run = await correct_price(harness, config, lists)
        assert db.execute("SELECT price, unit, stock FROM articles WHERE id = 'A'").fetchone() == (price, unit, 5)
        assert len(warnings) == bool(run["note"]) == (price == 10)
