"""PostgreSQL's side of a job: a table that is new, counted and read."""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from pathlib import Path

import asyncpg
from jobs import SALE_COLUMNS
from judge import Came
from products import Product
from support.servers.databases import PASSWORD, postgresql_server


@dataclass(frozen=True)
class Postgres:
    url: str
    pid: int


@contextmanager
def running_postgres(_folder: Path) -> Iterator[Postgres]:
    """A server with fsync. It runs as another user, and so makes its own folder."""
    with postgresql_server(fsync=True) as server:
        yield Postgres(server.url, int(server.run("SELECT pg_read_file('postmaster.pid')")[0]))


class SqlTables:
    """The tables of one trial. They have no key, so that a repeated row is seen."""

    def __init__(self, connection: asyncpg.Connection, product: Product) -> None:
        self._connection = connection
        self._product = product

    async def fresh(self, *names: str) -> None:
        """The checkpoint keeps the writes of the trial before out of this one."""
        elements = [*(f"{name} {kind}" for name, kind in SALE_COLUMNS.items()), *self._product.table_elements]
        for name in names:
            await self._connection.execute(f"DROP TABLE IF EXISTS {name}; CREATE TABLE {name} ({', '.join(elements)})")
        await self._connection.execute("CHECKPOINT")

    async def count(self, *names: str) -> int:
        """The committed rows in them together, with those that were replaced."""
        count = "coalesce(max(id), 0)" if self._product.replaces else "count(*)"
        return sum([await self._connection.fetchval(f"SELECT {count} FROM {name}") for name in names])

    async def take(self, *names: str) -> list[Came]:
        """All their rows, each as a line of CSV."""
        return [
            Came(name, "", f"{','.join(map(str, row))}\n".encode())
            for name in names
            for row in await self._connection.fetch(f"SELECT {', '.join(SALE_COLUMNS)} FROM {name}")
        ]


@asynccontextmanager
async def open_tables(server: Postgres, product: Product) -> AsyncIterator[SqlTables]:
    connection = await asyncpg.connect(server.url, password=PASSWORD)
    try:
        yield SqlTables(connection, product)
    finally:
        await connection.close()
