"""A business key has one timeline across its routes."""

from pathlib import Path

import pytest
from lxml import html
from support.users import limited_user
from support.waiting import until
from support.wrong_plant import CONFIG, open_plant

from esb.features.page import timeline

pytestmark = pytest.mark.slow

INVOICES = """
[route.invoices]
from = { memory = "invoices" }
keys = { order = "{body.id}", account = "{body.iban}" }
do = [{ read = "json" }]
to = ["archive"]
"""
INVOICE = '{"id": 4711, "iban": "DE0212"}'
ADDRESS = "/ui/timeline?q=order=4711"


def titles(page: str) -> list[str]:
    return [title.text_content() for title in html.fromstring(page).xpath("//*[@id='timeline']//strong")]


async def test_a_key_has_its_failures_and_repairs_of_all_routes_in_one_list(tmp_path: Path) -> None:
    async with open_plant(tmp_path, CONFIG + INVOICES) as plant:
        plant.harness.targets["erp"].answer("422")
        uid, _ = await plant.order(4711, 4712)
        await plant.harness.advance(60)
        await plant.post("/held/dead/release", ids=[f"{uid}.erp"], reason="the plant exists now")
        await plant.harness.advance(60)
        await plant.harness.send("invoices", INVOICE)
        await plant.harness.advance(60)
        await plant.post("/send-again", "paula", id=f"{uid}.erp", through="sent")
        await plant.harness.settled()
        page = await plant.get(ADDRESS)
        assert "/ui/timeline?q=4711" in await plant.get("/ui/messages?q=4711")
    order = ["Received", "Attempt 1 failed", "Held", "Released by otto", "Delivered"]
    assert titles(page) == [*order, "Received", "Delivered", "Replayed by paula", "Delivered"]
    assert "the plant exists now" in page


async def test_a_timeline_keeps_rights_and_hidden_keys_and_has_pages(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with open_plant(tmp_path, CONFIG + INVOICES + limited_user("sam", 'orders = ["see"]')) as plant:
        await plant.order(4711)
        await plant.harness.send("invoices", INVOICE)
        own = await plant.get(ADDRESS, "sam")
        assert titles(own) == ["Received", "Delivered"]
        assert "invoices" not in own
        assert "DE0212" not in await plant.get(ADDRESS, "paula")
        assert "No message found" in await plant.get("/ui/timeline?q=account=DE0212", "paula")
        monkeypatch.setattr(timeline, "MESSAGES_OF_PAGE", 1)
        newest = await plant.get(ADDRESS)
        (older,) = html.fromstring(newest).xpath("//a[.='Older']/@href")
        assert "1 route: invoices" in newest
        assert "1 route: orders" in await plant.get(older)


async def test_a_timeline_tells_an_order_from_its_amendment(tmp_path: Path) -> None:
    async with open_plant(tmp_path) as plant:
        first, _ = await plant.order(4711, 4711)
        await plant.harness.advance(60)
        await plant.post("/send-again", "paula", id=f"{first}.erp", through="sent", keep_newer=False)
        await plant.harness.settled()
        events = html.fromstring(await plant.get(ADDRESS)).xpath("//*[@id='timeline']//li")
    assert "message 2" in events[-3].text_content()
    assert "message 1" in events[-1].text_content()


async def test_a_withdrawn_delivery_is_not_shown_as_replayed_to_its_wrong_target(tmp_path: Path) -> None:
    async with open_plant(tmp_path) as plant:
        plant.harness.targets["erp"].answer("422")
        await plant.order(4711)
        await plant.apply(CONFIG.replace('to = ["erp"]', 'to = ["wms"]'))
        await plant.post("/process-again", route="orders", name="first")
        await until(lambda: plant.harness.targets["wms"].bodies)
        await plant.harness.advance(60)
        assert titles(await plant.get(ADDRESS)).count("Replayed by otto") == 1
