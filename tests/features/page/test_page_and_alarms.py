"""A browser signs in to the page, and page and metrics tell what is wrong."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from aiohttp.test_utils import TestClient, TestServer
from playwright.async_api import async_playwright
from prometheus_client.parser import text_string_to_metric_families
from support.servers.chromium import launch_chromium

from esb import Acknowledgement, Awaited
from esb.admin.api.http_api import AdminApi
from esb.admin.control_bus import create_control_bus
from esb.admin.monitoring.metrics import Metrics
from esb.admin.monitoring.status import read_status
from esb.config.loader import load
from esb.features.counters.awaited import Sending
from esb.features.counters.owner import CounterClient
from esb.features.counters.requests import Acknowledge, Count, Expect
from esb.features.workers.workers_api import WorkersApi, WorkersClient, merge_metrics
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness

CONFIG = """
esb = 2
[bus]
name = "plant"
[defaults]
owner = "Sales IT"
[target.erp]
memory = "erp"
[route.orders]
contact = "phone 4711"
runbook = "https://wiki.example.org/orders"
from = { memory = "orders" }
do = [{ read = "json" }]
bad = "quarantine"
cases = [{ name = "known", when = "body.known", to = ["erp"] }]
[route.returns]
runbook = "javascript:alert(1)"
from = { memory = "returns" }
to = ["erp"]
"""
RUNBOOK = "https://wiki.example.org/orders"
KEY = "a+key&of=sufficient-length"
BEARER = {"Authorization": f"Bearer {KEY}"}


@pytest.fixture
async def plant(tmp_path: Path) -> AsyncIterator[Harness]:
    (tmp_path / "routes.toml").write_text(CONFIG)
    registry = load_plugins()
    async with open_config_harness(load(tmp_path / "routes.toml", registry), registry, tmp_path, sources=True) as bus:
        yield bus


@pytest.fixture
async def client(plant: Harness) -> AsyncIterator[Any]:
    api = AdminApi(plant.bus, Metrics(), key=KEY, hosts=frozenset({"127.0.0.1"}))
    async with TestClient(TestServer(api.build_application())) as opened:
        yield opened


async def cause_problems(plant: Harness) -> None:
    plant.targets["erp"].answer("422 no", "500")
    for body in ('{"known": true}', '{"known": true}', '{"known": false}', "{"):
        await plant.send("orders", body)
        await plant.settled()


async def text_of(client: Any, path: str) -> str:
    return str(await (await client.get(path, headers=BEARER)).text())


@pytest.mark.chromium
async def test_a_browser_signs_in_and_sees_the_worst_problem_first(plant: Harness, client: Any) -> None:
    async with async_playwright() as playwright:
        browser = await launch_chromium(playwright)
        page = await browser.new_page(java_script_enabled=False)
        await page.goto(str(client.make_url("/")))
        await page.get_by_label("Password or key").fill(KEY)
        await page.keyboard.press("Enter")
        assert await page.inner_text(".calm") == "Nothing needs attention."
        await cause_problems(plant)
        await page.reload()
        await page.get_by_label("Shell commands").check()
        first, *others = await page.locator("article").all_inner_texts()
        for words in ("Target erp fails", "500", "esb waiting", "Sales IT", "phone 4711"):
            assert words in first
        assert await page.get_by_role("link", name="Runbook").first.get_attribute("href") == RUNBOOK
        assert len(others) == 2
        assert await page.locator(".calm, .ok, a[href^=javascript]").count() == 0
        await browser.close()


async def test_page_and_metrics_report_workers_that_are_not_up(plant: Harness, tmp_path: Path) -> None:
    api = WorkersApi(plant.bus.config, WorkersClient({"1": tmp_path / "1.sock"}))
    async with TestClient(TestServer(api.build_application())) as client:
        response = await client.get("/")
        assert (response.status, response.content_type) == (503, "text/html")
        assert "No worker responds" in await response.text()
        assert 'esb_problem{worker="1",component="worker"} 1.0' in await text_of(client, "/metrics")


@pytest.mark.damages_store
async def test_totals_that_do_not_balance_are_a_problem(plant: Harness, client: Any) -> None:
    await plant.bus.store.write(lambda transaction: transaction.entries.add_delivery("erp", 0.0, "planned"))
    assert "The accounting does NOT balance" in await text_of(client, "/")


async def test_the_page_lists_counters_and_a_refused_interchange(plant: Harness, client: Any) -> None:
    part = Awaited(key="k", title="interchange 7 to <SHOP>")
    sending = Sending(ticket=b"t", attempt="1", target="erp", messages=["m1"], within_s=60, parts=[part])
    refusal = Acknowledgement(id="a", key="k", title="997", refusal="the 997 rejects it")
    for request in (Count([b"t"], ["<invoices>"]), Expect(sending), Acknowledge([refusal])):
        await plant.bus.parts[CounterClient].ask(request)
    assert "&lt;invoices&gt;" in await text_of(client, "/ui/system")
    overview = await text_of(client, "/")
    assert "Interchange 7 to &lt;SHOP&gt; (message m1) is refused" in overview
    assert "Open the target" in overview


async def test_quarantined_and_parked_messages_are_in_the_metrics_until_they_are_dealt_with(
    plant: Harness, client: Any
) -> None:
    assert "esb_problem{" not in await text_of(client, "/metrics")
    await cause_problems(plant)
    assert set((await text_of(client, "/metrics")).splitlines()) >= {
        'esb_quarantined_messages{route="orders"} 1.0', 'esb_parked_messages{route="orders"} 1.0',
        'esb_problem{component="route.orders"} 1.0', 'esb_problem{component="target.erp"} 1.0',
    }  # fmt: skip
    for kind in ("quarantine", "parked"):
        await client.post(f"/held/{kind}/discard", json={"all": True, "reason": "tests"}, headers=BEARER)
    text = await text_of(client, "/metrics")
    assert 'esb_quarantined_messages{route="orders"} 0.0' in text
    assert 'esb_problem{component="route.orders"}' not in text


async def test_text_in_a_label_stays_one_label(plant: Harness) -> None:
    status = await read_status(create_control_bus(plant.bus), {})
    status["routes"][0]["repaired"] = {'a"} 7\n\x1b\udcff': 1}
    status["probes"] = [{"name": 'b"} 7\u2028other 1\n', "ok": True}]
    families = text_string_to_metric_families(merge_metrics({"1": Metrics().render(status).decode()}))
    labels = {sample.name: sample.labels for family in families for sample in family.samples}
    assert labels["esb_repaired"]["field"] == 'a"} 7\\n\\x1b\\udcff'
    assert labels["esb_probe"]["probe"] == status["probes"][0]["name"]
