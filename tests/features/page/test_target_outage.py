"""The page of a target shows the cause of an outage and its backlog, and finishes the incident."""

import re
from pathlib import Path

import pytest
from playwright.async_api import Browser, expect
from support.page_bus import check_accessibility, open_tab, take_screenshots
from support.users import bearer
from support.wrong_plant import open_plant

from esb.admin.monitoring.backlog_trend import BacklogTrend
from esb.errors import Rejected, Throttled, Unavailable
from esb.features.page.target import draw_backlog

pytestmark = pytest.mark.asyncio(loop_scope="module")

ANSWER = b'{"error":"<b>pool</b> exhausted","iban":"DE02120300000000202051"}'
OUTAGE = Throttled("answered 503 Service Unavailable", evidence=ANSWER, after=600)


@pytest.mark.slow
async def test_the_last_answer_needs_the_right_to_payloads_and_stays_masked_text(tmp_path: Path) -> None:
    async with open_plant(tmp_path) as plant:
        plant.harness.targets["erp"].answer(OUTAGE)
        await plant.order(4711)
        page = await plant.get("/ui/targets/erp", "paula")
        assert ("&lt;b&gt;pool" in page, "DE0212" in page, "order 4711" in page) == (True, False, True)
        for path in ("/ui/targets/erp", "/last-answer?target=erp"):
            assert "exhausted" not in str(await plant.get(path, "otto"))


@pytest.mark.slow
async def test_each_banner_has_the_answer_of_its_own_cause(tmp_path: Path) -> None:
    rejection = Rejected("answered 422", evidence=b"plant 3900 does not exist")

    async def read_answers(path: str, user: str = "paula") -> list[tuple[str, bool, bool]]:
        banners = re.split(
            r'class="(?:notice|problem) ', await (await plant.bus.client.get(path, headers=bearer(user))).text()
        )[1:]
        found = [(re.search(r"Target erp (fails|has|is paused)", text), text) for text in banners]
        return [(title[1], "3900 does" in text, "exhausted" in text) for title, text in found if title]

    async with open_plant(tmp_path) as plant:
        plant.harness.targets["erp"].answer(rejection, Unavailable("answered 500", evidence=ANSWER), rejection)
        for number in (4711, 4712, 4713):
            await plant.order(number)
        for path in ("/ui/targets/erp", "/ui/routes/orders", "/"):
            assert await read_answers(path) == [("fails", False, True), ("has", True, False)]
            assert await read_answers(path, "otto") == [("fails", False, False), ("has", False, False)]
        await plant.pause()
        assert await read_answers("/ui/targets/erp") == [("has", True, False), ("is paused", False, False)]


async def test_the_curve_begins_with_the_bus_and_ends_with_the_present_backlog() -> None:
    chart = draw_backlog({"98": 30, "50": 900}, 97 * 60, 10, 100 * 60 + 5, "20m")
    assert (chart.points, chart.levels) == ("85.0,100.0 90.0,25.0 95.0,100.0 100.0,75.0", (40, 20, 0))
    assert draw_backlog({"50": 900}, 0, 10, 100 * 60, "unknown").peak == 900


async def test_an_outage_is_finished_on_a_phone(browser: Browser, tmp_path: Path) -> None:
    options = {"extra_http_headers": bearer("paula"), "viewport": {"width": 390, "height": 800}}
    async with open_plant(tmp_path) as plant, open_tab(browser, plant.bus.url, **options) as tab:
        plant.harness.targets["erp"].answer(*[OUTAGE] * 3)
        uid, *_ = await plant.order(4701, 4702, 4703)
        await plant.pause()
        for number in range(4704, 4708):
            await plant.harness.bus.parts[BacklogTrend].sample()
            await plant.harness.advance(60)
            await plant.order(number)
        assert list((await plant.get("/activity/target?name=erp"))["backlog"].values()) == [3, 4, 5, 6, 7]
        plant.harness.targets["erp"].forget()  # a target that is held back has not used up its refusals
        await plant.apply()
        await tab.goto("/ui/targets/erp?range=20m")
        await expect(tab.get_by_role("button", name="Resume…")).to_be_in_viewport()
        await check_accessibility(tab)
        await take_screenshots(tab, "target-outage")
        await tab.get_by_role("button", name="Resume…").click()
        await expect(tab.get_by_text("is not resumed yet")).to_be_visible()
        await check_accessibility(tab)
        await tab.get_by_role("button", name="Update them and resume").click()
        await expect(tab.get_by_text("7 waiting deliveries for erp were updated")).to_be_visible()
        await plant.post("/now", target="erp")
        assert await plant.taken() == ["A1"] * 7
        await tab.goto(f"/ui/messages/{uid}")
        await expect(tab.locator("#timeline")).to_contain_text("Updated by paula")
        await expect(tab.locator("#timeline")).not_to_contain_text("True")
        await tab.get_by_role("link", name="Process again").click()
        await tab.get_by_text("Has erp lost it?").click()
        await check_accessibility(tab)
        await take_screenshots(tab, "send-again")
        await tab.get_by_label("Add it at erp").check()
        await tab.get_by_role("button", name="Send again").click()
        await expect(tab.get_by_text("again, with the same content")).to_be_visible()
