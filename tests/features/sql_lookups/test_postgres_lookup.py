"""A lookup from PostgreSQL, against a server of Debian's with its data in a folder of the test."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from support.certificates import Authority
from support.ports import free_port
from support.servers.databases import PASSWORD, postgresql_server
from support.shop_database import read_rows, refresh

from esb.config.loader import load
from esb.config.saved_results import list_database_lookups
from esb.features.sql_lookups.queries import LookupUnavailable
from esb.message.guesses import Guess, noting_guesses
from esb.plugin.registry import load_plugins

pytestmark = pytest.mark.postgres

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[secrets]
shop = "env:SHOP"
[lookup.products]
sql = "SELECT sku, price, since, sold FROM product"
url = "postgresql://esb@127.0.0.1:{port}/postgres"
password = "secret:shop"
key = "sku"
types = {{ price = "decimal", sold = "bool" }}
[target.out]
memory = "out"
[route.orders]
from = {{ memory = "in" }}
do = [{{ read = "json" }}, {{ enrich = "products", with = "{{body.sku}}", into = "body.product" }}]
to = ["out"]
"""


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("tls"))


@pytest.fixture(scope="module")
def port(authority: Authority) -> Iterator[int]:
    with postgresql_server(authority.issue("postgresql")) as server:
        server.run(
            "CREATE TABLE product (sku text, price numeric(9, 2), since date, sold boolean);"
            "INSERT INTO product VALUES ('B', 1.10, '2026-03-01', true), ('A', NULL, NULL, false);"
        )
        yield server.port


def test_rows_come_from_postgresql_with_the_password_by_reference(port: int, tmp_path: Path) -> None:
    (tmp_path / "routes.toml").write_text(CONFIG.format(port=port))
    registry = load_plugins()
    config = load(tmp_path / "routes.toml", registry)
    [(_, lookup)] = list_database_lookups(config)
    assert refresh(config, {"secret:shop": PASSWORD}.__getitem__) == [True]
    assert lookup.newest.content.decode() == (
        '"sku","price","since","sold"\n"A","","","false"\n"B","1.10","2026-03-01","true"\n'
    )
    found = load(tmp_path / "routes.toml", registry).lookups["products"]
    assert str(found.rows["B",]["price"]) == "1.10"
    assert refresh(config, {"secret:shop": PASSWORD}.__getitem__) == [False]


def test_tls_checks_the_server(port: int, authority: Authority, tmp_path: Path) -> None:
    other = Authority(tmp_path).cert
    (tmp_path / "routes.toml").write_text(CONFIG.format(port=port).replace("key =", f'tls.ca = "{other.name}"\nkey ='))
    config = load(tmp_path / "routes.toml", load_plugins())
    with pytest.raises(LookupUnavailable, match="certificate"):
        refresh(config, lambda _: PASSWORD)
    other.write_bytes(authority.cert.read_bytes())
    assert refresh(config, lambda _: PASSWORD) == [True]


def test_each_type_keeps_its_spelling(port: int, tmp_path: Path) -> None:
    cells = {
        "0.1::real": "0.1",
        "1::real": "1.0",
        "1e-5::real": "1e-05",
        "1e-9::numeric": "0.000000001",
        "'infinity'::date": "9999-12-31",
        "'10:00:00.5'::time": "10:00:00.500000",
        "'10:00+02'::timetz": "10:00:00+02:00",
        "'2026-01-01 10:00+02'::timestamptz": "2026-01-01T08:00:00+00:00",
        "'[1,2]'::jsonb": "[1, 2]",
        "'A0EEBC999C0B4EF8BB6D6BB9BD380A11'::uuid": "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11",
    }
    rows = read_rows(f"postgresql://esb@127.0.0.1:{port}/postgres", f"SELECT {', '.join(cells)};", PASSWORD, tmp_path)
    assert rows.decode().splitlines()[1] == ",".join(f'"{cell}"' for cell in cells.values())


@pytest.mark.parametrize(
    ("sql", "password", "output"),
    [
        ("SELECT 1 AS one", "wrong", "password authentication failed"),
        ("SELECT * FROM product FOR UPDATE", PASSWORD, "read-only transaction"),
        ("SELECT * FROM nowhere", PASSWORD, "does not exist"),
    ],
)
def test_an_error_of_postgresql_is_reported(port: int, tmp_path: Path, sql: str, password: str, output: str) -> None:
    with pytest.raises(LookupUnavailable, match=output):
        read_rows(f"postgresql://esb@127.0.0.1:{port}/postgres", sql, password, tmp_path)


def test_a_server_that_is_away_is_reported(tmp_path: Path) -> None:
    with pytest.raises(LookupUnavailable, match="the query failed"):
        read_rows(f"postgresql://esb@127.0.0.1:{free_port()}/postgres", "SELECT 1", "", tmp_path)


def test_a_time_of_a_lookup_has_the_zone_of_its_database(port: int, tmp_path: Path) -> None:
    url, found = f"postgresql://esb@127.0.0.1:{port}/postgres", list[Guess]()
    sql = "SELECT '2026-07-03 00:30'::timestamp AS at, current_setting('TimeZone') AS zone"
    with noting_guesses(found.append):
        assert b'T00:30:00+09:00","Asia/Tokyo"' in read_rows(
            url, sql, PASSWORD, tmp_path, "Asia/Tokyo", "Europe/Berlin"
        )
        assert b'T00:30:00"' in read_rows(url, sql, PASSWORD, tmp_path)
        assert b'T00:30:00"' in read_rows(url, sql, PASSWORD, tmp_path, None, "Europe/Berlin")
    assert not found
