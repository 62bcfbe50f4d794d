"""One Chromium for each module of tests."""

from collections.abc import AsyncIterator

import pytest_asyncio
from playwright.async_api import Browser, Playwright, async_playwright

PROGRAM = "/usr/bin/chromium-headless-shell"
"""It has no windows of its own, and so needs a quarter less processor time than `chromium --headless`."""
OPTIONS = ["--no-sandbox", "--disable-gpu", "--disable-background-networking", "--disable-component-update"]


async def launch_chromium(playwright: Playwright) -> Browser:
    return await playwright.chromium.launch(executable_path=PROGRAM, args=OPTIONS)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def browser() -> AsyncIterator[Browser]:
    """A module that uses it has `pytestmark = pytest.mark.asyncio(loop_scope="module")`."""
    async with async_playwright() as playwright:
        chromium = await launch_chromium(playwright)
        yield chromium
        await chromium.close()
