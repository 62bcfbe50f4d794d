"""An UPDATE that means one record is parked if it finds no row."""

import pytest
from esb_plugins.adapters.sql.plain_updates import find_plain_update
from esb_plugins.adapters.sql.statements import bind_names
from msgspec.structs import replace
from support import held_items
from support.file_bus import file_bus
from support.servers.databases import mariadb_server, postgresql_server
from support.sql_drivers import ODBC_MARKS, OWN_MARKS, chosen_database
from support.sql_targets import delivery, opened
from support.waiting import until

from esb import Incoming, Rejected
from esb.admin.store.dead_letter_queries import Selection
from esb.engine.store.journal_chain import OperatorAction

PAY = "UPDATE t SET paid = :paid WHERE t.id = :id"
DATABASES = [pytest.param(name, marks=marks) for name, marks in (OWN_MARKS | ODBC_MARKS).items()]
on_all = pytest.mark.parametrize("db", DATABASES, indirect=True)


@pytest.fixture(scope="module")
def postgresql():
    with postgresql_server() as server:
        yield server


@pytest.fixture(scope="module")
def mariadb():
    with mariadb_server() as server:
        yield server


@pytest.fixture
def db(request, tmp_path):
    server = chosen_database(request, tmp_path)
    server.run("DROP TABLE IF EXISTS t; CREATE TABLE t (id int, paid int); INSERT INTO t VALUES (1, 5), (2, 0)")
    return server


def park(guess):
    raise Rejected(guess.meaning)


def payment(body, **fields):
    made = replace(delivery(body), **fields)
    made.exchange.hold = park
    return made


@pytest.mark.parametrize(
    ("statement", "rows"),
    [
        (
            "UPDATE OR IGNORE s.t AS a SET n = 1 WHERE (a.id = :a AND :b = k) RETURNING n;",
            "s.t AS a WHERE a.id = ? AND ? = k",
        ),
        ('update "t" set n = (SELECT n FROM u WHERE x > 1) where "i d" = :a', '"t" WHERE "i d" = ?'),
        ("UPDATE t SET n = :n WHERE id = :id AND version < :version", None),
        ("UPDATE t SET n = :n WHERE id = :id AND state = 'open'", None),
        ("UPDATE t SET n = :n WHERE id = :id OR code = :id", None),
        ("UPDATE t SET n = :n FROM u WHERE u.id = :id", None),
        ("UPDATE t, u SET t.n = :n WHERE u.id = :id", None),
        ("UPDATE t SET n = :n WHERE id = :id; INSERT INTO t VALUES (:id)", None),
        ("UPDATE t SET n = :n", None),
        ("DELETE FROM t WHERE id = :id", None),
    ],
)
def test_only_an_update_by_equal_columns_means_one_record(statement, rows):
    found = find_plain_update(bind_names(statement, "sqlite")[0], "sqlite")
    assert (found and found.rows.replace("\0", "?")) == rows


@on_all
@pytest.mark.soak(ci_step=5)
async def test_only_the_delivery_without_a_row_is_refused_and_writes_nothing(db):
    lacks_one = [{"id": 1, "paid": 9}, {"id": 3, "paid": 9}]
    batch = [payment({"id": 1, "paid": 5}), payment(lacks_one), payment({"id": 2, "paid": 7})]
    async with opened(db, statement=PAY) as target:
        results = await target.deliver_many([*batch, payment({"id": 3, "paid": 9}, maybe_sent=True)])
    assert [isinstance(result, Rejected) for result in results] == [False, True, False, False]
    assert db.run("SELECT paid FROM t ORDER BY id") == ["5", "7"]


async def test_a_database_without_counts_is_asked_before_the_update(db, monkeypatch):
    async with opened(db, statement="UPDATE t SET id = :new WHERE id = :id") as target:
        async with target.connections.borrow() as loan:
            database = loan.client.database
            monkeypatch.setattr(database, "dialect", replace(database.dialect, counts_changes=False))
        results = await target.deliver_many([payment({"id": 1, "new": 4}), payment({"id": 3, "new": 6})])
    assert [isinstance(result, Rejected) for result in results] == [False, True]


async def test_the_option_accepts_a_missing_row(db):
    async with opened(db, statement=PAY, no_row="accept") as target:
        assert "changed nothing" in (await target.deliver(payment({"id": 3, "paid": 9}))).note


@pytest.mark.slow
async def test_a_parked_update_is_delivered_only_when_its_row_is_there(db, tmp_path):
    text = f"""esb = 2
defaults.owner = "tests@example.org"
target.out = {{ sql = "{db.url}", statement = "{PAY}", safe_to_repeat = true }}
route.r = {{ from = {{ memory = "in" }}, to = ["out"] }}
"""
    async with file_bus(tmp_path, text) as bus:
        await bus.inbound.inject("r", Incoming(body=b'{"id": 3, "paid": 9}'))
        [held] = await until(lambda: held_items.found(bus.store, "parked"))
        assert 'no_row = "accept"' in held.reason
        await held_items.release(bus.store, "parked", Selection(), OperatorAction(what="release"))
        bus.outbound.wake()
        await until(lambda: held_items.found(bus.store, "parked"))
        db.run("INSERT INTO t VALUES (3, 0)")
        await held_items.release(bus.store, "parked", Selection(), OperatorAction(what="release"))
        bus.outbound.wake()
        await until(lambda: db.run("SELECT paid FROM t WHERE id = 3") == ["9"])
