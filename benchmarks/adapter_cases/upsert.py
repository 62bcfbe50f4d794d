"""A whole bus that upserts rows into SQLite, each with a new key, against the same bus with `order_by = "none"`.

The rates are rows for each second of processor time."""

import asyncio
import gc
import sqlite3
import tempfile
import time
from contextlib import closing
from pathlib import Path

from esb import Incoming
from esb.testing.harness import open_harness

SENDERS, BATCH_ROWS = 50, 10
CONFIG = """
esb = 2
[defaults]
owner = "bench@example.org"
[target.table]
sql = "sqlite:shop.db"
table = "t"
upsert = "id"
{keys}
[route.rows]
from = {{ memory = "rows" }}
do = [{{ read = "json" }}, {{ write = "json" }}]
to = ["table"]
"""


async def rate(count: int, keys: str) -> float:
    with tempfile.TemporaryDirectory() as folder, closing(sqlite3.connect(Path(folder, "shop.db"))) as shop:
        shop.executescript("PRAGMA journal_mode = WAL; CREATE TABLE t (id int PRIMARY KEY, sku text, price numeric)")
        async with open_harness(CONFIG.format(keys=keys), folder=Path(folder), real=["table"]) as harness:
            numbers, bus = iter(range(count)), harness.bus

            async def send() -> None:
                for number in numbers:
                    body = b'{"id":%d,"sku":"A-4711","price":12.50}' % number
                    await bus.inbound.inject("rows", Incoming(body=body))

            gc.collect()
            gc.freeze()  # as `esb run` does
            begun = time.process_time()
            await asyncio.gather(*(send() for _ in range(SENDERS)))
            while bus.store.backlog.has_waiting("table"):
                await asyncio.sleep(0.05)
            seconds = time.process_time() - begun
        assert shop.execute("SELECT count(*) FROM t").fetchone() == (count,)
    return count / seconds


async def measure(count: int) -> dict[str, tuple[float, float]]:
    jobs = {
        "new keys": (count, ""),
        "in batches": (count * BATCH_ROWS // 100 * 100, "batch = { count = 100 }"),
    }
    return {
        job: (await rate(rows, keys), await rate(rows, f'{keys}\norder_by = "none"'))
        for job, (rows, keys) in jobs.items()
    }
