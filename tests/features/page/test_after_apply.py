"""A change on the page says what it changes, and leads to the messages that it has left behind."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from lxml import html
from support.page_bus import PageBus, open_page_bus

from esb.admin.changes import plan_process
from esb.admin.changes.plan_main import make_plan

CONFIG = """esb = 2
bus.name = "shop"
defaults = { owner = "it@example.org", safe_to_repeat = true }
target.carrier.http = "POST https://carrier.example.org/orders"
target.books.http = "PUT https://books.example.org/orders/{body.number}"
[map.order]
number = "body.id"
total = "body.gross"
[route.orders]
from.memory = "orders"
keys.order = "{body.id}"
do = [{ read = "json" }, { keep = "!(body.kg > 500)", reason = "too heavy" }, { map = "order" }, { write = "json" }]
to = ["carrier", "books"]
"""
MENDED = CONFIG.replace("body.gross", "body.net")
WAIVER = '[[waive]]\ncode = "W481"\nat = "route.orders.do.1.keep"\ndoubt = "absent-name"\nreason = "light goods"\n'
ORDER = '{"id": "K-1", "gross": 119, "net": 100, "kg": 2}'


@pytest.fixture(autouse=True)
def plan_without_process(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plan_process, "_run_process", lambda job: asyncio.to_thread(make_plan, job))


async def read(bus: PageBus, address: str) -> Any:
    return html.fromstring(await bus.text(address)).find(".//main")


async def submit(bus: PageBus, page: Any, path: str, **typed: str) -> Any:
    form = next(form for form in page.forms if path in form.action and form.method == "POST")
    response = await bus.client.post(form.action, data=[*(form.form_values()), *typed.items()])
    return html.fromstring(await response.text()).find(".//main")


async def plan(bus: PageBus, text: str, *, is_draft: bool) -> Any:
    if not is_draft:
        bus.harness.bus.config.file.write_text(text)
        return await read(bus, "/ui/config/plan")
    draft = await (await bus.client.post("/drafts/open", json={})).json()
    await bus.client.post("/drafts/save", json={"draft": draft["draft"], "revision": draft["revision"], "text": text})
    return await read(bus, f"/ui/drafts/{draft['draft']}/plan")


async def send(bus: PageBus, order: str) -> None:
    await bus.harness.send("orders", order)
    await bus.harness.settled()


def list_links(page: Any, element: str) -> dict[str, str]:
    return {link.text_content(): link.get("href") for link in page.xpath("//*[@id=$id]//a", id=element)}


@pytest.mark.slow
@pytest.mark.parametrize("is_draft", [True, False], ids=["draft", "disk"])
async def test_a_mended_map_leads_to_the_messages_with_the_old_result(tmp_path: Path, is_draft: bool) -> None:
    async with open_page_bus(tmp_path, CONFIG) as bus:
        await send(bus, ORDER)
        applied = await submit(bus, await plan(bus, MENDED, is_draft=is_draft), "/apply")
        assert list_links(applied, "notice") == {"Compare the messages of orders": "/ui/process-again?route=orders"}


@pytest.mark.slow
async def test_a_waiver_is_a_change_and_leads_to_the_held_items(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG) as bus:
        await send(bus, ORDER.replace(', "kg": 2', ""))
        planned = await plan(bus, CONFIG + WAIVER, is_draft=True)
        assert "waiver absent-name at route.orders.do.1.keep" in planned.text_content()
        assert "not its effect" not in planned.text_content()
        assert list_links(await submit(bus, planned, "/apply"), "notice") == {"Show the held items": "/ui/held"}


@pytest.mark.slow
async def test_a_change_that_only_starts_a_canary_offers_no_repair(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG, {"next.toml": MENDED}) as bus:
        await send(bus, ORDER)
        text = CONFIG.replace("bus.name", 'bus.canary = { config = "next.toml", share = "50%" }\nbus.name')
        applied = await submit(bus, await plan(bus, text, is_draft=False), "/apply")
        assert "is running" in applied.get_element_by_id("notice").text_content()
        assert list_links(applied, "notice") == {}


@pytest.mark.slow
async def test_a_person_can_repair_one_target_without_doubling_another(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG) as bus:
        await send(bus, ORDER)
        await bus.harness.apply_config(MENDED)
        links = list_links(await read(bus, "/ui/process-again?route=orders"), "one-target")
        preview = await read(bus, links["books"])
        assert not list_links(preview, "one-target")
        await submit(bus, preview, "/ui/process-again")
        while (await (await bus.client.get("/replays")).json())["replays"][0]["phase"] == "running":
            await bus.harness.advance(1)
        assert {name: len(bus.harness.targets[name].bodies) for name in links} == {"books": 2, "carrier": 1}
