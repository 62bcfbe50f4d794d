"""A head and its lines are written together, a query becomes one whole file, and a result ends at its limit. Against
PostgreSQL, MariaDB and SQLite."""

import asyncio
import json
import re
import tracemalloc
from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.adapters.sql import responses
from esb_plugins.adapters.sql.reading import export
from msgspec.structs import replace
from support.bus_process import BusProcess
from support.interchanges import control
from support.servers.databases import PASSWORD, Server, mariadb_server, pgbouncer_server, postgresql_server
from support.servers.sshd import running_sshd
from support.shop_database import read_rows
from support.small_configs import registry, written
from support.sql_drivers import MARKS, ODBC_MARKS, OWN_MARKS, chosen_database
from support.sql_targets import delivery, opened, outcomes, response
from support.waiting import until

from esb import Rejected, Unavailable
from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import find_endpoint
from esb.admin.monitoring.health import list_problems
from esb.admin.operation.sources import reset_source, run_source
from esb.admin.request_parsing import BadRequest
from esb.admin.store.source_positions import save_reset
from esb.cli import main
from esb.config.loader import load
from esb.engine.ingress.stored_problems import read_problems
from esb.engine.store.reader import query_store
from esb.features.sql_lookups import queries as lookup_queries
from esb.testing.harness import Harness, open_config_harness

pytestmark = pytest.mark.slow

GENERATED = {"postgresql": "serial", "mariadb": "integer AUTO_INCREMENT", "sqlite": "integer"}
LINES = {"table": "orders", "lines": {"lines": "items.order_id"}}
ALL_LINES = "SELECT number, sku FROM orders LEFT JOIN items ON order_id = id ORDER BY number, sku"


def on(*names: str) -> Any:
    return pytest.mark.parametrize("db", [pytest.param(name, marks=MARKS[name]) for name in names], indirect=True)


on_all = on(*MARKS)


@pytest.fixture(scope="module")
def postgresql() -> Iterator[Server]:
    with postgresql_server() as server:
        yield server


@pytest.fixture(scope="module")
def mariadb() -> Iterator[Server]:
    with mariadb_server() as server:
        yield server


@pytest.fixture
def db(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Server:
    monkeypatch.setenv("DB_PASSWORD", PASSWORD)
    server = chosen_database(request, tmp_path)
    server.run("".join(f"DROP TABLE IF EXISTS {table};" for table in ("items", "notes", "orders", "ids", "t")))
    return server


# A head and its lines.


def create_orders(db: Server, key: str = ", FOREIGN KEY (order_id) REFERENCES orders (id)") -> None:
    db.run(f"""CREATE TABLE orders (id {GENERATED[db.kind]} PRIMARY KEY, number varchar(9) UNIQUE, did varchar(99) UNIQUE);
        CREATE TABLE items (order_id integer, sku varchar(9) CHECK (sku <> 'bad'), price decimal(9,2){key});
        CREATE TABLE ids (id varchar(99) PRIMARY KEY)""")


def order(number: str, *skus: str) -> dict[str, Any]:
    return {"number": number, "lines": [{"sku": sku} for sku in skus]}


@on_all
@pytest.mark.parametrize("key", [{}, {"key": ""}], ids=["foreign key", "primary key"])
async def test_none_one_or_many_lines_get_the_id_of_their_head(db: Server, key: dict[str, str]) -> None:
    create_orders(db, **key)
    bodies = [[order("A", "x", "y"), order("B")], {"number": "C", "lines": {"sku": "z"}}, {"number": "D"}]
    bodies += [{"number": "E", "lines": ""}, {"id": 70, **order("F", "w")}]
    async with opened(db, **LINES) as table:
        assert await outcomes(table, bodies) == ["Receipt"] * 5
    assert db.run(ALL_LINES) == ["A|x", "A|y", "B|NULL", "C|z", "D|NULL", "E|NULL", "F|w"]


@on_all
@pytest.mark.parametrize("action", ["CASCADE", "SET NULL"])
async def test_new_lines_do_not_change_the_rows_that_refer_to_the_old(db: Server, action: str) -> None:
    db.run(f"""CREATE TABLE orders (id integer PRIMARY KEY);
        CREATE TABLE notes (id integer PRIMARY KEY, head integer);
        CREATE TABLE items (head integer, note integer, FOREIGN KEY (note) REFERENCES notes (id) ON DELETE {action})""")
    head = {"id": 1, "notes": [{"id": 7}]}
    lines = {"notes": "notes.head", "items": "items.head"}
    async with opened(db, table="orders", upsert="id", lines=lines) as writer:
        await writer.deliver(delivery(head))
        await writer.deliver(delivery({**head, "items": [{"note": 7}]}))
        with pytest.raises(Rejected, match="ON DELETE of a foreign key would change items"):
            await writer.deliver(delivery(head))
        await writer.deliver(delivery({**head, "items": [{"note": 7}]}))
        db.run("UPDATE items SET head = 2")
        with pytest.raises(Rejected, match="would change lines of another head"):
            await writer.deliver(delivery({**head, "items": []}))
    assert db.run("SELECT note FROM items") == ["7"]


@on("postgresql")
async def test_two_tables_of_lines_need_only_the_right_to_read_their_keys(db: Server) -> None:
    db.run(f"""CREATE TABLE orders (id integer PRIMARY KEY);
        CREATE TABLE notes (head integer, nr integer PRIMARY KEY, hidden text);
        CREATE TABLE items (head integer, note integer REFERENCES notes ON DELETE CASCADE);
        DROP ROLE IF EXISTS typist; CREATE ROLE typist LOGIN PASSWORD '{PASSWORD}'; GRANT ALL ON orders TO typist;
        GRANT INSERT, DELETE, SELECT (head) ON notes, items TO typist; GRANT USAGE ON SCHEMA public TO typist""")
    lines = {"notes": "notes.head", "items": "items.head"}
    typist = Server(db.kind, db.url.replace("//esb@", "//typist@"), db.port)
    async with opened(typist, table="orders", upsert="id", lines=lines) as writer:
        for number in (7, 8):
            await writer.deliver(delivery({"id": 1, "notes": [{"nr": number}], "items": [{"note": number}]}))
    assert db.run("SELECT note FROM items") == ["8"]


@on_all
@pytest.mark.parametrize("action", ["CASCADE", "SET NULL"])
async def test_lines_are_refused_only_if_a_row_refers_to_them(db: Server, action: str) -> None:
    db.run(f"""CREATE TABLE orders (id integer PRIMARY KEY);
        CREATE TABLE notes (head integer, nr integer, PRIMARY KEY (nr, head));
        CREATE TABLE items (a integer, b integer,
          FOREIGN KEY (b, a) REFERENCES notes {"" if db.file else "(nr, head)"} ON DELETE {action})""")
    async with opened(db, table="orders", upsert="id", lines={"notes": "notes.head"}) as writer:
        for head in (1, 1, 2):
            await writer.deliver(delivery({"id": head, "notes": [{"nr": 7}]}))
        db.run("INSERT INTO items VALUES (2, 7), (1, NULL)")
        await writer.deliver(delivery({"id": 1, "notes": [{"nr": 8}]}))
        with pytest.raises(Rejected, match="would change items"):
            await writer.deliver(delivery({"id": 2, "notes": [{"nr": 8}]}))
    assert db.run("SELECT head, nr FROM notes ORDER BY head") == ["1|8", "2|7"]


@on_all
@pytest.mark.parametrize(("action", "other_head"), [("CASCADE", "2"), ("SET NULL", "NULL")])
async def test_lines_may_refer_to_lines_of_their_own_head(db: Server, action: str, other_head: str) -> None:
    db.run(f"""CREATE TABLE orders (id integer PRIMARY KEY);
        CREATE TABLE items (head integer, a integer, b integer, of_a integer, of_b integer, PRIMARY KEY (b, a),
          FOREIGN KEY (of_b, of_a) REFERENCES items {"" if db.file else "(b, a)"} ON DELETE {action});
        INSERT INTO items VALUES (2, 1, 8, NULL, NULL), (2, 1, 9, 1, 8)""")
    head = {"id": 1, "items": [{"a": 1, "b": 2}, {"a": 1, "b": 3, "of_a": 1, "of_b": 2}]}
    async with opened(db, table="orders", upsert="id", lines={"items": "items.head"}) as writer:
        for _ in range(2):
            await writer.deliver(delivery(head))
        db.run(f"INSERT INTO items VALUES ({other_head}, 1, 4, 1, 3)")
        with pytest.raises(Rejected, match="would change lines of another head"):
            await writer.deliver(delivery(head))
    assert db.run("SELECT b, of_b FROM items ORDER BY b") == ["2|NULL", "3|2", "4|3", "8|NULL", "9|8"]


@on_all
async def test_a_refused_line_is_named_and_undoes_only_its_own_delivery(db: Server) -> None:
    create_orders(db)
    many = order("B", *["x"] * 59, "bad")
    bodies = [order("A", "x"), many, {"number": "C", "lines": [{"sku": "x"}, {"size": 1}]}, order("D", "y")]
    bodies += [{"number": "E", "lines": [{"sku": "x"}, 5]}, {"number": "F", "lines": {"sku": "x", "order_id": 1}}]
    async with opened(db, **LINES) as table:
        results = await table.deliver_many([delivery(body) for body in bodies])
        with pytest.raises(Rejected, match="item 1 of lines: the field 'price' does not fit"):
            await table.deliver(delivery('{"number": "G", "lines": [{"price": 1234567890123456.005}]}'))
    reasons = [str(result)[:16] for result in results if isinstance(result, Rejected)]
    assert reasons == ["item 60 of lines", "item 2 of lines:", "item 2 of lines:", "item 1 of lines:"]
    assert db.run(ALL_LINES) == ["A|x", "D|y"]


@on_all
@pytest.mark.parametrize(
    "once", [{"id_column": "did"}, {"id_column": "id", "id_table": "ids"}], ids=["column", "table"]
)
async def test_a_repeat_doubles_no_line(db: Server, once: dict[str, str]) -> None:
    create_orders(db)
    sent = delivery([{"number": None, "lines": [{"sku": sku}]} for sku in "xy"])
    async with opened(db, **LINES, **once) as table:
        for _ in range(2):
            await table.deliver(sent)
    assert db.run(ALL_LINES) == ["NULL|x", "NULL|y"]


@on_all
async def test_an_upsert_replaces_the_lines_but_not_by_a_missing_field(db: Server) -> None:
    create_orders(db)
    bodies = [order("A", "x", "y"), order("B", "x"), order("C", "x"), order("A", "z"), order("B"), {"number": "D"}]
    async with opened(db, **LINES, upsert="number") as table:
        assert await outcomes(table, bodies) == ["Receipt"] * 6
        assert await outcomes(table, [{"number": "C"}, order("A", "bad")]) == ["Rejected"] * 2
    assert db.run(ALL_LINES) == ["A|z", "B|NULL", "C|x", "D|NULL"]


@on_all
async def test_each_table_of_lines_gets_the_column_that_its_foreign_key_names(db: Server) -> None:
    create_orders(db)
    db.run("CREATE TABLE notes (of_order varchar(9), note text, FOREIGN KEY (of_order) REFERENCES orders (number))")
    lines = {"lines": "items.order_id", "notes": "notes.of_order"}
    async with opened(db, table="orders", lines=lines, ignore=["notes.by"]) as table:
        await table.deliver(delivery({**order("A", "x"), "notes": [{"note": "fast", "by": "me"}]}))
    assert db.run(ALL_LINES) + db.run("SELECT * FROM notes") == ["A|x", "A|fast"]


@on_all
async def test_a_key_of_two_columns_is_not_taken_for_the_id_of_a_head(db: Server) -> None:
    db.run("""CREATE TABLE orders (id integer PRIMARY KEY, shop integer, number integer, UNIQUE (shop, number));
        CREATE TABLE items (shop integer, order_id integer,
          FOREIGN KEY (shop, order_id) REFERENCES orders (shop, number))""")
    async with opened(db, **LINES) as table:
        with pytest.raises(Unavailable, match="refers to no single column of orders"):
            await table.deliver(delivery({"id": 1, "shop": 1, "number": 1}))


# An export.

HEAD = 'esb = 2\n[bus]\ntime_zone = "Europe/Berlin"\n[defaults]\nowner = "a@example.org"\n'
FOLDER = '[target.out]\nfile = "out"\nname = "stock-{today}.csv"\n'
DAY_S = 86_400


def source(db: Server, keys: str) -> str:
    login = 'password = "secret:db", ' if db.port else ""
    return f'from = {{ sql = "{db.url}", {login}time_zone = "America/New_York", {keys} }}'


def config(db: Server, keys: str, out: str = FOLDER, secrets: str = "") -> str:
    route = f'[route.stock]\n{source(db, keys)}\nto = ["out"]\n'
    return f'{HEAD}[secrets]\ndb = "env:DB_PASSWORD"\n{secrets}{out}{route}'


def nightly(options: str = "", query: str = "SELECT * FROM t ORDER BY id DESC") -> str:
    return f'query = "{query}", page = 2, export = {{ cron = "0 2 * * *"{options} }}'


def files(folder: Path) -> list[bytes]:
    return [file.read_bytes() for file in sorted(folder.glob("stock-*.csv"))]


def health(bus: Harness) -> str:
    return str(bus.bus.services.healths)


def started(text: str, folder: Path, clock: Any = None) -> AbstractAsyncContextManager[Harness]:
    loaded = load(written(folder, text), registry())
    return open_config_harness(loaded, registry(), folder / "var", clock=clock, real=["out"], sources=True)


@asynccontextmanager
async def after_a_night(text: str, folder: Path) -> AsyncIterator[Harness]:
    async with started(text, folder) as bus:
        await until(lambda: bus.bus.services.checkpoint("route.stock", ""))
        await bus.settled()
        bus.clock.advance(DAY_S)
        yield bus


async def test_the_status_names_the_next_export(db: Server, tmp_path: Path) -> None:
    async with started(config(db, nightly()), tmp_path) as bus:
        await until(lambda: bus.bus.services.checkpoint("route.stock", ""))
        (route,) = (await find_endpoint("GET", "/status").handler(create_control_bus(bus.bus), {}))["routes"]
        assert route["next_run"]


REMARK = "'some remark about the sale'"


def fill(db: Server, count: int, text: str = REMARK) -> None:
    numbers = {
        "postgresql": f"generate_series(1, {count}) AS n (i)",
        "mariadb": f"(SELECT seq AS i FROM seq_1_to_{count}) AS n",
        "sqlite": f"(WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {count}) SELECT i FROM n)",
    }
    db.run(f"""CREATE TABLE t AS SELECT i AS id, 'R-1000' AS receipt, '2026-01-05' AS day, 'store-17' AS store,
        'ART-4711' AS sku, i % 9 AS quantity, i * 0.25 AS amount, {text} AS note FROM {numbers[db.kind]}""")


@on(*OWN_MARKS, "postgresql+odbc", "mariadb+odbc")
async def test_an_export_has_the_values_that_single_rows_get(db: Server, tmp_path: Path) -> None:
    moment = {"postgresql": "timestamptz", "mariadb": "timestamp(6) NULL", "sqlite": "text"}[db.kind]
    single = "float" if db.kind == "mariadb" else "real"
    db.run(f"""CREATE TABLE t (id integer, name text, price decimal(9,2), day date, at {moment}, x {single}, b time,
          local {"datetime" if db.kind == "mariadb" else "timestamp"});
        INSERT INTO t VALUES (1, 'Zoë;"', 1.50, '2026-03-01', '2026-03-01 23:30:00', 52.52001, '07:00:00', '2026-03-01 20:00:00'),
          (2, NULL, NULL, NULL, NULL, NULL, NULL, NULL),
          (3, '', -0.05, '2026-12-31', '2026-07-01 10:00:00.5', 0.1, NULL, NULL)""")
    form = 'delimiter = ";", decimal = ",", dates = "%d.%m.%Y %H:%M", null = "NULL"'
    types = ', types = { day = "date" }' if db.kind == "sqlite" else ""
    rows = source(db, 'table = "t", growing = "id"')
    steps = f'do = [{{ read = "json"{types} }}, {{ write = "csv", {form} }}]'
    text = config(db, nightly(f', encoding = "utf-16", {form}{types}'))
    text += f'[target.rows]\nmemory = "rows"\n[route.rows]\n{rows}\n{steps}\nto = ["rows"]\n'
    async with after_a_night(text.replace('growing = "id"', 'growing = "id", every = "1h"'), tmp_path) as bus:
        (data,) = await until(lambda: files(tmp_path / "out"))
        await until(lambda: len(bus.targets["rows"].bodies) == 3)
        singles = [body.decode().splitlines() for body in bus.targets["rows"].bodies]
    assert data.decode("utf-16").splitlines() == [singles[0][0], *sorted((row for _, row in singles), reverse=True)]
    assert ";02.03.2026 02:00\r" in data.decode("utf-16")
    assert ";-0,05;31.12.2026 00:00;" in data.decode("utf-16")


@on("mariadb")
async def test_an_export_keeps_the_odd_values_of_mariadb(db: Server, tmp_path: Path) -> None:
    db.run("""CREATE TABLE t (id integer, day date, at datetime, flags bit(4), size enum('s', 'm'), data blob, span time);
        INSERT INTO t VALUES (1, '1971-06-00', '0000-00-00', 5, 'm', x'ff', '-30:00:00')""")
    async with after_a_night(config(db, nightly()), tmp_path):
        (data,) = await until(lambda: files(tmp_path / "out"), seconds=20)
    assert data.splitlines()[1] == b"1,1971-06-00,0000-00-00 00:00:00,5,m,/w==,-30:00:00"


@on_all
async def test_an_export_without_rows_has_its_header(db: Server, tmp_path: Path) -> None:
    db.run("CREATE TABLE t (id integer, name text)")
    async with after_a_night(config(db, nightly()), tmp_path):
        assert await until(lambda: files(tmp_path / "out")) == [b"id,name\r\n"]


@on_all
async def test_an_export_is_one_snapshot(db: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fill(db, 5)
    db.run("PRAGMA journal_mode = WAL" if db.kind == "sqlite" else "SELECT 1")
    write = export.Export._write

    def delete_and_write(*arguments, **options):
        db.run("DELETE FROM t")
        return write(*arguments, **options)

    monkeypatch.setattr(export.Export, "_write", delete_and_write)
    async with after_a_night(config(db, nightly(query="SELECT id FROM t")), tmp_path):
        assert await until(lambda: files(tmp_path / "out")) == [b"id\r\n1\r\n2\r\n3\r\n4\r\n5\r\n"]


@pytest.mark.postgres
@pytest.mark.pgbouncer
@on("postgresql")
async def test_an_export_passes_a_pooler(db: Server, tmp_path: Path) -> None:
    fill(db, 3)
    with pgbouncer_server(db, "transaction") as pooler:
        async with after_a_night(config(pooler, nightly(query="SELECT id FROM t")), tmp_path):
            assert await until(lambda: files(tmp_path / "out")) == [b"id\r\n1\r\n2\r\n3\r\n"]


@pytest.mark.parametrize(
    ("fault", "reason"),
    [
        ("UPDATE t SET note = 'ж' WHERE id = 1", "row 5 note: U+0436 is not in"),
        ("UPDATE t SET note = hex(zeroblob(500)) WHERE id = 3", "the export has more than"),
        ("ALTER TABLE t RENAME note TO other", "no such column"),
    ],
)
async def test_a_failed_export_leaves_no_file_and_is_made_after_a_restart(
    db: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: str, reason: str
) -> None:
    monkeypatch.setattr(export, "MAX_EXPORT_BYTES", 1000)
    fill(db, 5)
    db.run(fault)
    text = config(db, nightly(', encoding = "latin-1"', "SELECT id, note FROM t ORDER BY id DESC"))
    async with after_a_night(text, tmp_path) as bus:
        await until(lambda: reason in health(bus))
        assert not files(tmp_path / "out")
        db.run("DROP TABLE t")
    fill(db, 1, "'a'")
    async with started(text, tmp_path, bus.clock):
        assert await until(lambda: files(tmp_path / "out")) == [b"id,note\r\n1,a\r\n"]


@on("sqlite")
@pytest.mark.parametrize("restarts", [False, True])
async def test_a_formula_in_an_export_is_a_problem_until_a_clean_run(
    db: Server, tmp_path: Path, restarts: bool
) -> None:
    async def is_red_after(note: str) -> bool:
        db.run(f"UPDATE t SET note = '{note}'")
        await until(lambda: any(due > bus.clock.now() + 7200 for due in bus.clock.due_times()))
        bus.clock.advance(DAY_S)
        await until(lambda: any(note.encode() in file for file in files(tmp_path / "out")))
        return any("W481" in item["reason"] for item in await list_problems(create_control_bus(bus.bus)))

    fill(db, 1, "'a'")
    text = config(db, nightly(query="SELECT id, note FROM t"))
    async with after_a_night(text, tmp_path) as bus:
        await until(lambda: files(tmp_path / "out"))
        assert await is_red_after("=SUM(A1)")
        assert await is_red_after("=SUM(A2)")
        assert restarts or not await is_red_after("bolt")
    async with started(text, tmp_path, bus.clock) as bus:
        assert not await is_red_after("nut")
        assert await is_red_after("=SUM(A3)")


@on("sqlite")
async def test_a_failed_export_is_a_problem_after_a_restart_until_it_is_made(
    db: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    text, may_run, submit = config(db, nightly(query="SELECT id FROM t")), asyncio.Event(), export.Export._submit

    async def slow_submit(*arguments: Any) -> None:
        await may_run.wait()
        await submit(*arguments)

    async def has_problems(*titles: str) -> bool:
        return tuple(item.get("title", "") for item in await list_problems(create_control_bus(bus.bus))) == titles

    async with after_a_night(text, tmp_path) as bus:
        await until(lambda: bus.bus.store.read(read_problems))
        assert await has_problems(""), "the source is down, and has one line"
    fill(db, 1)
    monkeypatch.setattr(export.Export, "_submit", slow_submit)
    async with started(text, tmp_path, bus.clock) as bus:
        assert await has_problems(f"Route {next(iter(bus.bus.config.routes))} has a failed export")
        may_run.set()
        await until(has_problems)


async def test_an_outage_of_two_nights_leads_to_one_file(db: Server, tmp_path: Path) -> None:
    async with after_a_night(config(db, nightly(query="SELECT id FROM t")), tmp_path) as bus:
        await until(lambda: "no such table" in health(bus))
        fill(db, 1)
        bus.clock.advance(DAY_S)

        async def is_exported() -> bool:
            await bus.advance(60)
            return bool(files(tmp_path / "out"))

        await until(is_exported)
        await bus.settled()
        assert files(tmp_path / "out") == [b"id\r\n1\r\n"] and "no such table" not in health(bus)


async def test_a_run_by_hand_exports_at_once_and_only_once(db: Server, tmp_path: Path) -> None:
    fill(db, 1)
    text = config(db, nightly(query="SELECT id FROM t"), f'{FOLDER}exists = "number"\n')
    async with started(text, tmp_path) as bus:
        await until(lambda: bus.bus.services.checkpoint("route.stock", ""))
        bus.clock.advance(1)
        with pytest.raises(BadRequest, match="no position to reset") as refused:
            await reset_source(control(bus), {"name": "stock"})
        assert refused.value.format_for_terminal().endswith("esb sources run stock")
        await run_source(control(bus), {"name": "stock"})
        await until(lambda: files(tmp_path / "out"))
    async with started(text, tmp_path, bus.clock) as bus:
        await bus.advance(1)
        assert files(tmp_path / "out") == [b"id\r\n1\r\n"]
        bus.clock.advance(DAY_S)
        await until(lambda: len(files(tmp_path / "out")) == 2)


async def test_a_run_that_is_asked_for_before_the_first_start_is_made(db: Server, tmp_path: Path) -> None:
    fill(db, 1)
    text = config(db, nightly(query="SELECT id FROM t"))
    loaded = load(written(tmp_path, text), registry())
    async with open_config_harness(loaded, registry(), tmp_path / "var", real=["out"]) as bus:
        asked = json.dumps({"id": "r", "at": int(bus.clock.now() * 1000), "values": {}}).encode()
        await bus.bus.store.write(lambda transaction: save_reset(transaction, "route.stock", asked))
    bus.clock.advance(60)
    async with started(text, tmp_path, bus.clock):
        assert await until(lambda: files(tmp_path / "out")) == [b"id\r\n1\r\n"]


@pytest.mark.sshd
async def test_the_example_of_the_manual_uploads_new_rows_and_marks_them(db: Server, tmp_path: Path) -> None:
    db.run("CREATE TABLE orders (id, customer, total, sent_at); INSERT INTO orders VALUES (1, 'Ada', 2.5, NULL)")
    page = (Path(__file__).parents[4] / "docs/tasks/export-new-rows.md").read_text()
    text = page.split("```toml")[1].split("```")[0].replace("target.partner", "target.out")
    with running_sshd() as sshd:
        folder = sshd.folder()
        text = text.replace('["partner"]', '["out"]').replace("route.orders", "route.stock")
        text = text.replace("secrets/partner-key", str(sshd.key)).replace("~/esb-receipts", str(sshd.folder()))
        text = re.sub('SHA256:[^"]+', sshd.host_key, re.sub('sftp://[^"]+', sshd.url(folder), text))
        async with after_a_night(text, tmp_path) as bus:

            def is_marked() -> bool:
                bus.clock.advance(0.1)
                return db.run("SELECT count(sent_at) FROM orders") == ["1"]

            await until(is_marked)
            assert [file.read_bytes() for file in folder.glob("*.csv")] == [b"id;customer;total\r\n1;Ada;2.5\r\n"]


@pytest.mark.sshd
async def test_an_export_goes_to_sftp(db: Server, tmp_path: Path) -> None:
    fill(db, 3)
    with running_sshd() as sshd:
        folder = sshd.folder()
        out = FOLDER.replace('file = "out"', f'sftp = "{sshd.url(folder)}"\nhost_key = "{sshd.host_key}"')
        keys = nightly(query="SELECT id FROM t")
        async with after_a_night(
            config(db, keys, f'{out}key = "secret:key"\n', f'key = "file:{sshd.key}"\n'), tmp_path
        ):
            assert await until(lambda: files(folder)) == [b"id\r\n1\r\n2\r\n3\r\n"]


@pytest.mark.parametrize(
    "db", ["sqlite", *(pytest.param(it, marks=ODBC_MARKS[it]) for it in ODBC_MARKS)], indirect=True
)
@pytest.mark.parametrize("rows", [3, 7])
@pytest.mark.soak(ci_step=3)
async def test_the_log_names_a_driver_that_holds_a_large_export_whole(db, tmp_path, monkeypatch, caplog, rows):
    monkeypatch.setattr(export, "MANY_ROWS", 4)
    fill(db, rows)
    async with after_a_night(config(db, nightly(query="SELECT id FROM t")), tmp_path):
        await until(lambda: files(tmp_path / "out"))
    is_held = db.url.startswith(("odbc:Driver=MariaDB", "odbc:Driver=SQLite"))
    assert caplog.text.count("holds the whole export") == (is_held and rows > 4)


WIDE_ROWS = pytest.param("postgresql", 60_000, "repeat('x', 2500)", id="wide", marks=MARKS["postgresql"])
"""Their 150 MB are more than the process may hold, and take far less time than a million rows."""
MILLION_ROWS = [
    pytest.param(name, 1_000_000, REMARK, id=name, marks=[*marks, pytest.mark.soak]) for name, marks in MARKS.items()
]


@pytest.mark.parametrize(("db", "rows", "note"), [WIDE_ROWS, *MILLION_ROWS], indirect=["db"])
async def test_many_rows_are_exported_in_little_memory_in_spite_of_a_kill(
    db: Server, rows: int, note: str, tmp_path: Path
) -> None:
    """An operator asks for the only run, so that no second export has begun when the memory is read."""
    fill(db, rows, note)
    written(tmp_path, config(db, 'query = "SELECT * FROM t", export = { cron = "0 2 1 1 *" }'))
    bus = BusProcess(tmp_path, fork=False)
    async with bus.running():
        position = "SELECT 1 FROM cursor WHERE source = 'route.stock' AND name = ''"
        await until(lambda: query_store(tmp_path / "var", lambda store: store.execute(position).fetchone()))
        status, answer = await bus.ask("/sources/run", {"name": "stock"})
        assert status == 200, answer
        await until(lambda: any(file.stat().st_size > 10**6 for file in (tmp_path / "var/bodies").rglob("*")))
        bus.kill()
    assert not files(tmp_path / "out")
    async with bus.running():
        (data,) = await until(lambda: files(tmp_path / "out"), seconds=900, pause=0.5)
        peak_kb = int(re.findall(r"VmHWM:\s+(\d+)", Path(f"/proc/{bus.process.pid}/status").read_text())[0])
    # A stated limit: these ODBC drivers hold the whole result.
    driver_kb = {"odbc:Driver=MariaDB Unicode": 100_000, "odbc:Driver=SQLite3": 650_000}.get(db.url.split(";")[0], 0)
    assert data.count(b"\n") == rows + 1 and peak_kb < 150_000 + driver_kb


QUERY = 'sql = "sqlite:///shop.db", query = "SELECT * FROM t"'
TABLE = 'sql = "sqlite:///shop.db"\ntable = "t"'


@pytest.mark.parametrize(
    ("keys", "out", "reason"),
    [
        (f"{QUERY}, export = {{}}", TABLE, "either every or cron"),
        (f'{QUERY}, export = {{ cron = "0 2" }}', TABLE, "invalid cron"),
        (f'{QUERY}, every = "1h", export = {{ delimiter = ";;" }}', TABLE, "is not one character"),
        (f'{QUERY}, every = "1h", export = {{ delimter = ";" }}', TABLE, "delimter"),
        (f'{QUERY}, every = "1h", export = {{ foot = 1 }}', TABLE, "foot is not for writing"),
        (f'{QUERY}, every = "1h", export = {{}}, growing = "id"', TABLE, "and no growing"),
        ('sql = "sqlite:///shop.db", table = "t", every = "1h", export = {}', TABLE, "needs a query"),
        (f'{QUERY}, every = "1h", export = {{}}, mark = "a = 1"', TABLE, "takes no query"),
        ('sql = "sqlite:///a", table = "t", every = "1h", export = {}, mark = "a = 1"', TABLE, "mark needs where"),
        ('file = "in"', f'{TABLE}\nlines = {{ lines = "items" }}', "a table of its own"),
        ('file = "in"', f'{TABLE}\nlines = {{ lines = "t.parent" }}', "a table of its own"),
        ('file = "in"', f'{TABLE}\nlines = {{ lines = "a.b" }}\nreplace = "all"', "exclude each other"),
        ('file = "in"', 'sql = "sqlite:///a"\nstatement = "SELECT :a"\nlines = { lines = "a.b" }', "lines needs table"),
    ],
)
def test_the_check_refuses_what_cannot_work(
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    keys: str,
    out: str,
    reason: str,
) -> None:
    file = written(tmp_path, f'{HEAD}[target.out]\n{out}\n[route.r]\nfrom = {{ {keys} }}\nto = ["out"]\n')
    monkeypatch.setattr("sys.argv", ["esb", "check", "-f", str(file)])
    with pytest.raises(SystemExit, match="[12]"):
        main()
    assert reason in "".join(capsys.readouterr())


# A limit is tested while the rows are read.

WIDE = {"postgresql": "repeat('x', 100000)", "mariadb": "repeat('x', 100000)", "sqlite": "hex(zeroblob(50000))"}


async def assert_refused_early(db: Server, **options: Any) -> None:
    """The whole result for 1000 has 100 MB."""
    async with opened(db, rows=1000, **options) as query:
        assert len(await response(query, {"n": 2})) == 2
        asked = [replace(delivery({"n": n}), wants_response=True) for n in (1, 1000, 3)]
        tracemalloc.start()
        try:
            first, large, last = await query.deliver_many(asked)
            peak = tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
    assert isinstance(large, Rejected) and "more than 8 MB" in str(large)
    assert [len(json.loads(one.reply.body)) for one in (first, last)] == [1, 3]
    assert peak < 4 * responses.MAX_RESPONSE_BYTES


@on_all
async def test_a_query_stops_reading_at_its_limit(db: Server) -> None:
    fill(db, 1000)
    await assert_refused_early(db, statement=f"SELECT {WIDE[db.kind]} AS wide FROM t WHERE id <= :n LIMIT 5000")


@on(*OWN_MARKS)
async def test_a_change_that_returns_too_much_stops_reading_and_is_undone(db: Server) -> None:
    fill(db, 1000)
    db.run("CREATE TABLE ids (id integer)")
    sql = f"INSERT INTO ids SELECT id FROM t WHERE id <= :n RETURNING {WIDE[db.kind]} AS wide"
    await assert_refused_early(db, statement=sql)
    assert db.run("SELECT count(*) FROM ids") == ["6"]


@on("mariadb")
async def test_a_procedure_stops_reading_at_its_limit(db: Server) -> None:
    fill(db, 1000)
    db.run(f"CREATE OR REPLACE PROCEDURE wide (n integer) SELECT {WIDE[db.kind]} AS wide FROM t WHERE id <= n")
    await assert_refused_early(db, procedure="wide", arguments=["n"])


@on("postgresql", "sqlite")
@pytest.mark.soak(ci_step=2)
def test_a_lookup_holds_little_until_its_limit(db: Server, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(lookup_queries, "MAX_ROWS", 10_000)
    monkeypatch.setattr(lookup_queries, "PAGE_ROWS", 100)
    fill(db, 20_000)
    tracemalloc.start()
    try:
        with pytest.raises(lookup_queries.LookupUnavailable, match="more than 10000 rows"):
            read_rows(db.url, "SELECT * FROM t", PASSWORD if db.port else None, Path("/"))
        assert tracemalloc.get_traced_memory()[1] < 10_000 * 250
    finally:
        tracemalloc.stop()
