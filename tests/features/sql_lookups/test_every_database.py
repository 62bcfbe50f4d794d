"""A lookup reads each database of the adapter `sql`, by its own driver and through ODBC."""

import asyncio
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from esb_plugins.adapters.sql import lookups
from esb_plugins.adapters.sql.address import split_password
from esb_plugins.adapters.sql.drivers.connecting import odbc_mode_of
from esb_plugins.adapters.sql.options import SqlLookup
from support.dry_runs import run_command
from support.fault_proxy import Proxy
from support.servers.databases import PASSWORD, Server, mariadb_server, postgresql_server
from support.shop_database import read_rows, refresh, sell
from support.sql_drivers import ODBC_MARKS, OWN_MARKS, chosen_database
from support.waiting import until

from esb.admin.changes.applying import begin
from esb.admin.changes.target_probe import ProbeAnswer, probe_connection
from esb.config.loader import load, load_with_problems
from esb.engine.bus import open_bus
from esb.features.sql_lookups import queries
from esb.features.sql_lookups.queries import LookupUnavailable
from esb.plugin.registry import load_plugins

REGISTRY = load_plugins()
DRIVERS = [pytest.param(name, marks=marks) for name, marks in (OWN_MARKS | ODBC_MARKS).items()]
SERVERS = [driver for driver in DRIVERS if "sqlite" not in driver.values[0]]
HEAD = """esb = 2
defaults.owner = "tests@example.org"
secrets.shop = "file:secret"
target.out.memory = "out"
route.orders = { from.memory = "in", to = ["out"] }
[lookup.products]
key = "sku"
"""
QUERY = 'sql = "SELECT sku, name FROM product"\n'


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
    server.run("""DROP TABLE IF EXISTS product;
CREATE TABLE product (sku varchar(9), name varchar(20), stock bigint, price decimal(9, 2), rate real, since date);
INSERT INTO product VALUES ('B', 'Nut', 5000000000, 1.25, 0.1, '2026-03-01'), ('A', NULL, NULL, NULL, NULL, NULL);""")
    return server


@asynccontextmanager
async def switchable(db: Server) -> AsyncIterator[tuple[str, Callable[[bool], None]]]:
    """Gives an address of the database, and a function that begins and ends its outage."""
    if db.file is not None:
        folder = db.file.parent / "mounted"
        folder.symlink_to(".")
        url = db.url.replace(db.file.name, f"{folder.name}/{db.file.name}")
        yield url, lambda is_away: folder.unlink() if is_away else folder.symlink_to(".")
    else:
        async with Proxy(db.port).serving() as proxy:
            yield db.url.replace(str(db.port), str(proxy.port)), proxy.refuse


def write_config(folder: Path, lines: str, secret: str = PASSWORD) -> Path:
    (folder / "secret").write_text(secret)
    (folder / "routes.toml").write_text(HEAD + lines)
    return folder / "routes.toml"


def read(db: Server, sql: str, password: str = PASSWORD) -> list[str]:
    return read_rows(db.url, sql, password if db.port else None, Path("/")).decode().replace('"', "").splitlines()


@pytest.mark.parametrize("db", DRIVERS, indirect=True)
def test_each_database_gives_the_same_cells_and_limit(db: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queries, "PAGE_ROWS", 1)
    header = "sku,name,stock,price,rate,since"
    assert read(db, "SELECT * FROM product; -- all") == [header, "A,,,,,", "B,Nut,5000000000,1.25,0.1,2026-03-01"]
    assert read(db, "SELECT * FROM product WHERE name LIKE '%;?'") == [header]
    monkeypatch.setattr(queries, "MAX_ROWS", 1)
    with pytest.raises(LookupUnavailable, match="more than 1 rows"):
        read(db, "SELECT * FROM product")


@pytest.mark.parametrize("db", DRIVERS, indirect=True)
def test_a_lookup_changes_no_row(db: Server) -> None:
    for sql in ("DELETE FROM product", "DELETE FROM product RETURNING sku", "SELECT 1; COMMIT; DELETE FROM product"):
        with pytest.raises(LookupUnavailable):
            read(db, sql)
    assert db.run("SELECT count(*) FROM product") == ["2"]


@pytest.mark.parametrize("db", SERVERS, indirect=True)
def test_a_server_refuses_a_function_that_writes_and_a_wrong_password(db: Server) -> None:
    db.run("CREATE SEQUENCE IF NOT EXISTS numbers")
    with pytest.raises(LookupUnavailable, match=r"(?i)read.only transaction"):
        read(db, "SELECT nextval(numbers) AS n" if db.kind == "mariadb" else "SELECT nextval('numbers') AS n")
    with pytest.raises(LookupUnavailable, match="refuses the user"):
        read(db, "SELECT 1", "wrong")


@pytest.mark.parametrize("db", SERVERS, indirect=True)
def test_a_slow_query_ends_at_the_time_limit(db: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lookups, "QUERY_TIMEOUT_S", 0.1)
    with pytest.raises(LookupUnavailable, match=r"within 0\.1s"):
        read(db, "SELECT sleep(20) AS n" if db.kind == "mariadb" else "SELECT pg_sleep(20)::text AS n")


@pytest.mark.parametrize("db", SERVERS, indirect=True)
def test_an_address_in_a_secret_may_have_the_password(db: Server, tmp_path: Path) -> None:
    url = f"{db.url};PWD={PASSWORD}" if db.url.startswith("odbc:") else db.url.replace("@", f":{PASSWORD}@")
    config = load(write_config(tmp_path, QUERY + 'url = "secret:shop"'), REGISTRY)
    refresh(config, lambda _: url)
    assert config.lookups["products"].rows["B",]["name"] == "Nut"


@pytest.mark.parametrize(
    ("url", "address", "password"),
    [
        ("postgresql://esb:a%2Fb:c@db:5432/shop", "postgresql://esb@db:5432/shop", "a/b:c"),
        ("mariadb://esb@db:3306/shop", "mariadb://esb@db:3306/shop", None),
        ("odbc:PWD={a;}}b};DSN=erp", "odbc:DSN=erp", "a;}b"),
        ("odbc:DSN=erp; password=a;UID=esb", "odbc:DSN=erp;UID=esb", "a"),
    ],
)
def test_the_password_is_taken_out_of_an_address(url: str, address: str, password: str | None) -> None:
    assert split_password(url) == (address, password)


@pytest.mark.parametrize("db", [pytest.param("mariadb", marks=OWN_MARKS["mariadb"])], indirect=True)
def test_mariadb_keeps_dates_outside_the_calendar_and_instants(db: Server) -> None:
    db.run(
        "ALTER TABLE product ADD at timestamp NULL; UPDATE product SET since = '1971-06-00', at = '2026-03-01 10:00'"
    )
    assert read(db, "SELECT since, at FROM product WHERE sku = 'A'")[1] == "1971-06-00,2026-03-01T08:00:00+00:00"


@pytest.mark.parametrize("db", DRIVERS, indirect=True)
async def test_an_outage_keeps_the_rows_and_the_probe_shows_it(db: Server, tmp_path: Path) -> None:
    async with switchable(db) as (url, set_away):
        login = 'password = "secret:shop"' if db.port else ""
        lines = f'{QUERY}connection = "shop"\nevery = "100ms"\n[connection.shop]\nsql = "{url}"\n{login}'
        async with open_bus(load(write_config(tmp_path, lines), REGISTRY), REGISTRY) as bus:
            await begin(bus)
            lookup = bus.config.lookups["products"]
            await until(lambda: "lookup.products" in bus.services.healths)
            assert await probe_connection(bus, ["lookup.products"], {}) == ProbeAnswer(
                "works", "connected (tested with lookup.products)"
            )

            set_away(True)
            await until(lambda: "The previous rows stay in use" in bus.services.healths["lookup.products"].reason)
            assert lookup.rows["B",]["name"] == "Nut"
            assert (await probe_connection(bus, ["lookup.products"], {})).verdict == "fails"

            set_away(False)
            await asyncio.to_thread(db.run, "UPDATE product SET name = 'Bolt'")
            await until(lambda: lookup.rows["B",]["name"] == "Bolt")
            await until(lambda: bus.services.healths["lookup.products"].state == "up")


@pytest.mark.parametrize(
    "url", ["sqlite:shop.db", "sqlite:///shop.db", "sqlite:///FOLDER/shop.db", "sqlite:FOLDER/shop.db"]
)
def test_each_spelling_of_an_sqlite_file_is_read(tmp_path: Path, url: str) -> None:
    sell(tmp_path, ("A", "Bolt", 1))
    config = load(write_config(tmp_path, f'{QUERY}url = "{url.replace("FOLDER", str(tmp_path))}"'), REGISTRY)
    refresh(config)
    assert config.lookups["products"].rows["A",]["name"] == "Bolt"


def test_the_columns_of_a_lookup_may_have_quotes(tmp_path: Path) -> None:
    sell(tmp_path, ("A", "Bolt", 1))
    lines = """url = "sqlite:shop.db"
sql = "SELECT sku AS [No.], price AS [Unit Price] FROM product"
value = '"Unit Price"'
types = { "`Unit Price`" = "int" }"""
    file = write_config(tmp_path, lines)
    for key in ('"[No.]"', '["[No.]"]', '"No."'):
        file.write_text(HEAD.replace('"sku"', key) + lines)
        config = load(file, REGISTRY)
        refresh(config)
        assert config.lookups["products"].rows == {("A",): 1}


@pytest.mark.parametrize("db", [pytest.param("mariadb", marks=OWN_MARKS["mariadb"])], indirect=True)
def test_the_zone_of_mariadb_is_logged_only_at_the_first_reading(db: Server, caplog: pytest.LogCaptureFixture) -> None:
    for _ in range(2):
        read(db, "SELECT 'zone' AS sku")
    assert caplog.text.count("W840") == 1


@pytest.mark.parametrize(
    ("lines", "found"),
    [
        (QUERY + 'url = "mysql://esb@127.0.0.1/shop"\ntime_zone = "server"', []),
        (QUERY + 'url = "odbc:DSN=erp;Encrypt=yes"\npassword = "secret:shop"', []),
        (QUERY + 'url = "sqlite:dev.db"\npassword = "secret:shop"', []),
        (QUERY + 'url = "oracle://esb@db/shop"', ["E691"]),
        (QUERY + 'url = "postgresql://esb@db/shop?sslmode=require"', ["E691"]),
        (QUERY + 'url = "odbc:DSN=erp;PWD=a"', ["E691"]),
        (QUERY + 'url = "odbc:DSN=erp"\ntls = true', ["E691"]),
        (QUERY + 'url = "sqlite:dev.db"\ntime_zone = "server"', ["E691"]),
        ('sql = "SELECT sku INTO copy FROM product"\nurl = "odbc:DSN=erp"', ["E691"]),
        ('sql = "SELECT 1; SELECT 2"\nurl = "sqlite:dev.db"', ["E691"]),
        ('sql = "SELECT sku FROM product WHERE since < NOW()"\nurl = "mariadb://esb@127.0.0.1/shop"', ["W840"]),
    ],
)
def test_the_check_has_the_rules_of_the_adapter(tmp_path: Path, lines: str, found: list[str]) -> None:
    _, problems = load_with_problems(write_config(tmp_path, lines), REGISTRY, {})
    assert [problem.code for problem in problems if problem.code in ("E691", "W840")] == found


def test_a_missing_driver_is_named_by_the_check_and_by_the_reading(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setitem(sys.modules, "asyncmy", None)
    monkeypatch.delitem(sys.modules, "esb_plugins.adapters.sql.drivers.mariadb", raising=False)
    url = "mariadb://esb@127.0.0.1/shop"
    _, problems = load_with_problems(write_config(tmp_path, f'{QUERY}url = "{url}"'), REGISTRY, {})
    assert ["asyncmy" in problem.hint for problem in problems if problem.code == "E204"] == [True]
    with pytest.raises(LookupUnavailable, match="asyncmy"):
        read_rows(url, "SELECT 1", None, tmp_path)


@pytest.mark.parametrize("db", [pytest.param("sqlite+odbc", marks=ODBC_MARKS["sqlite+odbc"])], indirect=True)
def test_the_check_says_that_egress_cannot_see_an_odbc_driver(db: Server, tmp_path: Path) -> None:
    file = write_config(tmp_path, f'{QUERY}url = "{db.url}"\n[bus]\negress = ["127.0.0.1"]')
    assert run_command("lookups", "-f", str(file))[0] == 0
    assert 'W681 lookup "products"' in run_command("check", "-f", str(file))[1]


def test_a_lookup_through_odbc_takes_no_locks() -> None:
    mode = odbc_mode_of(SqlLookup(sql="odbc:DSN=erp", query="SELECT sku FROM product"))
    assert (mode.locks, mode.writes) == (False, False)
