"""CSV as people and spreadsheets save it: read as it is meant, or refused with what to write."""

from decimal import Decimal
from typing import Any

import pytest
from support.open_codecs import csv_codec, cut

from esb import BadPart, DecodeError

ROWS = [{"id": "1", "name": "Bolt", "total": "1.50"}, {"id": "2", "name": "Press", "total": "20"}]


@pytest.mark.parametrize(
    "text",
    [
        "id , name,total \r\n1,Bolt,1.50\r\n2,Press,20\r\n",
        "id,name\u00a0,total\n1,Bolt,1.50\n2,Press,20\n",
        "id,name,total\n1,Bolt,1.50\n,,\n2,Press,20\n , ,\n,,\n",
        "id,name,total\n1,Bolt,1.50\n   \n2,Press,20\n",
        "id,name,total,,\n1,Bolt,1.50,,\n2,Press,20,,\n",
        "sep=,\r\nid,name,total\r\n1,Bolt,1.50\r\n2,Press,20\r\n",
        '"sep=,"\nid,name,total\n1,Bolt,1.50\n2,Press,20\n',
    ],
)
@pytest.mark.parametrize("size", [1, 1000])
def test_empty_rows_and_columns_are_skipped(text: str, size: int) -> None:
    codec = csv_codec()
    assert codec.decode(text.encode()).tree == {"rows": ROWS}
    parts = list(codec.parts(cut(text.encode(), size), "rows"))
    assert [part.tree for part in parts] == ROWS  # type: ignore[union-attr]
    assert [codec.decode_part(part.raw).tree for part in parts] == ROWS


def test_a_row_of_bare_delimiters_is_an_error_where_blank_lines_are() -> None:
    with pytest.raises(DecodeError, match="line 3 is blank"):
        csv_codec(blank="error").decode(b"id,name\n1,Bolt\n,\n")


def test_a_row_of_quoted_empty_texts_is_a_row() -> None:
    codec = csv_codec()
    rows = {"rows": [{"a": "", "b": ""}]}
    assert codec.decode(b'a,b\n"",""\n').tree == rows
    assert codec.encode(rows) == b'a,b\r\n"",\r\n'


def test_a_value_in_a_column_without_a_name_is_never_dropped() -> None:
    parts = list(csv_codec().parts([b"id,name,\n1,Bolt,\n2,Weber, Son\n3,Press,,x\n"], "rows"))
    output = [str(part.error) for part in parts if isinstance(part, BadPart)]
    assert output == [
        "line 3 has a value in column 3, which has no name",
        "line 4 has 4 cells, but there are 2 columns",
    ]


@pytest.mark.parametrize(
    ("text", "output"),
    [
        ("Orders of May,,\n\nid,name,total\n1,Bolt,2\n", "If that line is a title, write skip_first = 1"),
        ("Orders of May\nid,name,total\n1,Bolt,2\n", "that line has the names of the columns, write skip_first = 1"),
        (
            "Orders\nof May\n\nid,name\n1,Bolt\n2,Press\n",
            "that line has the names of the columns, write skip_first = 3",
        ),
        ("```csv\nid,name\n1,Bolt\n```\n", "that line has the names of the columns, write skip_first = 1"),
        ("sep=;\nid\n1\n", 'Write delimiter = ";"'),
    ],
)
def test_a_file_that_would_be_misread_is_refused_with_the_option_to_write(text: str, output: str) -> None:
    with pytest.raises(DecodeError, match=output):
        csv_codec().decode(text.encode())


@pytest.mark.parametrize("null", [None, "-"])
def test_spaces_behind_delimiters_are_skipped_where_the_step_says_so(null: Any) -> None:
    codec = csv_codec(spaces="skip", null=null)
    last = {"id": "2", "name": "-", "note": None if null else "-"}
    rows = [{"id": "1", "name": "Bolt, long", "note": ' "a" b'}, last]
    body = b'id, name, note\n1, "Bolt, long", " ""a"" b"\n2, "-", -\n'
    assert codec.decode(body).tree == {"rows": rows}
    assert codec.decode(codec.encode(rows)).tree == {"rows": rows}


def test_an_inch_mark_in_a_text_is_a_letter() -> None:
    assert csv_codec().decode(b'id,name\n1, 5" pipe\n2, "Big" Bolt\n').tree["rows"][1]["name"] == ' "Big" Bolt'


GERMAN = {"delimiter": ";", "types": {"qty": "int", "price": "decimal", "new": "bool"}}


@pytest.mark.parametrize("body", ["id;qty;price;new\n1;1.200;1.234,50;TRUE\n2;;-5,00;false\n"])
def test_typed_columns_are_read_with_the_decimal_mark_of_the_file(body: str) -> None:
    codec = csv_codec(decimal=",", **GERMAN)
    rows = [
        {"id": "1", "qty": 1200, "price": Decimal("1234.50"), "new": True},
        {"id": "2", "qty": None, "price": Decimal("-5.00"), "new": False},
    ]
    assert codec.decode(body.encode()).tree == {"rows": rows}
    parts = list(codec.parts([body.encode()], "rows"))
    assert [codec.decode_part(part.raw).tree for part in parts] == rows


@pytest.mark.parametrize(
    ("row", "output"),
    [
        (
            "1;1200;1.234;true",
            'line 2: price "1.234" can be 1234 or a number with a fraction. Write decimal = "," or "."',
        ),
        ("1;1200;5,000;true", 'line 2: price "5,000" is not a number such as 12.50; write decimal = "," or "."'),
        ("1;1.5;5;true", 'line 2: qty "1.5" is not an integer'),
        ("1;1;5;maybe", 'line 2: new "maybe" is not true or false. Write true = "maybe" if it means true'),
    ],
)
def test_a_cell_that_is_not_of_its_type_is_bad_with_its_line(row: str, output: str) -> None:
    [part] = csv_codec(**GERMAN).parts([f"id;qty;price;new\n{row}\n".encode()], "rows")
    assert isinstance(part, BadPart)
    assert isinstance(part.error, DecodeError)
    assert (str(part.error), part.error.code, part.error.line) == (output, "M293", 2)


def test_types_of_a_column_that_is_not_there_are_refused() -> None:
    with pytest.raises(DecodeError, match='lacks "total", which types names'):
        csv_codec(types={"total": "int"}).decode(b"id,Sum\n1,2\n")
