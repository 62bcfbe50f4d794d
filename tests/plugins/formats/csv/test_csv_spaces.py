"""Spaces after the delimiters of a CSV file are none of its values where the header has them too."""

from __future__ import annotations

import pytest
from support.open_codecs import csv_codec

from esb import DecodeError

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
