"""`sql` against asyncpg, asyncmy and sqlite3: JSON bodies are inserted once by their id, and an outbox is emptied."""

import asyncio
import itertools
import sqlite3
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, closing
from decimal import Decimal
from hashlib import blake2b
from pathlib import Path
from statistics import median
from typing import Any

import asyncmy
import asyncpg
import msgspec
from esb_plugins.adapters.sql import SOURCE, TARGET
from esb_plugins.formats.json import esb_codecs
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of, running
from support.servers.databases import PASSWORD, Server, mariadb_server, postgresql_server, sqlite_file

from esb import Delivery, Incoming
from esb.clock import VirtualClock

BATCH, PAGE = 100, 500
TURNS = 15
JOBS = ("insert", "insert batches", "outbox")
EVERY_S = 10.0
TABLE = "CREATE TABLE t (id int PRIMARY KEY, sku text, price numeric(9,2), delivery varchar(80) UNIQUE)"
NAMES = ("id", "sku", "price", "delivery")
decode = msgspec.json.Decoder(float_hook=Decimal).decode
encode = msgspec.json.Encoder(decimal_format="number").encode

Rows = Sequence[Sequence[Any]]
Store = Callable[[Rows], Awaitable[None]]


class Bare(msgspec.Struct):
    """`insert` writes rows in one transaction. `take` deletes a page, stores it, and commits."""

    insert: Store
    take: Callable[[Store], Awaitable[None]]


class Side(msgspec.Struct):
    """`send` writes a batch. `empty` hands all rows, whose number it is told, to `accept`."""

    send: Callable[[list[Delivery]], Awaitable[Any]]
    empty: Callable[[int], Awaitable[None]]
    accept: FakeAccept


class Services(FakeServices):
    """A source reports its health at the end of each poll."""

    def __init__(self) -> None:
        super().__init__(secrets={"db": PASSWORD})
        self._reports = asyncio.Queue[tuple[str, str]]()

    def health(self, component: str, state: str, reason: str, /) -> None:
        self._reports.put_nowait((state, reason))

    async def next_poll(self) -> None:
        state, reason = await self._reports.get()
        assert state == "up", reason


@asynccontextmanager
async def bare_postgresql(server: Server) -> AsyncIterator[Bare]:
    database = await asyncpg.connect(server.url, password=PASSWORD)

    async def insert(rows: Rows) -> None:
        async with database.transaction():
            await database.executemany("INSERT INTO t VALUES ($1, $2, $3, $4) ON CONFLICT (delivery) DO NOTHING", rows)

    async def take(store: Store) -> None:
        async with database.transaction():
            rows = await database.fetch(f"SELECT * FROM t ORDER BY id LIMIT {PAGE} FOR UPDATE")
            await database.execute("DELETE FROM t WHERE id = any($1)", [row[0] for row in rows])
            await store(rows)

    yield Bare(insert, take)
    await database.close()


@asynccontextmanager
async def bare_mariadb(server: Server) -> AsyncIterator[Bare]:
    database = await asyncmy.connect(host="127.0.0.1", port=server.port, user="esb", password=PASSWORD, database="shop")
    cursor = database.cursor()

    async def insert(rows: Rows) -> None:
        await cursor.executemany("INSERT INTO t VALUES (%s, %s, %s, %s) ON DUPLICATE KEY UPDATE id = id", rows)
        await database.commit()

    async def take(store: Store) -> None:
        await cursor.execute(f"SELECT * FROM t ORDER BY id LIMIT {PAGE} FOR UPDATE")
        rows = await cursor.fetchall()
        await cursor.execute("DELETE FROM t WHERE id IN %s", [tuple(row[0] for row in rows)])
        await store(rows)
        await database.commit()

    yield Bare(insert, take)
    await database.ensure_closed()


@asynccontextmanager
async def bare_sqlite(server: Server) -> AsyncIterator[Bare]:
    def write(rows: Rows) -> None:
        with database:
            sql = "INSERT INTO t VALUES (?, ?, ?, ?) ON CONFLICT (delivery) DO NOTHING"
            database.executemany(sql, [(key, sku, str(price), name) for key, sku, price, name in rows])

    def delete() -> Rows:
        sql = f"DELETE FROM t WHERE id IN (SELECT id FROM t ORDER BY id LIMIT {PAGE}) RETURNING *"
        return database.execute(sql).fetchall()

    async def take(store: Store) -> None:
        await store(await asyncio.to_thread(delete))
        await asyncio.to_thread(database.commit)

    with closing(sqlite3.connect(str(server.file), check_same_thread=False)) as database:
        yield Bare(lambda rows: asyncio.to_thread(write, rows), take)


def batches(numbers: Iterator[int], count: int, size: int) -> list[list[Delivery]]:
    bodies = {f"d{n}": b'{"id":%d,"sku":"A-4711","price":12.50}' % n for n in itertools.islice(numbers, count)}
    made = [Delivery(id=name, message_id="m", route="r", target="t", content=body) for name, body in bodies.items()]
    return [made[begin : begin + size] for begin in range(0, count, size)]


async def turn(side: Side, numbers: Iterator[int], count: int) -> list[float]:
    """Fills the table row by row, then in batches, and empties it. Returns the three rates."""
    rates, singles = [], count // 20 + 1
    for rows, size in ((singles, 1), (count, BATCH)):
        work = batches(numbers, rows, size)
        begun = time.perf_counter()
        for batch in work:
            await side.send(batch)
        rates.append(rows / (time.perf_counter() - begun))
    begun = time.perf_counter()
    await side.empty(singles + count)
    rates.append((singles + count) / (time.perf_counter() - begun))
    assert len(side.accept.taken) == singles + count
    side.accept.taken.clear()
    return rates


def bare_side(bare: Bare) -> Side:
    accept = FakeAccept()

    async def insert(batch: list[Delivery]) -> None:
        await bare.insert([(*decode(await item.body()).values(), item.id) for item in batch])

    async def store(rows: Rows) -> None:
        assert rows
        bodies = (encode(dict(zip(NAMES, row, strict=True))) for row in rows)
        await accept.many([Incoming(body=body, source_id=blake2b(body, digest_size=16).hexdigest()) for body in bodies])

    async def empty(count: int) -> None:
        while len(accept.taken) < count:
            await bare.take(store)

    return Side(insert, empty, accept)


@asynccontextmanager
async def adapter_side(server: Server) -> AsyncIterator[Side]:
    services, clock, accept = Services(), VirtualClock(), FakeAccept()
    context = make_context(services, clock=clock, every=EVERY_S)
    (json,) = [codec for codec in esb_codecs() if codec.name == "json"]
    login = {"sql": server.url, "table": "t", **({"password": "secret:db"} if server.port else {})}

    async def empty(count: int) -> None:
        clock.advance(EVERY_S)
        await services.next_poll()

    async with (
        json.open(options_of(json, **{json.main: "json"}), context) as services.codecs["json"],
        TARGET.open(options_of(TARGET, **login, id_column="delivery"), context) as target,
        SOURCE.open(options_of(SOURCE, **login, delete=True), context) as source,
        running(source, accept),
    ):
        await services.next_poll()
        yield Side(target.deliver_many, empty, accept)


async def compare(server: Server, bare: Bare, count: int) -> dict[str, tuple[float, float]]:
    """The sides take turns, so that both meet the same machine. The first turn only prepares the statements."""
    server.run(TABLE)
    numbers = itertools.count()
    async with adapter_side(server) as adapter:
        sides = (adapter, bare_side(bare))
        _, *turns = [[await turn(side, numbers, count) for side in sides] for _ in range(1 + TURNS)]
    assert server.run("SELECT count(*) FROM t") == ["0"]
    return {
        f"{server.kind} {job}": (median(ours[n] for ours, _ in turns), median(theirs[n] for _, theirs in turns))
        for n, job in enumerate(JOBS)
    }


async def measure(count: int) -> dict[str, tuple[float, float]]:
    rates = {}
    with tempfile.TemporaryDirectory() as folder:
        async with bare_sqlite(server := sqlite_file(Path(folder, "shop.db"))) as bare:
            rates |= await compare(server, bare, count)
    for start, connect in ((postgresql_server, bare_postgresql), (mariadb_server, bare_mariadb)):
        with start() as server:
            async with connect(server) as bare:
                rates |= await compare(server, bare, count)
    return rates
