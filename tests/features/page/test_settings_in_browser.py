"""A remedy that changes a setting leads to its cell, or to its line in a draft."""

from pathlib import Path

import pytest
from playwright.async_api import Browser, expect
from support.page_bus import check_accessibility, open_page_bus, open_tab, take_screenshots
from support.partner_rows import CONFIG, FILES, ROWS
from support.users import PASSWORD, bearer

pytestmark = pytest.mark.asyncio(loop_scope="module")
OFF = 'off = "moves to the new server"'
TEXT = CONFIG.replace('memory = "erp"', f'memory = "erp"\n{OFF}')
WITH_OFF = {**FILES, "lookups/partners.csv": ROWS.replace("bolt.example,,", "bolt.example,contract ended,").encode()}


async def test_the_remedy_for_off_opens_the_cell_of_a_partner_and_the_line_of_a_target(
    browser: Browser, tmp_path: Path
) -> None:
    async with open_page_bus(tmp_path, TEXT, WITH_OFF) as bus, open_tab(browser, bus.url) as tab:
        await tab.goto("/")
        await tab.get_by_label("User").fill("ada")
        await tab.get_by_label("Password or key").fill(PASSWORD)
        await tab.get_by_role("button", name="Sign in").click()
        await expect(tab.locator("#problems")).to_contain_text("contract ended")
        assert "esb " not in await tab.locator("#problems").inner_text()
        await take_screenshots(tab, "remedies")

        await tab.locator("a[href$='target.bolt.off']").click()
        await expect(tab.locator("td[data-column=off] textarea:focus")).to_have_value("contract ended")

        await tab.goto("/ui/targets/erp")
        await tab.get_by_role("link", name='Remove "off"').click()
        await check_accessibility(tab)
        await take_screenshots(tab, "setting")
        await tab.get_by_role("button", name="Edit in a draft").click()
        editor = tab.locator("#text")
        await expect(editor).to_be_focused()
        assert (await editor.evaluate("text => text.value.slice(text.selectionStart)")).startswith(OFF)


@pytest.mark.slow
async def test_a_setting_is_found_in_the_row_or_in_its_template_and_offered_within_rights(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, TEXT, WITH_OFF) as bus:

        async def find(place: str) -> tuple[str, str]:
            response = await bus.client.get("/config/setting", params={"setting": place}, headers=bearer("otto"))
            found = await response.json()
            return found["column"], found["file"] and TEXT.splitlines()[found["line"] - 1]

        assert await find("connection.acme.http") == ("host", "")
        assert await find("target.acme.http") == ("host", ""), "it takes the key from its connection"
        assert await find("target.acme.method") == ("", 'method = "POST"')
        assert await find("target.acme.window") == ("", "[template.web.target]")
        assert await find("target.erp.window") == ("", "[target.erp]")
        for user, is_offered in (("vera", False), ("otto", True)):
            page = await (await bus.client.get("/", headers=bearer(user))).text()
            assert ("/ui/setting?place=target.bolt.off" in page) == is_offered

        resume = {"scope": "target", "name": "bolt"}
        refusal = await (await bus.client.post("/resume", json=resume, headers=bearer("otto"))).json(content_type=None)
        assert [remedy["setting"] for remedy in refusal["remedies"]] == ["target.bolt.off"]
