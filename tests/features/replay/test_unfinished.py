"""An interrupted replay is in the status as long as it owes something, and no longer."""

from pathlib import Path
from typing import Any

import msgspec
import pytest
from support.wrong_plant import CONFIG, open_plant

from esb.features.replay.records import ReplayRun

OLD_RECORD = {
    **dict.fromkeys(("name", "through", "rate", "actor", "why"), ""),
    **dict.fromkeys(("started", "last", "bus_started"), 1.0),
    "kind": "delivered",
    "selection": {},
    "selected": 3,
}


def is_interrupted(**fields: Any) -> bool:
    return msgspec.convert(OLD_RECORD | fields, ReplayRun).is_interrupted(bus_started=2.0)


@pytest.mark.parametrize("phase", ["running", "halted", "interrupted"])
def test_a_replay_of_an_earlier_release_owes_nothing(phase: str) -> None:
    assert not is_interrupted(phase=phase)
    assert is_interrupted(phase=phase, is_owed=True)


def test_a_repeat_that_a_failure_in_another_worker_has_stopped_still_owes_its_items() -> None:
    assert is_interrupted(phase="stopped", is_owed=True, continues=True)


@pytest.mark.slow
async def test_a_repeat_that_finds_no_change_finishes_the_replay(tmp_path: Path) -> None:
    async with open_plant(tmp_path) as plant:
        await plant.order(1)
        await plant.apply()
        await plant.pause()
        assert (await plant.replay(kind="delivered", all=True, changed=True, target="erp"))["unfinished"]
        await plant.apply(CONFIG)
        for target, is_unfinished in (("wms", True), ("erp", False)):
            await plant.replay(kind="delivered", all=True, changed=True, target=target)
            assert any(run["unfinished"] for run in (await plant.get("/replays"))["replays"]) == is_unfinished
