"""A first line that is a row or a title is never taken for the header, and the advice of its refusal works."""

import re
import tomllib
from typing import Any

import pytest
from esb_plugins.formats import xlsx
from support.open_codecs import csv_codec, opened
from support.workbooks import workbook

from esb import DecodeError
from esb.config.sections.tables.csv_file import FileForm
from esb.features.tables.files import read_table
from esb.message.guesses import noting_guesses

_SETTINGS = re.compile(r'[Ww]rite ((?:(?:, )?\w+ = (?:\[.*?\]|".*?"|\w+))+)')


def read(text: str, form: str = "csv", named: tuple[str, ...] = (), **options: Any) -> list[dict[str, Any]]:
    if form == "csv":
        return csv_codec(**options).with_columns(frozenset(named)).decode(text.encode()).tree["rows"]
    body = workbook([line.split(",") for line in text.splitlines()])
    return opened(xlsx.esb_codecs()[0], **options).with_columns(frozenset(named)).decode(body).tree["rows"]


def read_as_advised(text: str, form: str = "csv", named: tuple[str, ...] = (), **options: Any) -> list[list[Any]]:
    with pytest.raises(DecodeError) as refusal:
        read(text, form, named, **options)
    advice = tomllib.loads(f"read = {{ {_SETTINGS.findall(str(refusal.value))[0]} }}")["read"]
    return [list(row.values()) for row in read(text, form, named, **options, **advice)]


@pytest.mark.parametrize("form", ["csv", "xlsx"])
@pytest.mark.parametrize(
    "text",
    [
        "IN,2027-03-01,Fee,-8.50\nOUT,2027-03-02,Wage,21\n",
        "01.03.2027,01.03.2027,Fee\n02.03.2027,03.03.2027,Wage\n",
        "17,Anna,Ulm\n18,Bert,Bonn\n",
        "Anna,1984\nBert,1990\n",
        "A-1,Bolt\nA-2,Nut\n",
    ],
)
def test_a_first_line_like_the_rows_below_it_stays_a_row(text: str, form: str) -> None:
    assert read_as_advised(text, form) == [line.split(",") for line in text.splitlines()]


@pytest.mark.parametrize("form", ["csv", "xlsx"])
@pytest.mark.parametrize("header", ["sku,2026,2027", "sku,36,38,40", "sku,2027-01,2027-02", "sku,Q1,Q2", "sku,qty,100"])
def test_years_sizes_and_months_are_names(header: str, form: str) -> None:
    counts = ",7" * header.count(",")
    assert list(read(f"{header}\nA1{counts}\nA2{counts}\n", form)[0]) == header.split(",")


@pytest.mark.parametrize("form", ["csv", "xlsx"])
@pytest.mark.parametrize("named", [(), ("sku", "qty")])
@pytest.mark.parametrize("table", ["sku,qty,bin\nA,1,x\nB,2,y\n", "sku,qty\nA,1\nB,2\n"])
def test_a_title_with_a_number_gets_the_option_that_skips_it(table: str, named: tuple[str, ...], form: str) -> None:
    rows = [line.split(",") for line in table.splitlines()[1:]]
    if form == "csv":
        assert read_as_advised(f"Plant,1000\n{table}".replace(",", ";"), form, named) == rows
    assert read_as_advised(f"Plant,1000\n{table}", form, named) == rows


def test_lines_that_semicolons_divide_evenly_are_not_cut_at_their_decimal_commas() -> None:
    rows = [["Fee", "8,50"], ["Wage", "21,00"]]
    assert read_as_advised("Fee;8,50\nWage;21,00\n", header=False, columns=["text", "amount"]) == rows
    assert read_as_advised("text;amount, net\nFee;8,50\nWage;21,00\n") == rows
    assert len(read("1,a;b\n2,c;d\n", header=False, columns=["id", "tags"])) == 2
    assert len(read("a;1,2\nb;3,4\n", header=False, columns=["x", "y"], delimiter=",")) == 2


@pytest.mark.parametrize("last", ["Date downloaded: 2027-01-15", "Date downloaded,15/01/2027", "Date downloaded,x,"])
def test_a_last_line_with_the_day_of_the_download_gets_the_option_foot(last: str) -> None:
    rows = read_as_advised(f"sku,qty,bin\nA,1,x\nB,2,y\n{last}\n", types={"qty": "int"})
    assert rows == [["A", 1, "x"], ["B", 2, "y"]]


def test_such_a_line_is_no_silent_row_if_it_has_all_cells() -> None:
    guesses = []
    with noting_guesses(guesses.append):
        read("sku,qty,bin\nA,1,x\nB,2,y\nDate downloaded,15/01/2027,\n")
    assert ["foot = 1" in guess.remedy for guess in guesses] == [True]


@pytest.mark.parametrize("row", ['1, "a, b",c', '1,"a, b" ,c', ' "1" , "a, b" , "c" '])
@pytest.mark.parametrize("before", [0, 150])
def test_messages_and_tables_skip_the_spaces_around_a_quoted_cell(row: str, before: int) -> None:
    text = "id,name,note\n" + "0,x,y\n" * before + f"{row}\n2,x,y\n"
    table = read_table("t.csv", text.encode(), FileForm())
    assert list(read(text)[-2].values()) == table.rows[-2].cells == ["1", "a, b", "c"]
    assert table.rows[-1].line == before + 3


@pytest.mark.parametrize("row", ['1,"Ulm" am Main', "1", "1,a,b", "name,id"])
def test_messages_and_tables_refuse_the_same_rows(row: str) -> None:
    text = f"id,name\n0,x\n{row}\n2,y\n"
    with pytest.raises(DecodeError, match="line 3"):
        read(text)
    with pytest.raises(DecodeError, match="line 3"):
        read_table("t.csv", text.encode(), FileForm())


def test_a_table_may_have_unclear_columns_that_its_section_does_not_name() -> None:
    content = b"id,,note,note,line,reason\n1,a,b,c,2,line 2\n"
    table = read_table("t.csv", content, FileForm(), wanted=["id"])
    assert table.columns == ("id", "column_2", "note_1", "note_2", "line", "reason")
    with pytest.raises(DecodeError, match="line 1"):
        read_table("t.csv", content, FileForm(), wanted=["id", "note"])
