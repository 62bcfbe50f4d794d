"""From an order number to what was sent: the search, the page of a message, and the playground."""

import json
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from playwright.async_api import Browser, expect
from support.http_peer import answer, peer
from support.page_bus import PageBus, check_accessibility, open_page_bus, open_tab, take_screenshots
from support.users import PASSWORD, USERS, bearer

from esb import Incoming
from esb.admin.messages import search
from esb.admin.store import message_queries, message_search
from esb.features.page import message

pytestmark = pytest.mark.asyncio(loop_scope="module")

CONFIG = """
esb = 2
[bus]
name = "plant"
time_zone = "Europe/Berlin"
hide = ["iban"]
[defaults]
owner = "Sales IT"
[map.erp]
number = "body.id"
customer = "body.customer"
total = "body.total"
account = "body.iban"
[target.erp]
http = "POST URL"
[target.archive]
memory = "archive"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }, { map = "erp" }, { write = "json" }]
keys = { order = "{body.id}" }
bad = "quarantine"
cases = [
  { name = "test", when = 'body.total == 0 || header["x-channel"] == "test"', drop = "a test order" },
  { name = "big", when = 'body.total >= 1000', to = ["erp", "route:filing"] },
  { name = "rest", otherwise = true, to = ["erp"] },
]
[route.filing]
from = { route = true }
to = ["archive"]
"""
IBAN = "DE02120300000000202051"


def order(number: int, total: int = 120) -> str:
    fields = {"id": str(number), "customer": "Huber <b>& Söhne</b>", "total": total, "iban": IBAN, "note": "gate 3"}
    return json.dumps(fields, indent=2, ensure_ascii=False)


async def send(bus: PageBus, body: str, name: str) -> str:
    incoming = Incoming(body=body.encode(), about={"name": name}, headers={"x-channel": "shop"})
    accepted = await bus.harness.bus.inbound.inject("orders", incoming)
    await bus.harness.settled()
    bus.harness.clock.advance(7)
    await bus.harness.settled()
    return accepted.id


@asynccontextmanager
async def open_shop(folder: Path, more: str = "") -> AsyncIterator[tuple[PageBus, list[str]]]:
    """A bus with an order that was delivered at the second attempt, a dead one, a dropped one and a broken one."""
    answers = answer(503, "stocktaking"), answer(201, '{"id": "A-17"}'), answer(422, "field 'plant' is required")
    async with peer(*answers) as erp:
        config = CONFIG.replace("URL", erp.url()) + more
        async with open_page_bus(folder, config, real=["erp"]) as bus:
            bodies = order(4711, 1490), order(4712), order(4713, 0), "{"
            yield bus, [await send(bus, body, f"shop-{n}.json") for n, body in enumerate(bodies)]


async def test_an_order_number_leads_to_what_was_sent_in_one_step(browser: Browser, tmp_path: Path) -> None:
    async with open_shop(tmp_path) as (bus, ids), open_tab(browser, bus.url) as tab:
        await tab.goto("/ui/messages")
        await expect(tab.locator("#found li")).to_have_count(5)
        await check_accessibility(tab)
        await take_screenshots(tab, "search")
        await tab.get_by_label("Find a message").fill("4711")
        await tab.keyboard.press("Enter")
        await expect(tab).to_have_url(f"{bus.url}/ui/messages/{ids[0]}")
        for text in ("Received shop-0.json", "Attempt 1 failed", "stocktaking", "Delivered", "filing", "archive"):
            await expect(tab.locator("#timeline")).to_contain_text(text)
        await expect(tab.locator("#came-in")).to_contain_text('"customer": "Huber <b>& Söhne</b>"')
        await expect(tab.locator("#outcomes tbody tr")).to_contain_text(["A-17", "archive through filing"])
        for part in ("#outcomes", "#came-in", ".sent", ".answered"):
            await expect(tab.locator(part)).to_be_in_viewport(ratio=1)
        await expect(tab.locator(".sent")).to_contain_text('"number": "4711"')
        await expect(tab.locator(".answered")).to_contain_text('"id": "A-17"')
        await expect(tab.locator("#explain")).to_contain_text("body.total = 1490")
        await expect(tab.locator("#explain")).to_contain_text("Result: goes to erp, route filing")
        assert IBAN not in await tab.content()
        await check_accessibility(tab)
        await take_screenshots(tab, "message")
        step = tab.locator("#steps li").nth(1)
        await step.locator("summary").click()
        await expect(step.locator(".input")).to_contain_text('"id": "4711"')
        await expect(step.locator(".result")).to_contain_text('"number": "4711"')
        await take_screenshots(tab, "message-step")
        await tab.get_by_role("link", name="Timeline of this order").click()
        await expect(tab.locator("main")).to_contain_text("2 routes: orders, filing")
        await check_accessibility(tab)
        await take_screenshots(tab, "timeline")
        await tab.go_back()
        await tab.locator("summary", has_text="Show hidden values").click()
        await tab.get_by_label("Reason").fill("a complaint")
        await tab.get_by_role("button", name="Show hidden values").click()
        await expect(tab.locator(".sent")).to_contain_text(IBAN)
        assert "a complaint" in await bus.text("/actions")


async def test_the_filters_find_a_dead_letter_without_javascript(browser: Browser, tmp_path: Path) -> None:
    async with open_shop(tmp_path) as (bus, _), open_tab(browser, bus.url, java_script_enabled=False) as tab:
        await tab.goto("/ui/messages")
        await tab.get_by_label("Key, id, file or text").fill("plant")
        await tab.get_by_role("combobox", name="Target").select_option("erp")
        await tab.get_by_role("combobox", name="State").select_option("held")
        await tab.get_by_role("button", name="Search").click()
        await expect(tab.locator("main")).to_contain_text("esb messages search plant --target erp --state held")
        await expect(tab.locator("#found li")).to_contain_text("field `plant` is required")
        await tab.get_by_role("link", name="order 4712").click()
        link = tab.get_by_role("link", name="Correct", exact=True)
        await take_screenshots(tab, "message-dead")
        await link.click()
        await expect(tab.get_by_role("heading", level=1)).to_contain_text("Held item: order 4712")


async def test_the_playground_shows_the_chosen_case_and_why_the_others_failed(browser: Browser, tmp_path: Path) -> None:
    async with open_shop(tmp_path, USERS) as (bus, _), open_tab(browser, bus.url) as tab:
        await tab.goto("/ui/playground")
        await tab.get_by_label("User").fill("otto")
        await tab.get_by_label("Password or key").fill(PASSWORD)
        await tab.get_by_role("button", name="Sign in").click()
        await tab.get_by_role("textbox", name="Message", exact=True).fill(order(5000))
        await tab.get_by_role("button", name="Try it").click()
        await expect(tab.locator("#result")).to_contain_text("Result: goes to erp")
        await expect(tab.locator("#explain li", has_text="body.total >= 1000")).to_contain_text("this is why not")
        await expect(tab.locator(".output")).to_contain_text('"number": "5000"')
        await check_accessibility(tab)
        await take_screenshots(tab, "playground")
        await tab.get_by_text("Headers and file").click()
        await tab.get_by_label("Headers, one").fill("X-Channel: test\n\n")
        file = {"name": "o.json", "mimeType": "text/plain", "buffer": order(5001).encode("utf-8-sig")}
        await tab.get_by_label("A file in place of the text").set_input_files(file)
        await tab.get_by_role("button", name="Try it").click()
        await expect(tab.locator("#result")).to_contain_text("dropped a test order")
        await expect(tab.locator("#steps")).to_contain_text("5001")
        assert len(await bus.harness.bus.store.query(message_queries.messages)) == 5


@pytest.mark.slow
async def test_payloads_are_neither_shown_nor_found_without_the_right(tmp_path: Path) -> None:
    async with open_shop(tmp_path, USERS) as (bus, ids):

        async def text(user: str, path: str) -> str:
            return str(await (await bus.client.get(path, headers=bearer(user))).text())

        for uid, words in ((ids[0], ("Huber", "A-17", "stocktaking", "1490")), (ids[1], ("is required",))):
            for user, is_shown in (("paula", True), ("vera", False)):
                page = await text(user, f"/ui/messages/{uid}?steps=1")
                assert (uid in page, [word in page for word in words]) == (True, [is_shown] * len(words))
        found = [ids[1] in await text(user, "/ui/messages?q=is+required") for user in ("paula", "vera")]
        assert found == [True, False]


@pytest.mark.slow
async def test_each_message_has_one_address_and_each_limit_is_shown(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with open_shop(tmp_path) as (bus, ids):
        assert (await bus.client.get(f"/ui/messages/{ids[0]}.erp")).url.path == f"/ui/messages/{ids[0]}"
        assert "This message is held" in await bus.text(f"/ui/messages/{ids[3]}")
        assert "Search for 4711" in await bus.text("/ui/messages/4711", 404)
        assert "No message found" in await bus.text("/ui/messages?q=nothing")
        assert "is not a time" in await bus.text("/ui/messages?since=yesterday", 400)
        assert "--since 2020-07-01T08:00:00+02:00" in await bus.text("/ui/messages?since=2020-07-01T08:00")
        wrong = await bus.client.post("/ui/playground", data={"route": "orders", "body": "kept", "headers": "x"})
        assert (wrong.status, "is not a header" in await wrong.text(), "kept" in await wrong.text()) == (400, 1, 1)
        monkeypatch.setattr(message, "MAX_RERUN_BYTES", 10)
        assert "Run the steps again" in await bus.text(f"/ui/messages/{ids[0]}")
        assert "bytes to fields" in await bus.text(f"/ui/messages/{ids[0]}?steps=1")
        monkeypatch.setattr(search, "PAGE_SIZE", 1)
        assert ">Older</a>" in await bus.text("/ui/messages")
        monkeypatch.setattr(search, "TIME_LIMIT_S", 0.0)
        monkeypatch.setattr(message_search, "_STEPS_PER_CHECK", 1)
        assert "The search ran out of time" in await bus.text("/ui/messages?q=shop")


async def test_a_user_cannot_guess_a_hidden_value_by_key_or_in_the_playground(tmp_path: Path) -> None:
    config = CONFIG.replace("URL", "http://127.0.0.1:9").replace('order = "{body.id}"', 'account = "{body.iban}"')
    async with open_page_bus(tmp_path, config + USERS) as bus:
        uid = await send(bus, order(1), "o.json")
        for path in (f"/messages?key={IBAN}", f"/trace/account={IBAN}", f"/search?q={IBAN}"):
            assert uid not in await (await bus.client.get(path, headers=bearer("paula"))).text()
        assert uid in await (await bus.client.get(f"/messages?key={uid}", headers=bearer("paula"))).text()
        form = {"route": "orders", "body": order(1)}
        page = await (await bus.client.post("/ui/playground", data=form, headers=bearer("otto"))).text()
    assert ("hidden:***" in page, re.search("hidden:[0-9a-f]", page)) == (True, None)


@pytest.mark.slow
async def test_a_row_of_a_file_is_found_and_leads_to_its_file(tmp_path: Path) -> None:
    config = CONFIG[: CONFIG.index("[target.erp]")] + (
        '[target.erp]\nmemory = "erp"\n[route.orders]\nfrom = { memory = "orders" }\nto = ["erp"]\n'
        'do = [{ read = "csv" }, { split = "body.rows", keys = { order = "{body.id}" } }, { map = "erp" },'
        ' { write = "json" }]\n'
    )
    rows = "id,customer,total,iban\n" + "".join(f"{n},Huber,5,{IBAN}\n" for n in range(100, 112))
    async with open_page_bus(tmp_path, config) as bus:
        uid = await send(bus, rows, "eil.csv")
        row, file = await bus.text("/ui/messages?q=111"), await bus.text("/ui/messages?q=eil.csv")
    assert [text in row for text in ("<h1>order 111", f"/ui/messages/{uid}", "Body after step", IBAN)] == [1, 1, 1, 0]
    assert [text in file for text in ("<h1>eil.csv", "Only some", "a different result", IBAN)] == [1, 1, 0, 0]
    assert ("12 read, " in file, "Line 2" in file) == (True, True)
