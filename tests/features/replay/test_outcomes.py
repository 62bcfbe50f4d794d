"""Each release and replay reports what has arrived, waits and is held again, and only the first is green."""

import asyncio
import html
import json
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from playwright.async_api import Browser, expect
from support.page_bus import PageBus, check_accessibility, open_page_bus, open_tab, take_screenshots
from support.page_steps import press, sign_in
from support.users import USERS, bearer, limited_user

pytestmark = pytest.mark.asyncio(loop_scope="module")

CONFIG = """
esb = 2
defaults.owner = "tests@example.org"
retry.strict.permanent.pause_after = "9 in a row"
target.erp = { memory = "erp", retry = "strict" }
target.wms = { memory = "wms" }
[map.order]
id = "body.id"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }, { map = "order" }, { write = "json" }]
to = ["erp"]
"""
PAUSING = CONFIG.replace("9 in a row", "2 in a row")
TWO_TARGETS = CONFIG.replace('["erp"]', '["erp", "wms"]')
MENDED = ('id = "body.id"', 'id = "body.id"\nunit = \'"kg"\'')


class Shop:
    """A bus, with the steps of an operator through its API and its forms."""

    def __init__(self, bus: PageBus) -> None:
        self.bus = bus
        self.harness = bus.harness
        self.erp = bus.harness.targets["erp"]
        self.headers: dict[str, str] = {}

    async def order(self, count: int, refused: int = 0) -> None:
        self.erp.answer(*["422"] * refused)
        for number in range(count):
            await self.harness.send("orders", json.dumps({"id": number}))
            await self.harness.advance(1)

    async def get(self, path: str) -> Any:
        return await (await self.bus.client.get(path, headers=self.headers, raise_for_status=True)).json()

    async def post(self, path: str, **fields: Any) -> Any:
        return await (await self.bus.client.post(path, json=fields, headers=self.headers, raise_for_status=True)).json()

    async def submit(self, path: str, **fields: str) -> tuple[str, str]:
        """Posts a form, and returns the tone and the text of the notice."""
        page = await (await self.bus.client.post(path, data=fields, raise_for_status=True)).text()
        notice = re.search(r'id="notice".*?class="notice (\w+)".*?<p>(.*?)</p>', page, re.DOTALL)
        assert notice, page
        return notice[1], html.unescape(notice[2])

    async def end(self, name: str) -> Any:
        async with asyncio.timeout(120):
            while (run := await self.get(f"/replays/{name}"))["phase"] == "running":
                await self.harness.advance(0.5)
        return run

    async def replay(self, name: str = "one", **more: Any) -> Any:
        await self.post("/replays", name=name, kind="held", all=True, wait="9d", **more)
        return await self.end(name)

    async def process_again(self, name: str = "one") -> Any:
        await self.post("/process-again", name=name, route="orders", wait="9d")
        return await self.end(name)

    async def list_held(self) -> list[Any]:
        return list((await self.get("/held/held"))["deliveries"])

    @property
    def arrived(self) -> list[int]:
        return sorted(json.loads(body)["id"] for body in self.erp.bodies)


@asynccontextmanager
async def open_shop(folder: Path, config: str = CONFIG) -> AsyncIterator[Shop]:
    async with open_page_bus(folder, config, maintenance_s=3600) as bus:
        yield Shop(bus)


def counts(found: Any) -> tuple[int, int, int]:
    return found["arrived"], found["waiting"], found["held"]


@pytest.mark.parametrize(
    ("answer", "tone", "text"),
    [
        ("ok", "ok", "1 item has arrived."),
        ("503", "attention", "0 arrived, 1 waiting. The outcome is not known yet"),
        ("422", "attention", "0 arrived, 1 held again."),
    ],
)
async def test_a_release_and_a_repeat_are_green_only_when_they_arrive(
    tmp_path: Path, answer: str, tone: str, text: str
) -> None:
    async with open_shop(tmp_path) as shop:
        await shop.order(2, refused=1)
        (held,) = await shop.list_held()
        delivered = shop.erp.received[-1].id
        for path in ("/ui/held/dead/release", f"/ui/messages/{delivered}/again"):
            shop.erp.answer(answer)
            notice = await shop.submit(path, ids=held["id"])
            assert (notice[0], text in notice[1]) == (tone, True), notice


async def test_a_release_that_outlasts_the_wait_is_waiting(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb.admin.held.outcome_watch.RELEASE_WAIT_S", 0.1)
    async with open_shop(tmp_path, CONFIG.replace('"strict" }', '"strict", limit = "1/h" }')) as shop:
        await shop.order(1, refused=1)
        response = await shop.post("/held/dead/release", all=True)
        assert (counts(response), response["released"]) == ((0, 1, 0), 1)


@pytest.mark.parametrize("way", ["release", "replay"])
async def test_try_again_resumes_a_target_that_rejections_have_paused(tmp_path: Path, way: str) -> None:
    async with open_shop(tmp_path, PAUSING) as shop:
        await shop.order(4, refused=2)
        assert "Sending resumes it" in await shop.bus.text("/ui/held/held/replay")
        found = await (shop.replay() if way == "replay" else shop.post("/held/held/release", all=True))
        await shop.harness.settled()
        assert (counts(found), found["resumed"], shop.arrived) == ((2, 0, 0), ["erp"], [0, 1, 2, 3])


@pytest.mark.parametrize("obstacle", ["pause of a person", "old content", "no right"])
async def test_a_release_does_not_end_a_pause_that_needs_a_decision(tmp_path: Path, obstacle: str) -> None:
    config = PAUSING + (limited_user("rita", 'orders = ["see", "replay"]') if obstacle == "no right" else "")
    async with open_shop(tmp_path, config) as shop:
        await shop.order(3, refused=2)
        if obstacle == "pause of a person":
            await shop.post("/pause", scope="target", name="erp", reason="upgrade")
        elif obstacle == "old content":
            await shop.harness.apply_config(config.replace(*MENDED))
        else:
            shop.headers = bearer("rita")
        response = await shop.post("/held/held/release", all=True)
        assert (counts(response), response["resumed"], shop.arrived) == ((0, 2, 0), [], [])
        assert [halt["name"] for halt in response["halts"]] == ["erp"]


async def test_a_replay_does_not_end_the_pause_that_its_own_items_cause(tmp_path: Path) -> None:
    async with open_shop(tmp_path, PAUSING.replace("2 in", "1 in")) as shop:
        await shop.order(1, refused=1)
        await shop.post("/resume", scope="target", name="erp")
        await shop.order(1, refused=1)
        shop.erp.answer("422")
        run = await shop.replay()
        assert (run["phase"], counts(run), run["left"]) == ("halted", (0, 0, 1), 1)


async def test_a_resume_offers_to_send_the_dead_letters_too(tmp_path: Path) -> None:
    async with open_shop(tmp_path, PAUSING) as shop:
        await shop.order(3, refused=2)
        _, text = await shop.submit("/ui/targets/erp/resume")
        assert '2 items stay held. <a href="/ui/held/dead/replay?target=erp">Try again</a>' in text


async def test_rejected_items_stay_held_without_a_tag_and_the_others_go_on(tmp_path: Path) -> None:
    async with open_shop(tmp_path, CONFIG.replace('"strict" }', '"strict", concurrency = 1 }')) as shop:
        await shop.order(6, refused=6)
        await shop.harness.apply_config(CONFIG.replace('"strict" }', '"strict", concurrency = 1 }').replace(*MENDED))
        await shop.post("/resume", scope="target", name="erp")
        shop.erp.answer("422", "422", "ok", "422")
        run = await shop.replay()
        assert (run["phase"], counts(run), run["left"], shop.arrived) == ("failed", (3, 0, 3), 0, [2, 4, 5])
        assert [item["edited"] for item in await shop.list_held()] == [False] * 3


async def test_three_in_a_row_stop_a_replay_and_the_rest_omits_them(tmp_path: Path) -> None:
    async with open_shop(tmp_path, CONFIG.replace("9 in a row", "never")) as shop:
        await shop.order(7, refused=7)
        shop.erp.answer(*["422"] * 6)
        assert (await shop.replay())["left"] == 4
        assert "rest_of=one" in await shop.bus.text("/ui/replays/one")
        assert 'name="rest_of" value="one"' in await shop.bus.text("/ui/held/held/replay?rest_of=one")
        assert (await shop.replay("two", rest_of="one"))["left"] == 1
        run = await shop.replay("three", rest_of="two")
        assert (run["phase"], counts(run), shop.arrived) == ("done", (1, 0, 0), [6])


async def test_an_item_behind_one_that_is_held_again_does_not_stop_a_replay(tmp_path: Path) -> None:
    config = CONFIG.replace('"strict" }', '"strict", order_by = "{body.id < 2}", when_stuck = "block" }')
    async with open_shop(tmp_path, config.replace('"body.id"', '"body.nr"')) as shop:
        await shop.order(3)
        await shop.harness.apply_config(config)
        shop.erp.answer("422")
        run = await shop.replay()
        assert (counts(run), shop.arrived) == ((1, 1, 1), [2])


@pytest.mark.parametrize(
    ("steps", "answers", "expected"),
    [
        ('{ split = "body.lines" }', ("ok", "ok"), (1, 0, 0)),
        ('{ split = "body.lines" }', ("ok", "422"), (0, 0, 1)),
        ('{ gather = "all", until = { count = "2", max_age = "9d" } }', (), (0, 1, 0)),
        ('{ gather = "all", until = { count = "1", max_age = "9d" } }', ("422",), (0, 0, 1)),
    ],
)
async def test_a_message_has_arrived_when_its_parts_or_its_group_have(
    tmp_path: Path, steps: str, answers: tuple[str, ...], expected: tuple[int, int, int]
) -> None:
    async with open_shop(tmp_path) as shop:
        await shop.harness.send("orders", '{"lines": [1, 2]}')
        await shop.harness.settled()
        await shop.harness.apply_config(CONFIG.replace('{ map = "order" }', steps))
        shop.erp.answer(*answers)
        assert counts(await shop.replay()) == expected


async def test_process_again_reports_the_outcome_at_each_target(tmp_path: Path) -> None:
    async with open_shop(tmp_path, TWO_TARGETS) as shop:
        await shop.order(1)
        await shop.harness.apply_config(TWO_TARGETS.replace(*MENDED))
        shop.erp.answer("422")
        run = await shop.process_again()
        assert {item["target"]: counts(item) for item in run["by_target"]} == {"erp": (0, 0, 1), "wms": (1, 0, 0)}
        page = await shop.bus.text("/ui/process-again?route=orders&run=one")
        assert "1 message was processed again. 0 arrived, 1 held again." in page
        assert "Outcomes at each target" in page


async def test_process_again_goes_on_behind_messages_that_were_rejected(tmp_path: Path) -> None:
    async with open_shop(tmp_path) as shop:
        await shop.order(4)
        await shop.harness.apply_config(CONFIG.replace(*MENDED))
        shop.erp.answer(*["422"] * 3)
        assert counts(await shop.process_again()) == (0, 0, 3)
        assert counts(await shop.process_again("two")) == (1, 0, 0)


async def test_a_delivery_that_process_again_only_updates_has_not_arrived(tmp_path: Path) -> None:
    async with open_shop(tmp_path) as shop:
        await shop.post("/pause", scope="target", name="erp", reason="upgrade")
        await shop.order(1)
        await shop.harness.apply_config(CONFIG.replace(*MENDED))
        run = await shop.process_again()
        assert (run["phase"], counts(run)) == ("done", (0, 1, 0))
        assert "state ok" not in (await shop.bus.text("/ui/replays/one")).partition('id="progress"')[2]


async def test_an_operator_sends_all_items_but_one_to_a_paused_target(browser: Browser, tmp_path: Path) -> None:
    config = CONFIG.replace("9 in", "4 in") + USERS
    async with open_shop(tmp_path, config) as shop, open_tab(browser, shop.bus.url) as tab:
        shop.headers = bearer("ada")
        await shop.order(5, refused=4)
        await sign_in(tab, "/ui/held", "paula")
        await tab.goto("/ui/held")
        await tab.get_by_label("Select all").check()
        await tab.locator('#items [name="ids"]').last.uncheck()
        await take_screenshots(tab, "outcomes-held")
        await press(tab, "Continue with the selected items")
        await tab.locator("#actions").get_by_role("link", name="Try again").click()
        await expect(tab.locator("main")).to_contain_text("Sending resumes it")
        await take_screenshots(tab, "outcomes-preview")
        await tab.get_by_label("Time limit for each step").fill("9d")
        shop.erp.answer("422", "422")
        await press(tab, "Send 3 items")
        await expect(tab).to_have_url(re.compile("/ui/replays/"))
        await shop.end(tab.url.rpartition("/")[2])
        await tab.reload()
        figures = tab.locator(".figure", has_text=re.compile("Arrived|Waiting|Held again"))
        await expect(figures.locator("strong")).to_have_text(["2", "0", "1"])
        await expect(tab.locator("#progress .state.ok")).to_have_count(0)
        await check_accessibility(tab)
        await take_screenshots(tab, "outcomes-replay")
        assert shop.arrived == [1, 2]
