"""One incident from the alarm to the audit, in a browser, at a bus that `esb run` has started."""

import asyncio
import json
import re
from pathlib import Path
from typing import Any

import pytest
from playwright.async_api import Browser, Page, expect
from support.command_bus import CommandBus
from support.http_peer import Peer, answer, peer
from support.page_bus import open_tab, take_screenshots
from support.page_steps import press, sign_in
from support.ports import free_port
from support.users import SECTIONS
from support.waiting import until

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.timeout(900), pytest.mark.slow]

CONFIG = """
esb = 2
[bus]
name = "plant"
admin = "127.0.0.1:{port}"
[defaults]
owner = "Sales IT"
safe_to_repeat = true
[notify.ops]
webhook = "{hook}"
[alert.all]
down = true
dead = 1
notify = ["ops"]
every = "200ms"
for = "0"
resolve_after = "1s"
[retry.twice]
transient = {{ attempts = 2, first = "50ms" }}
[target.erp]
http = "POST {erp}"
retry = "twice"
timeout = "5m"
[map.order]
order = "body.id"
{more}
[route.orders]
from = {{ memory = "orders" }}
contact = "+49 30 5550 17"
keys = {{ order = "{{body.id}}" }}
do = [{{ read = "json" }}, {{ map = "order" }}, {{ write = "json" }}]
to = ["erp"]
"""
SWITCHED_OFF = answer(502, "This server is switched off. Use version 2, which needs a currency.")
ORDERS = (4711, 4712, 4713)


def write_config(port: int, hook: Peer, erp: Peer, more: str = "") -> str:
    return CONFIG.format(port=port, hook=hook.url(), erp=erp.url(), more=more) + SECTIONS["paula"] + SECTIONS["ada"]


async def notification(hook: Peer, event: str) -> Any:
    def find() -> Any:
        return next((found for item in hook.seen if (found := json.loads(item.body))["event"] == event), None)

    await until(lambda: find() is not None)
    return find()


async def find_the_cause_and_pause(tab: Page) -> None:
    await tab.goto("/")
    await expect(tab.locator("#problems")).to_contain_text("+49 30 5550 17")
    await take_screenshots(tab, "incident-problems")
    await tab.locator("#problems").get_by_role("link", name="orders").first.click()
    await expect(tab.get_by_role("heading", level=1)).to_have_text("orders")
    await tab.locator(".figures").get_by_role("link", name="Held").click()
    await expect(tab.locator(".causes")).to_contain_text("Use version 2, which needs a currency")
    await take_screenshots(tab, "incident-cause")
    await tab.locator(".causes").get_by_role("link", name="erp", exact=True).click()
    await tab.locator("#pause").get_by_label("Reason").fill("the old server is off")
    await press(tab, "Pause", "paused")


async def apply_the_plan(tab: Page) -> None:
    await tab.get_by_role("link", name="Show the plan").click()
    await expect(tab.locator("#changes")).to_contain_text("currency")
    await tab.locator("#apply").get_by_label("Reason").fill("move to version 2")
    await press(tab, "Apply", "is running")


async def try_and_replay(tab: Page, erp: Peer) -> None:
    await tab.goto("/ui/held/dead")
    await tab.get_by_role("link", name="Try again").click()
    await expect(tab.locator(".trials")).to_contain_text('{"order":4711,"currency":"EUR"}')
    await expect(tab.locator(".notice").first).to_contain_text("erp accepts nothing now, paused: the old server is off")
    # A 502 may have taken the orders.
    await expect(tab.locator(".notice").last).to_contain_text("and 2 more: the target may have")
    assert erp.seen == [], "a dry run sends nothing"
    dry_run = tab.url
    await tab.locator(".notice").get_by_role("link", name="erp").click()
    await press(tab, "Resume", "resumed")
    await tab.goto(dry_run)
    await tab.get_by_label("Highest rate").fill("2/s")
    await tab.get_by_label("Time limit for each step").fill("10m")
    await tab.get_by_label("Reason").fill("version 2 works")
    await tab.locator("#start .primary").click()
    await expect(tab.locator("#progress")).to_contain_text("Each item that was sent has arrived")


async def test_a_target_that_is_down_is_found_repaired_and_gets_every_order_once(
    browser: Browser, tmp_path: Path
) -> None:
    port = free_port()
    async with peer() as hook, peer(*[SWITCHED_OFF] * 100) as old_erp, peer() as erp:
        bus, origin = CommandBus(tmp_path, write_config(port, hook, old_erp)), f"http://127.0.0.1:{port}"
        async with bus.running_beside(), open_tab(browser, origin) as paula, open_tab(browser, origin) as ada:

            async def are_dead() -> bool:
                return len((await asyncio.to_thread(bus.json, "held", "list", "--kind", "dead"))["deliveries"]) == len(
                    ORDERS
                )

            for order in ORDERS:
                await asyncio.to_thread(bus.accepted, "orders", json.dumps({"id": order}))
            await until(are_dead)
            alarm = await notification(hook, "opened")
            assert (alarm["subject"], alarm["routes"][0]["name"]) == ("target.erp", "orders")
            await sign_in(paula, alarm["link"], "paula")
            await expect(paula).to_have_url(alarm["link"])
            await find_the_cause_and_pause(paula)

            (tmp_path / "routes.toml").write_text(write_config(port, hook, erp, "currency = '\"EUR\"'"))
            await sign_in(ada, "/ui/config", "ada")
            await apply_the_plan(ada)

            await try_and_replay(paula, erp)
            arrived = sorted((json.loads(item.body) for item in erp.seen), key=lambda item: item["order"])
            assert arrived == [{"order": order, "currency": "EUR"} for order in ORDERS]
            assert (await notification(hook, "resolved"))["incident"] == alarm["incident"]
            await paula.goto("/")
            await expect(paula.locator("#problems")).to_have_text("Nothing needs attention.")

            await ada.goto("/ui/audit")
            for entry in (
                "paula pause target erp .*the old server is off",
                "ada apply plan .*move to version 2",
                "paula resume target erp",
                "paula start replay .*3 items at 2/s: version 2 works",
            ):
                await expect(ada.get_by_role("row", name=re.compile(entry.replace("/", "."))).first).to_be_visible()
            await take_screenshots(ada, "incident-audit")
            assert (await asyncio.to_thread(bus.json, "account"))["balanced"]
