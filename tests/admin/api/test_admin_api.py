"""The admin API of a running bus: its socket, its OpenAPI document, its metrics and its page."""

import asyncio
import base64
import json
import stat
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp import web
from playwright.async_api import async_playwright
from support.servers.chromium import launch_chromium
from support.waiting import until

from esb.admin.api.http_api import AdminApi
from esb.admin.endpoints import list_endpoints
from esb.admin.endpoints.openapi import openapi_document
from esb.admin.monitoring.metrics import Metrics
from esb.config.loader import load
from esb.config.old_spellings import OLD_ADDRESSES
from esb.engine.bus import Bus, open_bus
from esb.plugin.registry import load_plugins

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[bus]
name = "plant-1"
[defaults]
owner = "tests@example.org"
[target.out]
file = "out"
name = "{message.id}"
[target.strict]
file = "strict"
name = "{header.name}"
[route.orders]
about = "<b>orders</b>"
from = { memory = "admin-test" }
do = [{ read = "json" }]
keys = { order = "{body.id}" }
cases = [
  { name = "strict", when = 'body.kind == "strict"', to = ["strict"] },
  { name = "known", when = 'body.kind == "known"', to = ["out"] },
  { name = "refused", when = 'body.kind == "refused"', reply = "422 not served" },
]
"""

NAUGHTY = """<img src=x onerror=alert(1)><svg onload=alert(1)> '"><script>alert(2)</script> {{ 7 * 7 }} ثم نفس"""


class Served:
    """An API of a bus in this process, over TCP with a key."""

    def __init__(self, bus: Bus, session: aiohttp.ClientSession, base: str) -> None:
        self.bus = bus
        self.base = base
        self._session = session

    async def get(self, path: str, **headers: str) -> tuple[int, Any, Any]:
        async with self._session.get(self.base + path, headers=headers) as answer:
            text = await answer.text()
            return answer.status, json.loads(text) if text.startswith("{") else text, answer.headers

    async def post(self, path: str, body: Any, **headers: str) -> tuple[int, Any]:
        async with self._session.post(self.base + path, json=body, headers=headers) as answer:
            return answer.status, await answer.json(content_type=None)

    async def send(self, body: str, headers: dict[str, str] | None = None) -> str:
        data = base64.b64encode(body.encode()).decode()
        status, output = await self.post("/inject", {"route": "orders", "body": data, "headers": headers or {}})
        assert status == 200, output
        return str(output["id"])


@pytest.fixture
async def served(tmp_path: Path) -> AsyncIterator[Served]:
    (tmp_path / "routes.toml").write_text(CONFIG)
    registry = load_plugins()
    config = load(tmp_path / "routes.toml", registry)
    metrics = Metrics()
    async with open_bus(config, registry, counters=metrics, durable=False) as bus:
        api = AdminApi(bus, metrics, key="k" * 32, hosts=frozenset({"127.0.0.1"}))
        runner = web.AppRunner(api.build_application(), access_log=None, shutdown_timeout=0.5)
        await runner.setup()
        site = web.TCPSite(runner, "127.0.0.1", 0)
        await site.start()
        port = runner.addresses[0][1]
        async with aiohttp.ClientSession(headers={"Authorization": f"Bearer {'k' * 32}"}) as session:
            yield Served(bus, session, f"http://127.0.0.1:{port}")
        await runner.cleanup()


async def poll(served: Served, path: str, holds: Any) -> Any:
    """Returns the first response of the path for which `holds` is true."""

    async def matching() -> Any:
        _, output, _ = await served.get(path)
        return holds(output) and output

    return await until(matching, path)


async def test_a_message_is_found_by_its_key_and_shown_with_its_journey(served: Served) -> None:
    name = await served.send('{"id": "4711", "kind": "known"}')
    await poll(served, "/status", lambda output: output["targets"][0]["delivered"] == 1)
    _, found, _ = await served.get("/messages?key=order=4711")
    assert [item["id"] for item in found["messages"]] == [name]
    _, found, _ = await served.get("/messages?key=4711")
    assert [item["id"] for item in found["messages"]] == [name]
    _, found, _ = await served.get("/messages?key=customer=4711")
    assert found["messages"] == []
    _, journey, _ = await served.get(f"/messages/{name}?body=1")
    assert journey["trace"]["cases"] == ["known"]
    assert journey["body"]["text"] == '{"id": "4711", "kind": "known"}'
    assert journey["deliveries"][0]["state"] == "delivered"


async def test_a_dead_letter_is_listed_edited_released_and_the_accounts_balance_r19(served: Served) -> None:
    (served.bus.config.folder / "strict").mkdir()
    (served.bus.config.folder / "strict" / "taken").write_text("here already")
    name = await served.send('{"id": "1", "kind": "strict"}', {"name": "taken"})
    dead = await poll(served, "/held/dead", lambda output: output["groups"])
    assert dead["groups"][0]["count"] == 1
    delivery = dead["deliveries"][0]["id"]
    assert delivery == f"{name}.strict"
    _, output, _ = await served.get("/account")
    assert output["balanced"]
    (served.bus.config.folder / "strict" / "taken").unlink()
    body = base64.b64encode(b'{"id": "mended"}').decode()
    status, _ = await served.post("/held/dead/edit", {"id": delivery, "body": body})
    assert status == 200
    status, output = await served.post("/held/dead/release", {"ids": [delivery]})
    assert (status, output["released"]) == (200, 1)
    await poll(served, "/held/dead", lambda output: not output["groups"])
    await poll(served, "/status", lambda output: output["targets"][1]["delivered"] == 1)
    assert (served.bus.config.folder / "strict" / "taken").read_text() == '{"id": "mended"}'
    _, journey, _ = await served.get(f"/messages/{name}?body=1")
    assert journey["body"]["text"] == '{"id": "1", "kind": "strict"}'
    _, output, _ = await served.get("/account")
    assert output["balanced"]
    _, actions, _ = await served.get("/actions")
    assert {"edit", "release"} <= {item["what"] for item in actions["actions"]}


async def test_a_replay_of_what_was_replayed_before_is_one_more_delivery(served: Served) -> None:
    name = await served.send('{"id": "5", "kind": "known"}')
    for delivered in (1, 2, 3, 4):
        await poll(served, "/status", lambda output, n=delivered: output["targets"][0]["delivered"] == n)
        if delivered < 4:
            _, output = await served.post("/held/dead/release", {"ids": [name], "delivered": True})
            assert output["released"] == 1
    _, output, _ = await served.get("/account")
    assert output["balanced"]


async def test_a_release_keeps_the_attempts_before_it(served: Served) -> None:
    (served.bus.config.folder / "strict").mkdir()
    (served.bus.config.folder / "strict" / "taken").write_text("here already")
    name = await served.send('{"id": "1", "kind": "strict"}', {"name": "taken"})
    for tries in (1, 2):
        await poll(served, "/held/dead", lambda output: output["groups"])
        _, journey, _ = await served.get(f"/messages/{name}")
        assert [item["n"] for item in journey["deliveries"][0]["history"]] == list(range(1, tries + 1))
        await served.post("/held/dead/release", {"ids": [f"{name}.strict"]})


async def test_an_unmatched_message_waits_and_a_discard_needs_its_reason(served: Served) -> None:
    name = await served.send('{"id": "2", "kind": "nobody knows"}')
    _, parked, _ = await served.get("/held/parked")
    assert [item["id"] for item in parked["messages"]] == [name]
    status, _ = await served.post("/held/parked/discard", {"ids": [name]})
    assert status == 400
    status, output = await served.post("/held/parked/discard", {"ids": [name], "reason": "a test"})
    assert (status, output["discarded"]) == (200, 1)
    _, journey, _ = await served.get(f"/messages/{name}")
    assert (journey["state"], journey["reason"]) == ("dropped", "discarded: a test")


async def test_a_pause_holds_deliveries_until_it_is_ended(served: Served) -> None:
    status, _ = await served.post("/pause", {"scope": "target", "name": "out", "reason": "maintenance"})
    assert status == 200
    await served.send('{"id": "3", "kind": "known"}')
    output = await poll(served, "/status", lambda output: output["targets"][0]["waiting"] == 1)
    assert output["targets"][0]["paused"] == "maintenance"
    await served.post("/resume", {"scope": "target", "name": "out"})
    await poll(served, "/status", lambda output: output["targets"][0]["delivered"] == 1)


async def test_a_request_without_the_key_from_another_host_or_as_a_form_is_refused(served: Served) -> None:
    status, output, _ = await served.get("/status", Authorization="Bearer wrong")
    assert (status, output["code"]) == (401, "C401")
    status, _, _ = await served.get("/status", Host="evil.example")
    assert status == 421
    async with (
        aiohttp.ClientSession(headers={"Authorization": f"Bearer {'k' * 32}"}) as session,
        session.post(served.base + "/drain", data={"a": "b"}) as answer,
    ):
        assert answer.status == 415


async def test_the_openapi_document_lists_the_refusals(served: Served) -> None:
    _, found, _ = await served.get("/openapi.json")
    answers = {path: operation["responses"] for path, ways in found["paths"].items() for operation in ways.values()}
    for path, headers, status, code in (
        ("/messages/x", {"Authorization": "Bearer wrong"}, 401, "C401"),
        ("/messages/x?unmask=why", {}, 401, "C710"),
        ("/messages/x", {"Host": "evil.example"}, 421, "C421"),
    ):
        output = await served.get(path, **headers)
        assert (output[0], output[1]["code"]) == (status, code)
        assert all(str(status) in those for those in answers.values())
    body = base64.b64encode(b'{"id": 1, "kind": "refused"}').decode()
    status, _ = await served.post("/inject", {"route": "orders", "body": body})
    assert (status, "4XX" in answers["/inject"]) == (422, True)


async def test_metrics_count_by_route_and_target(served: Served) -> None:
    await served.send('{"id": "9", "kind": "known"}')
    await poll(served, "/status", lambda output: output["targets"][0]["delivered"] == 1)
    _, text, _ = await served.get("/metrics")
    assert 'esb_accepted_total{route="orders"} 1.0' in text
    assert 'esb_delivered_total{route="orders",target="out"} 1.0' in text
    assert "esb_outbox_depth" in text


async def test_every_endpoint_is_in_the_document_and_answers_invalid_input_with_a_problem(served: Served) -> None:
    _, found, _ = await served.get("/openapi.json")
    assert found["paths"].keys() == {door.path for door in list_endpoints()}
    for door in list_endpoints():
        path = door.path.replace("{id}", "no-such-id").replace("{kind}", "nothing")
        if door.method == "POST":
            status, output = await served.post(path, {"no such": 1})
            assert status in (400, 404), (door.path, output)
            assert output["code"].startswith("C")
    assert openapi_document("x", "1")["openapi"] == "3.1.0"


@pytest.mark.parametrize(("pattern", "new"), OLD_ADDRESSES.items())
@pytest.mark.soak(ci_step=3)
async def test_an_old_address_is_refused_with_the_new_one(served: Served, pattern: str, new: str) -> None:
    path = pattern.replace("*", "dead")
    for status, output, *_ in (await served.get(path), await served.post(path, {})):
        assert (status, new in str(output)) == (404, True)


@pytest.mark.chromium
async def test_the_page_is_readable_without_javascript_and_escapes_what_senders_wrote(
    served: Served, tmp_path: Path
) -> None:
    await served.send('{"id": "5", "kind": "<script>alert(1)</script>"}')
    status, _ = await served.post("/pause", {"scope": "target", "name": "out", "reason": NAUGHTY})
    assert status == 200
    async with async_playwright() as playwright:
        browser = await launch_chromium(playwright)
        headers = {"Authorization": f"Bearer {'k' * 32}"}
        context = await browser.new_context(java_script_enabled=False, extra_http_headers=headers)
        page = await context.new_page()
        text, foreign = "", 0
        for path in ("/", "/ui/routes/orders", "/ui/targets/out"):
            await page.goto(served.base + path)
            text += await page.inner_text("body")
            foreign += await page.locator("script:not([src]), [src=x], iframe, [onload], a[href^=javascript]").count()
        await browser.close()
    assert "plant-1" in text
    assert "<b>orders</b>" in text
    assert "Route orders has 1 held item" in text
    assert NAUGHTY in text
    assert foreign == 0


def test_only_its_own_user_can_use_the_socket_of_a_running_bus(tmp_path: Path) -> None:
    from support.bus_process import BusProcess

    (tmp_path / "routes.toml").write_text(CONFIG)

    async def socket_mode() -> int:
        async with BusProcess(tmp_path).running():
            return stat.S_IMODE((tmp_path / "var" / "admin.sock").stat().st_mode)

    assert asyncio.run(socket_mode()) == 0o600
