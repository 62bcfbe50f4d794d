"""Dead letters, quarantine and parked items on the page: see the cause, fix, release, discard and replay."""

import asyncio
import json
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from playwright.async_api import Browser, Page, expect
from support import held_items
from support.page_bus import PageBus, check_accessibility, open_page_bus, open_tab, take_screenshots
from support.users import USERS, bearer

from esb.admin.held.body_editing import fingerprint
from esb.admin.serializers import body_bytes
from esb.errors import Rejected

pytestmark = pytest.mark.asyncio(loop_scope="module")

CONFIG = """
esb = 2
[bus]
name = "plant"
time_zone = "Europe/Berlin"
hide = ["iban"]
[defaults]
owner = "Sales IT"
[target.erp]
memory = "erp"
[target.archive]
memory = "archive"
[map.order]
order = "body.id"
total = "body.total"
[route.orders]
from = { memory = "orders" }
contact = "+49 30 5550 17"
runbook = "https://wiki.example.org/orders"
keys = { order = "{body.id}" }
do = [{ read = "json" }, { check = "order@1" }, { map = "order" }, { write = "json" }]
cases = [{ name = "priced", when = "body.total > 0", to = ["erp"] }]
[route.files]
from = { memory = "files" }
to = ["archive"]
"""
FILES = {"contracts/order@1.toml": '[field]\nid = { type = "int", required = true }\ntotal = { range = "..1000" }\n'}
NO_CURRENCY = Rejected("answered 422", evidence=b'{"error": "field <b>currency</b> is required"}')


async def send(bus: PageBus, route: str, body: bytes | str, answer: Any = None, **more: Any) -> str:
    target = "erp" if route == "orders" else "archive"
    if answer is not None:
        bus.harness.targets[target].answer(answer)
    accepted = await bus.harness.send(route, body, **more)
    await bus.harness.advance(60)
    return accepted.id if answer is None else f"{accepted.id}.{target}"


async def order(bus: PageBus, number: int, total: int = 20, answer: Any = None) -> str:
    return await send(bus, "orders", json.dumps({"id": number, "total": total}), answer)


@asynccontextmanager
async def open_plant(folder: Path, config: str = CONFIG) -> AsyncIterator[PageBus]:
    async with open_page_bus(folder, config, FILES, maintenance_s=3600) as bus:
        yield bus


async def check_page(tab: Page, name: str) -> None:
    await check_accessibility(tab)
    await take_screenshots(tab, name)


async def press(tab: Page, name: str) -> None:
    await tab.get_by_role("button", name=name).click()


async def run_until(bus: PageBus, tab: Page, **wanted: Any) -> None:
    """Moves the clock until the replay that the tab shows has these values."""
    await expect(tab).to_have_url(re.compile("/ui/replays/"))
    async with asyncio.timeout(120):
        while not wanted.items() <= (await (await bus.client.get(tab.url.partition("/ui")[2])).json()).items():
            await bus.harness.advance(0.2)
    await tab.reload()


async def test_a_cause_is_found_tried_replayed_stopped_and_finished(browser: Browser, tmp_path: Path) -> None:
    async with open_plant(tmp_path) as bus, open_tab(browser, bus.url) as tab:
        for number in range(4711, 4715):
            await order(bus, number, answer=NO_CURRENCY)
        await send(bus, "files", "report", "403")
        last = bus.harness.targets["erp"].received[-1]
        correction = {"text": '{"order":4714,"by":"hand"}', "base": fingerprint(b'{"order":4714,"total":20}')}
        await bus.client.post(f"/ui/held/dead/item/{last.id}/fix", data=correction)
        await bus.harness.apply_config(CONFIG.replace("[route.orders]", "currency = '\"EUR\"'\n[route.orders]"))
        await tab.goto("/ui/held/dead")
        await expect(tab.locator(".causes li").first).to_contain_text("field <b>currency</b> is required")
        await expect(tab.locator("#items tbody tr").first).to_contain_text("order 4711")
        await check_page(tab, "held")
        await tab.get_by_role("link", name="Try again").first.click()
        await expect(tab.locator(".trials li").first).to_contain_text('{"order":4711,"total":20,"currency":"EUR"}')
        await expect(tab.locator("main")).not_to_contain_text("would be replaced")
        await check_page(tab, "held-dry-run")
        await tab.get_by_label("Highest rate").fill("fast")
        await press(tab, "Send")
        await expect(tab.get_by_role("alert")).to_contain_text('"fast" is not a rate')
        await tab.get_by_label("Highest rate").fill("1/d")
        await tab.get_by_label("Time limit for each step").fill("9d")
        await press(tab, "Send")
        await run_until(bus, tab, succeeded=1)
        await check_page(tab, "held-replay")
        await press(tab, "Stop the replay")
        await expect(tab.locator("#progress")).to_contain_text("3 items stay as they are")
        await tab.get_by_role("link", name="Try the rest again").click()
        await tab.get_by_label("Time limit for each step").fill("9d")
        await press(tab, "Send")
        await run_until(bus, tab, phase="done")
        assert sorted(json.loads(body)["order"] for body in bus.harness.targets["erp"].bodies) == [*range(4711, 4715)]
        assert correction["text"].encode() in bus.harness.targets["erp"].bodies, "Try again keeps a correction"
        assert bus.harness.targets["archive"].bodies == []
        await tab.goto("/ui/replays")
        await expect(tab.locator("tbody .state")).to_have_text(["finished", "stopped"])
        await check_page(tab, "held-replays")


async def test_one_entry_lists_all_kinds_and_a_replay_takes_them_all(browser: Browser, tmp_path: Path) -> None:
    async with open_plant(tmp_path) as bus, open_tab(browser, bus.url) as tab:
        await order(bus, 1, answer=NO_CURRENCY)
        await order(bus, 2, total=0)
        await order(bus, 3, total=5000)
        await tab.goto("/")
        await tab.get_by_role("link", name="Held 3").click()
        await expect(tab.locator(".causes > li")).to_have_count(3)
        await check_page(tab, "held-all")
        await tab.get_by_role("link", name="order 3").click()
        await expect(tab.get_by_role("link", name="Send anyway")).to_be_visible()
        (tmp_path / "contracts" / "order@2.toml").write_text('[field]\nid = { type = "int" }\n')
        await bus.harness.apply_config(CONFIG.replace("total > 0", "total >= 0").replace("order@1", "order@2"))
        await tab.goto("/ui/held")
        await tab.locator("#actions").get_by_role("link", name="Try again").click()
        await tab.get_by_label("Time limit for each step").fill("9d")
        await press(tab, "Send")
        await run_until(bus, tab, phase="done")
        assert sorted(json.loads(body)["order"] for body in bus.harness.targets["erp"].bodies) == [1, 2, 3]


async def test_a_fix_changes_only_what_was_typed_and_hidden_values_stay(browser: Browser, tmp_path: Path) -> None:
    body = "\nNr;iban;Kunde\r\n1;DE0212;Müller\n2;DE0313;Weiß </textarea> &amp; x\r".encode("cp1252")
    async with open_plant(tmp_path) as bus, open_tab(browser, bus.url) as tab:
        name = await send(bus, "files", body, "422", media_type="text/csv; charset=windows-1252")
        await tab.goto(f"/ui/held/dead/item/{name}")
        await expect(tab.locator("#fix")).to_contain_text("cannot be edited as it is shown")
        assert "DE0212" not in await tab.content()
        await tab.get_by_label("Reason to see them").fill("wrong quantity")
        await press(tab, "Show and edit")
        text = tab.get_by_label("Body (cp1252)")
        await expect(text).to_be_visible()
        await check_page(tab, "held-item")
        await text.fill((await text.input_value()).replace(" x", " Ł"))
        await press(tab, "Save and send")
        await expect(tab.get_by_role("alert")).to_contain_text("line 4 has 'Ł'")
        await tab.locator("textarea").fill((await tab.locator("textarea").input_value()).replace("Ł", "Söhne"))
        await press(tab, "Save and send")
        await expect(tab.locator("#notice")).to_contain_text("1 item has arrived")
        await bus.harness.settled()
        assert bus.harness.targets["archive"].bodies == [body.replace(b" x", " Söhne".encode("cp1252"))]


async def test_items_are_waived_and_discarded_without_javascript(browser: Browser, tmp_path: Path) -> None:
    async with open_plant(tmp_path) as bus, open_tab(browser, bus.url, java_script_enabled=False) as tab:
        await order(bus, 1, total=5000)
        unmatched = [await order(bus, number, total=0) for number in (2, 3)]
        await tab.goto("/ui/held/quarantine")
        await take_screenshots(tab, "held-quarantine")
        await tab.get_by_role("link", name="Send anyway").click()
        await expect(tab.locator("#outcome")).to_have_text("1 to erp")
        await order(bus, 4, total=6000)
        await tab.get_by_label("Reason to send").fill("agreed by phone")
        await press(tab, "Send it")
        await expect(tab.locator("#notice")).to_contain_text("1 item has arrived")
        await bus.harness.settled()
        assert bus.harness.targets["erp"].bodies == [b'{"order":1,"total":5000}'], "not the one that came later"
        await tab.goto("/ui/held/parked")
        await tab.get_by_label("Select order 3").check()
        await press(tab, "Continue with the selected items")
        await expect(tab).to_have_url(re.compile("ids="))
        await press(tab, "Discard")
        await tab.get_by_label("Reason to discard").fill("a test order")
        await press(tab, "Discard it")
        await expect(tab.locator("#notice")).to_contain_text("1 item discarded")
        await expect(tab.locator("#items tbody th a").first).to_have_attribute("title", unmatched[0])


@pytest.mark.slow
async def test_a_time_range_is_that_of_the_zone_of_the_bus(tmp_path: Path) -> None:
    async with open_plant(tmp_path) as bus:  # its clock begins at 17:06:40 in Berlin
        names = [await order(bus, number, answer="422") for number in range(3)]
        for page in ("", "/replay"):
            text = await bus.text(f"/ui/held/dead{page}?since=2025-06-15T17:07&until=2025-06-15T17:08&route=&target=")
            assert [f'title="{name}"' in text for name in names] == [False, True, False]
        assert "is not a time" in await bus.text("/ui/held/dead?since=noon", 400)
        assert "Nothing matches" in await bus.text("/ui/held?kind=quarantine")
        assert "It may have been sent on" in await bus.text(f"/ui/held/parked/item/{names[0]}", 404)
        assert (await bus.client.post("/ui/held/dead/discard", data={"reason": "none is named"})).status == 400


@pytest.mark.slow
async def test_the_replay_of_ticked_items_offers_only_these_again(tmp_path: Path) -> None:
    async with open_plant(tmp_path) as bus:
        ticked, _ = [await order(bus, number, answer="422") for number in range(2)]
        await bus.client.post("/ui/held/dead/replay", data={"ids": ticked, "name": "one"})
        run = await (await bus.client.get("/replays/one")).json()
        assert (run["selection"], run["command"]) == ({"ids": [ticked]}, f"esb held replay {ticked} --through now")


async def test_the_time_of_a_fix_is_in_the_zone_of_the_bus(tmp_path: Path) -> None:
    async with open_plant(tmp_path) as bus:
        address = f"/ui/held/dead/item/{await send(bus, 'files', '1;Huber', '422')}"
        await bus.client.post(f"{address}/fix", data={"text": "2;Huber", "base": fingerprint(b"1;Huber")})
        assert "Edited 2025-06-15 17:" in await bus.text(address)


@pytest.mark.slow
async def test_a_text_that_was_made_of_a_masked_or_an_older_body_is_refused(tmp_path: Path) -> None:
    async with open_plant(tmp_path) as bus:
        real = '{"iban": "DE0212", "n": 1}'
        name = await send(bus, "files", real, "422")
        plain = await send(bus, "files", "1;Huber", "422")
        assert "other letters that you type are saved as UTF-8" in await bus.text(f"/ui/held/dead/item/{plain}")
        (letter, _) = (await (await bus.client.get("/held/dead/show")).json())["letters"]
        masked = letter["failing"]["text"]

        async def save(text: str, seen: str) -> int:
            form = {"text": text, "base": fingerprint(seen.encode())}
            return (await bus.client.post(f"/ui/held/dead/item/{name}/fix", data=form)).status

        assert (await save(masked, masked), await save(masked, real)) == (400, 400)
        assert [await save(real.replace(": 1", f": {n}"), real) for n in (2, 2, 3)] == [200, 200, 400]
        await bus.client.post("/ui/held/dead/release", data={"ids": name})
        await bus.harness.settled()
        assert bus.harness.targets["archive"].bodies == [b'{"iban": "DE0212", "n": 2}']


@pytest.mark.slow
async def test_content_and_actions_need_their_rights(tmp_path: Path) -> None:
    async with open_plant(tmp_path, CONFIG + USERS) as bus:
        name = await order(bus, 1, total=987, answer=NO_CURRENCY)
        for user, sees in (("paula", True), ("otto", False)):
            for page in ("", "/replay", f"/item/{name}"):
                response = await bus.client.get(f"/ui/held/dead{page}", headers=bearer(user))
                found = re.search("total&#34;: ?987|currency", await response.text())
                assert (response.status, bool(found)) == (200, sees), (user, page)
        for page in ("release", "send-anyway", "discard", "replay"):
            form = {"ids": name, "name": "one", "reason": "none"}
            assert (await bus.client.post(f"/ui/held/dead/{page}", data=form, headers=bearer("vera"))).status == 403


async def test_the_timeline_says_who_fixed_a_message(tmp_path: Path) -> None:
    async with open_plant(tmp_path) as bus:
        dead, bad = await send(bus, "files", "1", "422"), await send(bus, "orders", "1")
        for kind, name, actor in (("dead", dead, "paula"), ("quarantine", bad, "otto")):
            fields = {"id": name, "text": "2", "base": fingerprint(b"1"), "actor": actor, "reason": "a <typo>"}
            assert (await bus.client.post(f"/held/{kind}/fix", json=fields)).status == 200
        pages = [await bus.text(f"/ui/messages/{name[:36]}") for name in (dead, bad)]
    assert [re.findall(r"Edited by (\w+)", page) for page in pages] == [["paula"], ["otto"]]
    assert "a &lt;typo&gt;" in pages[0]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "body", "kind"),
    [
        ('{ read = "csv", encoding = "cp1252" }, { check = "order@1" }', b"id\nMuller\n", "quarantine"),
        ('{ read = "csv" }, { write = "csv", encoding = "cp1252" }', b"id\nMuller\n", "dead"),
    ],
    ids=["read", "written"],
)
async def test_new_letters_in_an_ascii_body_get_the_encoding_of_its_route(
    tmp_path: Path, steps: str, body: bytes, kind: str
) -> None:
    async with open_plant(tmp_path, f"{CONFIG}do = [{steps}]\n") as bus:
        name = await send(bus, "files", body, "422" if kind == "dead" else None)
        page = await bus.text(f"/ui/held/{kind}/item/{name}")
        base = re.findall(r'name="base" value="(\w+)"', page)[0]
        await bus.client.post(f"/ui/held/{kind}/item/{name}/fix", data={"text": "id\r\nMüller\r\n", "base": base})
        (letter,) = (await (await bus.client.get(f"/held/{kind}/show")).json())["letters"]
    assert "Body (cp1252)" in page
    assert body_bytes(letter["edited"]).split() == [b"id", b"M\xfcller"]


PRICES = """esb = 2
[defaults]
owner = "Sales IT"
[target.erp]
http = "PUT http://127.0.0.1:9/prices/{body.sku}"
[map.price]
sku = "body.sku"
n = "int(body.n)"
[route.orders]
from = { memory = "orders" }
do = [{ read = "csv" }, { split = "rows" }, { map = "price" }, { write = "json" }]
to = ["erp"]
"""


async def test_the_buttons_that_release_send_what_is_typed(browser: Browser, tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, PRICES) as bus, open_tab(browser, bus.url) as tab:
        for price in ("x", "14"):
            await send(bus, "orders", f"sku,n\nB,{price}\n")
        [item] = await held_items.found(bus.harness.bus.store, "quarantine")
        await tab.goto(f"/ui/held/quarantine/item/{item.id}")
        price, notice = tab.locator('[name="cell"]').last, tab.locator("#notice")
        await price.fill("y")
        await press(tab, "Save and send")
        await expect(notice).to_contain_text("0 arrived, 1 held again")
        await expect(price).to_have_value("y")

        await tab.get_by_text("Edit it as text").click()
        await tab.locator("#fix-text textarea").fill("sku,n\nB,10\n")
        await tab.locator("#fix-text").get_by_role("button", name="Save and send").click()
        await expect(notice).to_contain_text("would overwrite a newer value")
        await expect(price).to_have_value("10")

        await price.fill("11")
        await press(tab, "Send anyway")
        await tab.get_by_label("Reason to send").fill("the later price was wrong")
        await press(tab, "Send it")
        await expect(notice).to_contain_text("has arrived")
        await bus.harness.settled()
        assert [json.loads(body)["n"] for body in bus.harness.targets["erp"].bodies] == [14, 11]
