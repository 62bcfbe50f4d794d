"""Files go into tables or a queue in parts of many rows, while workers and nodes are killed and a person looks at rows."""

import asyncio
import json
import sqlite3
from collections import defaultdict
from contextlib import AsyncExitStack, closing
from uuid import uuid4

import pytest
from support.amqp_bus import channel, publish, waiting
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


TO_QUEUE = """esb = 2
[bus]
name = "{queue}"
{group}
[defaults]
owner = "tests@example.org"
[target.out]
amqp = "amqp://127.0.0.1:{port}/"
routing_key = "{queue}"
safe_to_repeat = true
[map.sale]
n = 'int(body.n)'
[route.sales]
from = {{ file = "{inbox}", match = "*.csv", settled = "0s", every = "100ms" }}
do = [{{ read = "csv" }}, {{ split = "rows", size = 100, once = "{{body.n}}" }}, {{ map = "sale" }}, {{ write = "json" }}]
to = ["out"]
"""


async def read_ids(broker, queue):
    """Returns the message IDs with which each row has come."""
    found = defaultdict(set)
    count = await waiting(broker, queue)
    async with channel(broker) as made:
        theirs = await made.get_queue(queue)
        async with theirs.iterator(no_ack=True) as messages:
            for _ in range(count):
                message = await anext(messages)
                found[json.loads(message.body)["n"]].add(message.message_id)
    return found


async def load_queue_with_kills(broker, queue, nodes, inbox, rows, kills):
    """Each file begins with the second half of the one before, and repeats some of its own rows."""
    step = rows // 2
    bus = nodes[0]
    for number in range(kills + 1):
        numbers = range(number * step, number * step + rows)
        before = await waiting(broker, queue)
        file = inbox / f"sales{number}.tmp"
        file.write_text("n,shop\n" + "".join(f"{n},A\n" for n in [*numbers, *numbers[::300]]))
        file.rename(file.with_suffix(".csv"))

        async def has_begun(before=before):
            return await waiting(broker, queue) > before

        await until(has_begun, str(bus.log), seconds=120)
        if number < kills:
            victim = nodes[number % len(nodes)]
            victim.kill()
            victim.start()
            await victim.ready()

    async def has_ended():
        _, status = await bus.ask("/status")
        return not any(inbox.glob("*.csv")) and [route["open"] for route in status["routes"]] == [0]

    await release_until(bus, has_ended, pause=0.2)
    assert await bus.balanced()
    found = await read_ids(broker, queue)
    assert sorted(found) == list(range(kills * step + rows))
    assert {len(ids) for ids in found.values()} == {1}
    assert len(set().union(*found.values())) == len(found)


@pytest.mark.parametrize(
    ("rows", "kills", "is_node"),
    [(2000, 1, False), *(pytest.param(6000, 6, is_node, marks=pytest.mark.soak) for is_node in (False, True))],
)
async def test_kills_lose_no_row_for_a_queue_and_give_no_row_a_second_id(broker, tmp_path, rows, kills, is_node):
    queue = f"q{uuid4().hex[:8]}"
    await publish(broker, queue)
    names = ("one", "two") if is_node else ("one",)
    nodes = [BusProcess(tmp_path / name, env={"ESB_NODE": name}) for name in names]
    group = f'broker = "amqp://127.0.0.1:{broker.port}"\nhomes = true' if is_node else ""
    inbox = tmp_path / "in"
    inbox.mkdir()
    async with AsyncExitStack() as stack:
        for node in nodes:
            node.folder.mkdir(exist_ok=True)
            node.table.write_text(TO_QUEUE.format(queue=queue, group=group, port=broker.port, inbox=inbox))
            await stack.enter_async_context(node.running())
        await load_queue_with_kills(broker, queue, nodes, inbox, rows, kills)
        assert any([await asyncio.to_thread(count_parts, node) for node in nodes])
