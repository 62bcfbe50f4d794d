"""The database of `make test-odbc`, which can be a user's own."""

import asyncio
import json
import os
import re
from contextlib import asynccontextmanager, closing
from uuid import uuid4

import pytest
from esb_plugins.adapters.sql import SOURCE
from msgspec.structs import replace
from support.plugin_context import FakeAccept, FakeServices
from support.servers.databases import PASSWORD, by_odbc
from support.servers.virtuoso import FIRST_PASSWORD
from support.sql_targets import delivery, opened
from support.waiting import until

pyodbc = pytest.importorskip("pyodbc", exc_type=ImportError)
odbc = pytest.importorskip("esb_plugins.adapters.sql.drivers.odbc")

ORDER = {"p_number": "PO-1", "p_amount": "1.25", "p_count": 2, "p_due": "2026-03-04T10:00:00"}
UPSERTS_BY_HAND = {
    "merge": """MERGE INTO "{0}" AS t USING (SELECT :sku AS sku, {1} AS price) AS s ON t."SKU" = s.sku
        WHEN MATCHED THEN UPDATE SET "PRICE" = s.price
        WHEN NOT MATCHED THEN INSERT ("SKU", "PRICE") VALUES (s.sku, s.price);""",
    "second statement": """DELETE FROM "{0}" WHERE "SKU" = :sku; INSERT INTO "{0}" VALUES (:sku, :price)""",
}
PRICES = '"SKU" varchar(9) PRIMARY KEY, "SHOP" integer, "N" integer CHECK ("N" >= 0)'


def rows(text):
    """`A1` has the sku A and the number 1. From X on the skus belong to a second shop."""
    return [{"sku": row[0], "shop": 1 + (row[0] in "XYZ"), "n": int(row[1:])} for row in text.split()]


def _new_name():
    return f"ESB_TEST_{uuid4().hex[:12].upper()}"


class Site:
    """A database behind ODBC, with the tables and procedures of one test. Its SQL has names in double quotes."""

    def __init__(self, db):
        self.db = db
        self.created = []
        self.password = {"own": os.environ.get("ODBC_PASSWORD"), "virtuoso": FIRST_PASSWORD}.get(db.kind, PASSWORD)
        self.address = (db if db.url.startswith("odbc:") else by_odbc(db)).url.removeprefix("odbc:")
        driver = odbc.OdbcDriver(self.address, self.password, locks=False)
        self.connection, self.dialect = driver.connect()
        self.product = driver.product
        self.time_type = "datetime" if self.product in (odbc.SQL_SERVER, odbc.MARIADB, odbc.SQLITE) else "timestamp"

    def quoted(self, sql):
        return sql.replace('"', self.dialect.quote)

    def run(self, sql):
        with closing(self.connection.execute(self.quoted(sql))) as cursor:
            return list(map(tuple, cursor.fetchall())) if cursor.description else []

    def create(self, columns, ending="", suffix=""):
        name = _new_name() + suffix
        self.run(f'CREATE TABLE "{name}" ({columns}){ending}')
        self.created.append(f'TABLE "{name}"' + " PURGE" * (self.product == odbc.ORACLE))
        return name

    def create_procedure(self, parameters, body):
        """Takes parameters and statements in T-SQL, and spells them for the product. `@` begins each parameter."""
        name = _new_name()
        declared = [re.sub(r"@(.*) OUTPUT", r"INOUT \1", parameter).removeprefix("@") for parameter in parameters]
        head = f'CREATE PROCEDURE "{name}" ({", ".join(declared)})'
        statements = body.replace("@", "")
        match self.product:
            case odbc.SQL_SERVER:
                self.run(f'CREATE PROCEDURE "{name}" {", ".join(parameters)} AS BEGIN {body}; END')
            case odbc.MARIADB:
                self.run(f"{head} BEGIN {statements}; END")
            case odbc.POSTGRESQL:
                self.run(f"{head} LANGUAGE plpgsql AS $$ BEGIN {statements.replace('SET ', '')}; END $$")
            case _:
                pytest.skip(f"the tests have no procedures for {self.product}")
        self.created.append(f'PROCEDURE "{name}"')
        return name

    def drop_all(self):
        for created in reversed(self.created):
            self.run(f"DROP {created}")

    def speak_british(self):
        """Lets SQL Server read the text 2026-03-04 as the third of April in each later session."""
        if self.product != odbc.SQL_SERVER:
            return
        self.address = self.address.rstrip("; ") + ";Language=British"
        self.db = replace(self.db, url=f"odbc:{self.address}")
        connection, _ = odbc.OdbcDriver(self.address, self.password, locks=False).connect()
        with closing(connection):
            month = connection.execute("SELECT MONTH(CAST('2026-03-04' AS datetime))").fetchval()
        assert month == 4, "leave Language out of the address"

    def target(self, table=None, **options):
        return opened(self.db, password=self.password, table=table, **options)

    async def polled(self, count, **options):
        """Returns the rows that a source has read when it has `count` of them."""
        accept = FakeAccept()
        services = FakeServices(secrets={"db": self.password})

        def failures():
            return [reason for _, state, reason in services.healths if state == "down"]

        opening = opened(self.db, SOURCE, password=self.password, services=services, **options)
        async with opening as source, asyncio.TaskGroup() as tasks:
            polling = tasks.create_task(source.run(accept))
            await until(lambda: len(accept.taken) >= count or failures(), f"{count} rows")
            polling.cancel()
        assert not failures()
        return [json.loads(message.body) for message in accept.taken]

    async def filled(self, text):
        async with self.target(table := self.create(PRICES)) as target:
            await target.deliver(delivery(rows(text)))
        return table

    def prices(self, table):
        return " ".join(f"{sku}{int(n)}" for sku, n in self.run(f'SELECT "SKU", "N" FROM "{table}" ORDER BY "SKU"'))

    @asynccontextmanager
    async def reading(self):
        database = await odbc.connect_odbc(self.address, self.password, locks=True)
        try:
            yield database
        finally:
            await database.close()


def booking(site, way, ending=""):
    """Returns a table, and the options that call a procedure which fills it. Its columns cut no value."""
    text = "nvarchar(40)" if site.product == odbc.SQL_SERVER else "varchar(40)"
    table = site.create(f'"NO" {text}, "AMOUNT" decimal(12,4), "N" decimal(12,4), "DUE" {site.time_type} NULL')
    procedure = site.create_procedure(
        ["@p_number varchar(10)", "@p_amount decimal(9,2)", "@p_count int", f"@p_due {site.time_type}"],
        f'INSERT INTO "{table}" VALUES (@p_number, @p_amount, @p_count, @p_due){ending}',
    )
    options = {"return_code": "check"} if site.product == odbc.SQL_SERVER else {}
    if way != "statement":
        arguments = list(ORDER) if way == "by place" else {name: name for name in reversed(ORDER)}
        return table, {**options, "procedure": procedure, "arguments": arguments}
    if site.product == odbc.SQL_SERVER:
        call = f"EXEC [{procedure}] " + ", ".join(f"@{name} = :{name}" for name in reversed(ORDER))
    else:
        call = site.quoted(f'CALL "{procedure}"(:{", :".join(ORDER)})')
    return table, {**options, "statement": call}


class Recording:
    """A connection or cursor of pyodbc that adds the SQL of each request to a list."""

    def __init__(self, inner, sent):
        vars(self).update(_inner=inner, _sent=sent)

    def __getattr__(self, name):
        return getattr(self._inner, name)

    def __setattr__(self, name, value):
        setattr(self._inner, name, value)

    def __iter__(self):
        return iter(self._inner)

    def cursor(self):
        return Recording(self._inner.cursor(), self._sent)

    def execute(self, sql, *values):
        self._sent.append(sql)
        return self._inner.execute(sql, *values)

    def executemany(self, sql, rows):
        self._sent.extend([sql] * len(rows))  # pyodbc sends each row alone
        return self._inner.executemany(sql, rows)
