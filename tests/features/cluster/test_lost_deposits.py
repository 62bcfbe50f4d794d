"""Acknowledging the lost messages of an inbox covers only those that the status or the page has shown."""

import re
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from support.wrong_plant import Plant, open_plant

from esb.features.cluster.store import deposits

pytestmark = pytest.mark.slow

NOTICE = deposits.name_notice("orders")


async def lose(plant: Plant, uid: str) -> None:
    lost = {uid: deposits.Deposit(ticket=uid, inbox="orders", route="orders", caller="", size=1, at=1.0)}
    await plant.harness.bus.store.write(partial(deposits.save_deposits, deposits=lost))
    await plant.harness.bus.store.write(partial(deposits.mark_lost, deposits=lost))


async def list_losses(plant: Plant) -> list[Any]:
    return [item for item in (await plant.get("/status"))["problems"] if item["component"] == "inbox.orders"]


async def test_a_notice_stays_if_a_message_was_lost_after_the_status(tmp_path: Path) -> None:
    async with open_plant(tmp_path) as plant:
        await lose(plant, "first")
        [shown] = await list_losses(plant)
        await lose(plant, "second")
        response = await plant.post("/resume", scope="notice", name=NOTICE, seen=shown["seen"])
        [shown] = await list_losses(plant)
        assert (response["later"], "2 messages" in shown["reason"]) == (1, True)
        assert "later" not in await plant.post("/resume", scope="notice", name=NOTICE, seen=shown["seen"])
        assert await list_losses(plant) == []


async def test_the_page_says_that_the_notice_has_changed(tmp_path: Path) -> None:
    async def read_seen() -> str:
        return re.findall(r'name="seen" value="([^"]*)"', await plant.get(f"/ui/problems/notice?name={NOTICE}"))[0]

    async with open_plant(tmp_path) as plant:
        await lose(plant, "first")
        seen = await read_seen()
        await lose(plant, "second")
        page = await plant.post("/ui/problems/notice", name=NOTICE, seen=seen, reason="sent again")
        assert "has changed since you looked" in page
        assert len(await list_losses(plant)) == 1
        await plant.post("/ui/problems/notice", name=NOTICE, seen=await read_seen(), reason="sent again")
        assert await list_losses(plant) == []
