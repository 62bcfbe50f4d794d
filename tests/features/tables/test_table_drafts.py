"""From the rows of a table to an applied change, as an editor without any other right."""

from base64 import b64decode, b64encode

import pytest
from support.table_bus import CONFIG, PLANTS, open_table_bus
from support.users import bearer
from support.waiting import until

from esb import Incoming
from esb.errors import Rejected


@pytest.fixture
async def tables(tmp_path):
    async with open_table_bus(tmp_path) as opened:
        yield opened


@pytest.mark.slow
async def test_every_kind_of_table_is_listed_with_its_routes(tables):
    listed = (await tables.get("", "vera"))["tables"]
    assert [(item["name"], item["kind"], item["routes"], bool(item["read_only"])) for item in listed] == [
        ("holidays.txt", "holidays", ["orders"], False),
        ("partners.csv", "routing", ["orders"], False),
        ("plants.csv", "lookup", ["orders"], False),
        ("route.notes", "routing", ["notes"], True),
        ("terms.csv", "decision", ["orders"], False),
    ]
    assert [row["number"] for row in (await tables.get("/rows", table="plants", q="bON 2"))["rows"]] == [2]
    assert b64decode((await tables.get("/download", table="plants", format="file"))["content"]) == PLANTS


@pytest.mark.slow
async def test_rows_count_real_messages_across_changes_but_no_reviews(tables):
    await tables.order(1)
    draft = await tables.draft(code="B", plant="Ulm")
    await tables.get("/review", draft=draft["id"])
    await tables.act("/apply", draft)
    await tables.order(2)
    for table, used in {"plants": [0, 2], "terms": [0, 2], "partners": [2, 0]}.items():
        rows = (await tables.get("/rows", table=table))["rows"]
        assert [(row["used"], bool(row["last"])) for row in rows] == [(count, count > 0) for count in used]


@pytest.mark.slow
async def test_a_change_applies_its_table_alone_and_keeps_the_form_of_the_file(tables, tmp_path):
    (tmp_path / "lookups/partners.csv").write_text("key,drop\na,gone\n")
    (tmp_path / "routes.toml").write_text("half written [")
    await tables.change(code="B", plant="Fürth")
    await tables.change("holidays.txt", days="2001-12-31", remark="stock")
    await tables.order(1)
    assert tables.sent() == ["Fürth"]
    assert (tmp_path / "lookups/plants.csv").read_bytes() == PLANTS.replace(b"Bonn", b"F\xfcrth")
    assert (tmp_path / "lookups/holidays.txt").read_text() == "# closed\n\n2001-12-25  Christmas\n2001-12-31 stock\n"
    assert len(tables.bus.config.targets["wms"].window.out) == 2


@pytest.mark.slow
async def test_the_review_names_the_orders_that_would_go_elsewhere(tables):
    await tables.order(4711)
    await tables.order(4712, partner="b")
    review = await tables.get("/review", draft=(await tables.draft("partners", key="b", to="erp"))["id"])
    assert [(item["key"], item["before"]) for item in review["changes"]] == [("b", {"to": "wms"})]
    (effect,) = review["effects"]
    assert effect["text"] == "1 of the last 2 messages would go to erp, not to wms"
    assert [item["name"] for item in effect["messages"]] == ["order 4712"]


@pytest.mark.slow
async def test_errors_stand_at_their_cell_and_hold_the_draft_back(tables):
    for table, cells, column, text in [
        ("plants", {"code": "X", "size": "big"}, "size", "is not an integer"),
        ("plants", {"code": " K"}, "code", "already in row 1"),
        ("partners", {"key": "c", "to": "wsm"}, "to", 'there is no target "wsm"'),
        ("partners", {"key": "c"}, "to", "choose a target"),
        ("partners", {"key": "c", "to": "erp", "map": "x"}, "map", "no map"),
        ("terms", {"total": "=> 5"}, "total", "not a condition"),
        ("holidays", {"days": "24.12.2026"}, "days", "not a date"),
    ]:
        edited = await tables.post("/edit", table=table, edits=[{"op": "insert", "cells": cells}])
        (error,) = edited["errors"]
        assert (error["row"], error["column"]) == (3, column) and text in error["text"]
        await tables.act("/apply", edited["draft"], status=400)


@pytest.mark.slow
async def test_a_moved_rule_is_a_change_and_the_loaders_finding_has_its_cell(tables):
    edited = await tables.post("/edit", table="terms", edits=[{"op": "move", "row": 1}])
    review = await tables.get("/review", draft=edited["draft"]["id"])
    assert [item["kind"] for item in review["changes"]] == ["moved"]
    assert [(item["row"], item["number"], item["column"]) for item in review["errors"]] == [(1, 2, "total")]


async def test_every_way_of_changing_a_draft_checks_its_revision(tables):
    seen, upload = await tables.draft(code="B", plant="Ulm"), b64encode(b"plant,code,size\nHof,B,2\nAu,A,3\n").decode()
    counts = (await tables.act("/edit", seen, upload=upload))["draft"]["counts"]
    assert counts == {"added": 1, "changed": 1, "removed": 1, "moved": 0}
    for path in ("/edit", "/apply", "/approve", "/reject", "/discard", "/merge"):
        await tables.act(path, seen, status=409)
    await tables.post("/edit", status=409, table="plants", draft=seen["id"], upload=upload)
    await tables.post("/edit", status=409, table="plants", version="older")


@pytest.mark.slow
async def test_two_drafts_are_a_conflict_that_shows_both(tables):
    first, second = await tables.draft(code="B", plant="Ulm", size="7"), await tables.draft(code="B", plant="Hof")
    clash = {"key": "B", "column": "plant", "draft": "Hof", "other": "Ulm"}
    (conflict,) = (await tables.get("/review", draft=second["id"]))["conflicts"]
    assert (conflict["source"], conflict["clashes"]) == ("draft", [clash])
    await tables.act("/apply", first)
    await tables.act("/apply", second, status=409)
    await tables.act("/merge", second, status=409)
    await tables.act("/apply", (await tables.act("/merge", second, prefer="draft"))["draft"])
    assert (await tables.get("/rows", table="plants"))["rows"][1]["cells"] == ["B", "Hof", "7"]


@pytest.mark.slow
async def test_a_file_that_changed_on_disk_is_not_overwritten(tables, tmp_path):
    draft, file = await tables.draft(code="B", plant="Ulm"), tmp_path / "lookups/plants.csv"
    file.write_bytes(PLANTS + b"H;Hof;3\r\n")
    await tables.act("/apply", draft, status=409)
    (conflict,) = (await tables.get("/review", draft=draft["id"]))["conflicts"]
    assert (conflict["source"], conflict["changes"][0]["key"]) == ("disk", "H")
    await tables.act("/apply", (await tables.act("/merge", draft))["draft"])
    assert file.read_bytes() == PLANTS.replace(b"Bonn", b"Ulm") + b"H;Hof;3\r\n"


@pytest.mark.slow
async def test_an_undo_keeps_later_changes_and_does_not_overwrite_them(tables):
    first, second = await tables.change(code="B", plant="Ulm"), await tables.change(code="K", plant="Kiel")
    await tables.change(code="K", plant="Kehl")
    await tables.act("/apply", (await tables.post("/undo", table="plants", change=first["change"]))["draft"])
    await tables.act(
        "/apply", (await tables.post("/undo", table="plants", change=second["change"]))["draft"], status=409
    )
    assert (tables.plant("B"), tables.plant("K")) == ("Bonn", "Kehl")
    assert (await tables.get("/history", table="plants"))["history"][0]["undoes"] == first["change"]


@pytest.mark.slow
async def test_a_draft_is_applied_at_its_time_or_becomes_a_problem(tables):
    for seconds, plant in ((60, "Ulm"), (61, "Hof")):
        await tables.act("/apply", await tables.draft(code="B", plant=plant), at=str(tables.bus.clock.now() + seconds))
    await tables.check()
    assert tables.plant() == "Bonn"
    await tables.harness.advance(62)
    await tables.check()
    assert tables.plant() == "Ulm"
    assert "was not applied at its time" in await (await tables.client.get("/status", headers=bearer("vera"))).text()


@pytest.mark.slow
async def test_a_message_names_its_missing_row_and_is_released_by_it(tables):
    for number, fields in enumerate([{"partner": "c"}, {"code": "X"}, {"code": "Y"}, {"total": -1}]):
        await tables.order(number, **fields)
    for table, cells in {"partners": {"key": "c"}, "terms": {"total": "-1"}}.items():
        (row,) = (await tables.get("/missing", table=table))["missing"]
        assert row["cells"] == cells
        assert (await tables.get("/missing", id=row["examples"][0]["id"]))["missing"] == [row]
        assert (await tables.get("/missing", "vera", table=table))["missing"] == []
    assert (await tables.change(code="X", plant="Xanten"))["notes"] == [
        "1 message that lacked a row was released: 1 arrived"
    ]
    await tables.change("partners", key="c", to="erp", map="order")
    await tables.harness.advance(5)
    assert sorted(tables.sent()) == ["Bonn", "Xanten"]
    assert [row["cells"] for row in (await tables.get("/missing", table="plants"))["missing"]] == [{"code": "Y"}]


@pytest.mark.slow
@pytest.mark.parametrize("at_once", [True, False])
async def test_an_editor_updates_what_waits_and_replays_only_what_the_change_alters(tables, at_once):
    tables.harness.targets["erp"].answer(Rejected("plant"), Rejected("other"))
    await tables.order(1)
    await tables.order(2, code="K")
    operate = {"json": {"scope": "target", "name": "erp", "reason": "x"}, "headers": bearer("otto")}
    await tables.client.post("/pause", raise_for_status=True, **operate)
    await tables.order(3)
    outcome = await tables.act("/apply", await tables.draft(code="B", plant="Ulm"), update=at_once)
    assert bool(outcome["warnings"]) != at_once
    change = {"table": "plants", "change": outcome["change"]}
    affected = await tables.get("/affected", **change)
    assert (affected["outdated"], [item["name"] for item in affected["examples"]]) == (1 - at_once, ["order 1"])
    assert [(item["target"], item["effect"], item["count"]) for item in affected["effects"]] == [("erp", "adds", 1)]
    assert (await tables.post("/update", **change))["count"] == 1 - at_once
    assert (await tables.post("/replay", **change))["count"] == 0
    await tables.client.post("/resume", raise_for_status=True, **operate)
    assert (await tables.post("/replay", **change, seen="another.1:0"))["later"] == 1
    await tables.post("/update", status=409, **change, configuration="0" * 12)
    bound = {name: affected[name] for name in ("seen", "configuration")}
    assert (await tables.post("/replay", **change, **bound))["count"] == 1
    await until(lambda: len(tables.sent()) == 2)
    assert tables.sent() == ["Ulm", "Ulm"]


@pytest.mark.slow
async def test_a_new_row_sends_no_message_whose_key_another_one_has(tmp_path):
    steps = """{ set = { "local.plant" = 'lookup("plants", body.code)' } }, { resequence = "{body.no}", gap = "1s" }"""
    text = CONFIG.replace('into = "body.terms" }]', f'into = "body.terms" }}, {steps}]\nonce = "{{body.no}}"')
    async with open_table_bus(tmp_path, text) as tables:
        await tables.order(1, code="X")
        await tables.order(1)
        (warning,) = (await tables.change(code="X", plant="Xanten"))["warnings"]
        assert "had the same key, but other content" in warning
        await tables.harness.advance(5)
        assert tables.sent() == ["Bonn"]


@pytest.mark.slow
async def test_a_new_row_does_not_release_a_conflict(tmp_path):
    async with open_table_bus(tmp_path, CONFIG.replace("keys = {", 'once = "{body.no}"\nkeys = {')) as tables:
        await tables.order(1)
        changed = Incoming(body=b'{"no": 1, "partner": "a", "code": "X", "total": 5}', can_reject=False)
        await tables.bus.inbound.acceptor_for_bus("orders", "orders").many([changed])
        await tables.change(code="X", plant="Xanten")
        await tables.harness.advance(5)
        assert tables.sent() == ["Bonn"]
