"""The text of the configuration is edited in a browser."""

import re
from pathlib import Path

import pytest
from playwright.async_api import Browser, Page, expect
from support.draft_api import Api
from support.draft_config import CONFIG
from support.page_bus import check_accessibility, open_page_bus, open_tab, take_screenshots
from support.users import PASSWORD

pytestmark = pytest.mark.asyncio(loop_scope="module")


async def press(tab: Page, name: str, text: str, picture: str = "") -> None:
    await tab.get_by_role("button", name=name, exact=True).or_(tab.get_by_role("link", name=name, exact=True)).click()
    await expect(tab.locator("main")).to_contain_text(text)
    if picture:
        await check_accessibility(tab)
        await take_screenshots(tab, f"draft-{picture}")


async def sign_in(tab: Page, name: str, picture: str = "") -> None:
    await tab.context.clear_cookies()
    await tab.goto("/ui/drafts")
    await tab.get_by_label("User").fill(name)
    await tab.get_by_label("Password or key").fill(PASSWORD)
    await press(tab, "Sign in", "Drafts", picture)


async def test_an_admin_edits_the_text_while_another_draft_is_applied(browser: Browser, tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG) as bus, open_tab(browser, bus.url) as tab:
        await bus.harness.send("orders", '{"id": 7}')
        await sign_in(tab, "ada", "list")
        await press(tab, "Edit", "no errors")
        editor = tab.get_by_label("Text of routes.toml")
        text = (await editor.input_value()).replace("number =", "order_no =")
        await editor.fill(text.replace('["erp"]', '["epr"]'))
        await press(tab, "Show the plan", "Line 15", "error")
        await tab.get_by_role("link", name="Line 15").click()
        assert "epr" in await editor.evaluate("text => text.value.substr(text.selectionStart, 5)")
        await editor.fill(text)
        await press(tab, "Try a message", "on the draft")
        await tab.locator("textarea[name=body]").fill('{"id": 8}')
        await press(tab, "Try it", "order_no")

        api = Api(bus.client)
        await api("apply", **await api.planned(await api.edit("Sales IT", "Shop")))

        await tab.goto("/ui/drafts")
        await press(tab, "Edit of routes.toml", '+owner = "Shop"', "conflict")
        await press(tab, "Keep both changes", "no errors")
        await press(tab, "Show the plan", "with different content", "plan")
        await press(tab, "Apply", "is running")
        edited = CONFIG.replace("number =", "order_no =").replace("Sales IT", "Shop")
        assert (tmp_path / "routes.toml").read_text() == edited


async def test_a_rolled_back_map_returns_neither_in_the_workbench_nor_with_a_draft(
    browser: Browser, tmp_path: Path
) -> None:
    canary = '[bus]\ncanary = { config = "next.toml", share = "50%" }\n'
    async with open_page_bus(tmp_path, CONFIG, {"next.toml": CONFIG}) as bus, open_tab(browser, bus.url) as tab:
        api = Api(bus.client)
        editor = tab.get_by_label("Text of the map")

        async def save_map(old: str, new: str) -> None:
            await editor.fill((await editor.input_value()).replace(old, new))
            await press(tab, "Save as a draft", "Nothing changes until it is applied")

        await sign_in(tab, "ada")
        await tab.goto("/ui/workbench?route=orders")
        await expect(editor).to_have_value(re.compile("number ="))
        await save_map("body.id", "body.wrong")
        await press(tab, "Show the plan", "Plan of the draft")
        await press(tab, "Apply", "is running")
        await api.roll_back()

        await tab.goto("/ui/workbench?route=orders")
        await expect(editor).to_have_value(re.compile('number = "body.id"'))
        await save_map("number =", "mistake =")
        tab.once("dialog", lambda dialog: dialog.accept())
        await tab.get_by_role("button", name="Discard changes").click()
        await expect(editor).to_have_value(re.compile("number ="))
        assert (await api("/drafts"))["drafts"] == []

        await save_map("number =", "no =")
        await press(tab, "Show the plan", "The disk still has the rolled-back change", "after-rollback")
        await press(tab, "Apply", "is running")
        assert (tmp_path / "routes.toml").read_text() == CONFIG.replace("number =", "no =", 1)

        (tmp_path / "routes.toml").write_text(CONFIG + canary)
        await tab.goto("/ui/config/plan")
        await press(tab, "Apply", "The canary next.toml handles 50% of the messages")
        await press(tab, "Overview", "The canary next.toml handles 50% of the messages", "canary-overview")
