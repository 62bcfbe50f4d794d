"""The overview and the flow diagram in a browser."""

import asyncio
import re
from pathlib import Path

import pytest
from click.testing import CliRunner
from playwright.async_api import Browser, expect
from support.page_bus import PageBus, check_accessibility, open_page_bus, open_tab, take_screenshots

from esb.cli import esb
from esb.features.page import live

pytestmark = pytest.mark.asyncio(loop_scope="module")

CONFIG = """
esb = 2
[bus]
name = "plant"
[defaults]
owner = "Sales IT"
[target.erp]
memory = "erp"
[target.crm]
memory = "crm"
[route.orders]
contact = "phone 4711"
runbook = "https://wiki.example.org/orders"
from = { memory = "orders" }
do = [{ read = "json" }]
bad = "quarantine"
cases = [{ name = "known", when = "body.known", to = ["erp"] }]
[route.leads]
from = { memory = "leads" }
to = ["crm"]
"""


@pytest.fixture(autouse=True)
def short_rounds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live, "MAX_ROUND_S", 0.5)


async def break_target(bus: PageBus, route: str, target: str) -> None:
    bus.harness.targets[target].answer("500")
    await bus.harness.send(route, '{"known": true}')
    await bus.harness.settled()


async def test_an_open_page_follows_the_bus_and_keeps_the_input_of_the_user(browser: Browser, tmp_path: Path) -> None:
    phone = {"width": 390, "height": 700}
    async with open_page_bus(tmp_path, CONFIG, sources=True) as bus, open_tab(browser, bus.url, viewport=phone) as tab:
        await tab.goto("/")
        await expect(tab.locator("#problems")).to_have_text("Nothing needs attention.")
        await tab.keyboard.press("Control+k")
        await tab.keyboard.type("47")
        table = tab.get_by_role("region", name="Table of routes")
        await table.get_by_role("link", name="orders").focus()
        await tab.keyboard.press("ArrowDown")
        await table.evaluate("table => table.scrollLeft = 120")

        await break_target(bus, "leads", "crm")

        await expect(tab.locator("article")).to_contain_text("Target crm fails")
        await expect(tab).to_have_title("(1) Overview · plant · esb")
        await expect(table.locator("tbody a")).to_have_text(["leads", "orders"])
        await expect(table.get_by_role("link", name="leads")).to_be_focused()
        await expect(tab.get_by_label("Find a message")).to_have_value("47")
        assert await table.evaluate("table => table.scrollLeft") == 120
        assert await tab.evaluate("document.documentElement.scrollWidth") == phone["width"]


async def test_a_page_says_when_it_is_paused_or_out_of_date(browser: Browser, tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG, sources=True) as bus, open_tab(browser, bus.url) as tab:
        await tab.goto("/ui/map?view=routes")
        await tab.get_by_role("button", name="Live").click()
        await expect(tab.locator("#stale")).to_contain_text("Updates are paused.")
        await break_target(bus, "orders", "erp")
        await tab.get_by_role("button", name="Paused").click()
        await expect(tab.locator("a[href='/ui/targets/erp'] .word")).to_have_text("failing")
        await expect(tab.locator("#stale")).to_be_hidden()
        await check_accessibility(tab)
        await take_screenshots(tab, "map-small")

        await bus.client.server.close()

        await expect(tab.get_by_role("button", name="Out of date")).to_be_visible()
        await expect(tab.locator("#stale")).to_contain_text(
            re.compile(r"does not answer\. This page shows the state of")
        )
        await take_screenshots(tab, "stale")


async def test_the_overview_is_accessible_in_light_and_dark_and_keeps_the_choice(
    browser: Browser, tmp_path: Path
) -> None:
    async with open_page_bus(tmp_path, CONFIG, sources=True) as bus, open_tab(browser, bus.url) as tab:
        await bus.harness.send("orders", "{")
        await break_target(bus, "orders", "erp")
        await bus.client.post("/pause", json={"scope": "target", "name": "crm", "reason": "upgrade"})
        await tab.goto("/")
        await check_accessibility(tab)
        await tab.get_by_label("Switch between light and dark").click()
        await tab.get_by_label("Filter by name").fill("erp")
        await tab.keyboard.press("Enter")
        await expect(tab.locator("#routes tbody th a")).to_have_text(["orders"])
        await expect(tab.locator("html")).to_have_css("color-scheme", "dark")
        await check_accessibility(tab)


async def test_the_status_as_one_file_needs_nothing_else(browser: Browser, tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG, sources=True) as bus:
        await bus.harness.send("orders", "{")
        await bus.harness.settled()
    result = await asyncio.to_thread(CliRunner().invoke, esb, ["status", "--html", "-f", str(tmp_path / "routes.toml")])
    assert result.exit_code == 0, result.output
    async with open_tab(browser, bus.url) as tab:
        await tab.set_content(result.stdout)
        await expect(tab.locator("article h3")).to_have_text(["The bus is stopped", "Route orders has 1 held item"])
        await expect(tab.locator("#held")).to_contain_text("not JSON")
        await expect(tab.locator("script, link, img, a[href^='/']")).to_have_count(0)
        await take_screenshots(tab, "file")
