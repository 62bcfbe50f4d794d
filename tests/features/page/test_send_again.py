"""One delivered or dropped message is sent again, once for each request."""

from pathlib import Path

import pytest
from lxml import html
from support.wrong_plant import CONFIG, open_plant


@pytest.mark.slow
@pytest.mark.parametrize(("through", "content"), [("now", "A1"), ("sent", "WRONG")])
async def test_an_operator_sends_again_and_a_second_click_sends_nothing(
    tmp_path: Path, through: str, content: str
) -> None:
    async with open_plant(tmp_path) as plant:
        (uid,) = await plant.order(4704)
        await plant.apply()
        address = f"/ui/messages/{uid}.erp/again"
        assert "Not allowed" in await plant.post(address, "vera")
        for user in ("otto", "paula"):
            assert ("WRONG" in str(await plant.post("/send-again", user, id=f"{uid}.erp", dry=True))) == (
                user == "paula"
            )
        assert "is sent to erp again" in await plant.post(address, through=through)
        assert "was sent again already" in await plant.post(address, through=through)
        assert await plant.taken() == ["WRONG", content]
        assert len((await plant.get(f"/actions?q={uid}&what=replay"))["actions"]) == 1
        assert f"{uid}.erp.r1/again" in await plant.get(f"/ui/process-again?id={uid}")


@pytest.mark.slow
async def test_a_dropped_message_goes_out_when_the_configuration_is_mended(tmp_path: Path) -> None:
    async with open_plant(
        tmp_path, CONFIG.replace("{ map", '{ keep = "body.id > 5000", reason = "small" }, { map')
    ) as plant:
        (uid,) = await plant.order(4704)
        address = f"/ui/messages/{uid}/again"
        assert "does not send it to any target either" in await plant.post(address)
        await plant.apply()
        assert "processes the message again" in await plant.post(address)
        assert "Nothing was sent" in await plant.post(address)
        assert await plant.taken() == ["A1"]


async def test_a_dropped_duplicate_is_not_sent(tmp_path: Path) -> None:
    async with open_plant(tmp_path, CONFIG + 'once = "{body.id}"\nduplicate = "drop"\n') as plant:
        await plant.order(4704, 4704)
        (dropped,) = (await plant.get("/messages?state=dropped"))["messages"]
        assert (await plant.post("/send-again", id=dropped["id"]))["code"] == "C400"
        assert await plant.taken() == ["WRONG"]


@pytest.mark.slow
async def test_try_again_queues_an_item_for_a_paused_target(tmp_path: Path) -> None:
    async with open_plant(tmp_path) as plant:
        plant.harness.targets["erp"].answer("422")
        await plant.order(4704)
        await plant.pause()
        (form,) = html.fromstring(await plant.get("/ui/held/dead/replay")).xpath("//*[@id='start']/form")
        await plant.post(form.action, **dict(form.form_values()))
        await plant.resume()
        assert await plant.taken() == ["WRONG"]
