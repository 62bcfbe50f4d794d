"""The deliveries that may be published directly behind the first one of their order key."""

import json
import sqlite3

from esb.admin.store.waiting_queries import first_in_line
from esb.engine.store.outbox.transaction import read_deliveries
from esb.features.cluster.store.broker_sent import read_followers
from esb.testing.harness import open_harness

CONFIG = """esb = 2
defaults.owner = "tests@example.org"
route.r = { from = { memory = "r" }, to = ["x"] }
target.x = { sql = "sqlite:shop.db", table = "prices", upsert = "id" }
"""
ROW = {"id": 1}


async def test_a_row_behind_a_list_does_not_follow_the_head_of_its_key() -> None:
    def check(db: sqlite3.Connection) -> None:
        head, second, *_ = read_deliveries(db, [row for (row,) in db.execute("SELECT id FROM delivery ORDER BY id")])
        assert [row.row for row in read_followers(db, [head], 10)[0]] == [second.row]
        assert first_in_line(db, "x", "=*") == (head.id, "due")

    async with open_harness(CONFIG) as bus:
        bus.targets["x"].answer("500")
        for body in (ROW, ROW, [ROW], ROW):
            await bus.send("r", json.dumps(body))
        await bus.settled()
        await bus.bus.store.query(check)
