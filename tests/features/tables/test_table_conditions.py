"""Editors change a routing table with condition columns."""

import json
import re

import pytest
from support.table_bus import open_table_bus
from support.table_depots import CONFIG, DEPOTS
from support.waiting import until

from esb.features.tables.output import print_edited, print_review

pytestmark = pytest.mark.slow
TABLE = "depots.csv"
HEAVY = {"country": "DE", "postcode": "01067", "kg": "31"}
OVERLAPPING = DEPOTS.replace(",,hamburg", ",<= 100,hamburg")
"""Neither row hides the other, so both orders can be applied."""


def open_depots(folder, text=CONFIG, rows=DEPOTS):
    return open_table_bus(folder, text, {f"lookups/{TABLE}": rows.encode()})


async def edit(tables, *edits):
    return await tables.post("/edit", table=TABLE, edits=edits)


async def winners(tables, values, **more):
    return [row["number"] for row in (await tables.post("/match", table=TABLE, values=values, **more))["rows"]]


def sent(tables, target):
    return sorted(json.loads(body)["no"] for body in tables.harness.targets[target].bodies)


async def test_a_moved_row_is_reviewed_keeps_its_count_and_is_undone(tmp_path):
    async with open_depots(tmp_path, rows=OVERLAPPING) as tables:
        await tables.order(1, country="DE", zip="01067", kg=31)
        moved = await edit(tables, {"op": "move", "row": 1})
        assert await winners(tables, HEAVY | {"kg": "30"}) == [2]
        assert await winners(tables, HEAVY | {"kg": "30"}, draft=moved["draft"]["id"]) == [1]
        review = await tables.get("/review", draft=moved["draft"]["id"])
        assert [item["kind"] for item in review["changes"]] == ["moved"]
        assert "hamburg" in review["effects"][0]["text"]
        assert "(decision)" not in str(review["summary"])
        applied = await tables.act("/apply", moved["draft"])
        assert [row["used"] for row in (await tables.get("/rows", table=TABLE))["rows"]] == [0, 1]
        await tables.order(2, country="DE", zip="01067", kg=31)
        await tables.harness.advance(60)
        undoing = await tables.post("/undo", table=TABLE, change=applied["change"])
        undone = await tables.act("/apply", undoing["draft"])
        assert (tmp_path / "lookups" / TABLE).read_text() == OVERLAPPING
        preview = await tables.get("/process-again", table=TABLE, change=undone["change"])
        assert preview["ready"] == 1
        basis = {name: preview[name] for name in ("last", "configuration")}
        await tables.post("/process-again", table=TABLE, change=undone["change"], name="again", **basis)
        await until(lambda: sent(tables, "leipzig") == [1, 2])


async def test_cells_are_checked_and_a_wrong_condition_has_no_winner(tmp_path):
    async with open_depots(tmp_path) as tables:
        edited = await edit(tables, {"op": "set", "row": 1, "cells": {"kg": "=> 3", "to": "lepzig"}})
        errors = {item["column"]: item["text"] for item in edited["errors"]}
        assert "not a condition" in errors["kg"]
        assert "leipzig" in errors["to"]
        refusal = await tables.post("/match", status=400, table=TABLE, values=HEAVY, draft=edited["draft"]["id"])
        assert "row 1" in refusal["title"]
        await tables.post("/match", status=400, table=TABLE, values={"weight": "1"})
        assert await winners(tables, HEAVY | {"kg": "heavy"}) == []
        await tables.post("/match", "nils", 403, table=TABLE, values=HEAVY)
        assert await winners(tables, {}) == []
        workbook = await tables.get("/download", table=TABLE, format="xlsx")
        uploaded = await tables.post("/edit", table=TABLE, upload=workbook["content"])
        assert not any(uploaded["draft"]["counts"].values())


@pytest.mark.parametrize("mark", [".", ","])
async def test_an_offered_row_matches_its_message_and_no_other_value(tmp_path, mark):
    values = [
        "> 5",
        "A|B",
        "*",
        "! C",
        "D, E",
        "10-20",
        "30..40",
        "(empty)",
        "=1",
        "007",
        "50*",
        "(starts with) 3",
        "1,5",
        2.125,
        True,
        None,
    ]
    text = CONFIG.replace("otherwise", f'decimal = "{mark}"\notherwise')
    async with open_depots(tmp_path, text) as tables:
        for number, value in enumerate(values):
            await tables.order(number, country=value, zip="01067", kg=0.5)
        missing = (await tables.get("/missing", table=TABLE))["missing"]
        edited = await edit(tables, *({"op": "put", "cells": row["cells"] | {"to": "lyon"}} for row in missing))
        assert edited["errors"] == edited["warnings"] == []
        await tables.act("/apply", edited["draft"])
        for value in (7, "A", "D", 15, 35):
            await tables.order(99, country=value, zip="01067", kg=0.5)
        assert sent(tables, "lyon") == list(range(len(values)))


async def test_a_decision_table_shows_its_winner_and_the_rows_that_never_match(tmp_path):
    async with open_table_bus(tmp_path) as tables:
        found = await tables.post("/match", table="terms.csv", values={"total": "99.5"})
        assert found["rows"] == [{"id": 2, "number": 2, "results": {"days": "10"}}]
        edited = await tables.post("/edit", table="terms.csv", edits=[{"op": "move", "row": 1}])
        assert [item["number"] for item in edited["warnings"]] == [2]
        await tables.post("/match", status=400, table="plants.csv", values={})


async def test_a_blank_row_of_a_draft_gives_no_row_a_second_number(tmp_path):
    async with open_depots(tmp_path) as tables:
        edited = await edit(tables, {"op": "move", "row": 1}, {"op": "insert", "before": 2})
        (warning,) = (await tables.get("/review", draft=edited["draft"]["id"]))["errors"]
        assert warning["number"] == 3
        assert "row 2 matches" in warning["text"]


async def test_an_offered_row_has_the_day_and_the_number_that_the_table_compares(tmp_path):
    text = CONFIG.replace('{ read = "json" }', '{ read = "csv", delimiter = ";", decimal = "," }')
    text = text.replace("body.", "body.rows[0].").replace("postcode", "day")
    async with open_depots(tmp_path, text, "country,day,kg,to\nDE,<= 2027-01-15,> 30,leipzig\n") as tables:
        await tables.harness.send("orders", "country;zip;kg\nFR;2027-01-16T10:00:00Z;1.250,5\n")
        await tables.harness.settled()
        (missing,) = (await tables.get("/missing", table=TABLE))["missing"]
        await tables.change(TABLE, **missing["cells"], to="lyon")
        await tables.harness.settled()
        assert len(tables.harness.targets["lyon"].bodies) == 1
        assert missing["cells"] == {"country": "FR", "day": "2027-01-16", "kg": "1250.5"}


async def test_no_winner_is_named_where_the_route_would_hold_a_message_without_a_value(tmp_path):
    async with open_depots(tmp_path, CONFIG.replace("[route.orders]", '[route.orders]\nmissing = "park"')) as tables:
        (answer,) = (await tables.post("/match", table=TABLE, values=HEAVY | {"kg": ""}))["answers"]
        assert answer["outcome"] == "the message is held: the choice depends on body.kg, which has no value"


async def test_one_changed_condition_is_undone_alone_and_clashes_with_a_later_change(tmp_path):
    async with open_depots(tmp_path, rows=OVERLAPPING) as tables:
        cells = {"postcode": "04000-09999", "to": "lyon"}
        edited = await edit(tables, {"op": "set", "row": 1, "cells": cells}, {"op": "move", "row": 1})
        change = (await tables.act("/apply", edited["draft"]))["change"]
        part = await tables.post("/undo", table=TABLE, change=change, key="DE, 04000-09999, > 30", column="postcode")
        rows = (await tables.get("/rows", table=TABLE, draft=part["draft"]["id"]))["rows"]
        assert [row["cells"][1::2] for row in rows] == [["", "hamburg"], ["01000-09999", "lyon"]]
        later = await edit(tables, {"op": "set", "row": 2, "cells": {"postcode": "05000-09999"}})
        await tables.act("/apply", later["draft"])
        whole = await tables.post("/undo", table=TABLE, change=change)
        assert not (await tables.get("/review", draft=whole["draft"]["id"]))["can_apply"]


async def test_an_edit_prints_the_row_that_never_matches_with_its_cure(tmp_path, capsys):
    async with open_depots(tmp_path) as tables:
        print_edited(await edit(tables, {"op": "move", "row": 1}))
    assert "row 1 matches the same messages first. Move it above row 1" in capsys.readouterr().err


@pytest.mark.parametrize(("hidden", "for_viewer"), [("iban", 200), ("zip", 403), ("note", 403)])
async def test_only_those_who_may_read_the_rows_can_try_values(tmp_path, hidden, for_viewer):
    async with open_depots(tmp_path, CONFIG.replace("[defaults]", f'hide = ["{hidden}"]\n[defaults]')) as tables:
        draft = (await edit(tables, {"op": "move", "row": 1}))["draft"]["id"]
        for user, status in (("edda", 200), ("nils", 403), ("vera", for_viewer), ("otto", for_viewer)):
            await tables.post("/match", user, status, table=TABLE, values=HEAVY)
            await tables.post("/match", user, status, table=TABLE, values=HEAVY, draft=draft)


async def test_the_draft_and_its_review_say_how_a_cell_is_read_and_offer_its_spelling(tmp_path, capsys):
    async with open_depots(tmp_path) as tables:
        edited = await edit(tables, {"op": "set", "row": 1, "cells": {"postcode": "50*", "kg": "10-30", "note": "5*"}})
        pattern, weight = edited["readings"]
        assert (pattern["meaning"], weight["meaning"], weight["warning"]) == ("exactly the text 50*", "10 to 30", "")
        assert [offer["cell"] for offer in pattern["offers"]] == ["(starts with) 50", "(exactly) 50*"]
        review = await tables.get("/review", draft=edited["draft"]["id"])
        assert review["readings"] == edited["readings"] and not review["can_apply"]
        (warning,) = edited["warnings"]
        assert [(item["column"], item["text"]) for item in review["errors"]] == [("postcode", warning["text"])]
        print_review(review)
        assert 'kg "10-30" means: 10 to 30' in capsys.readouterr().out
        wrong = await edit(tables, {"op": "set", "row": 1, "cells": {"kg": "> 30 kg"}})
        assert wrong["readings"][0]["offers"] == [{"cell": "> 30", "meaning": "more than 30"}]
        assert "check that the values are in kg" in wrong["readings"][0]["warning"]


async def test_a_cell_that_does_not_fit_its_column_gets_the_warning(tmp_path):
    async with open_depots(tmp_path) as tables:
        cells = {"country": "CH LI", "postcode": "50%", "kg": "30 kg", "to": "lyon"}
        edited = await edit(tables, {"op": "insert", "cells": cells})
        assert [item["offers"][0]["cell"] for item in edited["readings"]] == ["CH | LI", "(starts with) 50", "30"]
        review = await tables.get("/review", draft=edited["draft"]["id"])
        assert review["readings"] == edited["readings"]
        assert [item["text"] for item in review["errors"]] == [item["text"] for item in edited["warnings"]]


async def test_a_prefix_is_tried_applied_and_routes_messages(tmp_path):
    async with open_depots(tmp_path) as tables:
        edited = await edit(tables, {"op": "set", "row": 1, "cells": {"postcode": "(starts with) 01 | 50"}})
        assert await winners(tables, HEAVY | {"postcode": "50667"}, draft=edited["draft"]["id"]) == [1]
        await tables.act("/apply", edited["draft"])
        for number, code in enumerate(["01067", "50667", "10115"]):
            await tables.order(number, country="DE", zip=code, kg=31)
        assert (sent(tables, "leipzig"), sent(tables, "hamburg")) == ([0, 1], [2])


async def test_hints_fit_their_columns_and_used_targets_come_first(tmp_path):
    async with open_depots(tmp_path, rows=DEPOTS.replace("leipzig", "lyon") + "FR,,,lyon,\n") as tables:
        country, postcode, kg, to, _ = (await tables.get("/rows", table=TABLE))["columns"]
        assert country["about"].startswith("a text: DE, DE | AT, ! DE")
        assert postcode["about"].startswith("a code: 01000, 01000..01999, (starts with) 01")
        assert kg["about"].startswith("a number without its unit: > 30, 0..30")
        assert to["choices"] == ["lyon", "hamburg", "leipzig"]


async def test_a_key_that_looks_like_a_condition_gets_the_warning(tmp_path):
    text = re.sub("when = .*", 'on = "body.zip"', CONFIG)
    async with open_depots(tmp_path, text, "key,to\n10-19,lyon\nA-100,lyon\n") as tables:
        edited = await edit(
            tables, *({"op": "insert", "cells": {"key": key, "to": "lyon"}} for key in ("50*", "*", ">3"))
        )
        review = await tables.get("/review", draft=edited["draft"]["id"])
        assert [item["number"] for item in edited["warnings"]] == [3, 4, 5]
        assert [item["text"] for item in review["warnings"]] == [item["text"] for item in edited["warnings"]]
        assert [item["offers"] for item in review["readings"] if item["warning"]] == [[], [], []]


async def test_a_review_counts_no_message_that_stays_held_and_names_causes_in_words(tmp_path):
    async with open_depots(tmp_path) as tables:
        await tables.order(1, country="DE", zip="01067", kg="10 kg")
        await tables.order(2, country="DE", zip="1067", kg=45)
        limit = await edit(tables, {"op": "set", "row": 1, "cells": {"kg": ">= 40"}})
        assert (await tables.get("/review", draft=limit["draft"]["id"]))["effects"] == []
        await tables.order(3, country="AT", zip="1010", kg=45)
        await tables.order(4, country="AT", zip="50667", kg="heavy")
        cells = {"country": "AT", "postcode": "01000-59999"}
        draft = (await edit(tables, {"op": "set", "row": 1, "cells": cells}))["draft"]["id"]
        for user, doubt in (("edda", "a message needed a guess"), ("ada", "than the table expects, but fits a range")):
            effects = " ".join(item["text"] for item in (await tables.get("/review", user, draft=draft))["effects"])
            assert f"{doubt})" in effects
            assert "M353 a value that cannot be compared" in effects
            assert "#" not in effects
