"""`escape` takes the meaning from a special character, and stays before any other."""

import pytest
from support.open_codecs import csv_codec

from esb import BadPart, DecodeError, EncodeError


@pytest.mark.parametrize("count", [1, 150])
@pytest.mark.parametrize(
    ("cell", "value"),
    [
        (r'"said \"hi\""', 'said "hi"'),
        (r'"C:\temp\new"', r"C:\temp\new"),
        (r'"C:\\temp\\"', "C:\\temp\\"),
        (r"PLANT\ann", r"PLANT\ann"),
        (r"a\,b", "a,b"),
        ("a\\\nb", "a\nb"),
        (r"\N", None),
        (r"\\N", r"\N"),
        (r'"\N"', r"\N"),
    ],
)
def test_a_cell_keeps_each_backslash_that_escapes_nothing(cell: str, value: str | None, count: int) -> None:
    codec, body = csv_codec(escape="\\", null="\\N"), ("a,b\n" + f"\\N,{cell}\n" * count).encode()
    rows = [{"a": None, "b": value}] * count
    assert codec.decode(body).tree["rows"] == codec.decode(codec.encode(rows)).tree["rows"] == rows
    assert codec.decode_part(next(codec.parts([body], "rows")).raw).tree == rows[0]


@pytest.mark.parametrize("before", [0, 150])
def test_a_cell_with_single_and_doubled_backslashes_is_rejected_alone(before: int) -> None:
    body = b"a,b\n" + b"1,x\n" * before + rb"2,\\server\share" + b"\n3,y\n"
    *_, bad, last = csv_codec(escape="\\").parts([body], "rows")
    assert isinstance(bad, BadPart)
    assert "both single and doubled" in str(bad.error)
    assert last.tree == {"a": "3", "b": "y"}


def test_a_quote_is_written_behind_the_escape() -> None:
    assert csv_codec(escape="\\").encode({"a": 'x"\\'}) == b'a\r\n"x\\"\\\\"\r\n'


@pytest.mark.parametrize("text", ["a", "#x", " x", "\ufeffx"])
def test_without_quotes_a_cell_that_the_escape_cannot_protect_is_refused(text: str) -> None:
    with pytest.raises(EncodeError, match="quotes"):
        csv_codec(quote="", escape="\\", comment="#", spaces="skip").encode({"a": text})


@pytest.mark.parametrize("cell", [rb'"said \"hi\""', rb'"5\""'])
def test_the_error_for_escaped_quotes_names_the_option(cell: bytes) -> None:
    with pytest.raises(DecodeError, match=r"write escape = '\\'"):
        csv_codec().decode(b"a,b\n1," + cell + b"\n")
