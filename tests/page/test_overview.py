"""The first page says what is wrong, and shows all routes."""

from __future__ import annotations

from pathlib import Path

import pytest
from page_bus import check_accessibility, open_page_bus, open_tab, take_screenshots
from playwright.async_api import Browser, expect

pytestmark = pytest.mark.asyncio(loop_scope="module")

CONFIG = """
esb = 1
[bus]
name = "plant"
[defaults]
owner = "Sales IT"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
to = ["erp"]
"""


async def test_the_overview_lists_the_routes(browser: Browser, tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG) as bus, open_tab(browser, bus.url) as tab:
        await bus.harness.send("orders", "{}")
        await tab.goto("/")
        await expect(tab.get_by_role("row", name="orders")).to_contain_text("1")
        await check_accessibility(tab)
        await take_screenshots(tab, "overview")
