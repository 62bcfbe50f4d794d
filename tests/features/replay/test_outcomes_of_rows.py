"""A replay of the rows of a part reports the outcome of each row."""

import asyncio
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from support.page_bus import open_page_bus

CONFIG = """
esb = 2
defaults.owner = "tests@example.org"
target.db = { sql = "sqlite:///shop.db", table = "stock", upsert = "sku" }
[route.stock]
from = { memory = "stock" }
do = [{ read = "csv" }, { split = "rows", size = 3 }, { write = "json" }]
to = ["db"]
"""


def run_sql(folder: Path, script: str) -> None:
    with closing(sqlite3.connect(folder / "shop.db")) as db:
        db.executescript(script)


@pytest.mark.parametrize(("path", "allowed"), [("/replays", 9), ("/replays", 2), ("/replays", 0), ("/send-again", 0)])
@pytest.mark.soak(ci_step=4)
async def test_a_repeated_row_is_held_if_it_is_refused(tmp_path: Path, path: str, allowed: int) -> None:
    run_sql(tmp_path, "CREATE TABLE stock (sku TEXT PRIMARY KEY, n TEXT)")
    async with open_page_bus(tmp_path, CONFIG, real=["db"]) as bus:
        await bus.harness.send("stock", "sku,n\nA,1\nB,2\nC,3\n")
        await bus.harness.settled()
        table = f"CREATE TABLE stock (sku TEXT PRIMARY KEY, n TEXT CHECK (n <= '{allowed}'))"
        run_sql(tmp_path, f"DROP TABLE stock; {table}")
        fields = {"name": "one", "kind": "delivered", "route": "stock", "target": "db", "all": True, "wait": "9d"}
        if path == "/send-again":
            query = "SELECT uid FROM message WHERE made = 'part'"
            (uid,) = await bus.harness.bus.store.query(lambda db: db.execute(query).fetchone())
            message = await (await bus.client.get(f"/messages/{uid}", raise_for_status=True)).json()
            fields = {"id": message["deliveries"][0]["id"]}
        result = await (await bus.client.post(path, json=fields, raise_for_status=True)).json()
        async with asyncio.timeout(60):
            while path == "/replays" and result.get("phase", "running") == "running":
                await bus.harness.advance(0.5)
                result = await (await bus.client.get("/replays/one")).json()
    sent = 3 if path == "/replays" else 1
    arrived = min(allowed, sent)
    assert (result["arrived"], result["waiting"], result["held"]) == (arrived, 0, sent - arrived)
