"""A search that finds no key looks into the held messages, and the page leads from a hit to its editor."""

import re
from pathlib import Path
from typing import Any

import pytest
from support.page_bus import PageBus, open_page_bus

from esb.admin.control_bus import create_control_bus
from esb.admin.messages import search
from esb.admin.request_parsing import ONLY_ROUTES
from esb.admin.store import message_search

CONFIG = """esb = 2
defaults = { owner = "it" }
target = { erp = { memory = "erp" }, crm = { memory = "crm" } }
[route.orders]
from = { memory = "orders" }
keys = { order = "{body.id}" }
do = [{ read = "json" }, { write = "json" }]
bad = "quarantine"
to = ["erp", "crm"]
"""


async def send(bus: PageBus, body: str) -> str:
    bus.harness.clock.advance(1)
    accepted = await bus.harness.send("orders", body)
    await bus.harness.settled()
    return accepted.id


async def ask(bus: PageBus, q: str, **request: Any) -> Any:
    return await search.search_messages(create_control_bus(bus.harness.bus), {"q": q, **request})


async def find(bus: PageBus, q: str, **request: Any) -> list[str]:
    return [hit["id"] for hit in (await ask(bus, q, **request))["found"]]


@pytest.mark.parametrize(("newest", "listed"), [(0, 0), (0, 100), (100, 100)])
async def test_held_bodies_are_found_beside_other_hits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, newest: int, listed: int
) -> None:
    monkeypatch.setattr(message_search, "NEWEST_ROWS", newest)
    monkeypatch.setattr(message_search, "MAX_LISTED_ROWS", listed)
    async with open_page_bus(tmp_path, CONFIG) as bus:
        longer, broken = await send(bus, '{"id": "70011-2"}'), await send(bus, '{"id": "70011", ')
        await send(bus, '{"id": "5", "after": "70011"}')
        bus.harness.targets["erp"].answer("422")
        dead = await send(bus, '{"id": "70011-3", "name": "Huber"}')
        for text in ("70011", "order=70011", "Order #70011"):
            assert await find(bus, text) == [dead, broken, longer]
        assert await find(bus, "huber") == [dead]
        assert await find(bus, "70011", state="quarantined") == [broken]
        assert await find(bus, "70011", withhold="1") == [dead, longer]
        assert await find(bus, "70011", **{ONLY_ROUTES: ["other"]}) == []
        before = ""
        for uid in (dead, broken, longer):
            page = await ask(bus, "70011", limit=1, before=before)
            assert [hit["id"] for hit in page["found"]] == [uid]
            before = page["before"]
        assert before is None
        monkeypatch.setattr(search, "TIME_LIMIT_S", 0)
        late = await ask(bus, "70011")
        assert ([hit["id"] for hit in late["found"]], late["held_incomplete"]) == ([dead, longer], True)
        assert "ran out of time" in await bus.text("/ui/messages?q=70011")


async def test_a_hidden_value_finds_no_held_message(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, f'{CONFIG}[bus]\nhide = ["name"]') as bus:
        uid = await send(bus, '{"id": "70011", "name": "Huber", ')
        assert (await find(bus, "Huber"), await find(bus, "70011")) == ([], [uid])
        assert "Huber" not in await bus.text("/ui/messages?q=70011")


@pytest.mark.parametrize("refusing", [(), ("erp",), ("erp", "crm")])
async def test_a_held_message_leads_to_the_editor_of_each_item(tmp_path: Path, refusing: tuple[str, ...]) -> None:
    async with open_page_bus(tmp_path, CONFIG) as bus:
        for name in refusing:
            bus.harness.targets[name].answer("422")
        uid = await send(bus, '{"id": "1"}' if refusing else "{")
        links = set(re.findall(r'href="([^"]+)#fix"', await bus.text(f"/ui/messages/{uid}")))
        assert ["Save and send" in await bus.text(link) for link in links] == [True] * (len(refusing) or 1)
