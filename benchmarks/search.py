"""How long a search takes in a store of a million messages, and what its indexes cost when messages are accepted.

    python benchmarks/search.py [--messages 1000000] [--accepted 10000]

The times are those of the whole endpoint, the median of three, with the store in the cache of the system."""

import argparse
import asyncio
import sqlite3
import statistics
import tempfile
import time
from contextlib import closing
from pathlib import Path

from onebox import HERE, WORKLOADS, interleaved, median, run

from esb.admin.control_bus import ControlBus
from esb.admin.messages.search import search_messages
from esb.admin.store_access import open_read_access
from esb.config.loader import load
from esb.config.model import Config
from esb.engine.store.outbox.rows import pack
from esb.engine.store.sqlite import migrations
from esb.engine.store.sqlite.open_checks import PAGE_BYTES
from esb.plugin.registry import load_plugins

BAR_MS = 300
START = 1_700_000_000
ROUTES = ("r0", "r1", "r2", "r3", "r4", "rare")
ROUTE = """[route.NAME]
from = { memory = "NAME" }
do = [{ read = "json" }]
keys = { order = "{body.id}" }
to = ["erp", "rare"]
"""
TARGETS = 'esb = 2\n[defaults]\nowner = "bench"\n[target.erp]\nmemory = "erp"\n[target.rare]\nmemory = "rare"\n'
CONFIG = TARGETS + "".join(ROUTE.replace("NAME", name) for name in ROUTES)
FILL = (
    """INSERT INTO message (id, uid, made, route, table_hash, accepted_at, state, reason, headers, source, keys,
    closed_at) WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < :count)
    SELECT i, printf('%08x-0000-7000-8000-000000000000', i), 'source', iif(i = 7, 'rare', 'r' || (i % 5)),
    hex(zeroblob(32)), :start + i, CASE WHEN i = 9 THEN 'expired' WHEN i % 10 = 0 THEN 'dropped' ELSE 'done' END,
    iif(i % 10 = 0, 'filter: order ' || i || ' is a test order of the shop', ''), :headers,
    iif(i % 2, packed('name', 'orders-' || i || '.csv'), NULL), packed('order', 'A-' || i || '-1'),
    :start + i FROM n""",
    "INSERT INTO keyed SELECT 'A-' || id || '-1', 'order', id FROM message ORDER BY 1",
    "INSERT INTO file_name SELECT id, 'orders-' || id || '.csv' FROM message WHERE id % 2",
    """INSERT INTO delivery (id, message, target, state, error) SELECT id, id, iif(id = 11, 'rare', 'erp'),
    iif(id % 100 = 3, 'dead', 'delivered'), iif(id % 100 = 3, 'erp answered 422 for order ' || id, '')
    FROM message WHERE state <> 'dropped'""",
    "UPDATE delivery SET state = 'expired' WHERE id = 9",
    "UPDATE delivery SET state = 'due', due = :start WHERE id % 50000 = 1",
    "UPDATE delivery SET state = 'parked' WHERE id % 50000 = 2",
    "UPDATE message SET state = 'open', open = 1, closed_at = NULL WHERE id % 50000 IN (1, 2)",
    "UPDATE message SET state = 'dead' WHERE id % 100 = 3",
    """INSERT INTO attempt (delivery, n, at, class, code, params) SELECT id, 1, :start, 'transient', 'D430',
    packed('evidence', '{"error": "plant P' || id || ' is closed for stocktaking, try again later"}')
    FROM delivery WHERE id % 20 = 3""",
)
"""Each message has a key, half of them a file name, a tenth a reason; 5 % have a failed attempt, 1 % are dead. A
few of all ages are open or parked, one has expired."""
SEARCHES: dict[str, dict[str, str]] = {
    "the newest": {},
    "a business key": {"q": "A-4711-1"},
    "an id": {"q": "00000011-0000-7000-8000-000000000000"},
    "a key in other capitals": {"q": "Order a-4711-1"},
    "the beginning of many keys": {"q": "a-1"},
    "the end of an id": {"q": "da1c44125745"},
    "an old file name": {"q": "orders-4711.csv"},
    "a part of many file names": {"q": ".csv"},
    "a rare text of a reason": {"q": "order 4710 is"},
    "a common text of a reason": {"q": "test order"},
    "a rare text of an answer": {"q": "P4703 is"},
    "a text that is nowhere": {"q": "nowhere"},
    "a rare route": {"route": "rare"},
    "a rare target": {"target": "rare"},
    "a rare state": {"state": "expired"},
    "dead at a common target": {"target": "erp", "state": "dead"},
    "open at a common target": {"target": "erp", "state": "open"},
    "dead": {"state": "dead"},
    "open": {"state": "open"},
    "parked": {"state": "parked"},
    "expired at a common target": {"target": "erp", "state": "expired"},
    "an old hour": {"since": str(START), "until": str(START + 3600)},
    "a rare text in a route": {"q": "orders-4711.csv", "route": "r1"},
    "a text in a rare route": {"q": ".csv", "route": "rare"},
    "text, route and target": {"q": "422", "route": "r3", "target": "erp"},
}


def fill(config: Config, count: int) -> None:
    """Writes the rows with SQL, because accepting a million messages takes minutes."""
    config.data_folder.mkdir()
    with closing(sqlite3.connect(config.data_folder / "esb.db", isolation_level=None)) as db:
        db.execute(f"PRAGMA page_size = {PAGE_BYTES}")
        db.executescript("PRAGMA synchronous = OFF; PRAGMA journal_mode = OFF; PRAGMA cache_size = -200000")
        migrations.create_schema(db, "bench")
        db.create_function("packed", 2, lambda name, value: pack({name: value}))
        values = {"count": count, "start": START, "headers": pack({"user-agent": "x" * 150})}
        for statement in FILL:
            db.execute(statement, values)


async def measure(config: Config) -> None:
    with open_read_access(config.data_folder) as access:
        control, slowest = ControlBus(config, access, None), 0.0
        for name, request in SEARCHES.items():
            times, costs = [], []
            for _ in range(3):
                began, cpu = time.perf_counter(), time.process_time()
                response = await search_messages(control, request)
                times.append((time.perf_counter() - began) * 1000)
                costs.append((time.process_time() - cpu) * 1000)
            slowest = max(slowest, took := statistics.median(times))
            verdict = "pass" if took <= BAR_MS and not response["incomplete"] else "MISS"
            print(f"{verdict} {name:<28}{took:>5.0f} ms{statistics.median(costs):>5.0f} ms of CPU", end=" ")
            print(f"{len(response['found']):>4} found{', incomplete' * response['incomplete']}")
    print(f"{'pass' if slowest <= BAR_MS else 'MISS'} the slowest search takes {slowest:.0f} ms (bar {BAR_MS} ms)")


def compare_accepting(count: int) -> None:
    found = interleaved(
        3, indexed=lambda: run(WORKLOADS, "bus", str(count)), bare=lambda: run(WORKLOADS, "bus", str(count), "1", "0")
    )
    rate, cpu = (median(found["indexed"], key) / median(found["bare"], key) for key in ("rate", "cpu"))
    print("pass" if rate >= 0.95 else "MISS", end=" ")
    print(f"with the indexes of the search: {rate:.2f} of the rate without them (bar 0.95), {cpu:.2f} of the CPU time")


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--messages", type=int, default=1_000_000)
    options.add_argument("--accepted", type=int, default=10_000, help="messages of one run of accepting; 0: none")
    given = options.parse_args()
    with tempfile.TemporaryDirectory(dir=HERE) as name:
        (Path(name) / "routes.toml").write_text(CONFIG)
        config = load(Path(name) / "routes.toml", load_plugins())
        fill(config, given.messages)
        print(f"{given.messages:,} messages")
        asyncio.run(measure(config))
    if given.accepted:
        compare_accepting(given.accepted)


if __name__ == "__main__":
    main()
