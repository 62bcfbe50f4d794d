"""Sources, subscriptions and channels have their buttons, whose confirmation says what they will do."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from support.http_peer import answer, peer
from support.page_bus import open_page_bus
from support.page_client import confirm, read_page
from support.users import USERS, bearer
from support.waiting import until

pytestmark = pytest.mark.slow
HEAD = 'esb = 2\ndefaults.owner = "Sales IT"\ntarget.erp.memory = "erp"\n'
TOPIC = """
topic.orders.about = "New orders"
route.shop = { from = { memory = "shop" }, to = ["topic:orders"] }
route.billing = { from = { topic = "orders" }, to = ["erp"] }
"""
ROWS = """
[route.rows]
from = { sql = "sqlite:///shop.db", table = "orders", growing = "id", every = "1h" }
to = ["erp"]
"""


async def test_a_source_is_reset_from_its_route_but_not_by_an_empty_form(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "shop.db")) as db:
        db.executescript("CREATE TABLE orders (id INTEGER PRIMARY KEY); INSERT INTO orders VALUES (1), (2), (3)")
    async with open_page_bus(tmp_path, HEAD + ROWS, sources=True) as bus:
        erp = bus.harness.targets["erp"]
        await until(lambda: len(erp.taken) == 3)
        place = (bus.harness.bus, "/ui/routes/rows", "Reset the source…")
        assert "give one new position" in (await confirm(*place))[1]
        shown, notice = await confirm(*place, **{"value.id": "2"})
        assert "Its position is now: id = 3" in shown and "continues at id = 2" in notice
        await until(lambda: len(erp.taken) == 5)
        assert "continues at id = the first row" in (await confirm(*place, restart="on"))[1]


async def test_a_subscription_gets_its_events_again_from_its_route(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, HEAD + TOPIC, sources=True) as bus:
        erp = bus.harness.targets["erp"]
        await bus.harness.send("shop", "one")
        await until(lambda: erp.taken)
        assert 'id="position"' not in await read_page(bus.harness.bus, "/ui/routes/shop")
        place = (bus.harness.bus, "/ui/routes/billing", "Replay the events…")
        assert "the start is missing" in (await confirm(*place))[1]
        shown, notice = await confirm(*place, since="2020-01-01T00:00")
        assert "Topic orders has 1 event since" in shown and "gets 1 event" in notice
        await until(lambda: len(erp.taken) == 2)


async def test_a_viewer_gets_no_button(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, HEAD + TOPIC + USERS) as bus:
        for user, is_offered in (("otto", True), ("vera", False)):
            page = await bus.client.get("/ui/routes/billing", headers=bearer(user), raise_for_status=True)
            assert ('id="position"' in await page.text()) == is_offered


async def test_a_channel_is_tested_from_the_alerts_and_a_refusal_is_shown(tmp_path: Path) -> None:
    async with peer() as chat:
        chat.script = [answer(200), answer(403)]
        async with open_page_bus(tmp_path, f'{HEAD}notify.chat.webhook = "{chat.url()}"\n{TOPIC}') as bus:
            for wanted in ("has accepted the test", "403"):
                assert wanted in (await confirm(bus.harness.bus, "/ui/alerts", "Send a test…"))[1]
    assert len(chat.seen) == 2
