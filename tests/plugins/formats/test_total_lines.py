"""A line of totals or of column names is held."""

import json
from functools import partial
from itertools import count
from unittest.mock import Mock

import pytest
from esb_plugins.formats.csv.read_options import ReadOptions
from esb_plugins.formats.csv.row_reader import RowReader
from esb_plugins.formats.xlsx.codec import XlsxCodec
from esb_plugins.formats.xlsx.options import Options
from support.workbooks import workbook

from esb import CsvDialect, cell_number
from esb.message.guesses import noting_guesses
from esb.testing.harness import open_harness

ROWS = "sku;name;n\nA1;Nut;10,25\nA2;Bolt;20,25\nA3;Pin;4\n"
NAMES = "name;n\nAnn Lee;5\nBob;7\n"
LONG = "sku;name;n\n" + "".join(f"A{n};Nut;{n}\n" for n in range(300))
HELD = "SELECT reason FROM message WHERE state = 'quarantined'"
CONFIG = """
esb = 2
[bus]
[defaults]
owner = "tests@example.org"
[target.db]
sql = "sqlite:///shop.db"
table = "stock"
[route.stock]
from = { memory = "stock" }
do = [{ read = "csv", delimiter = ";"FOOT }, SPLIT{ write = "json" }]
to = ["db"]
"""


async def held_reasons(text, split="", foot=""):
    async with open_harness(CONFIG.replace("SPLIT", split).replace("FOOT", foot)) as harness:
        await harness.send("stock", text)
        await harness.settled()
        return await harness.bus.store.query(lambda db: [reason for (reason,) in db.execute(HELD)])


@pytest.mark.parametrize("split", ["", '{ split = "rows" }, ', '{ split = "rows", size = 50 }, '])
async def test_totals_are_held_in_each_way_of_reading(split):
    (hint,) = await held_reasons(ROWS + ";Summe;34,50\n;;\n", split)
    assert "foot = 1" in hint


@pytest.mark.parametrize("foot", [0, 1])
async def test_foot_ends_the_hold(foot):
    assert await held_reasons(ROWS + ";Summe;34,50\n", foot=f", foot = {foot}") == []


@pytest.mark.parametrize(
    ("text", "is_totals"),
    [
        (ROWS + "Total;;99", True),
        (ROWS + "Grand total:;EUR;1.234,50", True),
        (ROWS + ";;34,5", True),
        (ROWS + "All stores;-;34,50", True),
        (ROWS + "Total of store 12;;34,50", True),
        (ROWS + "99;3;", True),
        ("sku;n\nA1;5\nA2;7\nA3;1\nEND;3", True),
        (LONG + ";;44850", True),
        *((f"sku;name;n\nA1;x;907\nA2;y;{minus}\nAll;z;406", True) for minus in ("-501", "501-", "\u2212501")),
        (ROWS + "Transactions Total;;99", True),
        ("name;n\nNut;5\nPin;7\nTotal Transactions;2", True),
        ("name;n\nNut;5\nPin;7\nPayroll total;2", True),
        ("name;n\nNut;5\nPin;7\nColgate Total;4", False),
        ("kind;sku;n\nD;A1;5\nD;A2;7\nT;2;", True),
        ("article;qty;note\nbolt;2;red\nnut;2;blue\nwasher;4;", False),
        ("article;qty;note\nbolt;5;red\nnut;7;blue\nwasher;3;", False),
        ("article;price;note\nbolt;9,99;red\nnut;9,99;blue\nset;19,98;", False),
        ("article;qty\nA1;1\nA2;2\nA3;1\nGIFT;4", False),
        ("id;qty\n3;1\n5;2\n9;3", False),
        ("centre;n;note\n;5;a\nK1;10;b\n;15;", False),
        (LONG, False),
        ("sku;n\nA97;5\nA98;7\nA99;12", False),
        ("kind;n\nR1;5\nR1;7\nR9;12", True),
        (LONG + "ABC;;500", False),
        (ROWS + "A4;Total care;34,50", False),
        (ROWS + "A4;;34,50", False),
        ("name;pos;note\nAnn;1;x\nBob;2;y\nCy;3;", False),
        ("kind;n\nstart;1\nend;2\nstart;3\nend;4", False),
    ],
)
@pytest.mark.soak(ci_step=7)
async def test_which_last_lines_look_like_totals(text, is_totals):
    assert len(await held_reasons(text)) == is_totals


def test_few_cells_show_that_an_ordinary_last_row_is_no_sum(monkeypatch):
    read_number = Mock(wraps=cell_number)
    monkeypatch.setattr("esb_plugins.formats.total_lines.cell_number", read_number)
    assert doubted_rows("name;day;n\n" + "M8;2026-01-02;5\n" * 99 + "Nut;2026-01-03;7", "csv") == []
    assert 0 < read_number.call_count < 10


@pytest.mark.parametrize(("foot", "count"), [(None, 1), (0, 0), (1, 0)])
def test_a_workbook_has_the_same_notice(foot, count):
    rows = [{"sku": "A1", "n": 5}, {"sku": "A2", "n": 7}, {"sku": None, "n": 12}]
    body, found = XlsxCodec(Options()).encode({"rows": rows}), []
    with noting_guesses(found.append):
        XlsxCodec(Options(foot=foot)).decode(body)
    assert len(found) == count


def as_workbook(text):
    return workbook([[cell or None for cell in line.split(";")] for line in text.splitlines()])


def doubted_rows(text, form, **options):
    """The numbers of the rows with a notice, when this table is read as CSV or as a workbook."""
    found = []
    if form == "csv":
        read = partial(list, RowReader(ReadOptions(dialect=CsvDialect(";"), **options), [text.encode()]).rows())
    else:
        read = partial(XlsxCodec(Options(**options)).decode, as_workbook(text))
    with noting_guesses(found.append):
        read()
    return [number for guess in found if guess.is_notice for number in guess.rows.numbers]


@pytest.mark.parametrize("form", ["csv", "xlsx"])
@pytest.mark.parametrize(
    ("text", "options", "numbers"),
    [
        (ROWS + "Total;;34,50\nPrinted by Ann;;\n", {}, [4, 5]),
        (ROWS + "Total;;99\nPrinted by Ann;;\n", {}, [4, 5]),
        (NAMES + "Prices are without VAT.;\nAnn;\n", {}, [3, 4]),
        (NAMES + "Source: shop;\n* estimated;\n", {"foot": 1}, [3]),
        (NAMES + "Cy;\n;\nAlle Preise netto;\n", {}, [4]),
        (ROWS + "Printed:;2027-01-05;\n", {}, [4]),
        (NAMES + "Source: shop;\n", {"foot": 0}, []),
        (NAMES + "Jan van Dijk;\nMiller and Sons Ltd.;\n", {}, []),
        (ROWS + ";;\nA4;;\n", {}, []),
        (NAMES + "Note: late;\nCy;3\nNote: early;\n", {}, []),
        ("text\nAnn\nThis is all of it.\n", {}, []),
        (ROWS + "Total;;34,50\nPrinted by Ann;;\n", {"foot": 1}, [4]),
        (ROWS + "Subtotal;;34,50\nB1;Nut;2\nSubtotal;;2\nTotal;;36,50\n", {}, [4, 6, 7]),
        (ROWS + "North total;;34,50\nB1;Nut;2\nB2;Pin;9\n", {}, [4]),
        (ROWS + "Zwischensumme;Pin;34,50\nB1;Nut;2\n", {}, [4]),
        (LONG + "Total;;44850\nB1;Nut;2\n", {}, [301]),
        (ROWS + "Subtotal;;34,50\nB1;Nut;2\n", {"foot": 0}, []),
        (ROWS + "Total;Fuel;34,50\nB1;Nut;2\n", {}, []),
        (ROWS + "A4;Total;34,50\nB1;Nut;2\n", {}, []),
        ("name;n\nAral;5\nShell;7\nTotal;9\nEsso;2\n", {}, []),
        ("name;n\nAral;5\nTotal;5\nEsso;2\n", {}, []),
        ("name;n\nAral;1\nShell;1\nTotal care;1\nEsso;2\n", {}, []),
        (ROWS, {"header": False, "columns": ("SKU", "name", "n")}, [1]),
        (LONG + ROWS, {"header": False, "columns": ("sku", "name", "n"), "foot": 0}, [1, 302]),
        (ROWS, {"header": False, "columns": ("sku", "text", "n")}, []),
        (ROWS + ROWS, {"columns": ("sku", "name", "n")}, []),
    ],
    ids=count(),
)
def test_which_lines_within_a_table_are_no_records(text, options, numbers, form):
    assert doubted_rows(text, form, **options) == numbers


@pytest.mark.parametrize("size", ["", ", size = 50"])
async def test_each_such_line_is_held_and_no_other(size):
    config = CONFIG.replace("SPLIT", f'{{ split = "rows"{size} }}, ')
    async with open_harness(config.replace("FOOT", ', header = false, columns = ["sku", "name", "n"]')) as harness:
        await harness.send("stock", LONG + "Subtotal;;44850\nB1;Nut;2\nB2;Nut;3\nSubtotal;;5\nC1;Pin;1\n")
        await harness.settled()
        sent = [json.loads(body)["sku"] for body in harness.targets["db"].bodies]
    assert sorted(sent) == sorted([*(f"A{n}" for n in range(300)), "B1", "B2", "C1"])


@pytest.mark.parametrize("form", ["csv", "xlsx"])
@pytest.mark.parametrize("size", ["", ", size = 50"])
async def test_all_notes_are_held_with_their_foot(size, form):
    body = LONG + "Total;;9\n;;\nAll prices net;;\nPrinted by Ann;;\nPage one;;\n"
    config = CONFIG.replace("SPLIT", f'{{ split = "rows"{size} }}, ')
    if form == "xlsx":
        body = as_workbook(body)
        config = config.replace('"csv", delimiter = ";"', '"xlsx"')
    async with open_harness(config.replace("FOOT", "")) as harness:
        await harness.send("stock", body)
        await harness.settled()
        sent = [json.loads(body)["sku"] for body in harness.targets["db"].bodies]
        reasons = await harness.bus.store.query(lambda db: [reason for (reason,) in db.execute(HELD)])
    assert sorted(sent) == sorted(f"A{n}" for n in range(300))
    assert ["foot = 4" in reason for reason in reasons] == [True] * 4


@pytest.mark.parametrize("form", ["csv", "xlsx"])
@pytest.mark.parametrize(
    ("text", "is_doubted"),
    [
        (NAMES + "Cy;70", True),
        ("name;pos;n\nAnn;1;50\nBob;2;70\nCy;3;90", True),
        ("name;n\n" + "Ann;500\n" * 150 + "Cy;700", True),
        ("name;n\n" + "Ann;500\n" * 150 + "All;75000", False),
        (NAMES + "All;12", False),
        (NAMES + "T;2", False),
        (NAMES + "Total;99", False),
        (NAMES + ";99", False),
        (NAMES + "Printed:;2027", False),
        (NAMES + "Printed by Ann;", False),
        ("name;n\nAnn;1.250\nBob;500\nAll;1.750", False),
        ("day;n\n2027-01-30;50\n2027-01-31;70\n2027-01-31;120", False),
    ],
    ids=count(),
)
def test_which_lines_under_foot_look_like_a_row(text, is_doubted, form):
    found = []
    with noting_guesses(found.append):
        if form == "csv":
            list(RowReader(ReadOptions(dialect=CsvDialect(";"), foot=1), [text.encode()]).rows())
        else:
            XlsxCodec(Options(foot=1)).decode(as_workbook(text))
    assert [guess.place for guess in found if guess.is_notice] == ["foot"] * is_doubted


@pytest.mark.parametrize("split", ["", '{ split = "rows" }, ', '{ split = "rows", size = 50 }, '])
@pytest.mark.parametrize(("totals", "sent"), [("", False), (", count = 'int(source.foot[0][1]) - 1000'", True)])
async def test_a_row_under_foot_holds_the_whole_file_until_a_control_total_decides(split, totals, sent):
    async with open_harness(CONFIG.replace("SPLIT", split).replace("FOOT", f", foot = 1{totals}")) as harness:
        await harness.send("stock", "name;n\n" + "Ann;500\n" * 150 + "Cy;1150\n")
        await harness.settled()
        reasons = await harness.bus.store.query(lambda db: [reason for (reason,) in db.execute(HELD)])
        assert bool(harness.targets["db"].bodies) == sent
    assert ["count or sum" in reason for reason in reasons] == ([] if sent else [True])
