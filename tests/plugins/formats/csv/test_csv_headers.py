"""No row is taken for a header or a title. A header that cannot be used is refused with the options that read it."""

import tomllib
from pathlib import Path
from typing import Any

import pytest
from support.file_bus import file_bus
from support.open_codecs import csv_codec
from support.waiting import until

from esb import BadPart, DecodeError, EncodeError, Part

CONFIGURATION = """esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
file = "out"
name = "{body.no}.json"
[route.orders]
from = { file = "drop", settled = "50ms", every = "20ms" }
do = [{ read = "csv", delimiter = ";", skip_first = 1 }, { split = "rows" }, { write = "json" }]
to = ["out"]
"""


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 2])
async def test_a_file_without_its_title_is_set_aside_and_a_returned_one_is_taken(tmp_path: Path, count: int) -> None:
    drop, numbers = tmp_path / "drop", range(count)
    async with file_bus(tmp_path, CONFIGURATION):
        (drop / "bare.csv").write_text("no;name\n" + "".join(f"9{no};Bolt\n" for no in numbers))
        (drop / "day.csv").write_text("Orders\nno;name\n" + "".join(f"{no};=Nut;oops\n" for no in numbers))
        await until((drop / "bad" / "bare.csv.reason.txt").exists)
        assert "skip_first" in (drop / "bad" / "bare.csv.reason.txt").read_text()
        await until((drop / "bad" / "day.bad.csv").exists)
        (drop / "again.csv").write_text((drop / "bad" / "day.bad.csv").read_text().replace(";oops", ""))
        await until(lambda: len(list(tmp_path.glob("out/[0-9]*.json"))) == count)
    sent = sorted(path.read_text() for path in tmp_path.glob("out/[0-9]*.json"))
    assert sent == [f'{{"no":"{no}","name":"=Nut"}}' for no in numbers]


@pytest.mark.parametrize(
    ("body", "options"),
    [
        ("name,city\nHuber,Wien\n", {"skip_first": 1}),
        ("name,city\nHuber,Wien\nMeier,Graz\n", {"skip_first": 1}),
        ("no,name,qty\n1,Bolt,\n2,Nut,\n", {"skip_first": 1}),
        ("no,name,qty\nA,Bolt,\nB,Nut,3\n", {"skip_first": 1}),
        ("no,qty\n1,1\n", {"skip_first": 1}),
        ("no,name\n1,Bolt\n2,Nut\n3,Pin\n", {"skip_first": 2}),
        ("no,name\n1,Bolt\n2,Nut\n", {"head": 1}),
        ("no\n1\n2\n", {"skip_first": 1}),
        ("4711,Bolt\n", {}),
        ("no,name\n4711,Bolt\n", {"foot": 1}),
        ("1,Bolt\n", {"skip_first": 1, "header": False, "columns": ["no", "name"]}),
        ("1,Bolt\n2,Nut\n", {"skip_first": 1, "header": False, "columns": ["no", "name"]}),
    ],
)
def test_a_row_is_not_lost_in_the_place_of_a_missing_line(body: str, options: dict[str, Any]) -> None:
    with pytest.raises(DecodeError, match="looks like") as caught:
        next(csv_codec(**options).parts([body.encode()], "rows"), None)
    assert caught.value.code == "M218"


def test_the_last_of_several_rows_is_not_lost_in_the_place_of_a_missing_foot() -> None:
    with pytest.raises(DecodeError, match="line 3 looks like a row"):
        list(csv_codec(foot=1).parts([b"no,name\nA-4711,Bolt\nA-4712,Nut\n"], "rows"))


@pytest.mark.parametrize(
    ("body", "options", "count"),
    [
        ("Orders\nno,name\n", {"skip_first": 1}, 0),
        ("Orders,\nname,city\nHuber,Wien\n", {"skip_first": 1}, 1),
        ("Orders,24.12.2026\nname,city\nHuber,Wien\n", {"skip_first": 1}, 1),
        ("Number,Article\nno,name\n1,Bolt\n", {"skip_first": 1}, 1),
        ("Who,Where\nname,city\nHuber,Wien\n", {"skip_first": 1, "columns": ["name", "city"]}, 1),
        ("Sales\nname,2026\nBolt,3\n", {"skip_first": 1}, 1),
        ("no,qty\nTotal,0\n", {"foot": 1}, 0),
        ("no,qty\n4711,5\nTotal,5\n", {"foot": 1}, 1),
        ("no,qty\n4711,5\n9999,5\n", {"foot": 1}, 1),
        ("no,qty\n10,5\n90,5\n", {"foot": 1}, 1),
        ("no,name\n", {"skip_first": 1, "header": False, "columns": ["a", "b"]}, 0),
    ],
)
def test_a_file_with_all_its_lines_is_read(body: str, options: dict[str, Any], count: int) -> None:
    assert len(csv_codec(**options).decode(body.encode()).tree["rows"]) == count


@pytest.mark.parametrize("header", ['"x","y"', '"","x","y"', ",x,y"])
def test_an_option_names_the_column_of_the_row_names(header: str) -> None:
    body = f'{header}\n"a",1,2\n"b",3,4\n"c",5,\n'.encode()
    with pytest.raises(DecodeError, match='row_names = "row"'):
        csv_codec().decode(body)
    codec = csv_codec(row_names="row")
    [part, *_] = codec.parts([body], "rows")
    assert isinstance(part, Part)
    assert part.tree == codec.decode_part(part.raw).tree == {"row": "a", "x": "1", "y": "2"}


def test_row_names_are_advised_only_when_all_rows_have_one_more_cell() -> None:
    assert [type(part) for part in csv_codec().parts([b"x,y\na,1,2\nb,3,4\nc,5,\n"], "rows")] == [BadPart] * 3
    with pytest.raises(DecodeError, match=r"2 columns$"):
        csv_codec().decode(b"x,y\na,1,2\n3,4\n")


@pytest.mark.parametrize(
    ("header", "options", "names"),
    [
        ("x,x,x_2,,", {}, ["x_1", "x_3", "x_2"]),
        ('Title\n\n"5"" a",,2026', {"skip_first": 1}, ['5" a', "column_2", "2026"]),
        ('sep=,\n"a\nb",x,x', {}, ["a\nb", "x_1", "x_2"]),
        ("H\nx,x,y", {"head": 1}, ["x_1", "x_2", "y"]),
    ],
)
def test_the_options_for_columns_of_one_name_can_be_pasted(header: str, options: Any, names: list[str]) -> None:
    body = f"{header}\n1,2,3\n".encode()
    with pytest.raises(DecodeError) as caught:
        csv_codec(**options).decode(body)
    advised = tomllib.loads(f"a = {{ {str(caught.value).rpartition('. Write ')[2]} }}")["a"]
    assert csv_codec(**{**options, **advised}).decode(body).tree == {"rows": [dict(zip(names, "123", strict=True))]}


@pytest.mark.parametrize("start", ["<!DOCTYPE html>", "<html>", '<?xml version="1.0"?>'])
def test_a_web_page_is_not_a_column(start: str) -> None:
    with pytest.raises(DecodeError, match="this is HTML or XML"):
        csv_codec().decode(f"{start}\n<table>\n".encode())


def test_a_formula_in_the_header_is_treated_as_one_in_a_row() -> None:
    codec = csv_codec(formula="quote", header="once")
    assert codec.encode({"=A1": "x", "b": "y"}) == b"'=A1,b\r\nx,y\r\n"
    assert codec.head({"=A1": "x", "b": "y"}) == b"'=A1,b\r\n"
    with pytest.raises(EncodeError, match="formula"):
        csv_codec(formula="refuse").encode({"=A1": "x"})


def test_a_title_is_named_also_when_columns_have_types() -> None:
    with pytest.raises(DecodeError, match="skip_first = 1"):
        csv_codec(types={"no": "int"}, skip_first=0).decode(b"Orders\nno,name\n1,Bolt\n")


@pytest.mark.parametrize("header", ["a,b,a", "a,b,a,"])
def test_the_advised_options_read_rows_with_one_more_cell_than_a_header_that_repeats_a_name(header: str) -> None:
    body = f"{header}\n1,2,3,\n5,6,7,8\n".encode()
    with pytest.raises(DecodeError, match="The rows have one more cell") as caught:
        csv_codec().decode(body)
    advised = tomllib.loads(f"options = {{ {str(caught.value).rpartition('write ')[2]} }}")["options"]
    assert csv_codec(**advised).decode(body).tree["rows"][1] == {"a_1": "5", "b": "6", "a_2": "7", "column_4": "8"}


@pytest.mark.slow
async def test_a_file_with_a_second_header_in_another_order_is_set_aside(tmp_path: Path) -> None:
    reason = tmp_path / "drop" / "bad" / "day.csv.reason.txt"
    async with file_bus(tmp_path, CONFIGURATION):
        (tmp_path / "drop" / "day.csv").write_text("Orders\nno;name\n1;Bolt\nOrders\nname;no\nNut;2\n")
        await until(reason.exists)
    assert "line 5 is a second header" in reason.read_text()
    assert not (tmp_path / "out" / "Nut.json").exists()
