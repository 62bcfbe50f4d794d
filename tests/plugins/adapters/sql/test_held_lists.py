"""A row with a value of the wrong type keeps its key in a whole list, and a held list says what to do with it."""

import json

import pytest
from support.servers.databases import sqlite_file
from support.workbooks import workbook

from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import find_endpoint
from esb.testing.harness import open_harness

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.db]
sql = "URL"
table = "prices"
upsert = "sku"
replace = "all"
[map.price]
sku = 'KEY'
n = 'body.N'
[route.r]
from = { memory = "r" }
do = [{ READ }, { split = "PATH" }, MAP { write = "json" }]
to = ["db"]
"""
CSV = 'read = "csv", types = { N = "int", Sku = "int" }'

pytestmark = pytest.mark.slow


def as_csv(rows):
    return "".join(f"{n},{sku}\n" for n, sku in [("N", "Sku"), *rows])


def as_xml(rows):
    return "<L>" + "".join(f"<Sku><N>{n}</N><Sku>{sku}</Sku></Sku>" for n, sku in rows) + "</L>"


FORMATS = {
    "csv": (CSV, "rows", as_csv),
    "xlsx": (CSV.replace("csv", "xlsx"), "rows", lambda rows: workbook([["N", "Sku"], *map(list, rows)])),
    "json": (CSV.replace("csv", "json"), "body", lambda rows: json.dumps([{"N": n, "Sku": sku} for n, sku in rows])),
    "xml": ('read = "xml", types = { "L.Sku.N" = "int", "L.Sku.Sku" = "int" }', "body.L.Sku", as_xml),
}


@pytest.fixture
def db(tmp_path):
    server = sqlite_file(tmp_path / "shop.db")
    server.run(
        "CREATE TABLE prices (sku text PRIMARY KEY, n integer); INSERT INTO prices VALUES (1, 0), (2, 0), (3, 0)"
    )
    return server


def open_shop(folder, db, read=CSV, path="rows", key="string(body.Sku)"):
    text = CONFIG.replace("URL", db.url).replace("READ", read).replace("PATH", path).replace("KEY", key or "1")
    return open_harness(text.replace("MAP", '{ map = "price" },' if key else ""), folder=folder, real=("db",))


async def get(harness, path, **fields):
    return await find_endpoint("GET", path).handler(create_control_bus(harness.bus), fields)


async def send(harness, body):
    accepted = await harness.send("r", body)
    await harness.settled()
    return await get(harness, "/messages/{id}", id=accepted.id)


def rows_of(db):
    return db.run("SELECT sku, n FROM prices ORDER BY sku")


@pytest.mark.parametrize("key", ["string(body.Sku)", ""], ids=["map", "as read"])
@pytest.mark.parametrize("format", FORMATS)
async def test_a_wrong_type_in_another_column_leaves_the_key_known(tmp_path, db, format, key):
    read, path, write = FORMATS[format]
    async with open_shop(tmp_path, db, read, path, key) as harness:
        message = await send(harness, write([("on request", "02"), ("5", "1")]))  # only its type makes 2 of "02"
        assert (rows_of(db), message["state"], message["rows"]["held"]) == (["1|5", "2|0"], "done", 1)


@pytest.mark.parametrize("format", FORMATS)
async def test_a_wrong_type_in_the_key_too_deletes_nothing(tmp_path, db, format):
    read, path, write = FORMATS[format]
    async with open_shop(tmp_path, db, read, path) as harness:
        message = await send(harness, write([("on request", "2x"), ("5", "1")]))
        assert (rows_of(db), message["state"]) == (["1|5", "2|0", "3|0"], "dead")


@pytest.mark.parametrize(
    ("options", "key", "row"),
    [
        ("", "string(body.Sku)", "x,9,2"),
        (', short = "pad"', "string(body.Sku == null ? 9 : body.Sku)", "x"),
        ("", 'string(body["S" + "ku"])', "x,02"),
    ],
    ids=["shifted", "missing", "computed name"],
)
async def test_a_key_that_may_be_wrong_deletes_nothing_and_asks_for_the_corrected_list(tmp_path, db, options, key, row):
    async with open_shop(tmp_path, db, CSV + options, key=key) as harness:
        message = await send(harness, f"N,Sku\n{row}\n5,1\n")
        assert rows_of(db) == ["1|5", "2|0", "3|0"]
        assert message["next"].startswith(
            f"send the corrected list, then discard this one: esb held discard {message['id']}.db --why"
        )
        assert "replay" not in message["next"]


async def test_a_list_of_only_a_header_has_an_account_and_is_first_offered_for_discarding(tmp_path, db):
    async with open_shop(tmp_path, db) as harness:
        message = await send(harness, "N,Sku\n")
        name = f"{message['id']}.db"
        assert (message["rows"]["read"], message["rows"]["read_to_end"]) == (0, True)
        assert {message["next"], message["deliveries"][0]["waits"]["do"]} == {
            f"to keep the rows of the table, discard it: esb held discard {name} --why REASON; "
            f"or to delete the rows that the list lacks, send it anyway: esb held release {name}"
        }


async def test_the_state_parked_finds_parked_messages_and_those_with_a_parked_delivery(tmp_path, db):
    async with open_shop(
        tmp_path, db, CSV, 'rows" }, { keep = "1 / body.N >= 0", reason = "none", bad = "park'
    ) as harness:
        whole = await send(harness, "N,Sku\n")
        await send(harness, as_csv([(0, 1), (5, 2), (5, 3)]))
        found = (await get(harness, "/messages", state="parked"))["messages"]
        assert [(it["state"], it["id"] == whole["id"]) for it in found] == [("unmatched", False), ("open", True)]
