"""Spaces after the delimiters of a CSV file are none of its values where the header has them too."""

from pathlib import Path

import pytest
from support.open_codecs import csv_codec
from support.small_configs import HEAD, WHOLE, find_problems, registry, written

from esb import DecodeError
from esb.config.sections.tables.csv_file import FileForm
from esb.features.tables.files import read_table

ROWS = [{"no": "1", "status": "closed", "note": "a, b"}]


@pytest.mark.parametrize(
    "text",
    [
        'no, status, note\n1, closed, "a, b"\n',
        'no, "status", note\n1,closed, "a, b"\n',
        '"no", "status", "note"\n"1", "closed", "a, b"\n',
    ],
)
def test_spaces_as_in_the_header_are_skipped(text: str) -> None:
    codec = csv_codec()
    assert codec.decode(text.encode()).tree == {"rows": ROWS}
    [part] = codec.parts([text.encode()], "rows")
    assert codec.decode_part(part.raw).tree == ROWS[0]


def test_spaces_are_kept_where_the_header_has_none_or_the_step_says_so() -> None:
    kept = {"rows": [{"no": "1", "status": " closed"}]}
    assert csv_codec().decode(b"no,status\n1, closed\n").tree == kept
    assert csv_codec(spaces="keep").decode(b"no, status\n1, closed\n").tree == kept


def test_a_header_with_spaces_in_some_places_says_nothing() -> None:
    assert csv_codec().decode(b"no, status,note\n1, closed,x\n").tree["rows"][0]["status"] == " closed"


@pytest.mark.parametrize("header", ['no, "status"x', 'no, "status'])
def test_wrong_quotes_behind_a_space_of_the_header_are_named(header: str) -> None:
    with pytest.raises(DecodeError, match="wrong quoting on line 1") as refusal:
        csv_codec().decode(f"{header}\n1, closed\n".encode())
    assert refusal.value.code == "M210"


@pytest.mark.parametrize("before", [0, 1, 150])
@pytest.mark.parametrize("line", ['\t"A","b"', '"A",\t"b"', '"A",\xa0"b"', '"A",\t "b"'])
def test_a_tab_before_a_quote_is_refused_in_each_column_and_line(line: str, before: int) -> None:
    lines = [*(f"{'x' * (number + 1)},y,z" for number in range(before)), f"{line},c", "1,2,3"]
    with pytest.raises(DecodeError, match=f"before a quote on line {before + 1}[.]"):
        csv_codec().decode("\n".join(lines).encode())


def test_a_table_with_a_tab_before_a_quote_can_be_shown_but_not_uploaded() -> None:
    content = b'sku,name\nA,\t"b"\n'
    assert read_table("parts.csv", content, FileForm()).rows
    with pytest.raises(DecodeError, match="line 2: the quotes"):
        read_table("parts.csv", content, FileForm(), max_rows=10)


def test_only_spaces_are_skipped_before_a_quote() -> None:
    assert csv_codec(spaces="skip").decode(b'a,b\n "1",  "2"\n').tree["rows"] == [{"a": "1", "b": "2"}]
    with pytest.raises(DecodeError, match="remove it"):
        csv_codec(spaces="skip").decode(b'a,b\n1, \t"2"\n')


def test_a_delimiter_or_a_space_within_quotes_may_stand_before_a_quote() -> None:
    assert csv_codec(delimiter="\t").decode(b'a\tb\n\t"x\t ""y"""\n').tree["rows"] == [{"a": "", "b": 'x\t "y"'}]


@pytest.mark.parametrize(("row", "codes"), [(' "A",  "b"', []), ('"A",\t"b"', ["W955"]), ('\t"A","b"', ["W955"])])
def test_a_table_skips_spaces_before_a_quote_and_warns_of_a_tab(tmp_path: Path, row: str, codes: list[str]) -> None:
    (tmp_path / "lookups").mkdir()
    (tmp_path / "lookups/parts.csv").write_text(f"sku,name\n{row}\n")
    file = written(tmp_path, HEAD + '[lookup.parts]\ncsv = "parts.csv"\nkey = "sku"\n')
    assert [problem.code for problem in find_problems(file, registry()) if problem.code not in WHOLE] == codes


@pytest.mark.parametrize(
    ("rows", "codes"),
    [
        ("A,1,50,\nB,2,", ["W955"]),
        ("A,1,50,\nB,2,75,", ["W955"]),
        ("B,2,,\nA,1,50,,", ["W955"]),
        ('A,"1,50",\nB,2,', []),
        ("A,1,x,\nB,2,,", []),
    ],
)
def test_a_table_warns_of_a_row_that_is_longer_than_the_others(tmp_path: Path, rows: str, codes: list[str]) -> None:
    content = f"sku,price,note\n{rows}\n"
    (tmp_path / "lookups").mkdir()
    (tmp_path / "lookups/parts.csv").write_text(content)
    file = written(tmp_path, HEAD + '[lookup.parts]\ncsv = "parts.csv"\nkey = "sku"\n')
    assert [problem.code for problem in find_problems(file, registry()) if problem.code == "W955"] == codes
    assert len(read_table("parts.csv", content.encode(), FileForm(), max_rows=10).rows) == 2
