"""A cell is read as the value that its spreadsheet means, or its row is rejected."""

from datetime import date, datetime, time, timedelta
from decimal import Decimal
from io import BytesIO
from typing import Any

import pytest
import xlsxwriter
from openpyxl.utils.datetime import MAC_EPOCH
from support.workbooks import new_book, read_rows, saved, workbook, xlsx_codec, xml_files, zipped

from esb import BadPart, DeclaredText, DecodeError, TimeText, plain_text


def value_of(cell: Any, **options: Any) -> Any:
    return read_rows(workbook([["id", "v"], ["A", cell]]), **options)[0]["v"]


VALUES = [
    *[(text, text) for text in ("01067", "1250,5", "n/a", " a ", "1E5", "2026-03-01", "TRUE")],
    (7, 7),
    (-7.0, -7),
    (7.25, Decimal("7.25")),
    (0.1 + 0.7, Decimal("0.8")),
    (4006381333931, 4006381333931),
    (999_999_999_999_999, 999_999_999_999_999),
    (1e-7, Decimal("0.0000001")),
    (True, True),
    (None, None),
    ((0.19, "0%"), Decimal("0.19")),
    ((1.255, "0.00"), Decimal("1.255")),
    ((1200, '#,##0 "days"'), 1200),
    ((5, "[Red]0.00E+00"), 5),
    ((1067, "00000"), "01067"),
    ((28195, "00000"), "28195"),
    ((1234567, "00000"), "1234567"),
    ((10671234, r"00000\-0000"), "01067-1234"),
    ((17, '"INV-"0000'), "INV-0017"),
    ((612345678, '0#" "##" "##" "##" "##'), "06 12 34 56 78"),
    (date(2026, 3, 1), "2026-03-01"),
    ((46082, "[$-407]d. mmmm yyyy;@"), "2026-03-01"),
    ((46082.5, "DD.MM.YYYY"), "2026-03-01T12:00:00"),
    (datetime(2026, 3, 1), "2026-03-01T00:00:00"),
    ((46082.354166666664, "yyyy-mm-dd hh:mm"), "2026-03-01T08:30:00"),
    ((46082.99999999999, "yyyy-mm-dd hh:mm"), "2026-03-02T00:00:00"),
    ((10, "yyyy-mm-dd"), "1900-01-10"),
    (date(9999, 12, 31), "9999-12-31"),
    (time(8, 30), "08:30:00"),
    ((1.5, "h:mm"), "129600s"),
    (timedelta(hours=25, minutes=30), "91800s"),
]


def test_each_cell_is_read_as_the_value_that_it_means() -> None:
    rows = read_rows(workbook([["id", "v"], *(["A", cell] for cell, _ in VALUES)]))
    assert [(row["v"], type(plain_text(row["v"]))) for row in rows] == [(value, type(value)) for _, value in VALUES]


def test_dates_of_a_workbook_that_counts_from_1904_are_not_four_years_early() -> None:
    book = new_book([["v"], [date(2026, 3, 1)], [date(1904, 1, 1)]])
    book.epoch = MAC_EPOCH
    assert read_rows(saved(book)) == [{"v": "2026-03-01"}, {"v": "1904-01-01"}]


@pytest.mark.parametrize(
    ("cell", "cause"),
    [
        ("#DIV/0!", "the error #DIV/0!"),
        ("=1+1", "a formula without a saved value"),
        (1234567890123450000, "over 15 digits"),
        ((60, "yyyy-mm-dd"), "no day"),
        ((0, "yyyy-mm-dd"), "no day"),
        ((20260301, "yyyy-mm-dd"), "no day"),
    ],
)
def test_a_cell_without_a_usable_value_rejects_its_row_also_when_the_row_is_read_again(cell: Any, cause: str) -> None:
    body, codec = workbook([["id", "v"], ["A", 1], ["B", cell], ["C", 3]]), xlsx_codec()
    with pytest.raises(DecodeError, match=f"line 3: v has .*{cause}") as caught:
        codec.decode(body)
    assert (caught.value.code, caught.value.place) == ("M890", "rows.v")
    first, bad, last = codec.parts([body], "rows")
    assert (first.tree["v"], type(bad), bad.line, last.tree["v"]) == (1, BadPart, 3, 3)
    with pytest.raises(DecodeError, match=cause):
        codec.decode_part(bad.raw)


def test_the_zero_that_a_library_saves_for_each_formula_is_not_taken_for_its_value() -> None:
    file = BytesIO()
    with xlsxwriter.Workbook(file, {"in_memory": True}) as book:
        book.add_worksheet().write_column(0, 0, ["v", "=20+22"])
    with pytest.raises(DecodeError, match="formula without a saved value"):
        read_rows(file.getvalue())


def test_a_formula_gives_its_saved_value() -> None:
    cells = ["<c><f>A1</f><v>0</v></c>", '<c t="str"><f>A1</f><v>020101</v></c>', '<c t="str"><f>A1</f><v/></c>']
    body = zipped(xml_files("".join(f"<row>{cell}</row>" for cell in cells)))
    assert read_rows(body) == [{"v": 0}, {"v": "020101"}]


@pytest.mark.parametrize(
    ("kind", "cell", "value"),
    [
        ("text", 28195, DeclaredText("28195")),
        ("text", 7.25, DeclaredText("7,25")),
        ("text", None, DeclaredText("")),
        ("int", "17", 17),
        ("int", None, None),
        ("decimal", "1.250,5", Decimal("1250.5")),
        ("decimal", 1.234, Decimal("1.234")),
        ("bool", "WAHR", True),
        ("bool", 0, False),
        ("date", date(2026, 3, 1), TimeText("2026-03-01")),
        ("date", "2026-03-01", TimeText("2026-03-01")),
    ],
)
def test_types_give_a_column_one_type(kind: str, cell: Any, value: Any) -> None:
    found = value_of(cell, types={"v": kind}, decimal=",")
    assert (found, type(found)) == (value, type(value))


@pytest.mark.parametrize(
    ("kind", "cell"),
    [("int", 1.5), ("decimal", "1.234"), ("date", 46082), ("date", "01/03/2026"), ("date", "2026-02-30")],
)
def test_a_cell_that_is_not_clearly_of_its_type_is_refused(kind: str, cell: Any) -> None:
    with pytest.raises(DecodeError, match="line 2: v") as caught:
        value_of(cell, types={"v": kind})
    assert caught.value.code == "M293"


@pytest.mark.parametrize(
    ("number", "code", "value"),
    [
        (5, "#,##0.00 USD", 5),
        (5, "0 pcs", 5),
        (5, "Standard", 5),
        (5, '0" [h]"', 5),
        (46000, '[=0]"";dd.mm.yyyy', "2025-12-09"),
        (0.5, "hh:mm:ss.000", "12:00:00"),
        (1067, "[<=99999]00000;00000-0000", "01067"),
        (10671234, "[<=99999]00000;00000-0000", "01067-1234"),
    ],
)
def test_a_unit_or_a_condition_in_a_format_does_not_change_the_meaning(number: float, code: str, value: object) -> None:
    assert read_rows(workbook([["v"], [(number, code)]])) == [{"v": value}]
