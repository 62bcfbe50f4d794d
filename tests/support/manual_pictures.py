"""Takes the manual's pictures of the web page, and saves them in a folder: `make docs-pictures`.

Each bus has doubles and a virtual clock, so half an hour of traffic takes seconds.
"""

import asyncio
import json
import random
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from playwright.async_api import Browser, Page, async_playwright, expect
from support.page_bus import PageBus, open_page_bus, open_tab
from support.page_steps import sign_in
from support.servers.chromium import OPTIONS, PROGRAM
from support.small_pictures import reduce_colours
from support.users import user_section
from support.workbench import BOOKING, INVOICE, UNITS
from support.workbench_page import settle

from esb import Rejected, Unavailable
from esb.features.workbench.folder_site import serve_folder

NAMES = ("healthy-bus", "systems", "web-page", "table-grid", "table-review", "workbench")
SHOP = """esb = 2
bus.name = "shop"
defaults.owner = "it@example.org"
connection.shop = { file = "shop" }
connection.erp = { file = "erp" }
connection.carrier = { file = "carrier" }
connection.share = { file = "share" }
target.erp = { connection = "erp", path = "in" }
target.carrier = { connection = "carrier", path = "in" }
target.archive = { connection = "share", path = "archive" }
[route.orders]
owner = "sales@example.org"
from = { connection = "shop", path = "orders", every = "1m" }
to = ["erp", "carrier"]
[route.invoices]
owner = "finance@example.org"
from = { connection = "erp", path = "invoices", every = "1m" }
to = ["archive"]
[route.shipments]
owner = "logistics@example.org"
from = { connection = "carrier", path = "shipments", every = "1m" }
to = ["erp"]
[route.prices]
owner = "sales@example.org"
from = { connection = "share", path = "prices", every = "1m" }
do = [{ read = "json" }]
to = ["erp"]
"""
MESSAGES_PER_MINUTE = {"orders": 14, "invoices": 5, "shipments": 8, "prices": 3}
DEPOTS = """esb = 2
bus.time_zone = "Europe/Berlin"
defaults.owner = "logistics@example.org"
target.leipzig = { memory = "leipzig" }
target.cologne = { memory = "cologne" }
target.hamburg = { memory = "hamburg" }
[route.orders]
from = { memory = "orders" }
keys = { order = "{body.id}" }
do = [{ read = "json" }]
[route.orders.cases]
table = "depots.csv"
when = { country = "body.country", postcode = "body.zip", kg = "body.kg" }
editors = ["edith"]
""" + user_section("edith", "editor")
DEPOT_ROWS = """country,postcode,kg,to,note
DE,01000-09999,> 30,leipzig,heavy goods
DE,50000-51999,,cologne,Rhineland
DE | AT,,,hamburg,
"""
INVOICES = f"""esb = 2
defaults.owner = "finance@example.org"

[map.invoice]
number = 'body.Invoice["@no"]'
day = 'body.Invoice.Issued'
customer = 'body.Invoice.Partner[@role=buyer].Name'
lines = {{ each = 'body.Invoice.Position', map = "line" }}

[map.line]
article = 'item.Article'
unit = 'lookup("units", item.Amount["@unit"])'
quantity = 'decimal(item.Amount)'

[route.invoices]
from = {{ file = "in/invoices" }}
do = [{{ read = "xml" }}, {{ map = "invoice" }}, {{ write = "json" }}]
to = ["books"]

[target.books]
file = "out/invoices"
{UNITS}"""


async def run_shop(bus: PageBus, minutes: int) -> None:
    chance = random.Random(minutes)
    for _ in range(minutes):
        await bus.harness.advance(58)
        for route, rate in MESSAGES_PER_MINUTE.items():
            for _ in range(chance.randint(rate * 2 // 3, rate * 4 // 3)):
                await bus.harness.send(route, json.dumps({"id": chance.getrandbits(32)}))
        await bus.harness.advance(2)


async def save_content(tab: Page, file: Path) -> None:
    """Saves the page without its menu, its top bar and the empty space below it."""
    await tab.locator("main").evaluate(
        "main => Object.assign(main.style, {alignSelf: 'start', paddingBottom: '1.5rem'})"
    )
    await tab.locator("main").screenshot(path=file)


async def take_overviews(browser: Browser, project: Path, pictures: Path) -> None:
    for folder in ("shop/orders", "erp/invoices", "carrier/shipments", "share/prices"):
        (project / folder).mkdir(parents=True)
    async with (
        open_page_bus(project, SHOP, sources=True) as bus,
        open_tab(browser, bus.url, viewport={"width": 1400, "height": 860}) as tab,
    ):
        await run_shop(bus, minutes=31)
        await tab.goto("/")
        await expect(tab.get_by_role("button", name="Live")).to_be_visible()
        await tab.screenshot(path=pictures / "healthy-bus.png")

        pause = {"scope": "target", "name": "carrier", "reason": "maintenance at the carrier"}
        await bus.client.post("/pause", json=pause, raise_for_status=True)
        await run_shop(bus, minutes=2)
        await tab.goto("/ui/map?view=systems")
        await save_content(tab, pictures / "systems.png")

        bus.harness.targets["erp"].answer(*[Rejected("answered 422", evidence=b"no such customer")] * 3)
        bus.harness.targets["archive"].answer(*[Unavailable("the share cannot be reached")] * 1000)
        await bus.harness.send("prices", '{"article": "OAK-20", "price": }')
        await run_shop(bus, minutes=1)
        await tab.goto("/")
        await expect(tab.get_by_role("button", name="Live")).to_be_visible()
        await tab.screenshot(path=pictures / "web-page.png")


async def take_tables(browser: Browser, project: Path, pictures: Path) -> None:
    async with (
        open_page_bus(project, DEPOTS, {"lookups/depots.csv": DEPOT_ROWS}) as bus,
        open_tab(browser, bus.url, viewport={"width": 1120, "height": 700}) as tab,
    ):
        for number, postcode in enumerate(("52062", "20095", "50667", "04109") * 3, 4711):
            await bus.harness.send("orders", json.dumps({"id": number, "country": "DE", "zip": postcode, "kg": 40}))
        await bus.harness.settled()
        await sign_in(tab, "/ui/tables/depots.csv/edit", "edith")
        await type_cell(tab, "postcode, row 2", "50000-53999")
        await type_cell(tab, "to, row 3", "hamburk")
        await expect(tab.locator("#saved")).to_have_text("1 error to correct")
        await save_content(tab, pictures / "table-grid.png")

        await type_cell(tab, "to, row 3", "hamburg")
        await expect(tab.locator("#saved")).to_have_text("Draft saved")
        await tab.get_by_text("Review changes").click()
        await tab.get_by_label("Reason").first.fill("Cologne takes over Aachen and Bonn")
        await save_content(tab, pictures / "table-review.png")


async def type_cell(tab: Page, label: str, text: str) -> None:
    await tab.get_by_label(label, exact=True).fill(text)
    await tab.keyboard.press("Tab")


async def take_workbench(browser: Browser, project: Path, pictures: Path) -> None:
    sample = "".join(line for line in INVOICE.splitlines(keepends=True) if "<Remark>" not in line)
    files = {"invoice.xml": sample, "booking.json": BOOKING, "lookups/units.csv": "code,unit\nMTR,Meter\n"}
    (project / "lookups").mkdir()
    for name, text in {**files, "routes.toml": INVOICES}.items():
        (project / name).write_text(text)
    async with (
        serve_folder(project / "routes.toml", "invoices") as links,
        open_tab(browser, links.page_url, viewport={"width": 1280, "height": 620}) as tab,
    ):
        await tab.goto(links.issue("me"))
        await settle(tab)
        for field, name in (("#sample-file", "invoice.xml"), ("#wanted-file", "booking.json")):
            await tab.locator(field).set_input_files(project / name)
            await expect(tab.locator("main")).to_contain_text(name)
            await settle(tab)
        await expect(tab.locator("#result")).to_contain_text("Liter")
        await tab.screenshot(path=pictures / "workbench.png")


async def main(pictures: Path) -> None:
    async with async_playwright() as playwright:
        # Letters without coloured edges look right on any screen, and need fewer colours.
        browser = await playwright.chromium.launch(executable_path=PROGRAM, args=[*OPTIONS, "--disable-lcd-text"])
        for take in (take_overviews, take_tables, take_workbench):
            with TemporaryDirectory() as project:
                await take(browser, Path(project), pictures)
        for name in NAMES:
            await reduce_colours(browser, pictures / f"{name}.png")
        await browser.close()


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1])))
