"""Reads one page of a running bus, without a browser."""

from aiohttp.test_utils import TestClient, TestServer

from esb.admin.api.http_api import AdminApi
from esb.admin.monitoring.metrics import Metrics
from esb.engine.bus import Bus


async def read_page(bus: Bus, path: str) -> str:
    async with TestClient(TestServer(AdminApi(bus, Metrics()).build_application())) as client:
        response = await client.get(path, raise_for_status=True)
        return await response.text()
