"""An upload means what its author saw: the version that it began with, and its own decimal mark."""

from base64 import b64decode, b64encode
from io import BytesIO

import openpyxl
import pytest
from support.table_bus import CONFIG, bearer, open_table_bus

from esb.features.tables import uploads

pytestmark = pytest.mark.slow

PLANTS = b"code,plant,size\nHH,0400,1\nK,3900,2\n"
PRICES = (
    CONFIG + '\n[lookup.prices]\ncsv = "prices.csv"\nkey = "sku"\neditors = ["edda"]\ntypes = { price = "decimal" }\n'
)


def open_plants(tmp_path):
    return open_table_bus(tmp_path, CONFIG, {"lookups/plants.csv": PLANTS})


async def upload(tables, data, table="plants.csv", **more):
    draft = (await tables.post("/edit", table=table, upload=b64encode(data).decode(), **more))["draft"]
    return await tables.get("/review", draft=draft["id"])


async def download(tables, format):
    return b64decode((await tables.get("/download", table="plants.csv", format=format))["content"])


async def apply(tables, reason, *rows):
    edits = [{"op": "put", "cells": cells} for cells in rows]
    await tables.act("/apply", (await tables.post("/edit", table="plants.csv", edits=edits))["draft"], reason=reason)


def edited(workbook, **cells):
    book, saved = openpyxl.load_workbook(BytesIO(workbook)) if workbook else openpyxl.Workbook(), BytesIO()
    for place, value in cells.items():
        book.active[place] = value
    book.save(saved)
    return saved.getvalue()


def changes(review):
    return [(item["kind"], *item["cells"]) for item in review["changes"]]


def warnings(review):
    return " | ".join(f"{item['column']}: {item['text']}" for item in review["warnings"])


async def test_an_old_workbook_keeps_the_changes_of_others_or_is_a_conflict(tmp_path):
    async with open_plants(tmp_path) as tables:
        monday = await download(tables, "xlsx")
        await apply(tables, "Cologne", {"code": "K", "plant": "3000"}, {"code": "M", "plant": "1", "size": "1"})
        review = await upload(tables, edited(monday, B2="1100"))
        assert changes(review) == [("changed", "HH", "1100", "1")] and review["can_apply"]
        await tables.act("/discard", review["draft"])
        review = await upload(tables, edited(monday, B3="3100"))
        assert review["conflicts"][0]["clashes"] == [{"key": "K", "column": "plant", "draft": "3100", "other": "3000"}]
        assert not review["can_apply"]


async def test_an_old_csv_file_names_each_change_that_it_takes_back(tmp_path):
    async with open_plants(tmp_path) as tables:
        monday = await download(tables, "csv")
        await apply(tables, "Cologne", {"code": "K", "plant": "3000"}, {"code": "M", "plant": "1", "size": "1"})
        found = warnings(await upload(tables, monday.replace(b"0400", b"1100")))
        assert "plant: this takes back the change of" in found and 'removing "M" takes back' in found
        assert found.count(": Cologne") == 2


async def test_a_second_upload_can_replace_the_first(tmp_path):
    async with open_plants(tmp_path) as tables:
        first = (await upload(tables, PLANTS.replace(b"3900", b"1")))["draft"]
        review = await upload(tables, PLANTS.replace(b"0400", b"2"), draft=first["id"], revision=first["revision"])
        assert (changes(review), review["conflicts"]) == ([("changed", "HH", "2", "1")], [])


@pytest.mark.parametrize(
    ("own", "option", "data", "price"),
    [
        (b"sku;price\nA;1,50\n", 'decimal = ","', b"sku,price\nA,1.250\n", "1,250"),
        (b"sku;price\nA;1,50\n", 'decimal = ","', b"sku;price\nA;1.250\nB;7.25\n", "1,250"),
        (b"sku,price\nA,1.50\n", "", b"sku;price\nA;1.250\nB;7,25\n", "1250"),
        (b"sku,price\nA,1.50\n", "", b"sku;price\nA;1,25\n", "1.25"),
        (b"sku,price\nA,1.50\n", "", b"sku;price\nA;1.250\n", None),
        (b"sku;price\nA;1,50\n", 'decimal = ","', b"sku;price\nA;1.250\nB;7.25\nC;7,25\n", None),
        (b"sku;price\nA;1.50\n", "", edited(b"", A1="sku", B1="price", A2="A", B2=1.234), "1.2340"),
    ],
    ids=range(7),
)
async def test_a_number_keeps_its_value_or_is_refused(tmp_path, own, option, data, price):
    async with open_table_bus(tmp_path, PRICES + option, {"lookups/prices.csv": own}) as tables:
        if price is None:
            with pytest.raises(AssertionError, match="row 1, price: 1.250 is not clear"):
                await upload(tables, data, "prices.csv")
        else:
            review = await upload(tables, data, "prices.csv")
            assert (changes(review)[0], review["errors"]) == (("changed", "A", price), [])


@pytest.mark.parametrize(
    ("own", "option", "added"),
    [(b"sku;price\nA;1,250\n", 'decimal = ","', b"B;2.5\n"), (b"sku,price\nA,1.250\n", "", b'B,"2,5"\n')],
)
async def test_one_number_with_another_mark_changes_no_cell_that_was_left_as_it_is(tmp_path, own, option, added):
    async with open_table_bus(tmp_path, PRICES + option, {"lookups/prices.csv": own}) as tables:
        review = await upload(tables, own + added, "prices.csv")
        assert [change[:2] for change in changes(review)] == [("added", "B")]
        assert [error["number"] for error in review["errors"]] == [2]


async def test_a_pasted_number_that_can_be_misread_is_spelt_out(tmp_path):
    async with open_table_bus(
        tmp_path, PRICES + 'decimal = ","', {"lookups/prices.csv": b"sku;price\nA;1,50\n"}
    ) as tables:
        edits = [{"op": "put", "cells": {"sku": "A", "price": "1.250"}}]
        draft = (await tables.post("/edit", table="prices.csv", edits=edits))["draft"]
        assert "price: 1.250 is read as 1250" in warnings(await tables.get("/review", draft=draft["id"]))


@pytest.mark.parametrize(
    ("data", "warning"),
    [
        (PLANTS.replace(b"0400", b"400"), "plant: 0400 has lost its leading zeros"),
        (PLANTS + b"Summe,,3\n", "a line of totals"),
        (PLANTS + b"M,1,4\nall,,7\n", "a line of totals"),
        (b"Plants of 2026,,\r\n\r\n" + PLANTS + b"M,1,4\n", ""),
    ],
)
async def test_the_traces_of_a_spreadsheet_are_named(tmp_path, data, warning):
    async with open_plants(tmp_path) as tables:
        review = await upload(tables, data)
        assert review["can_apply"] and (warning in warnings(review) if warning else not review["warnings"])


async def test_a_letter_that_the_file_lacks_is_an_error_at_its_cell(tmp_path):
    config, files = PRICES + 'encoding = "windows-1252"', {"lookups/prices.csv": b"sku,price\nK\xf6ln,1\n"}
    async with open_table_bus(tmp_path, config, files) as tables:
        (error,) = (await upload(tables, "sku,price\nKöln,1\nŁódź,2\n".encode("utf-8-sig"), "prices.csv"))["errors"]
        assert (error["number"], error["column"]) == (2, "sku") and "no letter 'Ł'" in error["text"]


@pytest.mark.parametrize("is_workbook", [False, True])
async def test_reading_stops_at_the_limit(tmp_path, monkeypatch, is_workbook):
    """The fault behind the limit is never seen."""
    monkeypatch.setattr(uploads, "MAX_ROWS", 2)
    cells = {"A1": "code", "B1": "plant", "C1": "size", "A2": "a", "A3": "b", "A4": "c", "A5": "#N/A"}
    async with open_plants(tmp_path) as tables:
        with pytest.raises(AssertionError, match="at most 2 rows"):
            await upload(tables, edited(b"", **cells) if is_workbook else PLANTS + b"M,1,1\nshort\n")


@pytest.mark.parametrize(
    ("part", "undone"),
    [
        ({"key": "K", "column": "size"}, [("changed", "K", "3000", "2")]),
        ({"key": "M"}, [("removed", "M", "1", "1")]),
        ({"column": "plant"}, [("changed", "K", "3900", "5")]),
    ],
)
async def test_a_part_of_a_change_can_be_undone(tmp_path, part, undone):
    async with open_plants(tmp_path) as tables:
        await apply(tables, "r", {"code": "K", "plant": "3000", "size": "5"}, {"code": "M", "plant": "1", "size": "1"})
        change = (await tables.get("/history", table="plants.csv"))["history"][0]["id"]
        draft = (await tables.post("/undo", table="plants.csv", change=change, **part))["draft"]
        assert changes(await tables.get("/review", draft=draft["id"])) == undone


async def test_the_page_offers_to_replace_a_draft_and_to_undo_a_part(tmp_path):
    async with open_plants(tmp_path) as tables:
        await apply(tables, "r", {"code": "K", "plant": "3000", "size": "5"})
        await upload(tables, PLANTS)
        pages = [
            await (await tables.client.get(f"/ui/tables/{path}", headers=bearer("edda"))).text()
            for path in ("plants.csv", "plants.csv/history", "partners.csv")
        ]
        assert "replace my draft" in pages[0] and "K: size</option>" in pages[1]
        assert "The column key is the value of body.partner" in pages[2]
