"""Each command that repairs runs the earlier steps again, and a repair can be repaired."""

import base64
import json
from pathlib import Path
from typing import Any

import pytest
from support.wrong_plant import CONFIG, MENDED, Plant, open_plant

from esb.admin.control_bus import create_control_bus
from esb.admin.held.failed_deliveries import Planning, try_items
from esb.admin.repair.commands import KEEPING_EDITS
from esb.admin.store.replay import Selected
from esb.dry_run.replan import Replanner
from esb.features.replay.trials import Remarks

pytestmark = pytest.mark.slow

ROWS = """{ set = { "body.rows" = '[1, 2, 3].map(n, {"id": n, "plant": body.plant})' } }, { split = "body.rows" }"""
CARRY = """{ split = "body.rows", carry = { plant = "'WRONG'" } }, { set = { "body.plant" = "parent.plant" } }"""
WRONG_ROWS = """{ set = { "body.rows" = '[{"plant": "WRONG"}]' } }, """
SPLITTING = CONFIG.replace('{ map = "order" }', '{ map = "order" }, ' + ROWS)
PUBLISHING = CONFIG.replace('["erp"]', '["topic:sold"]\n[route.out]\nfrom = { topic = "sold" }\nto = ["erp"]')
REPAIRS: dict[str, dict[str, Any]] = {
    "dead replay": {"kind": "dead", "all": True},
    "replay": {"kind": "delivered", "all": True},
    "changed": {"kind": "delivered", "all": True, "changed": True},
    "process again": {"path": "/process-again", "route": "orders"},
}


async def refuse(plant: Plant, body: object, *answers: str) -> str:
    plant.harness.targets["erp"].answer(*answers or ["422"], "ok")
    sent = await plant.harness.send("orders", json.dumps(body))
    await plant.harness.advance(1)
    return sent.id


@pytest.mark.parametrize(
    ("way", "is_discarded"),
    [("dead replay", False), ("process again", False), ("process again", True), ("changed", True), ("replay", True)],
)
async def test_a_refused_repair_is_repaired(tmp_path: Path, way: str, is_discarded: bool) -> None:
    async with open_plant(tmp_path) as plant:
        await refuse(plant, {"id": 1}, "ok", "422")
        await plant.apply(CONFIG.replace("WRONG", "TYPO"))
        assert (await plant.replay(**REPAIRS["process again"]))["phase"] == "failed"
        if is_discarded:
            assert "error" not in await plant.post("/held/dead/discard", "ada", all=True, reason="a typo")
            assert (await plant.get("/process-again?route=orders"))["ready"] == 0
        await plant.apply()
        await plant.replay(**REPAIRS[way])
        assert await plant.taken() == ["WRONG", "A1"]


@pytest.mark.parametrize("way", ["update", *REPAIRS])
async def test_a_run_splits_a_file_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, way: str) -> None:
    planned = []
    plan = Replanner.plan

    def count(self: Replanner, row: Any, *arguments: Any) -> Any:
        planned.append(row.made)
        return plan(self, row, *arguments)

    monkeypatch.setattr("esb.admin.repair.inputs.CHUNK_ROWS", 2)
    monkeypatch.setattr("esb.admin.changes.waiting_update.REQUEST_ROWS", 1)
    async with open_plant(tmp_path, SPLITTING) as plant:
        if way == "update":
            await plant.pause()
        await refuse(plant, {"id": 1}, *["422" if way == "dead replay" else "ok"] * 3)
        await plant.apply(SPLITTING.replace("WRONG", "A1"))
        monkeypatch.setattr(Replanner, "plan", count)
        if way == "update":
            report = await plant.post("/waiting/update", target="erp")
            while report["after"]:
                report = await plant.post("/waiting/update", target="erp", after=report["after"])
        else:
            await plant.replay(**REPAIRS[way])
        assert planned.count("source") == (2 if way == "process again" else 1)  # which first looks for its causes
        await plant.resume()
        assert (await plant.taken())[-3:] == ["A1"] * 3


@pytest.mark.parametrize("steps", [CARRY, WRONG_ROWS + '{ split = "body.rows" }'], ids=["carry", "removed step"])
async def test_a_route_that_only_splits_corrects_its_rows(tmp_path: Path, steps: str) -> None:
    config = CONFIG.replace('{ map = "order" }', steps)
    async with open_plant(tmp_path, config) as plant:
        await refuse(plant, {"id": 1, "rows": [{"id": 1, "plant": "A1"}]})
        await plant.apply(config.replace(WRONG_ROWS, "").replace("WRONG", "A1"))
        await plant.replay(**REPAIRS["dead replay"])
        assert await plant.taken() == ["A1"]


@pytest.mark.parametrize(("rows", "last"), [("[3, 1, 2]", 1), ("[2, 3, 4]", 4)])
async def test_a_row_never_gets_the_content_of_another_one(tmp_path: Path, rows: str, last: int) -> None:
    async with open_plant(tmp_path, SPLITTING) as plant:
        await refuse(plant, {"id": 1})
        await plant.apply(SPLITTING.replace("[1, 2, 3]", rows).replace("WRONG", "A1"))
        await plant.replay(**REPAIRS["dead replay"])
        assert await plant.taken(field="id") == [2, 3, last]
        assert await plant.taken() == ["WRONG", "WRONG", "A1"]


async def test_a_refused_row_stays_held_if_its_file_has_more_rows_now(tmp_path: Path) -> None:
    async with open_plant(tmp_path, SPLITTING) as plant:
        await refuse(plant, {"id": 1})
        await plant.apply(SPLITTING.replace("[1, 2, 3]", "[0, 1, 2, 3]").replace("WRONG", "A1"))
        assert (await plant.replay(**REPAIRS["dead replay"]))["skipped"] == 1
        assert await plant.taken(field="id") == [2, 3]


@pytest.mark.parametrize("order", ["0, 1", "1, 0"])
@pytest.mark.parametrize(
    ("codec", "path", "body"),
    [("csv", "body.rows", "id\n1\n2\n"), ("xml", "body.a.b", "<a><b><id>1</id></b><b><id>2</id></b></a>")],
)
async def test_rows_are_matched_in_any_format(tmp_path: Path, codec: str, path: str, body: str, order: str) -> None:
    rows = f'[0, 1].map(n, {{"id": {path}[n].id, "plant": "WRONG"}})'
    steps = f"""{{ read = "{codec}" }}, {{ set = {{ body = '{rows}' }} }}, {{ split = "body" }}"""
    config = CONFIG.replace('{ read = "json" }, { map = "order" }', steps).replace("keys =", "#")
    async with open_plant(tmp_path, config) as plant:
        plant.harness.targets["erp"].answer("422", "ok")
        await plant.harness.send("orders", body)
        await plant.harness.advance(1)
        await plant.apply(config.replace("WRONG", "A1").replace("0, 1", order))
        await plant.replay(**REPAIRS["dead replay"])
        assert await plant.taken(field="id") == ["2", "1"]
        assert await plant.taken() == ["WRONG", "A1"]


@pytest.mark.parametrize("rows", [[1, 2], [3, 1, 2]], ids=["fewer rows", "moved rows"])
async def test_changed_corrects_a_later_step_of_the_rows_that_remain(tmp_path: Path, rows: list[int]) -> None:
    config = SPLITTING.replace('{ write = "json" }', '{ set = { "body.price" = "body.id * 10" } }, { write = "json" }')
    async with open_plant(tmp_path, config) as plant:
        await plant.order(1)
        await plant.apply(config.replace("[1, 2, 3]", str(rows)).replace("* 10", "* 100"))
        assert (await plant.replay(**REPAIRS["changed"]))["skipped"] == 3 - len(rows)
        assert await plant.taken(field="price") == [10, 20, 30, *(100 * row for row in sorted(rows))]


async def test_changed_does_not_fall_back_to_an_input_that_it_has_corrected(tmp_path: Path) -> None:
    async with open_plant(tmp_path, SPLITTING) as plant:
        await plant.order(1)
        await plant.apply(SPLITTING.replace("WRONG", "A1"))
        await plant.replay(**REPAIRS["changed"])
        await plant.apply(SPLITTING.replace("WRONG", "A1").replace("[1, 2, 3]", "[1]"))
        await plant.replay(**REPAIRS["changed"])
        assert await plant.taken() == ["WRONG"] * 3 + ["A1"] * 3


async def test_an_update_does_not_fall_back_to_an_input_that_it_has_corrected(tmp_path: Path) -> None:
    async with open_plant(tmp_path, SPLITTING, 1) as plant:
        await plant.apply(SPLITTING.replace("WRONG", "A1"))
        assert await plant.update() == {"changes": 3}
        await plant.apply(SPLITTING.replace("WRONG", "A1").replace("[1, 2, 3]", "[1]"))
        assert await plant.update() == {"unwanted": 2}
        await plant.resume()
        assert await plant.taken() == ["A1"]


@pytest.mark.parametrize(("through", "first"), [("now", "A1"), (KEEPING_EDITS, "C3")])
async def test_trying_again_keeps_an_edit(tmp_path: Path, through: str, first: str) -> None:
    async with open_plant(tmp_path) as plant:
        uid = await refuse(plant, {"id": 1}, "422", "422")
        await plant.order(2)
        await plant.post("/held/dead/edit", "ada", id=f"{uid}.erp", body=base64.b64encode(b'{"plant":"C3"}').decode())
        await plant.apply(CONFIG.replace('["erp"]', '["wms"]'))
        preview = await plant.get(f"/held/dead/preview?through={KEEPING_EDITS}")
        assert preview["counts"] == {"untried": 1, "elsewhere": 1}
        await plant.apply(MENDED)
        await plant.replay(**REPAIRS["dead replay"], through=through)
        assert await plant.taken() == [first, "A1"]


@pytest.mark.parametrize("config", [SPLITTING, PUBLISHING], ids=["split", "topic"])
async def test_a_preview_hides_the_values_of_the_origin(tmp_path: Path, config: str) -> None:
    async with open_plant(tmp_path, config) as plant:
        await refuse(plant, {"id": 1, "iban": "DE02120300000000202051"})
        await plant.apply(config.replace("'WRONG'", "body.iban"))
        preview = await plant.get("/held/dead/preview", "paula")
        assert preview["counts"] == {"changes": 1}
        assert "WRONG" in str(preview)
        assert "DE0212" not in str(preview)


async def test_a_dead_replay_names_the_delivery_that_it_does_not_add(tmp_path: Path) -> None:
    async with open_plant(tmp_path) as plant:
        await refuse(plant, {"id": 1})
        await plant.apply(CONFIG.replace('["erp"]', '["erp", "wms"]'))
        bus = plant.harness.bus
        remarks = Remarks()
        remarks.add(await try_items(create_control_bus(bus), Planning(bus.config, bus.registry), [Selected(1)]))
        assert "missing at wms" in str(remarks.list_warnings())


async def edit(plant: Plant, uid: str, value: str) -> None:
    body = base64.b64encode(json.dumps({"plant": value}).encode()).decode()
    assert "error" not in await plant.post("/held/dead/edit", "ada", id=f"{uid}.erp", body=body)


@pytest.mark.parametrize("last", ["A1", "D4"])
async def test_an_edit_ends_when_a_replay_replaces_it(tmp_path: Path, last: str) -> None:
    async with open_plant(tmp_path) as plant:
        uid = await refuse(plant, {"id": 1}, "422", "422")
        await edit(plant, uid, "C3")
        await plant.replay(**REPAIRS["dead replay"])
        if last == "D4":
            await edit(plant, uid, last)
        await plant.apply()
        await plant.replay(**REPAIRS["dead replay"], through=KEEPING_EDITS)
        assert await plant.taken() == [last]


async def test_an_edit_stays_one_when_it_is_repeated(tmp_path: Path) -> None:
    async with open_plant(tmp_path) as plant:
        await edit(plant, await refuse(plant, {"id": 1}), "C3")
        await plant.replay(**REPAIRS["dead replay"], through="sent")
        await plant.replay(**REPAIRS["replay"], through="sent")
        await plant.apply()
        await plant.replay(**REPAIRS["changed"])
        assert await plant.taken() == ["C3", "C3"]


async def test_a_renamed_topic_parks_nothing(tmp_path: Path) -> None:
    async with open_plant(tmp_path, PUBLISHING, 1) as plant:
        await plant.harness.advance(1)
        await plant.apply(PUBLISHING.replace("sold", "ordered"))
        await plant.update()
        await plant.resume()
        assert await plant.taken(field="id") == [1]


async def test_an_update_names_a_new_way_to_its_target_and_parks_nothing(tmp_path: Path) -> None:
    further = '["erp", "route:notes"]\n[route.notes]\nfrom = { route = true }\nto = ["erp"]'
    async with open_plant(tmp_path, CONFIG, 1) as plant:
        await plant.apply(MENDED.replace('["erp"]', further))
        assert await plant.update() == {"changes": 1, "missing": 1}


@pytest.mark.parametrize("change", [("/{body.id}", ""), ("#", "")], ids=["placeholder", "response"])
async def test_changed_sees_more_than_the_body(tmp_path: Path, change: tuple[str, str]) -> None:
    config = CONFIG.replace('memory = "erp"', 'http = "POST http://127.0.0.1:9/orders/{body.id}"')
    config = config.replace('["erp"]', '[{ target = "erp" }]')
    mended = config.replace(*change)
    if mended == config:
        mended = config.replace('target = "erp"', 'target = "erp", response = "route:back"')
        mended += '[route.back]\nfrom = { route = true }\nto = ["wms"]\n'
    async with open_plant(tmp_path, config) as plant:
        await plant.order(1)
        await plant.apply(mended)
        for _ in range(2):
            await plant.replay(**REPAIRS["changed"], target="erp")
        assert await plant.taken(field="id") == [1, 1]


async def test_earlier_steps_give_the_same_time_and_ids_again(tmp_path: Path) -> None:
    config = SPLITTING.replace('"id": n,', '"id": uuid(n), "at": string(now),')
    async with open_plant(tmp_path, config, 1) as plant:
        await plant.harness.advance(5)
        await plant.apply(config.replace("B2", "B3"))
        assert await plant.update() == {}


async def test_an_update_corrects_the_headers_of_an_event(tmp_path: Path) -> None:
    config = PUBLISHING.replace('{ map = "order" }', """{ set = { "header.plant" = "'WRONG'" } }""")
    config += 'do = [{ read = "json" }, { set = { "body.plant" = "header.plant" } }, { write = "json" }]\n'
    async with open_plant(tmp_path, config, 1) as plant:
        await plant.harness.advance(1)
        await plant.apply(config.replace("WRONG", "A1"))
        await plant.update()
        await plant.resume()
        assert await plant.taken() == ["A1"]


@pytest.mark.parametrize("answers", [(), ("422",)], ids=["delivered", "one is held"])
async def test_rows_that_swap_their_values_are_left_out(tmp_path: Path, answers: tuple[str, ...]) -> None:
    config = SPLITTING.replace("[1, 2, 3]", "[1, 2]").replace('"id": n,', '"id": n, "amount": 2 * n - 3,')
    async with open_plant(tmp_path, config) as plant:
        plant.harness.targets["erp"].answer(*answers)
        await plant.order(1)
        before = await plant.taken(field="amount")
        await plant.apply(config.replace("2 * n - 3", "3 - 2 * n"))
        assert (await plant.replay(**REPAIRS["changed"]))["skipped"] == len(before)
        assert await plant.taken(field="amount") == before


@pytest.mark.parametrize(("to", "source"), [("route:out", "route = true"), ("topic:sold", 'topic = "sold"')])
async def test_sorting_and_numbering_loses_no_row_that_a_later_route_holds(
    tmp_path: Path, to: str, source: str
) -> None:
    config = SPLITTING.replace("[1, 2, 3]", "[1, 2]").replace('"id": n,', '"id": n, "sku": n == 1 ? "B" : "A",')
    config = config.replace('["erp"]', f'["{to}"]\n[route.out]\nfrom = {{ {source} }}\nto = ["erp"]')
    async with open_plant(tmp_path, config) as plant:
        await refuse(plant, {"id": 1})
        await plant.apply(config.replace('"B" : "A"', '"A" : "B"'))
        await plant.replay(**REPAIRS["dead replay"])
        assert await plant.taken(field="sku") == ["A"]
        assert len((await plant.get("/held/dead"))["deliveries"]) == 1
