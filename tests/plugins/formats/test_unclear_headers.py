"""CSV and workbooks ignore unused columns without a name of their own, and no header swaps values."""

import json
import re
from pathlib import Path
from unittest.mock import Mock

import pytest
from esb_plugins.file_kit.rejected_files import rejected_files
from support.open_codecs import csv_codec
from support.workbooks import workbook, xlsx_codec

from esb import BadPart, DecodeError
from esb.admin.held.row_editing import find_bad_row
from esb.config.sections.tables.csv_file import CsvFile, FileForm
from esb.message.csv.column_names import UsedColumns
from esb.testing.harness import open_harness

CODECS = {"csv": csv_codec, "xlsx": xlsx_codec}
USED = UsedColumns(["id", "qty"])
in_each_format = pytest.mark.parametrize("form", CODECS)
CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
file = "out"
[route.stock]
from = { file = "drop" }
do = [{ read = "FORM" }, STEPS, { write = "json" }]
to = ["out"]
[map.line]
value = 'VALUE'
"""
BY_ROW = '{ split = "rows" }, { map = "line" }'


def file_of(text, form):
    rows = [[cell or None for cell in line.split(",")] for line in text.splitlines()]
    return text.encode() if form == "csv" else workbook(rows)


@pytest.mark.slow
@in_each_format
@pytest.mark.parametrize(
    ("steps", "value", "is_read"),
    [
        (BY_ROW, "body.id", True),
        ('{ map = "line" }', 'body.rows.filter(r, r.id != "").map(r, r.id)', True),
        ('{ map = "line", each = "body.rows" }', "item.id", True),
        (BY_ROW, 'body.id + default(body.unit, "")', False),
        (BY_ROW, 'body.id + default(body.note, "")', False),
        ('{ split = "rows" }, { template = "text", text = "{body.id}" }, { read = "text" }', "1", True),
        (BY_ROW, "body[body.id]", False),
        (BY_ROW, "[body.id, body]", False),
        (BY_ROW, "[body.id, size(raw)]", False),
        ('{ split = "rows" }, { map = "line", into = "body.more" }', "body.id", False),
    ],
)
@pytest.mark.soak(ci_step=3)
async def test_a_file_is_read_if_its_route_certainly_needs_no_unclear_column(form, steps, value, is_read):
    async with open_harness(CONFIG.replace("FORM", form).replace("STEPS", steps).replace("VALUE", value)) as harness:
        await harness.send("stock", file_of("unit,,id,unit\nkg,7,id,g\n", form))
        await harness.settled()
        assert len(harness.targets["out"].bodies) == is_read


@in_each_format
@pytest.mark.parametrize("options", [{}, {"columns": ["id", "qty"]}])
@pytest.mark.parametrize("header", [",id,,qty,", "x,id,x,qty,x"])
def test_rows_with_unused_columns_are_stored_rejected_and_returned(form, header, options):
    codec = CODECS[form](types={"qty": "int"}, **options).with_columns(USED)
    good, bad = codec.parts([file_of(f"{header}\n1,A,2,3,4\n5,B,6,many,8\n", form)], "rows")
    assert codec.decode_part(good.raw).tree.items() >= {"id": "A", "qty": 3}.items()
    [returned] = rejected_files(f"a.{form}", [(3, bad.raw, str(bad.error))], form).values()
    [row] = CODECS[form](**options).with_columns(USED).decode(returned).tree["rows"]
    assert (row["id"], row["qty"]) == ("B", "many")


@in_each_format
def test_a_shifted_cell_is_no_unused_column(form):
    codec = CODECS[form]().with_columns(USED)
    *_, shifted = codec.parts([file_of("id,qty,\nA,1\nB,2\nC,3,50\n", form)], "rows")
    assert isinstance(shifted, BadPart)
    with pytest.raises(DecodeError):
        codec.decode_part(shifted.raw)


@in_each_format
@pytest.mark.parametrize(("header", "other"), [("net,unit,tax,unit", "tax,unit,net,unit"), (",net,,tax", ",tax,,net")])
def test_the_advised_columns_refuse_another_order(form, header, other):
    rows = "\n1,2,3,4\n5,6,7,8\n"
    with pytest.raises(DecodeError) as caught:
        CODECS[form]().decode(file_of(header + rows, form))
    columns = json.loads(re.findall(r"columns = (\[.*\])", str(caught.value))[0])
    codec = CODECS[form](columns=columns)
    assert codec.decode(file_of(header + rows, form)).tree["rows"][0] == dict(zip(columns, "1234", strict=True))
    with pytest.raises(DecodeError):
        codec.decode(file_of(other + rows, form))


@pytest.mark.parametrize(("form", "skip"), [("csv", {"skip_first": 1}), ("xlsx", {"range": "A2"})])
def test_columns_by_position_refuse_a_skipped_header_in_another_order(form, skip):
    codec = CODECS[form](header=False, columns=["id", "qty", "x", "x_2"], **skip)
    assert codec.decode(file_of("id,qty,x,x\n1,2,3,4\n", form)).tree["rows"]
    with pytest.raises(DecodeError, match="a skipped header"):
        codec.decode(file_of("qty,id,x,x\n1,2,3,4\n", form))


def test_no_row_is_taken_below_a_skipped_header_in_another_order():
    parts = csv_codec(header=False, columns=["id", "qty"], skip_first=1).parts([b"qty,id\n1,2\n3,4\n"], "rows")
    with pytest.raises(DecodeError, match="a skipped header"):
        next(parts)


@pytest.mark.parametrize(("form", "count"), [("csv", 1), ("csv", 700), ("xlsx", 31)])
@pytest.mark.parametrize(
    "second",
    ["qty,id,net", "\ufeffQTY, Id,net", "new,id,qty,net", "id,net", "qty,id,tax", "May\nnet,qty,id", "A,1,2qty,id,net"],
)
def test_no_row_below_a_second_header_in_another_order_becomes_a_part(form, count, second):
    text = "id,qty,net\n" + "A,1,2\n" * count + second + "\n3,later,4" * 5
    parts = []
    with pytest.raises(DecodeError, match="is a second header"):
        parts.extend(CODECS[form]().parts([file_of(text, form)], "rows"))
    assert not any(b"later" in part.raw for part in parts)


@pytest.mark.parametrize(("form", "count"), [("csv", 1), ("csv", 700), ("xlsx", 31)])
@pytest.mark.parametrize(
    ("header", "row", "second"),
    [
        ("id,qty,net", "A,1,2", "id,qty,gross"),
        ("id,qty,net", "A,1,2", "id,amount,net"),
        ("id,qty,net", "A,1,2", "sku,qty,net"),
        ("id,qty", "1,2", "id,weight"),
        ("id,qty,unit", "A,few,kg", "id,qty,colour"),
        ("id,qty,unit", "A,few,kg", "sku,qty,unit"),
    ],
)
def test_a_second_header_that_renames_a_column_is_no_row(form, count, header, row, second):
    text = "\n".join([header, *[row] * count, second, row])
    with pytest.raises(DecodeError, match=f"line {count + 2} is a second header"):
        list(CODECS[form]().with_columns(USED).parts([file_of(text, form)], "rows"))


@in_each_format
@pytest.mark.parametrize(
    "text",
    [
        "who,red,blue\nAl,,blue\nJo,red,blue",
        "who,red,blue,age\nAl,red,,4\nJo,red,blue,old",
        "a,b\nx,y\na,z",
        "who,red,blue\nAl,no,no\nJo,red,blue",
        "a,b\nB,B\nA,B",
    ],
)
def test_a_row_of_a_survey_may_repeat_the_names_of_its_columns(form, text):
    assert len(CODECS[form]().decode(file_of(text, form)).tree["rows"]) == 2


def test_joined_files_may_each_begin_with_a_byte_order_mark():
    assert csv_codec().decode("\ufeffid,qty\nA,1\n".encode() * 2).tree == {"rows": [{"id": "A", "qty": "1"}] * 2}


@in_each_format
def test_spaces_around_a_name_are_ignored_also_within_quotes(form):
    body = b'" id","qty "\n" A","1"\n" id","qty "\n' if form == "csv" else workbook([[" id", "qty "], [" A", "1"]])
    assert CODECS[form]().decode(body).tree == {"rows": [{"id": " A", "qty": "1"}]}


def test_a_table_of_the_configuration_ignores_spaces_within_the_quotes_of_a_name():
    assert CsvFile(Path("t.csv"), FileForm(), Mock(), data=b'" id","qty "\n"A","1"\n').columns == ("id", "qty")


@in_each_format
@pytest.mark.parametrize(
    "text",
    [
        "id,10,20,30\nA,20,30,10",
        "who,A,B\nJo,B,A",
        "who,red,blue\n,red,blue",
        "name,type,size\ntype,name,4",
        "a,b\nA,B",
    ],
)
def test_a_row_may_have_names_of_columns_as_values(form, text):
    assert len(CODECS[form]().decode(file_of(text, form)).tree["rows"]) == 1


@in_each_format
@pytest.mark.parametrize(
    "text", ["A,B,C\nB,A,C", "who,early,late\n,late,early", "field,type,label,note\ntype,string,Note,Label"]
)
def test_a_line_of_texts_with_names_of_the_header_in_other_places_is_refused(form, text):
    with pytest.raises(DecodeError, match="second header"):
        CODECS[form]().decode(file_of(text, form))


@in_each_format
@pytest.mark.parametrize("text", ["x,y\n1,2\ny,x", "x,y\n-1,-2\ny,x", "who,city,land\nJo,Ulm,DE\ncity,who,mail"])
def test_a_second_header_is_known_by_its_words_or_by_numbers_above_it(form, text):
    with pytest.raises(DecodeError, match="second header"):
        CODECS[form]().decode(file_of(text, form))


@pytest.mark.slow
@in_each_format
@pytest.mark.parametrize("steps", ["", '{ write = "json" }', """{ keep = 'body.rows[2].id != ""', reason = "no" }"""])
async def test_a_joined_file_goes_on_unchanged_if_no_column_is_used(form, steps):
    config = CONFIG.replace("FORM", form).replace('STEPS, { write = "json" }', steps).replace("VALUE", "1")
    joined = file_of("id,qty\nA,1\nqty,id\n2,B\n", form)
    async with open_harness(config) as harness:
        await harness.send("stock", joined)
        await harness.settled()
        assert harness.targets["out"].bodies == ([] if steps else [joined])


@pytest.mark.parametrize("line", [2, 3, 4])
def test_the_editor_offers_no_fields_from_a_second_header_on(line):
    form = {"delimiter": ",", "quote": '"', "columns": [], "above": 0}
    assert (find_bad_row("id,qty\nA,1\nqty,id\n2,B\n", form, f"line {line}") is None) == (line > 2)


def test_the_refusal_names_a_missing_column_that_may_be_the_nameless_one():
    with pytest.raises(DecodeError, match='The header lacks "qty", which the route reads'):
        csv_codec().with_columns(USED).decode(b"id,,net\nA,1,2\n")


@pytest.mark.parametrize("second", [b"qty,id", b"id,weight"])
def test_a_table_of_the_configuration_refuses_a_second_header_with_other_columns(second):
    diagnostics = Mock()
    CsvFile(Path("t.csv"), FileForm(), diagnostics, data=b"id,qty\nA,1\n%b\n2,B\n" % second)
    assert "a second header" in str(diagnostics.mock_calls)


@pytest.mark.parametrize(("form", "count"), [("csv", 1), ("csv", 700), ("xlsx", 31)])
@pytest.mark.parametrize(("header", "again"), [("id,qty", "ID,Qty"), ("ID,QTY", "id,qty")])
def test_a_header_that_comes_again_in_another_letter_case_is_skipped(form, count, header, again):
    text = f"{header}\n" + "A,1\n" * count + f"{again}\nB,2\n"
    rows = CODECS[form]().with_columns(USED).decode(file_of(text, form)).tree["rows"]
    assert [row["id"] for row in rows] == ["A"] * count + ["B"]
