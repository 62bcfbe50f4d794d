"""States and figures that stand together on a page do not contradict each other."""

from pathlib import Path

import pytest
from lxml import html
from support.page_bus import PageBus, open_page_bus

from esb.admin.monitoring.incidents import list_incidents
from esb.cli.monitoring.status_problems import list_problems
from esb.errors import Throttled

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[defaults]
owner = "Sales IT"
[target.erp]
memory = "erp"
[target.archive]
memory = "archive"
[route.orders]
from = { memory = "orders" }
to = ["erp"]
[route.stock]
from = { memory = "stock" }
do = [{ read = "json" }, { write = "json" }]
order_by = "{body.sku}"
to = ["route:booking"]
[route.booking]
from = { route = true }
to = ["erp"]
"""
BUSY = Throttled("answered 503", after=600)


async def read_words(bus: PageBus, path: str, part: str = "content") -> str:
    return " ".join(html.fromstring(await bus.text(path)).get_element_by_id(part).text_content().split())


async def send(bus: PageBus, route: str, *bodies: str) -> None:
    for body in bodies:
        await bus.harness.send(route, body)
    await bus.harness.settled()


async def test_a_target_fails_only_while_its_newest_attempt_has_failed(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG, sources=True) as bus:
        bus.harness.targets["erp"].answer("down", "200")
        await send(bus, "orders", "1")
        assert await read_words(bus, "/ui/targets/erp", "state") == "failing"
        assert "Circuit" not in await read_words(bus, "/ui/targets/erp")
        await send(bus, "orders", "2", "3")
        assert await read_words(bus, "/ui/targets/erp", "state") == "attention"
        [line] = list_problems(await (await bus.client.get("/status")).json())
        assert line.startswith("! target.erp works, but earlier deliveries have failed: D411")
        await bus.harness.advance(60)
        page = html.fromstring(await bus.text("/ui/targets/erp"))
        assert page.xpath("//main//*[contains(@class, 'failing')]") == []


@pytest.mark.parametrize(("subject", "is_over"), [("target.erp", False), ("source.orders", True)])
async def test_an_open_alert_whose_cause_has_ended_is_no_failure(tmp_path: Path, subject: str, is_over: bool) -> None:
    async with open_page_bus(tmp_path, CONFIG, sources=True) as bus:
        status = await (await bus.client.get("/status")).json()
    alert = dict.fromkeys(("name", "summary", "since", "command", "page", "notified", "alerts", "also"), "")
    status["alerts"] = [{**alert, "subject": subject, "condition": "down", "severity": "failing", "over": is_over}]
    assert [item.severity for item in list_incidents(status)] == ["attention"]
    del status["alerts"][0]["over"], status["targets"][0]["works"]  # as a node of 0.5.0 answers
    assert [item.severity for item in list_incidents(status)] == ["failing"]


async def test_only_changed_files_need_a_plan(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG, sources=True) as bus:
        words = await read_words(bus, "/ui/config")
        assert ("same as on disk" in words, "need a plan" in words) == (True, False)
        (tmp_path / "routes.toml").write_text(CONFIG.replace("Sales", "Shop"))
        words = await read_words(bus, "/ui/config")
        assert ("same as on disk" in words, "need a plan" in words) == (False, True)


async def test_a_target_names_the_messages_that_wait_for_their_turn_before_it(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG, sources=True) as bus:
        bus.harness.targets["erp"].answer(BUSY, BUSY)
        await send(bus, "stock", *['{"sku": "a"}'] * 5, *['{"sku": "b"}'] * 3)
        status = await (await bus.client.get("/status")).json()
        assert [(item["waiting"], item["in_turn"]) for item in status["targets"]] == [(2, 6), (0, 0)]
        assert "Waiting for their turn 6" in await read_words(bus, "/ui/targets/erp")
        assert "2 deliveries wait, and 6 wait for their turn" in await read_words(bus, "/")
        assert "+ 6 wait for their turn" in await read_words(bus, "/ui/targets")
        assert "erp: failing, 0/min · 8 waiting" in await read_words(bus, "/ui/map?view=routes")
