"""A large list reaches its table in little memory, also when the bus is killed on the way."""

import os
import re
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from support.bus_process import BusProcess
from support.servers.databases import PASSWORD, postgresql_server
from support.waiting import until

pytestmark = [pytest.mark.postgres, pytest.mark.timeout(1500)]

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[secrets]
DATABASE = "env:DATABASE"
[target.database]
sql = "URL"
password = "secret:DATABASE"
table = "sales"
replace = "all"
timeout = "5m"
KEY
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
from = { file = "in", match = "*.csv", every = "200ms", settled = "50ms", done = "in/done" }
do = [{ read = "csv" }, { split = "rows" }, { map = "sale" }, { write = "json" }]
to = ["database"]
"""
TABLE = """CREATE TABLE sales (line integer PRIMARY KEY, receipt text, day date, shop text, article text,
pieces integer, amount numeric, note text); INSERT INTO sales (line, note) SELECT generate_series(-9, {}), 'old'"""
NOTES = "SELECT note, count(*) FROM sales GROUP BY note ORDER BY note"
SLOW_DELETE = """CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(200); RETURN NULL; END';
CREATE TRIGGER slow AFTER DELETE ON sales EXECUTE FUNCTION slow()"""
IS_DELETING = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
MAX_MEMORY_MB = 200


def write_sales(file, rows):
    file.parent.mkdir()
    with file.open("w") as out:
        out.write("Line,Receipt,Day,Shop,Article,Pieces,Amount,Note\n")
        for n in range(1, rows + 1):
            out.write(f"{n},R-{n},2026-03-{n % 28 + 1:02},Shop {n % 40},A{n % 9973},{n % 9},{n / 100},new\n")


def has_ended(bus):
    assert bus.process.poll() is None, bus.tail()
    with closing(sqlite3.connect(f"file:{bus.folder}/var/esb.db?mode=ro", uri=True, timeout=60)) as db:
        return db.execute("SELECT DISTINCT state FROM message").fetchall() == [("done",)]


@pytest.mark.parametrize("key", ["", 'upsert = "line"'], ids=["replace", "equal"])
@pytest.mark.parametrize(("rows", "is_killed"), [(3000, True), pytest.param(1_000_000, False, marks=pytest.mark.soak)])
async def test_the_table_gets_the_new_list(tmp_path, key, rows, is_killed):
    write_sales(tmp_path / "in" / "sales.csv", rows)
    bus = BusProcess(tmp_path, env={"DATABASE": PASSWORD}, fork=is_killed)  # a fork has the memory of all plugins
    with postgresql_server() as server:
        server.run(TABLE.format(rows // 2))
        bus.table.write_text(CONFIG.replace("URL", server.url).replace("KEY", key))
        if is_killed:
            server.run(SLOW_DELETE)
        async with bus.running():
            if is_killed:
                await until(lambda: server.run(IS_DELETING), str(bus.log), seconds=200)
                bus.kill()
                assert server.run(NOTES) == (["new|3000", "old|10"] if key else ["old|1510"])
                server.run(f"SELECT pg_terminate_backend(pid) FROM ({IS_DELETING}) AS slow; DROP TRIGGER slow ON sales")
                bus.start()
                await bus.ready()
            await until(lambda: has_ended(bus), str(bus.log), seconds=200 + rows / 1000, pause=max(0.05, rows / 1e6))
            assert await bus.balanced()
            process = Path(f"/proc/{bus.process.pid}")
            peak_mb = int(re.search(r"VmHWM:\s*(\d+)", (process / "status").read_text())[1]) * 1024 // 10**6
            ticks = sum(map(int, (process / "stat").read_text().rpartition(")")[2].split()[11:13]))
            print(f"{rows} rows: a peak of {peak_mb} MB, {ticks / os.sysconf('SC_CLK_TCK')} s of processor time")
        assert server.run(NOTES) == [f"new|{rows}"]
    assert is_killed or peak_mb < MAX_MEMORY_MB
