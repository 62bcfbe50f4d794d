"""Nothing is lost: the real process, killed at random instants under load."""

import os
import sys
from pathlib import Path

import pytest
from support.crash_flows import FLOWS
from support.crash_run import CrashRun, Verdict
from support.encryption import NEW_KEY, OLD_KEY
from support.marked_files import marks_in_files

SOAK_KILLS = int(os.environ.get("ESB_SOAK_KILLS", "60"))

SABOTAGE = """
import asyncio, sys
from esb.engine.store.store import Store
from esb.engine.store.records import Stored

honest = Store.accept

async def early(self, acceptance):
    async def later():
        await asyncio.sleep(0.3)
        await honest(self, acceptance)
    early.tasks.add(asyncio.ensure_future(later()))
    return Stored(uid=acceptance.message.uid)

early.tasks = set()
Store.accept = early
from esb.cli import main
sys.argv = ["esb", "run", "-f", "routes.toml"]
main()
"""


def judge(verdict: Verdict) -> None:
    tally = verdict.tally
    assert verdict.lost == set(), f"{len(verdict.lost)} of {len(tally.acknowledged)} acknowledged are lost"
    assert verdict.unexpected == set(), "refused for good, and delivered all the same"
    assert verdict.twice_made == set(), "a row or a keyed message became two messages"
    assert verdict.astray == [], "steps and targets that keep, ask or choose something made it otherwise than they must"
    assert tally.unbalanced == [], "the books did not balance after these restarts"
    assert tally.open == {}, "these routes and targets have something without an end"


@pytest.mark.quick
async def test_acknowledged_messages_reach_every_target_through_three_kills(tmp_path: Path) -> None:
    """Each start is a new Python, with another hash seed and its own imports."""
    run = CrashRun(tmp_path, kills=3, seed=3, fork=False)
    verdict = await run.run(lambda: run.tally.acknowledged)
    judge(verdict)
    assert verdict.tally.kills == 3
    assert verdict.tally.acknowledged and verdict.tally.rows


@pytest.mark.parametrize("kills", [5, pytest.param(SOAK_KILLS, marks=pytest.mark.soak)])
@pytest.mark.slow
async def test_acknowledged_messages_reach_every_target_through_many_kills(tmp_path: Path, kills: int) -> None:
    """The store is plain at first. Kills then hit its conversion, the encrypted store, and a rotation."""
    run = CrashRun(tmp_path, kills=kills, keys={kills * 4 // 15: [OLD_KEY], kills * 2 // 3: [NEW_KEY, OLD_KEY]})
    verdict = await run.run(
        lambda: len(run.tally.acknowledged) > 100 and len(run.tally.refused) > 5 and run.patterns.heard
    )
    tally = verdict.tally
    print(f"acknowledged {len(tally.acknowledged)}, rows {len(tally.rows)}, kills {tally.kills}")
    judge(verdict)
    assert verdict.tally.kills == kills
    assert len(verdict.tally.acknowledged) > 100
    assert len(verdict.tally.refused) > 5
    assert run.patterns.sent.keys() == FLOWS.keys(), "every flow had its share"
    assert tally.held == {"unmatched": 0, **run.patterns.held}, "who waits for a person, and nobody else"
    assert run.patterns.heard, "no sender has heard an answer"
    assert marks_in_files(tmp_path / "var") == {}


@pytest.mark.timeout(600)
@pytest.mark.slow
async def test_the_harness_catches_a_build_that_acknowledges_before_the_commit(tmp_path: Path) -> None:
    run = CrashRun(tmp_path, kills=2, command=[sys.executable, "-c", SABOTAGE], patience=6)
    verdict = await run.run(lambda: len(run.tally.acknowledged) > 50)
    assert verdict.lost & verdict.tally.acknowledged
