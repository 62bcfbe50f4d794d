"""Rejected rows come back in a form that people can correct and put back as it is."""

import codecs
import csv
import io
import re
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.file_kit.rejected_files import format_rejected
from esb_plugins.formats import csv as csv_format
from esb_plugins.formats import fixed
from hypothesis import given, settings
from hypothesis import strategies as st
from support.open_codecs import csv_codec, opened

from esb import BadPart, DecodeError, FileSpelling, Part


def returned(body: bytes, **options: Any) -> bytes:
    """The file of the rejected rows of a body."""
    parts = csv_codec(**options).parts([body], "rows")
    return format_rejected([(part.line, part.raw, str(part.error)) for part in parts if isinstance(part, BadPart)])


def saved_by_a_spreadsheet(body: bytes) -> bytes:
    rows = list(csv.reader(io.StringIO(body.decode("utf-8-sig"), newline="")))
    file = io.StringIO(newline="")
    csv.writer(file).writerows([row + [""] * (len(rows[0]) - len(row)) for row in rows])
    return file.getvalue().encode("utf-8-sig")


def test_line_and_reason_are_below_their_names_and_are_skipped_when_the_file_comes_back() -> None:
    bad = returned(b"no,name,remark\n1,Bolt,ok\n2,Nut\n")
    assert bad.startswith(b'no,name,remark,line,reason\n2,Nut,,3,"line 3 has 2 cells')
    for body in (bad, saved_by_a_spreadsheet(bad)):
        assert csv_codec().decode(body).tree == {"rows": [{"no": "2", "name": "Nut", "remark": ""}]}
        [part] = csv_codec().parts([body], "rows")
        assert isinstance(part, Part)
        assert part.raw.split() == [b"no,name,remark", b"2,Nut,"]


def test_a_spreadsheet_reads_the_letters_of_a_returned_file() -> None:
    options: dict[str, Any] = {"columns": ["no", "name", "qty"], "types": {"qty": "int"}}
    bad = returned("no,name,qty\n1,Müller,3\n2,Jäger,three\n".encode(), **options)
    assert bad.startswith(codecs.BOM_UTF8)
    mended = bad.replace(b"three,3", b"3,3", 1)
    assert csv_codec(**options).decode(mended).tree == {"rows": [{"no": "2", "name": "Jäger", "qty": 3}]}


def test_a_row_that_is_still_bad_comes_back_without_second_columns() -> None:
    for body in (b"no,name\n1,Nut,x\n", b"no, name\n1, Nut, x\n"):
        bad = returned(body)
        assert returned(bad) == bad


def test_columns_of_the_file_itself_with_these_names_are_kept() -> None:
    rows = [{"machine": "M1", "line": "3", "reason": "tool broken"}]
    codec = csv_codec()
    assert codec.decode(codec.encode(rows)).tree == {"rows": rows}
    columns = ["machine", "line", "reason"]
    assert (
        csv_codec(columns=columns).decode(b"machine,line,reason\nM1,3,line 3 stopped\n").tree["rows"][0]["line"] == "3"
    )


@pytest.mark.parametrize("reason", ["line 7 is blank", "no such customer"])
def test_each_reason_names_its_line(reason: str) -> None:
    body = format_rejected([(7, b"id\n1\n", reason)])
    assert csv_codec().decode(body.replace(b"id,", b"id,n,").replace(b"\n1", b"\n1,2")).tree == {
        "rows": [{"id": "1", "n": "2"}]
    }


def all_returned(body: bytes, **options: Any) -> bytes:
    """The file that comes back when a step rejects each row."""
    codec = csv_codec(**options)
    rejected = [(part.line, part.raw, "=no ü") for part in codec.parts([body], "rows")]
    return format_rejected(rejected, FileSpelling(encoding=codec.encoding))


def rows_of_parts(body: bytes, **options: Any) -> list[Any]:
    codec = csv_codec(**options)
    parts: list[Any] = list(codec.parts([body], "rows"))
    assert [codec.decode_part(part.raw).tree for part in parts] == [part.tree for part in parts]
    return [part.tree for part in parts]


@settings(derandomize=True, deadline=None, max_examples=150)
@given(st.lists(st.text("=+-@' ,;\"\n\tA1", max_size=5), min_size=2, max_size=2))
@pytest.mark.slow
def test_a_returned_file_has_no_formula_and_comes_back_with_its_true_values(values: list[str]) -> None:
    body = csv_codec().encode({"=a": values[0], "b": values[1], "c": "-1.5"})
    bad = all_returned(body)
    cells = [cell for row in csv.reader(io.StringIO(bad.decode(), newline="")) for cell in row]
    assert "-1.5" in cells
    assert not [cell for cell in cells if re.match(r'(?!=".*"$)[=+@-].*[Aan]', cell, re.DOTALL)]
    assert rows_of_parts(bad) == rows_of_parts(saved_by_a_spreadsheet(bad)) == rows_of_parts(body)


@pytest.mark.parametrize(
    ("text", "options"),
    [
        ("Title\nH,1\na,b\n1,x\n2,y\nEnd\n", {"skip_first": 1, "head": 1, "foot": 1}),
        ("x;x;x\n1,5;2,5;=3\n4,5;5,5;y\n", {"skip_first": 1, "header": False, "columns": [*"abc"], "delimiter": ";"}),
        ("a,line,reason\n1,2,=x\n", {}),
        ("a,b\r1,x\r2,y\r", {}),
        ('"a,b,c";d\n1;2\n', {"delimiter": ";"}),
        ('size 5",b\n1,2\n', {}),
        ("a^b\n1^=2\n", {"delimiter": "^"}),
        ("a\n1\n2,5\n", {"delimiter": ";"}),
        ("a, b\n1, =2\n", {}),
        ("a,b\nr,1,2\n", {"row_names": "row"}),
        ("a,b\n1,x\n", {"encoding": "cp1252"}),
        ("a,b\n1,ü\n", {"encoding": "utf-16-le"}),
        ("a,b\n1,ü\n", {"encoding": "utf-16"}),
    ],
)
def test_returned_rows_are_read_with_the_options_of_their_route(text: str, options: dict[str, Any]) -> None:
    body = text.encode(options.get("encoding", "utf-8"))
    assert rows_of_parts(all_returned(body, **options), **options) == rows_of_parts(body, **options)


def test_the_added_columns_repeat_no_name() -> None:
    assert all_returned(b"Line,a,reason_2\n1,2,3\n").decode("utf-8-sig").startswith("Line,a,reason_2,line_3,reason_3\n")


@pytest.mark.parametrize(("delimiter", "encoding"), [(";", "utf-8-sig"), ("\t", "utf-16"), (",", "utf-8-sig")])
def test_a_spreadsheet_can_change_the_delimiter_and_the_encoding(delimiter: str, encoding: str) -> None:
    body = 'no|name|line|reason\r\n1|"Jäger, K."|2|why (line 2)\r\n'.replace("|", delimiter).encode(encoding)
    assert rows_of_parts(body, encoding="cp1252") == [{"no": "1", "name": "Jäger, K."}]


def test_a_decimal_mark_that_a_spreadsheet_can_have_changed_is_not_guessed() -> None:
    with pytest.raises(DecodeError, match="decimal mark"):
        csv_codec(decimal=".").decode(b"no;price;line;reason\n1;1,234;2;why (line 2)\n")


def test_control_totals_apply_to_returned_rows_only_when_they_are_there() -> None:
    codec = opened(csv_format.esb_codecs()[0], foot=1, count="2")
    bad = all_returned(b"a,b\n1,x\n")
    assert codec.decode(bad).tree == {"rows": [{"a": "1", "b": "x"}]}
    with pytest.raises(DecodeError, match="control total"):
        codec.decode(bad + b"End,2\n")


def test_returned_lines_of_fixed_width_are_read(tmp_path: Path) -> None:
    (tmp_path / "a.toml").write_text('field = [{ name = "a", width = 6 }, { name = "n", width = 1, type = "int" }]')
    codec = opened(fixed.esb_codecs()[0], tmp_path, layout="a.toml")
    [part] = codec.parts([b"=A,-B ?\n"], "rows")
    [again] = codec.parts([format_rejected([(1, part.raw, str(part.error))]).replace(b"?", b"7")], "rows")
    assert (again.tree, again.raw) == ({"a": "=A,-B", "n": 7}, b"=A,-B 7")


@pytest.mark.parametrize(
    "value", ["+49 (0)30 123-456", "+49 30/1234", "-1 234,50", "-1'234.50", " -5", "-1.5E-3", "-5 %", "-$5", "-5 EUR"]
)
def test_numbers_and_phone_numbers_get_no_apostrophe(value: str) -> None:
    bad = all_returned(csv_codec().encode({"id": "1", "value": value}))
    assert list(csv.reader(io.StringIO(bad.decode())))[1][1] == value


def test_a_spreadsheet_cannot_shorten_the_digits_of_a_returned_row() -> None:
    options: dict[str, Any] = {"columns": ["no", "ean", "qty"], "types": {"qty": "int"}}
    bad = returned(b"no,ean,qty\n004712,4006381333931,three\n", **options)
    saved = re.sub(rb"(?m)(?:^|(?<=,))\d+(?=,)", lambda cell: b"%g" % int(cell[0]), saved_by_a_spreadsheet(bad))
    assert b"4.00638e+12" not in saved
    rows = csv_codec(**options).decode(saved.replace(b"three,2", b"3,2", 1)).tree["rows"]
    assert rows == [{"no": "004712", "ean": "4006381333931", "qty": 3}]


def test_a_row_whose_quotes_are_still_wrong_comes_back_guarded_once() -> None:
    bad = returned(b'no,name\n007,"Nut"x\n8,Bolt\n')
    assert b'\n="007",' in bad
    assert b'\n="007",' in returned(bad)


@pytest.mark.parametrize("cell", [b"004712", b'"004712"'])
def test_guarded_digits_are_right_also_in_a_file_that_is_not_recognised_as_returned(cell: bytes) -> None:
    bad = returned(b"no,name,qty\n" + cell + b",Nut\n")
    assert csv_codec().decode(bad.replace(b"line,reason", b"row,why")).tree["rows"][0]["no"] == "004712"
    assert csv_codec(formula="keep").decode(bad).tree["rows"][0]["no"] == "004712"
