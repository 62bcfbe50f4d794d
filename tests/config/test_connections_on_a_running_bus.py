"""Moving a running configuration to connections disturbs neither its sources nor the deliveries that wait."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from support.waiting import until

from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
defaults.owner = "it"
[route.orders]
from = { sql = "sqlite:///shop.db", table = "orders", growing = "id", every = "1s" }
do = [{ delay = "1m" }]
to = ["erp"]
[target.erp]
http = "PUT http://127.0.0.1:1/orders/{message.id}"
"""
MOVED = CONFIG.replace('sql = "sqlite:///shop.db"', 'connection = "db"').replace("http://127.0.0.1:1", "")
MOVED += 'connection = "erp"\n[connection]\ndb.sql = "sqlite:///shop.db"\nerp.http = "http://127.0.0.1:1"\n'


async def test_each_row_is_delivered_once_and_the_source_stays_open(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "shop.db", isolation_level=None)) as db:
        db.executescript("CREATE TABLE orders (id integer PRIMARY KEY); INSERT INTO orders VALUES (1)")
        async with open_harness(CONFIG, folder=tmp_path, sources=True) as harness:

            async def has_accepted(count: int) -> bool:
                await harness.advance(1)
                return (
                    await harness.bus.store.read(lambda db: len(db.execute("SELECT 1 FROM message").fetchall()))
                    >= count
                )

            await until(lambda: has_accepted(1))
            (source,) = harness.bus.inbound.sources
            await harness.apply_config(MOVED)
            assert harness.bus.config.connections and next(iter(harness.bus.inbound.sources)) is source
            db.execute("INSERT INTO orders VALUES (2)")
            await until(lambda: has_accepted(2))
            await harness.advance(61)
            assert harness.targets["erp"].bodies == [b'{"id":1}', b'{"id":2}']
