"""The figures and notices about waiting deliveries agree with each other."""

from pathlib import Path

from lxml import html
from support.page_bus import PageBus, open_page_bus

CONFIG = """esb = 2
defaults.owner = "a@example.org"
target.erp = { memory = "erp" }
target.wms = { memory = "wms" }
[route.orders]
from = { memory = "orders" }
to = ["erp", "wms"]
"""


async def read_words(bus: PageBus, path: str, part: str, **form: str) -> str:
    """Opens a page, or posts the `form`. Returns the words of the element with the ID `part`."""
    response = await bus.client.request("POST" if form else "GET", path, data=form or None, raise_for_status=True)
    return " ".join(" ".join(html.fromstring(await response.text()).get_element_by_id(part).itertext()).split())


async def switch(bus: PageBus, verb: str, target: str) -> None:
    fields = {"scope": "target", "name": target, "reason": "stocktaking"}
    await bus.client.post(f"/{verb}", json=fields, raise_for_status=True)


async def send(bus: PageBus, count: int) -> None:
    for number in range(count):
        await bus.harness.send("orders", f"order {number}")
    await bus.harness.settled()


async def test_a_message_is_not_waiting_when_only_its_held_delivery_is_left(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG) as bus:
        await switch(bus, "pause", "erp")
        await switch(bus, "pause", "wms")
        await send(bus, 3)
        await bus.harness.apply_config(CONFIG.replace('target.erp = { memory = "erp" }', "").replace('"erp", ', ""))
        await bus.harness.settled()
        totals = await read_words(bus, "/", "totals")
        assert "Waiting 3" in totals and "Held 3" in totals
        await switch(bus, "resume", "wms")
        await bus.harness.settled()
        assert "Waiting 0 Held 3" in await read_words(bus, "/", "totals")
        assert "Waiting 0" in await read_words(bus, "/ui/routes/orders", "figures")


async def test_retry_now_counts_all_waiting_deliveries_and_names_a_pause_once(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG) as bus:
        bus.harness.targets["erp"].answer("503")
        await send(bus, 1)
        await switch(bus, "pause", "erp")
        await send(bus, 4)
        notice = await read_words(bus, "/ui/targets/erp/now", "notice", reason="")
        assert "5 deliveries are due now. But nothing is sent while the target is paused: stocktaking." in notice
        assert (await read_words(bus, "/ui/targets/erp", "problems")).count("paused") == 1


async def test_retry_now_says_why_deliveries_of_one_key_go_on_waiting(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG.replace('"erp" }', '"erp", order_by = "{message.route}" }')) as bus:
        bus.harness.targets["erp"].answer("down for 1h")
        await send(bus, 4)
        notice = await read_words(bus, "/ui/targets/erp/now", "notice", reason="")
    assert "1 delivery is due now. 3 other deliveries wait for an earlier one" in notice


async def test_the_backlog_shows_a_peak_that_has_lasted_only_a_moment(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG) as bus:
        await switch(bus, "pause", "erp")
        await send(bus, 20)
        await switch(bus, "resume", "erp")
        await bus.harness.settled()
        assert "Now 0, at most 20." in await read_words(bus, "/ui/targets/erp", "backlog")
