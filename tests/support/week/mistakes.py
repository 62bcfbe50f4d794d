"""A week with wrong rows of a routing table, wrong maps, deployments that lack an edit, and their repairs.

The operator also repairs while another mistake is in force, so a repair can need a repair."""

from pathlib import Path
from typing import Any

from support.week import actions
from support.week.actions import SKUS, clear_up, new_rows
from support.week.kinds import JOB_PAIRS, PAIRS, Source, Target, config_text
from support.week.mistake_judge import RIGHT_QTY, RIGHT_WAYS, MistakeJudge, Ways
from support.week.systems import PLACES
from support.week.world import World

from esb.features.tables.upkeep import check_tables

MISTAKE_PAIRS = [(source, target) for source, target in (*PAIRS, *JOB_PAIRS) if not target.lists]
"""A list is repaired by sending its file again."""
TABLE = "ways.csv"
DROP = ""
NO_ROW = "nowhere"


def _cells(key: str, to: str) -> dict[str, str]:
    return {"key": key, "to": to, "drop": "true" if to == DROP else ""}


class MistakeWorld(World):
    judge: MistakeJudge

    def __init__(self, folder: Path, source: Source, target: Target, seed: int) -> None:
        super().__init__(folder, source, target, seed)
        self.judge = MistakeJudge(target.steps, target.overwrites)
        self.settings = self.settings._replace(table=TABLE)
        is_odd_round = seed // len(MISTAKE_PAIRS) % 2 == 1
        self.settings = self.settings._replace(has_second_route=not (is_odd_round or source.has_size))
        sku = self.random.choice(SKUS)
        to = NO_ROW if self.random.random() < 0.3 else self.draw_wrong_way(sku)
        self.ways = Ways(RIGHT_WAYS | {sku: to})
        self.log.append(f"{self.settings} {self.ways.in_git}")
        self.changes: list[str] = []
        (folder / "routes.toml").write_text(config_text(source, target, self.settings))
        self.copy_from_git()

    def draw_wrong_way(self, sku: str) -> str:
        return self.random.choice([to for to in (*RIGHT_WAYS.values(), DROP) if to != RIGHT_WAYS[sku]])

    def copy_from_git(self) -> None:
        """Each commit also changes a row that no message uses."""
        rows = {**self.ways.in_git, f"unused{len(self.log)}": "shop"}
        lines = [",".join(_cells(key, to).values()) for key, to in rows.items() if to != NO_ROW]
        (self.folder / "lookups" / TABLE).write_text("\n".join(["key,to,drop", *lines, ""]))

    async def check(self) -> None:
        await check_tables(self._control)  # the bus of a test has no background tasks
        for row in self.judge.rows.values():
            qty = self.settings.wrong_qty if row.sku in self.settings.wrong_skus else RIGHT_QTY
            self.judge.allow(row, self.ways.in_force, qty)
        await super().check()

    async def check_status(self) -> None:
        await self.check()
        problems = [problem["component"] for problem in (await self.get("/status"))["problems"]]
        assert (f"deployment.{TABLE}" in problems) == self.ways.is_undecided, problems


# Mistakes and their corrections


async def send_bad_rows(world: MistakeWorld) -> None:
    """Their messages are held. Refused terms would need an edit of the delivery, which no later repair replaces."""
    await world.send([row._replace(terms="net") for row in new_rows(world, 0.6)])


async def _edit_way(world: MistakeWorld, sku: str, to: str) -> None:
    await decide(world)
    if world.ways.in_force[sku] == to:
        return
    edits = [{"op": "put", "cells": _cells(sku, to)}]
    draft = (await world.post("/tables/edit", table=TABLE, edits=edits))["draft"]
    updates = world.random.random() < 0.3
    await world.post("/tables/apply", draft=draft["id"], revision=draft["revision"], update=updates)
    world.changes.append(draft["id"])
    world.ways.edit(sku, to)
    await world.check()


async def mistype_way(world: MistakeWorld) -> None:
    sku = world.random.choice(SKUS)
    await _edit_way(world, sku, world.draw_wrong_way(sku))


async def correct_ways(world: MistakeWorld) -> None:
    for sku, to in RIGHT_WAYS.items():
        await _edit_way(world, sku, to)


async def mistype_map(world: MistakeWorld) -> None:
    skus = world.random.sample(SKUS, world.random.randint(1, len(SKUS)))
    await world.apply(world.settings._replace(wrong_skus=tuple(skus), wrong_qty=world.settings.wrong_qty + 1))


async def correct_map(world: MistakeWorld) -> None:
    if world.settings.wrong_skus:
        await world.apply(world.settings._replace(wrong_skus=()))


async def deploy(world: MistakeWorld) -> None:
    """By a plan or by a restart. Only now and then somebody has committed the edits."""
    if world.random.random() < 0.2:
        world.ways.in_git = dict(world.ways.edited)
    is_planned = world.random.random() < 0.4
    world.log.append(f"  {world.ways.in_git}")
    world.copy_from_git()
    if is_planned:
        await world.apply(world.settings)
    else:
        await world.stop()
        await world.start()
    world.ways.deploy()
    await world.check_status()


async def decide(world: MistakeWorld) -> None:
    if world.ways.is_undecided:
        restores = world.random.random() < 0.8
        await world.post("/tables/restore" if restores else "/tables/accept", table=TABLE)
        world.ways.decide(restores)
        await world.check_status()


# Repairs of messages


async def process_again(world: MistakeWorld) -> None:
    selections = [{"route": "rows"}, {"since": "3d"}, {"target": world.random.choice(PLACES)}]
    if world.accepted:
        selections.append({"ids": [world.random.choice(list(world.accepted.values()))]})
    await _confirm_preview(world, "/process-again", **world.random.choice(selections))


async def process_after_change(world: MistakeWorld) -> None:
    if world.changes:
        await _confirm_preview(world, "/tables/process-again", table=TABLE, change=world.changes[-1])


async def _confirm_preview(world: MistakeWorld, path: str, **selection: Any) -> None:
    preview = await world.get(path, **selection)
    world.log += [f"  {it['kind']} {it['id']} {it['row']} {it['target']} {it['note']}" for it in preview["findings"]]
    if preview["ready"] and not preview["halts"]:
        seen = {"last": preview["last"], "configuration": preview["configuration"], "total": str(preview["ready"])}
        await world.run_replay(path, **seen, **selection)


async def send_changed(world: MistakeWorld) -> None:
    target = world.random.choice(PLACES)
    await world.run_replay("/replays", kind="delivered", target=target, through="now", changed=True, all=True)


async def update_waiting(world: MistakeWorld) -> None:
    await world.post("/waiting/update", target=world.random.choice(PLACES))


async def kill_repair(world: MistakeWorld) -> None:
    action = world.random.choice([process_again, process_again, process_after_change, send_changed])
    world.log.append(f"  during {action.__name__}")
    async with world.killed(world.random.randint(1, 8)):
        await action(world)


async def kill_traffic(world: MistakeWorld) -> None:
    async with world.killed(world.random.randint(0, 4)):
        await world.random.choice([actions.send, actions.release])(world)


MISTAKE_ACTIONS = {
    actions.send: 8,
    send_bad_rows: 2,
    actions.begin_or_end_refusal: 2,
    actions.begin_or_end_outage: 1,
    actions.lose_response: 1,
    actions.release: 1,
    actions.edit: 1,
    actions.replay: 1,
    actions.add_row: 1,
    mistype_way: 2,
    correct_ways: 2,
    mistype_map: 2,
    correct_map: 2,
    deploy: 2,
    decide: 1,
    process_again: 3,
    process_after_change: 1,
    send_changed: 2,
    update_waiting: 1,
    kill_repair: 1,
    kill_traffic: 1,
}


async def undo_mistakes(world: MistakeWorld) -> None:
    """The end of the week. Once nothing is held, one run must repair all, and further runs must send nothing."""
    await correct_ways(world)
    await correct_map(world)
    await world.check()
    await world.random.choice([process_again, send_changed, actions.replay, actions.send])(world)
    await world.check()
    await clear_up(world)
    world.system.lose_response(None)
    await _confirm_preview(world, "/process-again", route="rows")
    await world.wait(600)
    writes = world.system.writes()
    world.judge.check_end(writes)
    preview = await world.get("/process-again", route="rows")
    assert not preview["ready"], preview
    await world.run_replay("/process-again", route="rows")
    for target in PLACES:
        assert preview["wrong"].get(target, 0) >= world.judge.count_wrong(writes, target), "the list lacks a row"
        await world.run_replay("/replays", kind="delivered", target=target, through="now", changed=True, all=True)
    assert world.system.writes() == writes, "a second run has sent something"
