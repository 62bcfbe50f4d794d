"""A source asks SQL Server, Oracle and Db2 for one page in each query. SQLite runs their statements."""

import re
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
from esb_plugins.adapters.sql.database import Rows
from esb_plugins.adapters.sql.options import SqlSource
from esb_plugins.adapters.sql.reading.pages import Pages
from esb_plugins.adapters.sql.reading.position import Edge, mark_of
from esb_plugins.adapters.sql.statements import PARAMETER, Dialect
from esb_plugins.adapters.sql.table_changes import ask_about, require_known_table
from msgspec.structs import replace

from esb import Unavailable

pytest.importorskip("pyodbc", exc_type=ImportError)
odbc = pytest.importorskip("esb_plugins.adapters.sql.drivers.odbc")
pytestmark = pytest.mark.odbc

TOP = r"SELECT TOP \((?P<count>\d+)\) (?P<rest>.*)"
FETCH_FIRST = r"SELECT (?P<rest>.*) FETCH FIRST (?P<count>\d+) ROWS ONLY"
OUTBOX = SqlSource(sql="odbc:DSN=erp", table="t", delete=True, page=4)


class Product:
    """A database that knows only one `form` of a limit, and counts the rows that each query selects."""

    def __init__(self, file: sqlite3.Connection, dialect: Dialect, form: str) -> None:
        self.dialect = dialect
        self.selected: list[int] = []
        self.locked: list[int] = []
        self._file = file
        self._form = form

    async def fetch(self, sql: str, values: Any, count: int) -> Rows:
        assert "LIMIT" not in sql
        found = re.fullmatch(self._form, sql, re.DOTALL)
        if not found and "FETCH" in sql:
            raise Unavailable("ORA-00933: SQL command not properly ended")
        text = f"SELECT {found['rest']} LIMIT {found['count']}" if found else sql.removesuffix(" FOR UPDATE")
        cursor = self._file.execute(text.replace(PARAMETER, "?"), values)
        rows = cursor.fetchall()
        (self.locked if sql.endswith(" FOR UPDATE") else self.selected).append(len(rows))
        return Rows([column[0] for column in cursor.description], rows[:count])


@pytest.fixture
def file() -> Iterator[sqlite3.Connection]:
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("CREATE TABLE t (id)")
        database.executemany("INSERT INTO t VALUES (?)", [(number,) for number in [*range(30), *[None] * 30]])
        yield database


@pytest.mark.parametrize("options", [OUTBOX, replace(OUTBOX, table=None, query="SELECT id FROM t", growing="id")])
@pytest.mark.parametrize(
    ("name", "form"),
    [("Microsoft SQL Server", TOP), *((name, FETCH_FIRST) for name in ("Oracle", "DB2/LINUXX8664", "DB2/400 SQL"))],
)
async def test_each_query_selects_one_page(file: sqlite3.Connection, name: str, form: str, options: SqlSource) -> None:
    product: Any = Product(file, odbc.dialect_of(name, '"'), form)
    pages = Pages(options, product)
    assert [row.place[0] async for page in pages.scan(Edge(mark_of(2))) for row in page.rows] == list(range(2, 30))
    assert [row.place[0] for row in await pages.last(2)] == [29, 28]
    assert "are not read" in await pages.unordered()
    assert max(product.selected) == 5


async def test_an_oracle_that_refuses_fetch_first_is_still_read(file: sqlite3.Connection) -> None:
    product: Any = Product(file, odbc.dialect_of("Oracle", '"'), "no limit")
    assert [row.place[0] async for page in Pages(OUTBOX, product).scan(None) for row in page.rows] == list(range(30))


async def test_oracle_locks_one_page_and_nothing_behind_the_last_row(file: sqlite3.Connection) -> None:
    product: Any = Product(file, replace(odbc.dialect_of("Oracle", '"'), lock=" FOR UPDATE"), FETCH_FIRST)
    pages = Pages(OUTBOX, product)
    assert (await pages.read(None, 4, lock=True)).following == (4,)
    assert not (await pages.read((await pages.last(1))[0], 4, lock=True)).rows
    assert product.locked == [5]


@pytest.mark.parametrize("table", ["[archive].[dbo].[t]", "linked.erp.dbo.t"])
async def test_the_keys_of_another_database_are_not_sought_in_this_one(file: sqlite3.Connection, table: str) -> None:
    file.create_function("DB_NAME", 0, lambda: "erp")
    dialect = replace(odbc.dialect_of("Microsoft SQL Server", '"'), obstacle="")
    product: Any = Product(file, dialect, TOP)
    await require_known_table(product, "[erp].[dbo].[t]")
    assert not await ask_about(product, dialect.primary_key, table)
    with pytest.raises(Unavailable, match="connect to its own database"):
        await require_known_table(product, table)
