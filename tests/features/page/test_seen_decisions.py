"""A decision about a problem, and the repeat of a message, take only what their page has shown."""

import json
from pathlib import Path
from typing import Any

import pytest
from lxml import html
from support.late_doubts import report_as_sent
from support.page_bus import PageBus, open_page_bus

from esb.engine.routing.plan_context import DecisionLog
from esb.features.quality import field_profile
from esb.features.quality.field_profile import Baseline

CONFIG = """esb = 2
defaults.owner = "Sales IT"
target.erp = { memory = "erp" }
map.m = { at = 'timestamp(body.at)' }
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }, { map = "m" }, { write = "json" }]
to = ["erp"]
"""


async def send(bus: PageBus, at: int) -> str:
    accepted = await bus.harness.send("orders", json.dumps({"at": at}))
    await bus.harness.settled()
    return accepted.id


async def open_form(bus: PageBus, address: str) -> Any:
    return html.fromstring(await bus.text(address)).find(".//main").forms[-1]


async def submit(bus: PageBus, form: Any) -> str:
    response = await bus.client.post(form.action, data={**form.fields, "reason": "checked", "add": "1"})
    return str(html.fromstring(await response.text()).text_content())


async def read_problems(bus: PageBus) -> Any:
    return (await (await bus.client.get("/status")).json())["problems"]


async def test_a_notice_stays_for_a_message_that_came_after_its_page(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(DecisionLog, "keep_doubt", report_as_sent)
    async with open_page_bus(tmp_path, CONFIG, sources=True) as bus:
        await send(bus, 2026011510)
        [notice] = await read_problems(bus)
        address = f"/ui/problems/notice?name={notice['commands'][-1].split()[-1]}"
        form = await open_form(bus, address)
        later = await send(bus, 2026011511)
        assert "1 item was left alone" in await submit(bus, form)
        [notice] = await read_problems(bus)
        assert (notice["messages"], notice["message_count"]) == ([later], 1)
        assert "left alone" not in await submit(bus, await open_form(bus, address))
        assert await read_problems(bus) == []


async def test_a_change_of_the_messages_that_came_after_the_page_is_not_accepted(tmp_path: Path) -> None:
    async def report(**news: float) -> None:
        baselines = {"orders": Baseline(news={f"body.{name} is new": at for name, at in news.items()})}
        await bus.harness.bus.store.write(lambda transaction: field_profile.save_baselines(transaction, baselines, {}))

    async with open_page_bus(tmp_path, CONFIG, sources=True) as bus:
        await report(colour=1800000000.25)
        form = await open_form(bus, "/ui/problems/drift?name=orders")
        await report(colour=1800000000.25, size=1800000000.5)
        assert "1 item was left alone" in await submit(bus, form)
        assert [item["summary"] for item in await read_problems(bus)] == ["body.size is new"]
        assert "left alone" not in await submit(bus, await open_form(bus, "/ui/problems/drift?name=orders"))
        assert await read_problems(bus) == []


async def test_a_message_is_not_sent_again_by_another_configuration_than_its_page_had(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG) as bus:
        address = f"/ui/process-again?id={await send(bus, 1799999999)}"
        form = await open_form(bus, address)
        await bus.harness.apply_config(CONFIG.replace("timestamp(", "string("))
        assert "the configuration has changed since" in await submit(bus, form)
        assert len(bus.harness.targets["erp"].bodies) == 1
        assert "is sent to erp again" in await submit(bus, await open_form(bus, address))
