"""A transaction that runs out of time is halved and stays smaller. Each row arrives once, or its outcome is unknown."""

import asyncio
import json
import time
from contextlib import asynccontextmanager

import asyncpg
import pytest
from esb_plugins.adapters.sql.database import Locked, OutOfTime
from esb_plugins.adapters.sql.drivers.connecting import connect as connect_database
from esb_plugins.adapters.sql.drivers.sqlite import SqliteDriver
from esb_plugins.adapters.sql.target import RowTarget
from esb_plugins.adapters.sql.transaction_size import TransactionSize
from msgspec.structs import replace
from support.amqp_bus import running
from support.servers.databases import PASSWORD, by_psqlodbc, mariadb_server, postgresql_server, sqlite_file
from support.sql_targets import delivery, opened
from support.waiting import be_slow, until

from esb import Incoming, MaybeSent, Unavailable
from esb.admin.control_bus import create_control_bus
from esb.admin.monitoring.incidents import find_problems
from esb.admin.monitoring.status import read_status
from esb.engine.delivery.failures import attempts_log
from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

ROWS = 80
"""Each takes 10 ms, and the timeout is 600 ms."""
MARKS = {
    "postgresql": [pytest.mark.postgres],
    "psqlodbc": [pytest.mark.postgres, pytest.mark.psqlodbc],
    "mariadb": [pytest.mark.mariadb],
    "sqlite": [],
}
SLOW = """CREATE OR REPLACE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql
AS 'BEGIN PERFORM pg_sleep(0.01); RETURN NEW; END';"""
TRIGGERS = {
    "postgresql": f"{SLOW} CREATE TRIGGER slow BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION slow()",
    "mariadb": "CREATE TRIGGER slow BEFORE INSERT ON t FOR EACH ROW SET @slept = SLEEP(0.01)",
    "sqlite": "CREATE TRIGGER slow BEFORE INSERT ON t BEGIN SELECT sleep(0.01); END",
}
WAYS = {
    "id_column": ('id_column = "id"', ""),
    "upsert": ('upsert = "n"', ""),
    "batch": (f"batch = {{ count = {ROWS} }}", ""),
    "size": ("", ", size = 500"),
}


def on(*names):
    return pytest.mark.parametrize("db", [pytest.param(name, marks=MARKS[name]) for name in names], indirect=True)


@pytest.fixture(scope="module")
def postgresql():
    with postgresql_server() as server:
        yield server


@pytest.fixture(scope="module")
def mariadb():
    with mariadb_server() as server:
        yield server


@pytest.fixture
def db(request, tmp_path, monkeypatch):
    """A database without the table `t`. SQLite gets a function `sleep`."""
    if request.param == "sqlite":
        connect = SqliteDriver.connect

        def with_sleep(driver):
            connection, dialect = connect(driver)
            connection.create_function("sleep", 1, time.sleep)
            return connection, dialect

        monkeypatch.setattr(SqliteDriver, "connect", with_sleep)
        return sqlite_file(tmp_path / "shop.db")
    server = request.getfixturevalue("mariadb" if request.param == "mariadb" else "postgresql")
    server.run("DROP TABLE IF EXISTS t")
    return by_psqlodbc(server) if request.param == "psqlodbc" else server


def make_slow_table(db, key=""):
    db.run(f"CREATE TABLE t (n int {key}, id varchar(200)); {TRIGGERS.get(db.kind, TRIGGERS['postgresql'])}")


def config(url, keys="", size="", timeout="600ms"):
    password = 'password = "secret:db"' if "127.0.0.1" in url else ""
    return f"""esb = 2
    defaults.owner = "tests@example.org"
    secrets.db = "file:password"
    [target.db]
    sql = "{url}"
    table = "t"
    timeout = "{timeout}"
    {password}
    {keys}
    [route.rows]
    from = {{ memory = "rows" }}
    do = [{{ read = "json" }}, {{ split = "body"{size} }}, {{ write = "json" }}]
    to = ["db"]
    [route.single]
    from = {{ memory = "single" }}
    do = [{{ read = "json" }}]
    to = ["db"]
    """


@asynccontextmanager
async def loading(db, keys="", size="", count=ROWS, timeout="600ms"):
    text = config(db.url, keys, size, timeout)
    async with open_harness(text, files={"password": PASSWORD}, real=["db"]) as bus:
        await bus.send("rows", json.dumps([{"n": n} for n in range(count)]))
        yield bus


def counts(db):
    return tuple(map(int, db.run("SELECT count(*), count(DISTINCT n) FROM t")[0].split("|")))


def watch_commits(monkeypatch, first_delay_s=0):
    """Returns a list that gets an item for each commit which the timeout cuts off."""
    cut_off, delays = [], [first_delay_s]

    async def watched(*arguments):
        database = await connect_database(*arguments)
        commit = database.commit

        async def watched_commit():
            try:
                await commit()
                await be_slow(delays.pop() if delays else 0)
            except asyncio.CancelledError:
                cut_off.append(database)
                raise

        database.commit = watched_commit
        return database

    monkeypatch.setattr("esb_plugins.adapters.sql.pooling.connect", watched)
    return cut_off


@pytest.mark.soak(ci_step=11)
@on(*MARKS)
@pytest.mark.parametrize("way", WAYS)
async def test_a_slow_table_gets_each_row_once(db, way, monkeypatch):
    """A busy disk can make a commit late. Its outcome is unknown, and only a key then prevents a second row."""
    make_slow_table(db, "PRIMARY KEY" if way == "upsert" else "")
    cut_off = watch_commits(monkeypatch)
    async with loading(db, *WAYS[way]) as bus:
        await bus.advance(60)
    count, distinct = counts(db)
    assert distinct == ROWS
    assert count == ROWS or (cut_off and way in ("batch", "size"))


@on("sqlite")
@pytest.mark.parametrize("keys", ["", 'id_column = "id"'])
async def test_the_row_of_a_late_commit_is_sent_again(db, keys, monkeypatch, caplog):
    make_slow_table(db)
    caplog.set_level("INFO", attempts_log.name)
    cut_off = watch_commits(monkeypatch, first_delay_s=5)
    async with loading(db, keys, ", size = 500") as bus:
        await bus.advance(60)
    count, distinct = counts(db)
    assert (distinct, count > ROWS, bool(cut_off), "D451" in caplog.text) == (ROWS, not keys, True, True)


@on("postgresql", "mariadb")
@pytest.mark.parametrize("keys", ["", 'id_column = "id"'])
async def test_a_table_that_refers_to_itself_gets_the_parts_of_a_file_in_their_order(db, keys):
    """The first part is large enough for a file of its own, so its body is read last."""
    columns = "n int PRIMARY KEY, above int, note text, id varchar(200)"
    db.run(f"CREATE TABLE t ({columns}, FOREIGN KEY (above) REFERENCES t (n))")
    rows = [{"n": n, "above": n - 1 if n else None, "note": "x" * 2000 * (n < 50)} for n in range(400)]
    text = config(db.url, keys, ", size = 50", "60s")
    async with open_harness(text, files={"password": PASSWORD}, real=["db"]) as bus:
        await bus.send("rows", json.dumps(rows))
        await bus.settled()
    assert counts(db) == (400, 400)


@on("postgresql", "mariadb")
@pytest.mark.parametrize("job", ['upsert = "n"', ""], ids=["upsert", "insert"])
async def test_the_order_for_such_a_table_outlasts_an_outage_a_condition_and_a_bad_row(db, job):
    keys = f'{job}\norder_by = "all"\nwhen_stuck = "skip"'
    rows = [{"n": n, "above": n - 1 if n else None} for n in range(60)]
    rows.insert(15, {"n": 99, "above": 98})
    steps = '{ set = { "body.x" = "1" }, if = "body.n == 25" }, { write = "json" }'
    text = config(db.url, keys, ", size = 10", "60s").replace('{ write = "json" }', steps)
    async with open_harness(text, files={"password": PASSWORD}, real=["db"]) as bus:
        await bus.send("rows", json.dumps(rows))
        await bus.advance(10)
        db.run("CREATE TABLE t (n int PRIMARY KEY, above int, x int, FOREIGN KEY (above) REFERENCES t (n))")
        await bus.advance(600)
    assert counts(db) == (60, 60)


@on("postgresql", "psqlodbc", "mariadb")
@pytest.mark.soak(ci_step=3)
async def test_the_database_gives_up_the_locks_of_a_transaction_that_ran_out_of_time(db):
    make_slow_table(db, "PRIMARY KEY")
    async with opened(db, table="t", timeout=0.6) as target:
        results = {}
        writing = asyncio.create_task(target.deliver_pipelined({n: delivery({"n": n}) for n in range(600)}, results))
        await until(lambda: writing.done() or target.most_deliveries < 300)
        writing.cancel()
        await asyncio.wait([writing])
    assert 0 in results


@on("postgresql")
async def test_a_copy_that_the_server_ends_is_halved_and_stays_smaller(db):
    db.run("CREATE TABLE t (n int CHECK (pg_sleep(0.002) IS NOT NULL)); ALTER ROLE esb SET statement_timeout = 400")
    try:
        async with opened(db, table="t") as target:
            await target.deliver_many([delivery({"n": n}) for n in range(240)])
            most = target.most_deliveries
            await target.deliver_many([delivery({"n": n}) for n in range(240, 480)])
    finally:
        db.run("ALTER ROLE esb RESET statement_timeout")
    assert target.most_deliveries <= most <= 120
    assert counts(db) == (480, 480)


def test_the_size_grows_again_only_when_the_database_has_become_much_faster():
    size = TransactionSize()
    size.ran_out(500, 30)
    size.ran_out(500, 30)
    size.committed(250, 10)
    size.committed(1, 0.1)
    assert size.most == 250
    size.committed(250, 1)
    assert size.most == 500


@on("postgresql")
async def test_a_commit_that_runs_out_of_time_is_unknown_and_the_target_does_not_repeat_it(db):
    late = "CONSTRAINT TRIGGER slow AFTER INSERT ON t INITIALLY DEFERRED"
    db.run(f"CREATE TABLE t (n int); {SLOW} CREATE {late} FOR EACH ROW EXECUTE FUNCTION slow()")
    async with opened(db, table="t", timeout=0.6) as target:
        with pytest.raises(MaybeSent):
            await target.deliver_many([delivery({"n": n}) for n in range(400)])
        results = await target.deliver_many([delivery({"n": n}) for n in range(400, 800)])
    assert [type(result) for result in results] == [MaybeSent] * 200 + [Unavailable] * 200


@on("postgresql")
async def test_a_batch_of_a_statement_that_runs_out_of_time_is_unknown_and_the_next_one_is_smaller(db):
    make_slow_table(db)
    async with opened(db, statement="INSERT INTO t VALUES (:n)", timeout=0.6) as target:
        with pytest.raises(MaybeSent):
            await target.deliver_many([delivery({"n": n}) for n in range(ROWS)])
        assert target.most_deliveries == ROWS // 2


@on("postgresql")
async def test_a_locked_row_does_not_hold_up_the_others(db):
    db.run("CREATE TABLE t (n int PRIMARY KEY, id text)")
    other = await asyncpg.connect(db.url, password=PASSWORD)
    await other.execute("BEGIN; INSERT INTO t VALUES (0)")
    async with loading(db, 'upsert = "n"', count=10) as bus:

        async def has_written_the_others():
            await bus.advance(1)
            return counts(db) == (9, 9)

        await until(has_written_the_others)
        await other.close()
        await bus.advance(60)
    assert counts(db) == (10, 10)


@asynccontextmanager
async def locking(db, rows):
    """Holds an open transaction of a clerk, who has locked these rows of a new table."""
    db.run(f"CREATE TABLE t (n int PRIMARY KEY, id varchar(200)); INSERT INTO t (n) VALUES ({'), ('.join(rows)})")
    async with opened(db, table="t") as clerk, clerk.connections.fresh() as database:
        await database.begin()
        await database.execute("UPDATE t SET id = NULL", ())
        yield


def written(db):
    return int(db.run("SELECT count(*) FROM t WHERE id IS NOT NULL")[0])


async def send_prices(bus, count=200):
    await bus.send("rows", json.dumps([{"n": n, "id": "new"} for n in range(count)]))
    await bus.settled()


@on("postgresql", "mariadb", "psqlodbc")
@pytest.mark.parametrize("size", [", size = 100", ", size = 1"], ids=["parts", "single rows"])
async def test_locked_rows_of_a_file_hold_up_only_themselves_and_the_status_names_the_lock(db, size, monkeypatch):
    monkeypatch.setattr("esb_plugins.adapters.sql.lock_waits.MAX_WAIT_S", 0.2)
    text = config(db.url, 'upsert = "n"', size, "60s")
    async with open_harness(text, files={"password": PASSWORD}, real=["db"]) as bus:
        async with locking(db, ["5", "6", "150"]):
            await send_prices(bus)
            assert written(db) == 197
            (problem,) = find_problems(await read_status(create_control_bus(bus.bus), {}))
            assert "has locked the row" in problem.reason
        await bus.advance(60)
    assert written(db) == 200


@on("postgresql")
async def test_no_row_of_an_ordered_file_passes_a_locked_one(db, monkeypatch):
    monkeypatch.setattr("esb_plugins.adapters.sql.lock_waits.MAX_WAIT_S", 0.2)
    text = config(db.url, 'upsert = "n"\norder_by = "all"\nwhen_stuck = "skip"', ", size = 10", "60s")
    async with open_harness(text, files={"password": PASSWORD}, real=["db"]) as bus:
        async with locking(db, ["5"]):
            await send_prices(bus, 20)
            assert written(db) == 5
        await bus.advance(60)
    assert written(db) == 20


@on("postgresql", "mariadb")
async def test_a_locked_row_fails_alone_in_a_batch_of_statements_and_the_short_wait_ends(db, monkeypatch):
    monkeypatch.setattr("esb_plugins.adapters.sql.lock_waits.MAX_WAIT_S", 0.2)
    setting = "SELECT @@innodb_lock_wait_timeout" if db.kind == "mariadb" else "SHOW lock_timeout"
    async with locking(db, ["2"]), opened(db, statement="INSERT INTO t (n) VALUES (:n)", connections=1) as target:
        results = await target.deliver_many([delivery({"n": n}) for n in range(5)])
        async with target.connections.borrow() as loan:
            ((limit,),) = (await loan.client.database.fetch(setting, (), 1)).values
    assert [isinstance(result, Locked) for result in results] == [False, False, True, False, False]
    assert [str(limit)] == db.run(setting)


@on("sqlite")
async def test_the_steps_of_a_long_call_count_as_progress(db, monkeypatch):
    db.run("CREATE TABLE t (n int, id varchar(200))")
    async with opened(db, table="t", replace="all") as target:
        await target.deliver(replace(delivery([{"n": 1}]), values={"list": ""}))
        assert target.progressed_at
    let_first_transaction_run_out(monkeypatch)
    async with opened(db, table="t") as target:
        await target.deliver_many([delivery({"n": n}) for n in range(4)])
        assert target.progressed_at


def let_first_transaction_run_out(monkeypatch):
    """The rows then go in several transactions. With a short timeout, a busy machine could cut off those too."""
    write = RowTarget._bind_and_write

    async def run_out(*arguments):
        monkeypatch.setattr(RowTarget, "_bind_and_write", write)
        raise OutOfTime("the database was not done in time", code="D414")

    monkeypatch.setattr(RowTarget, "_bind_and_write", run_out)


@on("sqlite")
@pytest.mark.parametrize("way", ["batch", "size"])
async def test_a_reload_between_two_transactions_repeats_no_row(db, way, monkeypatch):
    make_slow_table(db)
    let_first_transaction_run_out(monkeypatch)
    async with loading(db, *WAYS[way], timeout="30s") as bus:
        await until(lambda: counts(db)[0])
        await bus.send("single", '{"n": -1}')
        await bus.apply_config(config(db.url, timeout="40s", keys=WAYS[way][0]))
        await bus.advance(60)
    assert counts(db) == (ROWS + 1, ROWS + 1)


@on("sqlite")
@pytest.mark.parametrize("way", ["batch", "size"])
async def test_a_stop_that_cuts_off_a_later_transaction_repeats_no_row(db, way, tmp_path, monkeypatch):
    make_slow_table(db)
    let_first_transaction_run_out(monkeypatch)
    text = "[target.db]" + config(db.url, *WAYS[way], timeout="30s").partition("[target.db]")[2]
    async with running(tmp_path, text) as (bus, _):
        await bus.inbound.inject("rows", Incoming(body=json.dumps([{"n": n} for n in range(ROWS)]).encode()))
        await until(lambda: counts(db)[0])
        bus.accepting = False
        await bus.outbound.manager.drain(0.0)
    async with running(tmp_path, text):
        await until(lambda: counts(db)[1] == ROWS)
    assert counts(db) == (ROWS, ROWS)


@on("postgresql")
async def test_the_size_of_one_route_lets_no_other_route_share_transactions(db):
    db.run("CREATE TABLE t (n int, id text)")
    async with loading(db, size=", size = 500", count=10, timeout="30s") as bus:
        await asyncio.gather(*(bus.send("single", json.dumps({"n": n})) for n in range(10, 40)))
        await bus.settled()
    assert db.run("SELECT count(DISTINCT xmin::text) FROM t GROUP BY n < 10 ORDER BY 1") == ["1", "30"]
