"""Deliveries that wait with old content are counted, updated, or named, and none is sent twice."""

import base64
import json
from pathlib import Path

import pytest
from support.users import USERS
from support.waiting import until
from support.wrong_plant import CONFIG, MENDED, open_plant

from esb.admin.changes import waiting_update
from esb.admin.changes.outdated_warning import CHECK_S, watch_outdated
from esb.admin.changes.waiting_report import describe_report
from esb.admin.control_bus import create_control_bus
from esb.admin.store import config_history
from esb.config.loader import load
from esb.engine.store.journal_chain import OperatorAction
from esb.errors import MaybeSent

RESUME = "/ui/targets/erp/resume"
ORDERED = CONFIG.replace('\nmemory = "', '\norder_by = "{body.plant}"\nmemory = "')


def to(targets: str, config: str = CONFIG) -> str:
    return config.replace('to = ["erp"]', f"to = {targets.split()}")


@pytest.mark.slow
async def test_resume_asks_first_and_its_main_button_updates(tmp_path: Path) -> None:
    async with open_plant(tmp_path, CONFIG, 4711, 4712, 5000) as plant:
        assert "would be different" not in await plant.get("/ui/targets/erp")
        await plant.apply()
        for page in (await plant.get("/ui/targets/erp"), await plant.post(RESUME)):
            assert "2 waiting deliveries for erp would be different" in page
        assert await plant.taken() == []
        assert "2 waiting deliveries for erp were updated" in await plant.post(RESUME, update="yes")
        assert sorted(await plant.taken()) == ["A1", "A1", "B2"]


async def test_a_resume_by_the_api_goes_through_and_tells_of_old_content(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with open_plant(tmp_path, CONFIG, 4711) as plant:
        await plant.apply()
        assert (await plant.resume())["outdated"]["counts"] == {"changes": 1}
        assert await plant.taken() == ["WRONG"]
    assert "1 waiting delivery for erp would be different" in caplog.text


@pytest.mark.slow
async def test_a_viewer_sees_the_count_and_changes_nothing(tmp_path: Path) -> None:
    async with open_plant(tmp_path, CONFIG, 4711) as plant:
        await plant.apply()
        assert (await plant.post("/waiting/update", "vera", target="erp"))["code"] == "C403"
        for path in (RESUME, "/ui/targets/erp/update"):
            assert "Not allowed" in await plant.post(path, "vera", update="yes")
        page = await plant.get("/ui/targets/erp/outdated", "vera")
        assert ("1 waiting delivery for erp would be" in page, "WRONG" in page) == (True, False)
        assert "was updated" in await plant.post("/ui/targets/erp/update")
        assert "would be different" not in await plant.get("/ui/targets/erp")
        assert await plant.taken() == []


@pytest.mark.slow
@pytest.mark.parametrize(
    "limit", ["admin.changes.waiting_update.REQUEST_ROWS", "admin.store.outdated_deliveries.SCANNED_ROWS"]
)
async def test_a_backlog_beyond_one_request_is_compared_and_updated_whole(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    monkeypatch.setattr(f"esb.{limit}", 2)
    async with open_plant(tmp_path, CONFIG, 5000, 5001, 1, 2, 3) as plant:
        await plant.apply()
        assert "only the oldest" in describe_report(await plant.get("/waiting/outdated?target=erp"))[0]
        assert "3 waiting deliveries for erp would be different" in await plant.post(RESUME)
        control, action = create_control_bus(plant.harness.bus), OperatorAction(what="apply", actor="ada")
        assert (await waiting_update.update_all(control, ["erp"], action))[0]["counts"] == {"changes": 3}
        assert "is resumed" in await plant.post(RESUME)
        assert sorted(await plant.taken()) == ["A1"] * 3 + ["B2"] * 2


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fields", "said", "sent"), [({"update": "on"}, "was updated", "A1"), ({}, "The pause ends at", "WRONG")]
)
async def test_apply_updates_or_warns_of_a_pause_that_ends_by_itself(
    tmp_path: Path, fields: dict[str, str], said: str, sent: str
) -> None:
    async with open_plant(tmp_path) as plant:
        bus = plant.harness.bus
        await plant.pause(until=str(int(bus.clock.now() + 20)))
        await plant.order(4711)
        (tmp_path / "routes.toml").write_text(MENDED + USERS)
        plan = config_history.requested_plan(bus.config, load(tmp_path / "routes.toml", bus.registry))
        assert said in await plant.post("/ui/config/apply", "ada", plan=plan.hash, **fields)
        assert ("esb tries the target again" in await plant.get("/ui/targets/erp")) == (sent == "WRONG")


async def test_a_delivery_that_may_have_arrived_is_named_and_not_redirected(tmp_path: Path) -> None:
    async with open_plant(tmp_path) as plant:
        plant.harness.targets["erp"].answer(MaybeSent("no response"))
        (uid,) = await plant.order(4711)
        await plant.pause()
        await plant.apply(to("wms"))
        report = await plant.post("/waiting/update", target="erp")
        assert [(item["message"], item["finding"]) for item in report["examples"]] == [(uid, "maybe_sent")]
        assert await plant.taken("wms") == []


@pytest.mark.slow
async def test_the_correction_of_a_person_stays(tmp_path: Path) -> None:
    async with open_plant(tmp_path) as plant:
        plant.harness.targets["erp"].answer("422")
        (uid,) = await plant.order(4711)
        await plant.pause()
        await plant.post("/held/dead/edit", "ada", id=f"{uid}.erp", body=base64.b64encode(b'{"plant":"C3"}').decode())
        await plant.post("/held/dead/release", all=True)
        assert (await plant.get("/waiting/outdated?target=erp"))["counts"] == {}
        await plant.apply()
        assert await plant.update() == {"edited": 1}
        await plant.resume()
        assert await plant.taken() == ["C3"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "after", "finding"),
    [
        (to("erp archive"), to("archive"), "unwanted"),
        (to("erp archive"), to("wms"), "unclear"),
        (CONFIG, CONFIG.replace('id = "body.id"', 'id = "body.number"'), "fails"),
    ],
    ids=["unwanted", "unclear", "fails"],
)
async def test_a_delivery_without_a_clear_successor_is_parked(
    tmp_path: Path, before: str, after: str, finding: str
) -> None:
    async with open_plant(tmp_path, before, 4711) as plant:
        await plant.apply(after)
        assert await plant.update() == {finding: 1}
        assert (await plant.resume())["outdated"] is None
        assert await plant.taken() == await plant.taken("wms") == []
        await plant.post("/held/parked/release", all=True)
        assert await plant.taken() == ["WRONG"]


async def test_a_redirected_delivery_keeps_its_delay(tmp_path: Path) -> None:
    delayed = CONFIG.replace("{ write", '{ delay = "30s" }, { write')
    async with open_plant(tmp_path, delayed, 4711) as plant:
        await plant.apply(to("wms", delayed))
        assert await plant.update() == {"elsewhere": 1}
        assert await plant.taken("wms") == []
        await plant.harness.advance(30)
        assert await plant.taken("wms", "id") == [4711]


async def test_a_redirected_delivery_does_not_follow_a_later_one_of_its_key(tmp_path: Path) -> None:
    async with open_plant(tmp_path, ORDERED, 1, 5000, 5001) as plant:
        await plant.apply(to("wms", ORDERED))
        await plant.order(2)
        assert await plant.update() == {"overtaken": 1, "elsewhere": 2}
        assert await plant.taken("wms", "id") == [2, 5000, 5001]


@pytest.mark.slow
async def test_after_an_undo_deliveries_return_once_and_in_order(tmp_path: Path) -> None:
    async with open_plant(tmp_path, ORDERED, 1, 2, 3) as plant:
        await plant.pause("wms")
        for config, target in ((to("wms", ORDERED), "erp"), (ORDERED, "wms")):
            await plant.apply(config)
            assert await plant.update(target) == {"elsewhere": 3}
        await plant.resume()
        await plant.resume("wms")
        assert (await plant.taken("erp", "id"), await plant.taken("wms")) == ([1, 2, 3], [])


async def test_a_change_in_an_earlier_route_is_updated_too(tmp_path: Path) -> None:
    config = CONFIG.replace('to = ["erp"]', 'to = ["route:out"]\n[route.out]\nfrom = { route = true }\nto = ["erp"]')
    async with open_plant(tmp_path, config, 4711) as plant:
        await plant.apply(config.replace("WRONG", "A1"))
        assert await plant.update() == {"changes": 1}


@pytest.mark.slow
async def test_the_dry_run_advises_the_update_and_a_replay_is_one_action(tmp_path: Path) -> None:
    async with open_plant(tmp_path) as plant:
        plant.harness.targets["erp"].answer("422")
        (uid,) = await plant.order(4711)
        await plant.pause()
        await plant.order(4712)
        await plant.apply()
        page = await plant.get("/ui/held/dead/replay")
        assert ("Update them and resume" in page, "esb resume target erp<" in page) == (True, False)
        await plant.post(RESUME, update="yes")
        await plant.post("/replays", name="one", kind="dead", all=True)
        while (await plant.get("/replays/one"))["phase"] == "running":
            await plant.harness.advance(0.1)
        assert await plant.taken() == ["A1", "A1"]
        assert [item["what"] for item in (await plant.get(f"/actions?q={uid}.erp"))["actions"]] == ["replay"]


async def test_the_log_warns_after_a_change_without_a_person(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with open_plant(tmp_path, CONFIG, 4711) as plant:
        plant.harness.bus.tasks.start(watch_outdated(create_control_bus(plant.harness.bus)), name="outdated")
        await plant.apply()
        await plant.harness.advance(CHECK_S + 1)
        await until(lambda: "1 waiting delivery for erp would be different" in caplog.text)


async def test_the_update_says_that_an_order_key_stays(tmp_path: Path) -> None:
    async with open_plant(tmp_path, ORDERED, 1, 5000) as plant:
        await plant.apply(ORDERED.replace("WRONG", "A1"))
        assert "later messages can overtake" in await plant.post(RESUME)
        assert await plant.update() == {"changes": 1, "rekeyed": 1}


async def test_a_redirected_delivery_does_not_overtake_the_dead_letter_of_its_key(tmp_path: Path) -> None:
    async with open_plant(tmp_path, ORDERED) as plant:
        plant.harness.targets["erp"].answer("422")
        await plant.order(1, 2, 3)
        await plant.apply(to("wms", ORDERED))
        assert await plant.update() == {"blocked": 2}
        await plant.post("/replays", name="one", kind="dead", all=True)
        while (await plant.get("/replays/one"))["phase"] == "running":
            await plant.harness.advance(0.1)
        assert await plant.update() == {"elsewhere": 2}
        assert (await plant.taken("wms", "id"), await plant.taken()) == ([1, 2, 3], [])


@pytest.mark.slow
@pytest.mark.parametrize(("when_stuck", "sent"), [("skip", [2, 4]), ("block", [])])
async def test_a_delivery_that_the_update_parks_follows_when_stuck(
    tmp_path: Path, when_stuck: str, sent: list[int]
) -> None:
    config = ORDERED.replace("order_by", f'when_stuck = "{when_stuck}"\norder_by')
    async with open_plant(tmp_path, config, 1, 2, 3, 4) as plant:
        await plant.apply(config.replace("{ map", '{ keep = "body.id % 2 == 0", reason = "odd" }, { map'))
        assert await plant.update() == {"unwanted": 2}
        await plant.resume()
        assert await plant.taken("erp", "id") == sent


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "after"),
    [
        (CONFIG.replace("{ map", """{ set = { "header.test" = "'yes'" } }, { map"""), CONFIG),
        [CONFIG.replace('memory = "erp"', f'file = "out"\nname = "{{body.{name}}}"') for name in ("plant", "id")],
    ],
    ids=["removed header", "other placeholder"],
)
async def test_a_change_beside_the_body_needs_one_update(tmp_path: Path, before: str, after: str) -> None:
    async with open_plant(tmp_path, before, 4711) as plant:
        await plant.apply(after)
        assert (await plant.update(), await plant.update()) == ({"changes": 1}, {})


async def test_messages_that_the_earlier_configuration_still_gathers_are_named(tmp_path: Path) -> None:
    config = CONFIG.replace("{ write", '{ gather = "all", until = { idle = "30s" } }, { write')
    async with open_plant(tmp_path, config, 4711) as plant:
        assert await plant.update() == {}
        await plant.apply(config.replace("WRONG", "A1"))
        assert (await plant.update(), await plant.update("wms")) == ({"unfinished": 1}, {})


@pytest.mark.slow
async def test_a_file_whose_split_waits_for_room_is_named(tmp_path: Path) -> None:
    config = CONFIG.replace("keys =", "#").replace("{ map", '{ split = "body" }, { map')
    config = config.replace('memory = "erp"', 'memory = "erp"\nbacklog = { rows = 2 }')
    async with open_plant(tmp_path, config) as plant:
        await plant.pause()
        await plant.harness.send("orders", json.dumps([{"id": 1}] * 1100))
        await until(lambda: plant.harness.bus.store.admission_error(["erp"]) is not None)
        await plant.apply(config.replace("WRONG", "A1"))
        assert (await plant.update())["unfinished"] == 1


@pytest.mark.slow
async def test_a_large_body_that_no_step_reads_is_redirected_and_sent_again_whole(tmp_path: Path) -> None:
    config, body = CONFIG.replace("keys =", "#").replace("do =", "#"), b"x" * 3_000_000
    async with open_plant(tmp_path, config) as plant:
        await plant.pause()
        uid = (await plant.harness.send("orders", body)).id
        await plant.apply(to("wms", config))
        assert await plant.update() == {"elsewhere": 1}
        await plant.harness.advance(1)
        await plant.post("/send-again", id=f"{uid}.wms")
        await plant.harness.advance(1)
        assert [sent == body for sent in plant.harness.targets["wms"].bodies] == [True, True]


@pytest.mark.slow
async def test_lists_name_a_message_by_its_key_as_text_and_without_hidden_keys(tmp_path: Path) -> None:
    config = CONFIG.replace('order = "{body.id}"', 'iban = "{body.iban}", order = "{body.no}"')
    async with open_plant(tmp_path, config) as plant:
        await plant.pause()
        await plant.harness.send("orders", json.dumps({"id": 1, "no": "<b> D420 \\1", "iban": "DE0212030000"}))
        (tmp_path / "routes.toml").write_text(config.replace("WRONG", "A1") + USERS)
        pages = {path: await plant.get(path, "ada") for path in ("/ui/targets/erp", "/ui/config/plan")}
        await plant.apply(config.replace("WRONG", "A1"))
        pages["resume"] = await plant.post(RESUME)
        pages["update"] = await plant.post("/ui/targets/erp/update")
        pages["audit"] = await plant.get("/ui/audit", "ada")
    for name, page in pages.items():
        assert ("order &lt;b&gt; " in page, "order <b>" in page, "DE0212030000" in page) == (True, False, False), name


async def test_a_refused_batch_goes_out_once_with_its_members_updated(tmp_path: Path) -> None:
    config = CONFIG.replace('memory = "erp"', 'memory = "erp"\nbatch = { count = 3, wait = "10s" }')
    async with open_plant(tmp_path, config) as plant:
        plant.harness.targets["erp"].answer("503")
        await plant.order(1, 2, 3)
        await plant.pause()
        await plant.apply(
            config.replace("WRONG", "A1").replace("{ map", '{ keep = "body.id > 1", reason = "no" }, { map')
        )
        assert await plant.update() == {"unwanted": 1, "changes": 2}
        await plant.resume()
        await plant.harness.advance(60)
        (batch,) = plant.harness.targets["erp"].bodies
        assert json.loads(batch) == [{"id": 2, "plant": "A1"}, {"id": 3, "plant": "A1"}]
