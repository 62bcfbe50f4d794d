"""The jobs through a real ODBC driver. `make test-odbc` runs them at the server of a user, so each test uses only tables
that it creates under a new name, and removes."""

import json
import os
import sqlite3
from contextlib import aclosing, asynccontextmanager, closing, nullcontext
from decimal import Decimal
from uuid import uuid4

import pytest
from esb_plugins.adapters.sql.options import SqlSource
from esb_plugins.adapters.sql.reading.marked_rows import MarkedRows
from esb_plugins.adapters.sql.reading.pages import Pages
from msgspec.structs import replace
from support.plugin_context import FakeServices, make_context
from support.servers.databases import PASSWORD, Server, by_odbc, mariadb_server, postgresql_server
from support.servers.virtuoso import FIRST_PASSWORD, virtuoso_server
from support.sql_drivers import ODBC_MARKS, chosen_database
from support.sql_targets import delivery, opened, outcomes

from esb import Rejected, Unauthorized, Unavailable

pytest.importorskip("pyodbc", exc_type=ImportError)
odbc = pytest.importorskip("esb_plugins.adapters.sql.drivers.odbc")
pytestmark = pytest.mark.slow

OWN_ADDRESS = os.environ.get("ESB_TEST_ODBC")
MARKS = {**ODBC_MARKS, "virtuoso": [pytest.mark.virtuoso], "mariadb": [pytest.mark.mariadb], "own_server": []}
GENERATED = {odbc.SQL_SERVER: "IDENTITY", odbc.SQLITE: "", "MariaDB": "AUTO_INCREMENT"}
PRICES = '"SKU" varchar(9) PRIMARY KEY, "SHOP" integer, "N" integer CHECK ("N" >= 0)'


def on(*names):
    return pytest.mark.parametrize("site", [pytest.param(name, marks=MARKS[name]) for name in names], indirect=True)


with_dialect = on("own_server") if OWN_ADDRESS else on(*ODBC_MARKS)
everywhere = on("own_server") if OWN_ADDRESS else on(*ODBC_MARKS, "virtuoso")
both_ways = pytest.mark.parametrize("upsert", [(), "SKU"], ids=["replace", "equal"])


@pytest.fixture(scope="module")
def postgresql():
    with postgresql_server() as server:
        yield server


@pytest.fixture(scope="module")
def mariadb():
    with mariadb_server() as server:
        yield server


@pytest.fixture(scope="module")
def virtuoso():
    with virtuoso_server() as server:
        yield server


@pytest.fixture
def own_server():
    return Server("own", "odbc:" + OWN_ADDRESS.removeprefix("odbc:"))


class Site:
    def __init__(self, db):
        self.db, self.tables = db, []
        self.password = {"own": os.environ.get("ODBC_PASSWORD"), "virtuoso": FIRST_PASSWORD}.get(db.kind, PASSWORD)
        self.address = (db if db.url.startswith("odbc:") else by_odbc(db)).url.removeprefix("odbc:")
        driver = odbc.OdbcDriver(self.address, self.password, locks=False)
        self.connection, self.dialect = driver.connect()
        self.product = driver.product

    def quoted(self, sql):
        return sql.replace('"', self.dialect.quote)

    def run(self, sql):
        with closing(self.connection.execute(self.quoted(sql))) as cursor:
            return list(map(tuple, cursor.fetchall())) if cursor.description else []

    def create(self, columns, ending=""):
        name = f"ESB_TEST_{uuid4().hex[:12].upper()}"
        self.run(f'CREATE TABLE "{name}" ({columns}){ending}')
        self.tables.append(name)
        return name

    def target(self, table, **options):
        return opened(self.db, password=self.password, table=table, **options)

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


@pytest.fixture
def site(request, tmp_path):
    site = Site(chosen_database(request, tmp_path))
    with closing(site.connection):
        yield site
        for table in reversed(site.tables):
            site.run(f'DROP TABLE "{table}"' + " PURGE" * (site.product == odbc.ORACLE))


def rows(text):
    """`A1` has the sku A and the number 1. From X on the skus belong to a second shop."""
    return [{"sku": row[0], "shop": 1 + (row[0] in "XYZ"), "n": int(row[1:])} for row in text.split()]


def whole_list(text):
    return replace(delivery(rows(text)), values={"list": "whole"})


@with_dialect
@both_ways
@pytest.mark.parametrize(("scope", "left"), [("all", ""), ("SHOP", " X9")])
@pytest.mark.soak(ci_step=4)
async def test_a_table_follows_a_list(site, upsert, scope, left):
    table = await site.filled("A1 B2 C3 D4 X9")
    async with site.target(table, replace=scope, upsert=upsert) as target:
        for _ in range(2):
            await target.deliver(whole_list("A5 C6 D7 E8"))
            assert site.prices(table) == "A5 C6 D7 E8" + left


@with_dialect
@both_ways
@pytest.mark.soak(ci_step=4)
async def test_a_short_list_and_a_bad_row_change_nothing(site, upsert):
    table = await site.filled("A1 B2 C3 D4 E5")
    async with site.target(table, replace="all", upsert=upsert) as target:
        for text, reason in (("A1", "would replace 5 rows"), ("A7 B7 C-1 D7", "row 3: ")):
            with pytest.raises(Rejected, match=reason):
                await target.deliver(whole_list(text))
            assert site.prices(table) == "A1 B2 C3 D4 E5"


@with_dialect
@both_ways
@pytest.mark.soak(ci_step=4)
async def test_a_short_shop_needs_consent_also_after_a_later_list(site, upsert):
    table = await site.filled("A1 X1 Y1 Z1")
    async with site.target(table, replace="SHOP", upsert=upsert) as target:
        _, (group,) = (await target.deliver(whole_list("A2 X1"))).deletion
        await target.deliver(whole_list("X3 Y3"))
        with pytest.raises(Rejected, match="until you release it"):
            await target.deliver(replace(delivery(group.decode()), values={"list": "whole"}))
    assert site.prices(table) == "A2 X3 Y3"


@with_dialect
async def test_replace_sees_a_cascading_foreign_key(site):
    table = await site.filled("A1")
    stock = site.create(f'"SKU" varchar(9), FOREIGN KEY ("SKU") REFERENCES "{table}" ("SKU") ON DELETE CASCADE')
    async with site.target(table, replace="all") as target:
        await target.deliver(whole_list("A2"))
        site.run(f"""INSERT INTO "{stock}" VALUES ('A')""")
        with pytest.raises(Rejected, match=f"(?i)would change {stock}"):
            await target.deliver(whole_list("A3"))
    async with site.target(table, replace="SHOP") as target:
        for text in ("X1", "X2"):
            await target.deliver(whole_list(text))
        with pytest.raises(Rejected, match=f"(?i)would change {stock}"):
            await target.deliver(whole_list("X3 A3"))
    assert site.prices(table) == "A2 X2"


@with_dialect
async def test_lines_are_refused_only_if_a_row_refers_to_them(site):
    heads = site.create('"ID" integer PRIMARY KEY')
    lines = site.create(f'{PRICES}, "HEAD" integer')
    notes = site.create(f'"OF" varchar(9), FOREIGN KEY ("OF") REFERENCES "{lines}" ("SKU") ON DELETE SET NULL')
    async with site.target(heads, lines={"lines": f"{lines}.HEAD"}, upsert="ID") as target:
        await outcomes(target, [{"id": 1, "lines": rows("A1")}, {"id": 2, "lines": rows("B1")}])
        site.run(f"""INSERT INTO "{notes}" VALUES ('A')""")
        results = await outcomes(target, [{"id": 1, "lines": rows("A2")}, {"id": 2, "lines": rows("B2")}])
    assert (results, site.prices(lines)) == (["Rejected", "Receipt"], "A1 B2")


@with_dialect
@pytest.mark.parametrize(("upsert", "has_foreign_key"), [((), True), ("CODE", False)])
@pytest.mark.soak(ci_step=4)
async def test_lines_get_the_generated_id_of_their_head(site, upsert, has_foreign_key):
    generated = GENERATED.get(site.product, "GENERATED BY DEFAULT AS IDENTITY")
    heads = site.create(f'"ID" integer {generated} PRIMARY KEY, "CODE" varchar(9) UNIQUE')
    lines = site.create(
        f'{PRICES}, "HEAD" integer' + f', FOREIGN KEY ("HEAD") REFERENCES "{heads}" ("ID")' * has_foreign_key
    )
    orders = [("p", "A1 B2"), ("q", "C3 D-1"), ("r", "E5"), ("r", "F6")]
    async with site.target(heads, lines={"lines": f"{lines}.HEAD"}, upsert=upsert) as target:
        results = await outcomes(target, [{"code": code, "lines": rows(text)} for code, text in orders])
    assert results == ["Receipt", "Rejected", "Receipt", "Receipt" if upsert else "Rejected"]
    found = site.run(f'SELECT "CODE", "SKU" FROM "{heads}" LEFT JOIN "{lines}" ON "HEAD" = "ID" ORDER BY "SKU"')
    assert found == [("p", "A"), ("p", "B"), ("r", "F" if upsert else "E")]


@on("own_server") if OWN_ADDRESS else on("postgresql+odbc", "mariadb+odbc")
@pytest.mark.parametrize("upsert", [(), "CODE"], ids=["insert", "upsert"])
async def test_many_heads_with_their_lines_share_a_request(site, upsert, monkeypatch):
    if not site.dialect.table_facts:
        pytest.skip("this product gets each head by itself")
    generated = GENERATED.get(site.product, "GENERATED BY DEFAULT AS IDENTITY")
    heads = site.create(f'"ID" integer {generated} PRIMARY KEY, "CODE" varchar(9) UNIQUE')
    lines = site.create(
        f'"SKU" varchar(9), "N" integer, "HEAD" integer, FOREIGN KEY ("HEAD") REFERENCES "{heads}" ("ID")'
    )
    orders = [{"code": f"o{n}", "lines": [{"sku": f"o{n}", "n": n}, {"sku": f"o{n}"}]} for n in range(300)]
    requests = []
    execute = odbc.OdbcDriver.execute
    monkeypatch.setattr(odbc.OdbcDriver, "execute", lambda *given: requests.append(execute(*given)))
    async with site.target(heads, lines={"lines": f"{lines}.HEAD"}, upsert=upsert) as target:
        for _ in range(2 if upsert else 1):
            await target.deliver(delivery(orders))
    assert len(requests) < 50
    assert len(site.run(f'SELECT "SKU" FROM "{lines}" JOIN "{heads}" ON "HEAD" = "ID" AND "SKU" = "CODE"')) == 600


@pytest.mark.odbc
@pytest.mark.parametrize("mode", ["auto_vacuum = NONE", "auto_vacuum = INCREMENTAL", "journal_mode = WAL"])
async def test_only_a_writer_of_sqlite_begins_with_the_write_lock(tmp_path, mode):
    with closing(sqlite3.connect(file := tmp_path / "a.db", timeout=0, isolation_level=None)) as other:
        other.executescript(f"PRAGMA {mode}; CREATE TABLE t (n); CREATE TABLE gone (n); DROP TABLE gone")
        for writes, outcome in ((False, nullcontext()), (True, pytest.raises(sqlite3.Error, match="locked"))):
            database = await odbc.connect_odbc(f"Driver=SQLite3;Database={file}", None, locks=False, writes=writes)
            await database.begin()
            with outcome:
                other.execute("INSERT INTO t VALUES (1)")
            await database.commit()
            other.execute("INSERT INTO t VALUES (2)")
            await database.close()


@pytest.mark.odbc
async def test_sqlite_gives_whole_integers_and_keeps_texts():
    database = await odbc.connect_odbc("Driver=SQLite3;Database=:memory:", None, locks=False)
    async with aclosing(database.pages("SELECT 5000000000 AS n, '1.50' AS code", 2)) as pages:
        page = await anext(pages)
    await database.close()
    assert (page.names, page.values) == (["n", "code"], [(5_000_000_000, "1.50")])


@everywhere
async def test_an_export_reads_all_pages_with_their_decimals(site):
    table, prices = site.create('"PRICE" decimal(9,2)'), [Decimal("-0.25"), Decimal("12.5"), Decimal(1000)]
    for price in prices:
        site.run(f'INSERT INTO "{table}" VALUES ({price})')
    query = site.quoted(f'SELECT "PRICE" FROM "{table}" ORDER BY "PRICE"')
    async with site.reading() as database, aclosing(database.pages(query, 2)) as pages:
        found = [[price for (price,) in (await anext(pages)).values] for _ in range(3)]
    assert found == [prices[:2], prices[2:], []]


@with_dialect
@pytest.mark.soak(ci_step=4)
async def test_the_query_of_a_source_may_have_with_and_order_by(site):
    table = await site.filled("A3 B1 C2")
    query = site.quoted(f'WITH few AS (SELECT * FROM "{table}" WHERE "N" > 1) SELECT "SKU" FROM few ORDER BY "N"')
    options = SqlSource(sql=site.db.url, query=query, growing="SKU", key="SKU", page=1)
    async with site.reading() as database:
        assert [row.values[0] async for page in Pages(options, database).scan(None) for row in page.rows] == ["A", "C"]


@with_dialect
@pytest.mark.soak(ci_step=4)
async def test_a_source_empties_an_outbox(site):
    table, taken = await site.filled("A1 B2 C3 D4"), []

    class Accept:
        async def many(self, messages):
            taken.extend(json.loads(message.body)["SKU"] for message in messages)
            return []

    options = SqlSource(sql=site.db.url, table=table, key="SKU", delete=True, page=2)
    async with site.reading() as database:
        await MarkedRows(options, make_context(FakeServices()), None).read(database, Accept(), is_poll=True)
    assert (taken, site.prices(table)) == (list("ABCD"), "")


@with_dialect
async def test_a_time_with_seven_digits_is_written(site):
    table = site.create('"SEEN" datetime2' if site.product == odbc.SQL_SERVER else '"SEEN" timestamp(6)')
    async with site.target(table) as target:
        await target.deliver(delivery({"seen": "2026-03-01T10:00:00.1230004"}))
    assert "10:00:00.123000" in str(site.run(f'SELECT * FROM "{table}"')[0][0])


@on("own_server") if OWN_ADDRESS else on(*ODBC_MARKS, "virtuoso", "mariadb")
@pytest.mark.parametrize("key", [["SKU"], ["SHOP", "SKU"]], ids=["one column", "two columns"])
@pytest.mark.soak(ci_step=4)
async def test_a_set_of_upserts_keeps_the_last_row_of_each_key(site, key, monkeypatch):
    table = await site.filled("A1 B1 C1")
    many = [{"sku": f"s{n}", "shop": 1, "n": n or None} for n in range(510)]
    async with site.target(table, upsert=key) as target:
        assert (await outcomes(target, rows("A2 D2 B-1 D3 E2 A3"))).count("Rejected") == 1
        monkeypatch.delattr("esb_plugins.adapters.sql.upserts.Upsert.write_singly")
        await target.deliver(delivery(rows("C4 F4 F5 G4 C5")))
        assert site.prices(table) == "A3 B1 C5 D3 E2 F5 G4"
        await target.deliver(delivery(many))
    assert int(site.run(f'SELECT COUNT(*) FROM "{table}"')[0][0]) == 517


@on("mariadb", "mariadb+odbc")
@pytest.mark.parametrize("index", ["PRIMARY KEY", ""])
async def test_a_set_of_upserts_compares_keys_as_the_database_does(site, index):
    table = site.create(f'"SKU" varchar(9) {index}, "SHOP" integer, "N" integer UNIQUE')
    async with site.target(table, upsert="SKU") as target:
        for text in ("A1 B2 a3 C4", "b5 D6 E7 F8", "C9 c10 G11 H12"):
            await target.deliver(delivery(rows(text)))
        assert await outcomes(target, [rows("I3 J20 K21 L22")]) == ["Rejected"]
    assert site.prices(table) == "A3 B5 C10 D6 E7 F8 G11 H12"


@on("mariadb+odbc", "virtuoso")
async def test_replace_refuses_a_table_without_transactions_and_an_unknown_product(site):
    table = site.create(PRICES, " ENGINE=MyISAM" * (site.db.kind == "mariadb"))
    async with site.target(table, replace="all") as target:
        with pytest.raises(Unavailable, match=r"has no transactions|are for SQL Server"):
            await target.deliver(whole_list("A1"))


@on("postgresql+odbc", "mariadb+odbc")
async def test_each_password_reaches_the_server_and_a_wrong_one_is_told_from_an_outage(site, monkeypatch):
    monkeypatch.setattr(odbc, "_names_psqlodbc", lambda text: False)
    for number, password in enumerate(("a+b%41", "a;b", "{a}", "a}b{=!", "a b", "a;}b")):
        user = f"user{number}"
        words = "@'127.0.0.1' IDENTIFIED BY" if site.db.kind == "mariadb" else " PASSWORD"
        site.db.run(f"CREATE USER {user}{words} '{password}'")
        address = site.address.replace("UID=esb", f"UID={user}").replace("=shop", "=information_schema")
        await (await odbc.connect_odbc(address, password, locks=False)).close()
    with pytest.raises(Unauthorized):
        await odbc.connect_odbc(site.address, "wrong+", locks=False)


@on("virtuoso")
async def test_a_driver_with_other_wide_characters_changes_no_text(site):
    table = site.create('"NARROW" varchar(9), "WIDE" nvarchar(9)')
    async with site.target(table) as target:
        assert await outcomes(target, [{"narrow": "Zoë", "wide": "Zoë"}, {"wide": "Ł"}]) == ["Receipt", "Rejected"]
    assert site.run(f'SELECT "NARROW", "WIDE", length("WIDE") FROM "{table}"') == [("Zoë", "Zoë", 3)]


@with_dialect
async def test_a_set_stores_the_values_that_single_rows_store(site):
    binary = {odbc.POSTGRESQL: "bytea", odbc.SQL_SERVER: "varbinary(9)", odbc.ORACLE: "raw(9)"}.get(
        site.product, "blob"
    )
    table = site.create(
        f'"ID" integer, "T" varchar(40), "D" decimal(15,4), "F" double precision, "B" {binary}, "ON" date'
    )
    values = [
        {
            "t": "it's \\'; ? -- {d} $1 Zoë\n",
            "d": "-12345678901.0001",
            "f": 0.1 + 0.2,
            "b": "ACdc/w==",
            "on": "2026-03-01",
        },
        {"t": "007\\", "d": 1, "f": -1e-30, "b": None, "on": None},
    ] * 2
    query = f'SELECT "T", "D", "F", "B", "ON" FROM "{table}" ORDER BY "ID"'
    async with site.target(table, upsert="ID") as target:
        for number, row in enumerate(values):
            await target.deliver(delivery({"id": number, **row}))
        singly = site.run(query)
        await target.deliver(delivery([{"id": number, **row} for number, row in enumerate(values * 2)]))
    assert site.run(query) == singly * 2
