"""The job that keeps a table equal to a list, on MariaDB and through ODBC against PostgreSQL.

usage: keep_equal.py [--rows N] [--runs N] [--odbc]

The table has the list of the night before. Each price changes, and one article in a hundred is replaced by a new one.
Neither server waits for its disk. The processor time is that of esb and the server together. The figures are medians.
"""

import argparse
import asyncio
import os
import re
import sqlite3
import sys
import tempfile
import time
from contextlib import closing, suppress
from pathlib import Path
from statistics import median

sys.path.append(str(Path(__file__).resolve().parents[1] / "tests"))

from support.bus_process import BusProcess
from support.servers.databases import PASSWORD, Server, by_odbc, mariadb_server, postgresql_server
from support.waiting import until

BAR = 0.7
CONFIG = """esb = 2
[defaults]
owner = "bench@example.org"
[secrets]
db = "env:DATABASE"
[target.database]
sql = "ADDRESS"
password = "secret:db"
table = "prices"
upsert = "sku"
replace = "all"
timeout = "5m"
[map.price]
sku = 'body.Article'
price = 'decimal(body.Price)'
[route.prices]
from = { file = "in", every = "50ms", settled = "50ms" }
do = [{ read = "csv" }, { split = "rows" }, { map = "price" }, { write = "json" }]
to = ["database"]
"""


def processor_s(pid: int) -> float:
    """The time of a process and of all that it has started."""
    stats = {}
    for file in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):  # it has just ended
            stats[file.parent.name] = file.read_text().rpartition(")")[2].split()

    def ticks(name: str) -> int:
        return sum(map(int, stats[name][11:15])) + sum(ticks(child) for child in stats if stats[child][1] == name)

    return ticks(str(pid)) / os.sysconf("SC_CLK_TCK")


def is_done(folder: Path) -> bool:
    busy = "SELECT 1 FROM message WHERE stage <> '' UNION ALL SELECT 1 FROM delivery WHERE state = 'due' LIMIT 1"
    with closing(sqlite3.connect(f"file:{folder}/var/esb.db?mode=ro", uri=True, timeout=60)) as store:
        return bool(store.execute("SELECT 1 FROM message LIMIT 1").fetchall()) and not store.execute(busy).fetchall()


async def measure(db: Server, rows: int, folder: Path) -> tuple[float, float, float, float]:
    """Rows a second, rows a second of processor time, the share of esb in that time, and its megabytes."""
    numbers = f"seq_1_to_{rows}" if db.kind == "mariadb" else f"generate_series(1, {rows}) AS seq"
    db.run(f"""DROP TABLE IF EXISTS prices; CREATE TABLE prices (sku varchar(20) PRIMARY KEY, price decimal(9,2));
        INSERT INTO prices SELECT concat('A-', seq), 0 FROM {numbers};
        ANALYZE {"TABLE" * (db.kind == "mariadb")} prices""")
    lines = (f"{'A' if n % 100 else 'B'}-{n},{n % 999}.50\n" for n in range(1, rows + 1))
    (folder / "list.csv").write_text("Article,Price\n" + "".join(lines))
    (folder / "in").mkdir()
    bus = BusProcess(folder, env={"DATABASE": PASSWORD}, fork=False)
    bus.table.write_text(CONFIG.replace("ADDRESS", db.url))
    async with bus.running():

        def clocks() -> tuple[float, float, float]:
            return time.perf_counter(), processor_s(os.getpid()) - time.process_time(), processor_s(bus.process.pid)

        begun = clocks()
        (folder / "list.csv").rename(folder / "in/list.csv")
        await until(lambda: is_done(folder), seconds=3600, pause=0.1)
        seconds, used, own = (end - begin for begin, end in zip(begun, clocks(), strict=True))
        peak_kb = int(re.findall(r"VmHWM:\s+(\d+)", Path(f"/proc/{bus.process.pid}/status").read_text())[0])
    assert db.run("SELECT count(*), min(price) FROM prices") == [f"{rows}|0.50"], bus.tail(15)
    return rows / seconds, rows / used, own / used, peak_kb / 1000


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rows", type=int, default=200_000, help="at least 1000")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--odbc", action="store_true", help="also through the ODBC drivers")
    arguments = parser.parse_args()
    with postgresql_server() as postgresql, mariadb_server(is_small=False) as mariadb:
        servers = {"PostgreSQL": postgresql, "MariaDB": mariadb}
        servers |= {f"{name}, ODBC": by_odbc(db) for name, db in servers.items() if arguments.odbc}
        runs: dict[str, list[tuple[float, ...]]] = {name: [] for name in servers}
        for name in [*servers] * arguments.runs:
            with tempfile.TemporaryDirectory() as folder:
                runs[name].append(asyncio.run(measure(servers[name], arguments.rows, Path(folder))))
    figures = {name: list(map(median, zip(*found, strict=True))) for name, found in runs.items()}
    base = figures["PostgreSQL"]
    print("| database | rows a second | ratio | by processor time | ratio | share of esb | MB |\n" + "| --- " * 7 + "|")
    for name, (rate, by_time, share, peak) in figures.items():
        rates = f"{rate:,.0f} | {rate / base[0]:.2f} | {by_time:,.0f} | {by_time / base[1]:.2f}"
        print(f"| {name} | {rates} | {share:.0%} | {peak:.0f} |")
    return int(figures["MariaDB"][1] < BAR * base[1])


if __name__ == "__main__":
    raise SystemExit(main())
