"""The table of a sheet is found wherever it stands, and no cell is lost or misnamed."""

import re
import tomllib
from typing import Any

import pytest
from esb_plugins.formats.xlsx.options import Options, check_options
from support.workbooks import new_book, read_rows, saved, workbook, xlsx_codec

from esb import BadPart, DecodeError, OptionError

ROWS = [{"id": "A", "qty": 1}, {"id": "B", "qty": 2}]
TABLE = [[None, "id", "qty"], [None, "A", 1], [None, "B", 2]]
TITLED = [["Orders of March"], [], *TABLE]


@pytest.mark.parametrize(
    ("rows", "options"),
    [
        ([[], [], *TABLE], {}),
        ([[" id ", None, "qty"], ["A", None, 1], [], [" "], [" id ", None, "qty"], ["B", " ", 2]], {}),
        (TITLED, {"range": "B3"}),
        (TITLED, {"columns": ["qty", "id"]}),
        ([["x", *row[1:], "note"] for row in TABLE], {"range": "b1:c"}),
        ([*TABLE, [], [None, "other", "table"]], {"range": "$B$1:$C$3"}),
        (TABLE[1:], {"header": False, "columns": ["id", "qty"], "range": "B1"}),
    ],
)
def test_a_table_is_found_wherever_it_begins(rows: Any, options: dict[str, Any]) -> None:
    assert read_rows(workbook(rows), **options) == ROWS


def test_the_foot_is_kept_apart_from_the_rows() -> None:
    decoded = xlsx_codec(foot=1).decode(workbook([*TABLE, [None, "Total", 3]]))
    assert (decoded.tree, decoded.about) == ({"rows": ROWS}, {"foot": [["Total", "3"]]})


def test_the_last_row_is_not_lost_in_the_place_of_a_missing_foot() -> None:
    with pytest.raises(DecodeError, match="line 3 looks like a row"):
        read_rows(workbook([["id", "qty"], ["A-9", 1], ["A-10", 2]]), foot=1)


def test_a_header_of_two_lines_is_read_from_its_second_line() -> None:
    book = new_book([["id", "amount"], [None, "net", "gross"], ["A", 1, 2]])
    book.active.merge_cells("A1:A2")
    book.active.merge_cells("B1:C1")
    with pytest.raises(DecodeError, match='range = "A2"'):
        read_rows(saved(book))
    assert read_rows(saved(book), range="A2") == [{"id": "A", "net": 1, "gross": 2}]


@pytest.mark.parametrize(
    ("rows", "options", "text"),
    [
        (TITLED, {}, 'is it a title.*range = "B3"'),
        ([["Orders"], ["of March"], ["for ACME"], ["id", "qty"], ["A", 1]], {}, 'range = "A4"'),
        ([["Customer", "ACME"], ["id", "qty", "sku"], ["A", 1, "x"]], {}, 'range = "A2"'),
        ([[None, "qty"], [1, 1], [2, 2]], {}, "column A has values, but no name"),
        (TABLE, {"range": "B2"}, "line 1 looks like the header"),
        (TABLE[1:2], {}, "is the header missing"),
        ([["id", "id"], [1, 2]], {}, 'names "id" twice'),
        (TABLE, {"columns": ["id", "count"]}, 'lacks "count" and has "qty" besides'),
        (TABLE, {"types": {"total": "int"}}, 'lacks "total", which types names'),
        ([["id", "#REF!"], [1, 2]], {}, "cell B1 has the error #REF!"),
        ([], {}, "is empty"),
    ],
)
def test_a_header_that_would_lose_or_misname_cells_refuses_the_file(rows: Any, options: Any, text: str) -> None:
    with pytest.raises(DecodeError, match=text):
        next(xlsx_codec(**options).parts([workbook(rows)], "rows"))


def test_a_value_beside_the_table_rejects_its_row() -> None:
    parts = list(xlsx_codec().parts([workbook([*TABLE, [None, "C", 3, "urgent"]])], "rows"))
    assert [type(part) is BadPart for part in parts] == [False, False, True]
    assert "line 4 has a value in column D, which has no name" in str(parts[2].error)


@pytest.mark.parametrize(
    "options",
    [{"range": "4"}, {"range": "C4:B9"}, {"range": "ZZZ1"}, {"sheet": "a/b"}, {"header": False}, {"foot": -1}],
)
def test_options_that_no_workbook_can_meet_are_refused(options: dict[str, Any]) -> None:
    with pytest.raises(OptionError):
        check_options(Options(**options))


@pytest.mark.parametrize("qty", [1, "one"])
@pytest.mark.parametrize("options", [{}, {"range": "B1:D3"}])
def test_the_advice_for_an_empty_cell_in_the_header_reads_all_rows(qty: Any, options: dict[str, Any]) -> None:
    note = ["note"] if options else []
    body = workbook([[None, "id", None, "qty"], [None, "A", "x", qty, *note], [None, "B", "y", qty]])
    with pytest.raises(DecodeError, match="column C has values, but no name") as caught:
        read_rows(body, **options)
    [advice] = re.findall(r"columns = .*\]", str(caught.value))
    rows = read_rows(body, **options, **tomllib.loads(f"read = {{ {advice} }}")["read"])
    assert rows == [{"id": "A", "column_2": "x", "qty": qty}, {"id": "B", "column_2": "y", "qty": qty}]
