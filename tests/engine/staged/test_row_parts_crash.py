"""A large file goes into PostgreSQL in parts of many rows, while the bus is killed and the database restarts."""

import os
import re
import sqlite3
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from support.bus_process import BusProcess, typed
from support.servers.databases import PASSWORD, stopped_postgresql
from support.waiting import until

from esb.admin.store.row_account import count_rows
from esb.engine.store.sqlite.open_checks import connect_read_only

pytestmark = pytest.mark.postgres

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[secrets]
DATABASE = "env:DATABASE"
[retry.soon]
transient = { first = "1s", cap = "30s" }
[target.database]
sql = "URL"
password = "secret:DATABASE"
table = "sales"
id_column = "delivery_id"
retry = "soon"
[map.sale]
line = 'int(body.Line)'
receipt = 'body.Receipt'
day = 'body.Day'
shop = 'body.Shop'
article = 'body.Article'
pieces = 'int(body.Pieces)'
amount = 'decimal(body.Amount)'
note = 'body.Note'
[route.sales]
from = { file = "in", match = "*.csv", done = "in/done", bad = "in/bad" }
do = [{ read = "csv" }, { split = "rows" }, { map = "sale" }, { write = "json" }]
keys = { receipt = "{body.Receipt}" }
once_for = "12h"
to = ["database"]
"""
XML_STEPS = """{ read = "xml" },
{ split = "body.Sales.Receipt.Sale", carry = { receipt = 'body.Sales.Receipt.No' } },
{ keep = 'body.Shop != ""', reason = "no shop" },
{ set = { "body.Receipt" = 'parent.receipt' } }"""
CONFIGS = {
    "csv": CONFIG,
    "xml": CONFIG.replace('{ read = "csv" }, { split = "rows" }', XML_STEPS)
    .replace("*.csv", "*.xml")
    .replace("{body.Receipt}", "{parent.receipt}"),
}
# No other column is unique, so that a row which is sent under a second ID shows twice.
TABLE = """CREATE TABLE sales (line integer, receipt text, day date, shop text, article text,
pieces integer CHECK (pieces > 0), amount numeric, note text, delivery_id text UNIQUE)"""
PERIOD, UNREADABLE, REFUSED_BY_MAP, REFUSED_BY_DATABASE = 1000, 2, 501, 777
BAD_PIECES = {UNREADABLE: "1,1", REFUSED_BY_MAP: "many", REFUSED_BY_DATABASE: "-1"}
"""By the remainder of the line's number."""
MAX_MEMORY_MB = 170
MAX_LAST_MEMORY_MB = 220
"""The outage fills the window and the kept rows of the last process (20 MB). It also makes the digests of the faulty
file (16 MB for a million rows)."""


def write_sales(file, lines):
    file.parent.mkdir(exist_ok=True)
    with file.open("w") as out:
        out.write("Line,Receipt,Day,Shop,Article,Pieces,Amount,Note\n")
        for n in lines:
            pieces = BAD_PIECES.get(n % PERIOD, n % 9 + 1)
            out.write(f"{n},R-{n},2026-03-{n % 28 + 1:02},Shop {n % 40},A{n % 9973},{pieces},{n / 100},paid by card\n")


def write_xml_sales(file, lines):
    """Each sale is in a receipt of its own, so that the rows of a part carry different values."""
    file.parent.mkdir(exist_ok=True)
    with file.open("w") as out:
        out.write('<Sales xmlns="urn:sales" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance">\n')
        for n in lines:
            nil = ' xsi:nil="true"' if n % PERIOD == UNREADABLE else ""
            out.write(
                f"<Receipt><No>R-{n}</No><Sale><Line>{n}</Line><Day>2026-03-01</Day><Shop>1</Shop><Article>A</Article>"
                f"<Pieces{nil}>{BAD_PIECES.get(n % PERIOD, 1)}</Pieces><Amount>{n / 100}</Amount><Note>card</Note>"
                "</Sale></Receipt>\n"
            )
        out.write("</Sales>")


class Load:
    """Follows a bus that loads one file, and measures each of its processes."""

    def __init__(self, bus, rows):
        self.bus = bus
        self.rows = rows
        self.peaks_mb = []
        self.processor_s = []

    def query(self, sql):
        with closing(sqlite3.connect(f"file:{self.bus.folder}/var/esb.db?mode=ro", uri=True, timeout=60)) as db:
            return db.execute(sql).fetchall()

    def split_rows(self):
        return self.query("SELECT coalesce(max(part), 0) FROM message")[0][0]

    def has_ended(self):
        return not self.query("SELECT 1 FROM message WHERE state IN ('open', 'parked') LIMIT 1")

    async def wait_for(self, condition):
        """Meanwhile it releases a delivery that three kills have hit by chance, as an operator would (R15)."""

        async def holds():
            assert self.bus.process.poll() is None, self.bus.tail()
            if parked := self.query("SELECT crashes FROM delivery WHERE state = 'parked'"):
                assert min(parked) >= (3,), self.bus.tail()
                await typed(self.bus.folder, "held", "release", "--kind", "parked", "--all")
                return False
            return condition()

        await until(holds, str(self.bus.log), seconds=200 + self.rows / 1000, pause=max(0.05, self.rows / 2e6))

    async def advance(self):
        """Lets the split go on by several parts, so that two kills never blame the same one (R15)."""
        wanted = min(self.split_rows() + self.rows // 8, self.rows - PERIOD)
        await self.wait_for(lambda: self.split_rows() >= wanted)
        if wanted == self.rows - PERIOD:
            await self.wait_for(lambda: self.query("SELECT 1 FROM message WHERE state = 'split'"))

    def measure(self):
        process = Path(f"/proc/{self.bus.process.pid}")
        self.peaks_mb.append(int(re.search(r"VmHWM:\s*(\d+)", (process / "status").read_text())[1]) * 1024 // 10**6)
        user, system = (process / "stat").read_text().rpartition(")")[2].split()[11:13]
        self.processor_s.append((int(user) + int(system)) / os.sysconf("SC_CLK_TCK"))

    async def kill_and_start(self):
        self.measure()
        self.bus.kill()
        self.bus.start()
        await self.bus.ready()


def check_table(server, lines):
    good = sum(n % PERIOD not in BAD_PIECES for n in lines)
    is_right = f"line % {PERIOD} NOT IN {tuple(BAD_PIECES)} AND receipt = 'R-' || line AND amount * 100 = line"
    counts = server.run(f"SELECT count(*), count(DISTINCT line) FILTER (WHERE {is_right}) FROM sales")
    assert counts == [f"{good}|{good}"]


def check_waiting_rows(load, lines):
    quarantined = load.query("SELECT part + 1, reason FROM message WHERE state = 'quarantined'")
    dead = load.query(
        "SELECT m.part + 1, d.error FROM delivery d JOIN message m ON m.id = d.message WHERE d.state = 'dead'"
    )
    assert sorted(line for line, _ in quarantined + dead) == [n for n in lines if n % PERIOD in BAD_PIECES]
    for line, reason in quarantined:
        assert {UNREADABLE: f"line {line}", REFUSED_BY_MAP: "many"}[line % PERIOD] in reason
    for _, reason in dead:
        assert "sales_pieces_check" in reason


@pytest.mark.parametrize(
    ("format", "rows", "kills"),
    [("xml", 6000, 1), ("csv", 6000, 1), pytest.param("csv", 1_000_000, 5, marks=pytest.mark.soak)],
)
async def test_each_row_is_in_the_table_once_or_waits_with_its_reason_r13(tmp_path, format, rows, kills):
    lines = range(2, rows + 2)
    write = write_sales if format == "csv" else write_xml_sales
    write(tmp_path / "in" / f"sales.{format}", lines)
    bus = BusProcess(tmp_path, env={"DATABASE": PASSWORD}, fork=False)  # a fork has the memory of all plugins
    load = Load(bus, rows)
    with stopped_postgresql() as running_database, ExitStack() as database:
        server = database.enter_context(running_database())
        server.run(TABLE)
        bus.table.write_text(CONFIGS[format].replace("URL", server.url))
        async with bus.running():
            for _ in range(kills):
                await load.advance()
                await load.kill_and_start()
            await load.advance()
            database.close()
            await load.advance()
            database.enter_context(running_database())
            await load.wait_for(load.has_ended)
            assert await bus.balanced()
            load.measure()
            print(f"{rows} rows: peaks of {load.peaks_mb} MB, processor times of {load.processor_s} s")
            check_waiting_rows(load, lines)
            ((uid,),) = load.query("SELECT uid FROM message WHERE state = 'split'")
            with closing(connect_read_only(bus.folder / "var" / "esb.db")) as db:
                account, bad = count_rows(db, uid), sum(n % PERIOD in BAD_PIECES for n in lines)
            assert (account["read"], account["delivered"], account["held"]) == (rows, rows - bad, bad)
        check_table(server, lines)
    assert max(load.peaks_mb[:-1]) < MAX_MEMORY_MB
    assert load.peaks_mb[-1] < MAX_LAST_MEMORY_MB
