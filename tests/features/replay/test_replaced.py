"""A replay leaves out what a newer value has replaced."""

import sqlite3
from contextlib import asynccontextmanager, closing

import pytest
from support.changed_replays import replay, warnings_of_changes

from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import release_held
from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
defaults.owner = "tests@example.org"
[target.db]
sql = "sqlite:///shop.db"
table = "orders"
upsert = "id"
[map.row]
id = 'body.id'
total = '10'
pieces = 'int(body.pieces)'
[route.r]
from = { memory = "r" }
do = [{ read = "csv" }, { split = "rows" }, { map = "row" }, { write = "json" }]
to = ["db"]
"""
IN_PARTS = CONFIG.replace('"rows"', '"rows", size = 50')
SIZES = pytest.mark.parametrize("text", [CONFIG, IN_PARTS], ids=["rows", "parts"])


@asynccontextmanager
async def open_shop(folder, text, *files):
    with closing(sqlite3.connect(folder / "shop.db", isolation_level=None)) as db:
        db.execute("CREATE TABLE orders (id TEXT PRIMARY KEY, total INTEGER, pieces INTEGER CHECK (pieces > 0))")
        async with open_harness(text, folder=folder, real=["db"]) as harness:
            for rows in files:
                await harness.send("r", "\n".join(["id,pieces", *rows.split(), ""]))
                await harness.settled()
            yield harness, db


@SIZES
@pytest.mark.parametrize("files", [("A,2 B,3", "A,1 C,1"), ("A,2 B,3 A,1 C,1",)])
@pytest.mark.parametrize(("fields", "replaced", "total"), [({}, 1, 10), ({"keep_newer": False}, 0, 20)])
async def test_a_corrected_map_does_not_restore_an_amended_order(tmp_path, text, files, fields, replaced, total):
    async with open_shop(tmp_path, text, *files) as (harness, db):
        await harness.apply_config(text.replace("'10'", "'10 * int(body.pieces)'"))
        run = await replay(harness, changed=True, **fields)
        assert (run["phase"], run["note"], run["replaced"], run["left"]) == ("done", "", replaced, 0)
        assert dict(db.execute("SELECT id, total FROM orders")) == {"A": total, "B": 30, "C": 10}


@SIZES
async def test_a_replay_sends_only_the_newest_values(tmp_path, text):
    async with open_shop(tmp_path, text, "A,2 B,3", "A,1") as (harness, db):
        db.execute("DELETE FROM orders")
        assert (await replay(harness))["replaced"] == 1
        assert dict(db.execute("SELECT id, pieces FROM orders")) == {"A": 1, "B": 3}


@pytest.mark.parametrize("request_line", ["PUT /p/{body.id}?shop={body.pieces}", "PUT /p", "PATCH /p/{body.id}"])
async def test_a_change_that_may_be_for_another_record_is_left_out(request_line):
    address = request_line.replace(" ", " http://127.0.0.1:9")
    text = CONFIG.replace('sql = "sqlite:///shop.db"\ntable = "orders"\nupsert = "id"', f'http = "{address}"')
    async with open_harness(text) as harness:
        for shop in (1, 2):
            await harness.send("r", f"id,pieces\nA,{shop}\n")
            await harness.settled()
        await harness.apply_config(text.replace("'10'", "'20'"))
        [warning] = await warnings_of_changes(harness)
        assert f"{harness.targets['db'].taken[0].id} may overwrite a newer value" in warning
        assert warning.endswith("left out")
        await replay(harness, changed=True)
        assert len(harness.targets["db"].bodies) == 3


async def test_a_release_keeps_newer_values_from_dead_and_delivered_items(tmp_path):
    async with open_shop(tmp_path, CONFIG, "A,0", "A,2", "A,1") as (harness, _):
        response = await release_held(create_control_bus(harness.bus), {"kind": "dead", "all": True, "delivered": True})
        assert (len(response.get("outdated", ())), response["released"]) == (2, 1)
