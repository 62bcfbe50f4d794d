"""The parts of many rows in a store that is opened again: one of a release up to 1.0, or one of a stopped bus."""

import sqlite3
from contextlib import closing

from msgspec.structs import replace

from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import find_endpoint
from esb.cli.offline_store import call_stores
from esb.config.loader import load
from esb.engine.store.outbox.rows import pack, read_params
from esb.message.csv.joined_rows import DeliveryRows
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness, write_config

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.db]
sql = "sqlite:///shop.db"
table = "stock"
id_column = "delivery_id"
[route.stock]
from = { memory = "stock" }
do = [{ read = "csv" }, { split = "rows", size = 3, keys = { n = "{body.n}" } }, { write = "json" }]
to = ["db"]
"""
AS_ONE_ROW = """UPDATE account SET n = n / 3 WHERE book = 'deliveries' OR entry IN ('made part', 'done');
INSERT INTO account SELECT 'joined messages', name, hour, entry, 2 FROM account WHERE entry = 'done';
INSERT INTO account SELECT 'joined deliveries', name, hour, 'stock', 2 FROM account WHERE entry = 'delivered';
UPDATE waiting SET rows = rows / 3; DELETE FROM joined; UPDATE node SET has_older_parts = 1"""
IN_ONE_LINE = """UPDATE delivery SET order_key = '=*', seq = id, line = 1;
UPDATE delivery SET due = NULL WHERE id > (SELECT min(id) FROM delivery)"""


def make_older(store):
    """Gives the parts of a store the form of 1.0. The second row of the waiting one has left its delivery."""
    with closing(sqlite3.connect(store)) as db:
        for row, state, packed in db.execute("SELECT id, state, params FROM delivery").fetchall():
            params = read_params(packed)
            rows = replace(DeliveryRows.of(params.values), stride=0, left=(1,) if state == "due" else ())
            params = replace(params, values=rows.added_to(params.values))
            db.execute("UPDATE delivery SET params = ? WHERE id = ?", (pack(params), row))
        db.executescript(AS_ONE_ROW)


def open_shop(folder, text=CONFIG):
    with closing(sqlite3.connect(folder / "shop.db")) as db:
        db.execute("CREATE TABLE IF NOT EXISTS stock (n TEXT, delivery_id TEXT UNIQUE)")
    registry = load_plugins()
    config = load(write_config(folder, text, {}), registry)
    return open_config_harness(config, registry, folder, real=["db"])


async def ask(harness, method, path, **fields):
    fields |= {"actor": "ada", "reason": "a test"} if method == "POST" else {}
    return await find_endpoint(method, path).run(create_control_bus(harness.bus), fields)


async def test_waiting_rows_keep_their_ids_and_finished_ones_are_counted_and_found(tmp_path):
    async with open_shop(tmp_path) as harness:
        await harness.send("stock", "n\n1\n2\n3\n")
        await harness.settled()
        await ask(harness, "POST", "/pause", scope="target", name="db")
        waiting = await harness.send("stock", "n\n4\n5\n6\n")
        await harness.settled()
        store = harness.bus.store.folder / "esb.db"
    make_older(store)
    async with open_shop(tmp_path) as harness:
        await ask(harness, "POST", "/resume", scope="target", name="db")
        await harness.settled()
        (found,) = (await ask(harness, "GET", "/messages", key="n=2"))["messages"]
        (target,) = (await ask(harness, "GET", "/status"))["targets"]
        assert (found["keys"], found["state"], target["delivered"]) == ({"n": "2"}, "done", 5)
    with closing(sqlite3.connect(tmp_path / "shop.db")) as db:
        sent = db.execute("SELECT n, delivery_id FROM stock WHERE n > '3' ORDER BY n").fetchall()
    assert sent == [("4", f"{waiting.id}.db/1"), ("6", f"{waiting.id}.db/3")]


async def test_waiting_rows_of_an_ordered_target_arrive_in_their_order(tmp_path):
    text = CONFIG.replace("[route.stock]", 'order_by = "all"\n[route.stock]')
    async with open_shop(tmp_path) as harness:
        await ask(harness, "POST", "/pause", scope="target", name="db")
        await harness.send("stock", "n\n1\n2\n3\n4\n5\n6\n")
        await harness.settled()
        store = harness.bus.store.folder / "esb.db"
    make_older(store)
    with closing(sqlite3.connect(store)) as db:
        db.executescript(IN_ONE_LINE)
    async with open_shop(tmp_path, text):
        pass  # the invariants are checked while the divided rows wait
    async with open_shop(tmp_path, text) as harness:
        await ask(harness, "POST", "/resume", scope="target", name="db")
        await harness.settled()
    with closing(sqlite3.connect(tmp_path / "shop.db")) as db:
        assert [n for (n,) in db.execute("SELECT n FROM stock ORDER BY rowid")] == ["1", "3", "4", "6"]


async def test_a_stopped_bus_shows_a_single_row_of_a_part(tmp_path):
    async with open_shop(tmp_path) as harness:
        await harness.send("stock", "n\n1\n2\n3\n")
        await harness.settled()
    config = load(tmp_path / "routes.toml", load_plugins())
    (found,) = (await call_stores(config, "GET", "/messages", {"key": "n=2"}))["messages"]
    shown = await call_stores(config, "GET", "/messages/{id}", {"id": found["id"], "body": True})
    assert (found["keys"], shown["body"]["text"]) == ({"n": "2"}, "n\n2\n")
