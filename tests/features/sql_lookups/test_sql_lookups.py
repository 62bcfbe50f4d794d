"""A lookup from a database is read on its schedule, whatever happens to the configuration."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from support.command_bus import CommandBus
from support.shop_database import read_rows, sell
from support.waiting import until

from esb.admin.changes.applying import begin, reload, roll_back
from esb.config.loader import load, load_with_problems
from esb.engine.bus import Bus, open_bus
from esb.engine.store.config_changes import read_history
from esb.engine.store.journal_chain import OperatorAction
from esb.features.canary.control import start
from esb.features.sql_lookups import lookup_refresh
from esb.features.sql_lookups.queries import LookupUnavailable
from esb.plugin.registry import load_plugins

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[secrets]
shop = "env:SHOP"
[lookup.products]
sql = "SELECT sku, name, price FROM product"
url = "sqlite:shop.db"
every = "100ms"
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


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "routes.toml").write_text(CONFIG)
    for name in ("in", "told", "plain"):
        (tmp_path / name).mkdir()
    sell(tmp_path, NUT, BOLT)
    return tmp_path


@asynccontextmanager
async def running(folder: Path) -> AsyncIterator[Bus]:
    async with open_bus(load(folder / "routes.toml", REGISTRY), REGISTRY) as bus:
        await begin(bus)
        yield bus


async def until_named(bus: Bus, name: str) -> None:
    """Waits until the product A-1 has this name in the rows of the bus."""
    await until(lambda: bus.config.lookups["products"].rows.get(("A-1",), {}).get("name") == name)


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


async def test_a_message_waits_at_its_source_until_its_lookup_has_rows(folder: Path) -> None:
    (folder / "shop.db").rename(folder / "away.db")
    async with running(folder) as bus:
        order = asyncio.create_task(made_of(folder, "A-1", 1))
        await until(lambda: "Messages that need it wait" in lookup_problem(bus))
        (folder / "away.db").rename(folder / "shop.db")
        assert (await order)["name"] == "Bolt"


async def test_a_refresh_makes_no_configuration_and_no_entry_in_the_history(folder: Path) -> None:
    async with running(folder) as bus:
        config = bus.config
        await until_named(bus, "Bolt")
        await asyncio.to_thread(sell, folder, ("A-1", "Bolt M4", 2))
        await until_named(bus, "Bolt M4")
        assert (await made_of(folder, "A-1", 1))["name"] == "Bolt M4"
        assert bus.config is config
        assert [change.what for change in await bus.store.query(read_history)] == ["start"]


@pytest.mark.parametrize(("right", "wrong"), [('"unknown"', '"a slip"'), ("FROM product", "FROM product LIMIT 9")])
async def test_a_rollback_keeps_the_newest_rows_and_their_refresh(folder: Path, right: str, wrong: str) -> None:
    async with running(folder) as bus:
        await until_named(bus, "Bolt")
        (folder / "routes.toml").write_text(CONFIG.replace(right, wrong))
        await reload(bus)
        await asyncio.to_thread(sell, folder, ("A-1", "Screw", 2))
        await until_named(bus, "Screw")
        await roll_back(bus, "", OperatorAction(what="rollback", actor="ann"))
        assert wrong not in bus.config.file_texts["routes.toml"]
        assert bus.config.lookups["products"].rows["A-1",]["name"] == "Screw"
        await asyncio.to_thread(sell, folder, ("A-1", "Nail", 3))
        await until_named(bus, "Nail")


async def test_a_canary_stops_no_refresh_and_its_own_query_is_read_too(folder: Path) -> None:
    (folder / "next.toml").write_text(CONFIG.replace("FROM product", "FROM product LIMIT 9"))
    canary = '[bus]\ncanary = { config = "next.toml", share = "50%", undo_if = [] }\n[defaults]'
    (folder / "routes.toml").write_text(CONFIG.replace("[defaults]", canary))
    async with running(folder) as bus:
        await start(bus, OperatorAction(what="canary start"))
        _, tried = bus.slots.planner_choice.sending_configs()
        await asyncio.to_thread(sell, folder, ("A-1", "Screw", 2))
        await until_named(bus, "Screw")
        await until(lambda: [row["name"] for row in tried.lookups["products"].rows.values()] == ["Screw"])
        assert not lookup_problem(bus)


async def test_a_database_that_is_away_leaves_the_last_rows_and_status_says_so(folder: Path) -> None:
    async with running(folder) as bus:
        await until_named(bus, "Bolt")
        (folder / "shop.db").rename(folder / "away.db")
        await until(lambda: lookup_problem(bus))
        assert "The previous rows stay in use" in lookup_problem(bus)
        assert (await made_of(folder, "A-1", 1))["name"] == "Bolt"
        (folder / "away.db").rename(folder / "shop.db")
        await until(lambda: not lookup_problem(bus))


async def test_a_database_that_hangs_delays_no_lookup_of_another_database(folder: Path, monkeypatch) -> None:
    other = '[lookup.other]\nsql = "SELECT 1 AS n"\nurl = "sqlite:other.db"\nkey = "n"\n[lookup.products]'
    (folder / "routes.toml").write_text(CONFIG.replace("[lookup.products]", other))
    fetch = lookup_refresh.fetch

    async def hang_for_other(query: Any, *more: Any, **keywords: Any) -> bool:
        return await (asyncio.Event().wait() if query.name == "other" else fetch(query, *more))

    monkeypatch.setattr(lookup_refresh, "fetch", hang_for_other)
    async with running(folder) as bus:
        await until_named(bus, "Bolt")
        assert "lookup.other" not in bus.services.healths


async def test_changed_files_on_disk_stop_no_refresh_and_are_not_applied(folder: Path) -> None:
    async with running(folder) as bus:
        before = bus.config.hash
        (folder / "routes.toml").write_text(CONFIG.replace('drop = "unknown"', "drop = "))
        await asyncio.to_thread(sell, folder, ("A-1", "Screw", 2))
        await until_named(bus, "Screw")
        assert bus.config.hash == before


async def test_rows_that_the_lookup_cannot_use_change_nothing(folder: Path) -> None:
    async with running(folder) as bus:
        await until_named(bus, "Bolt")
        [saved] = (folder / "var" / "lookup-rows").glob("*.rows")
        before = saved.read_bytes()
        await asyncio.to_thread(sell, folder, BOLT, ("A-2", "Nut", "dear"))
        await until(lambda: lookup_problem(bus))
        assert '"dear" is not a number' in lookup_problem(bus)
        assert (saved.read_bytes(), len(bus.config.lookups["products"].rows)) == (before, 2)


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


async def test_another_query_is_read_before_its_configuration_runs(folder: Path) -> None:
    other = CONFIG.replace("SELECT sku, name, price FROM", "SELECT name AS sku, price, 'x' AS colour FROM")
    async with running(folder) as bus:
        (folder / "routes.toml").write_text(other.replace('every = "100ms"', 'value = "colour"'))
        await reload(bus)
        assert bus.config.lookups["products"].rows["Bolt",] == "x"


@pytest.mark.parametrize(
    ("zone", "time"),
    [
        ("", "2026-07-03 00:30:00"),
        ('time_zone = "UTC"', "2026-07-03T00:30:00+00:00"),
        ('time_zone = "Europe/Berlin"', "2026-07-03 00:30:00"),
    ],
)
async def test_a_time_gets_an_offset_only_from_a_database_in_another_zone(folder: Path, zone: str, time: str) -> None:
    text = CONFIG.replace("[defaults]", '[bus]\ntime_zone = "Europe/Berlin"\n[defaults]')
    (folder / "routes.toml").write_text(text.replace('every = "100ms"', zone))
    sell(folder, ("A-0", None, 1), ("A-1", "2026-07-03 00:30:00", 1))
    async with running(folder) as bus:
        await until(lambda: "lookup.products" in bus.services.healths)
        assert bus.config.lookups["products"].rows["A-1",]["name"] == time
        assert bus.notices.list_open() == []


@pytest.mark.slow
async def test_every_worker_uses_the_rows_that_the_first_has_read(folder: Path) -> None:
    bus = CommandBus(folder, CONFIG.replace('shop = "env:SHOP"', ""))
    async with bus.running_beside("--workers", "2"):

        async def have_all(name: str) -> bool:
            there = set((folder / "out").glob("[!.]*"))
            for _ in range(8):
                await asyncio.to_thread(bus.accepted, "orders", '{"sku": "A-1"}')
            await until(lambda: len(set((folder / "out").glob("[!.]*")) - there) == 8)
            return all(name in file.read_text() for file in set((folder / "out").glob("[!.]*")) - there)

        assert (await made_of(folder, "A-1", 1))["name"] == "Bolt"
        await asyncio.to_thread(sell, folder, ("A-1", "Screw", 2))
        await until(lambda: have_all("Screw"))
        assert len((await asyncio.to_thread(bus.json, "history"))["changes"]) == 1
