"""SQL Server and Oracle behind ODBC. Neither is at hand: a stand-in for pyodbc's connection reports their types and
errors as their manuals and public reports give them."""

import struct
from datetime import UTC, datetime, time
from decimal import Decimal
from typing import Any

import pytest
from esb_plugins.adapters.sql.options import SqlSource, SqlTarget, warnings_of
from esb_plugins.adapters.sql.reading.pages import Pages
from msgspec.structs import replace
from support.servers.databases import Server
from support.sql_targets import delivery, opened, outcomes

from esb import DeliveryError

pyodbc = pytest.importorskip("pyodbc", exc_type=ImportError)
odbc = pytest.importorskip("esb_plugins.adapters.sql.drivers.odbc")
pytestmark = pytest.mark.odbc

SQL_SERVER, ORACLE = "Microsoft SQL Server", "Oracle"
DB = Server("odbc", "odbc:DSN=erp")


class StandIn:
    """A connection that is its own cursor. The table has one column, `v`. The error of a row follows the first result,
    as that of a trigger does."""

    def __init__(self, product: str, column: tuple[str, type, int, int], error: tuple[str, str] | None = None) -> None:
        self.product, self.type_name, self.error = product, column[0], error
        self.description = [("v", column[1], None, column[2], column[2], column[3], True)]
        self.rows: list[Any] = []
        self.rowcount = 1
        self.statements: list[str] = []
        self.written: list[Any] = []
        self.converters: dict[int, Any] = {}
        self.sizes: list[Any] = []
        self.setinputsizes = self.sizes.append
        self.add_output_converter = self.converters.__setitem__
        self.close = self.commit = self.rollback = lambda: None

    def getinfo(self, number: int) -> Any:
        return {pyodbc.SQL_DBMS_NAME: self.product, pyodbc.SQL_IDENTIFIER_QUOTE_CHAR: '"'}.get(number, 1)

    def cursor(self) -> StandIn:
        return self

    def execute(self, sql: str, values: Any = ()) -> StandIn:
        self.statements.append(sql)
        self.written += values if sql.startswith("INSERT") else []
        if "sys.parameters" in sql:
            return self._with([])
        return self._with([("v", 1252)] if "CodePage" in sql else [("WE8ISO8859P1",)])

    def columns(self, table: str, **place: str) -> StandIn:
        return self._with([("", "", table, "v", 0, self.type_name), ("", "", table + "x", "v", 0, "other")])

    def procedureColumns(self, **names: str) -> StandIn:
        return self._with([])

    def getTypeInfo(self, number: int) -> StandIn:
        return self._with([("datetime2", number, 27) if self.product == SQL_SERVER else ("TIMESTAMP", number, 23)])

    def fetchall(self) -> list[Any]:
        return self.rows

    def fetchmany(self, count: int) -> list[Any]:
        return self.rows[:count]

    def fetchone(self) -> None:
        return None

    def nextset(self) -> bool:
        if self.error:
            raise pyodbc.Error(*self.error)
        return False

    def _with(self, rows: list[Any]) -> StandIn:
        self.rows = rows
        return self


def connect_to(monkeypatch: pytest.MonkeyPatch, *arguments: Any) -> StandIn:
    connection = StandIn(*arguments)
    monkeypatch.setattr(pyodbc, "connect", lambda *arguments, **options: connection)
    return connection


AT = '"2026-03-01T10:00:{}"'.format
TEN = datetime.fromisoformat("2026-03-01T10:00:00")
COLUMNS = [
    (SQL_SERVER, ("datetime", datetime, 23, 3), AT("00.997"), TEN.replace(microsecond=997000), AT("00.999")),
    (SQL_SERVER, ("datetime2", datetime, 27, 7), AT("00.765432109"), f"{TEN}.7654321", '"10:00"'),
    (SQL_SERVER, ("datetime2", datetime, 26, 6), AT("00.9999999"), TEN.replace(microsecond=999999), '"10:00"'),
    (SQL_SERVER, ("datetimeoffset", str, 30, 3), AT("00.1230004Z"), f"{TEN}.123+00:00", AT("00.123004Z")),
    (SQL_SERVER, ("smalldatetime", datetime, 16, 0), AT("00"), TEN, AT("31")),
    (SQL_SERVER, ("datetimeoffset", str, 34, 7), AT("00.1234567+01:00"), f"{TEN}.1234567+01:00", '"01/02/2026"'),
    (SQL_SERVER, ("datetimeoffset", str, 26, 0), AT("00"), f"{TEN}+00:00", AT("00.5Z")),
    (SQL_SERVER, ("time", time, 12, 3), '"10:00:00.25"', "10:00:00.250000", '"10:00:00.2501"'),
    (SQL_SERVER, ("varchar", str, 9, 0), '"Zoë €"', "Zoë €", '"Łukasz"'),
    (SQL_SERVER, ("nvarchar", str, 6, 0), '"Łukasz"', "Łukasz", '"Łukasz "'),
    (SQL_SERVER, ("uniqueidentifier", str, 36, 0), f'"{"1" * 36}"', "1" * 36, f'"{"1" * 37}"'),
    (SQL_SERVER, ("bit", bool, 1, 0), '"true"', True, "2"),
    (SQL_SERVER, ("money", Decimal, 19, 4), "1.0005", Decimal("1.0005"), "1.00005"),
    (SQL_SERVER, ("real", float, 24, 0), "0.1", 0.1, "16777217"),
    (SQL_SERVER, ("binary", bytearray, 3, 0), '"YWJj"', b"abc", '"YWI="'),
    (ORACLE, ("NUMBER", float, 38, 0), "9007199254740993.5", Decimal("9007199254740993.5"), '"1,5"'),
    (ORACLE, ("DATE", datetime, 19, 0), AT("00"), TEN, AT("00.5")),
    (ORACLE, ("TIMESTAMP(6)", datetime, 26, 6), AT("00.001"), TEN.replace(microsecond=1000), AT("00.0001")),
    (ORACLE, ("TIMESTAMP(0) WITH LOCAL TIME ZONE", datetime, 19, 0), AT("00+01:00"), TEN.replace(hour=9), AT("00.5")),
    (ORACLE, ("VARCHAR2", str, 9, 0), '"Zoë"', "Zoë", '"€"'),
]


@pytest.mark.parametrize(("product", "column", "fits", "bound", "is_changed"), COLUMNS, ids=[c[1][0] for c in COLUMNS])
async def test_a_value_that_the_column_or_pyodbc_would_change_is_refused(
    product: str, column: Any, fits: str, bound: Any, is_changed: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    connection = connect_to(monkeypatch, product, column)
    async with opened(DB, table="t") as target:
        assert await outcomes(target, [f'{{"v":{fits}}}', f'{{"v":{is_changed}}}']) == ["Receipt", "Rejected"]
    assert connection.written == [bound]
    assert ("ALTER SESSION SET TIME_ZONE = '+00:00'" in connection.statements) == ("ZONE" in column[0])


@pytest.mark.parametrize(
    ("product", "state", "number", "outcome"),
    [
        (SQL_SERVER, "42000", 50000, "Rejected"),
        (SQL_SERVER, "42000", 2628, "Rejected"),
        (SQL_SERVER, "25000", 266, "Rejected"),
        (SQL_SERVER, "42000", 3930, "Rejected"),
        (SQL_SERVER, "42000", 9420, "Rejected"),
        (SQL_SERVER, "08S01", 266, "ConnectionLost"),
        (SQL_SERVER, "42000", 229, "Unauthorized"),
        (SQL_SERVER, "42000", 9002, "Unavailable"),
        (SQL_SERVER, "42000", 2812, "UnclearError"),
        (SQL_SERVER, "40001", 1205, "Unavailable"),
        (ORACLE, "HY000", 20001, "Rejected"),
        (ORACLE, "HY000", 12899, "Rejected"),
        (ORACLE, "72000", 20001, "Rejected"),
        (ORACLE, "40000", 2091, "Rejected"),
        (ORACLE, "HY000", 1403, "Rejected"),
        (ORACLE, "HY000", 1861, "ParameterRefused"),
        (ORACLE, "HY000", 60, "Unavailable"),
        (ORACLE, "HY000", 3113, "ConnectionLost"),
    ],
)
async def test_the_number_of_an_error_tells_a_refused_row_from_a_fault_of_the_database(
    product: str, state: str, number: int, outcome: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    error = state, f"[{state}] [driver]order (7) is refused ({number}) (SQLExecDirectW)"
    connect_to(monkeypatch, product, ("int", int, 10, 0), error)
    async with opened(DB, table="t") as target:
        with pytest.raises(DeliveryError) as caught:
            await target.deliver(delivery({"v": 1}))
    assert type(caught.value).__name__ == outcome


class WithResults(StandIn):
    """Its writes give `results`, which are lists of rows and errors. As with Microsoft's driver, only a fetch raises
    such an error, and `nextset` drops it."""

    def __init__(self, results: list[list[Any]]) -> None:
        super().__init__(SQL_SERVER, ("int", int, 10, 0))
        self.results = results
        self.left: list[list[Any]] = [[]]

    def execute(self, sql: str, values: Any = ()) -> StandIn:
        is_write = sql.startswith(("INSERT", "{CALL"))
        self.left = [list(result) for result in self.results] if is_write else [[]]
        return super().execute(sql, values)

    def fetchone(self) -> Any:
        item = self.left[0].pop(0) if self.left[0] else None
        if isinstance(item, Exception):
            raise item
        return item

    def nextset(self) -> bool:
        del self.left[0]
        return bool(self.left)


NO_CUSTOMER = pyodbc.Error("23000", "[23000] conflicted with the FOREIGN KEY constraint (547) (SQLFetch)")
GEOGRAPHY = pyodbc.Error("ODBC SQL type -151 is not yet supported.  column-index=0  type=-151", "HY106")
WAYS_TO_WRITE = {
    "table": {"table": "t"},
    "statement": {"statement": "INSERT INTO t OUTPUT INSERTED.v VALUES (:v)"},
    "procedure": {"procedure": "book", "arguments": ("v",)},
    "procedure with rows": {"procedure": "book", "arguments": ("v",), "rows": "one"},
}


@pytest.mark.parametrize("way", WAYS_TO_WRITE)
@pytest.mark.parametrize(
    ("results", "outcome"),
    [
        ([[(7,), NO_CUSTOMER]], "Rejected"),
        ([[(7,)], [(8,)] * 2000 + [NO_CUSTOMER]], "Rejected"),
        ([[(7,)], [GEOGRAPHY, NO_CUSTOMER]], "Rejected"),
        ([[(7,)], [GEOGRAPHY, (8,)]], "Receipt"),
    ],
)
async def test_an_error_behind_rows_that_nobody_wants_is_read(way, results, outcome, monkeypatch):
    monkeypatch.setattr(pyodbc, "connect", lambda *arguments, **options: WithResults(results))
    options = WAYS_TO_WRITE[way]
    async with opened(DB, **options) as target:
        (result,) = await target.deliver_many([replace(delivery({"v": 1}), wants_response="rows" in options)])
    assert type(result).__name__ == outcome


async def test_a_datetimeoffset_is_read_in_utc_with_all_its_digits(monkeypatch: pytest.MonkeyPatch) -> None:
    connection = connect_to(monkeypatch, SQL_SERVER, ("int", int, 10, 0))
    async with opened(DB, table="t") as target:
        await outcomes(target, [{"v": 1}])
    read = connection.converters[-155]
    assert read(struct.pack("<6hI2h", 2026, 3, 1, 6, 30, 0, 0, -3, -30)) == TEN.replace(tzinfo=UTC)
    assert read(struct.pack("<6hI2h", 2026, 3, 1, 11, 0, 0, 100, 1, 0)) == "2026-03-01T10:00:00.0000001Z"


@pytest.mark.parametrize("number", [7, 2**31 - 1, 2**31, 4500012345, -(2**31), -4500012345])
@pytest.mark.parametrize("spelling", [int, str])
async def test_oracle_gets_no_integer_of_64_bits(number, spelling, monkeypatch):
    connection = connect_to(monkeypatch, ORACLE, ("NUMBER", Decimal, 18, 0))
    async with opened(DB, table="t") as target:
        assert await outcomes(target, [{"v": spelling(number)}]) == ["Receipt"]
    assert connection.written == [number]
    assert abs(number) < 2**31 or type(connection.written[0]) is Decimal


@pytest.mark.parametrize(
    ("product", "type_name", "search"),
    [
        (SQL_SERVER, "char", '"t" WITH (UPDLOCK, HOLDLOCK) WHERE "v" = ?'),
        (ORACLE, "CHAR", '"t" WHERE "v" = CAST(? AS CHAR(2000))'),
        (ORACLE, "NCHAR", '"t" WHERE "v" = CAST(? AS NCHAR(1000))'),
        (ORACLE, "VARCHAR2", '"t" WHERE "v" = ?'),
    ],
)
async def test_an_upsert_locks_its_key_and_finds_a_padded_one(product, type_name, search, monkeypatch):
    connection = connect_to(monkeypatch, product, (type_name, str, 9, 0))
    async with opened(DB, table="t", upsert="v") as target:
        assert await outcomes(target, [{"v": "A1"}]) == ["Receipt"]
    assert connection.statements[-1] == f"SELECT 1 FROM {search}"


@pytest.mark.parametrize("return_code", ["check", "ignore", None])
async def test_the_return_code_of_a_procedure_is_checked_or_ignored_by_choice(return_code, monkeypatch):
    connection = connect_to(monkeypatch, SQL_SERVER, ("int", int, 10, 0))
    options = {"procedure": "dbo.book", "arguments": ("v",), "return_code": return_code}
    async with opened(DB, **options) as target:
        await target.deliver(delivery({"v": 1}))
    is_checked = "RAISERROR" in connection.statements[-1]
    assert is_checked == (return_code == "check")
    warnings = [item.problems[0].code for item in warnings_of(SqlTarget(sql="odbc:DSN=erp", **options))]
    assert warnings == ([] if return_code else ["W841"])


async def test_a_database_without_return_codes_cannot_check_them(monkeypatch):
    connect_to(monkeypatch, ORACLE, ("int", int, 10, 0))
    async with opened(DB, procedure="book", arguments=("v",), return_code="check") as target:
        with pytest.raises(DeliveryError, match="only of SQL Server"):
            await target.deliver(delivery({"v": 1}))


@pytest.mark.parametrize(
    ("driver", "password", "sent"),
    [
        ("Oracle", "a+%}_9!", "a+%}_9!"),
        ("x", "a;}", "{a;}}}"),
        ("x", " a", "{ a}"),
        ("{PostgreSQL ANSI}", "a+", "{a+}"),
    ],
)
@pytest.mark.parametrize(
    ("state", "text", "outcome"),
    [
        ("08001", "SQL30082N Security processing failed", "Unauthorized"),  # github.com/ibmdb/node-ibm_db/issues/811
        ("IM006", "ORA-01017: invalid username/password", "Unauthorized"),  # github.com/r-dbi/odbc/issues/718
        ("08001", "SQL1336N The remote host was not found", "Unavailable"),
    ],
)
async def test_a_login_has_only_needed_braces_and_its_refusal_is_no_outage(
    driver, password, sent, state, text, outcome, monkeypatch
):
    logins = []

    def refuse(login, **options):
        logins.append(login)
        raise pyodbc.Error(state, text)

    monkeypatch.setattr(pyodbc, "connect", refuse)
    with pytest.raises(DeliveryError) as caught:
        await odbc.connect_odbc(f"Driver={driver};", password, locks=False)
    assert (logins, type(caught.value).__name__) == ([f"Driver={driver};PWD={sent}"], outcome)


@pytest.mark.parametrize(("setting", "value"), [("decimal_mode", "text"), ("fetch_decimal_as_string", True)])
def test_decimals_are_read_as_text_by_the_setting_that_pyodbc_has(setting, value, monkeypatch):
    connection = connect_to(monkeypatch, ORACLE, ("int", int, 10, 0))
    setattr(connection, setting, None)
    odbc.OdbcDriver("DSN=erp", None, locks=False).connect()
    assert getattr(connection, setting) == value


async def test_oracle_locks_one_page_and_is_not_serializable(monkeypatch):
    """A split of an index block gives ORA-08177: orafaq.com/maillist/oracle-l/2000/09/21/0019.htm."""
    connection = connect_to(monkeypatch, ORACLE, ("VARCHAR2", str, 20, 0))
    connection.set_attr = lambda *given: pytest.fail("the isolation level was set")
    database = await odbc.connect_odbc("DSN=erp", None, locks=True, table="t")
    await Pages(SqlSource(sql=DB.url, table="t", key="v", delete=True), database).read(None, 5, lock=True)
    await database.close()
    assert connection.statements[-2].endswith('ORDER BY "v" FETCH FIRST 6 ROWS ONLY')
    assert connection.statements[-1].endswith('AND ("v" <= ?\n) ORDER BY "v" FOR UPDATE')


def test_a_view_of_oracle_that_refuses_locks_is_read_serializably(monkeypatch):
    def refuse(sql):
        raise pyodbc.Error("HY000", "ORA-02014: cannot select FOR UPDATE from view with DISTINCT, GROUP BY, etc.")

    connection, settings = connect_to(monkeypatch, ORACLE, ("VARCHAR2", str, 20, 0)), {}
    connection.execute, connection.set_attr = refuse, settings.__setitem__
    _, dialect = odbc.OdbcDriver("DSN=erp", None, locks=True, table="t").connect()
    assert (dialect.lock, settings) == ("", {pyodbc.SQL_ATTR_TXN_ISOLATION: pyodbc.SQL_TXN_SERIALIZABLE})


async def test_the_code_pages_of_a_table_come_from_its_own_database(monkeypatch):
    connection = connect_to(monkeypatch, SQL_SERVER, ("varchar", str, 20, 0))
    async with opened(DB, table="[old.erp]..[t]") as target:
        assert await outcomes(target, [{"v": "Łukasz"}]) == ["Rejected"]
    assert 'SELECT * FROM "old.erp".."t" WHERE 1 = 0' in connection.statements
    assert any('FROM "old.erp".sys.columns' in sql for sql in connection.statements)


async def test_sql_server_gets_the_with_of_a_query_first(monkeypatch):
    connection = connect_to(monkeypatch, SQL_SERVER, ("nvarchar", str, 20, 0))
    database = await odbc.connect_odbc("DSN=erp", None, locks=False)
    query = "WITH a AS (SELECT v FROM t) SELECT v FROM a ORDER BY v;"
    await Pages(SqlSource(sql=DB.url, query=query, key="v", growing="v"), database).read(None, 5)
    await database.close()
    assert connection.statements[-1].startswith(
        "WITH a AS (SELECT v FROM t) SELECT TOP (6) * FROM (SELECT v FROM a \n) esb_"
    )


@pytest.mark.parametrize(("old", "refuses", "reason"), [(9, False, "would replace 9"), (2, True, "row 1 to row 2: ")])
async def test_a_list_is_safe_from_nocount_and_from_a_trigger_that_rolls_back(old, refuses, reason, monkeypatch):
    connection = connect_to(monkeypatch, SQL_SERVER, ("int", int, 10, 0))
    errors = {"INSERT": 3609, "ROLLBACK": 3903} if refuses else {}

    def execute(sql, values=()):
        if number := errors.pop(sql.split()[0], None):
            raise pyodbc.Error("42000", f"refused ({number}) (SQLExecDirectW)")
        return connection._with([(old,)] if "COUNT(*)" in sql else [])

    connection.execute, connection.rowcount = execute, -1
    async with opened(DB, table="t", replace="all") as target:
        with pytest.raises(DeliveryError, match=reason):
            await target.deliver(replace(delivery([{"v": 1}, {"v": 2}]), values={"list": "whole"}))


@pytest.mark.parametrize(
    ("column", "database_page", "compared_as"),
    [
        (("datetime", datetime, 23, 3), 1252, "CAST({} AS datetime)"),
        (("datetime2", datetime, 23, 3), 1252, "{}"),
        (("varchar", str, 20, 0), 1252, "CAST({} AS varchar(8000))"),
        (("varchar", str, 20, 0), 1251, "{}"),
        (("varchar", str, 20, 0), None, "{}"),
        (("varchar", str, 0, 0), 1252, "{}"),
        (("nvarchar", str, 20, 0), 1252, "{}"),
    ],
)
def test_sql_server_compares_a_key_in_its_own_type_unless_the_cast_could_change_it(column, database_page, compared_as):
    class WithCodePage(StandIn):
        def execute(self, sql, *values):
            super().execute(sql, *values)
            if "DATABASEPROPERTYEX" in sql:
                self.rows = [(database_page,)]
            return self

    driver = odbc.OdbcDriver("DSN=erp", None, locks=False)
    driver.product = SQL_SERVER
    (described,) = driver.columns(WithCodePage(SQL_SERVER, column), '"t"')
    assert described.compared_as == compared_as


def test_the_id_of_a_head_is_not_cast_to_a_narrower_column_of_its_lines():
    wide = odbc.Column("id", "text", length=20)
    narrow = odbc.with_cast(replace(wide, encoding="cp1252"), "varchar", "cp1252")
    assert narrow.for_values_of(wide).compared_as == "{}"
    assert narrow.for_values_of(narrow).compared_as == "CAST({} AS varchar(8000))"


@pytest.mark.parametrize(
    "options",
    [
        {"table": "t", "upsert": "v"},
        {"table": "t", "upsert": "v", "replace": "all"},
        {"statement": "DELETE FROM t WHERE v = :v"},
        {"statement": "MERGE INTO t USING dual ON (v = :v) WHEN NOT MATCHED THEN INSERT (v) VALUES (:v)"},
    ],
    ids=["upsert", "list", "delete", "merge"],
)
@pytest.mark.parametrize(("product", "outcome"), [(ORACLE, "Rejected"), (SQL_SERVER, "Receipt")])
async def test_an_empty_key_is_refused_only_where_it_is_null(options, product, outcome, monkeypatch):
    connect_to(monkeypatch, product, ("varchar", str, 9, 0))
    async with opened(DB, **options) as target:
        assert await outcomes(target, [{"v": ""}, {"v": "B1"}]) == [outcome, "Receipt"]


async def test_a_variable_of_sql_server_replaces_no_letter_on_the_way_to_a_unicode_column(monkeypatch):
    connection = connect_to(monkeypatch, SQL_SERVER, ("nvarchar", str, 3, 0))
    execute = connection.execute
    connection.execute = lambda sql, *values: connection._with([(1252,)]) if "DB_NAME" in sql else execute(sql, *values)
    async with opened(DB, statement="DECLARE @v varchar(9) = :v IF 1 = 1 INSERT t (v) VALUES (@v)") as target:
        found = await outcomes(target, [{"v": "Ża"}, {"v": "Zoës"}, {"v": "Zoë"}])
    assert found == ["Rejected", "Rejected", "Receipt"]


async def test_an_empty_text_does_not_reach_a_number_through_a_variable(monkeypatch):
    connect_to(monkeypatch, SQL_SERVER, ("int", int, 10, 0))
    async with opened(DB, statement="DECLARE @v nvarchar(9) = :v; INSERT t (v) VALUES (@v)") as target:
        assert await outcomes(target, [{"v": ""}, {"v": None}, {"v": "7"}]) == ["Rejected", "Receipt", "Receipt"]


async def test_values_without_a_list_of_columns_skip_the_identity_of_sql_server(monkeypatch):
    connection = connect_to(monkeypatch, SQL_SERVER, ("nvarchar", str, 3, 0))
    connection.description.insert(0, ("id", int, None, 10, 10, 0, False))
    execute = connection.execute
    connection.execute = lambda sql, *values: connection._with([("v",)]) if "identity" in sql else execute(sql, *values)
    async with opened(DB, statement="INSERT t VALUES (:v)") as target:
        assert await outcomes(target, [{"v": "abc"}, {"v": "1234"}]) == ["Receipt", "Rejected"]


@pytest.mark.parametrize(
    ("product", "column", "stored"),
    [
        (ORACLE, ("VARCHAR2", str, 9, 0), None),
        (SQL_SERVER, ("nvarchar", str, 9, 0), ""),
        (SQL_SERVER, ("uniqueidentifier", str, 36, 0), None),
        (SQL_SERVER, ("float", float, 53, 0), None),
        (SQL_SERVER, ("datetime", datetime, 23, 3), None),
    ],
)
@pytest.mark.parametrize("options", [{"table": "t"}, {"statement": "INSERT INTO t (v) VALUES (:v)"}])
async def test_an_empty_cell_is_neither_zero_nor_the_year_1900(product, column, stored, options, monkeypatch):
    connection = connect_to(monkeypatch, product, column)
    async with opened(DB, **options) as target:
        await target.deliver(delivery({"v": ""}))
    assert connection.written == [stored]


@pytest.mark.parametrize(
    ("product", "state", "text", "invalid"),
    [
        (SQL_SERVER, "22018", "Conversion failed when converting the nvarchar value 'abc' to int. (245)", ("abc",)),
        (SQL_SERVER, "22018", "Conversion failed when converting the nvarchar value 'n/a' to int. (245)", ("n/a",)),
        (SQL_SERVER, "42000", "Error converting data type nvarchar to bigint. (8114)", ("abc",)),
        (ORACLE, "42000", "ORA-01722: invalid number (1722)", ("abc",)),
        (ORACLE, "22012", "ORA-01476: divisor is equal to zero (1476)", ()),
    ],
)
async def test_the_refusal_of_a_query_names_the_value_that_has_caused_it(product, state, text, invalid, monkeypatch):
    connect_to(monkeypatch, product, ("int", int, 10, 0), (state, f"{text} (SQLExecDirectW)"))
    async with opened(DB, statement="SELECT v FROM t WHERE v = :v AND w = :w") as target:
        with pytest.raises(DeliveryError) as caught:
            await target.deliver(replace(delivery({"v": "abc", "w": "7"}), wants_response=True))
    assert set(caught.value.invalid_values) == set(invalid)
