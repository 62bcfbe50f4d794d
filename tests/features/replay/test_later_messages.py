"""Each replay of delivered messages asks for later messages, and a replay of changes names what it does not send."""

import base64
import json
from pathlib import Path
from typing import Any

import pytest
from support.changed_replays import warnings_of_changes
from support.table_bus import open_table_bus
from support.wrong_plant import CONFIG, MENDED, Plant, open_plant

pytestmark = pytest.mark.slow

ONE_KEY = CONFIG.replace('order = "{body.id}"', 'order = "{body.id % 1000}"')
"""Message 5001 amends order 1, and has no wrong plant."""
ONE_LINE = CONFIG.replace('memory = "erp"', 'memory = "erp"\norder_by = "{body.id % 1000}"')


async def deliver_and_mend(plant: Plant, config: str) -> list[str]:
    """Returns the ids of the deliveries."""
    await plant.order(1, 2, 5001)
    await plant.apply(config.replace("WRONG", "A1"))
    taken = sorted(plant.harness.targets["erp"].taken, key=lambda item: json.loads(item.body)["id"])
    return [item.id for item in taken]


@pytest.mark.soak(ci_step=5)
@pytest.mark.parametrize("config", [ONE_KEY, ONE_LINE], ids=["key", "order key"])
@pytest.mark.parametrize("way", [{"changed": True}, {}, {"through": "sent"}], ids=["changed", "plain", "as stored"])
@pytest.mark.parametrize(("keep_newer", "is_sent"), [(True, 0), (False, 1)])
async def test_a_replay_leaves_out_an_order_that_would_follow_its_amendment(
    tmp_path: Path, config: str, way: dict[str, Any], keep_newer: bool, is_sent: int
) -> None:
    async with open_plant(tmp_path, config) as plant:
        ids = await deliver_and_mend(plant, config)
        run = await plant.replay(kind="delivered", ids=ids[:2], keep_newer=keep_newer, **way)
        assert (run["phase"], run["note"], run["left"]) == ("done", "", 0)
        assert (run["overtaken"], run["too_late"]) == (is_sent, 1 - is_sent)
        assert (await plant.taken(field="id"))[3:] == ([1, 2] if is_sent else [2])
        assert "later message" in await plant.get(f"/ui/replays/{run['name']}")


@pytest.mark.parametrize("config", [ONE_KEY, ONE_LINE], ids=["key", "order key"])
async def test_a_replay_that_repeats_the_amendment_too_sends_both(tmp_path: Path, config: str) -> None:
    async with open_plant(tmp_path, config) as plant:
        await deliver_and_mend(plant, config)
        run = await plant.replay(kind="delivered", all=True)
        assert (run["replayed"], run["overtaken"]) == (3, 0)


async def test_a_selected_amendment_that_is_not_repeated_keeps_its_order_back(tmp_path: Path) -> None:
    async with open_plant(tmp_path, ONE_KEY) as plant:
        await deliver_and_mend(plant, ONE_KEY.replace("'B2'", "body.absent"))
        run = await plant.replay(kind="delivered", all=True)
        assert ((await plant.taken(field="id"))[3:], run["too_late"]) == ([2], 1)


async def test_a_single_repeat_after_a_later_message_is_refused_until_the_operator_insists(tmp_path: Path) -> None:
    async with open_plant(tmp_path, ONE_KEY) as plant:
        first, *_ = await deliver_and_mend(plant, ONE_KEY)
        assert "same key order" in str(await plant.post("/send-again", id=first))
        assert "out of order" in (await plant.post("/send-again", id=first, keep_newer=False))["warnings"][0]
        assert (await plant.taken(field="id"))[3:] == [1]


async def test_the_replay_of_a_table_names_the_later_message(tmp_path: Path) -> None:
    async with open_table_bus(tmp_path) as tables:
        await tables.order(1)
        await tables.order(1, code="K")
        which = {"table": "plants.csv", "change": (await tables.change(code="B", plant="Bern"))["change"]}
        found = await tables.get("/process-again", **which)
    [finding] = found["findings"]
    assert found["ready"] == 0
    assert "later message" in finding["note"]


async def test_a_replay_of_changes_keeps_an_edit(tmp_path: Path) -> None:
    async with open_plant(tmp_path) as plant:
        plant.harness.targets["erp"].answer("422", "ok")
        [uid] = await plant.order(1)
        [delivery] = (await plant.get(f"/messages/{uid}"))["deliveries"]
        body = base64.b64encode(b'{"id": 1, "plant": "by hand"}').decode()
        await plant.post("/held/dead/edit", "paula", id=delivery["id"], body=body)
        await plant.post("/held/dead/release", all=True)
        await plant.harness.advance(1)
        await plant.apply()
        [warning] = await warnings_of_changes(plant.harness)
        assert warning == f"{delivery['id']} is left out: a person has edited its delivery"
        assert (await plant.replay(kind="delivered", all=True, changed=True))["note"] == ""
        assert await plant.taken() == ["by hand"]


async def test_a_replay_of_changes_names_the_missing_deliveries(tmp_path: Path) -> None:
    async with open_plant(tmp_path) as plant:
        await plant.order(*range(4997, 5004))
        await plant.apply(MENDED.replace('["erp"]', '["erp", "wms"]'))
        *named, rest = await warnings_of_changes(plant.harness)
        assert ["missing at wms" in warning for warning in named] == [True] * 5
        assert "2 further deliveries" in rest
