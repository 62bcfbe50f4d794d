"""The flow diagram, bodies and explanations are whole and readable, and texts of users stay text."""

from pathlib import Path

import pytest
from lxml import etree
from playwright.async_api import Browser, expect
from support.page_bus import check_accessibility, open_page_bus, open_tab, take_screenshots

pytestmark = pytest.mark.asyncio(loop_scope="module")

FOLDER = "/srv/exchange/<b>partners&co/north/incoming/orders-of-the-day"
CONFIG = f"""
esb = 2
[defaults]
owner = "Sales IT"
[target.erp]
http = "POST https://erp.example.org/api/orders"
[target.archive]
file = "archive"
[map.order]
number = "body.Order.Id"
note = "body.Order.Note"
amount = "12.5"
[route.orders]
from = [{{ file = "{FOLDER}" }}, {{ amqp = "amqp://127.0.0.1:1/shop", queue = "web.orders" }}]
do = [{{ read = "xml" }}, {{ map = "order" }}, {{ write = "json" }}]
cases = {{ table = "partners.csv", on = "body.number", otherwise = "park" }}
"""
PARTNERS = "key,to\n" + "".join(f"{4700 + n},{'erp' if n % 2 else 'archive'}\n" for n in range(40))
FILES = {"lookups/partners.csv": PARTNERS}
ORDER = """<?xml version="1.0"?>
<Order channel="web" rush='no'>
  <!-- sent by the <shop> -->
  <Id>4711</Id>
  <Note><![CDATA[<img src=x onerror=alert(1)> "gate" 3]]></Note>
</Order>"""


@pytest.mark.slow
async def test_the_saved_flow_stands_alone_with_whole_sources_and_the_kinds_of_targets(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG, FILES) as bus:
        response = await bus.client.get("/ui/map?save=1")
        picture = etree.fromstring(await response.read())
    assert response.content_type == "image/svg+xml" and "attachment" in response.headers["Content-Disposition"]
    assert FOLDER in "".join(picture.xpath("//*[@class='name']/text()"))
    assert "queue web.orders" in picture.xpath("//*[@class='name']/text()")
    assert sorted(picture.xpath("//*[@class='note kind']/text()")) == ["file", "http"]
    assert "var(" not in picture.findtext("{*}style") and picture.xpath("//@href") == []


async def test_bodies_are_coloured_as_text_and_rows_that_did_not_match_are_one_line(
    browser: Browser, tmp_path: Path
) -> None:
    async with open_page_bus(tmp_path, CONFIG, FILES) as bus, open_tab(browser, bus.url) as tab:
        uid = (await bus.harness.send("orders", ORDER)).id
        await bus.harness.settled()
        await tab.goto(f"/ui/messages/{uid}")
        assert await tab.locator("#came-in pre").text_content() == ORDER
        await expect(tab.locator("#came-in .syntax-string")).to_have_text(['"web"', "'no'"])
        await expect(tab.locator("#steps .syntax-key", has_text='"note"').first).to_be_attached()
        await expect(tab.locator("main img")).to_have_count(0)
        await expect(tab.locator("#explain summary")).to_have_text("39 rows or cases did not match")
        assert await tab.locator("#explain .state:visible").all_inner_texts() == ["taken", "not taken"], "and otherwise"
        await take_screenshots(tab, "message-coloured")
        for scheme in ("dark", "light"):
            await tab.emulate_media(color_scheme=scheme)
            await check_accessibility(tab)
            await tab.locator("#explain summary").click()
        await tab.goto("/ui/map")
        await check_accessibility(tab)
        await take_screenshots(tab, "flow")
        async with tab.expect_download() as saved:
            await tab.get_by_role("link", name="Save as SVG").click()
        assert (await saved.value).suggested_filename == "flow.svg"


SECRET_CASES = """
esb = 2
[defaults]
owner = "Sales IT"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }]
cases = [
  { when = 'body.token == "Qzsecret1" && body.kind == "rush"', to = ["erp"] },
  { when = "'Qzsecret2' != body.token && body.kind == 'plain'", to = ["erp"] },
]
"""


@pytest.mark.parametrize("path", ["/ui/routes/orders", "/ui/messages/ID", "/messages/ID", "/explain/ID"])
async def test_the_cases_of_a_message_hide_a_secret_constant_as_its_route_does(path: str, tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, SECRET_CASES) as bus:
        uid = (await bus.harness.send("orders", '{"token": "another", "kind": "plain"}')).id
        await bus.harness.settled()
        shown = await bus.text(path.replace("ID", uid))
    assert "body.token" in shown and "Qzsecret" not in shown
