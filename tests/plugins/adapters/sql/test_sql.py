"""The source and the target `sql` against PostgreSQL, MariaDB, SQLite, and SQLite behind ODBC."""

import asyncio
import importlib.util
import json
import sqlite3
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any
from uuid import uuid4

import asyncpg
import pytest
from click.testing import CliRunner
from esb_plugins.adapters.sql import SOURCE, TARGET
from esb_plugins.adapters.sql.drivers.sqlite import sqlite_columns
from esb_plugins.adapters.sql.statements import PARAMETER, bind_names
from esb_plugins.formats.json import esb_codecs
from msgspec.structs import replace
from support.certificates import Authority
from support.fault_proxy import Proxy
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of, running
from support.ports import free_port
from support.servers.databases import PASSWORD, Server, mariadb_server, postgresql_server, sqlite_file
from support.waiting import until

from esb import (
    Busy,
    Delivery,
    Incoming,
    MaybeSent,
    OptionError,
    Receipt,
    Rejected,
    StoreError,
    Unauthorized,
    Unavailable,
)
from esb.admin.control_bus import create_control_bus
from esb.admin.monitoring.health import read_readiness
from esb.admin.store import source_positions
from esb.cli import esb
from esb.engine import standalone
from esb.features.cluster.nodes.leases import Leases, NodePlacement
from esb.plugin.extras import install_hint
from esb.testing.harness import Harness, open_harness

POSTGRESQL = pytest.param("postgresql", marks=pytest.mark.postgres)
MARIADB = pytest.param("mariadb", marks=pytest.mark.mariadb)
ODBC = pytest.param("odbc", marks=pytest.mark.odbc)
on_servers = pytest.mark.parametrize("db", [POSTGRESQL, MARIADB], indirect=True)
on_postgresql = pytest.mark.parametrize("db", [POSTGRESQL], indirect=True)
on_mariadb = pytest.mark.parametrize("db", [MARIADB], indirect=True)
on_sqlite = pytest.mark.parametrize("db", ["sqlite"], indirect=True)
on_all = pytest.mark.parametrize("db", [POSTGRESQL, MARIADB, "sqlite", ODBC], indirect=True)

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
safe_to_repeat = true
[secrets]
db = "env:SQL_PASSWORD"
[target.out]
{target}
[route.rows]
to = ["out"]
{steps}
[route.rows.from]
{source}
"""


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("tls"))


@pytest.fixture(scope="module")
def postgresql(authority: Authority) -> Iterator[Server]:
    with postgresql_server(authority.issue("postgresql")) as server:
        yield server


@pytest.fixture(scope="module")
def mariadb(authority: Authority) -> Iterator[Server]:
    with mariadb_server(authority.issue("mariadb")) as server:
        yield server


@pytest.fixture
def db(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Server:
    """A database without the tables `t` and `ids`."""
    monkeypatch.setenv("SQL_PASSWORD", PASSWORD)
    if request.param in ("sqlite", "odbc"):
        return sqlite_file(tmp_path / "shop.db", odbc=request.param == "odbc")
    server = request.getfixturevalue(request.param)
    server.run("DROP TABLE IF EXISTS ids; DROP TABLE IF EXISTS t")
    return server


def login(db: Server, **options: Any) -> dict[str, Any]:
    return {"sql": db.url, **({"password": "secret:db"} if db.port else {}), **options}


def as_toml(options: dict[str, Any]) -> str:
    return "\n".join(f"{key} = {json.dumps(value)}" for key, value in options.items())


# The source in a bus


@asynccontextmanager
async def reading(db: Server, steps: str = "", **options: Any) -> AsyncIterator[Harness]:
    """A bus whose source has polled once."""
    source = as_toml(login(db, **{"table": "t", "every": "10s", **options}))
    async with open_harness(CONFIG.format(target='memory = "out"', steps=steps, source=source), sources=True) as bus:
        await polled(bus)
        yield bus


async def polled(bus: Harness) -> None:
    """Returns when the source has ended its poll and sleeps for its 10 seconds."""
    due = bus.clock.now() + 10
    await until(lambda: any(at == due and not wake.done() for at, _, wake in bus.clock._sleepers), pause=0.005)
    await bus.settled()


async def poll(bus: Harness, times: int = 1) -> None:
    for _ in range(times):
        await bus.advance(10)
        await polled(bus)


def taken(bus: Harness, field: str = "id") -> list[Any]:
    return sorted(json.loads(body)[field] for body in bus.targets["out"].bodies)


def health(bus: Harness) -> str:
    found = bus.bus.services.healths["route.rows"]
    return f"{found.state} {found.reason}".strip()


async def restart(bus: Harness) -> None:
    """Opens the source anew, with nothing but its checkpoint."""
    await bus.advance(1)
    bus.bus.inbound.sources[0].changed.set()
    await polled(bus)


@pytest.mark.soak(ci_step=3)
@pytest.mark.slow
@on_all
async def test_a_growing_column_gives_each_row_once_with_equal_values_at_the_edge_of_a_page(db: Server) -> None:
    time = "datetime(6)" if db.kind == "mariadb" else "timestamp" if db.port else "text"
    rows = ", ".join(f"({n}, '2025-01-01 10:00:0{n // 6}.000001', 'a')" for n in range(1, 9))
    db.run(f"CREATE TABLE t (id int PRIMARY KEY, at {time}, state text); INSERT INTO t VALUES {rows}")
    async with reading(db, growing="at", page=2, overlap="15s") as bus:
        assert taken(bus) == [1, 2, 3, 4, 5, 6, 7, 8]
        db.run("INSERT INTO t VALUES (9, '2025-01-01 09:59:59', 'late')")
        await restart(bus)
        await poll(bus, 3)
        db.run("INSERT INTO t VALUES (0, '2025-01-01 10:00:01.000001', 'same'); UPDATE t SET state = 'b' WHERE id = 8")
        await restart(bus)
        await poll(bus)
        assert taken(bus) == [0, 1, 2, 3, 4, 5, 6, 7, 8, 8, 9]
        assert health(bus) == "up"


@pytest.mark.slow
@on_sqlite
async def test_a_table_that_may_be_filled_anew_leaves_the_bus_ready(db: Server) -> None:
    db.run("CREATE TABLE t (id integer PRIMARY KEY, note text); INSERT INTO t VALUES (1, 'a'), (2, 'a'), (3, 'a')")
    async with reading(db, growing="id") as bus:
        db.run("DELETE FROM t; INSERT INTO t VALUES (1, 'b'), (2, 'b'), (3, 'b')")
        await poll(bus, 2)
        readiness = await read_readiness(create_control_bus(bus.bus), {})
    assert readiness["state"] == "ready"
    assert [(item["code"], item["position_key"]) for item in readiness["problems"]] == [("D544", "id")]
    assert readiness["problems"][0]["remedies"][0]["command"].endswith(" --set id=VALUE")


@on_postgresql
async def test_a_late_commit_is_read_and_the_floor_follows_after_the_overlap(db: Server) -> None:
    db.run("CREATE TABLE t (id serial PRIMARY KEY, name text)")
    slow = await asyncpg.connect(db.url, password=PASSWORD)
    try:
        await slow.execute("BEGIN; INSERT INTO t (name) VALUES ('slow')")
        db.run("INSERT INTO t (name) VALUES ('fast')")
        async with reading(db, growing="id", overlap="25s") as bus:
            await poll(bus, 2)
            assert taken(bus) == [2]
            await slow.execute("COMMIT")
            await poll(bus)
            assert taken(bus) == [1, 2]
            db.run("UPDATE t SET name = 'changed'; INSERT INTO t VALUES (0, 'below the floor'), (3, 'new')")
            await restart(bus)
            assert taken(bus) == [0, 1, 2, 3]
    finally:
        await slow.close()


@pytest.mark.slow
@on_sqlite
async def test_rows_that_cannot_be_a_position_are_reported_and_hide_no_others(db: Server) -> None:
    db.run("CREATE TABLE t (id int, at text); INSERT INTO t VALUES (1, '2025-01-01'), (2, '2099-01-01')")
    async with reading(db, growing="at", overlap="0s") as bus:
        await poll(bus, 2)
        db.run("INSERT INTO t VALUES (3, '2025-01-02')")
        await poll(bus)
        assert (taken(bus), "in the future" in health(bus)) == ([1, 2, 3], True)
        db.run("UPDATE t SET at = NULL WHERE id = 2")
        await poll(bus)
        assert health(bus) == "degraded rows without a value in at or id are not read"
        db.run("INSERT INTO t VALUES (3, '2025-01-02')")
        await poll(bus)
        assert "two rows have the same at, id" in health(bus)


@on_sqlite
async def test_an_operator_sees_the_position_and_resets_it(db: Server) -> None:
    db.run("CREATE TABLE t (id int); INSERT INTO t VALUES (1), (2), (3), (10)")
    options = options_of(SOURCE, **login(db, table="t", growing="id", start=2))
    async with reading(db, growing="id", start=2) as bus:
        store = bus.bus.store
        assert taken(bus) == [2, 3, 10]
        checkpoint = await store.sources.checkpoint("route.rows")
        assert SOURCE.position(options, checkpoint, None) == {"id": "10"}
        reset = json.dumps({"id": "r", "at": 1, "values": {"id": "3"}}).encode()
        assert SOURCE.position(options, checkpoint, reset) == {"id": "3"}
        for wrong, output in ((b'"id": "x"', "a value such as 10"), (b'"at": "3"', 'no "at"')):
            with pytest.raises(ValueError, match=output):
                SOURCE.position(options, checkpoint, reset.replace(b'"id": "3"', wrong))
        with pytest.raises(ValueError, match=r"belongs to t\.id"):
            SOURCE.position(options_of(SOURCE, **login(db, table="u", growing="id")), checkpoint, None)
        await store.write(lambda transaction: source_positions.save_reset(transaction, "route.rows", reset))
        await restart(bus)
        await restart(bus)
        assert taken(bus) == [2, 3, 3, 10, 10]


@pytest.mark.slow
@on_all
@pytest.mark.soak(ci_step=4)
async def test_a_row_that_cannot_be_marked_holds_up_no_other_and_an_unmarked_row_is_sent_again(db: Server) -> None:
    db.run("CREATE TABLE t (id int PRIMARY KEY, sent int, shop int DEFAULT 7, CHECK (id <> 2 OR sent = 0))")
    db.run("INSERT INTO t (id, sent) VALUES (1, 0), (2, 0), (3, 0), (4, 0), (5, 0), (6, 1)")
    async with reading(db, where="sent = 0 -- new", mark="sent = 1", key=["shop", "id"], page=3) as bus:
        assert taken(bus) == [1, 3, 4, 5]
        assert db.run("SELECT id FROM t WHERE sent = 0") == ["2"]
        assert health(bus).startswith("degraded a row is not read")
        db.run("UPDATE t SET sent = 0 WHERE id = 5")
        await restart(bus)
        assert taken(bus) == [1, 3, 4, 5, 5]


@on_postgresql
@pytest.mark.parametrize("kind", ["bigint", "numeric", "text"])
async def test_a_page_is_marked_by_its_exact_keys(db: Server, kind: str) -> None:
    keys = [1, 2, 3, 2**63 - 2, 2**63 - 1]
    db.run(f"CREATE TABLE t (id {kind} PRIMARY KEY, sent int DEFAULT 0, CHECK (id <> '2' OR sent = 0))")
    db.run("INSERT INTO t VALUES " + ", ".join(f"('{key}')" for key in keys))
    async with reading(db, where="sent = 0", mark="sent = 1", page=3) as bus:
        assert list(map(int, taken(bus))) == [key for key in keys if key != 2]
        assert db.run("SELECT id FROM t WHERE sent = 0") == ["2"]


@on_sqlite
async def test_a_mark_without_effect_on_where_sends_nothing(db: Server) -> None:
    db.run("CREATE TABLE t (id int, sent int, done int); INSERT INTO t VALUES (1, 0, 0)")
    async with reading(db, where="sent = 0", mark="done = 1") as bus:
        assert "Check the options mark and where" in health(bus)
        assert (taken(bus), db.run("SELECT done FROM t")) == ([], ["0"])


@pytest.mark.slow
@on_all
async def test_an_outbox_is_emptied_and_a_bad_payload_is_quarantined(db: Server) -> None:
    db.run("CREATE TABLE t (id int PRIMARY KEY, kind text, body text)")
    row = """(1, 'order', '{"name": "Zoë"}')"""
    db.run(f"INSERT INTO t VALUES (0, 'order', '{{'), {row}")
    steps = 'do = [{ read = "json" }, { set = { "body.kind" = "source.row.kind" } }, { write = "json" }]'
    async with reading(db, steps, delete=True, payload="body") as bus:
        db.run(f"INSERT INTO t VALUES {row}")
        await poll(bus)
        assert [json.loads(body) for body in bus.targets["out"].bodies] == [{"name": "Zoë", "kind": "order"}] * 2
        assert db.run("SELECT id FROM t") == []
        states = await bus.bus.store.read(lambda store: store.execute("SELECT state FROM message").fetchall())
        assert states.count(("quarantined",)) == 1


@on_postgresql
async def test_a_notification_lets_the_source_read_at_once_also_after_a_new_connection(db: Server) -> None:
    db.run("CREATE TABLE t (id int)")
    async with reading(db, growing="id", listen="rows") as bus:
        db.run("INSERT INTO t VALUES (1); NOTIFY rows")
        await until(lambda: taken(bus) == [1])
        db.run("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'esb'")
        await until(lambda: health(bus).startswith("down"))
        db.run("INSERT INTO t VALUES (2); NOTIFY rows")
        await poll(bus)
        db.run("INSERT INTO t VALUES (3); NOTIFY rows")
        await until(lambda: taken(bus) == [1, 2, 3])


@on_postgresql
async def test_without_a_table_each_notification_is_a_message(db: Server) -> None:
    config = CONFIG.format(target='memory = "out"', steps="", source=as_toml(login(db, listen="News")))
    async with open_harness(config, sources=True) as bus:
        await polled(bus)
        db.run("SELECT pg_notify('News', 'one'); SELECT pg_notify('News', 'one')")
        await until(lambda: bus.targets["out"].bodies == [b"one", b"one"])


# The source and the target alone


@asynccontextmanager
async def opened(component: Any, db: Server, password: str = PASSWORD, **options: Any) -> AsyncIterator[Any]:
    (codec,) = [codec for codec in esb_codecs() if codec.name == "json"]
    services = FakeServices(secrets={"db": password})
    context = make_context(services, every=0.02)
    async with (
        codec.open(options_of(codec, **{codec.main: "json"}), context) as services.codecs["json"],
        component.open(options_of(component, **login(db, **options)), context) as one,
    ):
        yield one
    assert services.open_connections == 0


def delivery(body: Any, name: str = "") -> Delivery:
    content = body.encode() if isinstance(body, str) else json.dumps(body).encode()
    return Delivery(id=name or uuid4().hex, message_id="m", route="rows", target="out", content=content)


@on_all
@pytest.mark.soak(ci_step=4)
async def test_a_row_is_deleted_only_when_it_is_stored_and_keeps_its_id_until_then(db: Server) -> None:
    db.run("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")
    first, second = FakeAccept(), FakeAccept()
    offered: list[Incoming] = []

    async def hold(messages: Sequence[Incoming]) -> None:
        offered.extend(messages)
        await asyncio.Event().wait()

    first.many = hold
    async with opened(SOURCE, db, table="t", delete=True) as source, running(source, first):
        await until(lambda: offered)
        assert db.run("SELECT id FROM t") == ["1"]
    assert db.run("SELECT id FROM t") == ["1"]
    async with opened(SOURCE, db, table="t", delete=True) as source, running(source, second):
        await until(lambda: db.run("SELECT id FROM t") == [])
    assert [item.incoming.source_id for item in second.taken] == [offered[0].source_id]


@on_sqlite
async def test_rows_that_the_bus_refuses_for_now_stay_in_the_table(db: Server) -> None:
    db.run("CREATE TABLE t (id int); INSERT INTO t VALUES (1), (2), (3)")
    accept = FakeAccept([None, Busy("full"), StoreError("disk")])
    async with opened(SOURCE, db, table="t", delete=True) as source, running(source, accept):
        await until(lambda: db.run("SELECT id FROM t") == [])
    assert [json.loads(item.body)["id"] for item in accept.taken] == [1, 1, 2, 3]
    assert accept.taken[0].incoming.source_id == accept.taken[1].incoming.source_id


@on_sqlite
async def test_a_row_that_is_inserted_again_while_the_bus_is_busy_is_a_new_message(db: Server) -> None:
    db.run("CREATE TABLE t (id int); INSERT INTO t VALUES (1), (2)")
    accept = FakeAccept([None, Busy("full")])
    async with opened(SOURCE, db, table="t", delete=True, page=1) as source:
        wait = source._context.clock.sleep

        async def insert_again(seconds: float) -> None:
            if len(accept.taken) == 1:
                db.run("INSERT INTO t VALUES (1)")
            await wait(0.01)

        source._context.clock.sleep = insert_again
        async with running(source, accept):
            await until(lambda: len(accept.taken) == 3)
    assert sorted(json.loads(item.body)["id"] for item in accept.taken) == [1, 1, 2]
    assert len({item.incoming.source_id for item in accept.taken}) == 3


TYPES = {
    "postgresql": (
        "price numeric(30,10), at timestamptz, since timestamp, day date, clock time, ratio real, bytes bytea, "
        "doc jsonb, tags text[], span interval, ok boolean",
        '"price":12345678901234567890.1234567890,"at":"2025-03-01T10:00:00.123456Z","since":"2025-03-01T10:00:00",'
        '"day":"2025-03-01","clock":"00:00:01.5","ratio":0.1,"bytes":"AP8=","doc":{"a": 1.10},'
        '"tags":["a,\\"b\\\\",null],"span":"P1M","ok":true',
    ),
    "mariadb": (
        "price decimal(30,10), at timestamp(6), since datetime, day date, clock time(6), ratio float, bytes blob",
        '"price":12345678901234567890.1234567890,"at":"2025-03-01T10:00:00.123456Z","since":"2025-03-01T10:00:00",'
        '"day":"2025-03-01","clock":"00:00:01.500000","ratio":0.1,"bytes":"AP8="',
    ),
    "sqlite": (
        "price decimal(9,2), digits text, at datetime, big integer, bytes blob",
        '"price":1.25,"digits":"1.10","at":"2025-03-01T10:00:00.123456+01:00","big":9007199254740993,"bytes":"AP8="',
    ),
    "odbc": ("digits text, big integer, bytes blob", '"digits":"1.10","big":9007199254740993,"bytes":"AP8="'),
}


@on_all
async def test_values_are_written_and_read_exactly_and_text_stays_text(db: Server) -> None:
    columns, fields = TYPES[db.kind]
    db.run(f"CREATE TABLE t (id int, name varchar(80), {columns})")
    body = '{"id":1,"name":"O\'Neil \\\\ ? %s :x $1; -- Zoë 🙂",' + fields + "}"
    async with opened(TARGET, db, table="t") as target:
        await target.deliver(delivery(body))
    accept = FakeAccept()
    async with opened(SOURCE, db, query="SELECT * FROM t;", growing="id") as source, running(source, accept):
        await until(lambda: accept.taken)
    assert accept.taken[0].body.decode() == body


@on_servers
async def test_a_value_that_its_column_would_change_is_refused(db: Server) -> None:
    local = "datetime" if db.kind == "mariadb" else "timestamp(0)"
    db.run(f"CREATE TABLE t (n int, price numeric(9,2), at {local}, day date, name varchar(3))")
    wrong = [{"n": 1.5}, {"n": 2**40}, {"price": 1.005}, {"price": "1,5"}, {"at": "2025-03-01T10:00:00.5"}]
    wrong += [{"at": "01/02/2025"}, {"day": "2025-03-01T10:00:00"}, {"name": "long"}, {"name": "a", "NAME": "b"}]
    wrong += [{"price": -0.001}, {"price": 1e-7}, {"price": 1.5e-7}]
    right = '{"N": 2.0, "price": 1.500, "at": "2025-03-01T10:00:00.000+01:00", "name": 1.0}'
    async with opened(TARGET, db, table="t") as target:
        results = await target.deliver_many([*map(delivery, wrong), delivery(right)])
    assert [type(result) for result in results] == [Rejected] * len(wrong) + [Receipt]
    assert db.run("SELECT n, price, at, name FROM t") == ["2|1.50|2025-03-01 09:00:00|1.0"]


@on_postgresql
async def test_the_elements_of_an_array_are_as_exact_as_other_values(db: Server) -> None:
    db.run("CREATE TABLE t (price numeric(9,2), prices numeric(9,2)[], times timestamp[], texts text[])")
    async with opened(TARGET, db, table="t") as target:
        await target.deliver(delivery({"times": ["2025-03-01T10:00:00+01:00"], "texts": [{"a": True}]}))
        with pytest.raises(Rejected, match=r"would round it$"):
            await target.deliver(delivery({"prices": [1, 1.005]}))
        with pytest.raises(Rejected, match=r"would round it.* write round\(body\.price, 2\)"):
            await target.deliver(delivery({"price": "14.6775"}))
    assert db.run("SELECT times[1], texts[1] FROM t") == ['2025-03-01 09:00:00|{"a":true}']


@on_mariadb
async def test_mariadb_takes_many_rows_exactly_and_refuses_one_that_would_end_the_connection(db: Server) -> None:
    db.run("CREATE TABLE t (id int, big decimal(30,0), price decimal(9,2), at datetime(6), note longtext, flag bit)")
    row = '{"id":%d,"big":%d,"price":%s,"at":"2025-03-01T10:00:00.000001","note":null,"flag":1}'
    alike, mixed = (
        [row % (1, 10**25, "1.10"), row % (2, 10**26, "2.20")],
        [row % (3, 10**25, "1.10"), row % (4, 7, "0.01")],
    )
    async with opened(TARGET, db, table="t") as target:
        for rows in (alike, mixed):
            await target.deliver(delivery(f"[{','.join(rows)}]".replace("null", '"ü"', rows is alike)))
        with pytest.raises(Rejected, match="max_allowed_packet"):
            await target.deliver(delivery({"note": "x" * 17 * 2**20}))
    db.run("UPDATE t SET note = NULL WHERE note = 'ü' AND id = 1; INSERT INTO t (id, at) VALUES (5, '0000-00-00')")
    accept = FakeAccept()
    async with opened(SOURCE, db, table="t", delete=True) as source, running(source, accept):
        await until(lambda: len(accept.taken) == 5)
    assert [item.body.decode() for item in accept.taken[:4]] == alike + mixed
    assert json.loads(accept.taken[4].body)["at"] == "0000-00-00 00:00:00"


@on_sqlite
async def test_sqlite_refuses_digits_that_it_would_lose(db: Server) -> None:
    db.run("CREATE TABLE t (price decimal(30,10))")
    async with opened(TARGET, db, table="t") as target:
        with pytest.raises(Rejected, match="A TEXT column keeps all"):
            await target.deliver(delivery('{"price": 12345678901234567890.12}'))


@on_all
async def test_a_bad_delivery_of_a_batch_holds_up_no_other_and_a_repeat_writes_nothing(db: Server) -> None:
    db.run("CREATE TABLE t (n int NOT NULL CHECK (n > 0), delivery varchar(80) UNIQUE)")
    bodies = [
        {"n": 1},
        [{"n": 2}, {"n": -1}],
        {"n": 3, "colour": "red"},
        {"rows": [{"n": 4}, {"n": 5}]},
        "<n/>",
        {"n": 6},
    ]
    batch = [delivery(body, f"d{number}") for number, body in enumerate(bodies)]
    async with opened(TARGET, db, table="t", id_column="delivery") as target:
        results = await target.deliver_many(batch)
        assert [type(result) for result in results] == [Receipt, Rejected, Rejected, Receipt, Rejected, Receipt]
        assert "no column 'colour'" in str(results[2])
        db.run("ALTER TABLE t ADD colour text")
        results = await target.deliver_many(batch)
    assert [results[n].note for n in (0, 2, 3)] == [
        "the database has it already",
        "1 row",
        "the database has it already",
    ]
    assert db.run("SELECT n, delivery FROM t ORDER BY n") == ["1|d0", "3|d2", "4|d3", "5|d3/2", "6|d5"]


@pytest.mark.slow
@on_sqlite
@pytest.mark.parametrize(
    "bodies",
    [
        ['{"n":[1', '2]},{"n":3}'],
        ['{"n":1},{"n":2}'],
        ['{"n":1,"n":2}'],
        ['{"n":"\\ud800"}'],
        [""],
        ["7"],
        ["[" * 5000 + "]" * 5000],
    ],
    ids=["halves", "two", "key twice", "surrogate", "empty", "number", "deep"],
)
async def test_each_body_of_a_batch_is_checked_as_if_it_were_alone(db: Server, bodies: list[str]) -> None:
    db.run("CREATE TABLE t (n text, m text)")
    async with opened(TARGET, db, table="t") as target:
        for good in ('{"n":"a","m":"b"}', '\ufeff{"m":"b","n":"a"}'):
            *results, last = await target.deliver_many([*map(delivery, bodies), delivery(good)])
            alone = [(await target.deliver_many([delivery(body)]))[0] for body in bodies]
            assert [(type(item), str(item)) for item in results] == [(Rejected, str(item)) for item in alone]
            assert isinstance(last, Receipt)
    assert db.run("SELECT n, m FROM t") == ["a|b"] * 2


@on_sqlite
@pytest.mark.parametrize(
    ("rest", "is_unique"),
    [
        (" UNIQUE)", True),
        ("); CREATE UNIQUE INDEX i ON t (id)", True),
        (" UNIQUE ON CONFLICT REPLACE)", False),
        (", UNIQUE (id, n))", False),
        ("); CREATE INDEX i ON t (id)", False),
        ("); CREATE UNIQUE INDEX i ON t (id) WHERE n > 5", False),
        ("); CREATE UNIQUE INDEX i ON t (id, n + 1)", False),
    ],
)
async def test_sqlite_recognises_a_repeat_with_any_index(db: Server, rest: str, is_unique: bool) -> None:
    db.run(f"CREATE TABLE t (n int, id text{rest}")
    async with opened(TARGET, db, table="T", id_column="id") as target:
        notes = [(await target.deliver(delivery({"n": number}, "d1"))).note for number in (1, 2)]
    assert (notes, db.run("SELECT n FROM t")) == (["1 row", "the database has it already"], ["1"])
    with closing(sqlite3.connect(db.file)) as file:
        assert [column.is_unique for column in sqlite_columns(file, "`T`")] == [False, is_unique]


@pytest.mark.parametrize("body", [[], {"n": 2}, {"n": 2, "added": 3}], ids=["no row", "row", "new column"])
@on_servers
async def test_no_delivery_fails_for_a_connection_that_ended_while_idle(db: Server, body: Any) -> None:
    db.run("CREATE TABLE t (n int)")
    async with Proxy(db.port).serving() as proxy:
        url = db.url.replace(str(db.port), str(proxy.port))
        async with opened(TARGET, db, sql=url, table="t") as target:
            await target.deliver(delivery({"n": 1}))
            db.run("ALTER TABLE t ADD added int")  # would wait for a transaction that is left open
            proxy.cut()
            await target.deliver(delivery(body))
    assert db.run("SELECT n FROM t ORDER BY n") == (["1", "2"] if body else ["1"])


@on_postgresql
async def test_the_batch_of_a_bus_is_one_transaction(db: Server) -> None:
    db.run("CREATE TABLE t (n int, id text PRIMARY KEY, transaction bigint DEFAULT txid_current())")
    target = as_toml(login(db, table="t", id_column="id")) + '\nbatch = { count = 5, wait = "1m" }'
    async with open_harness(CONFIG.format(target=target, steps="", source='memory = "in"'), real=["out"]) as bus:
        for number in range(5):
            await bus.send("rows", json.dumps({"n": number}))
        await until(lambda: db.run("SELECT count(*), count(DISTINCT transaction) FROM t") == ["5|1"])


@on_all
@pytest.mark.soak(ci_step=4)
async def test_a_day_is_stored_as_that_day_on_a_bus_east_of_utc(db: Server) -> None:
    db.run("CREATE TABLE t (due date, note varchar(30))")
    day = 'addDays(date(body.day, "%d.%m.%Y"), 1)'
    steps = (
        f"""do = [{{ read = "json" }}, {{ map = "m" }}, {{ write = "json" }}]\n[map.m]\ndue = '{day}'\nnote = '{day}'"""
    )
    config = CONFIG.format(target=as_toml(login(db, table="t")), steps=steps, source='memory = "in"')
    config = config.replace("esb = 2", 'esb = 2\n[bus]\ntime_zone = "Europe/Berlin"')
    async with open_harness(config, real=["out"]) as bus:
        await bus.send("rows", '{"day": "31.12.2026"}')
        await until(lambda: db.run("SELECT count(*) FROM t") == ["1"])
    assert db.run("SELECT due FROM t") == db.run("SELECT note FROM t") == ["2027-01-01"]


@on_all
async def test_an_upsert_changes_only_the_row_of_its_key(db: Server) -> None:
    db.run("CREATE TABLE t (sku varchar(9) PRIMARY KEY, code int UNIQUE, n int); INSERT INTO t VALUES ('a', 1, 1)")
    rows = [
        {"sku": "a", "n": 2},
        {"sku": "b", "n": 3, "note": 1},
        {"sku": "b", "n": 4},
        {"sku": "c", "code": 1},
        {"n": 5},
    ]
    async with opened(TARGET, db, table="t", upsert="sku", ignore=["note"]) as target:
        results = await target.deliver_many([delivery(row) for row in rows])
    assert [type(result) for result in results] == [Receipt] * 3 + [Rejected] * 2
    assert db.run("SELECT * FROM t ORDER BY sku") == ["a|1|2", "b|NULL|4"]


@on_all
async def test_a_statement_with_a_table_of_ids_takes_effect_once(db: Server) -> None:
    db.run("CREATE TABLE t (sku text, n int, note text); CREATE TABLE ids (id varchar(80) PRIMARY KEY)")
    db.run("INSERT INTO t VALUES ('a', 10, '')")
    statement = "UPDATE t SET n = n - :n, note = ':x ?' /* :y */ WHERE sku = :sku"
    async with opened(TARGET, db, statement=statement, id_table="ids", id_column="id", no_row="accept") as target:
        for _ in range(2):
            await target.deliver(delivery({"sku": "a", "n": 3}, "d1"))
        assert "changed nothing" in (await target.deliver(delivery({"sku": "b", "n": 3}, "d2"))).note
        for row, output in (
            ({"sku": "a"}, "no field n"),
            ({"sku": "a", "n": 1, "x": 1}, "no parameter for the field 'x'"),
        ):
            with pytest.raises(Rejected, match=output):
                await target.deliver(delivery(row))
    assert db.run("SELECT * FROM t") + db.run("SELECT id FROM ids ORDER BY id") == ["a|7|:x ?", "d1", "d2"]


PROCEDURES = {
    "postgresql": """CREATE PROCEDURE book(id text, price numeric) LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO t VALUES (id, price); IF price < 0 THEN RAISE 'no credit'; END IF; END $$""",
    "mariadb": """DELIMITER //\nCREATE PROCEDURE book(id text, price decimal(9,2)) BEGIN INSERT INTO t VALUES (id, price);
        SELECT 1; IF price < 0 THEN SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'no credit'; END IF; END //""",
}


@on_servers
async def test_a_procedure_gets_its_arguments_and_can_refuse(db: Server) -> None:
    db.run("CREATE TABLE t (id text, price numeric(9,2));\n" + PROCEDURES[db.kind])
    async with opened(TARGET, db, procedure="book", arguments=["delivery_id", "price"]) as target:
        refused, _ = await target.deliver_many([delivery({"price": -1}), delivery('{"price": 1.10}', "d1")])
    assert isinstance(refused, Rejected) and "no credit" in str(refused)
    assert db.run("SELECT * FROM t") == ["d1|1.10"]


@on_servers
async def test_a_connection_that_ends_while_idle_is_replaced_and_one_that_ends_in_the_commit_is_unknown(
    db: Server,
) -> None:
    db.run("CREATE TABLE t (n int, id varchar(80))")
    async with Proxy(db.port).serving() as proxy:
        url = db.url.replace(str(db.port), str(proxy.port))
        async with opened(TARGET, db, sql=url, table="t", id_column="id") as target:
            await target.deliver(delivery({"n": 1}))
            proxy.cut()
            second = delivery({"n": 2})
            await target.deliver(second)
            third = delivery({"n": 3})
            sending = asyncio.ensure_future(target.deliver(third))
            await asyncio.sleep(0)
            while third.exchange.is_unsent:
                await asyncio.sleep(0)
            proxy.deaf = True
            await until(lambda: len(db.run("SELECT n FROM t")) == 3)
            proxy.cut()
            with pytest.raises(MaybeSent):
                await sending
            proxy.deaf = False
            await target.deliver(third)
    assert db.run("SELECT n FROM t ORDER BY n") == ["1", "2", "3"]


@on_servers
async def test_the_login_the_certificate_and_the_table_are_checked(
    db: Server, authority: Authority, tmp_path: Path
) -> None:
    db.run("CREATE TABLE t (n int)")
    async with opened(TARGET, db, table="t", tls={"ca": str(authority.cert)}) as target:
        await target.deliver(delivery({"n": 1}))
    for options, error, output in (
        ({"password": "wrong"}, Unauthorized, "refuses the user"),
        ({"tls": {"ca": str(Authority(tmp_path).cert)}}, Unavailable, "is not trusted"),
        ({"sql": db.url.replace(str(db.port), str(free_port()))}, Unavailable, "cannot be reached"),
        ({"table": "missing"}, Unavailable, "missing"),
    ):
        async with opened(TARGET, db, **{"table": "t", **options}) as target:
            with pytest.raises(error, match=output):
                await target.deliver(delivery({"n": 2}))
    context = make_context(FakeServices(secrets={"db": PASSWORD}))
    assert await TARGET.probe(options_of(TARGET, **login(db, table="t")), context) == "connected; t has 1 columns"


@on_mariadb
async def test_a_table_without_transactions_is_refused(db: Server) -> None:
    db.run("CREATE TABLE t (id int) ENGINE MyISAM; INSERT INTO t VALUES (1)")
    async with reading(db, delete=True) as bus:
        assert "has no transactions" in health(bus)
    assert db.run("SELECT id FROM t") == ["1"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "waits"),
    [
        ('sql = "sqlite:///a.db"\ntable = "t"\ngrowing = "id"', True),
        ('sql = "sqlite:///a.db"\ntable = "t"\ndelete = true', False),
        ('poll = "GET http://127.0.0.1/orders"', True),
        ('sql = "sqlite:///a.db"\nquery = "SELECT 1"\nexport = { cron = "0 2 * * *" }', True),
        ('timer = "t"\ncron = "0 2 * * *"', True),
    ],
    ids=["growing", "delete", "poll", "export", "timer"],
)
async def test_a_source_whose_node_keeps_its_position_is_not_taken_over_without_the_broker(
    source: str, waits: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked = []
    monkeypatch.setenv("SQL_PASSWORD", PASSWORD)

    @asynccontextmanager
    async def lease(self: Leases, name: str, *, can_wait: bool = False, **_: bool) -> AsyncIterator[None]:
        asked.append(can_wait)
        yield await asyncio.Future()  # another node has it

    monkeypatch.setattr(Leases, "lease", lease)
    placement = NodePlacement(standalone.LocalPlacement(), Leases(None, None, None))
    monkeypatch.setattr(standalone, "LocalPlacement", lambda: placement)
    async with open_harness(CONFIG.format(target='memory = "out"', steps="", source=source), sources=True):
        await until(lambda: asked)
    assert asked == [waits]


# The configuration


@pytest.mark.parametrize(
    ("url", "module", "extra"),
    [("postgresql://a@b/c", "asyncpg", "postgres"), ("mariadb://a@b/c", "asyncmy", "mariadb"), ("odbc:DSN=a", "pyodbc", "odbc")],
)  # fmt: skip
def test_check_names_the_extra_of_the_scheme(
    url: str, module: str, extra: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    find, file = importlib.util.find_spec, tmp_path / "routes.toml"
    monkeypatch.setenv("SQL_PASSWORD", PASSWORD)
    monkeypatch.setattr(importlib.util, "find_spec", lambda name: None if name == module else find(name))
    text = CONFIG.format(target='sql = "URL"\ntable = "t"', steps="", source='memory = "in"')
    file.write_text(text.replace("URL", "sqlite:///a.db"))
    assert CliRunner().invoke(esb, ["check", "-f", str(file)]).exit_code == 0
    file.write_text(text.replace("URL", url))
    result = CliRunner().invoke(esb, ["check", "-f", str(file)])
    assert (
        result.exit_code != 0 and f"pip install '{module}>=" in result.output and install_hint(extra) in result.output
    )


@pytest.mark.parametrize(
    ("component", "options", "output"),
    [
        (TARGET, {"sql": "postgresql://a:hidden@b/c"}, "has a password"),
        (TARGET, {"sql": "odbc:DSN=a; PWD=hidden"}, "has a password"),
        (TARGET, {"sql": "mariadb://a@b/c?password=hidden"}, "no parameters"),
        (TARGET, {"sql": "oracle://a:hidden@b/c"}, "not the address"),
        (TARGET, {"statement": "DELETE FROM t"}, "exclude each other"),
        (TARGET, {"id_table": "ids"}, "needs id_column"),
        (SOURCE, {}, "one of growing, mark, delete"),
        (SOURCE, {"mark": "sent = 1"}, "mark needs where"),
        (SOURCE, {"table": None, "query": "SELECT 1", "mark": "sent = 1"}, "query needs growing or export"),
        (SOURCE, {"growing": "id", "where": "id > :last"}, "takes no parameters"),
        (SOURCE, {"delete": True, "listen": "rows"}, "only PostgreSQL"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_wrong_options_are_refused_without_their_password(component: Any, options: dict[str, Any], output: str) -> None:
    with pytest.raises(OptionError, match=output) as caught:
        component.check(options_of(component, **{"sql": "sqlite:///a.db", "table": "t", **options}))
    assert "hidden" not in repr(caught.value.problems)


def test_a_name_in_a_cast_a_text_or_a_comment_is_no_parameter() -> None:
    text = r"""SELECT :a::int, 'it''s :b', E'\':c', "x:d", $f$ :e $f$, list[1:n] -- :f""" + "\n, :größe"
    assert bind_names(text, "postgresql") == (
        text.replace(":a", PARAMETER).replace(":größe", PARAMETER),
        ("a", "größe"),
    )


# Responses


async def asked(target: Any, body: Any, name: str = "") -> tuple[int, bytes]:
    receipt = await target.deliver(replace(delivery(json.dumps(body), name), wants_response=True))
    return receipt.reply.status, receipt.reply.body


PEOPLE = "CREATE TABLE t (id int, ward text, name text); INSERT INTO t VALUES (1, 'a', 'O''Neil'), (2, 'b', NULL), (3, 'b', '')"
IDS = "CREATE TABLE ids (id varchar(200) PRIMARY KEY, response text)"
ONCE = {"id_table": "ids", "id_column": "id", "response_column": "response"}
SERIAL = {"postgresql": "serial", "mariadb": "int AUTO_INCREMENT", "sqlite": "integer", "odbc": "integer"}


@on_all
async def test_a_query_responds_with_a_list_however_many_rows_it_finds(db: Server) -> None:
    db.run(PEOPLE)
    query = """SELECT id AS "1st", name FROM t WHERE ward = :ward OR name = :ward ORDER BY id DESC; -- by ward"""
    async with opened(TARGET, db, statement=query) as target:
        assert await asked(target, "b") == (200, b'[{"1st":3,"name":""},{"1st":2,"name":null}]')
        assert await asked(target, {"ward": "O'Neil"}) == (200, b"""[{"1st":1,"name":"O'Neil"}]""")
        assert await asked(target, "x' OR '1' = '1", "same") == (200, b"[]")
        db.run("INSERT INTO t VALUES (4, 'c', 'new')")
        assert await asked(target, "c", "same") == (200, b'[{"1st":4,"name":"new"}]'), "a query is never a repeat"


@on_all
async def test_a_query_for_one_row_responds_with_it_and_refuses_a_second(db: Server) -> None:
    db.run(PEOPLE)
    async with opened(TARGET, db, statement="SELECT id FROM t WHERE ward = :ward", rows="one") as target:
        assert [await asked(target, "a"), await asked(target, "z")] == [(200, b'{"id":1}'), (404, b"null")]
        with pytest.raises(Rejected, match="more than one row"):
            await asked(target, "b")


@on_all
async def test_a_query_gives_the_values_that_the_source_gives(db: Server) -> None:
    columns, fields = TYPES[db.kind]
    db.run(f"CREATE TABLE t (id int, {columns})")
    async with opened(TARGET, db, table="t") as target:
        await target.deliver(delivery(f'{{"id":1,{fields}}}'))
    async with opened(TARGET, db, statement="SELECT * FROM t WHERE id = :id") as target:
        assert await asked(target, 1) == (200, f'[{{"id":1,{fields}}}]'.encode())


@on_all
@pytest.mark.parametrize(
    ("query", "request_body", "reason"),
    [
        ("SELECT id FROM t WHERE id > :id", 0, "more than 2 rows"),
        ("SELECT id, ward AS id FROM t WHERE id = :id", 1, "two columns named id"),
        ("SELECT id FROM t WHERE ward IN (:ward)", {"ward": ["a", "b"]}, "the field ward is a list or a map"),
        ("SELECT id FROM t WHERE id = :id AND ward = :ward", 1, "there are the parameters id, ward"),
    ],
)
async def test_a_query_never_responds_with_a_part_of_its_result(
    db: Server, query: str, request_body: Any, reason: str
) -> None:
    db.run(PEOPLE)
    async with opened(TARGET, db, statement=query, rows=2) as target:
        with pytest.raises(Rejected, match=reason):
            await asked(target, request_body)


@on_sqlite
async def test_a_query_of_sqlite_takes_no_write_lock(db: Server) -> None:
    db.run(PEOPLE)
    with closing(sqlite3.connect(db.file)) as other:
        other.execute("BEGIN IMMEDIATE")
        async with opened(TARGET, db, statement="SELECT count(*) AS n FROM t") as target:
            assert await asked(target, "any") == (200, b'[{"n":3}]')


@on_postgresql
async def test_a_query_needs_no_right_to_write(db: Server) -> None:
    db.run(f"{PEOPLE}; DROP ROLE IF EXISTS guest; CREATE ROLE guest LOGIN PASSWORD '{PASSWORD}'")
    db.run("GRANT SELECT ON t TO guest; ALTER ROLE guest SET default_transaction_read_only = on")
    query = "WITH found AS (SELECT id::text FROM t WHERE id = ANY(:ids)) SELECT * FROM found"
    async with opened(TARGET, db, sql=db.url.replace("//esb@", "//guest@"), statement=query) as target:
        assert await asked(target, {"ids": [1, 3]}) == (200, b'[{"id":"1"},{"id":"3"}]')


@on_all
async def test_an_insert_takes_effect_once_and_a_repeat_gets_the_same_rows(db: Server) -> None:
    db.run(f"CREATE TABLE t (id {SERIAL[db.kind]} PRIMARY KEY, name varchar(9) UNIQUE); {IDS}")
    insert = "INSERT INTO t (name) VALUES (:name) RETURNING id, name"
    if db.kind == "odbc":  # its driver returns rows only for a statement that begins like a query
        async with opened(TARGET, db, statement=insert, **ONCE) as target:
            with pytest.raises(Rejected, match="gives no rows at all"):
                await asked(target, "Zoë", "d1")
        insert = f"WITH unused AS (SELECT 1) {insert}"
    async with opened(TARGET, db, statement=insert, **ONCE) as target:
        for _ in range(2):
            assert await asked(target, "Zoë", "d1") == (200, '[{"id":1,"name":"Zoë"}]'.encode())
        with pytest.raises(Rejected, match="refuses the row"):
            await asked(target, "Zoë", "d2")
    assert db.run("SELECT id FROM t") + db.run("SELECT id FROM ids") == ["1", "d1"]


@on_sqlite
async def test_a_change_whose_rows_are_too_many_is_undone_and_needs_no_limit_when_nobody_asks(db: Server) -> None:
    db.run(PEOPLE)
    async with opened(TARGET, db, statement="DELETE FROM t WHERE id > :id RETURNING id", rows="one") as target:
        with pytest.raises(Rejected, match="more than one row"):
            await asked(target, 0)
        assert db.run("SELECT count(*) FROM t") == ["3"]
        assert (await target.deliver(delivery({"id": 0}))).reply is None
    assert db.run("SELECT count(*) FROM t") == ["0"]


@on_servers
async def test_the_rows_of_an_insert_survive_a_connection_that_ends_in_the_commit(db: Server) -> None:
    db.run(f"CREATE TABLE t (id {SERIAL[db.kind]} PRIMARY KEY, n int); {IDS}")
    async with Proxy(db.port).serving() as proxy:
        url = db.url.replace(str(db.port), str(proxy.port))
        statement = "INSERT INTO t (n) VALUES (:n) RETURNING id"
        async with opened(TARGET, db, sql=url, statement=statement, **ONCE) as target:
            await asked(target, 1)
            async with target.connections.borrow() as loan:
                database = loan.client.database
            commit = database.commit

            async def commit_unheard() -> None:
                proxy.deaf = True
                await commit()

            database.commit = commit_unheard
            sending = asyncio.ensure_future(asked(target, 2, "d2"))
            await until(lambda: len(db.run("SELECT id FROM t")) == 2)
            proxy.cut()
            with pytest.raises(MaybeSent):
                await sending
            proxy.deaf = False
            assert await asked(target, 2, "d2") == (200, b'[{"id":2}]')
    assert db.run("SELECT n FROM t ORDER BY id") == ["1", "2"]


@on_mariadb
async def test_a_procedure_responds_with_its_first_result_unless_an_error_follows(db: Server) -> None:
    db.run("DROP PROCEDURE IF EXISTS book; CREATE TABLE t (id text, price numeric(9,2));\n" + PROCEDURES[db.kind])
    async with opened(TARGET, db, procedure="book", arguments=["delivery_id", "price"], rows="one") as target:
        with pytest.raises(Rejected, match="no credit"):
            await asked(target, -1)
        assert await asked(target, 2, "d1") == (200, b'{"1":1}')
    assert db.run("SELECT * FROM t; DROP PROCEDURE book") == ["d1|2.00"]


@on_mariadb
@pytest.mark.parametrize("month", ["01", "07"])
@pytest.mark.parametrize("kind", ["timestamp", "datetime"])
async def test_a_start_has_the_offset_of_its_own_day(db: Server, month: str, kind: str) -> None:
    offset, day = {"01": "+01:00", "07": "+02:00"}[month], f"2020-{month}-15"
    rows = f"(1, '{day} 09:30:00'), (2, '{day} 10:30:00')"
    db.run(f"SET time_zone = '{offset}'; CREATE TABLE t (id int, at {kind} NULL); INSERT INTO t VALUES {rows}")
    async with reading(db, growing="at", start=f"{day} 10:00:00{offset}", time_zone="Europe/Berlin") as bus:
        assert taken(bus) == [2]
