"""An error of a database is read, also behind returned rows. One that is about a row makes a dead letter."""

import hashlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from support.servers.databases import Server, mariadb_server, postgresql_server
from support.sql_drivers import ODBC_MARKS, OWN_MARKS, chosen_database
from support.sql_targets import delivery, opened, outcomes, response

from esb import Rejected, Unavailable

MARKS = OWN_MARKS | ODBC_MARKS
UNPACKABLE = "".join(hashlib.sha256(str(number).encode()).hexdigest() for number in range(200))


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


def with_marks(cases: list[Any]) -> list[Any]:
    return [pytest.param(*case, marks=MARKS[case[0]], id=f"{case[0]}-{n}") for n, case in enumerate(cases)]


ROWS_THEN_ERROR = """CREATE TABLE t (v text);
DELIMITER //
CREATE OR REPLACE PROCEDURE book(given text) BEGIN
  INSERT INTO t VALUES (given); SELECT 1 AS id; SELECT 2 AS other;
  IF given = 'bad' THEN SIGNAL SQLSTATE '45000'; END IF;
END //"""
PLAIN = "CREATE TABLE t (v text)"
SECOND_ROW_FAILS = "SELECT json(v) FROM (SELECT '1' AS v UNION ALL SELECT '2' UNION ALL SELECT :v)"
BEHIND_ROWS = [
    ("mariadb", ROWS_THEN_ERROR, {"procedure": "book", "arguments": ["v"], "rows": "one"}),
    ("mariadb+odbc", ROWS_THEN_ERROR, {"procedure": "book", "arguments": ["v"], "rows": "one"}),
    (
        "mariadb",
        "CREATE TABLE t (v text CHECK (v <> 'bad'))",
        {"statement": "INSERT INTO t VALUES (1), (:v) RETURNING v"},
    ),
    ("postgresql", PLAIN, {"statement": "INSERT INTO t VALUES ('1'), (:v) RETURNING v::int"}),
    ("postgresql+odbc", PLAIN, {"statement": "INSERT INTO t VALUES ('1'), (:v) RETURNING v::int"}),
    ("sqlite", PLAIN, {"statement": "INSERT INTO t VALUES ('1'), (:v) RETURNING json(v)"}),
    ("sqlite", PLAIN, {"statement": SECOND_ROW_FAILS}),
    ("sqlite+odbc", PLAIN, {"statement": SECOND_ROW_FAILS}),
]


@pytest.mark.parametrize(("db", "setup", "options"), with_marks(BEHIND_ROWS), indirect=["db"])
@pytest.mark.soak(ci_step=3)
async def test_an_error_behind_rows_refuses_the_delivery_whether_the_rows_are_wanted_or_not(
    db: Server, setup: str, options: Any
) -> None:
    db.run(setup)
    async with opened(db, **options) as target:
        assert await outcomes(target, [{"v": "bad"}]) == ["Rejected"]
        with pytest.raises(Rejected):
            await response(target, {"v": "bad"})
        assert db.run("SELECT * FROM t") == []
        assert await outcomes(target, [{"v": "7"}]) == ["Receipt"]
        assert await response(target, {"v": "7"})


async def test_a_statement_of_sqlite_that_returns_rows_has_changed_them(db: Server) -> None:
    db.run(PLAIN)
    async with opened(db, statement="INSERT INTO t VALUES (:v) RETURNING v") as target:
        assert (await target.deliver(delivery({"v": "a"}))).note == "1 row"


def raising(state: str) -> str:
    return f"""{PLAIN}; CREATE OR REPLACE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN IF NEW.v = 'bad' THEN RAISE 'the order is closed' USING ERRCODE = '{state}'; END IF; RETURN NEW; END $$;
CREATE TRIGGER refuse BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION refuse()"""


def signalling(state: str) -> str:
    return f"""{PLAIN};\nDELIMITER //\nCREATE TRIGGER refuse BEFORE INSERT ON t FOR EACH ROW
IF NEW.v = 'bad' THEN SIGNAL SQLSTATE '{state}'; END IF //"""


def raising_in_sqlite(action: str) -> str:
    return f"""{PLAIN}; CREATE TRIGGER refuse AFTER INSERT ON t WHEN NEW.v = 'bad'
BEGIN SELECT RAISE({action}, 'the order is closed'); END"""


COPIES = ", ".join(f"c{number} text AS (v) STORED" for number in range(12))
WIDE = f"SET innodb_strict_mode = 0; CREATE TABLE t (v text, {COPIES}) ROW_FORMAT = COMPACT"
ABOUT_ONE_ROW = [
    ("postgresql", raising("55000"), "bad"),
    ("postgresql", raising("28000"), "bad"),
    ("postgresql", "CREATE TABLE t (v text UNIQUE)", UNPACKABLE),
    ("postgresql+odbc", "CREATE TABLE t (v text UNIQUE)", UNPACKABLE),
    ("postgresql+odbc", raising("P0001"), "bad"),
    ("mariadb", signalling("28000"), "bad"),
    ("mariadb", signalling("55000"), "bad"),
    ("mariadb", WIDE, UNPACKABLE),
    ("mariadb+odbc", signalling("HY000"), "bad"),
    ("mariadb+odbc", WIDE, UNPACKABLE),
    ("mariadb+odbc", "CREATE TABLE t (v int) PARTITION BY RANGE (v) (PARTITION p VALUES LESS THAN (5))", 7),
    ("mariadb+odbc", "CREATE TABLE t (v tinyint)", 300),
    ("sqlite", raising_in_sqlite("FAIL"), "bad"),
    ("sqlite", raising_in_sqlite("ROLLBACK"), "bad"),
    ("sqlite+odbc", raising_in_sqlite("ABORT"), "bad"),
    ("sqlite+odbc", raising_in_sqlite("ROLLBACK"), "bad"),
]


@pytest.mark.parametrize(("db", "setup", "bad"), with_marks(ABOUT_ONE_ROW), indirect=["db"])
@pytest.mark.soak(ci_step=3)
async def test_an_error_about_one_row_is_a_dead_letter_alone_and_among_others(db: Server, setup: str, bad: Any) -> None:
    db.run(setup)
    async with opened(db, table="t") as target:
        assert await outcomes(target, [{"v": bad}]) == ["Rejected"]
        assert await outcomes(target, [{"v": 1}, {"v": bad}, {"v": 2}]) == ["Receipt", "Rejected", "Receipt"]
    assert db.run("SELECT count(*) FROM t") == ["2"]


@pytest.mark.parametrize(
    ("db", "setup"), with_marks([("postgresql", raising("40001")), ("mariadb", signalling("40001"))]), indirect=["db"]
)
async def test_a_trigger_that_asks_for_another_try_gets_it(db: Server, setup: str) -> None:
    db.run(setup)
    async with opened(db, table="t") as target:
        with pytest.raises(Unavailable):
            await target.deliver(delivery({"v": "bad"}))
