"""A running bus with its page on a port of the loopback, and a tab of a browser that shows it."""

import os
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from aiohttp.test_utils import TestClient, TestServer
from axe_playwright_python.base import AXE_SCRIPT, AxeResults
from msgspec import Struct
from playwright.async_api import Browser, ConsoleMessage, Page, expect
from support.ports import free_port

from esb.admin.api.http_api import AdminApi
from esb.admin.monitoring.metrics import Metrics
from esb.config.loader import load
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, write_config

WAIT_MS = 90_000
expect.set_options(timeout=WAIT_MS)


class PageBus(Struct, frozen=True):
    """`client` is an HTTP client for paths; `url` is the origin."""

    harness: Harness
    client: Any
    url: str

    async def text(self, path: str, status: int = 200) -> str:
        """The HTML of a page."""
        response = await self.client.get(path)
        text = str(await response.text())
        assert response.status == status, text
        return text


@asynccontextmanager
async def open_page_bus(
    folder: Path, config: str, files: Mapping[str, str | bytes] = {}, **options: Any
) -> AsyncIterator[PageBus]:
    """A bus with doubles and a virtual clock. `options` are those of `open_config_harness`. Callers have all rights,
    unless the configuration has users."""
    registry = load_plugins()
    loaded = load(write_config(folder, config, files), registry)
    async with open_config_harness(loaded, registry, folder, **options) as harness:
        hosts = frozenset({"127.0.0.1"} if loaded.users or loaded.groups else ())
        server = TestServer(AdminApi(harness.bus, Metrics(), hosts=hosts).build_application(), port=free_port())
        async with TestClient(server) as client:
            yield PageBus(harness, client, str(client.make_url("")))


@asynccontextmanager
async def open_tab(browser: Browser, url: str, *others: str, **options: Any) -> AsyncIterator[Page]:
    """A tab for paths of this origin. Fails at its end after a request to an origin that is not among the `others`, an
    error of a script, or a breach of the Content-Security-Policy. `options` are those of Playwright's `new_context`."""
    faults: list[str] = []
    origins = tuple(f"{origin}/" for origin in (url, *others))

    def check_console(message: ConsoleMessage) -> None:
        is_of_page = "/static/" not in message.location["url"] and "Failed to load resource" in message.text
        if message.type == "error" and not is_of_page:  # a page may have the status 404
            faults.append(message.text)

    options.setdefault("viewport", {"width": 1440, "height": 900})
    async with await browser.new_context(base_url=url, **options) as context:
        context.set_default_timeout(WAIT_MS)
        context.on("request", lambda request: request.url.startswith(origins) or faults.append(request.url))
        context.on("weberror", lambda error: faults.append(str(error.error)))
        context.on("console", check_console)
        yield await context.new_page()
    assert not faults


async def check_accessibility(tab: Page) -> None:
    """Fails when axe-core finds anything. Loading it takes as long as a check, so a document gets it once."""
    if not await tab.evaluate("'axe' in window"):
        await tab.evaluate(AXE_SCRIPT)
    violations = await tab.evaluate("axe.run({resultTypes: ['violations']}).then(found => found.violations)")
    results = AxeResults({"violations": violations})
    assert not results.violations_count, results.generate_report()


async def take_screenshots(tab: Page, name: str) -> None:
    """Saves the page for a desktop, in the dark and for a phone, if ESB_SCREENSHOTS names a folder."""
    if folder := os.environ.get("ESB_SCREENSHOTS"):
        size = tab.viewport_size
        for kind, width, is_dark in (("desktop", 1440, False), ("dark", 1440, True), ("phone", 390, False)):
            await tab.set_viewport_size({"width": width, "height": 900})
            await tab.emulate_media(color_scheme="dark" if is_dark else "light")
            await tab.screenshot(path=Path(folder, f"{name}-{kind}.png"), full_page=True)
        await tab.set_viewport_size(size)
