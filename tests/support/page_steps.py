"""Steps that a person takes on any page."""

from playwright.async_api import Page, expect
from support.users import PASSWORD


async def press(tab: Page, name: str, notice: str = "") -> None:
    await tab.get_by_role("button", name=name, exact=True).click()
    if notice:
        await expect(tab.locator("#notice")).to_contain_text(notice)


async def sign_in(tab: Page, address: str, user: str) -> None:
    await tab.goto(address)
    await tab.get_by_label("User").fill(user)
    await tab.get_by_label("Password or key").fill(PASSWORD)
    await press(tab, "Sign in")
    await expect(tab.get_by_role("button", name="Sign out")).to_be_visible()
