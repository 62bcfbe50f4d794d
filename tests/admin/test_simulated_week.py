"""Weeks of traffic, faults and repairs, drawn by a seed. `tests/support/week` has the lists and the model.

A failure prints the actions of its week. The seed is in the name of the test, and gives the same actions again; only
the commit at which a kill comes can differ, since threads decide what shares a commit."""

import os
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path

import pytest
from support.week.actions import ACTIONS, clear_up, send, send_bad_data
from support.week.kinds import JOB_PAIRS, PAIRS, Source, Target
from support.week.lists import LIST_ACTIONS, LIST_PAIRS, ListWorld
from support.week.mistakes import MISTAKE_ACTIONS, MISTAKE_PAIRS, MistakeWorld, undo_mistakes
from support.week.renames import RENAME_ACTIONS, rename_beside_table, rename_by_apply
from support.week.workers import WORKER_ACTIONS, WORKER_PAIRS, WorkerWorld, change_workers, change_workers_with_backlog
from support.week.world import World

pytestmark = pytest.mark.slow

DAYS, ACTIONS_A_DAY = 7, 5
NIGHT_S = 20 * 3600
"""The whole week stays within the seven days for which esb keeps keys and bodies, and retries."""
ROUNDS = int(os.environ.get("ESB_SEEDS", "4"))
"""A round has one week for each pair of a source and a target."""
JOB_SEEDS = range(2000, 2000 + ROUNDS * len(JOB_PAIRS))
LIST_SEEDS = range(3000, 3000 + ROUNDS * len(LIST_PAIRS))
MISTAKE_SEEDS = range(4000, 4000 + ROUNDS * len(MISTAKE_PAIRS))
RENAME_PAIRS = [*PAIRS, *JOB_PAIRS]
RENAME_SEEDS = range(5000, 5000 + ROUNDS // 2 * len(RENAME_PAIRS))
RENAMED_MISTAKE_SEEDS = range(6000, 6000 + len(MISTAKE_PAIRS))
WORKER_SEEDS = range(7000, 7000 + len(WORKER_PAIRS))
SEEDS_IN_CI = {2, 4, 6, 8, 15, 48, *JOB_SEEDS[: len(JOB_PAIRS) : 3], 3008, 4031, 5001}
"""Each source and each target, a week in which a row is corrected after a write, one with all of LIST_ACTIONS,
a week of mistakes, one with renames, and one in which a file corrects a held row without `once`."""
KINDS = (
    (World, ACTIONS, PAIRS, range(ROUNDS * len(PAIRS))),
    (World, ACTIONS, JOB_PAIRS, JOB_SEEDS),
    (ListWorld, ACTIONS | LIST_ACTIONS, LIST_PAIRS, LIST_SEEDS),
    (MistakeWorld, MISTAKE_ACTIONS, MISTAKE_PAIRS, MISTAKE_SEEDS),
    (World, ACTIONS | RENAME_ACTIONS, RENAME_PAIRS, RENAME_SEEDS),
    (MistakeWorld, MISTAKE_ACTIONS | {rename_beside_table: 5}, MISTAKE_PAIRS, RENAMED_MISTAKE_SEEDS),
    (WorkerWorld, WORKER_ACTIONS, WORKER_PAIRS, WORKER_SEEDS),
)
Actions = Mapping[Callable[..., Awaitable[None]], int]


def week(kind: type[World], actions: Actions, pairs: list[tuple[Source, Target]], seed: int):
    source, target = pairs[seed % len(pairs)]
    marks = [] if seed in SEEDS_IN_CI else [pytest.mark.soak]
    return pytest.param(
        kind, actions, source, target, seed, id=f"{source.name}-{target.name}-seed{seed:04}", marks=marks
    )


async def live_week(world: World, actions: Actions) -> None:
    # With the same weights for all weeks, a rare action would hardly ever meet another rare one.
    weights = [weight * world.random.choice([0.2, 1, 1, 3]) for weight in actions.values()]
    for day in range(1, DAYS + 1):
        for action in world.random.choices([*actions], weights, k=ACTIONS_A_DAY):
            world.log.append(f"day {day}: {action.__name__}")
            await action(world)
            await world.check()
        await world.wait(NIGHT_S)
    await end_week(world)


async def end_week(world: World) -> None:
    world.log.append("the operator clears up")
    if isinstance(world, MistakeWorld):
        await undo_mistakes(world)
    await clear_up(world)
    await world.check()
    world.judge.check_end(world.system.writes())
    if world.target.lists:
        await send(world)
        await clear_up(world)
        last = {row.id if world.target.lists == "replace" else row.sku: row.id for row in world.sent[-1]}
        assert sorted(world.system.tables()[world.settings.to]) == sorted(last.values())
    assert (await world.get("/account"))["balanced"]


@pytest.mark.parametrize(
    ("kind", "actions", "source", "target", "seed"),
    [week(kind, actions, pairs, seed) for kind, actions, pairs, seeds in KINDS for seed in seeds],
)
async def test_after_a_week_of_repairs_nothing_is_lost_repeated_or_outdated_r13_r14_r19_r21(
    kind, actions, source, target, seed: int, tmp_path: Path
) -> None:
    async with kind(tmp_path, source, target, seed).running() as world:
        await live_week(world, actions)


async def test_a_day_with_other_numbers_of_workers_loses_and_repeats_nothing_r27(tmp_path: Path) -> None:
    """A whole week of real processes is too long for CI."""
    [pair] = [(source, target) for source, target in WORKER_PAIRS if source.has_once and target.overwrites]
    async with WorkerWorld(tmp_path, *pair, seed=1).running() as world:
        for action in (send_bad_data, change_workers_with_backlog, rename_by_apply, send_bad_data, change_workers):
            await action(world)
            await world.check()
        await end_week(world)
