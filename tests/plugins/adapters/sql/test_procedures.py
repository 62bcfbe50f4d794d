"""A procedure gets its arguments unchanged, by place or by name, and its return code and its outputs count."""

import json
from collections.abc import Iterator
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.adapters.sql.calls import with_checked_codes
from esb_plugins.adapters.sql.options import SqlTarget, check_target, warnings_of
from support.servers.databases import Server, mariadb_server, postgresql_server
from support.sql_drivers import ODBC_MARKS, OWN_MARKS, chosen_database
from support.sql_targets import delivery, opened, outcomes, response

from esb import OptionError, Unavailable

ERP = Server("odbc", "odbc:DSN=erp")
MARKS = OWN_MARKS | ODBC_MARKS
SERVERS = ["mariadb", "mariadb+odbc", "postgresql", "postgresql+odbc"]
on_servers = pytest.mark.parametrize("db", [pytest.param(name, marks=MARKS[name]) for name in SERVERS], indirect=True)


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
    server.run("DROP TABLE IF EXISTS t")
    return server


def create(db: Server, parameters: str, *, postgresql: str, mariadb: str) -> None:
    db.run("DROP PROCEDURE IF EXISTS book")
    if db.kind == "postgresql":
        db.run(f"CREATE PROCEDURE book({parameters}) LANGUAGE plpgsql AS $$ BEGIN {postgresql}; END $$")
    else:
        db.run(f"DELIMITER //\nCREATE PROCEDURE book({parameters}) BEGIN {mariadb}; END //")


@on_servers
async def test_a_server_gets_no_rounded_argument_and_null_for_an_empty_cell(db: Server) -> None:
    db.run("CREATE TABLE t (n int, note text)")
    insert = "INSERT INTO t VALUES (n, note)"
    create(db, "n int, note text", postgresql=insert, mariadb=insert)
    bodies = [{"count": 2, "text": "a"}, {"count": 2.7, "text": "b"}, {"count": "", "text": "c"}]
    for way in (
        {"procedure": "book", "arguments": ["count", "text"]},
        {"procedure": "book", "arguments": {"note": "text", "n": "count"}},
        {"statement": "CALL book(:count, :text)"},
    ):
        async with opened(db, **way) as target:
            assert await outcomes(target, bodies) == ["Receipt", "Rejected", "Receipt"]
        assert db.run("SELECT n, note FROM t ORDER BY note") == ["2|a", "NULL|c"]
        db.run("DELETE FROM t")


@on_servers
async def test_a_binary_argument_gets_the_bytes_of_its_base64(db: Server) -> None:
    db.run("CREATE TABLE t (letters text)")
    create(
        db,
        "scan bytea" if db.kind == "postgresql" else "scan blob",
        postgresql="INSERT INTO t VALUES (encode(scan, 'hex'))",
        mariadb="INSERT INTO t VALUES (lower(hex(scan)))",
    )
    async with opened(db, procedure="book", arguments=["scan"]) as target:
        assert await outcomes(target, [{"scan": "AP8="}, {"scan": "a text"}]) == ["Receipt", "Rejected"]
    assert db.run("SELECT letters FROM t") == ["00ff"]


@on_servers
async def test_the_outputs_of_a_procedure_are_its_response_with_their_types(db: Server) -> None:
    time_type = "timestamp" if db.kind == "postgresql" else "datetime"
    create(
        db,
        f"OUT error varchar(20), city varchar(20), INOUT total decimal(9,2), OUT due {time_type}",
        postgresql="error := nullif(city, 'Bonn'); total := total * 2; due := '2026-03-04 10:00'",
        mariadb="SELECT 1 AS noise; SET error = nullif(city, 'Bonn'), total = total * 2, due = '2026-03-04 10:00'",
    )
    options = {"procedure": "book", "arguments": {"city": "town", "total": "sum"}, "outputs": ["total", "due", "error"]}
    async with opened(db, **options) as target:
        for town, error in (("Bonn", None), ("Łódź", "Łódź"), ("Bonn", None)):
            expected = {"total": 2.5, "due": "2026-03-04T10:00:00", "error": error}
            assert await response(target, {"town": town, "sum": 1.25}) == expected
        unasked = await target.deliver(delivery({"town": "Ulm", "sum": 1}))
        assert json.loads(unasked.reply.body)["error"] == "Ulm"
        assert await outcomes(target, [[{"town": "Ulm", "sum": 1}] * 2]) == ["Receipt"]
    async with opened(db, **options, rows=5) as target:
        (row,) = await response(target, {"town": "Ulm", "sum": 1})
    assert list(row) == ["noise"] * (db.kind == "mariadb") + options["outputs"]
    db.run("CREATE TABLE t (id varchar(200) PRIMARY KEY, saved text)")
    for saving in ({}, {"response_column": "saved"}):
        async with opened(db, **options, **saving, id_table="t", id_column="id") as target:
            once = delivery({"town": "Ulm", "sum": 1})
            first = await target.deliver(once)
            assert (await target.deliver(once)).reply == (first.reply if saving else None)


class Catalogue:
    """A connection of pyodbc that is its own cursor. It has one procedure, which gives `results`."""

    rowcount = -1

    def __init__(self, product: str, parameters: list[Any], results: list[dict[str, Any]]) -> None:
        self.product = product
        self.parameters = parameters
        self.results = results
        self.requests: list[tuple[str, list[Any]]] = []
        self.close = self.commit = self.rollback = self.setinputsizes = lambda *_: None
        self._give([])

    def getinfo(self, number: int) -> Any:
        return {17: self.product, 29: '"'}.get(number, "1")

    def cursor(self) -> Catalogue:
        return self

    def execute(self, sql: str, values: Any = ()) -> Catalogue:
        self.requests.append((" ".join(sql.split()), list(values)))
        if "sys.parameters" in sql:
            return self._give(self.parameters)
        if "NLS_CHARACTERSET" in sql:
            return self._give([("WE8MSWIN1252",)])
        self._give([])
        self.later = list(self.results)
        self.nextset()
        return self

    def procedureColumns(self, **names: str) -> Catalogue:
        return self._give(self.parameters)

    def getTypeInfo(self, number: int) -> Catalogue:
        return self._give([("datetime2", number, 27)])

    def nextset(self) -> bool:
        if not self.later:
            return False
        row = self.later.pop(0)
        self.rows = iter([tuple(row.values())])
        self.description = [(name, type(value), None, 0, 0, 0, True) for name, value in row.items()]
        return True

    def fetchone(self) -> Any:
        return next(self.rows, None)

    def fetchall(self) -> list[Any]:
        return list(self.rows)

    def _give(self, rows: list[Any]) -> Catalogue:
        self.rows = iter(rows)
        self.description = None
        self.later = []
        return self


def connect_to(monkeypatch: pytest.MonkeyPatch, parameters: list[Any], product="Microsoft SQL Server", results=()):
    pyodbc = pytest.importorskip("pyodbc", exc_type=ImportError)
    connection = Catalogue(product, parameters, list(results))
    monkeypatch.setattr(pyodbc, "connect", lambda *arguments, **options: connection)
    return connection


WAYS = [
    {"procedure": "dbo.book", "arguments": ["v"], "return_code": "check"},
    {"procedure": "dbo.book", "arguments": {"@V": "v"}},
    {"statement": "EXEC dbo.book @v = :v", "return_code": "check"},
    {"statement": "DECLARE @rc int EXECUTE @rc = [dbo].[book] :v"},
    {"statement": "DELETE log WHERE n = 0 IF @@ROWCOUNT = 0 EXEC dbo.book :v", "return_code": "ignore"},
    {"statement": "{call dbo.book(:v)}"},
]
MARCH = datetime.fromisoformat("2026-03-04T10:00:00")


@pytest.mark.odbc
@pytest.mark.parametrize(
    ("declared", "code_page", "fits", "bound", "is_changed"),
    [
        (("varchar", 4, 0, 0), 1252, "Köln", "Köln", "Kölle"),
        (("varchar", -1, 0, 0), 1252, "Köln", "Köln", "Łódź"),
        (("varchar", 4, 0, 0), 65001, "Łó", "Łó", "Łód"),
        (("varchar", 4, 0, 0), 932, "東京", "東京", "東京都"),
        (("char", 2, 0, 0), 1252, "DE", "DE", "DEU"),
        (("nchar", 4, 0, 0), 1252, "Łó", "Łó", "Ł😀"),
        (("int", 4, 10, 0), 1252, "", None, 2.7),
        (("decimal", 5, 9, 2), 1252, 1.5, Decimal("1.5"), 1.005),
        (("varbinary", 2, 0, 0), 1252, "AP8=", b"\0\xff", "AAAA"),
        (("binary", 2, 0, 0), 1252, "AP8=", b"\0\xff", "AA=="),
        (("timestamp", 8, 0, 0), 1252, "AAAAAAAAAAA=", bytes(8), "AA=="),
        (("datetime2", 8, 27, 7), 1252, "20260304", MARCH.replace(hour=0), "2026/03/04"),
        (("date", 3, 10, 0), 1252, "2026-03-04", MARCH.date(), "04.03.2026"),
        (("bit", 1, 1, 0), 1252, "true", True, 2),
        (("datetime", 8, 23, 3), 1252, "", None, "2026-03-04T10:00:00.999"),
        (("smalldatetime", 4, 16, 0), 1252, "2026-03-04T10:00:00", MARCH, "2026-03-04T10:00:31"),
    ],
)
async def test_sql_server_gets_no_argument_that_it_would_change(
    declared, code_page, fits, bound, is_changed, monkeypatch
):
    """Its parameters cut without an error: learn.microsoft.com/sql/t-sql/statements/set-ansi-warnings-transact-sql."""
    connection = connect_to(monkeypatch, [("@v", *declared, False, code_page)])
    for way in WAYS:
        async with opened(ERP, **way) as target:
            assert await outcomes(target, [{"v": is_changed}, {"v": fits}]) == ["Rejected", "Receipt"], way
        assert connection.requests[-1][1] == [bound]


@pytest.mark.odbc
async def test_a_parameter_with_the_name_of_a_keyword_is_checked_too(monkeypatch):
    names = ["from", "order", "case", "exec"]
    connect_to(monkeypatch, [(f"@{name}", "int", 4, 10, 0, False, 1252) for name in names])
    good = dict.fromkeys(names, 1)
    async with opened(ERP, procedure="book", arguments={name: name for name in names}) as target:
        assert await outcomes(target, [good, *(good | {name: 2.7} for name in names)]) == ["Receipt"] + ["Rejected"] * 4


@pytest.mark.odbc
async def test_a_procedure_of_another_database_is_checked_by_the_catalogue_there(monkeypatch):
    connection = connect_to(monkeypatch, [])
    async with opened(ERP, procedure="sales..book", arguments=["v"]) as target:
        await target.deliver(delivery({"v": 1}))
    ((sql, values),) = [request for request in connection.requests if "sys.parameters" in request[0]]
    assert 'FROM "sales".sys.parameters' in sql
    assert values == ["sales", '"sales".."book"']


@pytest.mark.odbc
async def test_any_other_database_is_checked_by_what_its_driver_reports(monkeypatch):
    rows = [
        ("", "ERP", "BOOK", "RETURN_VALUE", 5, 4, "INTEGER", 10, 4, 0),
        ("", "ERP", "BOOK", "TOTAL", 1, 3, "DECIMAL", 9, 11, 2),
        ("", "ERP", "BOOK", "CITY", 1, 1, "CHAR", 4, 4, None),
        ("", "ERP", "BOOKS", "OTHER", 1, 4, "INTEGER", 10, 4, 0),
    ]
    connection = connect_to(monkeypatch, rows, "DB2")
    bodies = [{"sum": 1.005, "town": "Ulm"}, {"sum": 1, "town": "Essen"}, {"sum": "", "town": "Ulm"}]
    async with opened(ERP, procedure="BOOK", arguments={"city": "town", "total": "sum"}) as target:
        assert await outcomes(target, bodies) == ["Rejected", "Rejected", "Receipt"]
    assert connection.requests[-1] == ('{CALL "BOOK"(?, ?)}', [None, "Ulm"])


BOOK = [
    ("@number", "varchar", 10, 0, 0, False, 1252),
    ("@total", "decimal", 5, 9, 2, True, 1252),
    ("@error", "nvarchar", -1, 0, 0, True, 1252),
]


@pytest.mark.odbc
@pytest.mark.parametrize(("rows", "selected"), [({}, {}), ({"rows": "one"}, {"id": 7})])
async def test_sql_server_gives_its_outputs_behind_the_results_of_the_procedure(rows, selected, monkeypatch):
    outputs = {"error": "no stock", "total": 3}
    connection = connect_to(monkeypatch, BOOK, results=[{"id": 7}, {"noise": 1}, outputs])
    options = {"arguments": {"number": "no", "total": "sum"}, "outputs": ["@error", "total"], **rows}
    async with opened(ERP, procedure="book", **options) as target:
        assert await outcomes(target, [{"no": "A1", "sum": 1.005}]) == ["Rejected"]
        assert await response(target, {"no": "A1", "sum": 1}) == selected | outputs
    assert connection.requests[-1] == (
        'DECLARE @esb_0 nvarchar(max) = NULL; DECLARE @esb_1 decimal(9, 2) = ?; EXEC "book" @number = ?, '
        '@total = @esb_1 OUTPUT, @error = @esb_0 OUTPUT; SELECT @esb_0 AS "error", @esb_1 AS "total"',
        [1, "A1"],
    )


@pytest.mark.odbc
async def test_an_output_that_is_dropped_or_misspelt_is_named(monkeypatch):
    connect_to(monkeypatch, BOOK)
    async with opened(ERP, procedure="book", arguments=["no", "sum"]) as target:
        assert "the output @total is not read" in (await target.deliver(delivery({"no": "A1", "sum": 1}))).note
    async with opened(ERP, procedure="book", arguments={}) as target:
        assert (await target.deliver(delivery({}))).note == "1 row"
    for output, fault in (("eror", "no parameter eror. It has number, total, error"), ("number", "is no output")):
        async with opened(ERP, procedure="book", outputs=[output]) as target:
            with pytest.raises(Unavailable, match=fault):
                await target.deliver(delivery({}))


@pytest.mark.parametrize(
    ("statement", "answers"),
    [
        ("EXEC dbo.book @number = :n", 2),
        ("SET NOCOUNT ON IF :n > 0 execute [dbo].[book] :n", 2),
        ("{call book(:n)}", 2),
        ("DECLARE @rc int; EXEC @rc = book :n", 2),
        ("DECLARE @rc int; EXEC @rc = book :n; EXEC @rc = post; SELECT @rc", 1),
        ("WHILE :n > 0 EXEC book", 1),
        ("DECLARE @rc int; EXEC @rc = book :n; IF @RC > 1 THROW 50000, 'refused', 1", 0),
        ("DECLARE @rc int; EXEC @rc = book :n; IF @rc > 1 THROW; EXEC @rc = post; SELECT @rc", 0),
        ("INSERT INTO t ([exec], note) VALUES (:n, 'EXEC book') -- EXEC book", 0),
        ("EXECUTE AS USER = 'clerk'; DELETE FROM t WHERE n = :n; EXEC ('SELECT 1')", 0),
        ("CALL book(:n)", 0),
    ],
)
def test_the_check_asks_about_each_return_code_that_a_statement_drops(statement: str, answers: int) -> None:
    found = [warning.problems[0].code for warning in warnings_of(SqlTarget(sql=ERP.url, statement=statement))]
    assert found == ["W841"] * bool(answers)
    for answer in ["ignore", "check"][:answers]:
        options = SqlTarget(sql=ERP.url, statement=statement, return_code=answer)
        check_target(options)
        assert not list(warnings_of(options))


@pytest.mark.parametrize(
    ("statement", "checked"),
    [
        ("EXEC book ?; -- end", "DECLARE @esb_code_0 int; EXEC @esb_code_0 = book ? ; IF @esb_code_0 <> 0"),
        ("{call [a(b)](?, ')')}", "DECLARE @esb_code_0 int; EXEC @esb_code_0 = [a(b)] ?, ')' ; IF @esb_code_0 <> 0"),
        ("DECLARE @Rc int EXEC @Rc = book", "DECLARE @Rc int EXEC @Rc = book ; IF @Rc <> 0"),
    ],
)
def test_a_statement_fails_on_the_return_code_of_its_call(statement: str, checked: str) -> None:
    assert " ".join(with_checked_codes(statement).split()).startswith(f"{checked} RAISERROR")


@pytest.mark.parametrize(
    ("address", "asks"),
    [
        ("Driver={MariaDB Unicode};Server=db", False),
        ("Server=db; driver=PostgreSQL Unicode", False),
        ("Driver={ODBC Driver 18 for SQL Server};Server=mysql", True),
        ("DSN=mariadb", True),
    ],
)
def test_the_check_asks_for_no_return_code_of_a_driver_that_has_none(address: str, asks: bool) -> None:
    assert bool(list(warnings_of(SqlTarget(sql=f"odbc:{address}", procedure="book")))) == asks


def test_each_call_of_a_statement_has_its_own_return_code() -> None:
    checked = with_checked_codes("IF ? = 1 EXEC book ELSE EXEC post")
    assert checked.count("DECLARE") == checked.count("RAISERROR") == 2


@pytest.mark.parametrize(
    ("options", "fault"),
    [
        ({"statement": "DELETE FROM t WHERE n = :n", "return_code": "check"}, "a statement with EXEC"),
        ({"statement": "EXEC book :n; COMMIT", "return_code": "check"}, "it has COMMIT"),
        ({"statement": "EXEC book :n", "outputs": ("id",)}, "outputs needs procedure"),
        ({"procedure": "book", "arguments": ("n",), "outputs": ("id",)}, "need the names"),
        ({"procedure": "book", "arguments": {"n": "a", "@N": "b"}}, "twice"),
        ({"procedure": "book", "outputs": ("id int",)}, "not the name of a parameter"),
    ],
)
def test_options_that_cannot_work_are_refused(options: dict[str, Any], fault: str) -> None:
    with pytest.raises(OptionError, match=fault):
        check_target(SqlTarget(sql=ERP.url, **options))
