"""Misrouted orders are repaired by the page alone."""

import asyncio
import csv
import json
from pathlib import Path

import pytest
from lxml import html
from playwright.async_api import Browser, Page, expect
from support.command_bus import CommandBus
from support.page_bus import check_accessibility, open_tab, take_screenshots
from support.page_steps import press, sign_in
from support.ports import free_port
from support.table_bus import open_table_bus
from support.users import SECTIONS, bearer
from support.waiting import until
from support.wrong_plant import CONFIG, open_plant

from esb.features.replay import again_pages
from esb.features.replay.again import handlers, search

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.slow]

WAREHOUSES = """esb = 2
defaults.owner = "it@example.org"
bus.admin = "127.0.0.1:PORT"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }]
keys = { order = "{body.id}" }
cases = { table = "plants.csv", on = "body.country", otherwise = "park", editors = ["otto"] }
[target]
north = { file = "north" }
south = { file = "south" }
west = { file = "west" }
"""


async def route_to(tab: Page, target: str) -> None:
    await tab.goto("/ui/tables/plants.csv/edit")
    await tab.get_by_label("to, row 1").fill(target)
    await tab.get_by_role("link", name="Review changes").click()
    await tab.get_by_label("Reason").fill("Germany moves to the south")
    await press(tab, "Apply", "applied")


async def test_a_corrected_row_leads_to_the_repair_of_its_orders_on_all_workers(
    browser: Browser, tmp_path: Path
) -> None:
    port = free_port()
    (tmp_path / "lookups").mkdir()
    (tmp_path / "lookups/plants.csv").write_text("key,to\nDE,west\nAT,south\nDK,north\nFR,west\n")
    bus = CommandBus(tmp_path, WAREHOUSES.replace("PORT", str(port)) + SECTIONS["otto"])

    def orders_at(target: str) -> list[int]:
        return sorted(json.loads(file.read_text())["id"] for file in (tmp_path / target).glob("[!.]*"))

    async def send(numbers: list[int], target: str) -> None:
        for number in numbers:
            await asyncio.to_thread(bus.accepted, "orders", json.dumps({"id": number, "country": "DE"}))
        await until(lambda: orders_at(target) == numbers)

    misrouted = list(range(4711, 4717))
    async with bus.running_beside("--workers", "2"), open_tab(browser, f"http://127.0.0.1:{port}") as tab:
        await sign_in(tab, "/", "otto")
        await send([4700], "west")
        await route_to(tab, "north")
        await send(misrouted, "north")
        await route_to(tab, "south")
        await tab.get_by_role("link", name="Yes, show the earlier messages").click()
        await expect(tab.locator("#again-missing")).to_contain_text("6 at south")
        await expect(tab.locator("#period")).to_contain_text("1 earlier message differs too")
        await check_accessibility(tab)
        await take_screenshots(tab, "again-preview")
        await tab.get_by_role("button", name="Process 6 messages again").click()
        await expect(tab.locator("#again")).to_contain_text("There is nothing to send")
        await expect(tab.locator("#delivered")).to_contain_text("6 messages were processed again.")
        await take_screenshots(tab, "again-done")
        assert orders_at("south") == misrouted
        async with tab.expect_download() as download:
            await tab.locator("#again-wrong").get_by_role("link", name="CSV").click()
        file = await (await download.value).path()
        rows = csv.DictReader(file.read_text("utf-8-sig").splitlines())
        assert [(int(row["order"]), row["target"]) for row in rows] == [(number, "north") for number in misrouted]

        await tab.get_by_role("link", name="include earlier messages").click()
        await tab.get_by_role("link", name="order 4700").click()
        await take_screenshots(tab, "again-message")
        await tab.get_by_role("link", name="Process again").click()
        await tab.get_by_role("button", name="Process 1 message again").click()
        await expect(tab.locator("#run")).to_contain_text("1 message was processed again.")
        await take_screenshots(tab, "again-one")
        await tab.goto("/ui/timeline?q=4700")
        await expect(tab.locator("#timeline li")).to_contain_text(["Received", "west", "by otto", "south"])
        await take_screenshots(tab, "again-timeline")


async def test_a_later_edit_of_another_cell_does_not_shorten_the_time_of_the_wrong_value(tmp_path: Path) -> None:
    async with open_table_bus(tmp_path) as tables:
        for number, cells in enumerate([{"plant": "Bern"}, {"size": "7"}, {"plant": "Basel"}]):
            await tables.order(number)
            await tables.harness.advance(60)
            await tables.change(code="B", **cells)
            await tables.harness.advance(60)
        response = await tables.client.get("/ui/tables/plants.csv/messages?mistake=1", headers=bearer("edda"))
        assert html.fromstring(await response.text()).xpath("//*[@id='findings']//tbody//th/text()[1]") == [
            "order 1 ",
            "order 2 ",
        ]


async def test_only_a_whole_preview_can_be_confirmed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(search, "BATCH_ITEMS", 1)
    monkeypatch.setattr(handlers, "REQUEST_S", 0)
    monkeypatch.setattr(again_pages, "PREVIEW_S", 0)
    dropping = CONFIG.replace("{ map", '{ keep = "body.id > 1", reason = "small" }, { map')
    async with open_plant(tmp_path, dropping) as plant:
        for number in (1, 2, 3):
            await plant.order(number)
            await plant.harness.advance(60)
        await plant.apply()
        (address,) = html.fromstring(await plant.get("/ui/routes/orders")).xpath("//a[.='Process again…']/@href")
        page = html.fromstring(await plant.get(address))
        assert not page.xpath("//main//form[@method='post']")
        (whole,) = page.xpath("//a[.='compare all']/@href")
        assert "Process 3 messages again" in await plant.get(whole)
        assert "is not a time" in await plant.get(f"{address}&since=soon")


async def test_the_address_of_the_pages_leads_to_the_overview(tmp_path: Path) -> None:
    async with open_plant(tmp_path) as plant:
        assert "<title>Overview" in await plant.get("/ui/")


async def test_a_download_that_is_too_long_leads_to_the_time_fields(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(again_pages, "MAX_DOWNLOADED", 1)
    monkeypatch.setattr(search, "BATCH_ITEMS", 1)
    monkeypatch.setattr(handlers, "REQUEST_S", 0)
    async with open_plant(tmp_path) as plant:
        await plant.order(1, 2)
        await plant.apply(CONFIG.replace('to = ["erp"]', 'to = ["wms"]'))
        address = "/ui/process-again/download?route=orders&only=wrong"
        response = await plant.bus.client.get(address, headers=bearer("otto"))
        page = html.fromstring(await response.text())
        assert response.status == 400
        assert "--route orders --process-again --diff --wrong-list wrong.csv" in page.text_content()
        assert page.xpath("//main//form[@action='/ui/process-again/download']//input/@name") == [
            "route",
            "only",
            "format",
            "since",
            "until",
        ]


async def test_a_message_leads_to_its_table_and_one_button_also_repairs_what_has_failed(tmp_path: Path) -> None:
    async with open_table_bus(tmp_path) as tables:

        async def read(address: str) -> html.HtmlElement:
            response = await tables.client.get(address, headers=bearer("otto"))
            return html.fromstring(await response.text())

        tables.harness.targets["erp"].answer("422")
        await tables.order(4711)
        await tables.order(4712)
        message = await read("/ui/messages?q=4712")
        assert "/ui/tables/plants.csv/history" in message.xpath("//*[@id='tables']//a/@href")
        await tables.change(code="B", plant="Bern")
        page = await read("/ui/tables/plants.csv/messages?mistake=1")
        (button,) = page.xpath("//main//button[contains(@class, 'primary')]")
        assert button.text_content().strip() == "Process 2 messages again"
