"""The uses of one database share few connections, and nothing passes from one use to another."""

import asyncio
from contextlib import AsyncExitStack
from functools import partial

import aiohttp
import asyncpg
import pytest
from esb_plugins.adapters.sql import SOURCE, TARGET, pooling
from esb_plugins.formats.json import esb_codecs
from msgspec.structs import replace
from support.bus_process import BusProcess
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of
from support.ports import free_port
from support.servers.databases import (
    PASSWORD,
    by_odbc,
    by_psqlodbc,
    mariadb_server,
    pgbouncer_server,
    postgresql_server,
)
from support.sql_targets import delivery, response
from support.waiting import be_slow, until

from esb import Incoming
from esb.config.loader import load
from esb.engine.bus import open_bus
from esb.network.server_pool import ServerPools
from esb.plugin.registry import load_plugins

pytestmark = [pytest.mark.slow, pytest.mark.postgres]

TABLES = """CREATE TABLE one (id int); INSERT INTO one VALUES (1); CREATE TABLE plain (n int); CREATE TABLE untidy (n int);"""
UNTIDY = """CREATE FUNCTION litter() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
CREATE TEMP TABLE IF NOT EXISTS one (id int); PERFORM pg_advisory_lock(pg_backend_pid()); SET TimeZone = 'Asia/Tokyo';
SET IntervalStyle = postgres; LISTEN news; RETURN NEW; END$$;
CREATE TRIGGER litter BEFORE INSERT ON untidy FOR EACH ROW EXECUTE FUNCTION litter();
CREATE VIEW state AS SELECT pg_backend_pid() AS pid, current_setting('TimeZone') AS zone, '1 day'::interval::text AS day,
(SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()) AS locks,
(SELECT count(*) FROM pg_listening_channels()) AS channels"""
STATE = "SELECT * FROM state, one"
STAMPED = """CREATE TABLE noted (n int, clerk text DEFAULT current_setting('shop.clerk', true));
CREATE PROCEDURE note(n int) LANGUAGE sql AS 'INSERT INTO noted VALUES (n)';
CREATE TABLE heads (id serial PRIMARY KEY, n int); CREATE TABLE stamped (n int, head int REFERENCES heads);
CREATE VIEW shown AS SELECT * FROM stamped;
CREATE TABLE parted (n int) PARTITION BY LIST (n); CREATE TABLE part PARTITION OF parted DEFAULT;
CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN SET LOCAL shop.clerk = 'Ann'; RETURN NEW; END$$;
CREATE TRIGGER stamp BEFORE INSERT ON stamped FOR EACH ROW EXECUTE FUNCTION stamp();
CREATE TRIGGER stamp BEFORE INSERT ON part FOR EACH ROW EXECUTE FUNCTION stamp();"""
WAYS = ["direct", pytest.param("pooler", marks=pytest.mark.pgbouncer), pytest.param("odbc", marks=pytest.mark.psqlodbc)]


@pytest.fixture(scope="module")
def postgresql():
    with postgresql_server() as server:
        server.run(TABLES + STAMPED + UNTIDY)
        yield server


class Uses(AsyncExitStack):
    """The sources and targets of one bus."""

    def __init__(self, db, way="direct"):
        super().__init__()
        self.db = by_psqlodbc(db) if way == "odbc" else db
        if way == "pooler":
            self.db = self.enter_context(pgbouncer_server(db, "session"))
        self.services = FakeServices(secrets={"db": PASSWORD})

    async def open(self, name, component=TARGET, timeout=30.0, **options):
        context = make_context(self.services, name, timeout=timeout)
        (codec,) = [codec for codec in esb_codecs() if codec.name == "json"]
        opening = codec.open(options_of(codec, **{codec.main: "json"}), context)
        self.services.codecs["json"] = await self.enter_async_context(opening)
        given = options_of(component, sql=self.db.url, password="secret:db", **options)
        return await self.enter_async_context(component.open(given, context))


@pytest.mark.parametrize("way", WAYS)
async def test_nothing_of_a_trigger_passes_to_the_next_use(postgresql, way):
    """A function writes the row, so that esb does not see the trigger."""
    postgresql.run(
        "CREATE OR REPLACE FUNCTION hidden() RETURNS int LANGUAGE sql AS 'INSERT INTO untidy VALUES (1) RETURNING n'"
    )
    async with Uses(postgresql, way) as uses:
        reader = await uses.open("reader", statement=STATE)
        writer = await uses.open("writer", statement="INSERT INTO plain VALUES (:n + hidden())")
        before = await response(reader, {})
        await writer.deliver(delivery({"n": 1}))
        assert await response(reader, {}) == before
        assert uses.services.open_connections == (1 if way == "direct" else 2)


@pytest.mark.mariadb
async def test_nothing_passes_to_the_next_use_of_mariadb():
    with mariadb_server() as db:
        db.run(f"""{TABLES} CREATE TRIGGER litter BEFORE INSERT ON untidy FOR EACH ROW SET @seen = GET_LOCK('a', 0);
CREATE FUNCTION state() RETURNS text RETURN CONCAT_WS(' ', @seen, IS_FREE_LOCK('a'), @@autocommit, @@time_zone,
@@max_statement_time, @@tx_isolation, CONNECTION_ID())""")
        async with Uses(db) as uses:
            query = "SELECT state() AS state, COLLATION('ä') AS letters, 'ä€' AS text FROM one"
            reader = await uses.open("reader", statement=query, time_zone="server")
            writer = await uses.open("writer", table="untidy", time_zone="server")
            before = await response(reader, {})
            for _ in range(2):
                await writer.deliver(delivery({"n": 1}))
                assert await response(reader, {}) == before
            assert uses.services.open_connections == 1


@pytest.mark.parametrize(
    "options",
    [
        {"statement": "INSERT INTO untidy VALUES (1) RETURNING pg_backend_pid()", "connections": 1},
        {"statement": "SELECT pg_try_advisory_lock(-1), pg_backend_pid() FROM one"},
    ],
)
async def test_a_use_that_needs_its_session_keeps_it(postgresql, options):
    async with Uses(postgresql) as uses:
        (row,) = await response(await uses.open("owner", **options), {})
        await response(await uses.open("reader", statement=STATE), {})
        assert postgresql.run(f"SELECT locktype FROM pg_locks WHERE pid = {row['pg_backend_pid']}") == ["advisory"]


async def test_a_procedure_keeps_its_session_while_idle_and_in_a_full_pool(postgresql, monkeypatch):
    postgresql.run("CREATE PROCEDURE hold(n int) LANGUAGE sql AS 'SELECT pg_advisory_lock(n)'")
    monkeypatch.setattr(pooling, "IDLE_TIMEOUT_S", 0.2)
    async with Uses(postgresql) as uses:
        pools = await ServerPools.of(uses.services)
        procedure = await uses.open("procedure", statement="CALL hold(:n)")
        writer = await uses.open("writer", table="plain")
        other = await uses.open("other", statement="SELECT current_setting('TimeZone') FROM one")
        await procedure.deliver(delivery({"n": 4711}))
        await writer.deliver(delivery({"n": 1}))
        await until(lambda: uses.services.open_connections < 2)
        pools.set_sizes({"writer": 2})
        await writer.deliver(delivery({"n": 1}))
        await response(other, {})
        assert postgresql.run("SELECT locktype FROM pg_locks WHERE objid = 4711") == ["advisory"]


async def test_waiting_for_the_pool_does_not_use_up_the_timeout(postgresql):
    async with Uses(postgresql) as uses:
        pools = await ServerPools.of(uses.services)
        pools.set_sizes({"locked": 1})
        locked = await uses.open("locked", table="untidy")
        other = await uses.open("other", table="plain", timeout=1.5)
        application = await asyncpg.connect(postgresql.url, password=PASSWORD)
        await application.execute("BEGIN; LOCK untidy")
        both = asyncio.gather(locked.deliver(delivery({"n": 1})), other.deliver(delivery({"n": 1})))
        await be_slow(1.6)
        assert pools.figures()[0].waiting_uses == ("other",)
        await application.close()
        assert [receipt.note for receipt in await both] == ["1 row", "1 row"]


async def test_sources_have_a_connection_only_for_a_poll(postgresql):
    accept = FakeAccept()
    async with Uses(postgresql) as uses:
        pools = await ServerPools.of(uses.services)
        for number in range(1, 9):
            postgresql.run(f"CREATE TABLE outbox{number} AS SELECT 1 AS id")
            source = await uses.open(f"route.r{number}", SOURCE, table=f"outbox{number}", delete=True)
            uses.callback(asyncio.create_task(source.run(accept)).cancel)
            await until(lambda count=number: len(accept.taken) == count, "the row")
            await until(lambda: not any(pool.in_use for pool in pools.figures()), "the end of the poll")
        assert uses.services.open_connections == 1


async def test_sources_without_every_take_turns_on_a_connection(postgresql, monkeypatch):
    monkeypatch.setattr("esb.network.server_pool.POLL_PATIENCE_S", 5)
    postgresql.run("CREATE TABLE news AS SELECT 1 AS id")

    async def poll(source):
        async with source.connections.borrow() as loan:
            await loan.client.database.columns("news")

    async with Uses(postgresql) as uses:
        sources = [await uses.open(f"route.r{number}", SOURCE, table="news", delete=True) for number in range(8)]
        await asyncio.gather(*map(poll, sources))
        assert uses.services.open_connections == 1


async def test_a_lookup_counts_against_the_limit(postgresql, tmp_path):
    (tmp_path / "password").write_text(PASSWORD)
    config = f"""esb = 2
defaults.owner = "it@example.org"
secrets.erp = "file:password"
connection.erp = {{ sql = "{postgresql.url}", password = "secret:erp", pool_size = 1 }}
target.out = {{ connection = "erp", table = "plain" }}
route.rows = {{ from = {{ memory = "in" }}, to = ["out"] }}
lookup.names = {{ connection = "erp", sql = "SELECT 1 AS k, 2 AS v", key = "k", every = "1s" }}
"""
    application = await asyncpg.connect(postgresql.url, password=PASSWORD)
    await application.execute("BEGIN; LOCK plain")
    (tmp_path / "routes.toml").write_text(config)
    registry = load_plugins()
    async with open_bus(load(tmp_path / "routes.toml", registry), registry) as bus:
        figures = bus.services.pools.figures
        await until(lambda: "names" in bus.config.lookups, "the rows")
        await bus.inbound.inject("rows", Incoming(body=b'{"n": 1}'))
        await until(lambda: figures()[0].waiting_uses == ("lookup.names",), "the wait of the lookup")
        await application.close()
        await until(lambda: figures()[0].uses == ("target.out",), "the end of the reading")


async def test_a_kill_leaves_no_unknown_outcome_for_deliveries_that_wait_for_the_pool(postgresql, tmp_path):
    postgresql.run("CREATE TABLE locked (n int); CREATE TABLE patient (n int)")
    port = free_port()
    (tmp_path / "routes.toml").write_text(f"""esb = 2
bus.http = "127.0.0.1:{port}"
defaults.owner = "it@example.org"
secrets.erp = "env:ERP"
retry.patient.unknown = {{ as = "park" }}
connection.erp = {{ sql = "{postgresql.url}", password = "secret:erp", pool_size = 1 }}
target.locked = {{ connection = "erp", table = "locked" }}
target.patient = {{ connection = "erp", table = "patient" }}
route.locked = {{ from.http = "POST /locked", to = ["locked"] }}
route.patient = {{ from.http = "POST /patient", to = ["patient"] }}
""")
    application = await asyncpg.connect(postgresql.url, password=PASSWORD)
    await application.execute("BEGIN; LOCK locked")

    async def has_pool(**figures):
        _, status = await bus.ask("/status")
        return figures.items() <= status["pools"][0].items()

    async def count_outcomes():
        _, status = await bus.ask("/status")
        if any(target["waiting"] for target in status["targets"]):
            return None
        return {target["name"]: (target["delivered"], target["parked"]) for target in status["targets"]}

    async with BusProcess(tmp_path, env={"ERP": PASSWORD}).running() as bus, aiohttp.ClientSession() as session:
        for route in ("locked", "patient", "patient", "patient"):
            async with session.post(f"http://127.0.0.1:{port}/{route}", json={"n": 1}, raise_for_status=True):
                await until(partial(has_pool, in_use=1, waiting=int(route == "patient")))
        bus.kill()
        await application.close()
        bus.start()
        await bus.ready()
        await until(count_outcomes)
        assert await count_outcomes() == {"locked": (0, 1), "patient": (3, 0)}


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("options", [{"table": "noted"}, {"table": "stamped"}])
@pytest.mark.soak(ci_step=5)
async def test_more_targets_than_connections_need_no_further_login(postgresql, way, options):
    async with Uses(postgresql, way) as uses:
        pools = await ServerPools.of(uses.services)
        pools.set_sizes({"t0": 3})
        targets = [await uses.open(f"t{number}", **options) for number in range(5)]
        for target in targets:
            await target.deliver(delivery({"n": 1}))
        uses.services.secrets["db"] = "a login would fail"
        for target in targets * 2:
            await target.deliver(delivery({"n": 1}))
        assert uses.services.open_connections <= 3


@pytest.mark.parametrize(
    ("way", "options"),
    [
        ("direct", {"table": "stamped"}),
        ("direct", {"table": "parted"}),
        ("direct", {"table": "shown"}),
        ("direct", {"table": "heads", "lines": {"items": "stamped.head"}}),
        ("direct", {"statement": "INSERT INTO Stamped VALUES (:n)"}),
        ("direct", {"statement": "WITH new AS (INSERT INTO stamped VALUES (:n)) SELECT 1"}),
        pytest.param("odbc", {"table": "stamped"}, marks=pytest.mark.psqlodbc),
    ],
)
async def test_the_setting_of_a_trigger_stays_unknown_to_other_tables_in_a_full_pool(postgresql, way, options):
    postgresql.run("TRUNCATE noted")
    row = {"n": 1, "items": [{"n": 1}]} if "lines" in options else {"n": 1}
    async with Uses(postgresql, way) as uses:
        pools = await ServerPools.of(uses.services)
        pools.set_sizes({"other": 1})
        stamped = await uses.open("stamped", **options)
        other = await uses.open("other", table="noted")
        for _ in range(2):
            await stamped.deliver(delivery(row))
            await other.deliver(delivery({"n": 1}))
    assert postgresql.run("SELECT clerk FROM noted") == ["NULL", "NULL"]


@pytest.mark.mariadb
@pytest.mark.maodbc
async def test_the_variable_of_a_trigger_stays_unknown_to_other_tables_through_odbc():
    with mariadb_server() as db:
        db.run(f"""{TABLES} CREATE TRIGGER litter BEFORE INSERT ON untidy FOR EACH ROW SET @seen = 7;
CREATE TRIGGER note BEFORE INSERT ON plain FOR EACH ROW SET NEW.n = @seen""")
        async with Uses(by_odbc(db)) as uses:
            pools = await ServerPools.of(uses.services)
            pools.set_sizes({"plain": 1})
            for target in [await uses.open(table, table=table) for table in ("untidy", "plain")] * 2:
                await target.deliver(delivery({"n": 1}))
        assert db.run("SELECT n FROM plain") == ["NULL", "NULL"]


@pytest.mark.parametrize("way", ["direct", pytest.param("odbc", marks=pytest.mark.psqlodbc)])
async def test_the_setting_of_a_procedure_stays_unknown_to_another_in_a_full_pool(postgresql, way):
    postgresql.run("""TRUNCATE noted;
CREATE OR REPLACE PROCEDURE sign_in(n int) LANGUAGE sql AS $$SELECT set_config('shop.clerk', 'Ann', false)$$""")
    async with Uses(postgresql, way) as uses:
        pools = await ServerPools.of(uses.services)
        pools.set_sizes({"sign_in": 1})
        targets = [await uses.open(name, statement=f"CALL {name}(:n)") for name in ("sign_in", "note")]
        for target in targets * 2:
            await target.deliver(delivery({"n": 1}))
    assert postgresql.run("SELECT clerk FROM noted") == ["NULL", "NULL"]


async def test_tables_with_triggers_make_room_for_each_other_at_a_full_server(postgresql):
    postgresql.run(f"TRUNCATE stamped; CREATE USER few PASSWORD '{PASSWORD}' CONNECTION LIMIT 3 IN ROLE esb")
    limited = replace(postgresql, url=postgresql.url.replace("esb@", "few@"))
    async with Uses(limited) as uses:
        for number in range(4):
            target = await uses.open(f"t{number}", table="stamped")
            await target.deliver(delivery({"n": 1}))
    assert postgresql.run("SELECT count(*) FROM stamped") == ["4"]
