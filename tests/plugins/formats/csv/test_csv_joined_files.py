"""CSV files that were put together: their marks and headers between the rows are no data."""

from typing import Any

import pytest
from support.open_codecs import csv_codec, cut

from esb import EncodeError

ROWS = [{"id": "1", "name": "Anna"}, {"id": "2", "name": "Ben"}]


@pytest.mark.parametrize(
    "text",
    [
        "\ufeffid,name\r\n1,Anna\r\n\ufeffid,name\r\n2,Ben\r\n",
        "id,name\n1,Anna\nid,name\n2,Ben\nid,name",
        '"id","name"\n1,Anna\n"id","name"\n2,Ben\n',
        "\ufeffid,name\n\ufeff1,Anna\n\ufeff2,Ben\n",
    ],
)
@pytest.mark.parametrize("size", [1, 1000])
def test_marks_and_repeated_headers_are_skipped(text: str, size: int) -> None:
    codec = csv_codec()
    assert codec.decode(text.encode()).tree == {"rows": ROWS}
    parts = list(codec.parts(cut(text.encode(), size), "rows"))
    assert [codec.decode_part(part.raw).tree for part in parts] == ROWS


def test_a_mark_before_a_row_without_header_is_none_of_its_text() -> None:
    codec = csv_codec(header=False, columns=["id", "name"])
    assert codec.decode("\ufeff1,Anna\n\ufeff2,Ben\n".encode()).tree == {"rows": ROWS}


def test_a_mark_within_quotes_is_text() -> None:
    rows = [{"id": "1", "name": "a\n\ufeffb"}]
    assert csv_codec().decode(csv_codec().encode(rows)).tree == {"rows": rows}


@pytest.mark.parametrize(
    ("options", "row"),
    [
        ({}, {"id": "id", "name": "name"}),
        ({}, {"a,b": "a,b"}),
        ({}, {"a,b": "a,b", "c": "c"}),
        ({"null": "id"}, {"id": None, "name": "name"}),
    ],
)
def test_a_row_equal_to_the_header_is_written_differently(options: Any, row: dict[str, Any]) -> None:
    codec = csv_codec(**options)
    assert codec.decode(codec.encode([row])).tree == {"rows": [row]}


def test_a_row_equal_to_the_header_is_refused_where_there_are_no_quotes() -> None:
    with pytest.raises(EncodeError, match="header"):
        csv_codec(quote="").encode([{"id": "id"}])
