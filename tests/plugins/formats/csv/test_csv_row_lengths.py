"""Rows of a CSV file that end in a delimiter, or whose last cells are missing."""

from __future__ import annotations

from typing import Any

import pytest
from support.open_codecs import csv_codec

from esb import BadPart, DecodeError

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


def test_a_last_row_without_a_line_end_is_never_filled_up() -> None:
    """The file can have been cut off there."""
    with pytest.raises(DecodeError, match="line 2 has 2 cells"):
        csv_codec(short="pad").decode(b"no,name,remark\n2,Nu")
