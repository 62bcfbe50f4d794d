"""The menu, the names of messages, the manual on the page, and the fields of a bad row."""

import posixpath
import re
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
from lxml import html
from playwright.async_api import Browser, expect
from support.order_bus import command
from support.page_bus import PageBus, check_accessibility, open_page_bus, open_tab, take_screenshots
from support.users import USERS, bearer, user_section

from esb.features.page import completion
from esb.features.page.completion import link_error_codes
from esb.features.page.help import list_files, read_sections, render_page
from esb.features.page.page_part import list_menu_entries

pytestmark = pytest.mark.asyncio(loop_scope="module")

CONFIG = """
esb = 2
[bus]
name = "wholesale-hamburg-north"
time_zone = "Europe/Berlin"
hide = ["customer"]
[defaults]
owner = "Sales IT"
[target.erp]
memory = "erp"
[target.review]
memory = "review"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }]
keys = { buyer = "{body.customer}", order = "{body.id}" }
cases = [
  { name = "large", when = "body.total > 1000", to = ["erp", "review"] },
  { name = "rest", otherwise = true, to = ["erp"] },
]
[route.lines]
from = { memory = "lines" }
bad = "quarantine"
do = [{ read = "csv", delimiter = ";", encoding = "cp1252", types = { Qty = "int" } }, { split = "rows" }, { write = "json" }]
to = ["erp", "review"]
"""


@pytest.fixture(autouse=True)
def patient_counts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(completion, "COUNTS_TIMEOUT_S", 90)


async def send_bad_messages(bus: PageBus) -> None:
    bus.harness.targets["erp"].answer("422")
    await bus.harness.send("orders", '{"id": "<b>4753", "customer": "Huber", "total": 5}')
    await bus.harness.send("lines", "Order No;Article;Qty\r\nA-1;Dübel;twelve\r\n".encode("cp1252"))
    await bus.harness.settled()


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def bus(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[PageBus]:
    config = CONFIG + USERS + user_section("edda", "editor")
    async with open_page_bus(tmp_path_factory.mktemp("menu"), config, sources=True) as opened:
        await send_bad_messages(opened)
        yield opened


async def read(bus: PageBus, path: str, user: str = "paula", status: int = 200) -> Any:
    response = await bus.client.get(path, headers=bearer(user))
    assert (response.status, response.content_type) == (status, "text/html"), path
    return html.fromstring(await response.text())


@pytest.mark.slow
async def test_the_menu_has_counts_and_only_entries_that_the_person_may_open(bus: PageBus) -> None:
    menus = {}
    for user in ("edda", "vera", "paula"):
        links = (await read(bus, "/ui/help", user)).xpath("//*[@id='site-menu']/a")
        menus[user] = {link.text_content().strip() for link in links}
        for link in links if user == "vera" else ():
            await read(bus, link.get("href"), user)
    assert menus["edda"] == {"Tables", "Help"}
    assert menus["vera"] >= {"Routes 2", "Targets 2", "Alerts", "Held 2", "Help"}
    assert "/ui/playground" not in (await read(bus, "/ui/config", "vera")).xpath("//@href")


@pytest.mark.slow
async def test_the_menu_has_at_most_eleven_entries_whose_tabs_lead_to_all_other_pages(bus: PageBus) -> None:
    menu = (await read(bus, "/", "ada")).xpath("//*[@id='site-menu']/a/@href")
    assert len(menu) <= 11
    reached = set(menu)
    for address in menu:
        reached.update((await read(bus, address, "ada")).xpath("//nav[@aria-label='Related pages']/a/@href"))
    assert reached == {entry.address for entry in list_menu_entries()}


@pytest.mark.parametrize("path", ["/ui/held/dead", "/ui/routes/orders", "/ui/targets/erp"])
async def test_lists_name_a_message_by_its_keys_without_hidden_ones(bus: PageBus, path: str) -> None:
    page = await read(bus, path, "vera")
    assert "order <b>4753" in page.xpath("//main//a/text()")
    assert "Huber" not in page.text_content()


@pytest.mark.slow
async def test_a_command_names_messages_for_a_person_and_keeps_the_columns_of_a_pipe(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG) as own:
        await send_bad_messages(own)
    assert "  order <b>4753  " in await command(tmp_path, "held", "list", "--kind", "dead", "--headers")
    assert (await command(tmp_path, "held", "list", "--kind", "dead")).splitlines()[0].count("\t") == 7


async def test_the_overview_quotes_a_value_only_for_those_who_may_see_it(bus: PageBus) -> None:
    assert ["twelve" in (await read(bus, "/", user)).text_content() for user in ("paula", "vera")] == [True, False]


async def test_the_flow_has_its_name_in_the_menu_and_each_case_once(bus: PageBus) -> None:
    page = await read(bus, "/ui/map")
    assert [item.text_content().strip() for item in page.xpath("//nav//a[@href='/ui/map'] | //h1")] == ["Flow", "Flow"]
    page = await read(bus, "/ui/map?view=routes")
    cases = page.xpath("//g[contains(@class, 'case')]/text[1]/text()")
    assert sorted(cases) == ["large", "rest"]


async def test_the_page_searches_bodies_of_the_last_day_with_the_right_and_a_record(bus: PageBus) -> None:
    path = "/ui/messages?q=d%C3%BCbel&route=lines&bodies=1"
    assert "A-1;Dübel;twelve" in (await read(bus, path)).get_element_by_id("found").text_content()
    assert "twelve" not in (await read(bus, path, "otto", 403)).text_content()
    assert "/search route lines" in (await read(bus, "/ui/audit")).text_content()


@pytest.mark.slow
async def test_help_has_a_search_and_pictures_and_no_other_files(bus: PageBus) -> None:
    hits = (await read(bus, "/ui/help?q=Circuit+breaker", "edda")).xpath("//h2/a/@href")
    assert hits[0].startswith("/ui/help/tasks/patterns/circuit-breaker.md#")
    assert (await read(bus, "/ui/help?q=d420")).findtext(".//h1").startswith("D420")
    assert (await (await bus.client.get("/ui/help/web-page.png", headers=bearer("edda"))).read())[1:4] == b"PNG"
    for path in ("/ui/help/site/build.py", "/ui/help/..%2FREADME.md", "/ui/nothing"):
        await read(bus, path, status=404)


@pytest.mark.slow
async def test_every_link_and_every_hit_in_the_manual_has_its_place() -> None:
    pages = {name: html.fromstring(render_page(name)) for name in list_files() if name.endswith(".md")}
    places = {(name, "") for name in list_files()} | {(name, id) for name in pages for id in pages[name].xpath("//@id")}
    wanted = {(name, section.anchor) for name in pages for section in read_sections(name)}
    for name, page in pages.items():
        for path, _, anchor in (link.partition("#") for link in page.xpath("//@href | //@src") if ":" not in link):
            wanted.add((posixpath.normpath(posixpath.join(posixpath.dirname(name), path)) if path else name, anchor))
    assert wanted - places == set()


async def test_an_error_code_becomes_a_link_and_a_value_stays_text() -> None:
    assert link_error_codes('<p>erp: D420 answered (M350)</p><span class="tag">C404</span>').count("<a href") == 3
    values = (
        '<td>D420</td><p title="a D420 b">&#34;D420&#34; X-D420 D4200 Z999</p><a href="/">a D420</a>'
        "<textarea> D420 </textarea><pre data-verbatim> D420 </pre>"
    )
    assert link_error_codes(values) == values


async def test_a_row_is_corrected_in_fields_on_a_phone(browser: Browser, tmp_path: Path) -> None:
    async with (
        open_page_bus(tmp_path, CONFIG, sources=True) as own,
        open_tab(browser, own.url, viewport={"width": 390, "height": 800}, timezone_id="America/Denver") as tab,
    ):
        await send_bad_messages(own)
        await tab.goto("/ui/targets")
        await tab.get_by_role("button", name="Live").click()
        await expect(tab.locator("#stale")).to_contain_text(re.compile(r"state of 2025-06-15 17:\d\d:\d\d CEST"))
        await expect(tab.get_by_role("link", name="Held 2")).to_be_hidden()
        await tab.get_by_role("button", name="Menu").click()
        await check_accessibility(tab)
        await tab.get_by_role("link", name="Held 2").click()
        await tab.get_by_text("Filter by route").click()
        await tab.get_by_role("combobox", name="Route").select_option("lines")
        await tab.get_by_role("button", name="Filter").click()
        await tab.wait_for_url(re.compile("route=lines"))
        assert await tab.locator("#items .table").evaluate("table => table.scrollWidth <= table.clientWidth")
        await tab.get_by_role("link", name="Correct").click()
        await expect(tab.locator("[aria-invalid]")).to_have_value("twelve")
        await expect(tab.locator(".command:visible")).to_have_count(0)
        await check_accessibility(tab)
        await take_screenshots(tab, "row")
        await tab.get_by_role("button", name="Menu").click()
        await tab.get_by_label("Shell commands").check()
        await tab.keyboard.press("Escape")
        await tab.get_by_label("Qty", exact=True).fill("12")
        await own.harness.advance(1)
        await tab.get_by_role("button", name="Try again").click()
        await expect(tab.locator(".trials")).to_contain_text('"Qty":12')
        await tab.locator(".trials a[title]").click()
        await expect(tab.locator("#actions .primary:visible")).to_have_text("Try again")
        await expect(tab.locator("[aria-invalid]")).to_have_count(0)
        await expect(tab.locator("#show-commands")).to_be_checked()
        await tab.get_by_role("link", name="M293").click()
        await expect(tab.locator("h1")).to_contain_text("M293")
        await check_accessibility(tab)
        await tab.go_back()
        await tab.get_by_role("button", name="Save and send").click()
        await expect(tab.locator("#notice")).to_contain_text("has arrived")
        await own.harness.settled()
        assert own.harness.targets["review"].bodies == ['{"Order No":"A-1","Article":"Dübel","Qty":12}'.encode()]


async def test_enter_in_a_correction_saves_and_sends_it(browser: Browser, tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG, sources=True) as own, open_tab(browser, own.url) as tab:
        await send_bad_messages(own)
        await tab.goto("/ui/held/quarantine")
        await tab.get_by_role("link", name="Correct").first.click()
        await expect(tab.get_by_label("Qty", exact=True)).to_be_focused()
        await tab.keyboard.type("dozen")
        await tab.keyboard.press("Enter")
        await expect(tab.locator("#title")).to_contain_text("dozen")
        await expect(tab.locator("#notice")).to_contain_text("again")
        await expect(tab.locator("#actions .primary:visible")).to_have_text("Correct")
        await expect(tab.locator("[aria-invalid]")).to_have_value("dozen")
