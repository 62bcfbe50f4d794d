"""Reads and uses pages of a running bus, without a browser."""

from aiohttp.test_utils import TestClient, TestServer
from lxml import html

from esb.admin.api.http_api import AdminApi
from esb.admin.monitoring.metrics import Metrics
from esb.engine.bus import Bus


async def read_page(bus: Bus, path: str) -> str:
    async with TestClient(TestServer(AdminApi(bus, Metrics()).build_application())) as client:
        response = await client.get(path, raise_for_status=True)
        return await response.text()


async def confirm(bus: Bus, path: str, button: str, **typed: str) -> tuple[str, str]:
    """Follows a button of a page, and fills in its confirmation. Returns the text of that page, and the notice."""
    async with TestClient(TestServer(AdminApi(bus, Metrics()).build_application())) as client:
        page = html.fromstring(await (await client.get(path, raise_for_status=True)).text())
        address = page.xpath("//main//a[@class='button' and text()=$label]/@href", label=button)[0]
        shown = html.fromstring(await (await client.get(address, raise_for_status=True)).text()).find(".//main")
        [form] = shown.forms
        assert typed.keys() <= set(form.fields)
        response = await client.post(form.action, data={**dict(form.form_values()), "reason": "checked", **typed})
        return shown.text_content(), html.fromstring(await response.text()).get_element_by_id("notice").text_content()
