"""Files go into two tables in parts of many rows, while workers and nodes are killed and a person looks at rows."""

import asyncio
import sqlite3
from contextlib import AsyncExitStack, closing
from uuid import uuid4

import pytest
from support.bus_process import ESB, BusProcess, release_until
from support.waiting import until

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
[bus]
name = "{name}"
{group}
[defaults]
owner = "tests@example.org"
[target.sales]
sql = "sqlite:///{database}"
table = "sales"
id_column = "delivery_id"
[target.stock]
sql = "sqlite:///{database}"
table = "stock"
upsert = "sku"
[map.sale]
sku = 'body.sku'
n = 'int(body.n)'
[route.sales]
from = {{ file = "in", match = "*.csv", settled = "0s", every = "100ms" }}
do = [{{ read = "csv" }}, {{ split = "rows", size = 100, keys = {{ n = "{{body.n}}" }} }}, {{ map = "sale" }}, {{ write = "json" }}]
once_for = "12h"
to = ["sales", "stock"]
"""
# No other column is unique, so that a row which is sent under a second ID shows twice.
TABLES = """PRAGMA journal_mode = WAL;
CREATE TABLE sales (sku TEXT, n INTEGER CHECK (n % 500 <> 77), delivery_id TEXT UNIQUE);
CREATE TABLE stock (sku TEXT PRIMARY KEY, n INTEGER)"""
SKUS = 700
SIZES = [(2000, 1), pytest.param(60_000, 6, marks=pytest.mark.soak)]


class Shop:
    def __init__(self, folder, rows):
        self.database = folder / "shop.db"
        self.rows = rows
        with closing(sqlite3.connect(self.database)) as db:
            db.executescript(TABLES)

    def configure(self, bus, name, group=""):
        (bus.folder / "in").mkdir(parents=True)
        bus.table.write_text(CONFIG.format(name=name, group=group, database=self.database))

    def drop_file(self, bus):
        file = bus.folder / "in" / "sales.tmp"
        file.write_text("sku,n\n" + "".join(f"A{n % SKUS},{n}\n" for n in range(self.rows)))
        file.rename(file.with_suffix(".csv"))

    def select(self, query):
        with closing(sqlite3.connect(self.database, timeout=60)) as db:
            return db.execute(query).fetchall()

    def count_sales(self):
        return self.select("SELECT count(*) FROM sales")[0][0]

    async def load_with_kills(self, origin, victims):
        self.drop_file(origin)
        for number, victim in enumerate(victims):
            wanted = 1 + number * self.rows // (2 * len(victims))
            await until(lambda wanted=wanted: self.count_sales() >= wanted, str(origin.log), seconds=120)
            await origin.ask(f"/search?q=n%3D{wanted + 250}")
            victim.kill()
            victim.start()
            await victim.ready()

        async def has_ended():
            _, status = await origin.ask("/status")
            return [route["open"] for route in status["routes"]] == [0]

        await release_until(origin, has_ended, pause=0.2)
        assert await origin.balanced()
        self.check()

    def check(self):
        good = [(n,) for n in range(self.rows) if n % 500 != 77]
        assert self.select("SELECT n FROM sales ORDER BY n") == good
        assert self.select("SELECT n FROM stock ORDER BY n") == [(n,) for n in range(self.rows - SKUS, self.rows)]


def count_parts(bus):
    counts = []
    for file in bus.folder.glob("var/**/esb.db"):
        with closing(sqlite3.connect(f"file:{file}?mode=ro", uri=True, timeout=60)) as db:
            counts += db.execute("SELECT count(*) FROM joined").fetchone()
    return sum(counts)


@pytest.mark.parametrize(("rows", "kills"), SIZES)
async def test_killed_workers_lose_no_row_and_keep_the_order_of_its_key_r13(tmp_path, rows, kills):
    shop = Shop(tmp_path, rows)
    folder = tmp_path / "bus"
    bus = BusProcess(folder, [*ESB, "run", "-f", str(folder / "routes.toml"), "--workers", "2"])
    shop.configure(bus, "shop")
    async with bus.running():
        await shop.load_with_kills(bus, [bus] * kills)
        assert await asyncio.to_thread(count_parts, bus)


@pytest.mark.parametrize(("rows", "kills"), SIZES)
async def test_killed_nodes_lose_no_row_and_keep_the_order_of_its_key_r23(broker, tmp_path, rows, kills):
    shop = Shop(tmp_path, rows)
    name = f"g{uuid4().hex[:8]}"
    one, two = nodes = [BusProcess(tmp_path / node, env={"ESB_NODE": node}) for node in ("one", "two")]
    async with AsyncExitStack() as stack:
        for node in nodes:
            shop.configure(node, name, f'broker = "amqp://127.0.0.1:{broker.port}"\nhomes = false')
            await stack.enter_async_context(node.running())
        await shop.load_with_kills(one, [one, two] * kills)
        assert await asyncio.to_thread(count_parts, one)
