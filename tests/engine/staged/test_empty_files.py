"""A file without rows is no success for a route that updates records, unless such files are usual there."""

import pytest
from support.servers.databases import sqlite_file

from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import find_endpoint
from esb.testing.harness import open_harness

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.db]
sql = "{url}"
table = "prices"
{way}
[route.prices]
from = {{ memory = "prices" }}
do = [{{ read = "{format}" }}, {split}{{ write = "json" }}]
to = ["db"]
"""
UPSERT = 'upsert = "sku"'
ROWS = "sku,n\nA,1\nB,2\n"
HEADER = "sku,n\n"


def open_shop(folder, way=UPSERT, format="csv", split='{ split = "rows" }'):
    database = sqlite_file(folder / "shop.db")
    database.run("CREATE TABLE IF NOT EXISTS prices (sku text UNIQUE ON CONFLICT REPLACE, n integer)")
    text = CONFIG.format(url=database.url, way=way, format=format, split=split and f"{split}, ")
    return open_harness(text, folder=folder, real=("db",))


async def call(harness, method, path, **fields):
    return await find_endpoint(method, path).handler(create_control_bus(harness.bus), fields)


async def night(harness, text, *, is_file=True):
    about = {"name": "prices.csv", "path": "in/prices.csv", "size": len(text)} if is_file else {}
    accepted = await harness.send("prices", text, about=about)
    await harness.settled()
    return await call(harness, "GET", "/messages/{id}", id=accepted.id)


async def held_nights(harness, *texts, is_file=True):
    return [(await night(harness, text, is_file=is_file))["state"] == "quarantined" for text in texts]


@pytest.mark.parametrize(
    ("format", "split", "rows", "empty"),
    [
        ("csv", '{ split = "rows" }', ROWS, HEADER),
        ("csv", '{ split = "rows", size = 500 }', ROWS, HEADER),
        ("json", '{ split = "body" }', '[{"sku": "A", "n": 1}]', "[]"),
        ("xml", '{ split = "body.L.Row" }', "<L><Row><sku>A</sku><n>1</n></Row></L>", "<L/>"),
        ("csv", "", ROWS, HEADER),
        ("json", "", '[{"sku": "A", "n": 1}]', "[]"),
    ],
    ids=["csv", "parts", "json", "xml", "csv without split", "json without split"],
)
@pytest.mark.soak(ci_step=5)
async def test_a_file_without_rows_after_files_with_rows_is_held_each_time(tmp_path, format, split, rows, empty):
    async with open_shop(tmp_path, format=format, split=split) as harness:
        assert await held_nights(harness, rows, empty, empty, rows, empty) == [False, True, True, False, True]


@pytest.mark.parametrize(("split", "state"), [('{ split = "rows" }', "split"), ("", "done")])
async def test_an_operator_accepts_files_without_rows_once(tmp_path, split, state):
    async with open_shop(tmp_path, split=split) as harness:
        await night(harness, ROWS)
        held = await night(harness, HEADER)
        assert "send this one anyway" in held["reason"]
        await call(harness, "POST", "/waive", ids=[held["id"]], rule="has_rows", reason="it lists only changes")
        await harness.settled()
        assert (await call(harness, "GET", "/messages/{id}", id=held["id"]))["state"] == state
        assert await held_nights(harness, ROWS, HEADER) == [False, False]


@pytest.mark.parametrize(
    ("way", "texts", "is_file"),
    [(UPSERT, [HEADER, ROWS, HEADER], True), ("", [ROWS, HEADER], True), (UPSERT, [ROWS, HEADER], False)],
    ids=["from the start", "insert", "no file"],
)
async def test_a_list_without_rows_is_not_held_where_it_is_usual(tmp_path, way, texts, is_file):
    async with open_shop(tmp_path, way) as harness:
        assert not any(await held_nights(harness, *texts, is_file=is_file))
