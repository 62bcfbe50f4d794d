"""An empty cell is NULL in each column that is not for text, in each database and on each way to write."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.adapters.sql.row_writers import MIN_COPIED_ROWS
from msgspec.structs import replace
from support.servers.databases import Server, mariadb_server, postgresql_server
from support.sql_drivers import ODBC_MARKS, OWN_MARKS, chosen_database
from support.sql_targets import delivery, opened, outcomes, response

from esb import Rejected

MARKS = OWN_MARKS | ODBC_MARKS
COMMON = ["integer", "decimal(9,2)", "double precision", "boolean", "date", "time", "uuid", "json"]
NOT_FOR_TEXT = {
    "postgresql": [*COMMON, "timestamptz", "interval", "bytea", "inet", "money", "text[]", "int4range", "colour"],
    "mariadb": [*COMMON, "datetime", "year", "bit(8)", "blob", "inet6", "enum('a')"],
    "sqlite": [*COMMON, "datetime", "blob"],
}
FOR_TEXT = {
    "postgresql": ["text", "varchar(9)", "name"],
    "mariadb": ["text", "varchar(9)", "set('a')"],
    "sqlite": ["text", "varchar(9)", "string", ""],
}


def on(*names: str) -> Any:
    return pytest.mark.parametrize("db", [pytest.param(name, marks=MARKS[name]) for name in names], indirect=True)


@pytest.fixture(scope="module")
def postgresql() -> Iterator[Server]:
    with postgresql_server() as server:
        server.run("CREATE TYPE colour AS ENUM ('red')")
        yield server


@pytest.fixture(scope="module")
def mariadb() -> Iterator[Server]:
    with mariadb_server() as server:
        yield server


@pytest.fixture
def db(request: pytest.FixtureRequest, tmp_path: Path) -> Server:
    server = chosen_database(request, tmp_path)
    server.run("DROP TABLE IF EXISTS t; DROP TABLE IF EXISTS head")
    return server


@on(*MARKS)
@pytest.mark.soak(ci_step=5)
async def test_an_empty_cell_is_null_unless_its_column_is_for_text(db: Server) -> None:
    types = [*NOT_FOR_TEXT[db.kind], *FOR_TEXT[db.kind]]
    names = [f"c{number}" for number in range(len(types))]
    columns = ", ".join(f"{name} {declared}" for name, declared in zip(names, types, strict=True))
    db.run(f"""CREATE TABLE head (id int PRIMARY KEY);
        CREATE TABLE t (id int PRIMARY KEY, {columns}, head int, FOREIGN KEY (head) REFERENCES head (id))""")
    rows = [{"id": number} | dict.fromkeys(names, "") for number in range(MIN_COPIED_ROWS)]
    statement = f"INSERT INTO t (id, {', '.join(names)}) VALUES (:id, :{', :'.join(names)})"
    ways: list[tuple[dict[str, Any], Any]] = [
        ({"table": "t"}, rows[0]),
        ({"table": "t"}, rows),
        ({"table": "t", "upsert": "id"}, rows),
        ({"table": "t", "replace": "all"}, rows),
        ({"table": "head", "lines": {"lines": "t.head"}}, {"id": 1, "lines": rows}),
        ({"statement": statement}, rows[0]),
    ]
    expected = ["NULL"] * len(NOT_FOR_TEXT[db.kind]) + [""] * len(FOR_TEXT[db.kind])
    for options, body in ways:
        async with opened(db, **options) as target:
            values = {"list": "whole"} if "replace" in options else {}
            await target.deliver(replace(delivery(body), values=values, has_cells=True))
        (stored,) = set(db.run(f"SELECT {', '.join(names)} FROM t"))
        assert list(zip(types, stored.split("|"), strict=True)) == list(zip(types, expected, strict=True)), options
        db.run("DELETE FROM t")


@on("postgresql")
async def test_an_empty_value_of_another_table_is_no_empty_cell(db: Server) -> None:
    db.run("CREATE TABLE t (data bytea, doc jsonb, parts bytea[], n int)")
    for options in ({"table": "t"}, {"statement": "INSERT INTO t VALUES (:data, :doc, :parts, :n)"}):
        async with opened(db, **options) as target:
            await target.deliver(delivery({"data": "", "doc": "", "parts": [""], "n": ""}))
    assert db.run("SELECT length(data), doc, length(parts[1]), n FROM t") == ['0|""|0|NULL'] * 2


@on("postgresql", "mariadb")
async def test_a_procedure_gets_null_for_an_empty_number(db: Server) -> None:
    body = "INSERT INTO t VALUES (a, b)"
    code = f"LANGUAGE sql AS '{body}'" if db.kind == "postgresql" else body
    db.run(f"CREATE TABLE t (n int, note text); CREATE OR REPLACE PROCEDURE book(a int, b text) {code}")
    async with opened(db, procedure="book", arguments=["n", "note"]) as target:
        await target.deliver(delivery({"n": "", "note": ""}))
    assert db.run("SELECT n, note, 1 FROM t") == ["NULL||1"]


@on(*OWN_MARKS)
async def test_an_empty_key_or_summand_is_refused_and_does_not_become_null(db: Server) -> None:
    db.run("CREATE TABLE t (id integer PRIMARY KEY, n double precision); INSERT INTO t VALUES (0, 5)")
    ways: list[tuple[dict[str, Any], Any]] = [
        ({"table": "t", "upsert": "id"}, {"id": "", "n": 1}),
        ({"statement": "UPDATE t SET n = n + :n WHERE id = :id"}, {"id": 0, "n": ""}),
    ]
    if db.kind != "mariadb":
        upsert = "INSERT INTO t VALUES (:id, :n) ON CONFLICT (id) DO UPDATE SET n = excluded.n"
        ways.append(({"statement": upsert}, {"id": "", "n": 1}))
    if db.kind != "sqlite":
        ways.append(({"statement": "DELETE FROM t WHERE id <= :id"}, {"id": ""}))
    for options, row in ways:
        async with opened(db, **options) as target:
            with pytest.raises(Rejected, match="It is empty"):
                await target.deliver(delivery(row))
    assert db.run("SELECT id FROM t WHERE n = 5") == db.run("SELECT id FROM t") == ["0"]


@on("postgresql")
async def test_a_statement_that_provides_for_null_gets_it(db: Server) -> None:
    db.run("CREATE TABLE t (id int); INSERT INTO t VALUES (1)")
    async with opened(db, statement="SELECT id FROM t WHERE id = :id OR :id::int IS NULL") as target:
        assert await response(target, {"id": ""}) == [{"id": 1}]


@on("mariadb", "mariadb+odbc")
async def test_mariadb_does_not_find_a_number_by_a_string_that_only_begins_like_it(db: Server) -> None:
    db.run("CREATE TABLE t (id int, name text); INSERT INTO t VALUES (7, 'abc')")
    async with opened(db, statement="SELECT id FROM t WHERE id = :id") as target:
        assert await response(target, {"id": "007"}) == [{"id": 7}]
        with pytest.raises(Rejected, match="not a number"):
            await response(target, {"id": "7abc"})
    async with opened(db, statement="SELECT id FROM t WHERE id = :word OR name = :word") as target:
        assert await response(target, {"word": "abc"}) == [{"id": 7}]


@on("sqlite", "sqlite+odbc")
async def test_a_statement_of_sqlite_stores_no_text_in_a_column_for_something_else(db: Server) -> None:
    db.run("CREATE TABLE t (qty integer, price real, due date, paid boolean)")
    good = {"qty": "2", "price": "12.50", "due": "2027-01-15", "paid": "true"}
    wrong = [{"qty": 2.7}, {"price": "12,50"}, {"due": "15.01.2027"}, {"paid": "maybe"}]
    async with opened(db, statement="INSERT INTO t VALUES (:qty, :price, :due, :paid)") as target:
        assert await outcomes(target, [good, *(good | cell for cell in wrong)]) == ["Receipt"] + ["Rejected"] * 4
    assert db.run("SELECT * FROM t") == ["2|12.5|2027-01-15|1"]
