"""A written cell has the value that was meant, as another library reads it, or the value is refused."""

from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any

import pytest
from esb_plugins.formats.xlsx import writer
from hypothesis import given, settings
from hypothesis import strategies as st
from support.workbooks import cells_of, loaded, read_rows, workbook, xlsx_codec

from esb import EncodeError

TEXTS = ["=1+1", "{=A1}", "+1", "@a", "01067", "1E5", "2026-03-01", "http://example.org", "#N/A", "<r><t>a</t></r>"]


def test_a_text_stays_a_text_in_the_header_and_in_the_rows() -> None:
    sheet = loaded(xlsx_codec(sheet="Orders").encode([{"=A1": text} for text in TEXTS]))["Orders"]
    found = [(cell.value, cell.data_type, cell.number_format, cell.hyperlink) for cell in sheet["A"]]
    assert found == [(text, "s", "@", None) for text in ["=A1", *TEXTS]]


def test_numbers_and_times_become_cells_of_their_kind() -> None:
    moment = datetime(2026, 7, 1, 22, 30, tzinfo=UTC)
    row = [4006381333931, Decimal("12.50"), 0.5, True, None, date(2026, 3, 1), moment, timedelta(hours=25)]
    body = xlsx_codec().encode(dict(zip("abcdefgh", row, strict=True)))
    assert cells_of(body)[1] == [*row[:5], datetime(2026, 3, 1), datetime(2026, 7, 2, 0, 30), row[7]]
    assert [cell.number_format for cell in loaded(body).active[2][:2]] == ["0", "0.00"]


def test_types_make_dates_and_numbers_of_texts_and_texts_of_long_numbers() -> None:
    codec = xlsx_codec(types={"a": "date", "b": "date", "c": "decimal", "d": "text"}, decimal=",")
    body = codec.encode({"a": "2026-03-01", "b": "2026-03-01T07:30:00Z", "c": "7,25", "d": 10**18 + 1})
    assert cells_of(body)[1] == [datetime(2026, 3, 1), datetime(2026, 3, 1, 8, 30), 7.25, "1000000000000000001"]


def test_dates_that_were_read_are_written_as_dates_and_texts_as_texts() -> None:
    row = [datetime(2026, 3, 1, 8, 30), time(8, 30), timedelta(hours=25), date(2026, 3, 1), "2026-03-01"]
    decoded = xlsx_codec().decode(workbook([list("abcde"), row]))
    written = xlsx_codec(sheet="Copy").encode(decoded.tree, decoded.memory)
    assert cells_of(written)[1] == [*row[:3], datetime(2026, 3, 1), "2026-03-01"]


def test_only_an_unchanged_workbook_keeps_its_bytes() -> None:
    body, codec = workbook([["v"], [1]]), xlsx_codec()
    decoded = codec.decode(body)
    assert codec.encode(decoded.tree, decoded.memory) == body
    decoded.tree["rows"][0]["v"] = True
    assert read_rows(codec.encode(decoded.tree, decoded.memory))[0]["v"] is True
    decoded = xlsx_codec(sheet="A").decode(workbook({"A": [["v"], [1]], "Salaries": [["v"], [2]]}))
    assert loaded(codec.encode(decoded.tree, decoded.memory)).sheetnames == ["Sheet1"]


def test_the_same_rows_give_the_same_bytes_at_any_time() -> None:
    body = xlsx_codec().encode({"v": 1})
    assert (xlsx_codec().encode({"v": 1}), loaded(body).properties.created.year) == (body, 2000)


@pytest.mark.parametrize(
    ("value", "code"),
    [
        (1234567890123456789, "M892"),
        (Decimal(1) / 3, "M892"),
        (Decimal("1E-400"), "M892"),
        ("a" * 32_768, "M892"),
        ("😀" * 16_384, "M892"),
        ("\ud800", "M892"),
        ("_x0041_x0042_", "M892"),
        (date(1899, 12, 31), "M892"),
        (float("nan"), "M226"),
        ([1], "M227"),
    ],
    ids=lambda value: ascii(value)[:20],
)
def test_a_value_that_a_cell_would_change_is_refused_with_its_place(value: Any, code: str) -> None:
    with pytest.raises(EncodeError) as caught:
        xlsx_codec().encode([{"v": 1}, {"v": value}])
    assert (caught.value.code, caught.value.place) == (code, "body.rows[1].v")


def test_no_row_and_no_field_is_left_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(writer, "MAX_ROWS", 3)
    for rows, text in [
        ([{"a": 1}] * 3, "at most 3 rows"),
        ([{"a": 1}, {"a": 1, "b": 2}], '"b" is not among'),
        ([{"a": 1}, {"a": None}], "blank line"),
        ([], "in the option columns"),
    ]:
        with pytest.raises(EncodeError, match=text):
            xlsx_codec().encode(rows)
    assert cells_of(xlsx_codec(columns=["b", "a"]).encode([{"a": 1}])) == [["b", "a"], [None, 1]]


@pytest.mark.slow
@settings(max_examples=25, derandomize=True, deadline=None)
@given(st.lists(st.none() | st.booleans() | st.text() | st.decimals(-(10**9), 10**9, places=5), max_size=20))
def test_written_values_are_read_again(values: list[Any]) -> None:
    rows = [{"n": number, "v": value} for number, value in enumerate(values)]
    assert read_rows(xlsx_codec(columns=["n", "v"]).encode(rows)) == rows


@pytest.mark.parametrize("text", ["1.234,50", "1.234"])
def test_a_text_that_does_not_fit_its_type_names_its_cell_and_the_step_that_needs_the_option(text: str) -> None:
    with pytest.raises(EncodeError, match=r'types of the write step, row 2, column "total": .*[Ww]rite decimal = ","'):
        xlsx_codec(types={"total": "decimal"}).encode([{"total": "1"}, {"total": text}])
