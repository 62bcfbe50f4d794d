"""Rows of a CSV file that end in a delimiter, or whose last cells are missing."""

from typing import Any

import pytest
from support.open_codecs import csv_codec

from esb import BadPart, DecodeError
from esb.message.guesses import Guess, noting_guesses

STOCK = [{"sku": "A-1", "qty": "5"}, {"sku": "B-2", "qty": "7"}]


@pytest.mark.parametrize(
    "text", ["sku;qty\nA-1;5;\nB-2;7;\n", "sku;qty\nA-1;5; ;\nB-2;7\n", "sku;qty;\nA-1;5;;;\nB-2;7\n"]
)
def test_empty_cells_after_the_last_column_are_skipped(text: str) -> None:
    codec = csv_codec(delimiter=";")
    assert codec.decode(text.encode()).tree == {"rows": STOCK}
    assert [codec.decode_part(part.raw).tree for part in codec.parts([text.encode()], "rows")] == STOCK


def test_a_value_after_the_last_column_is_an_error() -> None:
    [part] = csv_codec().parts([b"id,name\n1,Weber, Son,\n"], "rows")
    assert isinstance(part, BadPart)
    assert str(part.error) == "line 2 has 4 cells, but there are 2 columns"


@pytest.mark.parametrize(("options", "remark"), [({}, ""), ({"null": ""}, None), ({"types": {"remark": "int"}}, None)])
def test_missing_last_cells_are_empty_where_the_step_says_so(options: dict[str, Any], remark: str | None) -> None:
    body = b"no,name,remark\n1,Bolt,7\n2,Nut\n"
    row = {"no": "2", "name": "Nut", "remark": remark}
    codec = csv_codec(short="pad", **options)
    assert codec.decode(body).tree["rows"][1] == row
    assert codec.decode_part(list(codec.parts([body], "rows"))[1].raw).tree == row


def test_missing_cells_are_an_error_that_names_the_option() -> None:
    with pytest.raises(DecodeError, match='line 2 has 1 cells, but there are 2 columns.* short = "pad"'):
        csv_codec().decode(b"id,name\n1\n")


@pytest.mark.parametrize("short", ["pad", "error"])
def test_a_last_row_without_a_line_end_is_never_filled_up(short: str) -> None:
    with pytest.raises(DecodeError, match=r"line 2 has 2 cells, but there are 3 columns\. The file may be cut off$"):
        csv_codec(short=short).decode(b"no,name,remark\n2,Nu")


@pytest.mark.parametrize("is_split", [False, True])
@pytest.mark.parametrize(
    ("text", "options", "line"),
    [
        ("sku,price,note\nA,1,50,\nB,2,\n", {}, 2),
        ("sku,price,note\nB,2,,\nC,3,,\nA,1,50,,\n", {}, 4),
        ("sku,price,note,\nB,2,,\nA,1,50,,\n", {}, 3),
        ("B,2,\nA,1,50,\n", {"header": False, "columns": ["sku", "price", "note"]}, 2),
        ('sku,price,note\nA,"1,50",\nB,2,\n', {}, None),
        ("sku,price,note\nA,1,50,\n", {}, 2),
        ("sku,price,note\nA,1,50,\nB,2,75,\n", {}, 3),
        ('sku,price,note\nA,"1,50,",x,\n', {}, None),
        ("sku,price,note\nA,1,50,\n", {"short": "pad"}, None),
        ("sku,price,note\nA,1,x,\nB,2,,\n", {}, None),
        ("sku,price,note,\nA,1,x,\nB,2,x\n", {}, None),
        ("sku,price,note\nA,1,50,\nB,2,\n", {"short": "pad"}, None),
    ],
)
def test_a_row_with_more_cells_than_the_others_may_be_shifted(
    text: str, options: dict[str, Any], line: int | None, is_split: bool
) -> None:
    found: list[Guess] = []
    codec = csv_codec(foot=0, **options)
    with noting_guesses(found.append):
        rows = list(codec.parts([text.encode()], "rows")) if is_split else codec.decode(text.encode()).tree["rows"]
    assert not any(isinstance(row, BadPart) for row in rows)
    assert [f"line {line} " in guess.remedy for guess in found if guess.is_notice] == ([True] if line else [])


def test_a_rejected_row_does_not_make_the_others_look_shifted() -> None:
    found: list[Guess] = []
    with noting_guesses(found.append):
        parts = list(csv_codec().parts([b"sku,note\nA,x,\nB\nC,y,\n"], "rows"))
    assert [isinstance(part, BadPart) for part in parts] == [False, True, False]
    assert not found
