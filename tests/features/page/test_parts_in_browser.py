"""The pages of a route, a target, the configuration, the system and the audit journal, used in a browser."""

import hashlib
import logging
import shutil
from functools import partial
from pathlib import Path

import pytest
from playwright.async_api import Browser, Page, expect
from support.page_bus import check_accessibility, open_page_bus, open_tab, take_screenshots
from support.plant import FILES, PLANT, SECRET, change_file, send_orders
from support.users import PASSWORD, USERS

from esb.admin.changes.applying import begin
from esb.admin.monitoring.recent_log import RecentLog
from esb.admin.store.disk_usage import DAY_S, DiskSample, save_samples

pytestmark = pytest.mark.asyncio(loop_scope="module")


async def check_page(tab: Page, name: str) -> None:
    await check_accessibility(tab)
    await take_screenshots(tab, name)


async def press(tab: Page, button: str, notice: str) -> None:
    await tab.get_by_role("button", name=button, exact=True).click()
    await expect(tab.locator("#notice")).to_contain_text(notice)


async def test_a_route_is_explained_paused_until_a_local_time_and_resumed(browser: Browser, tmp_path: Path) -> None:
    async with (
        open_page_bus(tmp_path, PLANT, FILES, sources=True, maintenance_s=DAY_S) as bus,
        open_tab(browser, bus.url) as tab,
    ):
        for hour, count in enumerate((2, 5, 9, 6, 3)):
            await bus.harness.advance(3600)
            await send_orders(bus.harness, count, first=4700 + 10 * hour)
        await bus.harness.send("orders", "no JSON", can_reject=False)
        await send_orders(bus.harness, 1, total=5000, first=4800)
        await tab.goto("/ui/routes/orders")
        await expect(tab.locator("#about")).to_contain_text("Sales IT")
        await expect(tab.locator("#about")).to_contain_text("2020-01-31 overdue")
        await expect(tab.get_by_role("link", name="wiki.example.org/orders")).to_be_visible()
        await expect(tab.locator(".case").first).to_contain_text("body.total > 1000")
        await expect(tab.locator("#recent tbody tr").first).to_contain_text("order 4800")
        await expect(tab.locator("#hours")).to_contain_text("27 messages")
        await check_page(tab, "route")

        await tab.get_by_label("Reason").fill("stocktaking")
        await tab.get_by_label("Until").fill("2999-01-02T06:00")
        await expect(tab.locator("#pause code")).to_contain_text("--until 2999-01-02T06:00+01:00")
        await press(tab, "Pause", "paused until 2999-01-02 06:00:00 CET")
        [source] = bus.harness.bus.inbound.sources
        assert source.paused == "stocktaking"
        await expect(tab.locator("#resume")).to_contain_text("2999-01-02 06:00:00 CET")
        await press(tab, "Resume", "Route orders is resumed")
        assert not source.paused


async def test_an_operator_handles_a_failing_target_and_the_audit_shows_it(browser: Browser, tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, PLANT + USERS, FILES) as bus, open_tab(browser, bus.url) as tab:
        erp = bus.harness.targets["erp"]
        erp.answer(*["down"] * 200)
        await send_orders(bus.harness, 12)
        await bus.harness.advance(8)
        await tab.goto("/ui/targets/erp")
        await tab.get_by_label("User").fill("otto")
        await tab.get_by_label("Password or key").fill(PASSWORD)
        await tab.get_by_role("button", name="Sign in").click()
        await expect(tab.locator("#about")).to_contain_text("One delivery at a time tests the target")
        await expect(tab.locator("#waiting")).to_contain_text("the oldest 10 of 12")
        await expect(tab.locator("#attempts tbody tr").first).to_contain_text("D411 the target is not reachable")
        await check_page(tab, "target")

        await tab.get_by_label("Reason").fill("ERP <b>update</b>")
        await press(tab, "Pause", "Target erp is paused until it is resumed")
        await expect(tab.locator("#resume")).to_contain_text("otto")
        await take_screenshots(tab, "target-paused")
        await press(tab, "Resume", "Target erp is resumed")
        erp.forget()
        erp.answer("200")
        await press(tab, "Retry now", "due now")
        await bus.harness.advance(30)
        await expect(tab.locator("#waiting")).to_contain_text("Nothing waits")

        await tab.get_by_role("link", name="Actions on this target").click()
        await expect(tab.get_by_role("row", name="ERP <b>update</b>")).to_contain_text("otto")
        await check_page(tab, "audit")
        await tab.get_by_label("Action", exact=True).fill("resume")
        await tab.get_by_role("button", name="Filter").click()
        await expect(tab.locator("#journal tbody tr")).to_have_count(1)


async def test_a_plan_is_read_signed_and_applied_and_the_way_back_works_without_scripts(
    browser: Browser, tmp_path: Path
) -> None:
    key = f"ann.{'a' * 43}"
    text = PLANT.replace("[defaults]", 'approve = 1\napprovers = "two"\n[auth.two]\napi-key = "file:keys"\n[defaults]')
    (tmp_path / "keys").touch(0o600)
    async with (
        open_page_bus(
            tmp_path, text, {**FILES, "keys": f"ann, {hashlib.sha256(key[4:].encode()).hexdigest()}, ann\n"}
        ) as bus,
        open_tab(browser, bus.url, java_script_enabled=False) as tab,
        open_tab(browser, bus.url) as viewer,
    ):
        running = bus.harness.bus
        first = running.config.hash
        await begin(running)
        await send_orders(bus.harness, 3)
        await send_orders(bus.harness, 2, total=800)
        change_file(tmp_path, "total > 1000", "total > 500")
        change_file(tmp_path, '"body.total"', '"body.total * 100"')
        await viewer.goto("/ui/config")
        await viewer.get_by_role("link", name="Show the plan").click()
        await expect(viewer.locator("#impact")).to_contain_text("5 of the last 5 messages would change")
        await expect(viewer.locator("#impact")).to_contain_text("Would go to erp with different content")
        await expect(viewer.locator("#apply")).to_contain_text("can be applied when it has 1 signature")
        await check_page(viewer, "plan")

        await viewer.get_by_label("Your key").fill(key)
        await press(viewer, "Sign", "signed by ann")
        await viewer.get_by_label("Reason").fill("amounts in cents")
        await press(viewer, "Apply", "is running")
        assert running.config.hash != first
        await expect(viewer.get_by_role("row", name="amounts in cents")).to_contain_text("running")
        await check_page(viewer, "config")
        await viewer.get_by_role("link", name=f"Roll back to {first[:12]}").click()
        await expect(viewer.locator("#changes")).to_contain_text("body.total > 1000, was body.total > 500")
        await check_page(viewer, "rollback")

        await tab.goto(viewer.url)
        await press(tab, "Roll back", f"Configuration {first[:12]} is running")
        assert running.config.hash == first
        await expect(tab.locator("main")).to_contain_text("it was rolled back")
        await viewer.goto("/ui/config/text")
        await expect(viewer.locator("pre")).to_contain_text('bearer = "secret:erp"')
        await check_page(viewer, "config-text")


async def test_the_system_shows_when_the_disk_is_full_and_a_masked_log(
    browser: Browser, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    usage = shutil.disk_usage(tmp_path)._replace(total=100 * 10**9, free=11 * 10**9)
    monkeypatch.setattr(shutil, "disk_usage", lambda folder: usage)
    monkeypatch.setattr(logging.root, "handlers", [*logging.root.handlers, RecentLog()])
    async with open_page_bus(tmp_path, PLANT, FILES) as bus, open_tab(browser, bus.url) as tab:
        running = bus.harness.bus
        now = running.clock.now()
        samples = [
            DiskSample(now - day * DAY_S, (6 - day) * 60_000, usage.free + day * 2 * 10**9, usage.total)
            for day in range(5, 0, -1)
        ]
        await running.store.write(partial(save_samples, samples=samples))
        await tab.goto("/ui/system")
        await expect(tab.locator("#stores")).to_contain_text("in 5 days")
        await expect(tab.get_by_role("row", name="steps.map")).to_contain_text("orders")
        await check_page(tab, "system")

        running.services.secrets.read("secret:erp")
        logging.getLogger("esb.delivery").warning("target erp: refused %s for customer=%s", SECRET, "Huber")
        logging.getLogger("esb.http").error("the listener has failed", exc_info=OSError("no descriptors"))
        await tab.get_by_role("link", name="Log", exact=True).click()
        await expect(tab.get_by_role("row", name="esb.delivery")).to_contain_text("refused *** for customer=")
        await expect(tab.locator("main")).not_to_contain_text("Huber")
        await check_page(tab, "log")
        await tab.get_by_label("Level").select_option("error")
        await tab.get_by_role("button", name="Filter").click()
        await expect(tab.locator("#lines tbody tr")).to_have_count(1)
        await expect(tab.locator("#lines")).to_contain_text("no descriptors")
