"""The CSV reader that messages, lookups, decision tables and case files share."""

import pytest

from esb import CsvDialect, CsvReader, CsvRecord, DecodeError, as_declared

COMMA = CsvDialect()


def records(text: str | bytes, dialect: CsvDialect = COMMA, **options: object) -> list[CsvRecord]:
    data = text.encode() if isinstance(text, str) else text
    return list(CsvReader(as_declared([data], "utf-8"), dialect, **options))  # type: ignore[arg-type]


def test_a_record_has_its_first_line_and_its_text_when_cells_contain_line_breaks() -> None:
    assert records('a,b\r\n1,"x\ny\nz"\n2,w') == [
        CsvRecord(["a", "b"], "a,b\r\n", 1), CsvRecord(["1", "x\ny\nz"], '1,"x\ny\nz"\n', 2), CsvRecord(["2", "w"], "2,w", 5)
    ]  # fmt: skip


def test_the_position_of_a_cell_counts_the_line_breaks_before_it() -> None:
    (record,) = records('1,"x\nyy", "z,",w\n', CsvDialect(skip_spaces=True))
    assert [record.position_of(index, CsvDialect(skip_spaces=True)) for index in range(4)] == [
        (1, 1), (1, 3), (2, 5), (2, 11)
    ]  # fmt: skip


def test_a_byte_order_mark_is_not_part_of_the_first_cell() -> None:
    assert records(b"\xef\xbb\xbfa,b\n")[0].cells == ["a", "b"]


def test_the_records_after_a_closed_fault_are_read() -> None:
    first, second = records('1,"x"y\n2,z\n')
    assert (first.line, first.cells, first.is_open) == (1, [], False)
    assert "expected after" in first.fault
    assert second.cells == ["2", "z"]


@pytest.mark.parametrize("text", ['1,"x\n2,y\n', '1,"x\ny"z\n2,y\n'])
def test_a_fault_with_an_unknown_end_is_the_last_record(text: str) -> None:
    (record,) = records(text)
    assert (record.line, record.is_open) == (1, True)


def test_comments_and_skipped_lines_are_counted() -> None:
    reader = CsvReader([b"Title\n#x\na,b\n"], COMMA, comment="#")
    reader.skip_lines(1)
    assert [(record.line, record.cells) for record in reader] == [(3, ["a", "b"])]


@pytest.mark.parametrize(("text", "code"), [("a,\0\n", "M213"), ('a,"1\n2\n3\n4\n', "M215"), (b"a,\xff\n", "M213")])
def test_input_that_cannot_be_a_record_ends_the_stream(text: str | bytes, code: str) -> None:
    with pytest.raises(DecodeError) as caught:
        records(text, max_length=8)
    assert caught.value.code == code


def test_the_columns_without_a_name_are_those_behind_the_last_name() -> None:
    assert [record.named_width() for record in records("a,,b, ,\n,,\n")] == [3, 0]
