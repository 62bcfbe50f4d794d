"""The source `sql` passes no row over, and reads each value as the database has it."""

import json
import random
import shutil
import sqlite3
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing
from datetime import UTC, date, datetime, timedelta
from pathlib import Path
from typing import Any

import asyncpg
import pytest
from esb_plugins.adapters.sql import SOURCE
from esb_plugins.adapters.sql.database import Rows
from esb_plugins.adapters.sql.drivers.connecting import connected
from esb_plugins.adapters.sql.options import SqlTarget
from esb_plugins.adapters.sql.procedures import Statement
from esb_plugins.adapters.sql.reading import known_rows, late_rows, pages
from esb_plugins.adapters.sql.reading.growing_column import first_value
from esb_plugins.adapters.sql.reading.late_rows import Pace
from esb_plugins.adapters.sql.responses import Responder
from esb_plugins.adapters.sql.source import RowSource
from esb_plugins.adapters.sql.statements import PARAMETER, Dialect
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of, running
from support.servers.databases import PASSWORD, Server, by_psqlodbc, mariadb_server, postgresql_server, sqlite_file
from support.sql_targets import delivery, opened
from support.waiting import until

from esb import Accepted, Busy, DatabaseZones, Incoming, Rejected, Unavailable
from esb.clock import VirtualClock

POSTGRESQL = pytest.param("postgresql", marks=pytest.mark.postgres)
MARIADB = pytest.param("mariadb", marks=pytest.mark.mariadb)
ODBC = pytest.param("odbc", marks=pytest.mark.odbc)
PSQLODBC = pytest.param("psqlodbc", marks=[pytest.mark.postgres, pytest.mark.psqlodbc])
on_postgresql = pytest.mark.parametrize("db", [POSTGRESQL], indirect=True)
on_mariadb = pytest.mark.parametrize("db", [MARIADB], indirect=True)
on_all = pytest.mark.parametrize("db", [POSTGRESQL, MARIADB, "sqlite", ODBC, PSQLODBC], indirect=True)
with_restarts = pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarts"])
DAY_S = 86400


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
    """A database without the table `t`; SQLite unless the test names another."""
    kind = getattr(request, "param", "sqlite")
    if kind in ("sqlite", "odbc"):
        return sqlite_file(tmp_path / "shop.db", odbc=kind == "odbc")
    server = request.getfixturevalue(kind.replace("psqlodbc", "postgresql"))
    server.run("DROP TABLE IF EXISTS t")
    return by_psqlodbc(server) if kind == "psqlodbc" else server


class Reading:
    """Polls with the reader of a source, and takes its messages as the store does: each source message id once."""

    def __init__(self, database: Any, services: FakeServices, options: Any) -> None:
        self.database, self.services, self.options = database, services, options
        self.clock = VirtualClock()
        self.ids: set[str | None] = set()
        self.bodies: list[Any] = []
        self.about: Any = None
        self.offered = 0
        self.bus_zone = "UTC"
        self.busy_at = 0
        self.problem = ""
        self._reader: Any = None

    async def many(self, messages: Sequence[Incoming]) -> list[Accepted | Exception]:
        results: list[Accepted | Exception] = []
        for message in messages:
            self.offered += 1
            self.about = message.about
            if self.offered == self.busy_at:
                results.append(Busy("full"))
                continue
            results.append(Accepted(id="m", duplicate=message.source_id in self.ids))
            if message.source_id not in self.ids:
                self.ids.add(message.source_id)
                self.bodies.append(message.body)
                if message.checkpoint is not None:
                    self.services.cursors["route.orders", ""] = message.checkpoint
        return results

    async def poll(self, times: int = 1, *, restart: bool = False, after_s: float = 100) -> None:
        """Each poll comes later than the overlap of the one before."""
        for _ in range(times):
            if restart or self._reader is None:
                context = make_context(self.services, clock=self.clock, time_zone=self.bus_zone)
                self._reader = await RowSource(self.options, context)._open_reader()
            self.clock.advance(after_s)
            self.problem = await self._reader.read(self.database, self, is_poll=True)

    def reset(self, **values: str) -> None:
        self.services.cursors["route.orders", "reset"] = json.dumps({"id": "r", "at": 1, "values": values}).encode()

    def taken(self, field: str = "id") -> list[Any]:
        return [json.loads(body)[field] for body in self.bodies]


@asynccontextmanager
async def reading(db: Server, setup: str, polls: int = 3, **given: Any) -> AsyncIterator[Reading]:
    """A source that has read the table of `setup`. After three polls the rows are below its floor."""
    db.run(setup)
    login = {"sql": db.url, **({"password": "secret:db"} if db.port else {})}
    options = options_of(SOURCE, **login, **({} if "query" in given else {"table": "t"}), **given)
    services = FakeServices(secrets={"db": PASSWORD})
    async with connected(options, make_context(services)) as database:
        source = Reading(database, services, options)
        await source.poll(polls)
        yield source


def insert(ids: Any, note: str = "old") -> str:
    return "INSERT INTO t VALUES " + ", ".join(f"({number}, '{note}')" for number in ids) + ";"


ORDERS = "CREATE TABLE t (id int PRIMARY KEY, note varchar(20));"
DATED = "CREATE TABLE t (id int PRIMARY KEY, state varchar(20), at date);"


# Pages


@pytest.mark.soak(ci_step=2)
@on_mariadb
@pytest.mark.parametrize("mode", [{"growing": "at"}, {"growing": "kind"}, {"delete": True}], ids=str)
@pytest.mark.parametrize(
    ("kind", "values"),
    [
        ("enum('order', 'invoice', 'credit')", ["'order'", "'invoice'", "'credit'"]),
        ("set('z', 'a')", ["'z'", "'a'", "'z,a'"]),
        ("float", ["0.1", "0.7", "1.3"]),
        ("date NOT NULL", ["'0000-00-00'", "'1980-05-00'", "'1980-05-01'"]),
        ("timestamp(3) NULL", ["0", "'2020-01-01 10:00:00.001'", "'2020-01-01 10:00:00.002'"]),
        ("varchar(9) COLLATE utf8mb4_german2_ci", ["'ä'", "'af'", "'B'"]),
        ("bit(3)", ["1", "2", "4"]),
        ("binary(2)", ["0x0001", "0x7f00", "0xff00"]),
    ],
)
async def test_each_type_of_key_gives_all_rows_without_a_larger_page(
    db: Server, kind: str, values: list[str], mode: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pages, "MAX_PAGE_ROWS", 0)
    rows = ", ".join(f"({values[number // 3]}, {number}, 1)" for number in range(9))
    setup = f"CREATE TABLE t (kind {kind}, id int, at int); INSERT INTO t VALUES {rows}"
    async with reading(db, setup, key=["kind", "id"], page=2, **mode) as source:
        assert (source.taken(), source.problem) == (list(range(9)), "")
        assert None not in source.taken("kind")


@on_mariadb
@pytest.mark.parametrize("mode", ["", "NO_ZERO_DATE,NO_ZERO_IN_DATE"])
async def test_zero_dates_in_the_growing_column_hide_no_row(db: Server, mode: str) -> None:
    setup = "CREATE TABLE t (id int, at datetime NOT NULL DEFAULT 0); INSERT INTO t (id) VALUES (1), (2), (3)"
    async with reading(db, setup, polls=0, growing="at", page=2) as source:
        await source.database.execute(f"SET sql_mode = '{mode}'", ())
        await source.poll(3)
        db.run("INSERT INTO t VALUES (4, '2020-01-01'), (5, 0)")
        await source.poll(3, restart=True)
        db.run("INSERT INTO t VALUES (6, 0)")
        await source.poll()
    assert (source.taken(), source.problem) == ([1, 2, 3, 5, 4, 6], "")
    assert source.taken("at")[3:5] == ["0000-00-00 00:00:00", "2020-01-01T00:00:00"]


@pytest.mark.soak(ci_step=2)
@pytest.mark.parametrize("kind", ["timestamp(3)", "timestamptz(3)", "timestamptz", "real", "numeric(30,20)"])
@pytest.mark.parametrize("db", [POSTGRESQL, PSQLODBC], indirect=True)
async def test_equal_values_of_postgresql_at_the_end_of_a_page_give_all_rows(db: Server, kind: str) -> None:
    value = "'2020-03-01 10:00:00.007'::timestamp + n / 3 * interval '1ms'" if "time" in kind else "0.1 + n / 3 * 0.6"
    setup = f"CREATE TABLE t AS SELECT n AS id, ({value})::{kind} AS at FROM generate_series(0, 8) AS n"
    async with reading(db, setup, growing="at", page=2) as source:
        await source.poll(2, restart=True)
    assert (source.taken(), source.problem) == (list(range(9)), "")


@pytest.mark.parametrize("db", [POSTGRESQL], indirect=True)
async def test_a_row_names_its_columns_with_days_and_timestamps(db: Server) -> None:
    setup = "CREATE TABLE t AS SELECT 1 AS id, current_date AS due, now() AS at, '2026-03-01'::text AS note"
    async with reading(db, setup, delete=True) as source:
        assert source.about == {"table": "t", "times": ["due", "at"]}


class StandIn:
    """SQLite with the table `t`. Subclasses change what a driver changes."""

    dialect = Dialect('"')

    def __init__(self, setup: str) -> None:
        self.file = sqlite3.connect(":memory:", isolation_level=None)
        self.file.executescript(setup)

    def reading(self, **given: Any) -> Reading:
        return Reading(self, FakeServices(), options_of(SOURCE, sql="odbc:DSN=erp", table="t", page=2, **given))

    def run(self, sql: str, values: Sequence[Any]) -> sqlite3.Cursor:
        return self.file.execute(sql.replace(PARAMETER, "?"), values)

    async def fetch(self, sql: str, values: Sequence[Any], count: int) -> Rows:
        cursor = self.run(sql, values)
        return Rows([column[0] for column in cursor.description], cursor.fetchall()[:count])

    async def execute_many(self, sql: str, rows: Sequence[Sequence[Any]]) -> None:
        for row in rows:
            self.run(sql, row)

    async def begin(self) -> None: ...

    async def commit(self) -> None: ...

    def close(self) -> None:
        self.file.close()


class SqlServer(StandIn):
    """Keeps `at` in seconds. Gives it with `digits` digits, and compares it with a parameter exactly."""

    BEGIN = datetime(2025, 3, 1)
    digits = 3

    def run(self, sql: str, values: Sequence[Any]) -> sqlite3.Cursor:
        sql = sql.replace('CAST("at" AS varchar(27))', """printf('2025-03-01 00:00:0%.7f', "at")""")
        seconds = [(value - self.BEGIN).total_seconds() if isinstance(value, datetime) else value for value in values]
        return super().run(sql, [float(value[17:]) if isinstance(value, str) else value for value in seconds])

    async def fetch(self, sql: str, values: Sequence[Any], count: int) -> Rows:
        found = await super().fetch(sql, values, count)
        rows = [tuple(map(self._shown, row)) for row in found.values]
        trait: Any = "milliseconds" if self.digits == 3 else "seven digits"
        return Rows(found.names, rows, {found.names.index("at"): trait} if "at" in found.names else {})

    def _shown(self, value: Any) -> Any:
        if not isinstance(value, float):
            return value
        microseconds = round(value * 1000) * 1000 if self.digits == 3 else round(value * 10**7) // 10
        return self.BEGIN + timedelta(microseconds=microseconds)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("digits", "seconds", "shown"),
    [(3, "2 / 300.0", "007000"), (3, "1 / 300.0", "003000"), (3, "0.001", "001000"), (7, "0.1234567", "1234567")],
)
@pytest.mark.parametrize("mode", [{"growing": "at"}, {"delete": True, "key": ["at", "id"]}], ids=["growing", "delete"])
async def test_a_time_of_sql_server_equals_itself_at_the_end_of_a_page(
    digits: int, seconds: str, shown: str, mode: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pages, "MAX_PAGE_ROWS", 0)
    rows = ", ".join(f"({number}, {seconds})" for number in range(6))
    with closing(SqlServer(f"CREATE TABLE t (id int, at real); INSERT INTO t VALUES {rows}")) as server:
        server.digits = digits
        source = server.reading(**mode)
        await source.poll(3)
        server.run(f"INSERT INTO t VALUES (6, {seconds})", ())
        await source.poll()
    assert (source.taken(), set(source.taken("at"))) == (list(range(7)), {f"2025-03-01T00:00:00.{shown}"})


class SortsByLength(StandIn):
    def run(self, sql: str, values: Sequence[Any]) -> sqlite3.Cursor:
        return super().run(sql.replace('ORDER BY "at", "kind"', 'ORDER BY "at", length("kind")'), values)


@pytest.mark.parametrize("kinds", ["c c c aa ddd ddd", "c c aa aa bbb bbb", "a ccc a bbbb dd dd"])
async def test_a_key_that_sorts_otherwise_than_it_compares_loses_no_row(
    kinds: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    rows = ", ".join(f"({number}, '{kind}', 1)" for number, kind in enumerate(kinds.split()))
    with closing(SortsByLength(f"CREATE TABLE t (id int, kind text, at int); INSERT INTO t VALUES {rows}")) as server:
        source = server.reading(growing="at", key=["kind", "id"])
        await source.poll()
        assert sorted(source.taken()) == list(range(6))
        monkeypatch.setattr(pages, "MAX_PAGE_ROWS", 2)
        with pytest.raises(Unavailable, match="sorts at, kind, id otherwise than it compares"):
            await source.poll()


async def test_a_row_that_is_deleted_between_two_pages_is_no_problem(db: Server) -> None:
    async with reading(db, ORDERS + insert(range(1, 8)), polls=0, growing="id", page=2) as source:
        store = source.many

        async def delete_the_next(messages: Sequence[Incoming]) -> Any:
            db.run("DELETE FROM t WHERE id = 3")
            return await store(messages)

        source.many = delete_the_next
        await source.poll()
    assert (source.taken(), source.offered, source.problem) == ([1, 2, 4, 5, 6, 7], 6, "")


# Rows below the position


@on_postgresql
async def test_a_transaction_that_is_longer_than_the_overlap_is_read(db: Server) -> None:
    async with AsyncExitStack() as stack:
        source = await stack.enter_async_context(reading(db, "CREATE TABLE t (id serial, note text)", growing="id"))
        slow = await asyncpg.connect(db.url, password=PASSWORD)
        stack.push_async_callback(slow.close)
        await slow.execute("BEGIN; INSERT INTO t (note) VALUES ('import')")
        db.run("INSERT INTO t (note) VALUES ('order')")
        await source.poll(5)
        await slow.execute("COMMIT")
        await source.poll()
    assert (source.taken(), source.problem) == ([2, 1], "")


@pytest.mark.soak(ci_step=2)
@on_all
@with_restarts
async def test_a_late_row_is_read_although_another_is_deleted(db: Server, restarts: bool) -> None:
    async with reading(db, ORDERS + insert([1, 3, 5, 7]), growing="id", page=2) as source:
        db.run("DELETE FROM t WHERE id = 1;" + insert([2, 6]))
        await source.poll(3, restart=restarts)
    assert (source.taken(), source.problem) == ([1, 3, 5, 7, 2, 6], "")


@with_restarts
async def test_a_late_change_is_read_and_an_unnoticed_one_is_not(db: Server, restarts: bool) -> None:
    rows = "INSERT INTO t VALUES (1, 'a', '2020-01-01'), (2, 'a', '2020-01-02'), (3, 'a', '2020-01-09')"
    async with reading(db, DATED + rows, growing="at") as source:
        db.run("UPDATE t SET state = 'same date' WHERE id = 1")
        await source.poll(restart=restarts)
        db.run("UPDATE t SET state = 'a' WHERE id = 1; UPDATE t SET state = 'late', at = '2020-01-03' WHERE id = 2")
        await source.poll(2, restart=restarts)
    assert source.taken("state") == ["a", "a", "a", "late"]


@with_restarts
async def test_a_new_column_repeats_no_row_and_its_changes_are_read(db: Server, restarts: bool) -> None:
    rows = "INSERT INTO t VALUES (1, 'a', '2020-01-09'), (2, 'a', '2020-01-09')"
    async with reading(db, DATED + rows, growing="at") as source:
        db.run("UPDATE t SET state = 'b' WHERE id = 2")
        await source.poll(restart=restarts)
        db.run("ALTER TABLE t ADD COLUMN more text DEFAULT 'x'")
        await source.poll(2, restart=restarts)
        assert source.taken() == [1, 2, 2]
        db.run("UPDATE t SET more = 'y' WHERE id = 1; INSERT INTO t VALUES (3, 'a', '2020-01-10', 'x')")
        await source.poll()
        await source.poll(2, restart=restarts)
    assert source.taken() == [1, 2, 2, 3, 1]


async def test_a_row_that_meets_where_late_is_read_once(db: Server) -> None:
    async with reading(
        db, ORDERS + insert([1], "draft") + insert([2]), growing="id", where="note <> 'draft'"
    ) as source:
        for note in ("ready", "draft", "ready again"):
            db.run(f"UPDATE t SET note = '{note}' WHERE id = 1")
            await source.poll(2)
    assert (source.taken(), source.problem) == ([2, 1], "")


@on_all
@pytest.mark.parametrize("start", ["2020-07-02", "2020-07-02T00:00:00", "2020-07-01T23:00:00+01:00"])
@pytest.mark.soak(ci_step=4)
async def test_a_start_is_converted_to_the_zone_of_the_database(db: Server, start: str) -> None:
    table = f"CREATE TABLE t (id int, at {'datetime' if db.kind == 'mariadb' else 'timestamp'});"
    async with reading(db, table, polls=0, growing="at", start=start, time_zone="Etc/UTC") as source:
        source.bus_zone = "Europe/Berlin"
        await source.poll()
        db.run("INSERT INTO t VALUES (1, '2020-07-01 21:59:59'), (2, '2020-07-01 22:00:00');")
        await source.poll(2, restart=True)
        assert (source.taken(), source.problem) == ([2], "")
        source.reset(at="2020-07-01 22:00:00")
        await source.poll(restart=True)
    assert source.taken() == [2, 2]


@pytest.mark.parametrize(
    ("start", "sample", "compared"),
    [
        ("2026-01-08", datetime(2026, 9, 15), datetime(2026, 1, 7, 23)),
        ("2026-01-08T00:30", datetime(2026, 9, 15, tzinfo=UTC), datetime(2026, 1, 7, 23, 30, tzinfo=UTC)),
        ("2026-01-08", date(2026, 9, 15), date(2026, 1, 8)),
        ("2026-01-08", "2026-09-15T10:00:00.1234567Z", "2026-01-07T23:00:00"),
        ("2026-01-08", "2026-09-15 10:00:00", "2026-01-08"),
        ("2026-01-08-A", "2026-09-15-B", "2026-01-08-A"),
    ],
)
def test_a_start_gets_the_type_of_its_column(start: str, sample: Any, compared: Any) -> None:
    zones = DatabaseZones.of("Europe/Berlin", "UTC", has_time_texts=False)
    assert first_value(start, [sample], zones, is_clock_column=False) == compared


async def test_rows_below_start_stay_unread(db: Server) -> None:
    async with reading(db, ORDERS + insert([1, 5, 7]), growing="id", start=5) as source:
        db.run(insert([2, 6]))
        await source.poll(2)
    assert (source.taken(), source.problem) == ([5, 7, 6], "")


async def test_a_table_that_is_unchanged_is_not_handed_over_again_after_a_restart(db: Server) -> None:
    async with reading(db, ORDERS + insert(range(9)), growing="id") as source:
        await source.poll(2, restart=True)
    assert source.offered == 9


async def test_late_rows_are_read_once_when_the_bus_is_busy_between_them(db: Server) -> None:
    async with reading(db, ORDERS + insert([9]), growing="id") as source:
        db.run(insert([1, 2, 3]))
        source.busy_at = 3
        with pytest.raises(Busy):
            await source.poll()
        await source.poll(2)
    assert source.taken() == [9, 1, 3, 2]


@with_restarts
async def test_a_row_among_the_older_ones_is_a_problem_until_a_reset(
    db: Server, restarts: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(late_rows, "MAX_WATCHED_ROWS", 4)
    async with reading(db, ORDERS + insert(range(0, 20, 2)), growing="id") as source:
        db.run("DELETE FROM t WHERE id = 0")
        await source.poll(restart=restarts)
        assert source.problem == ""
        db.run(insert([3, 17]))
        await source.poll(2, restart=restarts)
        assert source.taken()[10:] == [17]
        assert source.problem.startswith("1 row has appeared too far below the position")
        assert "reset the source to the value of id" in source.problem
        source.reset(id="19")
        await source.poll(3, restart=True)
    assert (source.taken()[10:], source.problem) == ([17], "")


@pytest.mark.parametrize("gone", ["4", "0, 2, 4"])
async def test_a_row_among_the_older_ones_is_a_problem_although_others_are_deleted(
    db: Server, gone: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(late_rows, "MAX_WATCHED_ROWS", 4)
    async with reading(db, ORDERS + insert(range(0, 20, 2)), growing="id") as source:
        db.run(f"DELETE FROM t WHERE id IN ({gone});" + insert([3]))
        await source.poll(2, restart=True)
    assert source.problem.startswith("1 row has appeared")


@pytest.mark.slow
async def test_more_rows_than_the_memory_holds_are_read_once(db: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    for module, limit in ((late_rows, "MAX_WATCHED_ROWS"), (known_rows, "MAX_KNOWN_ROWS"), (pages, "KEY_PAGE_ROWS")):
        monkeypatch.setattr(module, limit, 4)
    async with reading(db, ORDERS, growing="id", page=3) as source:
        for ids in ([*range(10), 50], range(30, 50), range(60, 80)):
            db.run(insert(ids))
            await source.poll(4)
    assert (sorted(source.taken()), source.problem) == ([*range(10), *range(30, 51), *range(60, 80)], "")


@with_restarts
async def test_rows_whose_ids_the_store_has_forgotten_are_not_read_again(db: Server, restarts: bool) -> None:
    async with reading(db, ORDERS + insert([1, 3, 5]), growing="id") as source:
        await source.poll(5, restart=restarts, after_s=20 * DAY_S)
        source.ids.clear()
        db.run(insert([2]))
        await source.poll(restart=True)
    assert (source.taken(), source.problem[:18]) == ([1, 3, 5], "1 row has appeared")


async def test_a_position_without_a_ledger_goes_on(db: Server) -> None:
    mark = {"kind": "int", "text": "3", "at": 1_749_000_000.0}
    saved = {"column": "t.id", "floor": mark, "pending": mark, "latest": mark, "is_closed": True, "reset": ["", 0]}
    async with reading(db, ORDERS + insert([1, 3, 4, 6]), polls=0, growing="id") as source:
        source.services.cursors["route.orders", ""] = json.dumps(saved).encode()
        source.ids.add("t.id  0d2c8ac27d6831b70fbea366b76aa044")
        await source.poll(3)
        assert (source.taken(), source.problem) == ([6], "")
        db.run(insert([2, 5]))
        await source.poll()
    assert (source.taken(), source.problem[:18]) == ([6, 5], "1 row has appeared")


def test_a_check_that_took_long_rests_longer() -> None:
    clock = VirtualClock()
    pace = Pace(make_context(FakeServices(), clock=clock), "rows")
    with pace.running():
        clock.advance(2)
    clock.advance(59)
    assert not pace.is_due
    clock.advance(1)
    assert pace.is_due


class SlowChecks(StandIn):
    async def fetch(self, sql: str, values: Sequence[Any], count: int) -> Rows:
        if "DESC" in sql or "COUNT" in sql:
            raise pages.QueryTimeout("too slow")
        return await super().fetch(sql, values, count)


async def test_checks_that_take_too_long_do_not_stop_the_reading(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(late_rows, "MAX_WATCHED_ROWS", 4)
    with closing(SlowChecks(ORDERS + insert(range(9)))) as server:
        source = server.reading(growing="id")
        for _ in range(2):
            with pytest.raises(pages.QueryTimeout):
                await source.poll(4)
        server.run(insert([9]), ())
        await source.poll(2)
        await source.poll(2, after_s=DAY_S / 3)
    assert source.taken() == list(range(10))
    assert caplog.text.count("takes too long, and is put off") == 2


# Keys that begin again


@pytest.mark.soak(ci_step=2)
@on_all
@with_restarts
async def test_a_table_that_is_filled_anew_is_read_from_its_first_row(db: Server, restarts: bool) -> None:
    empty = "TRUNCATE t;" if db.port else "DELETE FROM t;"
    async with reading(db, ORDERS + insert([1, 2, 3]), growing="id") as source:
        db.run(empty + insert([1, 2], "fewer"))
        await source.poll(restart=restarts)
        db.run(empty)
        await source.poll(restart=restarts)
        db.run(insert([1, 2, 3], "more"))
        await source.poll(3, restart=restarts)
    assert (source.taken("note"), source.problem) == (["old"] * 3 + ["fewer"] * 2 + ["more"] * 3, "")


@on_all
async def test_a_table_that_has_other_values_in_all_rows_is_a_problem_until_a_reset(db: Server) -> None:
    async with reading(db, ORDERS + insert([1, 2, 3]), growing="id") as source:
        db.run(("TRUNCATE t;" if db.port else "DELETE FROM t;") + insert([1, 2, 3], "new"))
        await source.poll(2, restart=True)
        assert "restored or filled anew" in source.problem
        source.reset()
        await source.poll(restart=True)
    assert (source.taken("note"), source.problem) == (["old"] * 3 + ["new"] * 3, "")


@pytest.mark.parametrize("lost", [5, 20])
async def test_a_restored_backup_that_has_new_rows_is_a_problem(db: Server, lost: int) -> None:
    async with reading(db, ORDERS + insert(range(50)), growing="id") as source:
        db.run(f"DELETE FROM t WHERE id >= {50 - lost};" + insert([50 - lost], "new"))
        await source.poll(restart=True)
    assert "restored or filled anew" in source.problem


@pytest.mark.parametrize("restarts", [False, True])
async def test_the_id_of_a_deleted_row_is_read_when_it_is_used_again(db: Server, restarts: bool) -> None:
    async with reading(db, ORDERS + insert([1, 2, 3]), growing="id") as source:
        db.run("DELETE FROM t WHERE id = 3")
        await source.poll(restart=restarts)
        db.run(insert([3], "new"))
        await source.poll(2)
    assert (source.taken("note"), source.problem) == (["old"] * 3 + ["new"], "")


@on_postgresql
@pytest.mark.parametrize(
    "change",
    [
        "UPDATE t SET note = 'paid'",
        "DELETE FROM t WHERE id > 1",
        "VACUUM FULL t",
        "ALTER TABLE t ADD paid int DEFAULT random()",
        "TRUNCATE t",
    ],
)
async def test_everyday_changes_repeat_no_row_and_are_no_problem(db: Server, change: str) -> None:
    async with reading(db, ORDERS + insert([1, 2, 3]), growing="id") as source:
        db.run(change)
        await source.poll()
        db.run(insert([4]))
        await source.poll()
    assert (source.taken(), source.problem) == ([1, 2, 3, 4], "")


SALES = "CREATE TABLE t (id int PRIMARY KEY, customer varchar(20), state varchar(9), changed int);"
on_own_drivers = pytest.mark.parametrize("db", [POSTGRESQL, MARIADB, "sqlite"], indirect=True)


def sales(ids: Any, day: int) -> str:
    return "INSERT INTO t VALUES " + ", ".join(f"({n}, 'c{day}-{n}', 'new', {1000 * day + n})" for n in ids) + ";"


async def delete_and_insert(db: Server, first: int, rows: str) -> None:
    db.run(f"DELETE FROM t WHERE id >= {first}; {rows}")
    if db.kind == "postgresql":
        await until(lambda: db.run("SELECT pg_stat_get_tuples_deleted('t'::regclass)") != ["0"])


@on_own_drivers
@pytest.mark.parametrize("ids", [[1], [1, 2, 3]])
async def test_a_very_small_table_that_is_filled_anew_is_a_problem(db: Server, ids: list[int]) -> None:
    async with reading(db, ORDERS + insert(ids), growing="id") as source:
        await delete_and_insert(db, 1, insert(ids, "new"))
        await source.poll(restart=True)
    assert "restored or filled anew" in source.problem


@pytest.mark.soak(ci_step=4)
@on_own_drivers
@pytest.mark.parametrize(("kept", "end"), [(49, 50), (45, 52), (20, 99)])
async def test_a_restored_backup_that_overtakes_the_position_is_a_problem(db: Server, kept: int, end: int) -> None:
    async with reading(db, SALES + sales(range(50), 1), growing="id") as source:
        await delete_and_insert(db, kept, sales(range(kept, end), 2))
        await source.poll(restart=True)
    assert "restored or filled anew" in source.problem
    assert source.taken() == list(range(end))


@pytest.mark.parametrize("count", [1, 50])
async def test_an_update_of_the_newest_rows_is_no_problem(
    db: Server, count: int, caplog: pytest.LogCaptureFixture
) -> None:
    async with reading(db, SALES + sales(range(count), 1), growing="id") as source:
        db.run(f"UPDATE t SET state = 'paid', changed = changed + 500 WHERE id > {count - 20};" + sales([50], 2))
        await source.poll(2)
    assert (source.problem, caplog.text.count("counts as an update")) == ("", count == 1)


@on_own_drivers
async def test_a_small_table_whose_rows_are_updated_and_deleted_is_no_problem(db: Server) -> None:
    async with reading(db, SALES + sales([1, 2], 1), growing="id") as source:
        await delete_and_insert(db, 2, "UPDATE t SET state = 'paid';" + sales([3], 1))
        await source.poll(2)
    assert (source.taken(), source.problem) == ([1, 2, 3], "")


@pytest.mark.parametrize("put", [shutil.move, shutil.copyfile])
async def test_an_sqlite_file_that_is_replaced_is_read(db: Server, tmp_path: Path, put: Any) -> None:
    db.run(ORDERS + insert([1]))
    sqlite_file(tmp_path / "next.db").run(ORDERS + insert([1, 2]))
    accept = FakeAccept()
    async with opened(db, SOURCE, table="t", growing="id") as source, running(source, accept):
        await until(lambda: accept.taken)
        put(tmp_path / "next.db", tmp_path / "shop.db")
        await until(lambda: len(accept.taken) > 1)
    assert [json.loads(item.body)["id"] for item in accept.taken] == [1, 2]


# Versions of a row


@with_restarts
@pytest.mark.parametrize("where", [{}, {"where": "id = 1"}], ids=["table", "where"])
async def test_a_row_that_changes_back_is_a_new_message(db: Server, restarts: bool, where: dict[str, str]) -> None:
    async with reading(db, DATED + "INSERT INTO t VALUES (1, 'open', '2025-01-01')", growing="at", **where) as source:
        for state in ("blocked", "open", "blocked", "open"):
            db.run(f"UPDATE t SET state = '{state}'")
            await source.poll(2, restart=restarts)
    assert source.taken("state") == ["open", "blocked", "open", "blocked", "open"]


async def test_a_row_that_leaves_a_query_and_returns_is_a_new_message(db: Server) -> None:
    setup, query = DATED + "INSERT INTO t VALUES (1, 'open', '2025-01-01')", "SELECT * FROM t WHERE state = 'open'"
    async with reading(db, setup, growing="at", query=query) as source:
        for state in ("closed", "open"):
            db.run(f"UPDATE t SET state = '{state}'")
            await source.poll(2)
    assert source.taken("state") == ["open", "open"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 1, 2, 34])
@pytest.mark.parametrize("growing", ["id", "at"])
async def test_any_history_gives_each_row_or_version_once(seed: int, growing: str) -> None:
    chance, day, expected = random.Random(seed), 0, []
    ids = sorted(range(60), key=lambda number: number + chance.randrange(15))
    with closing(StandIn("CREATE TABLE t (id int PRIMARY KEY, at int, stock int)")) as server:
        source = server.reading(growing=growing)
        for new_id in ids:
            day += chance.random() < 0.3
            old = chance.choice(server.run("SELECT * FROM t", ()).fetchall() or [None])
            if old and growing == "at" and chance.random() < 0.6:
                expected.append([old[0], day, 1 - old[2]])
            else:
                expected.append([new_id, day - chance.choice([0, 0, 3]), 0])
            server.run("REPLACE INTO t VALUES (?, ?, ?)", expected[-1])
            restart = chance.random() < 0.2
            if old and old[0] != expected[-1][0] and not restart and chance.random() < 0.2:
                server.run("DELETE FROM t WHERE id = ?", old[:1])
            await source.poll(chance.choice([1, 2]), restart=restart, after_s=chance.choice([10, 100]))
    assert ([list(json.loads(body).values()) for body in source.bodies], source.problem) == (expected, "")


# Values

POSTGRESQL_VALUES = [
    ("tstzrange", "[2026-03-01 01:00+01,2026-04-01 00:00Z)", "[2026-03-01T00:00:00Z,2026-04-01T00:00:00Z)"),
    ("tsrange", "(,infinity]", "(,infinity]"),
    ("daterange", "[2026-03-01,2026-03-31]", "[2026-03-01,2026-04-01)"),
    ("daterange", "[0044-03-15 BC,)", '["0044-03-15 BC",)'),
    ("numrange", "(0.10,1e3]", "(0.10,1000]"),
    ("int4range", "empty", "empty"),
    ("int8range[]", '{"[1,2)",NULL}', ["[1,2)", None]),
    ("datemultirange", "{[2026-03-01,2026-03-02)}", ["[2026-03-01,2026-03-02)"]),
    ("visit", '(2026-03-01,"[1,3)",{},0.1)', {"day": "2026-03-01", "beds": "[1,3)", "more": {}, "share": 0.1}),
    ("jsonb[]", '{"{\\"a\\": 1}"}', [{"a": 1}]),
    ("timestamptz", "12026-03-01 10:00:00.5Z", "12026-03-01 10:00:00.5+00"),
    ("real", "1234567.9", 1234567.9),
    ("real", "1.7e10", 16999999000),
    ("interval", "-1 year -2 mons +3 days -04:05:06.5", "P-1Y-2M3DT-4H-5M-6.5S"),
    ("interval", "100 hours", "PT100H"),
    *(
        (kind, text, text)
        for kind, texts in {
            "date": ["infinity", "-infinity", "0001-12-31 BC", "10000-02-29"],
            "timestamp": ["-infinity", "0044-03-15 12:00:00 BC"],
            "time": ["24:00:00", "00:00:10", "00:00:10.25"],
            "timetz": ["10:00:00+00", "10:00:00-03:30"],
            "interval": ["PT0S", "P10Y", "PT0.000001S"],
            "real": ["NaN", "-Infinity"],
            "uuid": ["a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"],
            "varbit": ["0010100101"],
            "char(3)": ["aü "],
            "point": ["(1,2.5)"],
            "box": ["(3,4),(1,2)"],
            "line": ["{1,2,3}"],
            "lseg": ["[(1,2),(3,4)]"],
            "path": ["[(1,2),(3,4)]", "((1,2),(3,4))"],
            "polygon": ["((1,2),(3,4),(5,0))"],
            "circle": ["<(1,2),3>"],
            "inet": ["10.0.0.1/8"],
            "macaddr": ["08:00:2b:01:02:03"],
            "tsvector": ["'a'"],
            "xml": ["<a/>"],
        }.items()
        for text in texts
    ),
]


@on_postgresql
async def test_each_type_of_postgresql_is_read_and_a_row_keeps_its_id(db: Server) -> None:
    columns = ", ".join(f"$${text}$$::{kind} AS c{place}" for place, (kind, text, _) in enumerate(POSTGRESQL_VALUES))
    setup = "CREATE TYPE visit AS (day date, beds int4range, more jsonb, share real);"
    async with reading(db, f"{setup} CREATE TABLE t AS SELECT 1 AS id, 1 AS at, {columns}", growing="at") as source:
        await source.poll(restart=True)
    (body,) = source.bodies
    assert list(json.loads(body).values())[2:] == [row[2] for row in POSTGRESQL_VALUES]


@on_postgresql
async def test_a_range_and_an_enum_of_postgresql_may_be_the_key(db: Server) -> None:
    setup = """CREATE TYPE paper AS ENUM ('order', 'invoice', 'credit');
    CREATE TABLE t AS SELECT row_number() OVER (ORDER BY kind, n) AS id, 1 AS at, kind, int4range(n, 99) AS span
    FROM unnest(enum_range(NULL::paper)) AS kind, generate_series(9, 11) AS n"""
    async with reading(db, setup, growing="at", key=["kind", "span"], page=2) as source:
        assert (source.taken(), source.offered) == (list(range(1, 10)), 9)


@on_postgresql
async def test_a_type_that_the_driver_cannot_read_is_named_with_a_remedy(db: Server) -> None:
    setup = "CREATE TYPE fee AS (amount money); CREATE TABLE t AS SELECT 1 AS id, ROW(1)::fee"
    async with reading(db, setup, polls=0, growing="id") as source:
        with pytest.raises(Unavailable, match=r"fee.*Cast the column to text"):
            await source.poll()


BIRTHS = """CREATE TABLE t (id int, born date, died datetime NOT NULL DEFAULT 0);
INSERT INTO t (id, born) VALUES (1, '1958-00-00'), (2, NULL), (3, '1971-06-00'), (4, '1971-06-01');"""


@on_mariadb
async def test_a_date_that_is_not_in_the_calendar_stays_a_text_in_a_row_and_in_a_response(db: Server) -> None:
    async def respond(statement: str) -> Any:
        responder = Responder(SqlTarget(sql=db.url, statement=statement, rows=9), DatabaseZones())
        reply = (
            await responder.run(source.database, Statement(statement, (), statement), [((), ())], delivery({}))
        ).reply
        return [row["born"] for row in json.loads(reply.body)]

    async with reading(db, BIRTHS, growing="id") as source:
        assert source.taken("born") == ["1958-00-00", None, "1971-06-00", "1971-06-01"]
        assert await respond("SELECT * FROM t ORDER BY id DESC;") == source.taken("born")[::-1]
        assert await respond("WITH u AS (SELECT * FROM t) SELECT born FROM u WHERE id = 3") == ["1971-06-00"]
        assert await respond("SELECT born, uuid() FROM t WHERE id = 2") == [None]
        with pytest.raises(Rejected, match="born .*has a date that is not in the calendar"):
            await respond("SELECT born, uuid() FROM t")
        assert await respond("DELETE FROM t WHERE id < 3 RETURNING id, t.`BORN` born; -- old") == ["1958-00-00", None]
        assert await respond("INSERT INTO t (id) VALUES (5) RETURNING died AS born") == ["0000-00-00 00:00:00"]
        assert await respond("DELETE FROM t RETURNING *") == ["1971-06-00", "1971-06-01", None]
