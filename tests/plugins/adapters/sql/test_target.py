"""The target `sql` stores a value as it was meant or refuses it, and a fault of one row holds no other. Against
PostgreSQL (also through its ODBC driver and PgBouncer), MariaDB and SQLite."""

import asyncio
import json
import sqlite3
from collections.abc import Iterator
from contextlib import ExitStack, closing
from datetime import datetime
from pathlib import Path
from typing import Any
from unittest import mock
from unittest.mock import patch
from zoneinfo import ZoneInfo

import asyncpg
import pytest
from esb_plugins.adapters.sql import SOURCE, TARGET, row_writers
from esb_plugins.adapters.sql.drivers.postgresql import Postgresql
from esb_plugins.adapters.sql.drivers.postgresql_types import COLUMNS, SIMPLE_TYPES
from esb_plugins.adapters.sql.statements import PARAMETER
from msgspec.structs import replace
from support.file_bus import file_bus
from support.plugin_context import FakeAccept, FakeServices, options_of, running
from support.servers.databases import (
    PASSWORD,
    Server,
    by_psqlodbc,
    mariadb_server,
    pgbouncer_server,
    postgresql_server,
    sqlite_file,
)
from support.shop_database import read_rows
from support.small_configs import BEGIN
from support.sql_targets import delivery, opened, outcomes, response
from support.waiting import until

from esb import Incoming, OptionError, Receipt, Rejected, Unauthorized, Unavailable
from esb.clock import VirtualClock
from esb.testing.harness import open_harness

MARKS = {
    "postgresql": [pytest.mark.postgres],
    "psqlodbc": [pytest.mark.postgres, pytest.mark.psqlodbc],
    "session": [pytest.mark.postgres, pytest.mark.pgbouncer],
    "transaction": [pytest.mark.postgres, pytest.mark.pgbouncer],
    "mariadb": [pytest.mark.mariadb],
    "sqlite": [],
    "odbc": [pytest.mark.odbc],
}
TYPES = """ALTER DATABASE postgres SET timezone = 'Europe/Berlin';
CREATE DOMAIN code AS varchar(3); CREATE DOMAIN amount AS numeric(9,2); CREATE DOMAIN price AS amount;
CREATE DOMAIN prices AS price[]; CREATE DOMAIN seconds AS interval(0); CREATE DOMAIN letters AS char(3);
CREATE TYPE item AS (sku code, price price, at timestamptz); CREATE TYPE price_range AS RANGE (subtype = amount);
CREATE TYPE colour AS ENUM ('10', '20')"""


def on(*names: str) -> Any:
    return pytest.mark.parametrize("db", [pytest.param(name, marks=MARKS[name]) for name in names], indirect=True)


@pytest.fixture(scope="module")
def postgresql() -> Iterator[Server]:
    with postgresql_server() as server:
        server.run(TYPES)
        yield server


@pytest.fixture(scope="module")
def mariadb() -> Iterator[Server]:
    with mariadb_server() as server:
        yield server


@pytest.fixture
def db(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Server]:
    """A database without the table `t`. The servers are not in UTC."""
    name = request.param
    with ExitStack() as stack:
        if name in ("sqlite", "odbc"):
            server = sqlite_file(tmp_path / "shop.db", odbc=name == "odbc")
        else:
            server = request.getfixturevalue("mariadb" if name == "mariadb" else "postgresql")
            server.run("DROP TABLE IF EXISTS t")
        if name in ("session", "transaction"):
            server = stack.enter_context(pgbouncer_server(server, name))
        yield by_psqlodbc(server) if name == "psqlodbc" else server


# Values. Each type has values in JSON, with the text of what is stored; None for a dead letter.

Values = dict[str, dict[str, str | None]]
NOON = '"2026-03-01 11:00:00+00"'
POSTGRESQL: Values = {
    "code": {'"INV"': "INV", '"INV-17"': None, '"INV "': None, "1234": None},
    "text": {"true": "true", "1.10": "1.10"},
    "letters": {'"abc"': "abc", '"abcd"': None},
    "varchar(3)": {'"Zoë"': "Zoë", '"abc  "': None, '"a\\u0000b"': None},
    "code[]": {'["a",null]': "{a,NULL}", '["long"]': None, '"{a, \\"b,\\",NULL}"': '{a,"b,",NULL}', '"{long}"': None},
    "price": {"1.5": "1.50", "1.005": None},
    "price[]": {"[1.5]": "{1.50}", "[1.005]": None, '"{1.005}"': None},
    "prices": {"[[1],[2.5]]": "{{1.00},{2.50}}", "[1.005]": None},
    "numeric(3,-1)": {"120": "120", "125": None},
    "money": {"1.5": "$1.50", '"-$1,250.00"': "-$1,250.00", "1.005": None, '"12,50"': None, '"$12,50"': None},
    "real": {"0.1": "0.1", "3.1415927": "3.1415927", "1e30": "1e+30", "16777217": None, "1234567.89": None},
    "float4": {"3.14159265358": None, "52.5200066": None, "12345.67": "12345.67"},
    "float8": {"0.10000000000000001": "0.1", "0.1234567890123456789": None},
    "double precision": {"1234567.89": "1234567.89", '"NaN"': "NaN", "9007199254740993": None, "1e-400": None},
    "name": {'"orders"': "orders", json.dumps("ü" * 32): None},
    '"char"': {'"a"': "a", '"ab"': None, '"ü"': None},
    "oid": {"7": "7", "-1": None},
    "xid": {"7": "7", '"abc"': None},
    "bit(3)": {'"101"': "101", '"1011"': None, "101": None},
    "varbit(3)": {'"10"': "10", '"1011"': None, "10": None},
    "boolean": {"true": "true", '"no"': "false", "2": None},
    "colour": {'"20"': "20", "2": None},
    "time": {'"10:30:00.25"': "10:30:00.25", '"10:30.5"': None, '"24:00:00"': None, '"10:30:00+01:00"': None},
    "timetz(0)": {'"10:00:00+02:00"': "10:00:00+02", '"10:00:00"': "10:00:00+00", '"10:00:00.5+02:00"': None},
    "timestamp": {'"2026-03-01T12:00:00.123456+01:00"': "2026-03-01 11:00:00.123456"},
    "timestamptz": {
        '"2026-03-01T10:00:00Z"': "2026-03-01 10:00:00+00",
        '"2026-03-01T10:00:00"': "2026-03-01 10:00:00+00",
        '"2026-10-25T00:30:00.000001Z"': "2026-10-25 00:30:00.000001+00",
    },
    "interval": {
        '"P1.5Y"': "1 year 6 mons",
        '"1.5 days"': "1 day 12:00:00",
        '"PT1.0000001S"': "00:00:01",
        '"P0.1Y"': None,
    },
    "seconds": {'"PT2S"': "00:00:02", '"PT1.5S"': None, '"0.001 minutes"': None},
    "seconds[]": {'["PT2S"]': "{00:00:02}", '["0.001 minutes"]': None},
    "interval day": {'"P2D"': "2 days", '"P2DT3H"': None},
    "int4range": {'"[1,5]"': "[1,6)", '"empty"': "empty", '"(,3)"': "(,3)", '"[1.5,3)"': None, "[1,5]": None},
    "price_range": {'"[1.5,2)"': "[1.50,2.00)", '"[1.005,2)"': None},
    "daterange": {'"[2026-03-01, 2026-04-01)"': "[2026-03-01,2026-04-01)", '"[2026-03-01 10:00,)"': None},
    "tsrange": {'"[2026-03-01T12:00:00+01:00,)"': '["2026-03-01 11:00:00",)', '"[01/02/2026,)"': None},
    "tstzrange": {
        '"[2026-03-01T11:00:00,infinity)"': f"[{NOON},infinity)",
        json.dumps(f"[{NOON},)"): f"[{NOON},)",
        '"[2026-03-01T11:00:00.0000001Z,)"': f"[{NOON},)",
    },
    "tstzrange[]": {'["[2026-03-01T11:00:00,)"]': '{"[\\"2026-03-01 11:00:00+00\\",)"}'},
    "tstzmultirange": {'["[2026-03-01T11:00:00,)"]': f"{{[{NOON},)}}", '"{[2026-03-01T11:00:00,)}"': f"{{[{NOON},)}}"},
    "item": {
        '{"sku":"a\\"","price":1.5,"at":"2026-03-01T11:00:00"}': f'("a""",1.50,{NOON})',
        '"(\\"a\\"\\"\\",,2026-03-01T11:00:00)"': f'("a""",,{NOON})',
        '{"price":1.005}': None,
        '"(a,1.005,)"': None,
        '{"colour":1}': None,
    },
    "tsvector": {'"a b"': "'a' 'b'"},
}
MARIADB: Values = {
    "double(9,2)": {"7.25": "7.25", "0.004": None, "1.239": None},
    "float(9,2)": {"7.1": "7.10", "0.004": None, "1234567.89": None},
    "float": {"0.1": "0.1", "16777217": None, "1e-50": None, '"1,5"': None},
    "double": {"1e300": "1e300", "9007199254740993": None},
    "bit(8)": {"5": "5", '"1"': "1", "true": "1", '"10"': None, "1.5": None, "256": None},
    "bit(64)": {str(2**64 - 1): str(2**64 - 1), "-1": None},
    "year": {"2026": "2026", '"2026"': "2026", "26": None, '"69"': None, "2026.5": None},
    "enum('10','20','it''s','a\\\\b')": {"20": "20", '"it\'s"': "it's", '"a\\\\b"': "a\\b", '"2"': None, "2": None},
    "set('a','b','4')": {'"a,b"': "a,b", '""': "", "4": "4", '"3"': None},
    "varchar(3)": {'"abc"': "abc", '"abc  "': None},
    "varchar(3) CHARSET latin1": {'"Ł"': None},
    "binary(3)": {'"YWJj"': "abc", '"YWI="': None},
    "tinyint unsigned": {"255": "255", "-1": None},
    "time": {'"10:30:00"': "10:30:00", '"10:30:00.5"': None},
    "timestamp NOT NULL DEFAULT '2020-01-01'": {'"2026-03-01T10:00:00Z"': "2026-03-01 12:00:00", "null": None},
    "int AUTO_INCREMENT UNIQUE": {"900": "900", "0": None},
    "inet6": {'"::1"': "::1", "1": None},
    "uuid": {'"0123456789abcdef"': None},
}
SQLITE: Values = {
    "string": {'"1067"': "1067", '"A-1"': "A-1", '"01067"': None, '"1e5"': None, '"1.10"': None},
    "json": {'{"a":1.10}': '{"a":1.10}', "true": "true", "7": "7", '"007"': None, "0.12345678901234567890": None},
    "date": {'"2026-03-01"': "2026-03-01", '"15.01.2027"': None, '"2026-02-30"': None, '"20260301"': None},
    "datetime": {'"2026-03-01 10:00:00"': "2026-03-01 10:00:00", '"1767225600"': "1767225600", '"2026.10"': None},
    "time": {'"10:30"': "10:30", '"9:30 PM"': None},
    "real": {"0.1": "0.1", '"none"': None, '"12,50"': None, '"NaN"': None, "9007199254740993": None, "1e400": None},
    "integer": {'"007"': "7", '"7.0"': "7", "2.7": None, '"n/a"': None, '"\\t12345678901234567890123"': None},
    "decimal(9,2)": {'"12.50"': "12.5", '"12,50"': None, '" "': None, '{"@currency":"JPY","#text":"5"}': None},
    "boolean": {"true": "1", '"false"': "0", '"1"': "1", '"maybe"': None},
    "point": {'"(1,2)"': "(1,2)"},
    "enum": {'"red"': "red"},
}


async def stored(db: Server, types: Values) -> Values:
    """Writes each value in a delivery of its own, all in one batch."""
    db.run(f"CREATE TABLE t (id int, {', '.join(f'c{n} {name}' for n, name in enumerate(types))})")
    cases = [(f"c{n}", name, value) for n, name in enumerate(types) for value in types[name]]
    async with opened(db, table="t") as target:
        results = await outcomes(target, [f'{{"id":{n},"{case[0]}":{case[2]}}}' for n, case in enumerate(cases)])
    assert set(results) - {"ParameterRefused"} == {"Receipt", "Rejected"}  # that class is a kind of Rejected
    shown = "CAST({} AS char)" if db.kind == "mariadb" else "CAST({} AS text)"
    texts = [
        shown.format(f"{column} + 0" if "bit" in name and "char" in shown else column) for column, name, _ in cases
    ]
    whens = " ".join(f"WHEN {n} THEN {text}" for n, text in enumerate(texts))
    rows = dict(row.split("|") for row in db.run(f"SELECT id, CASE id {whens} END FROM t"))
    assert [str(n) in rows for n in range(len(cases))] == [result == "Receipt" for result in results]
    found: Values = {name: {} for name in types}
    for n, (_, name, value) in enumerate(cases):
        found[name][value] = rows.get(str(n))
    return found


@on("postgresql", "psqlodbc", "transaction", "mariadb", "sqlite", "odbc")
@pytest.mark.soak(ci_step=5)
async def test_a_value_is_stored_as_it_was_meant_or_is_refused(db: Server) -> None:
    types = SQLITE if db.file else MARIADB if db.kind == "mariadb" else POSTGRESQL
    found = await stored(db, types)
    for name, values in types.items():
        assert found[name] == values, name


@on("postgresql")
def test_each_simple_type_of_postgresql_is_converted_or_known_to_refuse_what_it_cannot_keep(db: Server) -> None:
    keep_or_refuse = {"boolean", "text", "uuid", "xml", "jsonpath", "inet", "cidr", "macaddr", "macaddr8", "tid"}
    keep_or_refuse |= {"point", "line", "lseg", "box", "path", "polygon", "circle", "tsvector", "tsquery"}
    of_the_server = {"aclitem", "int2vector", "oidvector", "refcursor", "gtsvector", "txid_snapshot"}
    names = db.run("SELECT format_type(oid, -1) FROM pg_type WHERE typtype = 'b' AND typname !~ '^(_|pg_|reg)'")
    assert set(names) - keep_or_refuse - of_the_server == set(SIMPLE_TYPES)


@on("postgresql")
def test_the_server_does_not_compile_the_query_for_the_columns_of_a_wide_table(db: Server) -> None:
    db.run(f"CREATE TABLE t ({', '.join(f'c{n} int' for n in range(300))}); ANALYZE pg_attribute")
    (plan,) = json.loads("".join(db.run("EXPLAIN (FORMAT JSON) " + COLUMNS.replace(PARAMETER, "'t'"))))
    assert plan["Plan"]["Total Cost"] < float(db.run("SHOW jit_above_cost")[0])


@on("postgresql")
async def test_a_domain_cuts_neither_a_key_nor_the_parameter_of_a_statement(db: Server) -> None:
    db.run("CREATE TABLE t (number letters PRIMARY KEY, n price); INSERT INTO t VALUES ('INV', 1)")
    rows = [{"number": "INV-2", "n": 2}, {"number": "B", "n": 1.005}]
    for options in ({"table": "t", "upsert": "number"}, {"statement": "INSERT INTO t VALUES (:number, :n)"}):
        async with opened(db, **options) as target:
            assert await outcomes(target, [*rows, {"number": "NEW-2", "n": 2}]) == ["Rejected"] * 3
    assert db.run("SELECT * FROM t") == ["INV|1.00"]


@on("postgresql")
async def test_a_column_that_is_narrowed_under_an_open_connection_does_not_round(db: Server) -> None:
    db.run("CREATE TABLE t (price numeric(9,3))")
    clock = VirtualClock()
    async with opened(db, table="t", clock=clock) as target:
        await target.deliver(delivery({"price": 1}))
        db.run("ALTER TABLE t ALTER price TYPE numeric(9,2)")
        clock.advance(11)
        assert await outcomes(target, [{"price": 1.005}]) == ["Rejected"]


@on("postgresql", "psqlodbc", "transaction", "mariadb", "sqlite")
@pytest.mark.soak(ci_step=2)
async def test_a_column_does_not_round_the_parameter_of_a_statement(db: Server) -> None:
    db.run("CREATE TABLE t (id int, note text, price decimal(9,2))")
    for statement in (
        "INSERT INTO t VALUES (1, 'a, (b', :price)",
        "insert into t (note, PRICE, id) /* , */ values (coalesce(NULL, 'a'), :price, 2);",
        "INSERT INTO t (id, price) SELECT 3, :price FROM t WHERE id = 1",
        "UPDATE t SET note = 'SET', price = :price WHERE id = 1",
        "UPDATE t AS old SET price = old.price + :price WHERE id = 2",
        "UPDATE t SET price = coalesce(:price, price) WHERE id = 3",
    ):
        async with opened(db, statement=statement) as target:
            found = await outcomes(target, ['{"price":1.00500000000000000001}', {"price": 1.11}])
            assert found == ["Rejected", "Receipt"], statement
    assert db.run("SELECT price FROM t ORDER BY id") == ["1.11", "2.22", "1.11"]
    async with opened(db, statement="UPDATE t SET price = round(:price, 2) WHERE price = :price") as target:
        assert await outcomes(target, [{"price": 1.005}]) == ["Receipt"]


@on("postgresql")
async def test_the_parameters_of_on_conflict_and_merge_are_checked(db: Server) -> None:
    db.run("CREATE TABLE t (id int PRIMARY KEY, span interval day)")
    for statement in (
        'INSERT INTO Public."t" VALUES (1) ON CONFLICT (id) DO UPDATE SET span = :span',
        "MERGE INTO T USING (SELECT 2 AS n) s ON id = n WHEN NOT MATCHED THEN INSERT (span, id) VALUES (:span, n)",
    ):
        async with opened(db, statement=statement) as target:
            assert await outcomes(target, [{"span": "P2DT3H"}, {"span": "P2D"}]) == ["Rejected", "Receipt"]


async def refuses_rounding(db: Server, *statements: str) -> None:
    db.run("CREATE TABLE t (id int, price decimal(9,2), wide decimal(9,4)); INSERT INTO t VALUES (1, 0, 0)")
    for statement in statements:
        async with opened(db, statement=statement) as target:
            found = await outcomes(target, [{"price": 1.005}, {"price": 1.5}])
        assert (found, db.run("SELECT DISTINCT price FROM t")) == (["Rejected", "Receipt"], ["1.50"]), statement
        db.run("UPDATE t SET price = 0")


@on("postgresql", "psqlodbc")
async def test_postgresql_rounds_no_parameter_of_merge_or_with(db: Server) -> None:
    await refuses_rounding(
        db,
        "MERGE INTO t USING (VALUES (1, :price::numeric)) s (id, p) ON t.id = s.id "
        "WHEN MATCHED THEN UPDATE SET wide = s.p, price = s.p",
        "WITH done AS (UPDATE t SET price = :price RETURNING id) UPDATE t SET id = 0 WHERE id < 0",
        "UPDATE t SET price = s.p FROM (SELECT CAST(:price AS numeric) AS p) s",
    )


@on("mariadb")
async def test_mariadb_rounds_no_parameter_of_a_block_or_a_join(db: Server) -> None:
    await refuses_rounding(
        db,
        "BEGIN NOT ATOMIC DECLARE p decimal(9,2) DEFAULT :price; UPDATE t SET wide = p, price = round(p, 2); END",
        "BEGIN NOT ATOMIC DELETE FROM t; IF ROW_COUNT() > 0 THEN INSERT INTO t (price) VALUES (:price); END IF; END",
        "UPDATE t AS old JOIN (SELECT :price AS p) s SET old.price = s.p",
    )


@on("mariadb")
async def test_a_procedure_of_mariadb_rounds_no_argument_and_still_takes_its_own_forms(db: Server) -> None:
    db.run("""CREATE TABLE t (price decimal(9,2), due date, scan blob);
        CREATE OR REPLACE PROCEDURE book(a decimal(9,2), b date, c blob) INSERT INTO t VALUES (a, b, c)""")
    good = {"price": 1.5, "due": "2026/03/01", "scan": "YSB0ZXh0"}
    async with opened(db, procedure="book", arguments=list(good)) as target:
        wrong = [{"price": 1.005}, {"due": "2026-03-01 10:00"}, {"due": "15.01.27"}]
        found = await outcomes(target, [*(good | field for field in wrong), good])
    assert (found, db.run("SELECT * FROM t")) == (["Rejected"] * 3 + ["Receipt"], ["1.50|2026-03-01|a text"])


@on("mariadb", "psqlodbc")
async def test_a_statement_takes_no_parameter_for_another_value(db: Server) -> None:
    if db.kind == "mariadb":
        db.run("CREATE TABLE t (a bit(8), b enum('2', '1'))")
        row, query, expected = {"a": "1", "b": 1}, "SELECT a + 0, b FROM t", "1|1"
    else:
        db.run("CREATE TABLE t (a timestamp, b timestamptz)")
        row = {"a": "2026-03-01T11:00:00+01:00", "b": "2026-03-01T10:00:00"}
        query, expected = "SELECT a::time, b::time FROM t", "10:00:00|10:00:00"
    async with opened(db, statement="INSERT INTO t VALUES (:a, :b)") as target:
        await target.deliver(delivery(row))
    assert db.run(query) == [expected]


@on("sqlite")
@pytest.mark.parametrize("how", [{"table": "t"}, {"statement": "INSERT INTO t VALUES (:n)"}], ids=["table", "sql"])
async def test_a_row_goes_to_the_sqlite_file_that_has_the_name_now(db: Server, tmp_path: Path, how: Any) -> None:
    db.run("PRAGMA journal_mode = WAL; CREATE TABLE t (n int)")
    async with opened(db, **how) as target:
        await target.deliver(delivery({"n": 1}))
        for file in list(tmp_path.glob("shop.db*")):
            file.unlink()
        sqlite_file(tmp_path / "shop.db").run("CREATE TABLE t (n int)")
        await target.deliver(delivery({"n": 2}))
    assert db.run("SELECT n FROM t") == ["2"]


# Upserts


@pytest.mark.soak(ci_step=2)
@on("postgresql", "psqlodbc", "mariadb", "sqlite", "odbc")
@pytest.mark.parametrize("rule", ["NOT NULL", "CHECK (customer IS NOT NULL)"])
async def test_an_upsert_of_some_columns_changes_the_row_and_keeps_the_others(db: Server, rule: str) -> None:
    db.run(f"CREATE TABLE t (id int PRIMARY KEY, state text, customer text {rule})")
    rows = [{"id": 1, "customer": "Miller"}, {"id": 1, "state": "paid"}, {"id": 2, "state": "paid"}, {"id": 1}]
    async with opened(db, table="t", upsert="id") as target:
        assert await outcomes(target, rows) == ["Receipt", "Receipt", "Rejected", "Receipt"]
        await target.deliver(delivery({"id": 1, "state": "shipped"}))
    assert db.run("SELECT * FROM t") == ["1|shipped|Miller"]


# Faults of one row

REFUSE = """CREATE TABLE t (n int, v text); CREATE OR REPLACE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN IF NEW.v = 'bad' THEN RAISE 'no credit' USING ERRCODE = '{}'; END IF; RETURN NEW; END $$;
CREATE TRIGGER refuse BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION refuse()"""
SIGNAL = """CREATE TABLE t (n int, v text);\nDELIMITER //\nCREATE TRIGGER refuse BEFORE INSERT ON t FOR EACH ROW
IF NEW.v = 'bad' THEN SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = {}; END IF //"""
ROW_FAULTS = [
    ("mariadb", "CREATE TABLE t (n int, v varchar(9) PRIMARY KEY) CHARSET latin1", "Łukasz"),
    ("mariadb", "CREATE TABLE t (n int, v int) PARTITION BY RANGE (v) (PARTITION p VALUES LESS THAN (5))", 7),
    ("mariadb", SIGNAL.format(1644), "bad"),
    ("postgresql", REFUSE.format("42000"), "bad"),
    ("postgresql", "CREATE TABLE t (n int, v tsquery UNIQUE)", "a & & b"),
    ("sqlite", "CREATE TABLE t (n int, v text UNIQUE CHECK (json_type(v) <> 'null'))", "{"),
    ("odbc", "CREATE TABLE t (n int, v text UNIQUE CHECK (json_type(v) <> 'null'))", "{"),
]


def with_marks(cases: list[Any]) -> list[Any]:
    return [pytest.param(*case, marks=MARKS[case[0]], id=f"{case[0]}-{n}") for n, case in enumerate(cases)]


@pytest.mark.parametrize(("db", "table", "bad"), with_marks(ROW_FAULTS), indirect=["db"])
async def test_a_fault_of_one_row_is_a_dead_letter_alone_and_in_a_batch(db: Server, table: str, bad: Any) -> None:
    db.run(table)
    async with opened(db, table="t", upsert="v" if db.kind == "mariadb" else []) as target:
        assert await outcomes(target, [{"v": bad}]) == ["Rejected"]
        assert await outcomes(target, [{"v": 1}, {"v": bad}, {"v": 2}]) == ["Receipt", "Rejected", "Receipt"]
    assert db.run("SELECT count(*) FROM t") == ["2"]


UNCLEAR = [
    ("mariadb", SIGNAL.format(31000)),
    ("psqlodbc", REFUSE.format("XX000")),
    ("sqlite", "CREATE TABLE t (n int, v text CHECK (v <> 'bad' OR 'a' LIKE 'b' ESCAPE v))"),
]


@pytest.mark.parametrize(("db", "table"), with_marks(UNCLEAR), indirect=["db"])
async def test_an_unknown_error_is_about_its_row_only_if_other_rows_are_taken(db: Server, table: str) -> None:
    db.run(table)
    async with opened(db, table="t") as target:
        with pytest.raises(Unavailable):
            await outcomes(target, [{"v": "bad"}] * 2)
        assert await outcomes(target, [{"v": "bad"}, []]) == ["UnclearError", "Receipt"]
        assert await outcomes(target, [{"v": "bad"}, {"v": 1}, {"v": "bad"}]) == ["Rejected", "Receipt", "Rejected"]
    assert db.run("SELECT v FROM t") == ["1"]


@pytest.mark.parametrize(
    ("db", "table"),
    with_marks([("mariadb", SIGNAL.format(1205)), ("postgresql", REFUSE.format("55P03"))]),
    indirect=["db"],
)
async def test_a_lock_makes_no_dead_letter(db: Server, table: str) -> None:
    db.run(table)
    async with opened(db, table="t") as target:
        assert await outcomes(target, [{"v": 1}, {"v": "bad"}]) == ["Receipt", "Locked"]
    assert db.run("SELECT v FROM t") == ["1"]


@on("postgresql")
async def test_a_row_that_a_policy_refuses_is_no_refused_login(db: Server) -> None:
    db.run(f"CREATE TABLE t (n int); CREATE ROLE clerk LOGIN PASSWORD '{PASSWORD}'; GRANT ALL ON t TO clerk")
    db.run("ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY small ON t USING (n < 5)")
    async with opened(Server(db.kind, db.url.replace("//esb@", "//clerk@"), db.port), table="t") as target:
        assert await outcomes(target, [{"n": 7}, {"n": 1}]) == ["Rejected", "Receipt"]


# Time zones

AGO = "SELECT TIMESTAMPDIFF(HOUR, made, NOW() + INTERVAL 10 MINUTE) FROM t ORDER BY id"


@on("mariadb")
@pytest.mark.parametrize(("zone", "hours", "warns"), [("server", "0", False), ("UTC", "2", False), (None, "2", True)])
async def test_the_clock_of_mariadb_is_that_of_time_zone_and_a_timestamp_is_the_same_in_each(
    db: Server, zone: str | None, hours: str, warns: bool, caplog: pytest.LogCaptureFixture
) -> None:
    db.run("CREATE TABLE t (id int PRIMARY KEY, at timestamp NULL, made datetime DEFAULT NOW())")
    option, accept = {"time_zone": zone} if zone else {}, FakeAccept()
    async with opened(db, table="t", **option) as target:
        await target.deliver(delivery([{"id": n, "at": f"2026-03-01T10:00:0{n}Z"} for n in (1, 2)]))
    assert db.run(f"{AGO}; SELECT min(at) FROM t") == [hours, hours, "2026-03-01 12:00:01"]
    async with opened(db, SOURCE, table="t", growing="at", page=1, **option) as source, running(source, accept):
        await until(lambda: len(accept.taken) >= 2)
    assert [json.loads(item.body)["at"] for item in accept.taken] == ["2026-03-01T10:00:01Z", "2026-03-01T10:00:02Z"]
    assert ("the time zone of the server is UTC+02:00" in caplog.text) == warns


@on("mariadb")
async def test_an_open_connection_follows_the_server_into_winter_time(db: Server) -> None:
    clock = VirtualClock()
    query = "SELECT TIMESTAMPDIFF(MINUTE, UTC_TIMESTAMP(), NOW()) AS ahead FROM dual"
    async with opened(db, statement=query, rows="one", time_zone="server", clock=clock) as target:
        assert await response(target, {}) == {"ahead": 120}
        try:
            db.run("SET GLOBAL time_zone = '-03:30'")
            clock.advance(60)
            assert await response(target, {}) == {"ahead": -210}
        finally:
            db.run("SET GLOBAL time_zone = '+02:00'")


def test_check_warns_of_a_clock_without_time_zone_and_refuses_the_server_elsewhere() -> None:
    marks = {"sql": "mariadb://a@localhost/c", "table": "t", "where": "note <> 'now'", "mark": "sent = now()"}
    assert [warning.problems[0].code for warning in SOURCE.warnings(options_of(SOURCE, **marks))] == ["W840"]
    for change in ({"time_zone": "UTC"}, {"sql": "postgresql://a@localhost/c"}):
        assert not list(SOURCE.warnings(options_of(SOURCE, **marks | change)))
    with pytest.raises(OptionError, match="no time zone"):
        TARGET.check(options_of(TARGET, sql="sqlite:///a.db", table="t", time_zone="server"))


TIME_TYPES = {
    "postgresql": {"timestamp": "{}", "timestamptz": "{} AT TIME ZONE 'UTC'", "timestamp[]": "{}[1]"},
    "mariadb": {"datetime": "{}", "timestamp NULL": "'1970-01-01' + INTERVAL UNIX_TIMESTAMP({}) SECOND"},
    "sqlite": {"datetime": "{}", "text": "{}"},
}
"""For each type the SQL that gives the clock of a column, or the time in UTC of one that has a zone."""
ONE_TIME = ["2026-07-03T00:30:00", "2026-07-03T00:30:00+02:00", "2026-07-02T22:30:00Z"]
CLOCKS = {"Europe/Berlin": "2026-07-03 00:30:00", "Etc/UTC": "2026-07-02 22:30:00", "Asia/Tokyo": "2026-07-03 07:30:00"}


@pytest.mark.soak(ci_step=4)
@on(*TIME_TYPES)
@pytest.mark.parametrize("zone", CLOCKS)
async def test_a_time_of_the_bus_is_the_same_in_each_column_on_each_way_and_when_it_is_read(
    db: Server, zone: str
) -> None:
    zones, berlin = {"time_zone": zone, "bus_zone": "Europe/Berlin"}, ZoneInfo("Europe/Berlin")
    for type_, shown in TIME_TYPES[db.kind].items():
        db.run(f"DROP TABLE IF EXISTS t; CREATE TABLE t (id int PRIMARY KEY, at {type_})")
        ways: list[Any] = [{"table": "t"}, {"statement": "INSERT INTO t VALUES (:id, :at)"}]
        if db.kind != "sqlite":
            insert = "INSERT INTO t VALUES (n, a)"
            body = f"LANGUAGE sql AS '{insert}'" if db.kind == "postgresql" else insert
            db.run(f"DROP PROCEDURE IF EXISTS p; CREATE PROCEDURE p (n int, a {type_.removesuffix(' NULL')}) {body}")
            ways.append({"procedure": "p", "arguments": ["id", "at"]})
        values = [[time] if "[" in type_ else time for time in ONE_TIME]
        for number, way in enumerate(ways):
            async with opened(db, **way, **zones) as target:
                await target.deliver(delivery([{"id": 3 * number + n, "at": at} for n, at in enumerate(values)]))
        clock = CLOCKS["Etc/UTC" if "UTC" in shown or "UNIX" in shown else zone]
        assert db.run(f"SELECT {shown.format('at')} FROM t") == [clock] * 3 * len(ways), type_
        async with opened(db, statement="SELECT at FROM t WHERE at = :at", **zones) as target:
            found = await response(target, {"at": values[2]})
        assert len(found) == 3 * len(ways), type_
        accept = FakeAccept()
        async with opened(db, SOURCE, table="t", growing="id", **zones) as source, running(source, accept):
            await until(lambda: accept.taken)  # noqa: B023
        for row in (*found, json.loads(accept.taken[0].body)):
            read = datetime.fromisoformat(row["at"][0] if "[" in type_ else row["at"])
            assert read.replace(tzinfo=read.tzinfo or berlin) == datetime.fromisoformat(ONE_TIME[2]), type_


@on("mariadb")
@pytest.mark.parametrize("column", ["stamp", "clock"])
async def test_a_compared_time_finds_its_row_in_summer_and_in_winter(db: Server, column: str) -> None:
    db.run("CREATE TABLE t (id int, stamp timestamp NULL, clock datetime)")
    times, zones = [ONE_TIME[0], "2026-01-03T00:30:00"], {"time_zone": "Europe/Berlin", "bus_zone": "Europe/Berlin"}
    async with opened(db, table="t", **zones) as target:
        await target.deliver(delivery([{"id": n, "stamp": at, "clock": at} for n, at in enumerate(times)]))
    for condition in ("{0} = :at", "x.`{0}` BETWEEN :at AND :at", "{0} IN (:at, :at)", ":at >= x.{0} AND :at <= {0}"):
        async with opened(db, statement=f"SELECT id FROM t x WHERE {condition.format(column)}", **zones) as target:
            assert [await response(target, {"at": at}) for at in times] == [[{"id": 0}], [{"id": 1}]], condition


@on("postgresql")
async def test_a_range_of_times_has_the_zones_of_its_bounds(db: Server) -> None:
    db.run("CREATE TABLE t (span tsrange)")
    zones = {"time_zone": "UTC", "bus_zone": "Europe/Berlin"}
    async with opened(db, statement="INSERT INTO t VALUES (:span) RETURNING span", **zones) as target:
        assert await response(target, {"span": f"[{ONE_TIME[0]},)"}) == [{"span": "[2026-07-02T22:30:00+00:00,)"}]


@on("sqlite")
async def test_a_whole_list_has_the_zones_of_its_target(db: Server) -> None:
    db.run("CREATE TABLE t (at datetime)")
    async with opened(db, table="t", replace="all", time_zone="UTC", bus_zone="Europe/Berlin") as target:
        await target.deliver(replace(delivery([{"at": ONE_TIME[0]}]), values={"list": ""}))
    assert db.run("SELECT at FROM t") == [CLOCKS["Etc/UTC"]]


@on("postgresql", "transaction")
async def test_a_named_zone_keeps_days_and_refuses_a_time_that_is_not_one_moment(db: Server) -> None:
    db.run("CREATE TABLE t (at timestamp, clock timetz, made timestamp DEFAULT now())")
    rows = [{"at": "2026-10-25T02:30:00"}, {"at": "2026-03-29T02:30:00"}, {"clock": "08:00"}]
    rows += [{"at": "1980-05-01"}, {"at": "9999-12-31T23:59:59"}]
    async with opened(db, table="t", time_zone="UTC", bus_zone="Europe/Berlin") as target:
        assert await outcomes(target, rows) == ["Rejected"] * 3 + ["Receipt"] * 2
    assert db.run("SELECT at FROM t ORDER BY at") == ["1980-05-01 00:00:00", "9999-12-31 23:59:59"]
    assert db.run("SELECT count(*) FROM t WHERE made <= now() AT TIME ZONE 'UTC'") == ["2"]


@on("psqlodbc")
@pytest.mark.parametrize("how", [{"growing": "at"}, {"delete": True}], ids=["growing", "delete"])
async def test_odbc_reads_a_time_with_a_zone_in_utc_also_in_the_hour_that_comes_twice(db: Server, how: Any) -> None:
    times = ["2025-10-26T00:30:00Z", "2025-10-26T01:30:00Z", "2025-10-26T01:30:00.000001Z"]
    db.run("CREATE TABLE t (id int PRIMARY KEY, at timestamptz, due timestamp, made timestamp DEFAULT now())")
    async with opened(db, table="t") as target:
        await target.deliver(delivery([{"id": n, "at": at, "due": at} for n, at in enumerate(times)]))
    assert db.run("SELECT DISTINCT now() AT TIME ZONE 'Europe/Berlin' - made < '30 min' FROM t") == ["t"]
    accept = FakeAccept()
    async with opened(db, SOURCE, table="t", page=1, **how) as source, running(source, accept):
        await until(lambda: len(accept.taken) >= 3)
    rows = [json.loads(item.body) for item in accept.taken]
    assert [(row["at"], row["due"]) for row in rows] == [(at, at[:-1]) for at in times]


@on("psqlodbc")
async def test_odbc_calls_a_procedure_and_answers_a_query(db: Server) -> None:
    db.run("""CREATE TABLE t (id int, at timestamptz DEFAULT '2026-03-01T10:00Z');
        CREATE OR REPLACE FUNCTION book(id int) RETURNS void LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO t VALUES (id); IF id < 0 THEN RAISE 'no credit'; END IF; END $$""")
    async with opened(db, procedure="book", arguments=["id"]) as target:
        assert await outcomes(target, [{"id": -1}, {"id": 1}]) == ["Rejected", "Receipt"]
    async with opened(db, statement="SELECT * FROM t WHERE id >= :id; -- all") as target:
        assert await response(target, {"id": -1}) == [{"id": 1, "at": "2026-03-01T10:00:00Z"}]


@on("postgresql")
async def test_a_plain_query_needs_no_transaction_to_get_a_new_connection_or_be_cancelled(db: Server) -> None:
    own = "FROM pg_stat_activity WHERE application_name = 'esb'"
    db.run("CREATE TABLE t (id int); INSERT INTO t VALUES (1)")
    async with opened(db, statement="SELECT id FROM t WHERE id = :id") as target:
        for is_noticed in (False, True):
            assert await response(target, {"id": 1}) == [{"id": 1}]
            async with target.connections.borrow() as loan:
                database = loan.client.database
            assert db.run(f"SELECT pg_terminate_backend(pid, 60000) {own} AND query LIKE '%FROM t WHERE%'") == ["t"]
            if is_noticed:
                await until(database._connection.is_closed)
        assert await response(target, {"id": 1}) == [{"id": 1}]
        other = await asyncpg.connect(db.url, password=PASSWORD, ssl=False)
        await other.execute("BEGIN; LOCK t")
        asking = asyncio.ensure_future(response(target, {"id": 1}))
        await until(lambda: db.run(f"SELECT 1 {own} AND wait_event_type = 'Lock'"))
        with patch("esb_plugins.adapters.sql.drivers.postgresql.CANCEL_TIMEOUT_S", 60):
            asking.cancel()
            await asyncio.wait([asking])
        await until(lambda: not db.run(f"SELECT 1 {own}"))
        await other.close()


# PgBouncer


async def fill_pool(db: Server) -> None:
    """Lets the pooler open three sessions, so that the next transaction gets another one."""
    clients = [await asyncpg.connect(db.url, password=PASSWORD, ssl=False) for _ in range(3)]
    for statement in ("BEGIN", "COMMIT"):
        for client in clients:
            await client.execute(statement)
    await asyncio.gather(*(client.close() for client in clients))


@on("session", "transaction")
@pytest.mark.parametrize("how", [{"growing": "id"}, {"delete": True}], ids=["growing", "delete"])
async def test_rows_pass_through_pgbouncer_and_leave_nothing_in_its_sessions(db: Server, how: Any) -> None:
    db.run("CREATE TABLE t (id int PRIMARY KEY CHECK (id <> 3), span interval, tags code[], delivery text)")
    await fill_pool(db)
    rows, accept = [{"id": n, "span": "P1M", "tags": ["a"]} for n in range(12)], FakeAccept()
    async with opened(db, table="t", upsert="id", id_column="delivery") as target:
        results = await asyncio.gather(*(target.deliver_many([delivery(row)]) for row in rows))
    assert [type(result) for (result,) in results] == [Rejected if n == 3 else Receipt for n in range(12)]
    async with opened(db, statement="SELECT span::text FROM t WHERE id = :id", rows="one") as target:
        assert [await response(target, {"id": n}) for n in range(3)] == [{"span": "P1M"}] * 3
    async with opened(db, SOURCE, table="t", page=2, **how) as source, running(source, accept):
        await until(lambda: len(accept.taken) >= 11)
    assert [json.loads(item.body) | {"delivery": 0} for item in accept.taken] == [
        row | {"delivery": 0} for row in rows if row["id"] != 3
    ]
    left = "SELECT current_setting('IntervalStyle'), count(*) FROM pg_prepared_statements;"
    assert set(db.run(left * 8)) == {"postgres|0"}


@on("transaction")
async def test_a_lookup_and_a_refused_login_pass_through_pgbouncer(db: Server, tmp_path: Path) -> None:
    query = "SELECT 'a'::code AS sku, '10'::colour"
    assert await asyncio.to_thread(read_rows, db.url, query, PASSWORD, tmp_path) == b'"sku","colour"\n"a","10"\n'
    async with opened(db, table="t", password="wrong") as target:
        with pytest.raises(Unauthorized):
            await target.deliver(delivery({"n": 1}))


@on("session")
async def test_notifications_pass_through_pgbouncer_in_session_mode(db: Server) -> None:
    accept, services = FakeAccept(), FakeServices(secrets={"db": PASSWORD})
    async with opened(db, SOURCE, listen="news", services=services) as source, running(source, accept):
        await until(lambda: services.healths)
        db.run("NOTIFY news, 'one'")
        await until(lambda: [item.body for item in accept.taken] == [b"one"])


@on("transaction")
async def test_a_source_says_that_transaction_mode_passes_no_notification_on(
    db: Server, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("esb_plugins.adapters.sql.drivers.postgresql.ECHO_TIMEOUT_S", 0.05)
    db.run("CREATE TABLE t (id int); INSERT INTO t VALUES (1)")
    accept, services = FakeAccept(), FakeServices(secrets={"db": PASSWORD})
    async with opened(db, SOURCE, listen="news", services=services) as source, running(source, accept):
        await until(lambda: "passes no notification on" in str(services.healths))
    await fill_pool(db)
    async with opened(db, SOURCE, listen="news", table="t", delete=True) as source, running(source, accept):
        await until(lambda: accept.taken)
    assert "rows are read by polls only" in caplog.text


# Many deliveries in one transaction.

ODD_TEXTS = ["", None, "\\N", "\\.", "a\tb", "a\nb", "a\r\n", "C:\\temp\\new", '"', "Zoë 😀", "NULL"]
ALWAYS = "ALTER TABLE t ALTER n ADD GENERATED ALWAYS AS IDENTITY"
COUNTING = """CREATE OR REPLACE FUNCTION counting() RETURNS trigger LANGUAGE plpgsql AS
$$BEGIN UPDATE t SET v = (SELECT count(*) FROM t) WHERE n = NEW.n; RETURN NULL; END$$;
CREATE TRIGGER counting AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION counting()"""
TABLES = {
    "plain": "SELECT 1",
    "identity": ALWAYS,
    "trigger": COUNTING,
    "rule": "CREATE RULE even AS ON INSERT TO t WHERE NEW.n % 2 = 0 DO INSTEAD NOTHING",
    "own key": "ALTER TABLE t ADD FOREIGN KEY (other) REFERENCES t",
    "generated": "ALTER TABLE t DROP other, ADD other int GENERATED ALWAYS AS (n) STORED",
}


async def pipelined(target, bodies):
    await target.deliver_pipelined(dict(enumerate(map(delivery, bodies))), results := {})
    return [type(results[at]).__name__ for at in range(len(bodies))]


@pytest.mark.parametrize(
    ("table", "db"),
    [
        pytest.param(table, db, marks=[*MARKS[db], *[pytest.mark.soak] * (db == "transaction" and table != "plain")])
        for table in TABLES
        for db in ("postgresql", "transaction")
    ],
    indirect=["db"],
)
async def test_rows_that_are_written_together_give_the_table_that_single_rows_give(db, table, monkeypatch):
    monkeypatch.setattr(row_writers, "MIN_COPIED_ROWS", 2)
    rows = [{"n": n, "v": text, "other": n | 1} for n, text in enumerate([*ODD_TEXTS, "x", "a\0b", "long" * 9])]
    db.run(f"CREATE TABLE t (n int PRIMARY KEY, v text CHECK (length(v) < 20), other int); {TABLES[table]}")
    found = []
    with mock.patch.object(Postgresql, "copy", autospec=True, side_effect=Postgresql.copy) as copy:
        for groups in ([[row] for row in rows], [rows]):
            db.run("TRUNCATE t")
            async with opened(db, table="public.t") as target:
                results = [result for group in groups for result in await pipelined(target, group)]
            found.append((results, db.run("SELECT to_json(t) FROM t ORDER BY n")))
    assert found[0] == found[1]
    assert copy.called == (table == "plain")


@on("postgresql")
async def test_one_bad_row_of_a_copy_costs_one_more_transaction(db):
    db.run("CREATE TABLE t (n int CHECK (n <> 77))")
    async with opened(db, table="t") as target:
        assert (await pipelined(target, [{"n": n} for n in range(200)])).index("Rejected") == 77
    assert db.run("SELECT count(*), count(DISTINCT xmin::text) FROM t") == ["199|2"]


@on("postgresql")
async def test_copy_stores_each_type_as_insert_does(db, monkeypatch):
    monkeypatch.setattr(row_writers, "MIN_COPIED_ROWS", 1)
    assert await stored(db, POSTGRESQL) == POSTGRESQL


@on("postgresql", "psqlodbc", "mariadb", "sqlite")
@pytest.mark.parametrize("options", [{}, {"upsert": "n"}])
async def test_each_of_many_ready_deliveries_keeps_its_own_outcome(db, options):
    db.run("CREATE TABLE t (n int PRIMARY KEY CHECK (n <> 17))")
    async with opened(db, table="t", **options) as target:
        results = await pipelined(target, [{"n": n} if n != 3 else "{" for n in range(60)])
    assert [at for at, result in enumerate(results) if result != "Receipt"] == [3, 17]
    assert db.run("SELECT count(*) FROM t") == ["58"]


@on("postgresql")
@pytest.mark.parametrize(
    ("keys", "is_shared"),
    [
        ('table = "t"', False),
        ('table = "t"\nid_column = "id"', True),
        ('table = "t"\nconcurrency = 64', True),
        ('table = "t"\nbatch = { count = 30 }', True),
        ('table = "t"\nupsert = "n"', True),
        ('table = "t"\norder_by = "{body.n}"', False),
        ('table = "t"\nconcurrency = 8', False),
        ('statement = "INSERT INTO t VALUES (:n)"\nconcurrency = 64', False),
    ],
)
async def test_deliveries_share_a_transaction_only_if_a_repeat_is_harmless_or_the_target_asks(db, keys, is_shared):
    db.run("CREATE TABLE t (n int PRIMARY KEY, id text)")
    config = f"""esb = 2
    defaults.owner = "tests@example.org"
    secrets.db = "file:password"
    [target.db]
    sql = "{db.url}"
    password = "secret:db"
    {keys}
    [route.rows]
    from = {{ memory = "rows" }}
    do = [{{ read = "json" }}, {{ split = "body", size = 1 }}]
    to = ["db"]"""
    async with open_harness(config, files={"password": PASSWORD}, real=["db"]) as bus:
        await bus.send("rows", json.dumps([{"n": n} for n in range(30)]))
        await bus.settled()
    assert db.run("SELECT count(*) FROM t") == ["30"]
    assert (db.run("SELECT count(DISTINCT xmin::text) FROM t") != ["30"]) == is_shared


@pytest.mark.parametrize("key", ["", " ", "7"])
@pytest.mark.parametrize(
    "way",
    [
        'table = "t"\nupsert = ["site", "no"]',
        'statement = "INSERT INTO t (site, no) VALUES (:site, :no) ON CONFLICT (site, no) DO UPDATE SET n = 1"',
    ],
)
@pytest.mark.soak(ci_step=5)
async def test_an_upsert_takes_an_empty_value_in_one_of_several_keys(tmp_path: Path, way: str, key: str) -> None:
    with closing(sqlite3.connect(tmp_path / "a.db")) as db:
        db.execute("CREATE TABLE t (site text, no text, n int, PRIMARY KEY (site, no))")
        text = f'{BEGIN}[target.out]\nsql = "sqlite:a.db"\n{way}\n[route.r]\nfrom = {{ memory = "in" }}\nto = ["out"]\n'
        async with file_bus(tmp_path, text) as bus:
            await bus.inbound.inject("r", Incoming(body=json.dumps({"site": "DE", "no": key}).encode()))
            await until(lambda: db.execute("SELECT * FROM t").fetchall())
            assert bus.notices.list_open() == []
