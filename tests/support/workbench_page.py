"""Steps on the page of the workbench."""

from playwright.async_api import Locator, Page, expect
from support.page_bus import check_accessibility, take_screenshots

LAPTOP = {"width": 1366, "height": 660}


async def settle(tab: Page, picture: str = "") -> None:
    await tab.wait_for_selector("#bench[data-ready]:not([data-busy])")
    if picture:
        await check_accessibility(tab)
        await take_screenshots(tab, f"workbench-{picture}")


def row(tab: Page, tree: str, name: str, number: int = 0) -> Locator:
    return (
        tab.locator(f"#{tree} [role=treeitem]")
        .filter(has=tab.locator(".name").get_by_text(name, exact=True))
        .nth(number)
    )


async def choose_file(tab: Page, label: str, name: str, content: str) -> None:
    await tab.get_by_label(label).set_input_files({"name": name, "mimeType": "text/plain", "buffer": content.encode()})
    await expect(tab.locator("main")).to_contain_text(name)
