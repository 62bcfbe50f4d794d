"""The highlighted action repairs each kind of held item, and no page of it asks for a shell."""

import json
import re
from pathlib import Path

import pytest
from aiohttp import FormData
from playwright.async_api import Browser, Page, expect
from support.held_causes import open_causes, read_highlights
from support.page_bus import PageBus, check_accessibility, open_page_bus, open_tab, take_screenshots
from support.users import USERS, bearer

pytestmark = pytest.mark.asyncio(loop_scope="module")

CONFIG = """esb = 2
[defaults]
owner = "Sales IT"
[retry.careful]
unknown = { as = "park" }
[target.erp]
memory = "erp"
retry = "careful"
[lookup.plants]
csv = "plants.csv"
key = "code"
value = "plant"
[route.orders]
from = { memory = "orders" }
to = ["route:checked"]
[route.checked]
from = { route = true }
once = "{body.id}"
keys = { order = "{body.id}" }
do = [{ read = "json" }, { set = { "body.n" = "int(body.n)", "body.at" = "lookup('plants', body.at)" } }, { write = "json" }]
to = ["erp"]
[route.rows]
from = { memory = "rows" }
do = [{ read = "csv" }, { split = "rows" }, { set = { "body.n" = "int(body.n)" } }, { write = "json" }]
to = ["erp"]
[route.lists]
from = { memory = "lists" }
do = [{ read = "csv" }, { write = "json" }]
to = ["erp"]
[route.files]
from = { memory = "files" }
to = ["erp"]
"""
FILES = {"lookups/plants.csv": "code,plant\nHH,Hamburg\n"}


async def send(bus: PageBus, route: str, body: bytes | str) -> str:
    accepted = await bus.harness.send(route, body)
    await bus.harness.advance(1)
    return accepted.id


async def order(bus: PageBus, number: int, n: str = "1", at: str = "HH") -> str:
    return await send(bus, "orders", json.dumps({"id": number, "n": n, "at": at}))


async def follow_advice(tab: Page, address: str, advised: str, name: str) -> None:
    await tab.goto(address)
    assert not re.search(r"esb (held|quarantine|dead|parked) ", await tab.inner_text("main"))
    button = tab.locator(".held-actions .primary:visible")
    await expect(button).to_have_text(advised)
    await take_screenshots(tab, f"actions-{name}")
    await button.click()
    await tab.wait_for_load_state()
    await take_screenshots(tab, f"actions-{name}-clicked")


async def type_and_send(tab: Page, text: str, button: str) -> None:
    await expect(tab.locator("input:focus, textarea:focus")).to_be_visible()
    await tab.keyboard.insert_text(text)
    await tab.get_by_role("button", name=button).click()
    await expect(tab.locator("#notice")).to_contain_text("1 item has arrived")


async def test_correct_opens_the_wrong_value_or_the_table(browser: Browser, tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG, FILES) as bus, open_tab(browser, bus.url) as tab:
        await order(bus, 1, n="1O")
        await follow_advice(tab, "/ui/held", "Correct", "number")
        await type_and_send(tab, "10", "Save and send")

        file = await send(bus, "rows", "sku,n\nA,5\nB,2O\n")
        await follow_advice(tab, f"/ui/messages/{file}", "Correct", "row")
        await type_and_send(tab, "20", "Save and send")

        await order(bus, 2, at="UL")
        await follow_advice(tab, "/ui/held", "Correct", "table")
        await expect(tab.get_by_label("plant, row")).not_to_have_count(0)
        await expect(tab.locator("#notice")).to_contain_text("Fill in the new row")
        assert [json.loads(body)["n"] for body in bus.harness.targets["erp"].bodies] == [10, 5, 20]


async def test_a_long_json_or_xml_body_opens_at_the_wrong_value(browser: Browser, tmp_path: Path) -> None:
    numbers = ["7"] * 150 + ["7,5"] + ["7"] * 150
    bodies = {
        "lines": json.dumps({"lines": [{"sku": "A", "n": number} for number in numbers]}),
        "xml": "<Order>{}</Order>".format("".join(f"\n<Line><Qty>{number}</Qty></Line>" for number in numbers)),
    }
    async with open_causes(tmp_path) as bus, open_tab(browser, bus.url) as tab:
        for route, body in bodies.items():
            await send(bus, route, body)
            await follow_advice(tab, "/ui/held", "Correct", route)
            await expect(tab.locator(".wrong-value mark")).to_have_text("7,5")
            middle = "field => (field.scrollTop + field.clientHeight / 2) / field.scrollHeight"
            assert await tab.locator("textarea:focus").evaluate(middle) == pytest.approx(0.5, abs=0.03)
            await type_and_send(tab, "8", "Save and send")
        assert len(bus.harness.targets["erp"].bodies) == 2


async def test_send_anyway_passes_a_doubt_and_journals_the_reason(browser: Browser, tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG, FILES) as bus, open_tab(browser, bus.url) as tab:
        erp = bus.harness.targets["erp"]
        await order(bus, 1)
        conflict = await order(bus, 1, n="2")
        doubted = await send(bus, "lists", "sku,n\nA,5\nB,2\nTotal,7\n")
        erp.answer("timeout")
        await send(bus, "files", "report")
        await tab.goto("/ui/held")
        await expect(tab.locator("#actions .button:visible")).to_have_text(["Discard"])
        await take_screenshots(tab, "actions-all")
        assert (await bus.client.post("/ui/held/held/send-anyway", data={"ids": conflict})).status == 400
        assert "This sends them anyway" in await bus.text("/ui/held/parked/replay")
        places = {"conflict": "/ui/held?route=checked", "doubt": f"/ui/messages/{doubted}", "lost": "/ui/held"}
        for name, address in places.items():
            before = len(erp.bodies)
            assert not await read_highlights(bus, address)
            await tab.goto(address)
            await tab.locator(".held-actions .button:visible", has_text="Send anyway").first.click()
            if name == "lost":
                await check_accessibility(tab)
            await type_and_send(tab, f"checked the {name}", "Send it")
            await bus.harness.settled()
            assert len(erp.bodies) == before + 1
            assert f"checked the {name}" in await bus.text("/ui/audit")


async def test_try_again_is_advised_once_the_configuration_gives_another_result(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG, FILES) as bus:
        bus.harness.targets["erp"].answer("422")
        refused = await send(bus, "lists", "sku,n\nA,5\n")
        await send(bus, "lists", "sku,n\nA,5\nB,2\nTotal,7\n")
        pages = ("/ui/held/dead", f"/ui/held/dead/item/{refused}.erp", "/ui/held/quarantine")
        await bus.harness.apply_config(CONFIG.replace("Sales IT", "Sales"))
        assert [await read_highlights(bus, page) for page in pages] == [[]] * 3
        cured = '{ read = "csv", foot = 0, types = { n = "int" } }, { write'
        await bus.harness.apply_config(CONFIG.replace('{ read = "csv" }, { write', cured))
        assert [set(await read_highlights(bus, page)) for page in pages] == [{"Try again"}] * 3


async def test_try_again_passes_no_doubt_without_a_reason(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG, FILES) as bus:
        bus.harness.targets["erp"].answer("timeout")
        form = {"ids": f"{await send(bus, 'files', 'report')}.erp", "through": "sent", "name": "0123456789ab"}
        for reason, status in ((" ", 400), ("it has not arrived", 200)):
            assert (await bus.client.post("/ui/held/parked/replay", data={**form, "reason": reason})).status == status


@pytest.mark.parametrize(
    "cases",
    [
        """{ table = "ways.csv", on = '"UL"', otherwise = "park" }""",
        """[{ when = 'message.id != ""', park = "ask sales" }, { otherwise = true, to = ["erp"] }]""",
    ],
)
async def test_a_message_that_its_cases_park_cannot_be_sent_anyway(tmp_path: Path, cases: str) -> None:
    config = f'{CONFIG}[route.ways]\nfrom = {{ memory = "ways" }}\ncases = {cases}\n'
    async with open_page_bus(tmp_path, config, {**FILES, "lookups/ways.csv": "key,to\nHH,erp\n"}) as bus:
        form = {"ids": await send(bus, "ways", "report"), "reason": "urgent"}
        page = await (await bus.client.post("/ui/held/parked/send-anyway", data=form)).text()
        assert "1 held again" in page
        assert "Send anyway" not in page


async def test_a_file_with_too_many_bad_rows_is_sent_anyway(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG.replace('split = "rows"', 'split = "rows", max_bad = 0'), FILES) as bus:
        file = await send(bus, "rows", "sku,n\nA,5\nB,x\n")
        assert "rule=max_bad" in await bus.text("/ui/held")
        assert "1 to erp" in await bus.text("/ui/held/held/send-anyway?rule=max_bad")
        await bus.client.post("/ui/held/held/send-anyway", data={"ids": file, "rule": "max_bad", "reason": "urgent"})
        await bus.harness.settled()
        assert len(bus.harness.targets["erp"].bodies) == 1


async def test_a_body_that_is_no_text_is_corrected_as_a_file_by_those_who_may(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG + USERS, FILES) as bus:
        bus.harness.targets["erp"].answer("422")
        address = f"/ui/held/dead/item/{await send(bus, 'files', bytes([0, 1]))}.erp"
        assert "Download the body" in await (await bus.client.get(address, headers=bearer("paula"))).text()
        assert (await bus.client.post(f"{address}/download", headers=bearer("otto"))).status in (400, 403)
        for user, status in (("vera", 403), ("ada", 200)):
            form = FormData()
            form.add_field("file", b"\0\2", filename="body")
            assert (await bus.client.post(f"{address}/upload", data=form, headers=bearer(user))).status == status
        assert await (await bus.client.post(f"{address}/download", headers=bearer("paula"))).read() == b"\0\2"
