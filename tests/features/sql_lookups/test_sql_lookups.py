"""A lookup from a database is read on its schedule; what was read is part of the configuration that a message was planned by."""

from __future__ import annotations

import asyncio
import json
import sqlite3
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

import pytest
from support.command_bus import CommandBus
from support.waiting import until, until_tasks_wait

from esb.admin.changes.applying import reload, roll_back
from esb.config.loader import load, load_with_problems
from esb.config.locations import decode_companion_files
from esb.engine.bus import Bus, open_bus
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.outbox import engine_queries
from esb.errors import Busy
from esb.features.sql_lookups import lookup_refresh
from esb.features.sql_lookups.lookup_refresh import LookupUnavailable, read_rows
from esb.plugin.registry import load_plugins

CONFIG = """
esb = 1
[defaults]
owner = "tests@example.org"
[secrets]
shop = "env:SHOP"
[lookup.products]
sql = "SELECT sku, name, price FROM product"
url = "sqlite:shop.db"
every = "1s"
key = "sku"
types = { price = "decimal" }
[target.out]
file = "out"
name = "{message.id}"
[route.orders]
from = { file = "in" }
do = [{ read = "json" }, { enrich = "products", with = "{body.sku}", into = "body.product" }, { write = "json" }]
to = ["out"]
[route.told]
from = { file = "told" }
do = [{ read = "json" }]
cases = [{ name = "known", when = 'lookup("products", body.sku, null) != null', to = ["out"] }, { otherwise = true, drop = "unknown" }]
[route.plain]
from = { file = "plain" }
to = ["out"]
"""
BOLT, NUT = ("A-1", "Bolt", 1.5), ("A-2", "Nut", None)
REGISTRY = load_plugins()


def sells(folder: Path, *rows: Sequence[Any]) -> None:
    """Sets the products in the database of the shop."""
    with closing(sqlite3.connect(folder / "shop.db")) as db:
        db.execute("CREATE TABLE IF NOT EXISTS product (sku, name, price)")
        db.execute("DELETE FROM product")
        db.executemany("INSERT INTO product VALUES (?, ?, ?)", rows)
        db.commit()


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "routes.toml").write_text(CONFIG)
    for name in ("in", "told", "plain"):
        (tmp_path / name).mkdir()
    sells(tmp_path, NUT, BOLT)
    return tmp_path


@asynccontextmanager
async def running(folder: Path) -> AsyncIterator[Bus]:
    async with open_bus(load(folder / "routes.toml", REGISTRY), REGISTRY) as bus:
        yield bus


def lookup_problem(bus: Bus) -> str:
    """The problem of the lookup in the status."""
    health = bus.services.healths.get("lookup.products")
    return "" if health is None else health.reason


async def made_of(folder: Path, sku: str, number: int) -> Any:
    """The product of the order as it is delivered."""
    there = set((folder / "out").glob("*")) if (folder / "out").is_dir() else set()
    (folder / "in" / f"{number}.part").write_text(json.dumps({"sku": sku}))
    (folder / "in" / f"{number}.part").rename(folder / "in" / f"{number}.json")

    def new() -> list[Path]:
        return [file for file in (folder / "out").glob("*") if file not in there and not file.name.startswith(".")]

    await until(new)
    return json.loads(new()[0].read_text())["product"]


def test_a_lookup_without_rows_stops_only_the_routes_that_use_it(folder: Path) -> None:
    table = load(folder / "routes.toml", REGISTRY)
    assert sorted(table.stopped_routes) == ["orders", "told"]
    assert "has not been read" in table.stopped_routes["told"]


@pytest.mark.slow
async def test_rows_are_read_applied_and_stored_with_their_configuration_r11(folder: Path) -> None:
    async with running(folder) as bus:
        await until(lambda: not bus.config.stopped_routes)
        assert (await made_of(folder, "A-1", 1))["price"] == 1.5
        before = bus.config.hash
        sells(folder, ("A-1", "Bolt M4", 2))
        await until(lambda: bus.config.hash != before)
        assert (await made_of(folder, "A-1", 2))["name"] == "Bolt M4"
        kept = await bus.store.read(engine_queries.definition, before)
        assert kept is not None
        assert b'"Bolt","1.5"' in decode_companion_files(kept)["lookups/products.sql.csv"]


@pytest.mark.slow
async def test_a_rollback_takes_the_configuration_before_and_not_the_rows_before(folder: Path) -> None:
    async with running(folder) as bus:
        await until(lambda: not bus.config.stopped_routes)
        (folder / "routes.toml").write_text(CONFIG.replace('drop = "unknown"', 'drop = "a slip"'))
        await reload(bus)
        for price in (2, 3):
            before = bus.config.hash
            sells(folder, ("A-1", "Bolt", price))
            await until(lambda before=before: bus.config.hash != before)
        await roll_back(bus, "", OperatorAction(what="rollback", actor="ann"))
        assert "a slip" not in bus.config.file_texts["routes.toml"]


@pytest.mark.slow
async def test_a_database_that_is_away_leaves_the_last_rows_and_status_says_so(folder: Path) -> None:
    async with running(folder) as bus:
        await until(lambda: not bus.config.stopped_routes)
        (folder / "shop.db").rename(folder / "away.db")
        await until(lambda: lookup_problem(bus))
        assert "The previous rows stay in use" in lookup_problem(bus)
        assert (await made_of(folder, "A-1", 1))["name"] == "Bolt"
    async with running(folder) as bus:  # also after a restart, with no database at all
        assert not bus.config.stopped_routes
        (folder / "away.db").rename(folder / "shop.db")
        sells(folder, ("A-1", "Screw", 1))
        await until(lambda: b"Screw" in (folder / "lookups" / "products.sql.csv").read_bytes())


async def test_other_changes_on_disk_are_not_taken_with_the_rows(folder: Path) -> None:
    async with running(folder) as bus:
        await until(lambda: not bus.config.stopped_routes)
        before = bus.config.hash
        (folder / "routes.toml").write_text(CONFIG.replace('drop = "unknown"', 'drop = "a draft"'))
        sells(folder, BOLT)
        await until(lambda: "esb plan" in lookup_problem(bus))
        assert bus.config.hash == before


async def test_rows_that_the_lookup_cannot_use_change_nothing(folder: Path) -> None:
    async with running(folder) as bus:
        await until(lambda: not bus.config.stopped_routes)
        before = (folder / "lookups" / "products.sql.csv").read_bytes()
        sells(folder, BOLT, BOLT)
        await until(lambda: lookup_problem(bus))
        assert 'the key "A-1" is already in row' in lookup_problem(bus)
        assert (folder / "lookups" / "products.sql.csv").read_bytes() == before
        assert {file.name for file in (folder / "lookups").iterdir()} == {"products.sql.csv", "products.origin.sql.csv"}


def test_the_same_rows_are_the_same_file_in_whatever_order_they_come(folder: Path) -> None:
    found = read_rows("sqlite:shop.db", "SELECT * FROM product", None, folder)
    assert found == b'"sku","name","price"\n"A-1","Bolt","1.5"\n"A-2","Nut",""\n'
    assert read_rows("sqlite:shop.db", "SELECT * FROM product ORDER BY sku DESC", None, folder) == found


@pytest.mark.parametrize(
    ("sql", "output"),
    [
        ("DELETE FROM product", "readonly database"),
        ("SELECT * FROM nowhere", "no such table"),
        ("SELECT x'00' AS a", "neither a string nor a number"),
    ],
)
def test_a_query_only_reads_and_says_what_is_wrong(folder: Path, sql: str, output: str) -> None:
    with pytest.raises(LookupUnavailable, match=output):
        read_rows("sqlite:shop.db", sql, None, folder)


@pytest.mark.parametrize(
    ("line", "instead", "found"),
    [
        ('url = "sqlite:shop.db"', "", "E691"),
        ('url = "sqlite:shop.db"', 'url = "sqlite:shop.db"\ncsv = "a.csv"', "E691"),
        ('url = "sqlite:shop.db"', 'url = "postgresql://esb:s3cret@db/shop"', "E172"),
        ('url = "sqlite:shop.db"', 'url = "secret:shp"', "E213"),
        ('url = "sqlite:shop.db"', 'url = "sqlite:shop.db"\npassword = "secret:shp"', "E213"),
        ('sql = "SELECT sku, name, price FROM product"\nurl = "sqlite:shop.db"\n', 'csv = "products.csv"\n', "E691"),
    ],
)
def test_an_invalid_lookup_option_is_reported(folder: Path, line: str, instead: str, found: str) -> None:
    (folder / "routes.toml").write_text(CONFIG.replace(line, instead))
    _, problems = load_with_problems(folder / "routes.toml", REGISTRY, {})
    assert found in [problem.code for problem in problems]


@pytest.mark.slow
async def test_another_query_is_asked_at_once_and_old_rows_are_no_fault_of_the_configuration(folder: Path) -> None:
    async with running(folder) as bus:
        await until(lambda: not bus.config.stopped_routes)
    other = CONFIG.replace("SELECT sku, name, price FROM", "SELECT name AS sku, price, 'x' AS colour FROM")
    (folder / "routes.toml").write_text(other.replace('every = "1s"', 'value = "colour"'))
    assert sorted(load(folder / "routes.toml", REGISTRY).stopped_routes) == ["orders", "told"]
    async with running(folder) as bus:
        await until(lambda: not bus.config.stopped_routes)
        assert bus.config.lookups["products"].find("Bolt") == "x"
        (folder / "routes.toml").write_text(other.replace('every = "1s"', 'value = "colour"').replace("'x'", "'y'"))
        await reload(bus)
        await until(lambda: bus.config.lookups["products"].find("Bolt") == "y")


@pytest.mark.parametrize(
    ("zone", "time", "lines"),
    [
        ("", "2026-07-03 00:30:00", [9]),
        ('time_zone = "UTC"', "2026-07-03T00:30:00+00:00", []),
        ('time_zone = "Europe/Berlin"', "2026-07-03 00:30:00", []),
    ],
)
async def test_a_time_without_a_zone_makes_a_notice(folder: Path, zone: str, time: str, lines: list[int]) -> None:
    text = CONFIG.replace("[defaults]", '[bus]\ntime_zone = "Europe/Berlin"\n[defaults]')
    (folder / "routes.toml").write_text(text.replace('every = "1s"', zone))
    sells(folder, ("A-0", None, 1), ("A-1", "2026-07-03 00:30:00", 1))
    async with running(folder) as bus:
        await until(lambda: "lookup.products" in bus.services.healths)
        assert bus.config.lookups["products"].find("A-1")["name"] == time
        await until_tasks_wait()  # a notice is opened in a later turn of the loop
        assert [problem.line for _, problem in bus.notices.list_open()] == lines


@pytest.mark.slow
async def test_workers_use_new_rows_but_no_other_change(folder: Path) -> None:
    bus = CommandBus(folder, CONFIG.replace('shop = "env:SHOP"', ""))
    async with bus.running_beside("--workers", "2"):

        async def ask(command: str) -> Any:
            return json.loads((await asyncio.to_thread(bus.call, command, "--json")).stdout)

        async def has_new_rows() -> bool:
            status = await ask("status")
            return status["hash"] != first and not status["problems"]

        async def waits_for_a_plan() -> bool:
            return "the new rows are not used yet" in str((await ask("status"))["problems"])

        assert (await made_of(folder, "A-1", 1))["name"] == "Bolt"
        first = (await ask("status"))["hash"]
        sells(folder, ("A-1", "Screw", 2))
        await until(has_new_rows, pause=0.2)
        assert (await made_of(folder, "A-1", 2))["name"] == "Screw"
        (folder / "routes.toml").write_text((folder / "routes.toml").read_text().replace("tests@", "other@"))
        sells(folder, ("A-1", "Nail", 3))
        await until(waits_for_a_plan, pause=0.2)
        assert (await made_of(folder, "A-1", 3))["name"] == "Screw"


@pytest.mark.slow
async def test_only_the_apply_is_repeated_while_a_worker_does_not_respond(folder: Path, monkeypatch) -> None:
    apply, refusals = lookup_refresh.apply_lookup_rows, [Busy("worker 2 does not respond")] * 2

    async def apply_at_last(bus: Bus, name: str) -> None:
        sells(folder, NUT)
        if refusals:
            raise refusals.pop()
        await apply(bus, name)

    monkeypatch.setattr(lookup_refresh, "apply_lookup_rows", apply_at_last)
    monkeypatch.setattr(lookup_refresh, "MAX_CHECK_INTERVAL_S", 0.01)
    (folder / "routes.toml").write_text(CONFIG.replace('"1s"', '"1h"'))
    async with running(folder) as bus:
        await until(lambda: bus.config.lookups and not lookup_problem(bus))
        assert len(bus.config.lookups["products"].rows) == 2
