"""A group of held items has one cause, or says that it has several."""

import json
from pathlib import Path

import pytest
from support.wrong_plant import Plant, open_plant

from esb import Rejected
from esb.engine.store.outbox import held_groups
from esb.engine.store.outbox.rows import fingerprint

pytestmark = pytest.mark.slow


async def refuse(plant: Plant, *causes: str) -> None:
    for number, cause in enumerate(causes):
        answer = json.dumps({"error": cause, "order": f"W-{number}"})
        plant.harness.targets["erp"].answer(Rejected("answered 422", evidence=answer))
        await plant.order(number)


async def test_each_answer_is_a_cause_whatever_its_order_number(tmp_path: Path) -> None:
    async with open_plant(tmp_path) as plant:
        await refuse(plant, "account closed", "unknown article", "account closed")
        groups = (await plant.get("/held/held", "paula"))["groups"]
        assert [(group["count"], "answers" in group) for group in groups] == [(2, False), (1, False)]
        await plant.post("/held/held/discard", group=groups[0]["group"], reason="closed")
        [left] = (await plant.get("/held/held", "paula"))["deliveries"]
        assert "unknown article" in left["reason"]


async def test_answers_beyond_the_cap_share_a_group_that_counts_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(held_groups, "MAX_GROUPS_BY_WORDS", 1)
    async with open_plant(tmp_path) as plant:
        await refuse(plant, "no Ann", "no Bob", "no Cyd", "no Bob", "no Ann")
        rest, first = (await plant.get("/held/held", "paula"))["groups"]
        assert (first["count"], "answers" in first) == (2, False)
        assert [(item["count"], item["answer"]) for item in rest["answers"]] == [
            (2, "error: no Bob, order: …"),
            (1, "error: no Cyd, order: …"),
        ]
        assert "These items have different causes" in await plant.get("/ui/held", "paula")
        assert "Bob" not in await plant.get("/ui/held", "vera") + str(await plant.get("/held/held", "vera"))


@pytest.mark.quick
def test_a_named_cause_keeps_the_fingerprint_that_stores_and_alerts_have() -> None:
    assert fingerprint('answered 422; its reason is "closed"') == "answered # (c3eefb)"
