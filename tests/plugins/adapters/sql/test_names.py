"""Each key of `sql` that names a table, a procedure or a column takes that name in quotes."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
from esb_plugins.adapters.sql import SOURCE, TARGET
from esb_plugins.adapters.sql.dialects import SQL_SERVER
from esb_plugins.adapters.sql.names import join_name, split_name
from esb_plugins.adapters.sql.options import COLUMN_KEYS, PATH_KEYS, SqlSource, SqlTarget, with_plain_names
from esb_plugins.adapters.sql.reading.position import GrowingPosition, mark_of
from esb_plugins.adapters.sql.statement_columns import table_of
from esb_plugins.adapters.sql.statements import bind_names
from msgspec.structs import replace
from support.plugin_context import FakeAccept, running
from support.servers.databases import Server, mariadb_server, postgresql_server
from support.sql_drivers import MARKS, chosen_database
from support.sql_targets import delivery, opened, outcomes
from support.waiting import until

ERP = "odbc:DSN=erp"
OTHER_KEYS = {
    *("sql", "password", "tls", "time_zone", "query", "where", "overlap", "start", "mark", "delete", "listen", "page"),
    *("arguments", "outputs", "return_code", "statement", "no_row", "rows", "ignore", "connections"),
}
DATABASES = [pytest.param(name, marks=MARKS[name]) for name in MARKS if name != "sqlite+odbc"]
"""The ODBC driver of SQLite reports only what follows the last dot in the name of a column."""


@pytest.fixture(scope="module")
def postgresql() -> Iterator[Server]:
    with postgresql_server() as server:
        yield server


@pytest.fixture(scope="module")
def mariadb() -> Iterator[Server]:
    with mariadb_server() as server:
        yield server


@pytest.fixture
def db(request: pytest.FixtureRequest, tmp_path: Path) -> Server:
    server = chosen_database(request, tmp_path)
    run(
        server,
        """DROP TABLE IF EXISTS "A.Line]"; DROP TABLE IF EXISTS "A.Head";
        CREATE TABLE "A.Head" ("No." integer PRIMARY KEY, "Sent By" varchar(200));
        CREATE TABLE "A.Line]" ("Head No." integer, sku integer, FOREIGN KEY ("Head No.") REFERENCES "A.Head" ("No."))""",
    )
    return server


def run(db: Server, sql: str) -> list[str]:
    return db.run(sql.replace('"', "`") if db.kind == "mariadb" else sql)


@pytest.mark.parametrize(
    ("name", "parts"),
    [
        ("dbo.Company$Sales Header", ["dbo", "Company$Sales Header"]),
        ("[erp].[dbo].[CRONUS Ltd.$Item]", ["erp", "dbo", "CRONUS Ltd.$Item"]),
        ("[Sales [old]]].[a]].b]", ["Sales [old]", "a].b"]),
        ('shop."a"".b"', ["shop", 'a".b']),
        ("`a``b`.`c.d`", ["a`b", "c.d"]),
        ("erp..[orders]", ["erp", "", "orders"]),
        ("[[x]]]", ["[x]"]),
        ("Weight [kg]", ["Weight [kg]"]),
        ("[kg] net", ["[kg] net"]),
    ],
)
def test_a_name_is_taken_apart_and_joined_without_a_change(name: str, parts: list[str]) -> None:
    assert split_name(name) == split_name(join_name(parts)) == split_name(SQL_SERVER.path(name)) == parts


@pytest.mark.parametrize("quotes", ["[{}]", '"{}"', "`{}`"])
@pytest.mark.parametrize("kind", [SqlSource, SqlTarget])
def test_each_key_with_a_name_takes_quotes(kind: Any, quotes: str) -> None:
    keys = set(kind.__struct_fields__) - OTHER_KEYS - {"lines", "export"}
    assert keys <= {*PATH_KEYS, *COLUMN_KEYS}, "list a new key in options.py, or in OTHER_KEYS"
    quoted = kind(sql=ERP, **dict.fromkeys(keys, quotes.format("a b")))
    assert with_plain_names(quoted) == with_plain_names(kind(sql=ERP, **dict.fromkeys(keys, "a b")))


def test_an_export_takes_its_columns_in_quotes() -> None:
    options = SqlSource(sql=ERP, export={"columns": ["[No.]"], "types": {"[No.]": "int"}})
    assert with_plain_names(options).export == {"columns": ["No."], "types": {"No.": "int"}}


def test_a_column_named_all_is_not_the_whole_table() -> None:
    assert with_plain_names(SqlTarget(sql=ERP, table="t", replace="[all]")).replace == ("all",)


def test_quotes_change_neither_a_saved_position_nor_the_place_of_rows() -> None:
    saved = msgspec.json.encode(GrowingPosition(column="dbo.A$Entry.Entry No.", latest=mark_of(7)))
    source = SqlSource(sql=ERP, table="[dbo].[A$Entry]", growing="[Entry No.]")
    assert SOURCE.position(source, saved, None) == {"Entry No.": "7"}
    assert SOURCE.locations(source) == SOURCE.locations(replace(source, table="dbo.A$Entry"))
    quoted = TARGET.overwrites(SqlTarget(sql=ERP, table="[dbo].[t]", upsert="[No.]"))
    assert quoted == TARGET.overwrites(SqlTarget(sql=ERP, table="dbo.t", upsert="No."))


def test_a_statement_may_have_dots_and_brackets_in_a_name() -> None:
    options = SqlTarget(sql=ERP, statement="UPDATE [dbo].[A.B]]c] SET [No.] = :a")
    assert split_name(table_of(options)) == ["dbo", "A.B]c"]
    assert bind_names("SELECT ARRAY[[1], [2]], :a, b[1]", "odbc")[1] == ("a",)


@pytest.mark.parametrize("db", DATABASES, indirect=True)
async def test_tables_are_written_and_read_by_names_in_quotes(db: Server) -> None:
    head = {"table": "[A.Head]", "id_column": '"Sent By"'}
    async with opened(db, **head, upsert="`No.`", lines={"lines": "[A.Line]]].[Head No.]"}) as target:
        for sku in (1, 2):
            heads = [{"No.": number, "lines": [{"sku": sku}]} for number in range(1, 10)]
            assert await outcomes(target, [heads]) == ["Receipt"]
    async with opened(db, table='"A.Line]"', replace="[Head No.]") as target:
        await target.deliver(replace(delivery([{"Head No.": 1, "sku": 3}]), values={"list": "whole"}))
    accept = FakeAccept()
    async with (
        opened(db, SOURCE, table="`A.Line]`", key=["[Head No.]"], payload='"sku"', delete=True) as source,
        running(source, accept),
    ):
        await until(lambda: run(db, 'SELECT count(*) FROM "A.Line]"') == ["0"])
    assert [taken.body for taken in accept.taken] == [b"3", *[b"2"] * 8]


@pytest.mark.mariadb
async def test_a_procedure_in_quotes_is_found_in_the_catalogue(mariadb: Server) -> None:
    mariadb.run("""CREATE TABLE booked (number text); CREATE TABLE `A.Ids` (`Id.` varchar(200) PRIMARY KEY);
        CREATE PROCEDURE `A.Book` (number decimal(9,1)) INSERT INTO booked VALUES (number)""")
    options = {"procedure": "`A.Book`", "arguments": ["number"], "id_table": "[A.Ids]", "id_column": "[Id.]"}
    async with opened(mariadb, **options) as target:
        assert await outcomes(target, [{"number": 2.5}, {"number": 2.55}]) == ["Receipt", "Rejected"]
    assert mariadb.run("SELECT number FROM booked") == ["2.5"]
