"""A shortened number or `#N/A` in a message holds its row, if the route uses that column."""

import json

import pytest
from support import held_items
from support.workbooks import workbook

from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import release_held
from esb.engine.store.journal_chain import OperatorAction
from esb.message.values.faulty_cells import FaultyCell
from esb.testing.harness import open_harness

HELD = "SELECT uid, reason FROM message WHERE state = 'quarantined'"
SPLIT = '{ split = "rows" }'
MAPPED = f'{SPLIT}, {{ map = "line" }}'


def config(steps: str, read: str = "", ean: str = "body.ean") -> str:
    return f"""esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
file = "out"
name = "articles.jsonl"
append = true
[route.articles]
from = {{ file = "drop" }}
do = [{{ read = "csv"{read} }}, {steps}, {{ write = "json" }}]
to = ["out"]
""" + (f"[map.line]\nname = 'body.name'\nean = '{ean}'\n" if "map" in steps else "")


@pytest.mark.parametrize(
    ("text", "row", "state"),
    [
        (config(SPLIT, ', types = { ean = "int" }'), "nut,4.00638E+12,", "quarantined"),
        (config(MAPPED), "nut,#N/A,", "quarantined"),
        (config(MAPPED, ', columns = ["name", "ean", "note"]'), "nut,7,#N/A", "sent"),
        (config(MAPPED, ean="decimal(body.ean)"), "nut,1.5E+12,", "sent"),
        (config(SPLIT, ', null = "#N/A"'), "nut,#N/A,#4711 2.5E-06", "sent"),
        (config(f"""{SPLIT}, {{ keep = 'body.name != "nut"', reason = "sold" }}"""), "nut,#N/A,", "dropped"),
    ],
    ids=["integer", "error", "unused", "amount", "null", "dropped"],
)
async def test_only_a_row_whose_lost_cell_is_used_is_held(text, row, state, monkeypatch):
    monkeypatch.setattr(FaultyCell, "exists", False)
    async with open_harness(text) as harness:
        await harness.send("articles", ("name,ean,note\n" + "bolt,1,\n" * 25 + f"{row}\npin,2,\n").encode())
        await harness.settled()
        names = [json.loads(body)["name"] for body in harness.targets["out"].bodies]
        held = await harness.bus.store.query(lambda db: db.execute(HELD).fetchall())
    assert (len(names), "nut" in names) == (26 + (state == "sent"), state == "sent")
    assert ["has lost its value: ean" in reason for _, reason in held] == [True] * (state == "quarantined")
    assert not FaultyCell.exists


@pytest.mark.parametrize(("cure", "sent"), [("none", []), ("edit", ["7"]), ("type", [1.5e12])])
async def test_a_held_row_is_released_after_a_correction_or_with_the_advised_type(cure, sent):
    async with open_harness(config(SPLIT)) as harness:
        store = harness.bus.store
        await harness.send("articles", b"name,ean\nnut,1.5E+12\n")
        await harness.settled()
        if cure == "edit":
            [(uid, _)] = await store.query(lambda db: db.execute(HELD).fetchall())
            await held_items.edit(store, uid, b"name,ean\nnut,7\n", OperatorAction(what="edit"))
        elif cure == "type":
            await harness.apply_config(config(SPLIT, ', types = { ean = "decimal" }'))
        await release_held(create_control_bus(harness.bus), {"kind": "quarantine", "all": True, "reason": "test"})
        await harness.advance(3)
        assert [json.loads(body)["ean"] for body in harness.targets["out"].bodies] == sent


@pytest.mark.parametrize(("ean", "names"), [("body.ean", ["bolt", "nut"]), ("body.note", ["bolt"])])
async def test_the_error_cell_of_a_workbook_rejects_its_row_only_in_a_used_column(ean, names):
    book = workbook([["name", "ean", "note"], ["bolt", 1, "a"], ["nut", 2, "#N/A"]])
    async with open_harness(config(MAPPED, ean=ean).replace('read = "csv"', 'read = "xlsx"')) as harness:
        await harness.send("articles", book)
        await harness.settled()
        assert [json.loads(body)["name"] for body in harness.targets["out"].bodies] == names
