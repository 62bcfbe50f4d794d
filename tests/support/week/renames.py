"""Routes and targets get other names with `was`. The judge is not told, because the result must be the same."""

from collections.abc import Sequence

from support.week import actions
from support.week.kinds import Settings, list_names
from support.week.mistakes import MistakeWorld, decide
from support.week.systems import PLACES
from support.week.world import World

OUTSIDE_TABLES = ("rows", "second", "create", "confirm")
"""The parts that no routing table names."""


def draw_names(world: World, parts: Sequence[str] = (*OUTSIDE_TABLES, *PLACES)) -> Settings:
    """Most parts get their next name. The others keep or lose the `was` of their last rename."""
    names = dict(world.settings.names)
    was = dict(world.settings.was)
    for first in parts:
        if first == "rows" or world.random.random() < 0.7:
            all_names = list_names(first)
            was[first] = world.settings.name(first)
            names[first] = all_names[all_names.index(was[first]) + 1]
        elif world.random.random() < 0.5:
            was.pop(first, None)
    return world.settings._replace(names=names, was=was)


async def check_names(world: World) -> None:
    status = await world.get("/status")
    shown = {part["name"] for part in (*status["routes"], *status["targets"])}
    for first in ("rows", *PLACES):
        assert shown.intersection(list_names(first)) == {world.settings.name(first)}


async def rename_by_apply(world: World) -> None:
    await world.apply(draw_names(world))
    await check_names(world)


async def rename_by_restart(world: World) -> None:
    await world.stop()
    world.write(draw_names(world))
    await world.start()
    await check_names(world)


async def rename_and_roll_back(world: World) -> None:
    """The file keeps the new names, so a later start must pass it over."""
    before = world.settings
    await world.random.choice([rename_by_apply, rename_by_restart])(world)
    await world.random.choice([actions.send, actions.send_bad_data, actions.release])(world)
    await world.check()
    await world.post("/rollback")
    world.settings = before
    await check_names(world)
    if world.random.random() < 0.5:
        await world.stop()
        await world.start()
        await check_names(world)
    await actions.change_map(world)  # else the next rename could write the rejected file again


async def kill_rename(world: World) -> None:
    settings = draw_names(world)
    world.write(settings)
    async with world.killed(world.random.randint(0, 3)):
        await world.apply(settings)
    await check_names(world)


async def remove_was(world: World) -> None:
    if "rows" in world.settings.was:
        await world.apply(world.settings._replace(was={}))


async def repeat_message(world: World) -> None:
    """The source brings an earlier message again."""
    if world.sent:
        await world.hand_over(world.random.randrange(len(world.sent)))


async def rename_beside_table(world: MistakeWorld) -> None:
    await decide(world)
    await world.apply(draw_names(world, OUTSIDE_TABLES))
    await check_names(world)


RENAME_ACTIONS = {
    rename_by_apply: 3,
    rename_by_restart: 2,
    rename_and_roll_back: 2,
    kill_rename: 1,
    remove_was: 1,
    repeat_message: 3,
}
