"""An operator decides a doubt in the browser, and an admin drafts its lasting waiver."""

from pathlib import Path

import pytest
from playwright.async_api import Browser, expect
from support.doubtful_messages import EXAMPLES, JSON, Example
from support.page_bus import check_accessibility, open_page_bus, open_tab, take_screenshots
from support.users import USERS, bearer

pytestmark = pytest.mark.asyncio(loop_scope="module")

CASES = """cases = [
  { when = 'body.priority == "high"', to = ["other"] },
  { when = 'body.n == 0', drop = "nothing ordered" },
  { otherwise = true, to = ["out"] },
]"""
CONFIG = Example([JSON], "", to=CASES).config()
ADDRESS = "/ui/held/held/send-anyway?rule=route.r.cases:absent-name"


async def test_orders_without_a_field_are_sent_after_a_preview_and_accepted_in_a_draft(
    browser: Browser, tmp_path: Path
) -> None:
    async with open_page_bus(tmp_path, CONFIG) as bus, open_tab(browser, bus.url) as tab:
        for number in range(4):
            await bus.harness.send("r", f'{{"n": {number}}}')
        await tab.goto("/ui/held")
        await expect(tab.locator(".reading")).to_contain_text("The missing field counts as empty")
        await take_screenshots(tab, "doubt-held")
        await tab.get_by_role("link", name="Send anyway").click()
        await expect(tab.locator("#outcome")).to_have_text("3 to out, 1 dropped")
        await check_accessibility(tab)
        await take_screenshots(tab, "doubt-preview")
        await bus.harness.send("r", '{"n": 9}')
        await tab.get_by_label("Reason to send").fill("priority is optional")
        await tab.get_by_role("button", name="Send all 4").click()
        await expect(tab.locator("#notice")).to_contain_text("3 arrived")
        assert len(bus.harness.targets["out"].bodies) == 3
        assert "absent name&#34;: priority is optional" in await bus.text("/ui/audit")

        await tab.goto(ADDRESS)
        await tab.get_by_text("Accept this doubt for new messages too").click()
        await tab.get_by_label("Why it is always right").fill('the "shop" leaves it out')
        await tab.get_by_role("button", name="Draft the waiver").click()
        await tab.wait_for_url("**/ui/drafts/*")
        [draft] = (await (await bus.client.get("/drafts")).json())["drafts"]
        shown = await (await bus.client.get("/drafts/show", params={"draft": draft["draft"]})).json()
        assert shown["is_valid"] and 'at = "route.r.cases"\ndoubt = "absent-name"' in shown["text"]


async def test_only_an_operator_may_send_and_only_an_admin_gets_the_draft(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG + USERS) as bus:
        await bus.harness.send("r", '{"n": 1, "customer": "Meier"}')

        async def read(address: str, user: str) -> str:
            return await (await bus.client.get(address, headers=bearer(user), raise_for_status=True)).text()

        users = ("vera", "otto", "ada")
        assert ["/send-anyway" in await read("/ui/held", user) for user in users] == [False, True, True]
        assert ["Draft the waiver" in await read(ADDRESS, user) for user in users] == [False, False, True]
        assert "Meier" not in await read(ADDRESS, "vera")


async def test_a_harm_is_named_and_never_advised(tmp_path: Path) -> None:
    example = EXAMPLES["CSV without `formula`"]
    async with open_page_bus(tmp_path, example.config()) as bus:
        await bus.harness.send("r", example.body)
        [group] = (await (await bus.client.get("/held/held?answers=1")).json())["groups"]
        page = await bus.text(f"/ui/held/held/send-anyway?rule={group['waivable']}")
        assert "may run the cell as a formula" in page
        assert "Draft the waiver" not in page and "button primary" not in page
