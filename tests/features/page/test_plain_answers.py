"""The page tells an operator what is true today, in an operator's words."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from lxml import html
from support.page_bus import PageBus, open_page_bus

from esb import Unauthorized
from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import list_held
from esb.engine.store.journal_chain import OperatorAction

CONFIG = """esb = 2
defaults = { owner = "it@example.org", safe_to_repeat = true }
connection.erp.http = "https://erp.example.org"
target.books = { connection = "erp", http = "POST /orders" }
[map.order]
total = "int(body.gross)"
[route.orders]
from.memory = "orders"
keys.order = "{body.id}"
do = [{ read = "json" }, { keep = "!(body.kg > 500)", reason = "too heavy" }, { map = "order" }, { write = "json" }]
to = ["books"]
"""
LIGHT = '{"id": "K-1", "gross": 119}'
RULE = "route.orders.do.1.keep:absent-name"


@pytest.fixture
async def bus(tmp_path: Path) -> AsyncIterator[PageBus]:
    async with open_page_bus(tmp_path, CONFIG) as opened:
        yield opened


async def read(bus: PageBus, address: str) -> Any:
    return html.fromstring(await bus.text(address)).find(".//main")


async def read_held(bus: PageBus) -> list[Any]:
    await bus.harness.settled()
    return list((await list_held(create_control_bus(bus.harness.bus), {"kind": "held"}))["messages"])


async def hold(bus: PageBus, order: str) -> str:
    await bus.harness.send("orders", order)
    [item] = await read_held(bus)
    return item["id"]


async def preview(bus: PageBus, uid: str) -> Any:
    [address] = (await read(bus, f"/ui/held/held/item/{uid}")).xpath("//a[.='Send anyway']/@href")
    return await read(bus, address)


async def confirm(bus: PageBus, page: Any) -> None:
    [form] = page.xpath("//*[@id='start']//form")
    await bus.client.post(form.action, data={**dict(form.form_values()), "reason": "agreed"}, raise_for_status=True)
    await bus.harness.settled()


@pytest.mark.parametrize("condition", ["body.litres > 500", "body.kg > 500 || body.litres > 500"])
async def test_send_anyway_waives_no_doubt_that_it_has_not_shown(bus: PageBus, condition: str) -> None:
    uid = await hold(bus, LIGHT)
    await bus.harness.apply_config(CONFIG.replace("body.kg > 500", condition))
    page = await preview(bus, uid)
    assert "has changed" in page.get_element_by_id("changed").text_content()
    assert not page.xpath("//*[@id='reading' or @id='lasting']")
    await confirm(bus, page)
    assert (len(await read_held(bus)), bus.harness.targets["books"].bodies) == (1, [])

    await confirm(bus, await preview(bus, uid))
    assert (await read_held(bus), len(bus.harness.targets["books"].bodies)) == ([], 1)


async def test_another_change_leaves_a_doubt_to_be_waived(bus: PageBus) -> None:
    uid = await hold(bus, LIGHT)
    await bus.harness.apply_config(CONFIG.replace("total =", "sum ="))
    await confirm(bus, await preview(bus, uid))
    assert len(bus.harness.targets["books"].bodies) == 1


async def test_a_released_order_is_explained_by_the_configuration_that_has_sent_it(bus: PageBus) -> None:
    await bus.harness.apply_config(CONFIG.replace("!(body.kg > 500)", "body.kg <= 500"))
    uid = await hold(bus, LIGHT)
    await bus.harness.apply_config(CONFIG)
    while await read_held(bus):
        await confirm(bus, await preview(bus, uid))
    explained = await (await bus.client.get(f"/explain/{uid}")).json()
    assert (explained["state"], explained["by"]) == ("open", "the configuration that processed it again")


async def test_a_doubt_and_its_waiver_have_no_inner_names(bus: PageBus) -> None:
    uid = await hold(bus, LIGHT)
    assert "Failed in step" not in (await read(bus, f"/ui/held/held/item/{uid}")).text_content()
    await confirm(bus, await preview(bus, uid))
    for address in (f"/ui/messages/{uid}", "/ui/timeline?q=order=K-1", "/ui/audit"):
        text = (await read(bus, address)).text_content()
        assert "agreed" in text and RULE not in text


async def test_a_wrong_value_is_not_named_by_its_place_in_the_map(bus: PageBus) -> None:
    uid = await hold(bus, '{"id": "K-1", "gross": "x", "kg": 2}')
    page = await read(bus, f"/ui/held/held/item/{uid}")
    [marked] = page.find_class("wrong-value")
    assert "map.order.total" not in marked.text_content()


async def test_the_audit_counts_the_messages_of_a_view(bus: PageBus) -> None:
    await hold(bus, LIGHT)
    await bus.harness.send("orders", LIGHT.replace("K-1", "K-2"))
    uids = [item["id"] for item in await read_held(bus)]
    control = create_control_bus(bus.harness.bus)
    for viewed in (f"/held {' '.join(uids)}", f"/messages/{uids[0]}"):
        await control.record_action(OperatorAction(what="view payloads", actor="ada"), viewed)
    page = await read(bus, "/ui/audit?who=ada")
    assert page.xpath("//tbody//summary/text()") == ["1 message", "2 messages"]
    assert uids[1] in page.xpath("//tbody//details")[1].text_content()


@pytest.mark.parametrize(("scope", "name"), [("target", "books"), ("route", "orders"), ("connection", "erp")])
async def test_a_pause_says_who_has_set_it_and_why(bus: PageBus, scope: str, name: str) -> None:
    await bus.harness.bus.pauses.pause(scope, name, "stocktaking", by="ada")
    card = (await read(bus, "/")).get_element_by_id(f"problem-{scope}.{name}-paused").text_content()
    assert "stocktaking" in card and "by ada" in card
    own_page = (await read(bus, f"/ui/{scope}s/{name}")).text_content()
    assert "stocktaking" in own_page and "ada" in own_page


async def test_the_first_refused_login_advises_to_check_the_login(bus: PageBus) -> None:
    bus.harness.targets["books"].answer(Unauthorized("401"))
    await bus.harness.send("orders", LIGHT.replace("}", ', "kg": 2}'))
    await bus.harness.advance(0)
    text = (await read(bus, "/")).text_content()
    assert "Check the login" in text and "Check the target" not in text
