"""All that can happen in a week: traffic, faults and repairs. An action that finds nothing to do does nothing.

The operator is careful but knows only what esb says: they heed each warning, and never ask the judge what to do."""

import base64
import re
from collections.abc import Sequence
from contextlib import suppress

from support.week.judge import Row, Write, find_ids
from support.week.kinds import BAD_QTY
from support.week.systems import PLACES, REFUSED_TERMS
from support.week.world import Item, World

from esb.admin.request_parsing import BadRequest
from esb.engine.store.journeys import list_deliveries

SKUS = ("A", "B", "C")
_UNKNOWN_CODE = re.compile(r"new\d+")
_MISTYPED_QTY = re.compile(r'"qty":([2-9]|\d\d+)')


# Traffic and faults


def new_rows(world: World, bad_share: float) -> list[Row]:
    rows, random = [], world.random
    for at in range(random.randint(2, 5) if world.source.split else 1):
        number = len(world.judge.rows) + at
        row = Row(f"row{number:03}", random.choice(SKUS))
        faults = [row._replace(qty=BAD_QTY), row._replace(code=f"new{number}"), row._replace(terms=REFUSED_TERMS)]
        rows.append(random.choice(faults) if random.random() < bad_share else row)
    return rows


async def send(world: World) -> None:
    await world.send(new_rows(world, 0))


async def send_bad_data(world: World) -> None:
    await world.send(new_rows(world, 0.4 if world.source.split else 1))


async def begin_or_end_refusal(world: World) -> None:
    world.log.append(f"  refuses {(sku := world.random.choice([*SKUS, '', '']))!r}")
    world.system.refuse(sku)


async def begin_or_end_outage(world: World) -> None:
    world.system.set_down(not world.system.is_down)
    await world.wait(600)


async def lose_response(world: World) -> None:
    world.system.lose_response(lambda write: world.excuse([write], "R16: its response was lost"))


async def change_map(world: World) -> None:
    await world.apply(world.settings._replace(is_lenient=not world.settings.is_lenient))


async def kill(world: World) -> None:
    action = world.random.choice([send, send, send_bad_data, release, replay, edit, add_row, discard])
    world.log.append(f"  during {action.__name__}")
    async with world.killed(world.random.randint(0, 4)):
        await action(world)


# Repairs by the operator


async def _choose(world: World) -> list[Item]:
    """One held item, or all of its kind."""
    if not (items := await world.held()):
        return []
    chosen = world.random.choice(items)
    return [item for item in items if item.kind == chosen.kind] if world.random.random() < 0.3 else [chosen]


def mend(text: str) -> str:
    return _UNKNOWN_CODE.sub("B", text.replace(BAD_QTY, "1").replace(REFUSED_TERMS, "net"))


async def discard_item(world: World, item: Item) -> None:
    world.log.append(f"  {item}")
    if item.is_list:
        world.judge.deleting_lists.discard(world.judge.name_file(item.row))
    await world.post("/held/{kind}/discard", kind=item.kind, ids=[item.id])


async def _release(world: World, items: Sequence[Item], **options: object) -> None:
    world.log += [f"  {item}" for item in items]
    request = {"kind": items[0].kind, "ids": [item.id for item in items], "keep_newer": True} | options
    response = await world.post("/held/{kind}/release", **request)
    for choice in ("keep-answers", "send-changed"):  # the first one that esb offers
        undecided = [one["id"] for one in response.get("undecided", ()) if f"with --{choice}" in one["reason"]]
        if undecided:
            await _release(world, [item for item in items if item.id in undecided], **options, choice=choice)
    for item in items:
        if item.id in response.get("outdated", ()):
            await _decide_outdated(world, item, response["warnings"])


async def _decide_outdated(world: World, item: Item, warnings: Sequence[str]) -> None:
    """The operator looks into the target only where esb asks for it."""
    is_asked = any(text.startswith(f"sending {item.id} ") and "Check the target" in text for text in warnings)
    written = [write.id for write in world.system.writes() if write.target in PLACES]
    if is_asked and not world.judge.has_newer(item.row, written):
        await _overwrite(world, item)
    else:
        await discard_item(world, item)


async def _overwrite(world: World, item: Item) -> None:
    world.judge.insisted.update(world.judge.with_fellows(item.row), item.joined_rows)
    await _release(world, [item], keep_newer=False)


async def _edit(world: World, item: Item) -> None:
    """A part of many rows cannot be edited. After its release the refused rows are held alone."""
    if (body := mend(item.body)) != item.body and not body.startswith("["):
        await world.post("/held/{kind}/edit", kind=item.kind, id=item.id, body=base64.b64encode(body.encode()).decode())


async def _replay(world: World, items: Sequence[Item], through: str) -> None:
    world.log += [f"  {item}" for item in items]
    unsure = [it for it in items if it.reason.startswith("outcome unknown") and through == "now"]
    moved = [Write(to, it.row) for it in unsure for to in PLACES if to != world.settings.to and f".{to}" in it.id]
    world.judge.allow_repeat(moved, "R16: the operator sends it to the other target, which does not know its id")
    world.judge.allow_repeat(_list_lost_mistakes(world, unsure), "R16: it corrects a value that may have arrived")
    await world.run_replay("/replays", kind=items[0].kind, ids=[item.id for item in items], through=through)


def _list_lost_mistakes(world: World, unsure: Sequence[Item]) -> list[Write]:
    """The mistyped quantities among these items that have not arrived, which the bus cannot know."""
    writes = [
        Write(to, item.row, int(qty))
        for item in unsure
        for qty in _MISTYPED_QTY.findall(item.body)
        for to in PLACES
        if f".{to}" in item.id
    ]
    return [write for write in writes if write not in world.system.writes()]


async def release(world: World) -> None:
    if items := await _choose(world):
        await _release(world, items)


async def edit(world: World) -> None:
    for item in (await _choose(world))[:1]:
        await _edit(world, item)
        await _release(world, [item])


async def insist(world: World) -> None:
    for item in (await _choose(world))[:1]:
        await _edit(world, item)
        await _overwrite(world, item)


async def replay(world: World) -> None:
    if items := await _choose(world):
        await _replay(world, items, world.random.choice(["now", "now", "sent"]))


async def redirect(world: World) -> None:
    """The route gets the other target. Later replays take dead letters there; waiting deliveries may follow at once."""
    old = world.settings.to
    await world.apply(world.settings._replace(to=next(name for name in PLACES if name != old)))
    if world.random.random() < 0.5:
        await world.post("/waiting/update", target=old)
    if world.random.random() < 0.5 and (dead := [item for item in await world.held() if item.kind == "dead"]):
        await _replay(world, dead, "now")


async def discard(world: World) -> None:
    for item in (await _choose(world))[:1]:
        world.judge.given_up.update(world.judge.with_fellows(item.row), item.joined_rows)
        await discard_item(world, item)


async def add_row(world: World) -> None:
    """The button "Add this row". The change of the table releases the messages that lacked the row."""
    known = _UNKNOWN_CODE.findall((world.folder / "lookups/plants.csv").read_text())
    codes = [code for item in await world.held() for code in _UNKNOWN_CODE.findall(item.body) if code not in known]
    if codes:
        edits = [{"op": "put", "cells": {"code": world.random.choice(codes), "plant": "Kiel"}}]
        draft = (await world.post("/tables/edit", table="plants.csv", edits=edits))["draft"]
        await world.post("/tables/apply", draft=draft["id"], revision=draft["revision"])


async def send_again(world: World) -> None:
    rows = await world.harness.bus.store.query(list_deliveries, state="delivered", limit=1000)
    if not (delivered := [row.id for row in rows if row.target in PLACES]):
        return
    request = {"id": world.random.choice(delivered), "through": world.random.choice(["now", "sent"])}
    with suppress(BadRequest):  # it was sent again already, or its route no longer makes it
        trial = await world.post("/send-again", dry=True, **request)
        if not any("newer value" in warning for warning in trial["warnings"]):
            ids = {id for output in trial["trial"]["outputs"] for id in find_ids(output["body"]["text"])}
            await world.post("/send-again", **request)
            world.judge.allow_repeat([Write("shop", id) for id in ids], "R13: a replay has a new id")


# Repairs by the sender


async def _find_correctable(world: World) -> list[Row]:
    """The held rows with bad data that their sender would correct."""
    rows = []
    for item in await world.held():
        row = world.judge.rows[item.row]
        # A sender who has sent a newer value of the key does not send the old one again.
        is_current = not world.judge.has_newer(row.id, world.judge.rows)
        if mend_row(row) != row and is_current:
            rows.append(row)
    return rows


def mend_row(row: Row) -> Row:
    return Row(*map(mend, row))


async def correct_row(world: World) -> None:
    """Only `once` tells esb that a row which comes alone corrects an earlier one."""
    if world.source.has_once and (rows := await _find_correctable(world)):
        await _send_correction(world, [mend_row(world.random.choice(rows))])


async def correct_file(world: World) -> None:
    """Where all targets overwrite, a file is the newest list, and corrects nothing. `send` brings such a list."""
    is_newest_list = world.target.overwrites and not (world.target.is_chain or world.source.has_once)
    if world.source.split and not is_newest_list and (rows := await _find_correctable(world)):
        chosen = world.random.choice(rows)
        file = max((sent for sent in world.sent if chosen in sent), key=len)
        # A stated limit: without `once`, only its good rows connect a file with a correction of another name.
        refused = {item.row for item in await world.held()} | world.judge.given_up
        if not world.source.has_once and all(mend_row(row) != row or row.id in refused for row in file):
            return
        latest = [world.judge.rows[row.id] for row in file]
        await _send_correction(world, [mend_row(row) if row in rows else row for row in latest])


async def _discard_for_correction(world: World, old: Item) -> None:
    if old.reason.startswith("outcome unknown"):
        writes = [Write(to, old.row) for to in PLACES if f".{to}" in old.id]
        world.judge.allow_repeat(writes, "R16: the operator sends a correction, although the row may have arrived")
    await discard_item(world, old)
    for message in await world.held():
        if old.id.startswith(f"{message.id}."):  # the discard of a request quarantines its message
            await discard_item(world, message)


async def _send_correction(world: World, rows: Sequence[Row]) -> None:
    """Sends the rows, and decides what esb leaves to the operator, as the manual of `split` says."""
    corrected = {row.id for row in rows if row != world.judge.rows[row.id]}
    before = await world.held()
    await world.send(rows)
    await world.settled()
    for item in await world.held():
        if item in before:
            continue
        is_doubt = item.reason.startswith(("possible duplicate", "conflict"))
        if is_doubt and item.row in corrected and "; bad rows of" not in item.reason:  # that warns of a release
            for old in before:
                if old.row == item.row:
                    await _discard_for_correction(world, old)
            await _release(world, [item])
        elif is_doubt or item.reason.startswith(("duplicate", "corrected by", "bad rows of")):
            await discard_item(world, item)
        elif item.reason.endswith("seems to correct it. Compare the two files"):
            assert item.row in {row.id for row in rows}, f"the later file does not have the row of {item}"
            await discard_item(world, item)


ACTIONS = {
    send: 5,
    send_bad_data: 6,
    begin_or_end_refusal: 1,
    begin_or_end_outage: 1,
    lose_response: 1,
    change_map: 1,
    kill: 2,
    release: 2,
    edit: 2,
    insist: 1,
    replay: 2,
    redirect: 1,
    discard: 1,
    add_row: 2,
    send_again: 1,
    correct_row: 2,
    correct_file: 2,
}
"""Each action with its usual weight."""


async def clear_up(world: World) -> None:
    """The end of the week: the systems work, and the operator repairs all that is held."""
    world.system.refuse("")
    if world.system.is_down:
        world.system.set_down(False)
    for target in (await world.get("/status"))["targets"]:
        if target["paused"]:  # after 20 refusals in a row
            await world.post("/resume", scope="target", name=target["name"])
    for _ in range(10):
        await world.wait(600)
        items = await world.held()
        if not items and await world.is_done() and not await world.held():
            return
        world.random.shuffle(items)
        for item in items:
            await _edit(world, item)
            await _release(world, [item])
            await world.check()
    raise AssertionError(f"no repair ends these items: {await world.held()}")
