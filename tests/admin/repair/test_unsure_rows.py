"""A repair that cannot tell which corrected row replaces a stored one holds it, asks, or names it."""

import base64
import re
from pathlib import Path
from typing import Any

import pytest
from support.wrong_plant import CONFIG, Plant, open_plant

from esb.admin.control_bus import create_control_bus
from esb.admin.held.failed_deliveries import Planning, try_items
from esb.admin.repair.commands import command_of
from esb.features.replay.trials import Remarks, select_items

pytestmark = pytest.mark.slow

SORTED = '[4100, 4200, <<9999||4050>>].sort().transformList(i, x, {"pos": i + 1, "id": x})'
FILTERED = '[5, 0, 9]<<||.filter(x, x > 0)>>.map(x, {"id": x, "price": x<< * 100||>>})'
LONGER = '[5, 0, 9]<<.filter(x, x > 0)||>>.map(x, {"id": x, "price": x<< * 100||>>})'
PAGE = "/ui/held/dead/replay"


def build(rows: str, side: str, *, later: str = "", size: str = "") -> str:
    steps = f"""{{ set = {{ body = '{rows}' }} }}, {{ split = "body"{size} }}{later}"""
    text = CONFIG.replace('{ map = "order" }', steps).replace("keys =", "#")
    return re.sub(r"<<(?P<wrong>.*?)\|\|(?P<right>.*?)>>", lambda found: found[side], text)


async def refuse(plant: Plant, *answers: str) -> None:
    plant.harness.targets["erp"].answer(*answers, "ok")
    await plant.order(1)
    await plant.harness.advance(1)


async def read_remarks(plant: Plant, **request: Any) -> str:
    """The warnings that the command prints."""
    bus = plant.harness.bus
    control = create_control_bus(bus)
    items = await control.query(select_items, request, 100)
    remarks = Remarks()
    remarks.add(await try_items(control, Planning(bus.config, bus.registry, command=command_of(request)), items))
    return "\n".join(remarks.list_warnings())


async def await_end(plant: Plant, name: str) -> None:
    while (await plant.get(f"/replays/{name}"))["phase"] == "running":
        await plant.harness.advance(0.5)


async def count_held(plant: Plant) -> int:
    return sum(group["count"] for group in (await plant.get("/held/held"))["groups"])


async def test_a_row_that_only_its_place_pairs_stays_held(tmp_path: Path) -> None:
    """The same rows come of a table that was shifted by one row, and there the place is right."""
    async with open_plant(tmp_path, build(SORTED, "wrong")) as plant:
        await refuse(plant, "ok", "ok", "422")
        await plant.apply(build(SORTED, "right"))
        assert "is left out" in await read_remarks(plant, kind="dead")
        await plant.replay(kind="dead", all=True)
        assert await plant.taken(field="id") == [4100, 4200]
        assert await count_held(plant) == 1


@pytest.mark.parametrize(("pair_by", "sent"), [("fields", 4050), ("place", 4200)])
async def test_the_page_asks_which_row_replaces_a_held_one(tmp_path: Path, pair_by: str, sent: int) -> None:
    async with open_plant(tmp_path, build(SORTED, "wrong")) as plant:
        await refuse(plant, "ok", "ok", "422")
        await plant.apply(build(SORTED, "right"))
        page = await plant.get(PAGE)
        assert "Which corrected rows replace the held ones?" in page
        assert "Nothing would go out" in page
        assert f"pair_by={pair_by}" in page
        assert str(sent) in await plant.get(f"{PAGE}?pair_by={pair_by}", "paula")
        await plant.post(PAGE, route="orders", name="a", through="now-or-edited")
        await await_end(plant, "a")
        assert "needs a reason" in await plant.post(
            PAGE, route="orders", name="b", through="now-or-edited", pair_by=pair_by
        )
        assert await plant.taken(field="id") == [4100, 4200]
        await plant.post(PAGE, route="orders", name="c", through="now-or-edited", pair_by=pair_by, reason="compared")
        await await_end(plant, "c")
        assert await plant.taken(field="id") == [4100, 4200, sent]


async def test_a_dropped_row_stays_held_until_it_is_sent_as_stored(tmp_path: Path) -> None:
    async with open_plant(tmp_path, build(FILTERED, "wrong")) as plant:
        await refuse(plant, "422", "422", "422")
        await plant.apply(build(FILTERED, "right"))
        await plant.replay(kind="dead", all=True)
        assert await plant.taken(field="price") == [5, 9]
        page = await plant.get(PAGE, "paula")
        assert "no longer has this row" in page
        assert "same content" not in page.lower()
        (warning,) = (await plant.post("/held/held/release", all=True))["warnings"]
        assert "no longer makes" in warning
        assert await plant.taken(field="price") == [5, 9, 0]


@pytest.mark.parametrize("way", ["update", "process again"])
async def test_a_part_with_a_dropped_row_is_parked_and_stays_so(tmp_path: Path, way: str) -> None:
    appending = 'file = "out"\nname = "rows.jsonl"\nappend = true'
    wrong, right = (
        build(FILTERED, side, size=", size = 3").replace('memory = "erp"', appending) for side in ("wrong", "right")
    )
    async with open_plant(tmp_path, wrong, 1) as plant:
        await plant.apply(right)
        await (plant.update() if way == "update" else plant.replay("/process-again", route="orders"))
        await plant.resume()
        await plant.replay("/process-again", route="orders")
        await plant.replay(kind="held", all=True)
        assert not list(tmp_path.glob("out/*.jsonl"))
        assert await count_held(plant) == 1


async def test_further_rows_hold_the_others(tmp_path: Path) -> None:
    async with open_plant(tmp_path, build(LONGER, "wrong"), 1) as plant:
        await plant.apply(build(LONGER, "right"))
        assert await plant.update() == {"unclear": 2}


async def test_a_route_without_its_split_parks_no_row(tmp_path: Path) -> None:
    async with open_plant(tmp_path, build(FILTERED, "wrong"), 1) as plant:
        await plant.apply(CONFIG)
        assert await plant.update() == {"untried": 3}


async def test_the_rows_of_a_message_that_fails_now_stay_held(tmp_path: Path) -> None:
    rows = '[{"price": <<500||body.lacking>>}]'
    async with open_plant(tmp_path, build(rows, "wrong")) as plant:
        await refuse(plant, "422")
        await plant.apply(build(rows, "right"))
        await plant.replay(kind="dead", all=True)
        assert await plant.taken(field="price") == []


async def test_a_quarantined_row_does_not_pass_with_old_values(tmp_path: Path) -> None:
    later = """, { set = { "body.plant" = '<<body.id == 5 ? body.lacking : 1||1>>' } }"""
    async with open_plant(tmp_path, build(FILTERED, "wrong", later=later)) as plant:
        await refuse(plant)
        await plant.apply(build(FILTERED, "right", later=later))
        assert "earlier steps" in await read_remarks(plant, kind="held")
        await plant.replay(kind="held", all=True)
        assert await plant.taken(field="price") == [0, 900]


async def test_documents_that_have_swapped_their_places_are_paired_by_their_fields(tmp_path: Path) -> None:
    def document(fields: str) -> str:
        return f"""{{ target = "erp", do = [{{ set = {{ body = '{{{fields}}}' }} }}, {{ write = "json" }}] }}"""

    def configure(*documents: str) -> str:
        return CONFIG.replace(', { map = "order" }, { write = "json" }', "").replace(
            '["erp"]', f"[{', '.join(map(document, documents))}]"
        )

    async with open_plant(tmp_path, configure('"id": "order", "n": 1', '"id": "invoice", "n": 2')) as plant:
        await refuse(plant, "ok", "422")
        await plant.apply(configure('"id": "invoice", "n": 30', '"id": "order", "n": 40'))
        await plant.replay(kind="dead", all=True)
        assert await plant.taken(field="id") == ["order", "invoice"]
        assert await plant.taken(field="n") == [1, 30]


async def test_hints_say_that_a_replay_replaces_a_correction_by_hand(tmp_path: Path) -> None:
    async with open_plant(tmp_path) as plant:
        await refuse(plant, "422", "422")
        (item,) = (await plant.get("/held/dead"))["deliveries"]
        assert "by hand" not in (await plant.get("/held/dead/show"))["next"]
        await plant.post("/held/dead/edit", "ada", id=item["id"], body=base64.b64encode(b'{"plant":"C3"}').decode())
        await plant.replay(kind="dead", all=True, through="sent")
        assert "replaces a correction by hand) esb held replay" in (await plant.get("/held/dead/show"))["next"]
        assert "replaces a correction by hand" in (await plant.get(f"/trace/{item['id'][:36]}"))["next"]
        assert "only --through now-or-edited keeps it" in await read_remarks(plant, kind="dead")
        assert not await read_remarks(plant, kind="dead", through="now-or-edited")
        await plant.replay(kind="dead", all=True, through="sent")
        (warning,) = (await plant.post("/send-again", id=item["id"], dry=True))["warnings"]
        assert "only --through sent keeps it" in warning
