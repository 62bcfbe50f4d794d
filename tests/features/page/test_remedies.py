"""The page has a button for what a problem advises, and one word for all held items."""

import re
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, get_args

import pytest
from lxml import html
from support.http_peer import answer, peer
from support.late_doubts import report_as_sent
from support.page_bus import PageBus, open_page_bus
from support.users import USERS, bearer
from support.waiting import until

from esb.engine.routing.plan_context import DecisionLog
from esb.engine.store.records import DeliveryState, MessageState
from esb.features.page.site import ACTIONS
from esb.features.page.states import show_state
from esb.message.guesses import WORK, Guess, Work, call_with

CONFIG = """esb = 2
defaults.owner = "Sales IT"
target.erp = { http = "POST http://127.0.0.1:1/orders" }
map.m = { at = 'timestamp(body.at)' }
[route.orders]
from = { memory = "orders" }
bad = "quarantine"
do = [{ read = "json" }]
cases = [
  { when = "body.at == 0", park = "no time" },
  { otherwise = true, do = [{ map = "m" }, { write = "json" }], to = ["erp"] },
]
"""
WRONG = '{"at": 2026011510}'
RIGHT = '{"at": 1799999999}'


@pytest.fixture
async def bus(tmp_path: Path) -> AsyncIterator[PageBus]:
    async with open_page_bus(tmp_path, CONFIG + USERS, sources=True) as opened:
        yield opened


async def send(bus: PageBus, *bodies: str) -> None:
    for body in bodies:
        await bus.harness.send("orders", body)
        await bus.harness.settled()


async def read(bus: PageBus, path: str, user: str = "otto") -> Any:
    response = await bus.client.get(path, headers=bearer(user), raise_for_status=True)
    return html.fromstring(await response.text()).find(".//main")


async def read_buttons(bus: PageBus, user: str = "otto") -> dict[str, str]:
    page = await read(bus, "/", user)
    return {link.text: link.get("href") for link in page.xpath("//*[@id='problems']//a[@class='button']")}


@pytest.mark.slow
async def test_a_notice_leads_to_its_messages_and_is_acknowledged_within_rights(
    bus: PageBus, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(DecisionLog, "keep_doubt", report_as_sent)
    await send(bus, WRONG, RIGHT)
    assert list(await read_buttons(bus)) == ["Open the route", "Open the message", "Process again", "Acknowledge…"]
    assert "Acknowledge…" not in await read_buttons(bus, "vera")
    assert "esb resume" not in (await read(bus, "/")).text_content()

    await bus.harness.apply_config(CONFIG.replace("timestamp(", "string(") + USERS)
    buttons = await read_buttons(bus)
    assert "Process 1 message again" in (await read(bus, buttons["Process again"])).text_content()
    [form] = (await read(bus, buttons["Acknowledge…"])).forms
    for user, status in (("vera", 403), ("otto", 200), ("paula", 400)):
        response = await bus.client.post(form.action, data=dict(form.fields), headers=bearer(user))
        assert response.status == status
    assert await read_buttons(bus) == {}


@pytest.mark.slow
async def test_each_decision_reaches_its_endpoint(bus: PageBus) -> None:
    refusals = {"notice": "there is no notice", "ack": "no such interchange", "source": "position"}
    refusals |= {"lookup": "there is no lookup", "reclaim": "without a broker", "channel": "no channel"}
    refusals |= {"offset": "cannot be set to an offset", "events": "no subscription"}
    for kind in {action.kind for action in ACTIONS} - {"resend", "node"}:
        name = "erp" if kind == "target-folder" else "orders"
        [form] = (await read(bus, f"/ui/problems/{kind}?name={name}&key=id")).forms
        typed = {**form.fields, "reason": "checked", "value": "7"}
        response = await bus.client.post(form.action, data=typed, headers=bearer("otto"))
        assert response.status == (400 if kind in refusals else 200), kind
        if kind in refusals:
            assert refusals[kind] in html.fromstring(await response.text()).get_element_by_id("notice").text_content()


@pytest.mark.slow
async def test_a_text_that_names_commands_stays_text(bus: PageBus) -> None:
    text = "see; to acknowledge: esb resume notice 4f, accept that with esb resume target erp, esb sources reset"
    pause = {"scope": "route", "name": "orders", "reason": text}
    await bus.client.post("/pause", json=pause, headers=bearer("otto"), raise_for_status=True)
    assert list(await read_buttons(bus)) == ["Open the route"]
    assert text in (await read(bus, "/")).text_content()


@pytest.mark.slow
async def test_the_messages_of_a_notice_about_a_target_are_sent_again_once(tmp_path: Path) -> None:
    async with peer() as there:
        booked = answer(200, '{"id": 1}', content_type="application/json")
        there.script = [booked] * 4
        config = CONFIG.replace("http://127.0.0.1:1/orders", there.url()) + USERS
        async with open_page_bus(tmp_path, config, sources=True, real=["erp"]) as bus:
            await send(bus, RIGHT)
            late = await bus.harness.send("orders", '{"at": 1799999998}')
            await bus.harness.settled()
            work = Work(bus.harness.bus.notices.add, place=("target", "erp"), route="orders", uid=late.id)
            call_with(WORK, work, work.report, Guess("it has come late", "check it", is_notice=True))
            assert "Send again…" not in await read_buttons(bus, "vera")
            [form] = (await read(bus, (await read_buttons(bus))["Send again…"])).forms
            for _ in range(2):
                await bus.client.post(
                    form.action, data=dict(form.fields), headers=bearer("otto"), raise_for_status=True
                )
                await until(lambda: len(there.seen) > 2)
                await bus.harness.settled()
    _, doubted, again = there.seen
    assert again.body == doubted.body


@pytest.mark.slow
async def test_a_recent_message_with_a_parked_delivery_is_held(bus: PageBus) -> None:
    parking = CONFIG.replace('/orders" }', '/orders", retry = "r" }\nretry.r.fault = { attempts = 1, then = "park" }')
    await bus.harness.apply_config(parking + USERS)
    bus.harness.targets["erp"].answer(RuntimeError("a fault"))
    await send(bus, RIGHT, RIGHT)
    cells = (await read(bus, "/ui/routes/orders")).xpath("//*[@id='recent']//td[2]")
    assert [cell.text_content() for cell in cells] == ["done", "held"]


def test_an_operator_meets_few_states() -> None:
    words = {show_state(state).word for state in (*get_args(MessageState), *get_args(DeliveryState))}
    assert words == {"waiting", "held", "delivered", "done", "split", "gathered", "dropped", "expired", "superseded"}


@pytest.mark.slow
async def test_pages_say_held_and_each_kind_can_be_searched(bus: PageBus) -> None:
    bus.harness.targets["erp"].answer("422")
    await send(bus, RIGHT, RIGHT, "{", '{"at": 0}')
    for path in ("/", "/ui/routes/orders", "/ui/targets/erp", "/ui/map?view=routes"):
        assert not re.findall("(?i)dead |quarantined|parked", (await read(bus, path)).text_content()), path
    titles = (await read(bus, "/")).xpath("//article//h3/text()")
    assert titles == ["Route orders has 2 held items", "Target erp has 1 held item"]
    for state, count in {"held": 3, "held&target=erp": 1, "dead": 1, "quarantined": 1, "parked": 1}.items():
        found = await read(bus, f"/ui/messages?state={state}")
        assert [item.text_content() for item in found.find_class("standing")] == ["held"] * count


@pytest.mark.slow
async def test_the_picture_names_a_server_by_its_target_and_counts_only_the_held_beside_a_sign(bus: PageBus) -> None:
    bus.harness.targets["erp"].answer("422")
    await send(bus, RIGHT, RIGHT, RIGHT)
    picture = await read(bus, "/ui/map")
    assert picture.xpath("//*[@class='tally attention']/text/text()") == ["1 held"]
    assert picture.xpath("//*[@data-system='localhost:1']/text/text()") == ["erp", "localhost:1"]
    assert "If erp is down" in (await read(bus, "/ui/map?system=localhost:1")).text_content()
