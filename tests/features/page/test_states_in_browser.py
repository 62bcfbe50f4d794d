"""The states of routes, targets and orders during an outage and a pause, and after a rollback, in a browser."""

from pathlib import Path

import pytest
from playwright.async_api import Browser, expect
from support.page_bus import check_accessibility, open_page_bus, open_tab, take_screenshots

from esb.admin.changes.applying import ROLLED_BACK, set_files_notice
from esb.config.locations import reject_files

pytestmark = pytest.mark.asyncio(loop_scope="module")

CONFIG = """esb = 2
[defaults]
owner = "Sales IT"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
to = ["route:booking"]
[route.booking]
from = { route = true }
to = ["erp"]
"""


async def test_an_order_behind_a_second_route_waits_until_it_has_arrived(browser: Browser, tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG, sources=True) as bus, open_tab(browser, bus.url) as tab:
        bus.harness.targets["erp"].answer("down")
        await bus.harness.send("orders", "{}")
        await bus.harness.settled()
        await tab.goto("/ui/routes/orders")
        await expect(tab.locator("#state")).to_have_text("target fails")
        await expect(tab.locator("#figures")).to_contain_text("1 waits in route booking")
        await expect(tab.locator("#recent tbody .state")).to_have_text("waiting")
        await check_accessibility(tab)
        await take_screenshots(tab, "route-behind-outage")
        await tab.locator("#recent tbody a").click()
        await expect(tab.locator(".heading .state")).to_have_text("waiting")

        await tab.goto("/ui/targets/erp")
        await tab.locator("#pause").get_by_label("Reason").fill("upgrade")
        await tab.get_by_role("button", name="Pause", exact=True).click()
        await expect(tab.locator("#state")).to_have_text("paused")
        await expect(tab.locator("main")).not_to_contain_text("are retried")
        await tab.locator("#switch").get_by_role("button", name="Resume").click()
        await expect(tab.locator("#notice")).to_contain_text("resumed")
        await bus.harness.advance(60)
        await tab.goto("/ui/routes/orders")
        await expect(tab.locator("#state")).to_have_text("ok")
        await expect(tab.locator("#recent tbody .state")).to_have_text("done")

        reject_files(bus.harness.bus.config, ROLLED_BACK)
        set_files_notice(bus.harness.bus, ROLLED_BACK)
        await tab.goto("/")
        await expect(tab.locator("main")).to_contain_text("The files on disk are not in use")
        await expect(tab.locator("main")).not_to_contain_text("degraded")
