"""Signing in with a browser."""

from __future__ import annotations

from pathlib import Path

import pytest
from playwright.async_api import Browser, expect
from support.page_bus import check_accessibility, open_page_bus, open_tab, take_screenshots
from support.users import PASSWORD, USERS

pytestmark = pytest.mark.asyncio(loop_scope="module")


async def test_a_user_mistypes_signs_in_and_signs_out(browser: Browser, tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, f"esb = 1\n{USERS}") as bus, open_tab(browser, bus.url) as tab:
        await tab.goto("/")
        await tab.get_by_label("User").fill("otto")
        await tab.get_by_label("Password or key").fill("mistyped")
        await tab.keyboard.press("Enter")
        await expect(tab.get_by_role("alert")).to_have_text("The user or the password is wrong.")
        await check_accessibility(tab)
        await take_screenshots(tab, "sign-in")
        await tab.get_by_label("Password or key").fill(PASSWORD)
        await tab.get_by_role("button", name="Sign in").click()
        await tab.get_by_role("button", name="Sign out").click()
        await expect(tab.get_by_role("heading", name="Sign in to esb")).to_be_visible()
        await tab.goto("/")
        await expect(tab.get_by_label("User")).to_be_visible()
