"""Signing in with a browser."""

from pathlib import Path

import pytest
from playwright.async_api import Browser, expect
from support.identity_provider import IdentityProvider
from support.page_bus import check_accessibility, open_page_bus, open_tab, take_screenshots
from support.page_steps import sign_in
from support.users import PASSWORD, USERS
from support.waiting import until

pytestmark = pytest.mark.asyncio(loop_scope="module")

WITH_PROVIDER = """esb = 2
defaults = {{ owner = "IT" }}
secrets = {{ sso = "file:sso.secret" }}
auth.sso = {{ oidc = "{}", id = "esb", secret = "secret:sso" }}
group.shop = {{ auth = "sso", rights = {{ shop = ["pause"] }} }}
target.erp = {{ memory = "erp" }}
route.shop = {{ from = {{ memory = "shop" }}, to = ["erp"] }}
route.payroll = {{ from = {{ memory = "payroll" }}, to = ["erp"] }}
"""
OPEN_SAMPLES = """new Promise((done) => {
  indexedDB.open("esb-workbench").onsuccess = ({ target }) => done(target.result.close());
})"""


async def test_a_user_mistypes_signs_in_and_signs_out(browser: Browser, tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, f"esb = 2\n{USERS}") as bus, open_tab(browser, bus.url) as tab:
        await tab.goto("/")
        await tab.get_by_label("User").fill("otto")
        await tab.get_by_label("Password or key").fill("mistyped")
        await tab.keyboard.press("Enter")
        await expect(tab.get_by_role("alert")).to_have_text("The user or the password is wrong.")
        await check_accessibility(tab)
        await take_screenshots(tab, "sign-in")
        await tab.get_by_label("Password or key").fill(PASSWORD)
        await tab.get_by_role("button", name="Sign in").click()
        await expect(tab.get_by_role("button", name="Sign out")).to_be_visible()
        await tab.evaluate(OPEN_SAMPLES)
        await tab.get_by_role("button", name="Sign out").click()
        await expect(tab.get_by_role("heading", name="Sign in to esb")).to_be_visible()
        await until(lambda: tab.evaluate("indexedDB.databases().then((found) => found.length === 0)"))
        await tab.goto("/")
        await expect(tab.get_by_label("User")).to_be_visible()


async def test_sign_out_is_in_view_on_a_small_screen(browser: Browser, tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, f"esb = 2\n{USERS}") as bus, open_tab(browser, bus.url) as tab:
        await sign_in(tab, "/", "otto")
        await expect(tab).to_have_title("Overview · esb")
        for width, height in ((1366, 768), (1366, 650), (768, 1024), (768, 600)):
            await tab.set_viewport_size({"width": width, "height": height})
            if height == 1024:
                await tab.get_by_role("button", name="Menu").click()
            await expect(tab.get_by_role("button", name="Sign out")).to_be_in_viewport(ratio=1)


async def test_a_person_returns_from_the_site_of_a_provider_and_pauses_only_the_own_route(
    browser: Browser, tmp_path: Path
) -> None:
    with IdentityProvider() as provider:
        provider.person = {"sub": "u-1", "preferred_username": "ann", "groups": ["shop"]}
        other_site = provider.issuer.replace("127.0.0.1", "localhost")
        provider.discovery["authorization_endpoint"] = f"{other_site}/authorize"
        files = {"sso.secret": provider.client_secret}
        async with (
            open_page_bus(tmp_path, WITH_PROVIDER.format(provider.issuer), files, sources=True) as bus,
            open_tab(browser, bus.url, other_site) as tab,
        ):
            provider.now = bus.harness.bus.clock.now
            await tab.goto("/ui/routes/shop")
            await tab.get_by_role("link", name="Sign in with sso").click()
            await expect(tab.locator(".person")).to_contain_text("ann@sso · some routes")
            await tab.get_by_label("Reason").fill("stocktaking")
            await tab.get_by_role("button", name="Pause", exact=True).click()
            await expect(tab.get_by_role("button", name="Resume")).to_be_enabled()
            await tab.goto("/ui/targets/erp")
            await expect(tab.get_by_role("button", name="Pause", exact=True)).to_be_disabled()
            await expect(tab.locator("body")).not_to_contain_text("payroll")
            await take_screenshots(tab, "some-routes")
