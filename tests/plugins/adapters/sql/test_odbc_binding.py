"""The types and the requests in which values reach SQL Server. A stand-in for pyodbc's connection notes them."""

from base64 import b64encode
from datetime import date, datetime, time
from typing import Any

import pytest
from msgspec.structs import replace
from support.servers.databases import Server
from support.sql_targets import delivery, opened, outcomes

pyodbc = pytest.importorskip("pyodbc", exc_type=ImportError)
pytestmark = pytest.mark.odbc

DB = Server("odbc", "odbc:DSN=erp")
BERLIN = {"time_zone": "Europe/Berlin", "bus_zone": "Europe/Berlin"}
TEN = datetime.fromisoformat("2026-03-04T10:00:00")
COLUMNS = {
    "posted": ("datetime", datetime, 23, 3),
    "Posting Date": ("date", date, 10, 0),
    "exact": ("datetime2", datetime, 27, 7),
    "zoned": ("datetimeoffset", str, 34, 7),
    "clock": ("time", time, 16, 7),
    "note": ("nvarchar", str, 0, 0),
    "code": ("char", str, 9, 0),
    "scan": ("varbinary", bytearray, 0, 0),
}


class SqlServer:
    """A connection that is its own cursor, to the table `t`. `sent` has the requests that carry values of messages."""

    rowcount = 1

    def __init__(self) -> None:
        self.sent: list[tuple[str, list[Any], Any]] = []
        self.keys: list[tuple[str]] = []
        self.refuses = lambda sql, values: False
        self.sizes = None
        self.rows: list[Any] = []
        self.description = [(name, one[1], None, one[2], one[2], one[3], True) for name, one in COLUMNS.items()]
        self.close = self.commit = self.rollback = self.fetchone = self.nextset = lambda: None

    def getinfo(self, number: int) -> Any:
        return {pyodbc.SQL_DBMS_NAME: "Microsoft SQL Server", pyodbc.SQL_IDENTIFIER_QUOTE_CHAR: '"'}.get(number, 1)

    def cursor(self) -> SqlServer:
        return self

    def setinputsizes(self, sizes: Any) -> None:
        self.sizes = sizes

    def execute(self, sql: str, values: Any = ()) -> SqlServer:
        if self.refuses(sql, values):
            raise pyodbc.Error("23000", "refused (547) (SQLExecDirectW)")
        if values and "sys." not in sql:
            self.sent.append((sql, list(values), self.sizes))
        if sql.startswith("SELECT COUNT"):
            return self._with([(len(self.keys),)])
        return self._with(self.keys if sql.startswith("SELECT DISTINCT") else [])

    def columns(self, table: str, **path: str) -> SqlServer:
        return self._with([("", "", table, name, 0, column[0]) for name, column in COLUMNS.items()])

    def getTypeInfo(self, number: int) -> SqlServer:
        return self._with([("datetime2", number, 27)])

    def fetchall(self) -> list[Any]:
        return self.rows

    def fetchmany(self, count: int) -> list[Any]:
        return self.rows[:count]

    def _with(self, rows: list[Any]) -> SqlServer:
        self.rows = rows
        return self


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> SqlServer:
    connection = SqlServer()
    monkeypatch.setattr(pyodbc, "connect", lambda *arguments, **options: connection)
    return connection


@pytest.mark.parametrize(
    ("statement", "given", "sent"),
    [
        ("SELECT 1 FROM t WHERE posted >= :v", "2026-03-04", TEN.replace(hour=0)),
        ("SELECT 1 FROM [dbo].[t] a WHERE :v < a.[posted]", "2026-03-04T09:00:00Z", TEN),
        ("SELECT 1 FROM t WHERE posted = :v", "2026-03-04 10:00:00.25", TEN.replace(microsecond=250_000)),
        ("SELECT 1 FROM t WHERE posted = :v", "2026-03-04 10:00:00.003", "2026-03-04T10:00:00.003"),
        ("SELECT 1 FROM t WHERE [Posting Date] <= :v", "2026-03-03T23:30:00Z", TEN.date()),
        ("INSERT INTO t ([Posting Date]) VALUES (:v)", "2026-03-04", TEN.date()),
        ("INSERT INTO t (clock) VALUES (:v)", "10:00", TEN.time()),
        ("SELECT 1 FROM t WHERE posted > DATEADD(day, 1, :v)", "2026-03-04", TEN.date()),
        ("SELECT 1 FROM t WHERE posted > DATEADD(day, 1, :v)", "2026-03-04T09:00:00Z", TEN),
        ("SELECT 1 FROM t WHERE note = :v", "2026-03-04", "2026-03-04"),
        ("SELECT 1 FROM t WHERE note = :v", "2026-03-04T09:00:00Z", "2026-03-04T09:00:00Z"),
        ("SELECT 1 FROM t WHERE note LIKE :v + '%'", "2026-03-04", "2026-03-04"),
        ("SELECT 1 FROM t WHERE LEFT(note, 16) = CAST(:v AS nvarchar(30))", "2026-03-04 10:00", "2026-03-04 10:00"),
        ("INSERT INTO t (note) VALUES (:v)", "2026-03-04 10:00", "2026-03-04 10:00"),
        ("INSERT INTO t (note) VALUES (NULLIF(TRIM(:v), ''))", "2026-03-04 10:00", "2026-03-04 10:00"),
        ("UPDATE t SET note = 'due ' + :v", "2026-03-04", "2026-03-04"),
        ("UPDATE t SET note = note + :v", "2026-03-04", "2026-03-04"),
        ("UPDATE t SET note = CONCAT('period ', dbo.period_of(:v))", "2026-03-04", TEN.date()),
        ("UPDATE t SET posted = NULLIF(:v, '')", "2026-03-04 10:00", TEN),
        ("UPDATE t SET posted = CONVERT(datetime, :v, 104)", "04.03.2026", "04.03.2026"),
    ],
)
async def test_a_time_keeps_its_meaning_in_each_language_and_a_text_its_letters(statement, given, sent, server):
    async with opened(DB, statement=statement, **BERLIN) as target:
        await target.deliver(replace(delivery({"v": given}), wants_response=statement.startswith("SELECT")))
    assert server.sent[-1][1] == [sent]


@pytest.mark.parametrize(
    ("column", "given", "sent", "size"),
    [
        ("exact", "2026-03-04T10:00:00.1234567", "2026-03-04 10:00:00.1234567", (93, 27, 7)),
        ("zoned", "2026-03-04T10:00:00.5-03:30", "2026-03-04 10:00:00.5-03:30", (-155, 34, 7)),
        ("clock", "10:00:00.25", "10:00:00.250000", (-154, 16, 7)),
        ("note", "x" * 2000, "x" * 2000, None),
        ("note", "x" * 2001, "x" * 2001, (pyodbc.SQL_WVARCHAR, 0, 0)),
        ("note", "😀" * 1001, "😀" * 1001, (pyodbc.SQL_WVARCHAR, 0, 0)),
        ("scan", b64encode(bytes(8001)).decode(), bytes(8001), (pyodbc.SQL_VARBINARY, 0, 0)),
    ],
    ids=["datetime2", "datetimeoffset", "time", "short text", "long text", "long in UTF-16", "long binary"],
)
async def test_a_type_that_pyodbc_would_not_choose_is_declared(column, given, sent, size, server):
    async with opened(DB, table="t") as target:
        await target.deliver(delivery({"code": "A", column: given}))
    assert server.sent[-1][1:] == (["A", sent], size and [None, size])
    assert server.sizes is None


@pytest.mark.parametrize("options", [{"statement": "EXEC keep :v"}, {"procedure": "keep", "arguments": ["v"]}])
async def test_a_long_text_is_declared_for_a_statement_and_a_procedure(options, server):
    async with opened(DB, **options) as target:
        await target.deliver(delivery({"v": "x" * 2001}))
    assert server.sent[-1][2] == [(pyodbc.SQL_WVARCHAR, 0, 0)]


@pytest.mark.parametrize("options", [{}, {"id_column": "note"}], ids=["plain", "id_column"])
async def test_an_insert_sends_many_rows_in_a_request(options, server):
    async with opened(DB, table="t", **options) as target:
        await target.deliver(delivery([{"code": str(number)} for number in range(1000)]))
    inserted = [values[:: 1 + len(options)] for sql, values, _ in server.sent if sql.startswith("INSERT")]
    assert [code for codes in inserted for code in codes] == list(map(str, range(1000)))
    assert len(server.sent) <= 5


async def test_a_request_keeps_to_the_limit_of_parameters_and_long_rows_still_share_one(server):
    wide = dict.fromkeys(COLUMNS)
    async with opened(DB, table="t") as target:
        await target.deliver(delivery([wide] * 300 + [{"note": "x" * 100_000}] * 10))
    assert [len(values) for _, values, _ in server.sent] == [2000, 400, 5, 5]


async def test_a_refused_block_holds_only_the_message_with_the_bad_row(server):
    server.refuses = lambda sql, values: "bad" in values or sql.count("INSERT") > 2
    async with opened(DB, table="t") as target:
        bodies = [{"code": "A"}, {"code": "bad"}, [{"code": "B"}] * 3]
        assert await outcomes(target, bodies) == ["Receipt", "Rejected", "Receipt"]
        assert await outcomes(target, bodies[2:]) == ["Receipt"]


async def test_an_upsert_finds_the_rows_of_a_padded_key_in_one_request(server):
    server.keys = [(f"A{number:<8}",) for number in range(20)]
    async with opened(DB, table="t", upsert="code") as target:
        await target.deliver(delivery([{"code": f"A{number}", "note": "new"} for number in range(20)]))
    assert [sql.split()[0] for sql, _, _ in server.sent] == ["SELECT", "UPDATE", "SELECT"]
