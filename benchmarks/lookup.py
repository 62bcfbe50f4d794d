"""`GET /prices/{sku}?currency=EUR` from PostgreSQL with 16 callers: through `esb run`, and from the database itself.

python benchmarks/lookup.py [--seconds 2] [--rounds 3]
"""

import argparse
import itertools
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent / "tests"))

import asyncpg
import msgspec
import uvloop
from callers import CALLERS, compare
from esb_plugins.adapters.http.client import Client
from support.bus_process import BusProcess
from support.ports import free_port
from support.servers.databases import PASSWORD, Server, postgresql_server

from esb.testing.harness import write_config

ROWS = 10_000
TABLE = f"""CREATE TABLE prices (sku text, currency text, price numeric(9,2), PRIMARY KEY (sku, currency));
INSERT INTO prices SELECT 'A-' || n, 'EUR', n / 100.0 FROM generate_series(0, {ROWS - 1}) n; ANALYZE prices;"""
QUERY = "SELECT sku, price FROM prices WHERE sku = {} AND currency = {}"
CONFIG = """
esb = 2

[bus]
http = "127.0.0.1:{port}"

[defaults]
owner = "you@example.org"

[secrets]
db = "env:DB_PASSWORD"

[target.prices]
sql = "{url}"
password = "secret:db"
statement = "{query}"
rows = "one"
concurrency = {callers}
"""
ROUTES = {
    "enrich": """
[route.enrich]
from = { http = "GET /enrich/{sku}", reply = "from:route:enrich" }
do = [
  { enrich = "prices", with = { sku = 'source.path.sku', currency = 'source.query.currency' }, into = "body.row" },
  { reply = "{body.row}" },
]
bad = "reply 404"
""",
    "target": """
[route.target]
from = { http = "GET /target/{sku}", reply = "from:prices" }
do = [{ set = { "body.sku" = 'source.path.sku', "body.currency" = 'source.query.currency' } }, { write = "json" }]
to = ["prices"]
""",
}
"""The two ways to write the job."""


async def measure(server: Server, port: int, route: str, seconds: float, rounds: int) -> None:
    skus = itertools.cycle(f"A-{number}" for number in range(ROWS))
    connections = [await asyncpg.connect(server.url, password=PASSWORD) for _ in range(CALLERS)]

    async def direct(caller: int) -> None:
        sku = next(skus)
        row = await connections[caller].fetchrow(QUERY.format("$1", "$2"), sku, "EUR")
        assert row["sku"] == sku

    async def through_esb(caller: int) -> None:
        sku = next(skus)
        response = await client.send("GET", f"http://127.0.0.1:{port}/{route}/{sku}?currency=EUR", {}, b"")
        assert response.status == 200 and msgspec.json.decode(response.body)["sku"] == sku, response.body

    async with Client() as client:
        await compare(through_esb, direct, seconds, rounds)
    for connection in connections:
        await connection.close()


async def run(seconds: float, rounds: int) -> None:
    with postgresql_server() as server, tempfile.TemporaryDirectory() as folder:
        server.run(TABLE)
        port = free_port()
        head = CONFIG.format(port=port, url=server.url, query=QUERY.format(":sku", ":currency"), callers=CALLERS)
        write_config(Path(folder), head + "".join(ROUTES.values()), {})
        async with BusProcess(Path(folder), env={"DB_PASSWORD": PASSWORD}, fork=False).running(port):
            for route in ROUTES:
                print(f"reply from {route}:")
                await measure(server, port, route, seconds, rounds)


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--seconds", type=float, default=2)
    options.add_argument("--rounds", type=int, default=3)
    given = options.parse_args()
    uvloop.run(run(given.seconds, given.rounds))


if __name__ == "__main__":
    main()
