"""Workbooks are read as other programs write them, in bounded memory; anything else is refused with its cause."""

import re
import tracemalloc
from datetime import date, datetime, time
from typing import Any
from zipfile import ZIP_STORED

import pytest
from esb_plugins.formats.xlsx import archive, table
from support.open_codecs import cut
from support.workbooks import (
    LINKS,
    MAIN,
    new_book,
    read_rows,
    saved,
    text_cell,
    workbook,
    xlsx_codec,
    xml_files,
    zipped,
)

from esb import DecodeError

ROW = f"<row>{text_cell('a')}</row>"
TABLE = [["id"], ["A-1"]]


def values_of(files: dict[str, str]) -> list[Any]:
    return [row["v"] for row in read_rows(zipped(files))]


def refusal(body: bytes, **options: Any) -> str:
    with pytest.raises(DecodeError) as caught:
        read_rows(body, **options)
    return f"{caught.value.code} {caught.value}"


def test_a_workbook_without_styles_addresses_and_a_true_dimension_is_read_whole() -> None:
    assert values_of(xml_files(ROW * 3, before='<dimension ref="A1"/>')) == ["a"] * 3


def test_prefixes_strict_namespaces_and_absolute_links_are_read() -> None:
    files = xml_files(ROW + '<row><c t="d"><v>2026-03-01</v></c></row>')
    for name, text in files.items():
        text = re.sub(r"<(/?)(\w)", r"<\1x:\2", text).replace("xmlns=", "xmlns:x=")
        text = text.replace(MAIN, "http://purl.oclc.org/ooxml/spreadsheetml/main")
        text = text.replace(LINKS, "http://purl.oclc.org/ooxml/officeDocument/relationships")
        files[name] = text.replace('"worksheets/data.xml"', '"/xl/worksheets/Data.xml"')
    assert values_of(files) == ["a", "2026-03-01"]


TEXTS = {
    "<r><rPr><b/></rPr><t>bold</t></r>\n  <r><t> plain</t></r>": "bold plain",
    '<t>東京</t><rPh sb="0" eb="2"><t>トウキョウ</t></rPh>': "東京",
    "<t>a_x000D_\nb _x005F_x000D_ x005F_ _xD83D__xDE00_</t>": "a\r\nb _x000D_ x005F_ 😀",
}


@pytest.mark.parametrize("cached_bytes", [1, 4000])
def test_texts_have_all_their_runs_and_no_phonetic_guide(cached_bytes: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb_plugins.formats.xlsx.workbook.MAX_CACHED_BYTES", cached_bytes)
    shared = "<si/><si><t/></si>" + "".join(f"<si>{text}</si>" for text in TEXTS)
    rows = "".join(f'<row><c t="s"><v>{number}</v></c></row>' for number in (4, 3, 2))
    rows += "".join(f'<row><c t="inlineStr"><is>{text}</is></c></row>' for text in TEXTS)
    assert values_of(xml_files(rows, shared=shared)) == [*reversed(TEXTS.values()), *TEXTS.values()]


@pytest.mark.parametrize("number", [-1, 1])
def test_a_cell_that_refers_to_a_missing_text_gets_no_other_text(number: int) -> None:
    files = xml_files(f'<row><c t="s"><v>{number}</v></c></row>', shared="<si><t>a</t></si>")
    assert "M210 the workbook is damaged" in refusal(zipped(files))


def test_a_cover_sheet_is_never_read_in_place_of_the_data() -> None:
    body = workbook({"Cover": [["Orders of March"]], "Orders ": TABLE})
    assert refusal(body).startswith('M891 the workbook has the sheets "Cover", "Orders ". Name one')
    assert read_rows(body, sheet="orders") == [{"id": "A-1"}]
    assert refusal(body, sheet="Stock").startswith('M891 there is no sheet "Stock"')


def test_empty_and_hidden_sheets_need_no_option() -> None:
    book = new_book({"Lists": [["unit"], ["kg"]], "Empty": [], "Orders": TABLE})
    book["Lists"].sheet_state, book.active = "hidden", 2
    assert read_rows(saved(book)) == [{"id": "A-1"}]


def test_a_merged_cell_counts_in_each_of_its_rows_and_hidden_rows_are_read() -> None:
    book = new_book([["order", "sku"], ["A", 1], [None, 2], [None, 3], ["B", 4]])
    book.active.merge_cells("A2:A3")
    book.active.row_dimensions[5].hidden = True
    assert [row["order"] for row in read_rows(saved(book))] == ["A", "A", None, "B"]


@pytest.mark.parametrize(
    ("body", "cause"),
    [
        (b"", "the file is empty"),
        (b"id;total\n1;2\n", 'read = "csv"'),
        (b"<html><table>", "HTML or XML"),
        (b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1", "a password"),
        (b"%PDF-1.7", "a PDF document"),
        (zipped({"mimetype": "application/vnd.oasis.opendocument.spreadsheet"}, ZIP_STORED), ".ods"),
        (zipped({"a.csv": "id"}), "a ZIP file without a sheet"),
        (zipped(xml_files(ROW))[:-30], "cut off"),
        (zipped(xml_files(ROW)) * 2, "several files were joined"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_another_kind_of_file_is_refused_with_its_name(body: bytes, cause: str) -> None:
    assert re.match(f"M210 .*{cause}", refusal(body))


def test_a_damaged_sheet_gives_no_row() -> None:
    body = zipped(xml_files(ROW * 5000 + "<row><c><v>1000</v></c></row>"), ZIP_STORED).replace(b">1000<", b">9000<")
    with pytest.raises(DecodeError, match="damaged"):
        next(xlsx_codec().parts([body], "rows"))


def test_entities_are_refused() -> None:
    files = xml_files(f"<row>{text_cell('&a;')}</row>")
    files["xl/worksheets/data.xml"] = '<!DOCTYPE w [<!ENTITY a "b">]>' + files["xl/worksheets/data.xml"]
    assert refusal(zipped(files)).startswith("M216")


def test_a_sheet_over_a_limit_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    assert "option max_size" in refusal(zipped(xml_files(ROW * 50)), max_size="1kB")
    repeated = xml_files('<row><c t="s"><v>0</v></c></row>' * 50, shared=f"<si><t>{'a' * 1000}</t></si>")
    assert "option max_size" in refusal(zipped(repeated), max_size="10kB")
    monkeypatch.setattr(archive, "MAX_ITEM_BYTES", 100_000)
    long_row = xml_files(f"<row>{text_cell('a' * 1_000_000)}</row>")
    assert re.match("M215 .* has an item of over", refusal(zipped(long_row, ZIP_STORED)))
    monkeypatch.setattr(archive, "MAX_RATIO", 50)
    assert re.match("M215 .* grows over 50 times", refusal(zipped(long_row)))


def peak_bytes_of_split(count: int) -> int:
    """Each row has a text of 500 characters."""
    rows = "".join(f'<row ht="12.8" customHeight="true"><c t="s"><v>{n}</v></c></row>' for n in range(count))
    shared = "".join(f"<si><t>{n:0500}</t></si>" for n in range(count))
    chunks, codec = cut(zipped(xml_files(rows, shared=shared), ZIP_STORED), 50_000), xlsx_codec()
    tracemalloc.start()
    try:
        assert sum(int(part.tree["v"]) == n for n, part in enumerate(codec.parts(chunks, "rows"))) == count
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.slow
def test_the_memory_of_a_split_does_not_grow_with_the_rows_or_their_texts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb_plugins.formats.xlsx.workbook.MAX_CACHED_BYTES", 10_000)
    monkeypatch.setattr(table, "MAX_SPOOLED_BYTES", 10_000)
    peak_bytes_of_split(10)  # the imports are not counted
    few, many = peak_bytes_of_split(3000), peak_bytes_of_split(6000)
    assert many - few < 3000 * 50


@pytest.mark.parametrize(
    ("cell", "value"),
    [
        ('<c t="inlineStr"><v>4.0</v><is><t>4.</t></is></c>', "4."),
        ('<c t="inlineStr"><is><r><t>4</t></r><r><t>.</t></r></is><v>4.0</v></c>', "4."),
        ('<c t="inlineStr"><v>4711</v></c>', "4711"),
        ("<c><v>47</v><is><t>47</t></is></c>", 47),
        ('<c t="s"><is><t>1</t></is><v>0</v></c>', "a"),
    ],
)
def test_the_type_of_a_cell_chooses_between_its_value_and_its_inline_text(cell: str, value: Any) -> None:
    assert values_of(xml_files(f"<row>{cell}</row>", shared="<si><t>a</t></si>")) == [value]


def test_dates_of_the_strict_form_are_spelled_as_those_of_other_workbooks() -> None:
    rows = [["v"], [time(12)], [date(2026, 3, 1)], [datetime(2026, 3, 1, 8, 30, 0, 250_000)], [datetime(2026, 3, 1)]]
    strict = new_book(rows)
    strict.iso_dates = True
    assert read_rows(saved(strict)) == read_rows(workbook(rows))
    cells = "".join(f'<row><c t="d"><v>{text}</v></c></row>' for text in ("12:00:00.000", "2026-03-01T08:00:00+01:00"))
    assert values_of(xml_files(cells)) == ["12:00:00", "2026-03-01T08:00:00+01:00"]


def test_a_wide_sheet_of_empty_cells_is_refused_with_its_rows_and_columns() -> None:
    body = workbook([[f"c{number}" for number in range(200)], *[["a"]] * 100])
    assert "the first 63 rows of 200 columns, with 8 bytes for an empty cell" in refusal(body, max_size="100kB")
