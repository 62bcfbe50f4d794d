"""A SQL lookup that loses most of its rows keeps the former ones, until an operator accepts the new ones."""

import asyncio
from pathlib import Path

import pytest
from support.dry_runs import run_command
from support.shop_database import refresh, sell
from support.waiting import until

from esb.admin.changes.applying import begin
from esb.admin.control_bus import create_control_bus
from esb.admin.monitoring.incidents import find_problems
from esb.admin.monitoring.status import read_status
from esb.admin.operation.pauses import resume
from esb.admin.request_parsing import UnknownName
from esb.config.loader import load
from esb.config.model import Config
from esb.engine.bus import open_bus
from esb.features.sql_lookups.queries import RowsVanished
from esb.plugin.registry import load_plugins

CONFIG = """esb = 2
defaults.owner = "tests@example.org"
target.out.memory = "out"
[lookup.products]
sql = "SELECT sku, name, price FROM product"
url = "sqlite:shop.db"
every = "100ms"
key = "sku"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }, { set = { "body.product" = 'lookup("products", body.sku, null)' } }, { write = "json" }]
to = ["out"]
"""
REGISTRY = load_plugins()


def stock(folder: Path, count: int) -> None:
    sell(folder, *((f"A-{number}", "Bolt", 1) for number in range(count)))


def configured(folder: Path, text: str = CONFIG) -> Config:
    (folder / "routes.toml").write_text(text)
    return load(folder / "routes.toml", REGISTRY)


def count_rows(config: Config) -> int:
    return len(config.lookups["products"].rows)


@pytest.mark.parametrize(("before", "after"), [(10, 0), (10, 4), (3, 1), (1, 0)])
def test_fewer_than_half_of_the_rows_are_not_believed_even_after_a_restart(
    tmp_path: Path, before: int, after: int
) -> None:
    stock(tmp_path, before)
    refresh(configured(tmp_path))
    stock(tmp_path, after)
    config = configured(tmp_path)
    with pytest.raises(RowsVanished, match=f"{after} of formerly {before} rows"):
        refresh(config)
    assert count_rows(config) == before


@pytest.mark.parametrize("counts", [(10, 5), (2, 1), (0, 0, 3)])
def test_half_of_the_rows_and_a_table_that_was_always_empty_are_believed(tmp_path: Path, counts: tuple[int]) -> None:
    config = configured(tmp_path)
    for count in counts:
        stock(tmp_path, count)
        refresh(config)
        assert (count_rows(config), config.lookups["products"].fault) == (count, "")


def test_a_changed_query_may_return_fewer_rows_but_not_none(tmp_path: Path) -> None:
    stock(tmp_path, 10)
    refresh(configured(tmp_path))
    changed = configured(tmp_path, CONFIG.replace("FROM product", "FROM product LIMIT 1"))
    stock(tmp_path, 0)
    with pytest.raises(RowsVanished, match="no rows"):
        refresh(changed)
    stock(tmp_path, 10)
    refresh(changed)
    assert count_rows(changed) == 1


@pytest.mark.slow
async def test_the_status_reports_vanished_rows_until_they_return_or_are_accepted(tmp_path: Path) -> None:
    stock(tmp_path, 10)
    refresh(configured(tmp_path))
    stock(tmp_path, 0)
    code, output = await asyncio.to_thread(run_command, "lookups", "-f", str(tmp_path / "routes.toml"))
    assert code == 1 and "esb resume lookup products" in output
    async with open_bus(configured(tmp_path), REGISTRY) as bus:
        await begin(bus)
        control = create_control_bus(bus)

        async def problems() -> list:
            return list(find_problems(await read_status(control, {})))

        async def is_well() -> bool:
            return not await problems()

        [problem] = await until(problems)
        assert "esb resume lookup products" in problem.line and count_rows(bus.config) == 10
        [button] = problem.remedies
        assert (button["label"], button["page"]) == ("Accept the new rows…", "/ui/problems/lookup?name=products")
        await asyncio.to_thread(stock, tmp_path, 10)
        await until(is_well)

        await asyncio.to_thread(stock, tmp_path, 2)
        await until(problems)
        with pytest.raises(UnknownName):
            await resume(control, {"scope": "lookup", "name": "other"})
        await resume(control, {"scope": "lookup", "name": "products"})
        assert count_rows(bus.config) == 2
        await until(is_well)

        await asyncio.to_thread(stock, tmp_path, 0)
        await until(problems)
        assert count_rows(bus.config) == 2
