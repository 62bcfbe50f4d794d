"""A running repair halts for a change of its rules, and for no other table."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from support.shop_database import set_price
from support.table_bus import CONFIG, TableBus, open_table_bus

from esb.features.replay.changed_rules import ChangeWatch

WITH_STOCK = CONFIG + '[lookup.stock]\nsql = "SELECT sku, price FROM product"\nurl = "sqlite:shop.db"\nkey = "sku"\n'


@pytest.fixture
async def tables(tmp_path: Path) -> AsyncIterator[TableBus]:
    async with open_table_bus(tmp_path, WITH_STOCK) as opened:
        yield opened


async def test_an_edit_of_a_table_concerns_only_the_routes_that_read_it(tables: TableBus) -> None:
    of_orders = ChangeWatch(tables.bus)
    of_notes = ChangeWatch(tables.bus)
    set_price(tables.bus.config, 2)
    assert await of_orders.find_change(["orders"]) == ""
    await tables.change("plants.csv", code="B", plant="Berlin")
    assert await of_notes.find_change(["notes"]) == ""
    assert await of_orders.find_change(["orders"]) == "the table plants.csv has changed since the replay began"


async def test_a_change_of_the_text_concerns_every_route(tables: TableBus) -> None:
    watch = ChangeWatch(tables.bus)
    await tables.harness.apply_config(WITH_STOCK.replace('file = "erp"', 'file = "other"'))
    assert await watch.find_change(["notes"]) == "the configuration has changed since the replay began"
