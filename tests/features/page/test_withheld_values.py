"""The page tells a user what kind of trouble an item has, and what is needed to see its values."""

from pathlib import Path

import pytest
from playwright.async_api import Browser, expect
from support.held_causes import list_held, send
from support.page_bus import open_page_bus, open_tab, take_screenshots
from support.page_steps import sign_in
from support.users import USERS, bearer

from esb import Rejected
from esb.auth.auths import new_key

pytestmark = pytest.mark.asyncio(loop_scope="module")

CONFIG = """esb = 2
[bus]
hide = ["iban"]
[defaults]
owner = "ops"
[target.out]
memory = "out"
[route.orders]
from = { memory = "orders" }
to = ["out"]
"""
IN_USE = Rejected("out/Huber.json exists already", code="D471")


async def test_only_the_operator_with_the_right_reads_and_finds_a_file_name(browser: Browser, tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG + USERS) as bus:
        bus.harness.targets["out"].answer(IN_USE)
        await send(bus, "orders", {"customer": "Huber"})
        (item,) = await list_held(bus, headers=bearer("ada"))
        for user, title, hits in (("otto", "The file exists already (D471)", 0), ("paula", "out/Huber.json", 1)):
            async with open_tab(browser, bus.url, viewport={"width": 1280, "height": 900}) as tab:
                await sign_in(tab, "/ui/held", user)
                await take_screenshots(tab, f"withheld-list-{user}")
                await tab.locator("a[href*='/item/']").first.click()
                await expect(tab.locator("#title")).to_contain_text(title)
                assert ("Huber" in await tab.content()) == bool(hits)
                await take_screenshots(tab, f"withheld-item-{user}")
                await tab.goto("/ui/messages?q=Huber")
                assert (item["message"] in await tab.content()) == bool(hits)


@pytest.mark.parametrize("has_keys", [False, True])
async def test_the_form_for_hidden_values_demands_a_key_or_says_what_is_needed(tmp_path: Path, has_keys: bool) -> None:
    key, line = new_key("ann")
    keys = CONFIG.replace("[defaults]", 'unmask = "privacy"\n[auth.privacy]\napi-key = "file:privacy"\n[defaults]')
    async with open_page_bus(tmp_path, (keys if has_keys else CONFIG) + USERS, {"privacy": line}) as bus:
        bus.harness.targets["out"].answer(IN_USE)
        await send(bus, "orders", {"iban": "DE991234"})
        bus.client.session.headers.update(bearer("ada"))
        (item,) = await list_held(bus)
        address = f"/ui/held/held/item/{item['id']}"
        pages = [await bus.text(address), await bus.text(f"/ui/messages/{item['message']}")]
        opened = await (await bus.client.post(f"{address}/unmask", data={"reason": "a claim", "key": key})).text()
    assert [('name="key"' in page, "[bus] unmask" in page) for page in pages] == [(has_keys, not has_keys)] * 2
    assert ("DE991234" in opened) == has_keys


async def test_the_list_of_items_says_what_is_wrong_beside_an_answer(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG + USERS) as bus:
        bus.harness.targets["out"].answer(Rejected("answered 422", evidence='{"error": "Huber is blocked"}'))
        await send(bus, "orders", {"customer": "Huber"})
        bus.client.session.headers.update(bearer("otto"))
        page = await bus.text("/ui/held")
    assert '<td class="long">The target refuses the message' in page
    assert "Huber" not in page
