"""Lines that are read a block at a time give the rows and the faults of lines that are read one by one."""

import random
from typing import Any

import pytest
from esb_plugins.formats.csv import row_reader
from esb_plugins.formats.csv.read_options import ReadOptions
from esb_plugins.formats.csv.row_reader import RowReader
from esb_plugins.formats.csv.rows import Row
from esb_plugins.formats.csv.writer import WriteOptions, Writer
from support.open_codecs import cut

from esb import CsvDialect, CsvReader, DecodeError, EncodeError
from esb.message.csv import csv_reader

ROWS = ["1,a,2", '2,"b,c",3', "3,Köln,4", "4,,5", '"5","""",6']
ODD_LINES = [
    *("1.250,1.250,1.250", '"1,5","1,5","1,5"', "1,a,9.99", "Total,,9", "1,a,"),
    *("", " ", ",,", " , ,", '"","",""', "id,name,qty", "\ufeff1,a,2", "#1,a,2", "1,#,2", "1,a", "1,a,2,", "1,a,2,3"),
    *('1,"a\nb\nc",2', '1,"a\n\n""\nc",2'),
    *('1,"a\nb",2', '1,"a,2', '1,a"b,2', '1,"a"b,2', '1, "a",2', '1,="007",2', "1,NULL,2", '1,"NULL",2', "1,a,x"),
    *("1,\0,2", "1,\udcff,2", "1,K\udcc3\udcb6ln,2", "1,\udc85,2", "1,a,2\\", "1,a\\,b,2", f"1,{'a' * 200},2"),
]
OPTIONS: list[dict[str, Any]] = [
    {"header": False, "columns": ("id", "name", "qty")},
    {"dialect": CsvDialect(escape="\\")},
    {"dialect": CsvDialect(quote="")},
    {"dialect": CsvDialect(skip_spaces=True)},
    *({"encoding": "cp1252"}, {"encoding": "iso8859-1"}, {"comment": "#"}, {"null": "NULL"}, {"null": ""}),
    *({"skip_blank": False}, {"pad": True}, {"foot": 1}, {"max_row": 150}, {"types": {"qty": "int"}}),
    *({"sums": ("qty",)}, {"foot": 2}, {"mark": "?"}),
    {"decimal": ",", "mark": ",", "types": {"name": "text", "qty": "decimal"}},
]


def outcome(options: ReadOptions, chunks: list[bytes], *, by_line: bool) -> list[Any]:
    found: list[Any] = []
    try:
        reader = RowReader(options, chunks, by_line=by_line)
        for row in reader.rows():
            kinds = [(type(value), getattr(value, "mark", "")) for value in (row.values or {}).values()]
            found.append((repr(row), kinds))
    except DecodeError as error:
        return [*found, str(error)]
    return [*found, reader.row_count, reader.sums, reader.foot, str(reader.first_fault)]


@pytest.mark.parametrize("files", [200, pytest.param(800, marks=pytest.mark.soak)])
@pytest.mark.slow
def test_blocks_give_the_rows_and_faults_of_single_lines(files: int, monkeypatch: pytest.MonkeyPatch) -> None:
    dice = random.Random(19)
    monkeypatch.setattr(csv_reader, "BLOCK_LINES", 4)
    for _ in range(files):
        options = ReadOptions(**dice.choice(OPTIONS) | dice.choice([{}, *OPTIONS]))
        lines = dice.choices(ROWS, k=50)
        for _ in range(dice.randint(0, 3)):
            lines[dice.randrange(50)] = dice.choice(ODD_LINES)
        text = dice.choice(["\n", "\r\n", "\r"]).join(["id,name,qty", *lines, *dice.choice([[], [""]])])
        body = text.encode("utf-8" if "\ufeff" in text else options.encoding, "surrogateescape")
        chunks, by_line = cut(body, dice.choice([70, 10_000])), dice.random() < 0.7
        in_blocks = outcome(options, chunks, by_line=by_line)
        with monkeypatch.context() as patch:
            patch.setattr(CsvReader, "read_block", lambda self: None)
            patch.setattr(row_reader, "_MIN_BLOCK_ROWS", 1000)
            assert in_blocks == outcome(options, chunks, by_line=by_line), (options, body)


def written(options: WriteOptions, row: dict[str, Any]) -> bytes | str:
    try:
        return Writer(options).write([row])
    except EncodeError as error:
        return str(error)


def test_a_row_that_is_searched_at_once_gets_the_quotes_of_single_cells(monkeypatch: pytest.MonkeyPatch) -> None:
    dice = random.Random(80)
    cells = [None, "", "NULL", " a", "#a", 1.5, *'abcdefgh ,;"\\\r\n\0\x1a\ufeff']
    for _ in range(2000):
        dialect = CsvDialect(dice.choice(",;"), dice.choice(['"', ""]), dice.choice(["\\", ""]), dice.random() < 0.2)
        options = WriteOptions(dialect=dialect, null=dice.choice([None, "", "NULL"]), comment=dice.choice(["", "#"]))
        row = {name: dice.choice(cells) for name in "ab"}
        at_once = written(options, row)
        with monkeypatch.context() as patch:
            patch.setattr(Writer, "_may_need_quotes", lambda *_: True)
            assert at_once == written(options, row)


def test_a_block_continues_behind_the_last_record_and_the_iterator_behind_the_block() -> None:
    reader = CsvReader([b'a,b\n1,"x,y"\n2,z\n', b"3,w\n"], CsvDialect())
    records = iter(reader)
    next(records)
    assert reader.read_block() == ([["1", "x,y"], ["2", "z"]], ['1,"x,y"\n', "2,z\n"])
    assert [(record.cells, record.line) for record in records] == [(["3", "w"], 4)]


def test_each_row_of_a_long_file_has_its_own_line() -> None:
    body = "id,name\n" + "".join(f"{number},x\n" for number in range(2, 500))
    rows = list(RowReader(ReadOptions(), [body.encode()]).rows())
    assert rows == [Row({"id": str(number), "name": "x"}, f"{number},x\n", number) for number in range(2, 500)]
