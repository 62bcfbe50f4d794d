"""Two people change a table with conditions at once: Combine, uploads, Undo, and edits of older rows."""

from base64 import b64encode

import pytest
from support.table_bus import open_table_bus
from support.table_depots import CONFIG

from esb.admin.changes.applying import reload

pytestmark = pytest.mark.slow
DAY_S = 86400
TABLE = "depots.csv"
ROWS = "country,postcode,kg,to,note\nDE,01000-09999,> 30,leipzig,\nFR,69000-69999,<= 30,lyon,\nDE,,,hamburg,\n"


@pytest.fixture
async def tables(tmp_path):
    async with open_table_bus(tmp_path, CONFIG, {f"lookups/{TABLE}": ROWS.encode()}) as opened:
        yield opened


def set_cells(row, **cells):
    return {"op": "set", "row": row, "cells": cells}


async def edit(tables, *edits, **more):
    return (await tables.post("/edit", table=TABLE, edits=edits, **more))["draft"]


async def apply(tables, *edits):
    return (await tables.act("/apply", await edit(tables, *edits), "ada"))["change"]


async def undo(tables, change, **part):
    return (await tables.post("/undo", table=TABLE, change=change, **part))["draft"]


async def read_version(tables):
    return (await tables.get("/rows", table=TABLE))["table"]["version"]


async def list_rows(tables, draft):
    return [",".join(row["cells"]) for row in (await tables.get("/rows", table=TABLE, draft=draft["id"]))["rows"]]


async def list_clashes(tables, draft):
    conflicts = (await tables.get("/review", draft=draft["id"]))["conflicts"]
    clashes = [clash for conflict in conflicts if conflict["blocks"] for clash in conflict["clashes"]]
    return [(clash["column"], clash["draft"], clash["other"]) for clash in clashes]


async def test_edits_of_an_older_version_are_combined_or_clash(tables):
    version = await read_version(tables)
    await apply(tables, set_cells(2, kg="<= 40"))
    noted = await edit(tables, set_cells(2, note="south"), version=version)
    await tables.act("/apply", noted, status=409)
    noted = (await tables.act("/merge", noted))["draft"]
    assert (await list_rows(tables, noted))[1:] == ["FR,69000-69999,<= 40,lyon,south", "DE,,,hamburg,"]
    removal = await edit(tables, {"op": "remove", "row": 2}, version=version)
    assert await list_clashes(tables, removal) == [("", "(removed)", "FR, 69000-69999, <= 40, lyon")]

    against = (await tables.get("/review", draft=removal["id"]))["against"]
    await tables.act("/apply", noted)
    await tables.act("/merge", removal, status=409, prefer="draft", against=against)
    against = (await tables.get("/review", draft=removal["id"]))["against"]
    removal = (await tables.act("/merge", removal, prefer="draft", against=against))["draft"]
    assert await list_rows(tables, removal) == ["DE,01000-09999,> 30,leipzig,", "DE,,,hamburg,"]


async def test_edits_of_a_version_that_a_deployment_has_replaced_are_taken(tables, tmp_path):
    version = await read_version(tables)
    (tmp_path / "lookups" / TABLE).write_text(ROWS.replace("<= 30", "<= 40"))
    await reload(tables.bus)
    draft = await edit(tables, set_cells(2, kg="<= 20"), version=version)
    assert await list_clashes(tables, draft) == [("kg", "<= 20", "<= 40")]


async def test_an_upload_from_a_page_that_was_opened_earlier_is_merged_or_clashes(tables):
    version = await read_version(tables)
    limited = await edit(tables, set_cells(2, kg="<= 20"))
    workbook = (await tables.get("/download", table=TABLE, draft=limited["id"], format="xlsx"))["content"]
    await apply(tables, set_cells(2, kg="<= 10"))
    drafts = [
        await edit(tables, version=version, upload=b64encode(text.encode()).decode())
        for text in (ROWS.replace("lyon,", "lyon,south"), ROWS.replace("<= 30", "<= 20"))
    ]
    assert (await list_rows(tables, drafts[0]))[1:] == ["FR,69000-69999,<= 10,lyon,south", "DE,,,hamburg,"]
    for draft in (drafts[1], await edit(tables, version=version, upload=workbook)):
        assert await list_clashes(tables, draft) == [("kg", "<= 20", "<= 10")]


async def test_an_undo_finds_its_row_after_a_later_edit_of_a_condition(tables):
    cells = {"country": "AT", "kg": "<= 5", "to": "lyon"}
    first = await apply(tables, {"op": "insert", "cells": cells}, set_cells(2, to="leipzig"))
    later = await apply(tables, set_cells(4, kg="<= 6"), set_cells(2, kg="<= 40"))
    assert await list_clashes(tables, await undo(tables, first)) == [("", "(removed)", "AT, <= 6, lyon")]
    target = await undo(tables, first, column="to")
    assert (await list_rows(tables, target))[1:] == ["FR,69000-69999,<= 40,lyon,", "DE,,,hamburg,", "AT,,<= 6,lyon,"]
    assert (await undo(tables, later))["counts"] == {"added": 0, "changed": 2, "removed": 0, "moved": 0}


async def test_a_restored_row_is_no_change_and_a_request_can_name_its_own_new_rows(tables):
    cells = {"country": "FR", "postcode": "69000-69999", "kg": "<= 30", "to": "lyon"}
    restore = {"op": "restore", "row": 2, "cells": cells}
    assert not any((await edit(tables, {"op": "remove", "row": 2}, restore))["counts"].values())
    for wrong in (restore, restore | {"row": 9}, set_cells(-1, to="lyon")):
        await tables.post("/edit", status=400, table=TABLE, edits=[wrong])
    draft = await edit(tables, {"op": "insert"}, set_cells(-1, to="lyon"), {"op": "move", "row": 1, "before": -1})
    assert (await list_rows(tables, draft))[2:] == ["DE,01000-09999,> 30,leipzig,", ",,,lyon,"]


async def test_edits_of_an_earlier_revision_are_refused_with_their_clashes_and_then_merged(tables):
    seen = await edit(tables, set_cells(1, note="heavy"))
    present = (await tables.act("/edit", seen, edits=[set_cells(2, kg="<= 40", note="theirs")]))["draft"]
    edits = [set_cells(2, note="mine")]
    for stale in ({}, {"onto": str(seen["revision"])}):
        refusal = await tables.act("/edit", seen, status=409, edits=edits, **stale)
        assert 'note: yours "mine", other "theirs"' in refusal["title"]
    merged = (await tables.act("/edit", seen, edits=edits, onto=str(present["revision"])))["draft"]
    assert (await list_rows(tables, merged))[:2] == [
        "DE,01000-09999,> 30,leipzig,heavy",
        "FR,69000-69999,<= 40,lyon,mine",
    ]

    await tables.act("/apply", merged)
    edits = [{"op": "remove", "row": 2}]
    await tables.act("/edit", merged, status=404, edits=edits)
    new = (await tables.act("/edit", merged, edits=edits, onto=await read_version(tables)))["draft"]
    assert new["counts"] == {"added": 0, "changed": 0, "removed": 1, "moved": 0}


@pytest.mark.parametrize(("days", "status"), [(6, 200), (8, 409)])
async def test_the_rows_of_an_applied_draft_stay_in_memory_for_a_week(tables, days, status):
    draft = await edit(tables, set_cells(1, note="heavy"))
    await tables.act("/apply", draft)
    tables.harness.clock.advance(days * DAY_S)
    await tables.check()
    edits = [set_cells(2, note="mine")]
    await tables.act("/edit", draft, status=status, edits=edits, onto=await read_version(tables))


async def test_the_week_of_a_revision_begins_when_the_draft_changes(tables):
    seen = await edit(tables, set_cells(1, note="heavy"))
    tables.harness.clock.advance(8 * DAY_S)
    await tables.check()
    present = (await tables.act("/edit", seen, edits=[set_cells(2, note="theirs")]))["draft"]
    await tables.check()
    edits = [set_cells(3, note="mine")]
    merged = (await tables.act("/edit", seen, edits=edits, onto=str(present["revision"])))["draft"]
    assert [row.split(",")[-1] for row in await list_rows(tables, merged)] == ["heavy", "theirs", "mine"]
