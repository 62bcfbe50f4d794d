"""A new row of a table does not release a file whose correction has arrived."""

import asyncio

import pytest
from support.command_bus import CommandBus
from support.table_bus import open_table_bus
from support.users import USERS, user_section
from support.waiting import until

from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import find_endpoint
from esb.admin.held.dead_letter_commands import release_held, show_held
from esb.admin.messages.past_configs import running_replanner
from esb.dry_run.differences import PlanComparison
from esb.dry_run.replan import ReplanResult
from esb.engine.store.records import NewDelivery
from esb.features.replay.handlers import preview_replay

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
bus.admin = "127.0.0.1:1"
defaults.owner = "ops"
[lookup.plants]
csv = "plants.csv"
key = "code"
value = "plant"
encoding = "windows-1252"
editors = ["edda"]
[map.order]
no = "item.no"
id = "message.id"
plant = 'lookup("plants", item.code)'
[target.erp]
memory = "erp"
[route.orders]
from = { file = "in" }
do = [{ read = "csv" }, { map = "order", each = "body.rows" }, { split = "body" }, { write = "json" }]
to = ["erp"]
""" + "".join([USERS, user_section("edda", "editor")])
WHOLE = CONFIG.replace('{ split = "body" }, ', "")
HANDED_OVER = CONFIG.replace("do = [", 'to = ["route:next"]\n[route.next]\nfrom = { route = true }\ndo = [')
STREAMED = WHOLE.replace("item.", "body.").replace(
    '{ map = "order", each = "body.rows" }', '{ split = "rows", max_bad = "any" }, { map = "order" }'
)
MONDAY = "1,B 2,X 3,B"
CORRECTED = "1,B 2,K 3,B"
ALL = {"kind": "held", "all": True}


async def send(tables, rows, path="in/day.csv"):
    text = "\n".join(["no,code", *rows.split(), ""])
    await tables.harness.send("orders", text, about={"path": path, "name": path.split("/")[1], "size": len(text)})
    await tables.harness.settled()


@pytest.mark.parametrize("text", [CONFIG, WHOLE, HANDED_OVER, STREAMED], ids=["split", "whole", "handed", "streamed"])
async def test_a_corrected_file_stays_held_and_its_release_warns(tmp_path, text):
    async with open_table_bus(tmp_path, text) as tables:
        await send(tables, MONDAY)
        await send(tables, CORRECTED)
        applied = await tables.change(code="X", plant="Xanten", size="1")
        control = create_control_bus(tables.bus)
        (held,) = (await show_held(control, ALL))["letters"]
        assert "seems to correct it" in held["corrected"]
        assert "'day.csv' seems to correct it" in held["reason"]
        assert "discard" not in f"{applied} {held['reason']} {held['next']}"
        assert f"not released: {held['corrected']}" in str(applied)
        assert (await preview_replay(control, ALL))["repeats"] == [held["corrected"]]
        assert (await find_endpoint("GET", "/process-again").run(control, {"route": "orders"}))["ready"] == 0
        released = await release_held(control, ALL)
        assert (released["released"], released["warnings"]) == (1, [held["corrected"]])


@pytest.mark.parametrize(
    ("rows", "path"), [("4,B 5,K 6,B", "in/day.csv"), ("1,B 5,K 6,B", "in/day.csv"), (CORRECTED, "other/day.csv")]
)
async def test_another_file_of_the_same_name_does_not_hold_it(tmp_path, rows, path):
    async with open_table_bus(tmp_path, CONFIG) as tables:
        await send(tables, MONDAY)
        await send(tables, rows, path)
        await tables.change(code="X", plant="Xanten", size="1")
        await tables.harness.settled()
        assert len(tables.sent()) == 6


@pytest.mark.parametrize("text", [WHOLE, STREAMED.replace(', max_bad = "any"', "")], ids=["whole", "row"])
async def test_a_file_of_another_name_holds_too(tmp_path, text):
    async with open_table_bus(tmp_path, text) as tables:
        await send(tables, MONDAY, "in/north.csv")
        await send(tables, CORRECTED, "in/south.csv")
        applied = str(await tables.change(code="X", plant="Xanten", size="1"))
        await tables.harness.settled()
        assert "seems to correct it" in applied
        assert "discard" not in applied
        assert "not released" in applied
        assert b"Xanten" not in b"".join(tables.harness.targets["erp"].bodies)


async def test_a_corrected_row_stays_held_and_a_release_of_duplicates_warns(tmp_path):
    async with open_table_bus(tmp_path, STREAMED.replace(', max_bad = "any"', "")) as tables:
        await send(tables, MONDAY)
        await send(tables, CORRECTED)
        assert "a later file seems to correct it" in str(await tables.change(code="X", plant="Xanten", size="1"))
        await tables.harness.settled()
        assert len(tables.sent()) == 3
        letters = (await show_held(create_control_bus(tables.bus), ALL))["letters"]
        assert {item["hold"] for item in letters} == {"seems-corrected", "seems-duplicate"}
        released = await release_held(create_control_bus(tables.bus), ALL)
        assert released["warnings"][1:] == ["items that were held as duplicates, and arrive twice: 2"]


async def test_a_preview_pairs_each_row_with_itself_behind_a_row_that_passes_now(tmp_path):
    def plan(*rows):
        deliveries = (NewDelivery(target="erp"),)
        parts = [ReplanResult("orders", "open", uid=row[0], body=row.encode(), deliveries=deliveries) for row in rows]
        return ReplanResult("orders", "split", inner=tuple(parts))

    async with open_table_bus(tmp_path, CONFIG) as tables:
        side = running_replanner(tables.bus)
        _, targets = PlanComparison(side, side).compare(plan("1", "3"), plan("10", "20", "30"))
    assert [(old.body, new.body) for old, new in targets["erp"].pairs] == [(b"1", b"10"), (b"3", b"30")]


@pytest.mark.parametrize(
    "text",
    [
        CONFIG.replace('split = "body"', 'split = "body", once = "{body.no}"'),
        CONFIG.replace('memory = "erp"', 'http = "PUT http://127.0.0.1:9/orders/{body.no}"'),
    ],
    ids=["once", "overwrites"],
)
async def test_a_similar_file_is_released_where_no_row_can_arrive_twice(tmp_path, text):
    async with open_table_bus(tmp_path, text) as tables:
        await send(tables, MONDAY)
        await send(tables, "1,B 4,K 3,B")
        await tables.change(code="X", plant="Xanten", size="1")
        await tables.harness.settled()
        assert sorted(tables.sent()) == ["Bonn", "Bonn", "Köln", "Xanten"]


@pytest.mark.parametrize(("seconds", "rows"), [(30, 3), (90, 6)])
async def test_the_next_list_after_a_short_once_for_is_no_correction(tmp_path, seconds, rows):
    async with open_table_bus(tmp_path, CONFIG.replace("do = [", 'once_for = "1m"\ndo = [')) as tables:
        await send(tables, MONDAY)
        await tables.harness.advance(seconds)
        await send(tables, CORRECTED)
        await tables.change(code="X", plant="Xanten", size="1")
        await tables.harness.settled()
        assert len(tables.sent()) == rows


async def test_a_corrected_file_stays_held_when_once_has_forgotten_its_rows(tmp_path):
    text = CONFIG.replace('split = "body"', 'split = "body", once = "{body.no}"')
    async with open_table_bus(tmp_path, text.replace("do = [", 'once_for = "1m"\ndo = [')) as tables:
        await send(tables, MONDAY)
        await send(tables, CORRECTED)
        await tables.harness.advance(90)
        applied = await tables.change(code="X", plant="Xanten", size="1")
        await tables.harness.settled()
        assert len(tables.sent()) == 3
        assert "seems to correct it" in str(applied)


async def test_a_later_file_that_cannot_be_compared_is_named_and_holds(tmp_path):
    text = CONFIG.replace("do = [", 'retain.body = "1m"\ndo = [')
    async with open_table_bus(tmp_path, text) as tables:
        await send(tables, MONDAY)
        await send(tables, CORRECTED)
        for _ in range(2):  # the parts go first
            tables.harness.clock.advance(3700)
            await tables.bus.store.maintenance.run({"orders": tables.bus.config.routes["orders"].retain})
        (warning,) = (await preview_replay(create_control_bus(tables.bus), ALL))["repeats"]
        assert "can no longer be compared" in warning
        applied = str(await tables.change(code="X", plant="Xanten", size="1"))
        assert warning in applied
        assert "not released" in applied
        await tables.harness.settled()
        assert len(tables.sent()) == 3


@pytest.mark.parametrize(
    "text", [WHOLE, STREAMED, STREAMED.replace(', max_bad = "any"', "")], ids=["whole", "streamed", "row"]
)
@pytest.mark.parametrize(("later", "count"), [("1,K", 1), ("2,K", 2)])
async def test_a_file_of_one_row_stays_held_only_after_its_correction(tmp_path, text, later, count):
    async with open_table_bus(tmp_path, text) as tables:
        await send(tables, "1,X")
        await send(tables, later)
        applied = await tables.change(code="X", plant="Xanten", size="1")
        assert ("seems to correct it" in str(applied)) == (count == 1)
        await tables.harness.settled()
        assert len(tables.harness.targets["erp"].bodies) == count


DOCUMENTS = """esb = 2
defaults.owner = "ops@example.org"
target.erp.memory = "erp"
[route.orders]
from = { file = "in", settled = "0s" }
do = [{ read = "json" }]
cases = [{ when = "body.code == 'B'", to = ["erp"] }]
"""


def test_the_diff_of_a_replay_warns_of_a_corrected_document(tmp_path):
    (tmp_path / "in").mkdir()
    for number, code in enumerate("XB"):
        (tmp_path / "in" / f"{number}.json").write_text(f'{{"no": 1, "code": "{code}", "lines": [1, 2]}}')
    bus = CommandBus(tmp_path, DOCUMENTS)
    with bus.running():
        asyncio.run(until(lambda: bus.json("status")["targets"][0]["delivered"] == 1))
        [warning] = bus.json("held", "replay", "--all", "--through", "now", "--diff")["warnings"]
    assert "seems to correct it" in warning
