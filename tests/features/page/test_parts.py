"""Content, refusals and hidden values on the pages of routes, targets, the configuration and the audit journal."""

import html
import json
import re
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from support.page_bus import PageBus, open_page_bus
from support.plant import FILES, PLANT, SECRET, change_file, send_orders
from support.users import USERS, bearer, user_section

from esb.admin.store import message_queries
from esb.config.sections.files.config_files import ConfigFiles
from esb.engine.store.journal_chain import OperatorAction, log_action
from esb.features.page.configuration import SECTIONS_OF_PAGE
from esb.features.page.system import PAGE_ROWS, fold_repeats
from esb.testing.pytest_plugin import Peer


def words(page: str) -> str:
    """The text of a page as a person reads it."""
    return " ".join(html.unescape(re.sub(r"<[^>]*>", " ", page)).split())


async def post(bus: PageBus, path: str, status: int = 200, **form: Any) -> str:
    response = await bus.client.post(path, data=form)
    assert response.status == status, await response.text()
    return words(await response.text())


@pytest.mark.slow
async def test_the_rate_of_a_backlog_begins_when_it_shrinks(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, PLANT, FILES) as bus:
        await post(bus, "/ui/targets/erp/pause", reason="maintenance")
        await send_orders(bus.harness, 30)
        await bus.harness.advance(40)
        assert "Caught up Unknown nothing is sent now" in words(await bus.text("/ui/targets/erp"))
        assert "nothing is sent while the target is paused: maintenance" in await post(bus, "/ui/targets/erp/now")
        bus.harness.targets["erp"].answer(*["200"] * 20, "down for 1h")
        await post(bus, "/ui/targets/erp/resume")
        await bus.harness.advance(10)
        activity = await (await bus.client.get("/activity/target?name=erp")).json()
        assert "Caught up Unknown the target fails" in words(await bus.text("/ui/targets/erp"))
    assert activity["shrinkage_per_s"] == pytest.approx(20 / 10)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("reason", "until", "output"),
    [(" ", "", "a pause needs a reason"), ("update", "2001-02-03T04:05", "is over"), ("update", "soon", "not a time")],
)
async def test_a_wrong_pause_is_refused_and_the_form_keeps_what_was_typed(
    tmp_path: Path, reason: str, until: str, output: str
) -> None:
    async with open_page_bus(tmp_path, PLANT, FILES) as bus:
        response = await bus.client.post("/ui/targets/erp/pause", data={"reason": reason, "until": until})
        page = await response.text()
        assert bus.harness.bus.outbound.lanes["erp"].flow.pause is None
    assert response.status == 400
    assert output in page
    assert f'value="{reason}"' in page


async def test_a_probe_shows_its_result_and_an_unknown_name_suggests_the_similar_one(
    tmp_path: Path, peer: Peer
) -> None:
    text = PLANT.replace('file = "review"', f'http = "POST {peer.url}/review"')
    async with open_page_bus(tmp_path, text, FILES, real=["review"]) as bus:
        peer.answer(200, 503)
        assert "Target review responds" in await post(bus, "/ui/targets/review/probe")
        assert "The probe of target review failed" in await post(bus, "/ui/targets/review/probe")
        assert "Target erp cannot be probed" in await post(bus, "/ui/targets/erp/probe")
        assert "orders" in await bus.text("/ui/routes/ordres", 404)
        assert "review" in await bus.text("/ui/targets/reveiw", 404)


@pytest.mark.slow
async def test_no_page_shows_a_login_and_the_plan_no_payload_without_the_right(tmp_path: Path) -> None:
    headers = 'headers = { X-Access-Key = "literal-1", X-Team = "sales" }\ntimeout ='
    text = PLANT.replace("timeout =", headers).replace("[map.order]", '[var]\nsync_token = "literal-2"\n[map.order]')
    text += USERS + user_section("carl", "admin")
    async with open_page_bus(tmp_path, text, FILES) as bus:
        await send_orders(bus.harness, 1, total=987)
        change_file(tmp_path, "literal-1", "literal-3")
        change_file(tmp_path, '"body.total"', '"body.total * 2"')
        paths = ("/ui/targets/erp", "/ui/config/text", "/ui/config/plan")
        pages = [await (await bus.client.get(path, headers=bearer("carl"))).text() for path in paths]
    assert ["X-Team" in pages[0], "X-Team" in pages[1], "the value is hidden" in pages[2]] == [True] * 3
    assert re.findall(rf"literal-\d|{SECRET}|sha256:\w+|scrypt\S+", "".join(pages)) == []
    assert "with different content" in pages[2]
    assert "was 987" not in pages[2]


@pytest.mark.slow
async def test_each_role_gets_only_its_pages_and_actions(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, PLANT + USERS, FILES) as bus:

        async def status(user: str, method: str, path: str) -> int:
            data = {"reason": "x", "plan": "0" * 12, "key": "k"} if method == "POST" else None
            return int((await bus.client.request(method, path, headers=bearer(user), data=data)).status)

        for path in ("routes/orders", "targets/erp", "config", "system", "audit"):
            assert await status("vera", "GET", f"/ui/{path}") == 200
        for path in ("routes/orders/pause", "routes/orders/resume", "targets/erp/now", "targets/erp/probe"):
            assert await status("vera", "POST", f"/ui/{path}") == 403
        for path in ("config/text", "config/plan", "config/rollback/00", "system/log"):
            assert await status("paula", "GET", f"/ui/{path}") == 403
        for path in ("config/apply", "config/approve", "config/rollback/00"):
            assert await status("paula", "POST", f"/ui/{path}") == 403


@pytest.mark.slow
async def test_broken_files_give_no_plan_and_an_outdated_plan_is_not_applied(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, PLANT, FILES) as bus:
        before = bus.harness.bus.config.hash
        assert "same as on disk" in await bus.text("/ui/config")
        assert "Nothing changes" in await bus.text("/ui/config/plan")
        change_file(tmp_path, 'to = ["review"]', 'to = ["reveiw"]')
        assert "differ from what runs" in await bus.text("/ui/config")
        page = await post(bus, "/ui/config/apply", plan="0" * 64)
        assert bus.harness.bus.config.hash == before
    assert "Not applied" in page
    assert re.search(r"There is no plan: 1 problem.*routes.toml:\d+.*reveiw", page)


@pytest.mark.slow
async def test_a_change_that_needs_a_restart_has_no_button_also_where_files_are_watched(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, PLANT.replace("[defaults]", 'reload = "watch"\n[defaults]'), FILES) as bus:
        change_file(tmp_path, 'name = "plant"', 'name = "works"')
        page = await bus.text("/ui/config/plan")
    assert "applies changed files by itself" in page
    assert "restart needed" in page
    assert "/ui/config/apply" not in page


@pytest.mark.slow
async def test_the_deliveries_of_a_removed_target_are_moved_as_the_plan_says(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, PLANT, FILES) as bus:
        await post(bus, "/ui/targets/review/pause", reason="closed")
        await send_orders(bus.harness, 2, total=5000)
        change_file(tmp_path, "review]", "audit]")
        change_file(tmp_path, '["review"]', '["audit"]')
        page = await bus.text("/ui/config/plan?move=review%3Daudit")
        assert "2 deliveries wait for review, which is removed: they are sent to audit" in page
        hidden = dict(re.findall(r'type="hidden" name="(plan|move)" value="([^"]+)"', page))
        assert "--move review=audit" in await post(bus, "/ui/config/apply", **hidden)
        await bus.harness.advance(10)
        assert len(bus.harness.targets["audit"].taken) == 2


async def test_the_journal_is_filtered_and_read_page_by_page(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, PLANT, FILES, maintenance_s=10**6) as bus:
        for number in range(PAGE_ROWS + 2):
            action = OperatorAction(what="discard", actor=("ann", "bob")[number % 2], why=f"case {number}.")
            await bus.harness.bus.store.write(partial(log_action, act=action, thing="route orders"))
            bus.harness.clock.advance(1)
        first = await bus.text("/ui/audit")
        [older] = re.findall(r'href="([^"]+)">Older', first)
        second = await bus.text(html.unescape(older))
        filtered = await bus.text("/ui/audit?who=bob&q=CASE+10")
        assert "is not a time" in await bus.text("/ui/audit?since=yesterday", 400)
        assert "No action matches" in await bus.text("/ui/audit?since=2999-01-01T00:00")
    assert [int(n) for n in re.findall(r"case (\d+)\.", first + second)] == list(range(PAGE_ROWS + 1, -1, -1))
    assert re.findall(r"case (\d+)\.", filtered) == ["101"]
    assert "esb actions --who bob --text 'CASE 10'" in words(filtered)


def test_one_action_that_each_worker_has_recorded_is_one_row() -> None:
    pause = {"actor": "ann", "what": "pause", "object": "target erp", "why": "update"}
    rows = fold_repeats([{**pause, "at": at} for at in (100.02, 100.01, 100.0, 40.0)])
    assert [row["records"] for row in rows] == [3, 1]


@pytest.mark.slow
async def test_a_changed_contract_beside_an_included_file_differs_from_what_runs(tmp_path: Path) -> None:
    (tmp_path / "team" / "contracts").mkdir(parents=True)
    (tmp_path / "team" / "more.toml").write_text("")
    async with open_page_bus(tmp_path, 'include = ["team/*.toml"]\n' + PLANT, FILES) as bus:
        assert "same as on disk" in await bus.text("/ui/config")
        (tmp_path / "team" / "contracts" / "note.json").write_text("{}")
        assert "differ from what runs" in await bus.text("/ui/config")
        assert "Nothing changes" not in await bus.text("/ui/config/plan")


async def test_the_pages_of_all_values_add_up_to_the_whole_text(tmp_path: Path) -> None:
    targets = "".join(f'[target.extra{number}]\nmemory = "extra{number}"\n' for number in range(SECTIONS_OF_PAGE))
    async with open_page_bus(tmp_path, PLANT + targets, FILES) as bus:
        whole = re.findall(r'"(\[[\w.]+\])"', await bus.text("/config/text"))
        pages = [await bus.text(f"/ui/config/text?{query}") for query in ("", "sections=2", "filter=EXTRA7")]
        assert "No section matches" in await bus.text("/ui/config/text?filter=nothing")
    first, second, filtered = (re.findall(r"<strong>(\[.*?\])</strong>", page) for page in pages)
    assert (first + second, bool(second), filtered) == (whole, True, ["[target.extra7]"])
    assert "?sections=2" in pages[0]


@pytest.mark.slow
async def test_an_earlier_configuration_is_loaded_once_for_its_pages(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with open_page_bus(tmp_path, PLANT, FILES) as bus:
        await send_orders(bus.harness, 1, total=987)
        [message], before = await bus.harness.bus.store.query(message_queries.messages), bus.harness.bus.config.hash
        change_file(tmp_path, '"body.total"', '"body.total * 2"')
        await post(bus, "/ui/config/apply", plan=json.loads(await bus.text("/plan"))["hash"])
        paths = (f"/ui/messages/{message.uid}", f"/ui/config/rollback/{before}", "/ui/config/plan")
        for path in paths:
            await bus.text(path)
        monkeypatch.setattr(ConfigFiles, "merge", None)  # a load would fail
        pages = [await bus.text(path) for path in paths]
    assert ["1974" in pages[0], "cannot run again" in pages[0], "body.total * 2" in pages[1]] == [False, False, True]
    assert "was not compared" in pages[1]
