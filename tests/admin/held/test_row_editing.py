"""A bad CSV row becomes fields, and only the corrected cell changes."""

import csv
import io

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from esb.admin.held.row_editing import CsvForm, find_bad_row
from esb.admin.request_parsing import BadRequest

FORM: CsvForm = {"delimiter": ";", "quote": '"', "columns": [], "above": 1}
CELLS = st.lists(st.text('a ;"\n\rü', max_size=4), min_size=2, max_size=2)


@pytest.mark.parametrize(
    ("text", "place", "message", "marked", "values", "fixed"),
    [
        ('a;b\r\n"5";5\r\n', "body.b", 'it is "5"', "b", ["5", "1;2"], 'a;b\r\n"5";"1;2"\r\n'),
        ("No 1;b\n;", 'body["No 1"]', "is missing", "No 1", ["7", ""], "No 1;b\n7;"),
        ("a;b\nx;1\n", "map.o.n", '"x" is no number', "a", ["2", "1"], "a;b\n2;1\n"),
        ("a;b\n1\n", "line 7", "line 7 has 1 cell", "b", ["1", "2"], "a;b\n1;2\n"),
        ("a;b\n1;2;3\n", "line 7", "line 7 has 3 cells", "Cell 3", ["1", "2,3", ""], "a;b\n1;2,3\n"),
        ('title\na;b\n"1\n";2\n3;z\n', "rows.b", "line 5: no", "b", ["3", "4"], 'title\na;b\n"1\n";2\n3;4\n'),
    ],
)
def test_the_wrong_cell_is_marked_and_replaced(
    text: str, place: str, message: str, marked: str, values: list[str], fixed: str
) -> None:
    row = find_bad_row(text, FORM, message)
    assert [field.label for field in row.list_fields([{"place": place, "message": message}]) if field.fault] == [marked]
    assert row.with_values(values) == fixed


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(CELLS, CELLS)
def test_cells_are_read_and_written_as_by_the_module_csv(old: list[str], new: list[str]) -> None:
    csv.writer(file := io.StringIO(), delimiter=";").writerows([["a", "b"], old])
    row = find_bad_row(file.getvalue(), FORM, "")
    assert [field.value for field in row.list_fields([])] == old
    assert list(csv.reader(io.StringIO(row.with_values(new), newline=""), delimiter=";")) == [["a", "b"], new]


@pytest.mark.parametrize("text", ["", "a;b\n", "a,b\n1,2\n", "title\na;b\n1;2\n3;4\n"])
def test_there_are_no_fields_where_the_row_is_not_certain(text: str) -> None:
    assert find_bad_row(text, FORM, "is wrong") is None


def test_a_file_without_quotes_takes_no_delimiter_in_a_cell() -> None:
    row = find_bad_row('1";2', {**FORM, "quote": "", "columns": ["a", "b"]}, "")
    assert row.with_values(['1"', '3"']) == '1";3"'
    with pytest.raises(BadRequest, match="has no quotes"):
        row.with_values(["1;", "2"])
