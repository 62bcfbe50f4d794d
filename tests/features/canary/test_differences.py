"""What a canary has kept from a target is counted from the store, and stays a problem until a person decides."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from lxml import html
from playwright.async_api import Browser, expect
from support.page_bus import PageBus, check_accessibility, open_page_bus, open_tab, take_screenshots
from support.users import USERS, bearer

from esb.admin.api.merge_responses import Replies, merge_responses
from esb.admin.api.merge_rules import MemberResponse
from esb.admin.changes import plan_process
from esb.admin.changes.applying import begin, load_config, reload
from esb.admin.changes.plan_main import PlanJob, make_plan
from esb.admin.endpoints import find_endpoint
from esb.admin.monitoring.incidents import find_problems
from esb.engine.reload import switch_config
from esb.errors import ConfigError
from esb.features.canary.control import start_configured
from esb.features.canary.differences import Tallies

pytestmark = pytest.mark.asyncio(loop_scope="module")

PLAIN = """esb = 2
[bus]
name = "b"
[defaults]
owner = "t@example.org"
[target.erp]
memory = "erp"
[target.crm]
memory = "crm"
[target.archive]
memory = "archive"
[route.orders]
from = { memory = "orders" }
keys = { order = "{body.n}" }
do = [
  { read = "json" },
  { keep = "body.n >= 0", reason = "a test order" },
  { set = { "body.by" = "'one'" } },
  { write = "json" },
]
to = ["archive", "erp"]
"""
WITHOUT_ERP = PLAIN.replace('["archive", "erp"]', '["archive"]')
CONFIG = PLAIN.replace("[bus]", '[bus]\ncanary = { config = "next.toml", share = "100%" }')
UNDOES = "this undoes the promotion of the canary, in route orders"


@asynccontextmanager
async def open_trial(folder: Path, tried: str = WITHOUT_ERP, config: str = CONFIG) -> AsyncIterator[PageBus]:
    """A canary that has handled three orders."""
    async with open_page_bus(folder, config, {"next.toml": tried}) as page:
        await begin(page.harness.bus)
        await start_configured(page.harness.bus)
        await send(page, 1, 2, 3)
        yield page


async def send(page: PageBus, *numbers: int) -> None:
    for number in numbers:
        await page.harness.send("orders", f'{{"n": {number}}}')
    await page.harness.settled()
    await page.harness.advance(1)


async def get(page: PageBus, path: str) -> Any:
    return json.loads(await page.text(path))


async def post(page: PageBus, path: str, **fields: object) -> Any:
    response = await page.client.post(path, json=fields)
    assert response.status == 200, await response.text()
    return await response.json()


async def list_owed(page: PageBus) -> list[str]:
    await page.harness.bus.maintenance.run_once()
    return [item.title for item in find_problems(await get(page, "/status")) if item.component.startswith("canary.")]


async def apply(page: PageBus, text: str) -> None:
    page.harness.bus.config.file.write_text(text)
    await reload(page.harness.bus)


async def repair(page: PageBus) -> None:
    status = await get(page, "/canary")
    await post(page, "/process-again", name="r", table=",".join(status["owed_tables"]), since=status["owed_since"])
    while (await get(page, "/replays/r"))["phase"] == "running":
        await page.harness.advance(1)


async def test_an_admin_ends_repairs_restarts_and_promotes_a_canary_in_a_browser(
    browser: Browser, tmp_path: Path
) -> None:
    async with open_trial(tmp_path) as page, open_tab(browser, page.url) as tab:

        async def press(button: str, notice: str) -> None:
            await tab.get_by_role("button", name=button, exact=True).click()
            await expect(tab.locator("#notice")).to_contain_text(notice)

        await tab.goto("/")
        await expect(tab.locator("main")).to_contain_text("fewer messages reach erp")
        await tab.get_by_role("link", name="Open the canary").click()
        await expect(tab.locator("#targets tr", has_text="erp").locator("td")).to_have_text(["3", "0", "0", "0", "0"])
        await check_accessibility(tab)
        await take_screenshots(tab, "canary-running")
        await press("End the trial", "The trial has ended")

        await tab.goto("/")
        await tab.locator("article", has_text="3 messages did not reach erp").get_by_role("link").first.click()
        await expect(tab.locator("#findings")).to_contain_text("order 2")
        await take_screenshots(tab, "canary-ended")
        await tab.get_by_role("button", name="Process 3 messages again").click()
        await expect(tab.locator("#run")).to_be_visible()
        await page.harness.advance(30)
        await tab.goto("/ui/canary")
        await expect(tab.locator("#owed")).to_have_count(0)
        assert [len(page.harness.targets[name].bodies) for name in ("erp", "archive")] == [3, 3]

        await press("Start again", "A new trial has started")
        await send(page, 4)
        await tab.reload()
        await press("Promote", "The canary is promoted")
        await press("Write the file", "now have the promoted configuration")
        assert (tmp_path / "routes.toml").read_text() == WITHOUT_ERP
        assert find_problems(await get(page, "/status")) == []


@pytest.mark.parametrize(
    ("change", "titles"),
    [
        (("body.n >= 0", "body.n > 1"), ["1 message did not reach archive", "1 message did not reach erp"]),
        (('"erp"]', '"crm"]'), ["3 messages did not reach erp", "3 messages went wrongly to crm"]),
        (("'one'", "'two'"), [f"3 messages reached {name} with other content" for name in ("archive", "erp")]),
        (("'one'", "'on' + 'e'"), []),
    ],
)
async def test_each_difference_is_a_problem_from_the_end_of_the_trial_until_its_repair(
    tmp_path: Path, change: tuple[str, str], titles: list[str]
) -> None:
    async with open_trial(tmp_path, PLAIN.replace(*change)) as page:
        assert await list_owed(page) == []
        await post(page, "/canary/undo")
        assert await list_owed(page) == titles
        if titles:
            await repair(page)
        assert await list_owed(page) == []


async def test_the_counts_outlast_an_apply_the_removal_of_the_canary_and_a_further_trial(tmp_path: Path) -> None:
    async with open_trial(tmp_path) as page:
        (tmp_path / "next.toml").write_text(WITHOUT_ERP + "# another hash\n")
        await apply(page, CONFIG + "# another hash\n")
        await send(page, 4)
        assert (await get(page, "/canary"))["differences"] == [{"target": "erp", "kind": "missing", "messages": 4}]
        assert await list_owed(page) == []
        await apply(page, PLAIN)
        assert await list_owed(page) == ["4 messages did not reach erp"]
        await repair(page)
        assert [len(page.harness.targets[name].bodies) for name in ("erp", "archive")] == [4, 4]

        await apply(page, CONFIG)
        await send(page, 5)
        await post(page, "/canary/undo")
        await post(page, "/canary/start")
        await send(page, 6, 7)
        assert await list_owed(page) == ["1 message did not reach erp"]
        assert "Process 1 message again" in await page.text("/ui/canary")


async def test_the_problem_outlasts_its_messages_and_the_memory_until_it_is_acknowledged(tmp_path: Path) -> None:
    config = CONFIG.replace('"100%"', '"100%", undo_if = ["output differs > 2%"]')
    brief = 'retain = { body = "1m", journey = "1m" }\n'
    async with open_trial(tmp_path, WITHOUT_ERP + brief, config + brief) as page:
        assert (await get(page, "/canary"))["state"] == "undone"
        await page.harness.advance(150)
        assert (await get(page, "/messages"))["messages"] == []
        page.harness.bus.parts[Tallies].by_name.clear()
        assert await list_owed(page) == ["3 messages did not reach erp"]
        assert (await post(page, "/canary/acknowledge", table="0123"))["messages"] == 0
        assert (await post(page, "/canary/acknowledge", reason="typed in"))["messages"] == 3
        assert find_problems(await get(page, "/status")) == []
        assert (await get(page, "/actions"))["actions"][0]["what"] == "canary acknowledge"


async def test_the_counts_of_workers_and_nodes_add_up_also_if_one_has_no_trial(tmp_path: Path) -> None:
    def merge(path: str, *answers: Any) -> Any:
        members = [MemberResponse(f"node {at}", 200, answer) for at, answer in enumerate(answers)]
        return merge_responses(find_endpoint("GET", path), members, Replies([]), None)[1]

    async with open_trial(tmp_path) as page:
        await post(page, "/canary/undo")
        undone = await get(page, "/canary")
        await apply(page, PLAIN)
        both = merge("/canary", await get(page, "/canary"), undone)
        assert (both["state"], both["owed"]) == ("undone", [{"target": "erp", "kind": "missing", "messages": 6}])
        status = await get(page, "/status")
        assert "6 messages did not reach erp" in [
            item.title for item in find_problems(merge("/status", status, status))
        ]


async def test_a_viewer_sees_the_counts_and_no_button(tmp_path: Path) -> None:
    async with open_trial(tmp_path, WITHOUT_ERP + USERS, CONFIG + USERS) as page:
        await page.client.post("/canary/undo", json={}, headers=bearer("ada"), raise_for_status=True)
        text = await (await page.client.get("/ui/canary", headers=bearer("vera"))).text()
        assert "3 messages did not reach erp" in text
        assert 'action="/ui/canary/' not in text


async def test_no_plan_reload_or_rollback_undoes_a_promotion_unannounced(tmp_path: Path) -> None:
    def watched(text: str) -> str:
        return text.replace("[bus]", '[bus]\nreload = "watch"')

    async with open_trial(tmp_path, watched(WITHOUT_ERP), watched(CONFIG)) as page:
        bus = page.harness.bus
        earlier = bus.config.hash

        async def list_notes(text: str) -> list[str]:
            bus.config.file.write_text(watched(text))
            plan: Any = await asyncio.to_thread(make_plan, PlanJob(str(bus.config.file), bus.config.hash, 1))
            return [note["text"] for note in plan["notes"]]

        await post(page, "/canary/promote")
        assert await list_owed(page) == []
        assert UNDOES in (await get(page, f"/config/earlier?table={earlier}"))["warnings"]
        assert UNDOES not in await list_notes(WITHOUT_ERP.replace('["archive"]', '["archive", "crm"]'))
        assert UNDOES in await list_notes(PLAIN.replace("'one'", "'two'"))
        with pytest.raises(ConfigError, match=UNDOES):
            await reload(bus)
        refused = await page.client.post("/canary/write", json={})
        assert "somebody has edited routes.toml" in await refused.text()


async def test_the_status_shows_an_undo_at_once_and_does_not_wait_for_the_counting(tmp_path: Path) -> None:
    async with open_trial(tmp_path) as page:
        await post(page, "/canary/undo")
        async with page.harness.bus.parts[Tallies].lock, asyncio.timeout(5):
            problems = find_problems(await get(page, "/status"))
            await page.harness.bus.maintenance.run_once()
        assert [item.title for item in problems] == ["3 messages did not reach erp"]


async def test_an_acknowledged_alarm_does_not_return_with_an_apply(tmp_path: Path) -> None:
    config = CONFIG.replace('"100%"', '"100%", undo_if = ["output differs > 2%"]')
    async with open_trial(tmp_path, config=config) as page:
        await post(page, "/canary/acknowledge", reason="seen")
        await apply(page, config + "# another hash\n")
        assert (await get(page, "/canary"))["state"] == "undone"
        assert find_problems(await get(page, "/status")) == []


async def test_a_start_that_undoes_a_promotion_is_a_problem_until_it_is_acknowledged(tmp_path: Path) -> None:
    async with open_trial(tmp_path) as page:
        bus = page.harness.bus
        await post(page, "/canary/promote")
        bus.config.file.write_text(PLAIN.replace("'one'", "'two'"))
        await switch_config(bus, *await load_config(bus))
        await begin(bus)
        assert await list_owed(page) == ["A start has undone the promotion of a canary"]
        text = await page.text("/ui/canary")
        assert "route orders" in text
        assert 'action="/ui/canary/acknowledge"' in text
        await post(page, "/canary/acknowledge", table=bus.config.hash)
        assert await list_owed(page) == []


async def test_an_empty_hash_in_a_list_selects_no_message(tmp_path: Path) -> None:
    async with open_trial(tmp_path) as page:
        assert (await get(page, "/process-again?table=0123456789ab,"))["compared"] == 0


async def test_the_plan_of_a_draft_says_that_it_undoes_a_promotion(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(plan_process, "_run_process", lambda job: asyncio.to_thread(make_plan, job))
    async with open_trial(tmp_path) as page:
        await post(page, "/canary/promote")
        draft = await post(page, "/drafts/open")
        await post(page, "/drafts/save", draft=draft["draft"], revision=draft["revision"], text=PLAIN)
        assert UNDOES in await page.text(f"/drafts/plan?draft={draft['draft']}")


async def test_the_page_names_what_a_trial_has_left_and_repairs_one_target_alone(tmp_path: Path) -> None:
    async with open_trial(tmp_path, PLAIN.replace("'one'", "'two'")) as page:
        await post(page, "/canary/undo")
        assert len(await list_owed(page)) == 2
        assert "canary.different" not in html.fromstring(await page.text("/")).text_content()

        [address] = html.fromstring(await page.text("/ui/canary")).xpath("//*[@id='one-target']/a[.='erp']/@href")
        [form] = html.fromstring(await page.text(address)).xpath("//*[@id='again']//form[@method='post']")
        await page.client.post(form.action, data={**dict(form.form_values()), "add": "1"})
        while (await get(page, "/replays"))["replays"][0]["phase"] == "running":
            await page.harness.advance(1)
        assert await list_owed(page) == ["3 messages reached archive with other content"]
