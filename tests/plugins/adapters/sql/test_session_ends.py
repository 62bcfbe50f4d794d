"""Sessions that time out, are dropped, or grow old, in each database."""

import asyncio
from contextlib import ExitStack

import pytest
from esb_plugins.adapters.sql import SOURCE
from esb_plugins.adapters.sql.reading import pages
from msgspec.structs import replace
from support.fault_proxy import Proxy
from support.plugin_context import FakeAccept, FakeServices
from support.servers.databases import PASSWORD, by_odbc, mariadb_server, pgbouncer_server, postgresql_server
from support.sql_targets import delivery, opened, response
from support.waiting import until

from esb import MaybeSent
from esb.network import client_pool

pytestmark = [pytest.mark.slow, pytest.mark.postgres]

ONE = "CREATE TABLE one (id int); INSERT INTO one VALUES (1);"
WAYS = [
    "postgresql",
    pytest.param("postgresql pooler", marks=pytest.mark.pgbouncer),
    pytest.param("postgresql odbc", marks=pytest.mark.psqlodbc),
    pytest.param("mariadb", marks=pytest.mark.mariadb),
    pytest.param("mariadb odbc", marks=[pytest.mark.mariadb, pytest.mark.maodbc]),
]
ENDLESS = {"postgresql": "pg_sleep(600)", "mariadb": "BENCHMARK(1e12, MD5(1))"}
"""The SLEEP of MariaDB would notice that its client has gone."""
RUNNING = {
    "postgresql": "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'",
    "mariadb": "SELECT id FROM information_schema.processlist WHERE info LIKE '%BENCHMARK%' AND id <> CONNECTION_ID()",
}


@pytest.fixture(scope="module")
def postgresql():
    with postgresql_server() as server:
        server.run(f"{ONE} CREATE PROCEDURE work(n int) LANGUAGE sql AS 'SELECT {ENDLESS['postgresql']}'")
        yield server


@pytest.fixture(scope="module")
def mariadb():
    with mariadb_server() as server:
        server.run(f"{ONE} CREATE PROCEDURE work(n int) SQL SECURITY INVOKER DO {ENDLESS['mariadb']}")
        yield server


@pytest.fixture(params=WAYS)
def db(request):
    kind, _, way = request.param.partition(" ")
    server = request.getfixturevalue(kind)
    with ExitStack() as stack:
        if way == "pooler":
            server = replace(stack.enter_context(pgbouncer_server(server, "transaction")), kind=kind)
        yield by_odbc(server) if way == "odbc" else server


@pytest.mark.soak(ci_step=3)
async def test_a_procedure_that_has_timed_out_ends_at_the_server(db):
    async with opened(db, statement="CALL work(:n)", timeout=1.5) as target:
        with pytest.raises(MaybeSent):
            await target.deliver(delivery({"n": 1}))
        await until(lambda: not db.run(RUNNING[db.kind]), "the end of the procedure")


@pytest.mark.mariadb
async def test_a_procedure_also_ends_if_its_session_is_older_than_the_password(mariadb):
    mariadb.run(f"GRANT ALL ON shop.* TO clerk@'127.0.0.1' IDENTIFIED BY '{PASSWORD}'")
    db = replace(mariadb, url=mariadb.url.replace("esb@", "clerk@"))
    services = FakeServices(secrets={"db": PASSWORD})
    async with opened(db, statement="CALL work(:n)", timeout=1.5, services=services) as target:
        async with target.connections.borrow():
            mariadb.run("ALTER USER clerk@'127.0.0.1' IDENTIFIED BY 'the-next-one'")
            services.secrets["db"] = "the-next-one"
        with pytest.raises(MaybeSent):
            await target.deliver(delivery({"n": 1}))
        await until(lambda: not db.run(RUNNING[db.kind]), "the end of the procedure")


@pytest.mark.mariadb
async def test_the_log_names_a_procedure_that_the_server_does_not_let_esb_end(mariadb, caplog):
    mariadb.run(f"CREATE PROCEDURE foreign_work(n int) DO {ENDLESS['mariadb']}")
    mariadb.run(f"GRANT EXECUTE ON shop.* TO guest@'127.0.0.1' IDENTIFIED BY '{PASSWORD}'")
    db = replace(mariadb, url=mariadb.url.replace("esb@", "guest@"))
    async with opened(db, statement="CALL foreign_work(:n)", timeout=1.5) as target:
        with pytest.raises(MaybeSent):
            await target.deliver(delivery({"n": 1}))
    [session] = mariadb.run(RUNNING["mariadb"])
    mariadb.run(f"KILL {session}")
    assert f"may still run in session {session}" in caplog.text


async def test_a_poll_that_has_timed_out_ends_at_the_server(db, monkeypatch):
    monkeypatch.setattr(pages, "QUERY_TIMEOUT_S", 0.3)
    async with opened(db, SOURCE, table="one", growing="id") as source:
        with pytest.raises(pages.QueryTimeout):
            async with source.connections.borrow() as loan:
                await pages.in_time(loan.client.database.fetch(f"SELECT {ENDLESS[db.kind]}", (), 1))
        await until(lambda: not db.run(RUNNING[db.kind]), "the end of the query")


async def test_a_caller_gets_its_response_after_idle_connections_were_dropped(db, monkeypatch):
    monkeypatch.setattr(client_pool, "PING_AFTER_S", -1)
    monkeypatch.setattr(client_pool, "CHECK_TIMEOUT_S", 0.2)
    async with Proxy(db.port).serving() as firewall:
        behind = replace(db, url=db.url.replace(str(db.port), str(firewall.port)))
        async with opened(behind, statement="SELECT id FROM one", timeout=5) as target:
            async with target.connections.borrow(), target.connections.borrow():
                firewall.forget()
            assert await response(target, {}) == [{"id": 1}]
            firewall.cut()


@pytest.mark.parametrize("options", [{}, {"listen": "news"}])
async def test_a_poll_follows_its_address_to_a_new_primary(postgresql, monkeypatch, options):
    monkeypatch.setattr(client_pool, "MAX_AGE_S", 0.3)
    monkeypatch.setattr("esb_plugins.adapters.sql.pooling.IDLE_TIMEOUT_S", 0.3)
    accept = FakeAccept()
    with postgresql_server() as new_primary:
        new_primary.run(f"{ONE} INSERT INTO one VALUES (2)")
        async with Proxy(postgresql.port).serving() as address:
            db = replace(postgresql, url=postgresql.url.replace(str(postgresql.port), str(address.port)))
            async with opened(db, SOURCE, table="one", growing="id", **options) as source, asyncio.TaskGroup() as tasks:
                polling = tasks.create_task(source.run(accept))
                await until(lambda: accept.taken, "the first row")
                address.server = new_primary.port
                await until(lambda: len(accept.taken) == 2, "the row of the new primary")
                polling.cancel()
